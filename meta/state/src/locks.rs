//! File locks. Only this module grants them, and it never blocks: a blocking request is refused, waits at the
//! leader (`files::lock_waits`), and is retried.

pub(crate) mod records;

use crate::apply::ApplyContext;
use crate::subject::subject;
use crate::{LockTable, Result, State, data};
use mooseng_core::id::InodeId;
use mooseng_core::namespace::{
    Answer, FILE_LOCKS_MAX, FileLock, LockOwner, LockRange, Outcome, Refusal, SESSION_LOCKS_MAX,
};
use mooseng_core::{limit, plant, probe, share};

subject! {
    /// The locks of `flock` and `fcntl`.
    pub struct Locks {
        slot_tables {
            table: LockTable => pub table,
        }
    }
}

/// Max locks of all mounts in one file, and in one group.
const SHARED_FILE_LOCKS_MAX: usize = 2 * FILE_LOCKS_MAX;
const GROUP_LOCKS_MAX: usize = 16 * SESSION_LOCKS_MAX;

/// Takes a lock. Returns the file's attributes, so that the new owner sees the previous owner's commits.
///
/// Refusals, in order: not a regular file, conflicting lock, too many locks.
pub(super) fn lock(state: &mut State, ctx: &ApplyContext<'_>, inode: InodeId, lock: &FileLock) -> Outcome {
    let attr = data::check_file(state, inode)?;
    if state.locks.conflicting_lock(inode, ctx.session, lock).is_some() {
        probe!("a lock is held by another owner");
        plant!("lock-granted-twice", return Err(Refusal::Locked), ());
    }
    let change = state.locks.lock_change(inode, ctx.session, lock.owner, (lock.held.range, Some(lock.held)));
    check_limits(state, ctx, inode, change.growth())?;
    state.locks.change(&change);
    Ok(Answer::Attr(attr))
}

/// Unlocks a range. Only splitting a lock can exceed the lock limit, so unlocking the whole file always
/// works.
pub(super) fn unlock(
    state: &mut State,
    ctx: &ApplyContext<'_>,
    inode: InodeId,
    owner: LockOwner,
    range: LockRange,
) -> Outcome {
    data::check_file(state, inode)?;
    let change = state.locks.lock_change(inode, ctx.session, owner, (range, None));
    check_limits(state, ctx, inode, change.growth())?;
    state.locks.change(&change);
    Ok(Answer::Done)
}

fn check_limits(state: &State, ctx: &ApplyContext<'_>, inode: InodeId, growth: usize) -> Result<()> {
    if growth == 0 {
        return Ok(());
    }
    let of_file = || state.locks.table.of_file(inode).map(|(session, _)| session);
    let of_holder =
        || state.holder_of(ctx.session).iter().map(|session| state.locks.table.count(*session)).sum();
    let fits = state.locks.table.count(ctx.session) + growth <= SESSION_LOCKS_MAX
        && state.has_share(ctx.session, of_file().count(), limit!(SHARED_FILE_LOCKS_MAX, 90), of_file())
        && share::admits(state.locks.table.len(), GROUP_LOCKS_MAX, of_holder);
    if !fits {
        probe!("too many locks");
        return Err(Refusal::TooManyLocks);
    }
    Ok(())
}
