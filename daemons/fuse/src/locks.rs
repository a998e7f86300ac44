//! File lock requests.
//!
//! flock(2) and fcntl(2) locks must not conflict, but fuser drops the flag that distinguishes them. The
//! calling thread is blocked in its system call, so the kind is read from /proc instead.

use super::adapter::{Adapter, MountRef};
use super::process::Process;
use fuser::{Errno, INodeNo, ReplyEmpty, ReplyLock, Request};
use futures::FutureExt;
use mooseng_client::mount::{FsError, HandleId};
use mooseng_core::namespace::{FileLock, HeldRange, LockKind, LockOwner, LockRange, Refusal};

const SHARED: i32 = 0;
const EXCLUSIVE: i32 = 1;
const UNLOCK: i32 = 2;
/// The kernel's largest file offset.
const END: u64 = i64::MAX as u64;

/// The arguments of GETLK and SETLK.
#[derive(Clone, Copy)]
pub(super) struct LockRequest {
    pub(super) handle: HandleId,
    /// The kernel's id for the owning process or open file description.
    pub(super) owner: u64,
    pub(super) start: u64,
    pub(super) end: u64,
    pub(super) typ: i32,
    pub(super) pid: u32,
}

impl LockRequest {
    /// Returns the range and the requested lock; `None` means unlock.
    fn decode(&self) -> Result<(LockRange, Option<HeldRange>), FsError> {
        let range = LockRange::new(self.start, self.end).ok_or(Refusal::Invalid)?;
        let held = |exclusive| Some(HeldRange { range, exclusive, pid: self.pid });
        match self.typ {
            SHARED => Ok((range, held(false))),
            EXCLUSIVE => Ok((range, held(true))),
            UNLOCK => Ok((range, None)),
            _ => Err(FsError::Refused(Refusal::Invalid)),
        }
    }

    async fn owner(&self, mount: &MountRef, process: Process) -> LockOwner {
        // flock(2) always means the whole file.
        let kind = if self.start > 0 || self.end < END {
            LockKind::Fcntl
        } else {
            // If /proc does not show the process, use the kind that this owner used before.
            let before = || mount.lock_kind(self.handle, self.owner);
            process.lock_kind().await.or_else(before).unwrap_or(LockKind::Fcntl)
        };
        LockOwner { kind, number: self.owner }
    }
}

impl Adapter {
    /// Finds a conflicting lock. Only fcntl(2) has this query.
    pub(super) fn get_lock(&self, request: &Request, lock: LockRequest, reply: ReplyLock) {
        let owner = LockOwner { kind: LockKind::Fcntl, number: lock.owner };
        let work = move |mount: MountRef, _, (_, held): (_, Option<HeldRange>)| async move {
            let held = held.ok_or(Refusal::Invalid)?;
            mount.conflicting_lock(lock.handle, FileLock { owner, held }).await
        };
        self.serve_with(request, lock.decode(), work, |result| reply_conflict(reply, result));
    }

    pub(super) fn set_lock(
        &self,
        request: &Request,
        inode: INodeNo,
        lock: LockRequest,
        waits: bool,
        reply: ReplyEmpty,
    ) {
        let process = Process::of(request);
        let work = move |mount: MountRef, _| async move {
            let (range, held) = lock.decode()?;
            let owner = lock.owner(&mount, process).await;
            match held {
                Some(held) => mount.lock(lock.handle, FileLock { owner, held }, waits).await,
                None => mount.unlock(lock.handle, owner, range).await.map(|()| true),
            }
        };
        let kernel = self.kernel.clone();
        let respond = move |result| match result {
            Ok(true) => reply.ok(),
            // The new holder must see the previous holder's writes.
            Ok(false) => kernel.drop_contents(inode, || reply.ok()),
            Err(error) => reply.error(error),
        };
        // flock(2) marks even an unlock as blocking.
        if waits && lock.typ != UNLOCK {
            self.serve_until(request, process.signalled().map(|()| Errno::EINTR), work, respond);
        } else {
            self.serve(request, work, respond);
        }
    }
}

fn reply_conflict(reply: ReplyLock, result: Result<Option<FileLock>, Errno>) {
    match result {
        Ok(Some(FileLock { held: HeldRange { range, exclusive, pid }, .. })) => {
            let typ = if exclusive { EXCLUSIVE } else { SHARED };
            reply.locked(range.first().min(END), range.last().min(END), typ, pid);
        }
        Ok(None) => reply.locked(0, END, UNLOCK, 0),
        Err(error) => reply.error(error),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn decodes_lock_requests() {
        let decode = |start, end, typ| {
            let lock = LockRequest { handle: HandleId(1), owner: 2, start, end, typ, pid: 3 };
            lock.decode().map(|(range, held)| (range, held.map(|held| (held.exclusive, held.pid))))
        };
        let range = |first, last| LockRange::new(first, last).unwrap();
        assert_eq!(decode(0, END, SHARED), Ok((range(0, END), Some((false, 3)))));
        assert_eq!(decode(5, 9, EXCLUSIVE), Ok((range(5, 9), Some((true, 3)))));
        assert_eq!(decode(5, 5, UNLOCK), Ok((range(5, 5), None)));
        let invalid = Err(FsError::Refused(Refusal::Invalid));
        assert_eq!((decode(5, 4, SHARED), decode(0, 1, 3)), (invalid.clone(), invalid));
    }
}
