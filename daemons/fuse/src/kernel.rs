//! Keeps the kernel's entry, attribute, ACL and page caches coherent with the mount's leases.
//!
//! A reply's TTL never exceeds the lease. Each cacheable reply is recorded in `cache` and sent under its
//! lock. So an invalidation that first clears the mount's cache and then takes this lock finds every affected
//! reply.
//!
//! Invalidating an entry needs the kernel's directory lock, which is held during a create, remove or lookup.
//! That operation may itself wait for the recall to finish, so a recall waits at most [`INVALIDATE_TIMEOUT`]
//! for the lock. The entries then expire once the directory is unlocked or their TTL ends.

use super::append_order::AppendOrder;
use super::kernel_cache::{KernelCache, StaleItems};
use super::locked_pages::{LockedPages, pages_of};
use super::name_drops::{self, StaleNames};
use super::notifier::Notifier;
use super::numbers::InodeNumbers;
use super::page_drops::{PendingDrop, PendingDrops};
use super::paths::Paths;
use super::reloads::{Reloads, Thread};
use super::rename_races::RenameRaces;
use super::sizes::KernelSizes;
use super::views::Views;
use bytes::Bytes;
use fuser::INodeNo;
use futures::FutureExt;
use futures::future::{BoxFuture, join_all, ready};
use mooseng_client::cache::{CacheListener, INVALIDATE_TIMEOUT, Invalidation, RETURN_MAX};
use mooseng_client::mount::{AccessMode, HandleId, Mount};
use mooseng_core::id::{IdKind, InodeId};
use mooseng_core::namespace::{AclKind, Attr, Name};
use mooseng_core::sync::{Mutex, MutexGuard};
use std::ops::Range;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};
use tokio::runtime;
use tokio::sync::{Notify, oneshot};
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout, timeout_at};

/// The kernel may apply a recent reply just after its invalidation, so that is repeated after this delay.
const REPEAT_AFTER: Duration = Duration::from_millis(5);
/// If dropping one file's pages takes this long, the remaining files do not wait for it.
const STUCK_AFTER: Duration = Duration::from_millis(10);
/// Max wait for the pages of open files if all leases end. No lease is renewed meanwhile.
const ALL_PAGES_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a write waits for the drop of pages that it should not keep locked. Linux before 5.13 may do that.
const RELOADED_TIMEOUT: Duration = Duration::from_secs(2);

pub(super) struct Kernel {
    runtime: runtime::Handle,
    numbers: Arc<InodeNumbers>,
    pub(super) paths: Arc<Paths>,
    /// Replies are not cacheable until this is set.
    notifier: OnceLock<Arc<Notifier>>,
    /// The number of the mount in the mount table.
    pub(super) device: OnceLock<String>,
    cache: Mutex<KernelCache>,
    pub(super) locked_pages: Arc<LockedPages>,
    pub(super) reloads: Arc<Reloads>,
    pub(super) drops: Arc<PendingDrops>,
    pub(super) sizes: KernelSizes,
    pub(super) appends: AppendOrder,
    pub(super) renames: RenameRaces,
    pub(super) views: Views,
    /// Signals that a directory was recalled, or that a process may have entered one.
    pub(super) directory_events: Arc<Notify>,
}

impl Kernel {
    pub(super) fn new(runtime: runtime::Handle, numbers: Arc<InodeNumbers>, paths: Arc<Paths>) -> Self {
        Self {
            runtime,
            views: Views::new(numbers.clone()),
            numbers,
            paths,
            notifier: OnceLock::new(),
            device: OnceLock::new(),
            cache: Mutex::default(),
            locked_pages: Arc::default(),
            reloads: Arc::default(),
            drops: Arc::default(),
            sizes: KernelSizes::default(),
            appends: AppendOrder::default(),
            renames: RenameRaces::default(),
            directory_events: Arc::default(),
        }
    }

    /// Enables invalidations, and with them cacheable replies.
    pub(super) fn connect(&self, notifier: Arc<Notifier>) {
        let _ = self.notifier.set(notifier);
    }

