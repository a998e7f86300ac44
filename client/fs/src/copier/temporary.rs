//! The names of unfinished copies: `.mooseng-copy-PURPOSE-RUN`. The purpose is a hash of the user and the final name, by
//! which a repeat finds what a killed run has left.

use mooseng_core::namespace::Name;
use mooseng_core::random;

const PREFIX: &str = ".mooseng-copy-";
/// The top of an unfinished tree. No other user can enter it, and no ordinary directory has this mode.
pub(super) const UNFINISHED_MODE: u16 = 0o1700;

pub fn is_temporary(name: &Name) -> bool {
    purpose_of(name).is_some()
}

pub(super) fn purpose(user: u32, name: &Name) -> u64 {
    random::once(0, &name.as_bytes().escape_ascii().to_string(), user.into(), 0)
}

pub(super) fn name(purpose: u64, run: u64) -> Name {
    Name::new(format!("{PREFIX}{purpose:016x}-{run:016x}")).expect("it is short, and has no slash")
}

pub(super) fn purpose_of(temporary: &Name) -> Option<u64> {
    let rest = temporary.as_bytes().strip_prefix(PREFIX.as_bytes())?;
    let (purpose, run) = str::from_utf8(rest).ok()?.split_once('-')?;
    let purpose = u64::from_str_radix(purpose, 16).ok()?;
    (name(purpose, u64::from_str_radix(run, 16).ok()?) == *temporary).then_some(purpose)
}
