//! The cache shared by a session and its successors. One session owns it at a time, and its entries end with
//! that session. Listeners such as the kernel are notified of invalidations.
//!
//! Each group in use has a table of its own, with the inodes that the group owns. All tables share one budget.

mod queues;

pub(crate) use queues::ExclusionGuard;

use super::{CacheConfig, CacheTable, Granted, Invalidation, PendingChange, PollReply, SentPoll, Ticket};
use crate::Answered;
use crate::slots::KnownSlots;
use crate::write_behind::MountState;
use futures::future::{BoxFuture, FutureExt, join_all, ready};
use mooseng_core::delegation::TenureStatus;
use mooseng_core::id::{GroupId, InodeId};
use mooseng_core::lease::Poll;
use mooseng_core::namespace::rules::Facts;
use mooseng_core::namespace::{AccessTime, Attr, Caller, DirPage, Name, Op, Query};
use mooseng_core::sync::{Mutex, MutexGuard};
use mooseng_core::time::Instant;
use mooseng_core::{plant, probe};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// How long a recall waits for a request that blocks an invalidation in the kernel. It may itself wait for the recall.
pub const INVALIDATE_TIMEOUT: Duration = Duration::from_millis(50);

/// A downstream cache, such as the kernel's, that must follow invalidations. It may call [`Cache`] under its
/// own lock, so it is never notified while the cache is locked.
pub trait CacheListener: Send + Sync + 'static {
    /// Invalidates the attributes of inodes that this client is about to change. Must not block.
    fn before_change(&self, inodes: &[InodeId]);

    /// Drops these inodes. The future resolves when they are gone, and must always do so promptly: other
    /// clients wait for it.
    fn invalidate(&self, dropped: Invalidation) -> BoxFuture<'static, ()>;

    /// The number of items that the listener tracks, for metrics.
    fn entries(&self) -> usize {
        0
    }

    /// When the listener's write-back last moved through a full link. Recalls wait for as long as it does.
    fn stored_at(&self) -> Option<Instant> {
        None
    }

    /// Resolves once an invalidated inode has no pages or names left. That can take long, so only its own lease waits for it.
    fn pages_dropped(&self, _inode: InodeId) -> BoxFuture<'static, ()> {
        ready(()).boxed()
    }
}

/// A period of unbroken leases. All groups number their epochs alike, and an inode can move between them.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LeaseGeneration {
    group: GroupId,
    epoch: u64,
}

/// A handle; clones share the cache.
#[derive(Clone)]
pub struct Cache {
    inner: Arc<Mutex<CacheState>>,
}

struct CacheState {
    config: CacheConfig,
    slots: KnownSlots,
    tables: BTreeMap<GroupId, CacheTable>,
    /// Identifies the session that owns the cache.
    owner_id: u64,
    /// The listeners: the kernel and the mount's open files.
    kernel: Option<Arc<dyn CacheListener>>,
    files: Option<Arc<dyn CacheListener>>,
    write_behind: MountState,
}

impl CacheState {
    fn table(&mut self, group: GroupId) -> &mut CacheTable {
        self.tables.entry(group).or_insert_with(|| CacheTable::new(group, self.config))
    }

    fn bytes(&self) -> usize {
        self.tables.values().map(CacheTable::bytes).sum()
    }

    /// Evicts from the largest tables until all fit into the budget.
    fn trim(&mut self) {
        while self.bytes() > self.config.bytes_max
            && let Some(largest) = self.tables.values_mut().max_by_key(|table| table.bytes())
        {
            largest.evict_one();
        }
    }

    fn table_of(&mut self, inode: InodeId) -> &mut CacheTable {
        self.table(self.slots.owner_of(inode))
    }
}

impl Cache {
    pub(crate) fn new(config: CacheConfig, slots: KnownSlots) -> Self {
        let inner = CacheState {
            config,
            slots,
            tables: BTreeMap::new(),
            owner_id: 0,
            kernel: None,
            files: None,
            write_behind: MountState::default(),
        };
        Self { inner: Arc::new(Mutex::new(inner)) }
    }

