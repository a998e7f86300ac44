//! File lock requests.
//!
//! The locks of an open file description end with its RELEASE, which the kernel sends after close(2) has returned. So a
//! request that meets a conflict waits for the closes before it, and asks again.

use super::adapter::{Adapter, MountRef};
use super::privilege::Checked;
use fuser::{Errno, INodeNo, LockType, ReplyEmpty, ReplyLock, Request, RequestId};
use mooseng_client::mount::{FsError, HandleId};
use mooseng_core::namespace::{FileLock, HeldRange, LockOwner, LockRange, Refusal};
use mooseng_core::sync::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::oneshot;
use tokio::time::sleep;

/// The kernel's largest file offset.
pub(super) const END: u64 = i64::MAX as u64;
/// How long a close counts as possibly the last one, while its RELEASE has not arrived.
const RELEASE_DELAY_MAX: Duration = Duration::from_millis(100);
const RELEASE_POLL_PAUSE: Duration = Duration::from_millis(1);
/// No signal ends a wait sooner. Otherwise a fast timer would keep a program from taking even a free lock.
const INTERRUPT_DELAY: Duration = Duration::from_millis(200);

/// The arguments of GETLK and SETLK.
#[derive(Clone, Copy)]
pub(super) struct LockRequest {
    pub(super) inode: INodeNo,
    pub(super) handle: HandleId,
    pub(super) owner: LockOwner,
    pub(super) start: u64,
    pub(super) end: u64,
    pub(super) lock_type: LockType,
    pub(super) pid: u32,
}

impl LockRequest {
    /// Returns the range and the requested lock; `None` means unlock.
    fn decode(&self) -> Result<(LockRange, Option<HeldRange>), FsError> {
        let range = LockRange::new(self.start, self.end).ok_or(Refusal::Invalid)?;
        let held = |exclusive| Some(HeldRange { range, exclusive, pid: self.pid });
        match self.lock_type {
            LockType::Read => Ok((range, held(false))),
            LockType::Write => Ok((range, held(true))),
            LockType::Unlock => Ok((range, None)),
        }
    }
}

/// How far a handle that has taken locks is from its end.
#[derive(Clone, Copy)]
enum Closing {
    Open,
    /// A descriptor was closed. FUSE does not say whether it was the last.
    Flushed(Instant),
    Released,
}

/// The lock waits in flight, and the handles that have taken locks.
#[derive(Default)]
pub(super) struct LockCalls {
    /// Dropping a sender interrupts its request.
    waits: Mutex<BTreeMap<RequestId, oneshot::Sender<()>>>,
    handles: Mutex<BTreeMap<(u64, HandleId), Closing>>,
}

impl LockCalls {
    pub(super) fn end_wait(&self, request: RequestId) {
        self.waits.lock().remove(&request);
    }

    pub(super) fn flushed(&self, inode: INodeNo, handle: HandleId) {
        self.handles
            .lock()
            .entry((inode.0, handle))
            .and_modify(|state| *state = Closing::Flushed(Instant::now()));
    }

    pub(super) fn begin_release(&self, inode: INodeNo, handle: HandleId) {
        self.handles.lock().entry((inode.0, handle)).and_modify(|state| *state = Closing::Released);
    }

    pub(super) fn end_release(&self, inode: INodeNo, handle: HandleId) {
        self.handles.lock().remove(&(inode.0, handle));
    }

    /// The file's other handles whose locks may be about to end.
    fn closing(&self, lock: &LockRequest, before: Instant) -> Vec<HandleId> {
        let is_closing = |state: Closing| match state {
            Closing::Open => false,
            Closing::Flushed(at) => at <= before && at.elapsed() < RELEASE_DELAY_MAX,
            Closing::Released => true,
        };
        let handles = self.handles.lock();
        let of_file = handles.range((lock.inode.0, HandleId(0))..=(lock.inode.0, HandleId(u64::MAX)));
        of_file
            .filter(|((_, handle), state)| *handle != lock.handle && is_closing(**state))
            .map(|((_, handle), _)| *handle)
            .collect()
    }

