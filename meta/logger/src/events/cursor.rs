//! A position in the event files of one metalogger. Pure.

use std::fmt;
use std::str::FromStr;

/// Stands for the cursor after the newest line.
pub const NOW: &str = "now";
/// Stands for the cursor before the oldest line that is still kept.
pub const OLDEST: &str = "oldest";

const LINE_START: &str = "{\"cursor\":\"";
const TEXT_BYTES: usize = 8 + 1 + 12;

/// The end of a line. It counts bytes, so a reader needs no index, and each line proves its own position.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Cursor {
    /// Drawn when a metalogger finds no event file.
    pub feed: u32,
    /// The bytes of all lines up to here, including expired ones.
    pub offset: u64,
}

impl Cursor {
    /// Belongs to no feed, so it yields a gap.
    pub const NEW: Self = Self { feed: 0, offset: 0 };

    /// The cursor that a stored line begins with.
    pub fn of_line(line: &[u8]) -> Option<Self> {
        let text = line.strip_prefix(LINE_START.as_bytes())?.get(..TEXT_BYTES)?;
        str::from_utf8(text).ok()?.parse().ok()
    }

    /// Advances over a line that has `rest_bytes` after its cursor, and returns the start of that line.
    pub(super) fn begin_line(&mut self, rest_bytes: usize) -> String {
        self.offset += (LINE_START.len() + TEXT_BYTES + "\",".len() + rest_bytes) as u64;
        format!("{LINE_START}{self}\",")
    }
}

impl fmt::Display for Cursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:08x}.{:012x}", self.feed, self.offset)
    }
}

impl FromStr for Cursor {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let parse = || {
            let (feed, offset) = text.split_once('.')?;
            let feed = u32::from_str_radix(feed, 16).ok()?;
            let cursor = Self { feed, offset: u64::from_str_radix(offset, 16).ok()? };
            (text.len() == TEXT_BYTES && cursor.to_string() == text).then_some(cursor)
        };
        parse().ok_or_else(|| format!("is not a cursor; use that of an event, `{NOW}` or `{OLDEST}`"))
    }
}