    fn lock(&self) -> MutexGuard<'_, CacheState> {
        self.inner.lock()
    }

    /// The memory that counts against [`CacheConfig::bytes_max`].
    pub fn bytes(&self) -> usize {
        self.lock().bytes()
    }

    /// See [`CacheTable::entries`].
    pub fn entries(&self) -> usize {
        self.lock().tables.values().map(CacheTable::entries).sum()
    }

    pub(crate) fn kernel_entries(&self) -> usize {
        let kernel = self.lock().kernel.clone();
        kernel.map_or(0, |kernel| kernel.entries())
    }

    /// Registers the listener for the kernel's caches.
    pub fn set_listener(&self, kernel: Arc<dyn CacheListener>) {
        self.lock().kernel = Some(kernel);
    }

    /// Registers the open files, which are written back before a delegation is returned. They are notified
    /// after the kernel, which may hold some of the dirty data.
    pub(crate) fn write_back_through(&self, files: Arc<dyn CacheListener>) {
        self.lock().files = Some(files);
    }

    /// See [`CacheListener::stored_at`].
    pub(crate) fn stored_at(&self) -> Option<Instant> {
        let files = self.lock().files.clone();
        files?.stored_at()
    }

    /// Makes the kernel ask for the attributes again.
    pub(crate) fn invalidate_kernel_attr(&self, inode: InodeId) {
        let kernel = self.lock().kernel.clone();
        if let Some(kernel) = kernel {
            kernel.before_change(&[inode]);
        }
    }

    /// Makes the kernel look up the names in these directories again.
    pub(crate) fn invalidate_kernel_names(&self, directories: Vec<InodeId>) -> BoxFuture<'static, ()> {
        let kernel = self.lock().kernel.clone();
        kernel
            .map_or_else(|| ready(()).boxed(), |kernel| kernel.invalidate(Invalidation::Inodes(directories)))
    }

    /// For each group in use, a log index above those of all delegations so far.
    pub(crate) fn above_delegations(&self) -> BTreeMap<GroupId, u64> {
        self.lock()
            .tables
            .iter()
            .map(|(group, table)| (*group, table.delegated_max().saturating_add(1)))
            .collect()
    }

    /// The position in the history of the file's slot at which its current delegation began.
    pub(crate) fn delegated_at(&self, inode: InodeId, now: Instant) -> Option<u64> {
        let mut inner = self.lock();
        let line = inner.slots.line_of(inode);
        inner.table(line.group).delegated_at(inode, now).map(|index| line.position(index))
    }

    /// Like [`Self::delegated_at`], but a read lease counts, too.
    pub(crate) fn cached_since(&self, inode: InodeId, now: Instant) -> Option<u64> {
        let mut inner = self.lock();
        let line = inner.slots.line_of(inode);
        inner.table(line.group).cached_since(inode, now).map(|index| line.position(index))
    }

    pub(crate) fn may_cache(&self, inode: InodeId, now: Instant) -> bool {
        self.lock().table_of(inode).may_cache(inode, now)
    }

    pub(crate) fn lease_generation(&self, inode: InodeId, now: Instant) -> Option<LeaseGeneration> {
        let mut inner = self.lock();
        let group = inner.slots.owner_of(inode);
        Some(LeaseGeneration { group, epoch: inner.table(group).lease_generation(now)? })
    }

    /// Term of the last leader of the inode's group that did not know this client's open files.
    pub(crate) fn unattached_term(&self, inode: InodeId) -> u64 {
        self.lock().table_of(inode).unattached_term()
    }

    /// The inode that a name last resolved to.
    pub(crate) fn resolve(&self, parent: InodeId, name: &Name) -> Option<InodeId> {
        self.lock().table_of(parent).resolve((parent, name))
    }

    pub(crate) fn is_known_empty(&self, directory: InodeId) -> bool {
        self.lock().table_of(directory).is_empty(directory) == Some(true)
    }

    /// See [`CacheTable::take_walked`].
    pub(crate) fn take_walked(&self, directory: InodeId) -> Option<DirPage> {
        self.lock().table_of(directory).take_walked(directory)
    }

    /// See [`CacheTable::begin_listing_ahead`].
    pub(crate) fn begin_listing_ahead(&self, caller: &Caller, directory: InodeId, by_lookups: bool) -> bool {
        self.lock().table_of(directory).begin_listing_ahead(caller, directory, by_lookups)
    }

    pub(crate) fn attr(&self, inode: InodeId) -> Option<Attr> {
        self.lock().table_of(inode).attr(inode)
    }

    /// Applies access times that this client has reported to the service.
    pub(crate) fn update_atimes(&self, times: &[AccessTime]) {
        let mut inner = self.lock();
        times.iter().for_each(|time| inner.table_of(time.inode).update_atimes(&[*time]));
    }

    /// How long these attributes remain valid; zero if they differ from the cache.
    pub fn attr_ttl(&self, attr: &Attr, now: Instant) -> Duration {
        self.lock().table_of(attr.inode).attr_ttl(attr, now)
    }

    /// How long a positive or negative lookup result remains valid; zero if it differs from the cache.
    pub fn entry_ttl(&self, parent: InodeId, name: &Name, child: Option<InodeId>, now: Instant) -> Duration {
        self.lock().table_of(parent).entry_ttl(parent, name, child, now)
    }

    /// Clears the cache and hands it to a new session. The future resolves once the kernel's caches are
    /// cleared, too.
    pub(crate) fn new_owner(&self) -> (CacheOwner, BoxFuture<'static, ()>) {
        let owner_id = {
            let mut inner = self.lock();
            inner.owner_id += 1;
            inner.tables.values_mut().for_each(CacheTable::forget_requests);
            inner.owner_id
        };
        let owner = CacheOwner { cache: self.clone(), owner_id, group: GroupId::ROOT };
        let invalidated = owner.lost();
        (owner, invalidated)
    }
}

