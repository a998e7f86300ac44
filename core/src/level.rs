//! Format levels. A cluster writes only the formats of its committed level, so that builds of different age can
//! run together until an operator raises it.

use std::fmt;

/// The revision of the formats of [`Level::GROUPS`]. Raise it with every change of them: builds convert nothing.
pub const PREVIEW_REVISION: u32 = 5;

/// Fails unless this build can read data of the preview that have this revision. The error is one line with the remedy.
pub fn check_preview_revision(revision: u32) -> Result<(), String> {
    if revision == PREVIEW_REVISION {
        return Ok(());
    }
    Err(format!(
        "written in revision {revision} of the preview of several groups, and this build reads only revision \
         {PREVIEW_REVISION}; start the version of MooseNG that wrote it, and copy the files to a new cluster"
    ))
}

/// A set of formats for the log and for images. Each level includes the ones below it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct Level(u8);

impl Level {
    /// The formats of the builds that predate levels.
    pub const BASE: Self = Self(1);
    /// Adds the records for clusters of many hosts.
    pub const HOSTS: Self = Self(2);
    /// Adds POSIX ACLs.
    pub const ACLS: Self = Self(3);
    /// Adds directory quotas.
    pub const QUOTAS: Self = Self(4);
    /// Adds several Raft groups. It is a preview: a cluster gets it only on request, and its formats may change.
    pub const GROUPS: Self = Self(5);

    /// The highest released level. New clusters start at it, and an upgrade ends at it.
    pub const NEWEST: Self = Self::QUOTAS;
    /// The highest level whose log entries and images this build can decode.
    pub const DECODED: Self = Self::GROUPS;
    /// The lowest level that this build reads and writes.
    pub const OLDEST: Self = Self::BASE;

    /// The highest number that formats can express.
    const NUMBER_MAX: u8 = 200;

    /// A level by its number, which may belong to another build. `None` if no build can have it.
    pub fn new(number: u32) -> Option<Self> {
        u8::try_from(number).ok().filter(|number| (1..=Self::NUMBER_MAX).contains(number)).map(Self)
    }

    pub const fn get(self) -> u8 {
        self.0
    }
}

const _: () = assert!(Level::OLDEST.0 < Level::NEWEST.0, "a build reads the level before its own");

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
    /// The build also supports [`Level::GROUPS`], although that is above `newest`.
    pub preview: bool,
}

/// The levels of this build.
impl Default for LevelRange {
    fn default() -> Self {
        Self { oldest: Level::OLDEST, newest: Level::NEWEST, preview: true }
    }
}

impl LevelRange {
    pub fn contains(self, level: Level) -> bool {
        (self.oldest..=self.newest).contains(&level) || (self.preview && level == Level::GROUPS)
    }

    /// Fails if `subject` has a level outside this range. The error is one line with the remedy.
    pub fn check(self, subject: impl fmt::Display, level: Level) -> Result<(), String> {
        let remedy = match level {
            _ if self.contains(level) => return Ok(()),
            _ if level > self.newest => "install a newer version of MooseNG",
            _ => "run an older version of MooseNG, and `mooseng upgrade finish` with it",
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
        let range = LevelRange { oldest: Level(2), newest: Level(3), preview: false };
        let check = |number| range.check("the cluster", Level(number));
        assert_eq!((check(2), check(3)), (Ok(()), Ok(())));
        let above = "the cluster has format level 4, and this build supports levels 2 to 3; install a newer";
        assert!(check(4).unwrap_err().starts_with(above));
        assert!(check(1).unwrap_err().ends_with("`mooseng upgrade finish` with it"));
    }

    #[test]
    fn the_preview_adds_one_level() {
        let (own, released) = (LevelRange::default(), LevelRange { preview: false, ..LevelRange::default() });
        assert!(own.contains(Level::GROUPS) && !released.contains(Level::GROUPS) && !own.contains(Level(6)));
    }
}
