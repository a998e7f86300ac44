//! Format levels. A cluster writes only the formats of its committed level, so that builds of different age can
//! run together until an operator raises it.

use std::fmt;

/// A set of formats for the log and for images. Each level includes the ones below it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct Level(u8);

impl Level {
    /// The formats of the builds that predate levels.
    pub const BASE: Self = Self(1);
    /// Adds the records for clusters of many hosts.
    pub const HOSTS: Self = Self(2);

    /// The highest level of this build. New clusters start at it.
    pub const NEWEST: Self = Self::HOSTS;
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