    /// Begins a cacheable reply. Send the reply before dropping the guard.
    pub(super) fn begin_reply(&self) -> ReplyGuard<'_> {
        let (mut cache, now) = (self.cache.lock(), Instant::now());
        let cacheable = self.notifier.get().is_some() && cache.has_capacity(now);
        ReplyGuard { cache, now, cacheable }
    }

    /// Records that the kernel is about to rename `from` to `to`, or to exchange them.
    pub(super) fn before_rename(&self, from: &(InodeId, Name), to: &(InodeId, Name), exchanges: bool) {
        let now = Instant::now();
        let [from, to] = [from, to].map(|(parent, name)| (*parent, Bytes::copy_from_slice(name.as_bytes())));
        let [from, to] = [(from.0, &from.1), (to.0, &to.1)];
        let mut cache = self.cache.lock();
        cache.rename([from, to], now);
        if exchanges {
            cache.rename([to, from], now);
        }
    }

    /// The kernel locks a directory that it removes. Another group recalls it meanwhile, and each of its names would
    /// block that for [`INVALIDATE_TIMEOUT`].
    pub(super) fn before_removal(&self, inode: InodeId) {
        self.cache.lock().forget_removed(inode);
    }

    /// Call this before the reply to the change that has removed a name.
    pub(super) fn after_removal(&self, parent: InodeId, name: &Name) {
        self.cache.lock().mark_removed(parent, name.as_bytes());
    }

    /// Records a new handle before its reply. Returns whether the kernel may keep the file's pages, given that they
    /// `are_current`. `None`: the kernel must look the file up again.
    pub(super) fn open(
        &self,
        mount: &Mount,
        file: INodeNo,
        handle: HandleId,
        mode: AccessMode,
        are_current: bool,
    ) -> Option<bool> {
        let inode = self.numbers.inode(file).ok()?;
        let size = mount.known_size(handle).unwrap_or_default().bytes;
        {
            let cache = self.cache.lock();
            if !self.separate_stale(mount, inode, handle) || self.numbers.number(inode) != file {
                return None;
            }
            self.sizes.open(
                file.0,
                handle.0,
                mode.write,
                cache.has_attributes(inode, Instant::now()).then_some(size),
            );
        }
        // Pages that are still recorded are under the lease of an earlier open.
        let keeps_pages = are_current && (self.admit_pages(mount, file, handle) || self.may_have_pages(file));
        self.reloads.open(file.0, handle.0, mode, keeps_pages);
        Some(keeps_pages)
    }

    /// Gives a file a new number if a new handle would share its pages with stale ones. Returns false if that handle is
    /// stale itself. The caller locks the cache until it has recorded the handle, so those of one number are all alike.
    pub(super) fn separate_stale(&self, mount: &Mount, inode: InodeId, handle: HandleId) -> bool {
        if inode.volume().is_none() {
            return true;
        }
        if mount.is_stale(handle) {
            return false;
        }
        let file = self.numbers.number(inode);
        if self.sizes.oldest_handle(file.0).is_some_and(|oldest| mount.is_stale(HandleId(oldest))) {
            self.numbers.renumber(inode);
            // No later invalidation reaches the old number.
            self.drop_pages(file);
        }
        true
    }

    pub(super) fn release(&self, file: INodeNo, handle: HandleId) {
        self.reloads.release(file.0, handle.0);
        self.sizes.release(file.0, handle.0);
    }

    /// Records that the kernel is about to cache pages of a file, so that a recall drops them. Returns false without
    /// a lease, or while the pages of an earlier one are being dropped.
    pub(super) fn admit_pages(&self, mount: &Mount, file: INodeNo, handle: HandleId) -> bool {
        let Ok(inode) = self.numbers.inode(file) else { return false };
        let mut cache = self.cache.lock();
        let is_admitted = self.drops.since(file).is_none() && mount.cache_pages(handle);
        if is_admitted {
            cache.contents(inode);
        }
        is_admitted
    }

    /// Starts to drop all valid pages of a file. [`Self::drops`] shows when they are gone.
    pub(super) fn drop_pages(&self, file: INodeNo) {
        if let Some(notifier) = self.notifier.get() {
            self.runtime.spawn(self.drops.begin(file).run(notifier.clone(), self.locked_pages.clone()));
        }
    }

    /// See [`Notifier::store`].
    pub(super) async fn store(&self, file: INodeNo, offset: u64, byte: u8) {
        if let Some(notifier) = self.notifier.get().cloned() {
            let _ = self.runtime.spawn_blocking(move || notifier.store(file, offset, byte)).await;
        }
    }

    /// The call that waits may hold the lock of the parent. The name then goes as soon as that call ends.
    pub(super) async fn drop_name(&self, (parent, name): super::inodes::Entry) {
        if let Some(notifier) = self.notifier.get().cloned() {
            let parent = self.numbers.number(parent);
            let dropped = self.runtime.spawn_blocking(move || notifier.drop_name(parent, name.as_bytes()));
            let _ = timeout(Duration::from_millis(100), dropped).await;
        }
    }

    /// Ends a cached write with `reply`. First drops its pages if a read may have loaded their old bytes.
    pub(super) fn end_write(
        &self,
        inode: INodeNo,
        thread: Thread,
        bytes: Range<u64>,
        reply: impl FnOnce() + Send + 'static,
    ) {
        let Some(stale) = self.reloads.end_write(inode.0, thread, &bytes) else { return reply() };
        let (reloads, (sender, dropped)) = (self.reloads.clone(), oneshot::channel());
        self.drop_range(inode, stale.start, stale.end - stale.start, || _ = sender.send(()));
        // A partial page may stay locked until the reply, but then no read has loaded it.
        let is_whole = pages_of(stale.clone()) == stale;
        self.runtime.spawn(async move {
            let _ = timeout(if is_whole { RELOADED_TIMEOUT } else { INVALIDATE_TIMEOUT }, dropped).await;
            // This drop must not count against the next write.
            reloads.end_write(inode.0, thread, &bytes);
            reply();
        });
    }

    pub(super) fn may_have_pages(&self, number: INodeNo) -> bool {
        self.numbers.inode(number).is_ok_and(|inode| self.cache.lock().has_contents(inode))
    }

    /// Were the inode's last attributes sent without a lease, and did they show no access ACL?
    pub(super) fn was_sent_without_acl(&self, number: INodeNo) -> bool {
        self.numbers.inode(number).is_ok_and(|inode| self.cache.lock().was_sent_without_acl(inode))
    }

    /// Drops an inode's cached attributes and ACLs. Never blocks.
    pub(super) fn drop_attributes(&self, number: INodeNo) {
        if let Some(notifier) = self.notifier.get() {
            notifier.attributes(number);
        }
    }

    /// Drops a file's cached pages, then calls `after`. Uses a blocking thread, because the kernel waits for
    /// the file's reads in flight.
    pub(super) fn drop_contents(&self, inode: INodeNo, after: impl FnOnce() + Send + 'static) {
        self.drop_range(inode, 0, 0, after);
    }

    /// Like [`Self::drop_contents`], for a range. Length 0 means up to the end.
    pub(super) fn drop_range(
        &self,
        inode: INodeNo,
        offset: u64,
        length: u64,
        after: impl FnOnce() + Send + 'static,
    ) {
        let notifier = self.notifier.get().cloned();
        self.runtime.spawn_blocking(move || {
            if let Some(notifier) = notifier {
                notifier.contents(inode, offset, length);
            }
            after();
        });
    }
}

