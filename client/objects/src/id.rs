//! The IDs of uploads and of temporary files.

use crate::codec::from_hex;
use crate::location::HIDDEN_PREFIX;
use mooseng_core::namespace::Name;
use mooseng_core::time::WallTime;
use std::fmt;

/// 32 hexadecimal digits. It begins with its time, so IDs sort by age, and a name alone shows whether it has expired.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct UniqueId {
    pub time: WallTime,
    pub random: u64,
}

impl UniqueId {
    pub fn parse(text: &str) -> Option<Self> {
        let bytes: [u8; 16] = from_hex(text)?.try_into().ok()?;
        let number = u128::from_be_bytes(bytes);
        Some(Self { time: WallTime((number >> 64) as i64), random: number as u64 })
    }

    /// The name of a temporary file, or of an upload's directory.
    pub(crate) fn temporary_name(self) -> Name {
        Name::new(format!("{HIDDEN_PREFIX}{self}")).expect("a prefix and digits are a name")
    }

    pub(crate) fn of_temporary(name: &Name) -> Option<Self> {
        Self::parse(str::from_utf8(name.as_bytes()).ok()?.strip_prefix(HIDDEN_PREFIX)?)
    }
}

impl fmt::Display for UniqueId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}{:016x}", self.time.0, self.random)
    }
}
