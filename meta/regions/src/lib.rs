//! The change log, the members of a volume, and the federation.
//!
//! All of it is replicated state that `apply` alters. This crate knows no files, and sends no messages.

mod backlog;
pub mod federation;
mod home;
mod log;
mod member;
mod roster;
#[cfg(test)]
mod tests;

pub use log::Verdict;
pub use member::Member;

use mooseng_volume::{VolumeError, malformed, require as check};

type Result<T, E = VolumeError> = std::result::Result<T, E>;

fn require(condition: bool, error: VolumeError) -> Result<()> {
    if condition { Ok(()) } else { Err(error) }
}

fn refuse_unless(condition: bool, reason: &str) -> Result<()> {
    if condition { Ok(()) } else { Err(VolumeError::Refused(reason.to_owned())) }
}