    /// Repeats an attempt whose conflict may be with the lock of a closed file.
    async fn after_closes<F: Future>(
        &self,
        lock: &LockRequest,
        attempt: impl Fn() -> F,
        conflicts: impl Fn(&F::Output) -> bool,
    ) -> F::Output {
        let began = Instant::now();
        let earlier = self.closing(lock, began);
        let result = attempt().await;
        if earlier.is_empty() || !conflicts(&result) {
            return result;
        }
        while self.closing(lock, began).iter().any(|handle| earlier.contains(handle)) {
            sleep(RELEASE_POLL_PAUSE).await;
        }
        attempt().await
    }
}

impl Adapter {
    /// Finds a conflicting lock. Only fcntl(2) has this query.
    pub(super) fn get_lock(&self, request: &Request, lock: LockRequest, reply: ReplyLock) {
        if self.is_view(lock.inode) {
            return reply_conflict(reply, Ok(None));
        }
        let work = move |mount: MountRef, _, calls: Arc<LockCalls>| async move {
            let held = lock.decode()?.1.ok_or(Refusal::Invalid)?;
            let attempt = || mount.conflicting_lock(lock.handle, FileLock { owner: lock.owner, held });
            calls.after_closes(&lock, attempt, |found| matches!(found, Ok(Some(_)))).await
        };
        self.serve_with(request, Ok(self.lock_calls.clone()), work, |result| reply_conflict(reply, result));
    }

    pub(super) fn set_lock(&self, request: &Request, lock: LockRequest, waits: bool, reply: ReplyEmpty) {
        let LockRequest { inode, handle, owner, .. } = lock;
        if self.is_view(inode) {
            // A view has no writer that a lock would have to keep out.
            return reply.ok();
        }
        let calls = self.lock_calls.clone();
        calls.handles.lock().insert((inode.0, handle), Closing::Open);
        let work = move |mount: MountRef, _| {
            let calls = calls.clone();
            async move {
                let (range, held) = lock.decode()?;
                let Some(held) = held else { return mount.unlock(handle, owner, range).await.map(|()| true) };
                let attempt = || mount.lock(handle, FileLock { owner, held }, waits);
                calls.after_closes(&lock, attempt, |result| *result == Err(Refusal::Locked.into())).await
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
        if !waits || lock.lock_type == LockType::Unlock {
            return self.serve(request, work, respond);
        }
        let id = request.request_id();
        let calls = self.lock_calls.clone();
        let (sender, signalled) = oneshot::channel();
        calls.waits.lock().insert(id, sender);
        let interrupted = async {
            sleep(INTERRUPT_DELAY).await;
            let _ = signalled.await;
            Errno::EINTR
        };
        self.serve_until(request, Checked::Nothing, interrupted, work, move |result| {
            calls.end_wait(id);
            respond(result);
        });
    }
}

fn reply_conflict(reply: ReplyLock, result: Result<Option<FileLock>, Errno>) {
    match result {
        Ok(Some(FileLock { held: HeldRange { range, exclusive, pid }, .. })) => {
            let lock_type = if exclusive { LockType::Write } else { LockType::Read };
            reply.locked(range.first().min(END), range.last().min(END), lock_type, pid);
        }
        Ok(None) => reply.locked(0, END, LockType::Unlock, 0),
        Err(error) => reply.error(error),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use mooseng_core::namespace::LockKind;

    #[test]
    fn decodes_lock_requests() {
        let decode = |start, end, lock_type| {
            let lock = LockRequest {
                handle: HandleId(1),
                inode: INodeNo(2),
                owner: LockOwner { kind: LockKind::Fcntl, number: 2 },
                start,
                end,
                lock_type,
                pid: 3,
            };
            lock.decode().map(|(range, held)| (range, held.map(|held| (held.exclusive, held.pid))))
        };
        let range = |first, last| LockRange::new(first, last).unwrap();
        assert_eq!(decode(0, END, LockType::Read), Ok((range(0, END), Some((false, 3)))));
        assert_eq!(decode(5, 9, LockType::Write), Ok((range(5, 9), Some((true, 3)))));
        assert_eq!(decode(5, 5, LockType::Unlock), Ok((range(5, 5), None)));
        assert_eq!(decode(5, 4, LockType::Read), Err(FsError::Refused(Refusal::Invalid)));
    }
}
