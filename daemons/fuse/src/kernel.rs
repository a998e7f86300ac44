//! Keeps the kernel's entry, attribute, ACL and page caches coherent with the mount's leases.
//!
//! A reply's TTL never exceeds the lease. Each cacheable reply is recorded in `cache` and sent under its
//! lock. So an invalidation that first clears the mount's cache and then takes this lock finds every affected
//! reply.
//!
//! Invalidating an entry needs the kernel's directory lock, which is held during a create, remove or lookup.
//! That operation may itself wait for the recall to finish, so a recall waits at most [`INVALIDATE_TIMEOUT`].
//! The entries then expire once the directory is unlocked or their TTL ends.

use super::kernel_cache::{KernelCache, StaleItems};
use super::locked_pages::{LockedPages, pages_of, unlocked};
use super::notifier::Notifier;
use super::reloads::{Reloads, Thread};
use super::subtree::InodeNumbers;
use bytes::Bytes;
use fuser::INodeNo;
use futures::FutureExt;
use futures::future::{BoxFuture, join, ready, select};
use mooseng_client::cache::{CacheListener, INVALIDATE_TIMEOUT, Invalidation};
use mooseng_core::id::InodeId;
use mooseng_core::namespace::{AclKind, Attr, Name};
use std::ops::Range;
use std::pin::pin;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::{Duration, Instant};
use tokio::runtime;
use tokio::sync::oneshot;
use tokio::task::{JoinSet, spawn_blocking};
use tokio::time::{sleep, timeout};

/// The kernel may apply a recent reply just after its invalidation, so that is repeated after this delay.
const REPEAT_AFTER: Duration = Duration::from_millis(5);
/// If dropping one file's pages takes this long, the remaining files do not wait for it.
const STUCK_AFTER: Duration = Duration::from_millis(10);
/// How often a recall checks whether it waits for locked pages.
const LOCKED_PAUSE: Duration = Duration::from_millis(2);
/// How long a write waits for the drop of pages that it should not keep locked. Linux before 5.13 may do that.
const RELOADED_TIMEOUT: Duration = Duration::from_secs(2);

pub(super) struct Kernel {
    runtime: runtime::Handle,
    numbers: InodeNumbers,
    /// Replies are not cacheable until this is set.
    notifier: OnceLock<Arc<Notifier>>,
    cache: Mutex<KernelCache>,
    pub(super) locked_pages: Arc<LockedPages>,
    pub(super) reloads: Arc<Reloads>,
}

impl Kernel {
    pub(super) fn new(runtime: runtime::Handle, numbers: InodeNumbers) -> Self {
        Self {
            runtime,
            numbers,
            notifier: OnceLock::new(),
            cache: Mutex::default(),
            locked_pages: Arc::default(),
            reloads: Arc::default(),
        }
    }

    /// Enables invalidations, and with them cacheable replies.
    pub(super) fn connect(&self, notifier: Arc<Notifier>) {
        let _ = self.notifier.set(notifier);
    }