/// A session's access to one group's table. Has no effect once a later session owns the cache.
#[derive(Clone)]
pub(crate) struct CacheOwner {
    cache: Cache,
    owner_id: u64,
    group: GroupId,
}

impl CacheOwner {
    pub(crate) fn cache(&self) -> &Cache {
        &self.cache
    }

    /// The same session's access to another group's table.
    pub(crate) fn of(&self, group: GroupId) -> Self {
        Self { group, ..self.clone() }
    }

    /// `None` if another session owns the cache.
    fn lock(&self) -> Option<MutexGuard<'_, CacheState>> {
        Some(self.cache.lock()).filter(|inner| inner.owner_id == self.owner_id)
    }

    pub(crate) fn with<R>(&self, work: impl FnOnce(&mut CacheTable) -> R) -> Option<R> {
        self.lock().map(|mut inner| work(inner.table(self.group)))
    }

    /// Like [`Self::with`], for work that may add to the table.
    pub(crate) fn grow(&self, work: impl FnOnce(&mut CacheTable)) {
        if let Some(mut inner) = self.lock() {
            work(inner.table(self.group));
            inner.trim();
        }
    }

    /// Runs an invalidation. The future resolves once all listeners have applied it.
    fn invalidate_with(&self, drop: impl FnOnce(&mut CacheTable) -> Invalidation) -> BoxFuture<'static, ()> {
        let Some(mut inner) = self.lock() else { return ready(()).boxed() };
        let dropped = drop(inner.table(self.group)).within(self.group, inner.slots.map());
        let listeners = [inner.kernel.clone(), inner.files.clone()];
        if dropped == Invalidation::Inodes(Vec::new()) {
            return ready(()).boxed();
        }
        async move {
            for listener in listeners.into_iter().flatten() {
                listener.invalidate(dropped.clone()).await;
            }
        }
        .boxed()
    }

    /// Clears all tables and the kernel's caches after a session loss. Does not wait for write-back: that needs
    /// the next session, which waits for this future.
    pub(crate) fn lost(&self) -> BoxFuture<'static, ()> {
        let reset = |mut inner: MutexGuard<'_, CacheState>| {
            for table in inner.tables.values_mut() {
                table.reset();
                table.queue.wake_sender();
            }
            inner.kernel.clone()
        };
        match self.lock().and_then(reset) {
            Some(kernel) => kernel.invalidate(Invalidation::Everything),
            None => ready(()).boxed(),
        }
    }

    /// Invalidates the kernel's caches, once, if the leases have expired.
    pub(crate) fn check_expiry(&self, now: Instant) -> BoxFuture<'static, ()> {
        let expired = |mut inner: MutexGuard<'_, CacheState>| {
            let kernel = inner.table(self.group).take_expiry(now).then(|| inner.kernel.clone()).flatten();
            kernel.map(|kernel| (kernel, Invalidation::Everything.within(self.group, inner.slots.map())))
        };
        let Some((kernel, dropped)) = self.lock().and_then(expired) else { return ready(()).boxed() };
        probe!("leases expire while a client is disconnected");
        kernel.invalidate(dropped)
    }

    pub(crate) fn answer(&self, caller: &Caller, query: &Query, now: Instant) -> Option<Answered> {
        self.with(|table| table.answer(caller, query, now)).flatten()
    }

    pub(crate) fn begin_query(&self) -> PendingQuery<'_> {
        PendingQuery { owner: self, ticket: self.with(CacheTable::begin_query) }
    }

    /// Invalidates everything that `op` may change. Call this before sending it.
    pub(crate) fn begin(&self, op: &Op) -> Option<PendingChange> {
        let (changing, kernel) =
            self.lock().map(|mut inner| (inner.table(self.group).begin(op), inner.kernel.clone()))?;
        if let Some(kernel) = kernel {
            kernel.before_change(&changing.touched);
        }
        Some(changing)
    }

    pub(crate) fn not_sent(&self, changing: PendingChange) {
        self.with(|table| table.not_sent(changing));
    }

    pub(crate) fn abandon_change(&self, changing: PendingChange) -> BoxFuture<'static, ()> {
        self.invalidate_with(|table| table.abandon_change(changing))
    }

    /// Handles the last close of a file. Returns whether the close is deferred.
    pub(crate) fn closed(&self, inode: InodeId, may_defer: bool) -> bool {
        // A hold may outlive its session, and a later session may have the delegation.
        let mut inner = self.cache.lock();
        let is_owner = inner.owner_id == self.owner_id;
        inner.table_of(inode).closed(inode, may_defer && is_owner)
    }

    pub(crate) fn take_due_closes(&self, now: Instant) -> Vec<InodeId> {
        let due = self.with(|table| {
            table.end_idle_closes(now);
            table.take_due_closes()
        });
        due.unwrap_or_default()
    }

    /// Clears the cache and gives up all leases.
    pub(crate) fn reset(&self) -> BoxFuture<'static, ()> {
        self.invalidate_with(CacheTable::reset)
    }

    /// Returns the next poll request. `None` if another session owns the cache.
    pub(crate) fn poll(&self, now: Instant) -> Option<Poll> {
        let stored_at = plant!("recall-ignores-moving-write-back", self.cache.stored_at(), None);
        self.with(|table| {
            table.stored_at = table.stored_at.max(stored_at);
            Poll { unused: table.offer_unused(), ..table.poll(now) }
        })
    }

    /// Handles a poll reply. The future resolves once all listeners have applied the invalidation. If it is
    /// dropped early, the leases on files already written back are still returned.
    pub(crate) fn on_poll(
        &self,
        sent: SentPoll,
        now: Instant,
        reply: &PollReply,
        status: TenureStatus,
    ) -> BoxFuture<'static, ()> {
        let Some(mut inner) = self.lock() else { return ready(()).boxed() };
        inner.table(self.group).queue.on_status(status, now);
        // The leader must know of an abandoned change before leases begin again, or that change recalls none.
        if sent.given_up != inner.table(self.group).given_up {
            return ready(()).boxed();
        }
        let dropped = inner.table(self.group).on_poll(sent.at, now, sent.epoch, reply);
        let dropped = dropped.within(self.group, inner.slots.map());
        let (kernel, files) = (inner.kernel.clone(), inner.files.clone());
        if dropped == Invalidation::Inodes(Vec::new()) {
            return ready(()).boxed();
        }
        let (owner, epoch) = (self.clone(), reply.epoch);
        async move {
            if let Some(kernel) = &kernel {
                // The kernel goes first: it writes back dirty mapped pages when it drops them.
                kernel.invalidate(dropped.clone()).await;
            }
            match dropped {
                Invalidation::Inodes(inodes) => {
                    let each = inodes.into_iter().map(|inode| {
                        let pages = kernel.as_ref().map(|kernel| kernel.pages_dropped(inode));
                        let files = &files;
                        let owner = &owner;
                        async move {
                            if let Some(pages) = pages {
                                pages.await;
                            }
                            owner.with(|table| table.on_pages_dropped(epoch, inode));
                            if let Some(files) = files {
                                files.invalidate(Invalidation::Inodes(vec![inode])).await;
                            }
                            owner.with(|table| table.returned(epoch, inode));
                        }
                    });
                    join_all(each).await;
                }
                dropped => {
                    if let Some(files) = files {
                        files.invalidate(dropped).await;
                    }
                }
            }
        }
        .boxed()
    }
}

/// A query in flight. If it is dropped, or another group answers, its reply is not cached.
pub(crate) struct PendingQuery<'a> {
    owner: &'a CacheOwner,
    ticket: Option<Ticket>,
}

impl PendingQuery<'_> {
    pub(crate) fn insert(mut self, caller: &Caller, query: &Query, answered: &Answered, granted: &Granted) {
        if let Some(ticket) = self.ticket.take_if(|_| answered.group == self.owner.group) {
            self.owner.grow(|table| table.insert(ticket, caller, query, answered, granted));
        }
    }
}

impl Drop for PendingQuery<'_> {
    fn drop(&mut self) {
        if let Some(ticket) = self.ticket.take() {
            self.owner.with(|table| table.cancel_query(ticket));
        }
    }
}
