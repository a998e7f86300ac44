//! File locks.

use super::Malformed;
use super::field::required;
use super::table::{Field, enums, messages};
use crate::proto::namespace as proto;
use mooseng_core::namespace::{FileLock, HeldRange, LockKind, LockOwner, LockRange};

enums! {
    LockKind { Flock, Fcntl }
}

messages! {
    "lock_owner" => LockOwner { kind, number }
}

impl From<&FileLock> for proto::FileLock {
    fn from(lock: &FileLock) -> Self {
        let HeldRange { range, exclusive, pid } = lock.held;
        Self { owner: Some((&lock.owner).into()), first: range.first(), last: range.last(), exclusive, pid }
    }
}

impl TryFrom<proto::FileLock> for FileLock {
    type Error = Malformed;

    fn try_from(lock: proto::FileLock) -> Result<Self, Malformed> {
        let proto::FileLock { owner, first, last, exclusive, pid } = lock;
        let owner = required("file_lock.owner", owner)?.try_into()?;
        Ok(Self { owner, held: HeldRange { range: range("file_lock.last", first, last)?, exclusive, pid } })
    }
}

pub(super) fn range(field: &'static str, first: u64, last: u64) -> Result<LockRange, Malformed> {
    LockRange::new(first, last)
        .ok_or_else(|| Malformed::new(field, format!("{last} is before the first byte, {first}")))
}