/// Locks the [`KernelCache`] while a reply is recorded and sent.
pub(super) struct ReplyGuard<'a> {
    cache: MutexGuard<'a, KernelCache>,
    now: Instant,
    cacheable: bool,
}

impl ReplyGuard<'_> {
    /// Records the attributes and returns their TTL; `None` if the kernel must not cache them.
    pub(super) fn attributes(&mut self, attr: &Attr, valid_for: Duration) -> Option<Duration> {
        let ttl = self.ttl(valid_for);
        let lacks_acl = ttl.is_none() && !attr.acls.has(AclKind::Access);
        self.cache.last_sent(attr.inode, lacks_acl);
        ttl.inspect(|_| self.cache.attributes(attr.inode, self.now, valid_for))
    }

    /// The kernel has evicted the inode, so its recall needs no notification.
    pub(super) fn forget(&mut self, inode: InodeId) {
        self.cache.forget(inode);
    }

    /// Records an ACL that a lease covers. Returns whether the kernel may cache it.
    pub(super) fn acl(&mut self, inode: InodeId) -> bool {
        self.cacheable && self.cache.acl(inode)
    }

    pub(super) fn name(&mut self, parent: InodeId, name: &[u8], valid_for: Duration) -> Option<Duration> {
        let ttl = self.ttl(valid_for).filter(|_| self.cache.may_cache_names(parent, self.now))?;
        self.cache.name(parent, Bytes::copy_from_slice(name), self.now, valid_for);
        Some(ttl)
    }

    fn ttl(&self, valid_for: Duration) -> Option<Duration> {
        /// The kernel rounds TTLs up to whole jiffies.
        const ROUNDING_MARGIN: Duration = Duration::from_millis(20);
        valid_for.checked_sub(ROUNDING_MARGIN).filter(|ttl| self.cacheable && !ttl.is_zero())
    }
}

/// What an invalidation has taken from the [`KernelCache`].
struct Recalled {
    stale: StaleItems,
    /// The open files that may have pages. Only the closed ones remain in `stale`.
    open: Vec<PendingDrop>,
}

impl Kernel {
    fn take_recalled(&self, invalidation: &Invalidation) -> Recalled {
        let now = Instant::now();
        let number = |inode: &InodeId| self.numbers.number(*inode);
        let mut cache = self.cache.lock();
        let mut stale = match invalidation {
            Invalidation::Inodes(inodes) => {
                inodes.iter().for_each(|inode| self.sizes.recall(number(inode).0));
                cache.take(inodes, now)
            }
            many => {
                self.sizes.recall_if(|file| {
                    self.numbers.inode(INodeNo(file)).is_ok_and(|inode| many.covers(inode))
                });
                cache.take_if(|inode| many.covers(inode), now)
            }
        };
        let open = stale.contents.extract_if(.., |inode| self.sizes.is_open(number(inode).0));
        let open = open.map(|inode| self.drops.begin(number(&inode))).collect();
        Recalled { stale, open }
    }