    /// Begins a cacheable reply. Send the reply before dropping the guard.
    pub(super) fn begin_reply(&self) -> ReplyGuard<'_> {
        let (mut cache, now) = (self.lock(), Instant::now());
        let cacheable = self.notifier.get().is_some() && cache.has_capacity(now);
        ReplyGuard { cache, now, cacheable }
    }

    /// Records that the kernel is about to rename `from` to `to`, or to exchange them.
    pub(super) fn before_rename(&self, from: &(InodeId, Name), to: &(InodeId, Name), exchanges: bool) {
        let now = Instant::now();
        let [from, to] = [from, to].map(|(parent, name)| (*parent, Bytes::copy_from_slice(name.as_bytes())));
        let [from, to] = [(from.0, &from.1), (to.0, &to.1)];
        let mut cache = self.lock();
        cache.rename([from, to], now);
        if exchanges {
            cache.rename([to, from], now);
        }
    }

    /// Records that the kernel is about to cache pages of a file. They are invalidated when the mount returns
    /// the file's delegation.
    pub(super) fn caches_pages(&self, number: INodeNo) {
        if let Ok(inode) = self.numbers.inode(number) {
            self.lock().contents(inode);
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
        let is_whole = pages_of(inode.0, stale.clone()).1 == stale;
        self.runtime.spawn(async move {
            let _ = timeout(if is_whole { RELOADED_TIMEOUT } else { INVALIDATE_TIMEOUT }, dropped).await;
            // This drop must not count against the next write.
            reloads.end_write(inode.0, thread, &bytes);
            reply();
        });
    }

    pub(super) fn may_have_pages(&self, number: INodeNo) -> bool {
        self.numbers.inode(number).is_ok_and(|inode| self.lock().has_contents(inode))
    }

    /// Were the inode's last attributes sent without a lease, and did they show no access ACL?
    pub(super) fn was_sent_without_acl(&self, number: INodeNo) -> bool {
        self.numbers.inode(number).is_ok_and(|inode| self.lock().was_sent_without_acl(inode))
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

    fn lock(&self) -> MutexGuard<'_, KernelCache> {
        self.cache.lock().unwrap_or_else(PoisonError::into_inner)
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

fn expire(notifier: &Notifier, numbers: InodeNumbers, stale: &StaleItems) {
    stale.attributes.iter().for_each(|inode| notifier.attributes(numbers.number(*inode)));
    stale.names.iter().for_each(|(parent, name)| notifier.name(numbers.number(*parent), name));
}

/// Drops the cached pages of files. The kernel first waits for a file's reads in flight, which hang while the
/// mount is disconnected. So another thread takes over the remaining files whenever one file takes long.
async fn drop_pages(notifier: Arc<Notifier>, numbers: InodeNumbers, files: Arc<[InodeId]>) {
    let (next, mut workers) = (Arc::new(AtomicUsize::new(0)), JoinSet::new());
    let mut taken_before = 0;
    while let taken = next.load(Ordering::Relaxed)
        && taken < files.len()
    {
        if taken == std::mem::replace(&mut taken_before, taken) {
            let (notifier, files, next) = (notifier.clone(), files.clone(), next.clone());
            workers.spawn_blocking(move || {
                while let Some(inode) = files.get(next.fetch_add(1, Ordering::Relaxed)) {
                    notifier.contents(numbers.number(*inode), 0, 0);
                }
            });
        }
        let _ = timeout(STUCK_AFTER, workers.join_next()).await;
    }
    while workers.join_next().await.is_some() {}
}

/// Ends once [`drop_pages`] is blocked only by [`LockedPages`], because all other pages are gone.
async fn drop_unlocked_pages(notifier: Arc<Notifier>, locked_pages: Arc<LockedPages>, files: Arc<[u64]>) {
    loop {
        sleep(LOCKED_PAUSE).await;
        let locked = locked_pages.of(&files);
        if locked.is_empty() {
            continue;
        }
        let (notifier, files) = (notifier.clone(), files.clone());
        let dropped = spawn_blocking(move || {
            for file in files.iter() {
                for (offset, length) in unlocked(*file, &locked) {
                    notifier.contents(INodeNo(*file), offset, length);
                }
            }
        });
        if timeout(STUCK_AFTER, dropped).await.is_ok() {
            return;
        }
    }
}

impl CacheListener for Kernel {
    fn entries(&self) -> usize {
        self.lock().entries()
    }

    fn before_change(&self, inodes: &[InodeId]) {
        let stale = self.lock().take_attributes(inodes, Instant::now());
        if let Some(notifier) = self.notifier.get() {
            stale.into_iter().for_each(|inode| notifier.attributes(self.numbers.number(inode)));
        }
    }

    fn invalidate(&self, invalidation: Invalidation) -> BoxFuture<'static, ()> {
        let now = Instant::now();
        let stale = match invalidation {
            Invalidation::Inodes(inodes) => self.lock().take(&inodes, now),
            many => self.lock().take_if(|inode| many.covers(inode), now),
        };
        let Some(notifier) = self.notifier.get().filter(|_| !stale.is_empty()).cloned() else {
            return ready(()).boxed();
        };
        let (files, is_fresh) = (Arc::<[InodeId]>::from(&stale.contents[..]), stale.is_fresh);
        let (for_pages, numbers) = (notifier.clone(), self.numbers);
        let kernel_files = files.iter().map(|file| numbers.number(*file).0).collect();
        let unlocked_dropped = drop_unlocked_pages(notifier.clone(), self.locked_pages.clone(), kernel_files);
        let dropped = self.runtime.spawn(async move {
            drop_pages(for_pages.clone(), numbers, files.clone()).await;
            if is_fresh {
                sleep(REPEAT_AFTER).await;
                drop_pages(for_pages, numbers, files).await;
            }
        });
        let expired = self.runtime.spawn_blocking(move || {
            expire(&notifier, numbers, &stale);
            if is_fresh {
                std::thread::sleep(REPEAT_AFTER);
                expire(&notifier, numbers, &stale);
            }
        });
        async move {
            let _ = timeout(INVALIDATE_TIMEOUT, join(expired, select(dropped, pin!(unlocked_dropped)))).await;
        }
        .boxed()
    }
}
