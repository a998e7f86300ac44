//! File locks: the kernel's words for them, and which system call asked for one.
//!
//! The kernel tells locks of flock(2) from those of fcntl(2) by a flag that fuser does not pass on, and the two
//! must not conflict. But the thread that asks waits for the answer inside its system call, and /proc names
//! that.

use super::edge::{Edge, Shared};
use super::process::Process;
use fuser::{Errno, INodeNo, ReplyEmpty, ReplyLock, Request};
use futures::FutureExt;
use mooseng_client::mount::{FsError, Handle};
use mooseng_core::namespace::{FileLock, HeldRange, LockKind, LockOwner, LockRange, Refusal};

const SHARED: i32 = 0;
const EXCLUSIVE: i32 = 1;
const UNLOCK: i32 = 2;
/// The last byte that a file can have, to the kernel.
const END: u64 = i64::MAX as u64;

/// What the kernel says of a lock.
#[derive(Clone, Copy)]
pub(super) struct LockRequest {
    pub(super) handle: Handle,
    /// An open file description or a process: the kernel's number for it.
    pub(super) owner: u64,
    pub(super) start: u64,
    pub(super) end: u64,
    pub(super) typ: i32,
    pub(super) pid: u32,
}

impl LockRequest {
    /// The bytes, and how they are to be locked; `None` is not at all.
    fn wanted(&self) -> Result<(LockRange, Option<HeldRange>), FsError> {
        let range = LockRange::new(self.start, self.end).ok_or(Refusal::Invalid)?;
        let held = |exclusive| Some(HeldRange { range, exclusive, pid: self.pid });
        match self.typ {
            SHARED => Ok((range, held(false))),
            EXCLUSIVE => Ok((range, held(true))),
            UNLOCK => Ok((range, None)),
            _ => Err(FsError::Refused(Refusal::Invalid)),
        }
    }

    async fn owner(&self, mount: &Shared, process: Process) -> LockOwner {
        // flock(2) always means the whole file.
        let kind = if self.start > 0 || self.end < END {
            LockKind::Fcntl
        } else {
            // A process that cannot be seen from here may have been seen before.
            let before = || mount.lock_kind(self.handle, self.owner);
            process.lock_kind().await.or_else(before).unwrap_or(LockKind::Fcntl)
        };
        LockOwner { kind, number: self.owner }
    }
}

impl Edge {
    /// Only fcntl(2) can ask which lock stands in the way.
    pub(super) fn get_lock(&self, request: &Request, asked: LockRequest, reply: ReplyLock) {
        let owner = LockOwner { kind: LockKind::Fcntl, number: asked.owner };
        let work = move |mount: Shared, _, (_, held): (_, Option<HeldRange>)| async move {
            let held = held.ok_or(Refusal::Invalid)?;
            mount.lock_in_the_way(asked.handle, FileLock { owner, held }).await
        };
        self.serve_with(request, asked.wanted(), work, |done| shown(reply, done));
    }

    pub(super) fn set_lock(
        &self,
        request: &Request,
        inode: INodeNo,
        asked: LockRequest,
        waits: bool,
        reply: ReplyEmpty,
    ) {
        let process = Process::of(request);
        let work = move |mount: Shared, _| async move {
            let (range, held) = asked.wanted()?;
            let owner = asked.owner(&mount, process).await;
            match held {
                Some(held) => mount.lock(asked.handle, FileLock { owner, held }, waits).await,
                None => mount.unlock(asked.handle, owner, range).await.map(|()| true),
            }
        };
        let kernel = self.kernel.clone();
        let answer = move |done| match done {
            Ok(true) => reply.ok(),
            // Its new owner reads what the last one has written.
            Ok(false) => kernel.drop_contents(inode, || reply.ok()),
            Err(error) => reply.error(error),
        };
        // flock(2) calls it a wait when it unlocks.
        if waits && asked.typ != UNLOCK {
            self.serve_until(request, process.signalled().map(|()| Errno::EINTR), work, answer);
        } else {
            self.serve(request, work, answer);
        }
    }
}

fn shown(reply: ReplyLock, done: Result<Option<FileLock>, Errno>) {
    match done {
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
    fn the_words_of_the_kernel_are_understood() {
        let asked = |start, end, typ| {
            let asked = LockRequest { handle: Handle(1), owner: 2, start, end, typ, pid: 3 };
            asked.wanted().map(|(range, held)| (range, held.map(|held| (held.exclusive, held.pid))))
        };
        let range = |first, last| LockRange::new(first, last).unwrap();
        assert_eq!(asked(0, END, SHARED), Ok((range(0, END), Some((false, 3)))));
        assert_eq!(asked(5, 9, EXCLUSIVE), Ok((range(5, 9), Some((true, 3)))));
        assert_eq!(asked(5, 5, UNLOCK), Ok((range(5, 5), None)));
        let invalid = Err(FsError::Refused(Refusal::Invalid));
        assert_eq!((asked(5, 4, SHARED), asked(0, 1, 3)), (invalid.clone(), invalid));
    }
}