    /// Drops attributes at once. If a reply `is_fresh`, they stay pending until they are dropped again.
    fn expire_attributes(&self, notifier: Arc<Notifier>, inodes: &[InodeId], is_fresh: bool) {
        let numbers = inodes.iter().map(|inode| self.numbers.number(*inode));
        numbers.clone().for_each(|number| notifier.attributes(number));
        if is_fresh {
            let pending = Vec::from_iter(numbers.map(|number| self.drops.begin(number)));
            self.runtime.spawn(async move {
                sleep(REPEAT_AFTER).await;
                pending.into_iter().for_each(|pending| notifier.attributes(pending.file));
            });
        }
    }

    /// If a reply `is_fresh`, first lets the kernel apply it.
    fn expire_names(
        &self,
        notifier: Arc<Notifier>,
        names: &[(InodeId, Bytes)],
        is_fresh: bool,
    ) -> Option<JoinHandle<()>> {
        names.first()?;
        let directories =
            Vec::from_iter(names.chunk_by(|one, next| one.0 == next.0).map(|entries| StaleNames {
                directory: self.drops.begin(self.numbers.number(entries[0].0)),
                names: entries.iter().map(|(_, name)| name.clone()).collect(),
            }));
        Some(self.runtime.spawn(async move {
            if is_fresh {
                sleep(REPEAT_AFTER).await;
            }
            name_drops::expire(notifier, directories).await;
        }))
    }

    /// Drops the pages of one file after the other. One that takes long does not delay the rest.
    fn drop_open_files(&self, notifier: Arc<Notifier>, files: Vec<PendingDrop>) {
        let locked = self.locked_pages.clone();
        self.runtime.spawn(async move {
            for file in files {
                let _ = timeout(STUCK_AFTER, tokio::spawn(file.run(notifier.clone(), locked.clone()))).await;
            }
        });
    }
}

impl CacheListener for Kernel {
    fn entries(&self) -> usize {
        self.views.entries() + self.cache.lock().entries()
    }

    fn before_change(&self, inodes: &[InodeId]) {
        let stale = self.cache.lock().take_attributes(inodes, Instant::now());
        if let Some(notifier) = self.notifier.get() {
            stale.into_iter().for_each(|inode| notifier.attributes(self.numbers.number(inode)));
        }
    }

    fn invalidate(&self, invalidation: Invalidation) -> BoxFuture<'static, ()> {
        let is_file = |inode: &InodeId| inode.kind() != IdKind::Directory;
        if !matches!(&invalidation, Invalidation::Inodes(inodes) if inodes.iter().all(is_file)) {
            self.directory_events.notify_one();
        }
        let Recalled { stale, open } = self.take_recalled(&invalidation);
        let Some(notifier) = self.notifier.get().cloned() else { return ready(()).boxed() };
        if stale.is_empty() && open.is_empty() {
            return ready(()).boxed();
        }
        let StaleItems { attributes, contents, names, is_fresh } = stale;
        self.expire_attributes(notifier.clone(), &attributes, is_fresh);
        let expired = self.expire_names(notifier.clone(), &names, is_fresh);
        // A recall of single inodes waits for each in `pages_dropped`.
        let (expired, awaited) = match invalidation {
            Invalidation::Inodes(_) => (None, Vec::new()),
            _ => (expired, open.iter().map(|pending| self.drops.ended(pending.file)).collect()),
        };
        self.drop_open_files(notifier.clone(), open);
        let closed_files = Vec::from_iter(contents.into_iter().map(|inode| self.numbers.number(inode)));
        // An open checks the version of these pages, so no program depends on this.
        let closed = self.runtime.spawn_blocking(move || {
            closed_files.into_iter().for_each(|file| notifier.contents(file, 0, 0));
        });
        async move {
            let _ = timeout(INVALIDATE_TIMEOUT, closed).await;
            join_all(expired).await;
            let _ = timeout(ALL_PAGES_TIMEOUT, join_all(awaited)).await;
        }
        .boxed()
    }

    fn pages_dropped(&self, inode: InodeId) -> BoxFuture<'static, ()> {
        let file = self.numbers.number(inode);
        let Some(since) = self.drops.since(file) else { return ready(()).boxed() };
        let ended = self.drops.ended(file);
        async move { _ = timeout_at((since + RETURN_MAX).into(), ended).await }.boxed()
    }
}
