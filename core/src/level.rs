//! Format levels. A cluster writes only the formats of its committed level, so that builds of different age can
//! run together until an operator raises it.

use std::fmt;

/// A set of formats for the log and for images. Each level includes the ones below it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct Level(u8);

impl Level {
    /// The lowest level that this build reads and writes.
    pub const OLDEST: Self = Self(1);
    /// New clusters start at this level, and an upgrade ends at it.
    pub const NEWEST: Self = Self(1);
    /// Stands for the next level in tests of upgrades. It adds a setting, and a mark in an inode, a host, a command and a
    /// volume's change. None has an effect. A server accepts the level only if a test has widened its [`LevelRange`].
    /// No release will have its number, so this build never takes the data of a later one for it.
    pub const TEST: Self = Self(Self::NUMBER_MAX);

    /// The highest number that formats can express.
    const NUMBER_MAX: u8 = 200;

    /// A level by its number, which may belong to another build. `None` if no build can have it.
    pub fn new(number: u32) -> Option<Self> {
        u8::try_from(number).ok().filter(|number| (1..=Self::NUMBER_MAX).contains(number)).map(Self)
    }

    /// A level that this build knows.
    pub const fn numbered(number: u8) -> Self {
        assert!(Self(number).is_known(), "a level of this build");
        Self(number)
    }

    /// Does this build have the formats and the rules of the level?
    pub const fn is_known(self) -> bool {
        Self::OLDEST.0 <= self.0 && self.0 <= Self::NEWEST.0 || self.0 == Self::TEST.0
    }

    pub const fn get(self) -> u8 {
        self.0
    }
}

impl fmt::Display for Level {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// The levels that a build reads and writes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LevelRange {
    pub oldest: Level,
    pub newest: Level,
}

/// The levels of this build.
impl Default for LevelRange {
    fn default() -> Self {
        Self::up_to(Level::NEWEST)
    }
}

impl LevelRange {
    pub fn up_to(newest: Level) -> Self {
        Self { oldest: Level::OLDEST, newest }
    }

    pub fn contains(self, level: Level) -> bool {
        (self.oldest..=self.newest).contains(&level)
    }

    /// Fails if `subject` has a level outside this range. The error is one line with the remedy.
    pub fn check(self, subject: impl fmt::Display, level: Level) -> Result<(), String> {
        let remedy = match level {
            _ if self.contains(level) => return Ok(()),
            _ if level > self.newest => "install a newer version of MooseNG",
            _ => "run an older version of MooseNG, and `mooseng cluster upgrade finish` with it",
        };
        Err(format!("{subject} has format level {level}, and this build supports {self}; {remedy}"))
    }
}

impl fmt::Display for LevelRange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "levels {} to {}", self.oldest, self.newest)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_level_outside_the_range_is_refused_with_its_remedy() {
        let range = LevelRange { oldest: Level(2), newest: Level(3) };
        let check = |number| range.check("the cluster", Level(number));
        assert_eq!((check(2), check(3)), (Ok(()), Ok(())));
        let above = "the cluster has format level 4, and this build supports levels 2 to 3; install a newer";
        assert!(check(4).unwrap_err().starts_with(above));
        assert!(check(1).unwrap_err().ends_with("`mooseng cluster upgrade finish` with it"));
    }

    #[test]
    fn the_test_level_is_refused_by_default() {
        assert!(!LevelRange::default().contains(Level::TEST));
    }
}
