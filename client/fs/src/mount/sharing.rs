//! Files that other clients have open, too: when the mount asks the leader for a lease.
//!
//! | writers at other clients | a lease allows | without a lease |
//! |---|---|---|
//! | none | caching, and buffering writes (a delegation) | each read and write asks for one |
//! | some; this mount only reads | caching (a read lease) | each read asks, because the writer may buffer |
//! | some; this mount writes, too | caching | all writes are committed at once, so only a cache asks |
//!
//! With [`crate::file::FileConfig::is_lazy`], plain writes are buffered in the last case, too.
//!
//! The mount asks by opening the file once more. The leader first recalls the leases that conflict.

use super::files::MountFile;
use super::sessions::SharingEpoch;
use super::{FsError, HandleId, Mount};
use mooseng_core::env::sleep;
use mooseng_core::id::InodeId;
use mooseng_core::namespace::{Attr, Caller};
use mooseng_core::probe;
use mooseng_core::time::Instant;
use std::time::Duration;

/// How often a writer asks whether the other writers have closed the file.
const DELEGATION_PAUSE: Duration = Duration::from_secs(1);

/// Max requests for one read or write of a page cache. The leader refuses a lease while a commit is in flight.
const LEASE_TRIES: u32 = 3;
/// How long each of them waits for the first poll of a group, and how often it checks.
const EPOCH_WAIT_MAX: Duration = Duration::from_millis(250);
const EPOCH_PAUSE: Duration = Duration::from_millis(2);

/// How long a page cache waits for a lease, and how often it asks. A client that ignores a recall takes 20 s of that.
const LEASE_WAIT_MAX: Duration = Duration::from_secs(60);
const LEASE_PAUSE: Duration = Duration::from_millis(5);
/// Max time that counts for one refusal. The rest was an outage, which must not fail a read on a hard mount.
const REFUSAL_MAX: Duration = Duration::from_secs(1);

/// A handle's last request for a lease.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct LeaseRequest {
    time: Instant,
    sharing_epoch: SharingEpoch,
    pub(super) met_other_writer: bool,
}

impl Mount {
    /// May writes to an open file be buffered?
    pub fn is_delegated(&self, handle: HandleId) -> bool {
        self.files.get(handle).is_ok_and(|file| file.open.is_delegated())
    }

    /// May a page cache keep what it reads or writes from now on? [`crate::cache::CacheListener::invalidate`] ends that.
    pub fn may_cache(&self, inode: InodeId) -> bool {
        self.cache().is_some_and(|cache| cache.may_cache(inode, self.env.clock().now()))
    }

    /// Asks for a lease on behalf of a page cache, if there is none. The leader may refuse: see [`Self::may_cache`].
    pub async fn lease_pages(&self, handle: HandleId) -> Result<(), FsError> {
        let file = self.files.get(handle)?;
        for _ in 0..LEASE_TRIES {
            if self.may_cache(file.open.inode()) {
                break;
            }
            self.wait_for_epoch(file.open.inode()).await;
            self.request_lease(&file).await?;
        }
        Ok(())
    }

    /// Like [`Self::lease_pages`], but outlasts refusals, and fails if they do not end. Without a lease, no recall
    /// would drop the pages.
    pub async fn wait_for_lease(&self, handle: HandleId) -> Result<(), FsError> {
        let file = self.files.get(handle)?;
        let mut paused_writes = None;
        let mut refused_for = Duration::ZERO;
        while refused_for < LEASE_WAIT_MAX {
            let began = self.env.clock().now();
            self.lease_pages(handle).await?;
            if self.may_cache(file.open.inode()) {
                return Ok(());
            }
            if paused_writes.is_none() {
                paused_writes = Some(file.open.pause_writes().await);
            } else {
                sleep(&self.env, LEASE_PAUSE).await;
            }
            refused_for += self.env.clock().now().since(began).min(REFUSAL_MAX);
        }
        Err(FsError::Io { what: "the metadata leader grants no lease for a cached read".to_owned() })
    }

    /// A group grants no lease before it has answered this mount's first poll.
    pub(super) async fn wait_for_epoch(&self, inode: InodeId) {
        let end = self.env.clock().now() + EPOCH_WAIT_MAX;
        while self.sessions.awaits_epoch(inode) && self.env.clock().now() < end {
            sleep(&self.env, EPOCH_PAUSE).await;
        }
    }

    /// Could another client buffer writes that programs here must see, because they have the file open?
    pub(super) fn may_miss_writes(&self, inode: InodeId) -> bool {
        let is_read_only = self.sessions.holds().is_read_only(inode);
        is_read_only && self.open_files.size(inode).is_some() && !self.may_cache(inode)
    }

    /// Asks for a lease if the next read or write needs one, or could get a delegation.
    pub(super) async fn prepare_access(&self, file: &MountFile) -> Result<(), FsError> {
        if file.open.is_delegated() {
            return Ok(());
        }
        file.open.check_not_undone()?;
        let (last, now) = (*file.last_request.lock(), self.lease_request(file.open.inode()));
        // If the sharing epoch changed, the leader may not know that the file is open here.
        let is_recent = now.time < last.time + DELEGATION_PAUSE && now.sharing_epoch == last.sharing_epoch;
        let is_shared = is_recent && (last.met_other_writer || self.cache().is_none());
        if is_shared && !self.may_miss_writes(file.open.inode()) {
            return Ok(());
        }
        self.request_lease(file).await
    }

    /// A request to the inode's group that begins now.
    pub(super) fn lease_request(&self, inode: InodeId) -> LeaseRequest {
        LeaseRequest {
            time: self.env.clock().now(),
            sharing_epoch: self.sessions.sharing_epoch(inode),
            met_other_writer: false,
        }
    }

    async fn request_lease(&self, file: &MountFile) -> Result<(), FsError> {
        let request = self.lease_request(file.open.inode());
        let (attr, met_other_writer) = self.open_again(file.open.inode()).await?;
        *file.committed.lock() = attr;
        *file.last_request.lock() = LeaseRequest { met_other_writer, ..request };
        Ok(())
    }

    /// Returns the attributes after other clients have flushed, and whether one of those may write.
    pub(super) async fn open_again(&self, inode: InodeId) -> Result<(Attr, bool), FsError> {
        let (attr, hold) = self.hold(&Caller::ROOT, inode, Default::default()).await?;
        let has_other_writer = hold.has_other_writer;
        if has_other_writer && self.may_cache(inode) {
            probe!("a read lease is granted beside a writer");
        }
        self.sessions.release(hold).await;
        Ok((attr, has_other_writer))
    }
}
