//! The replies that a session caches under one group's leases. Pure: the caller supplies times, replies and
//! recalls.
//!
//! - Queries hit the cache only while the leases are valid.
//! - A recalled inode is dropped before the recall is acknowledged.
//! - Before a local change is sent, the fields it may change are dropped. Nothing new is cached for its
//!   inodes until its reply arrives. Their leases and other fields remain.
//! - An abandoned change may still take effect at any time, so it clears the cache and gives up all leases.

mod eviction;
mod local;
mod poll;
mod renames;
mod walks;

pub(crate) use local::{Accepted, BatchReply, LocalCall};

use super::cached_inode::CachedInode;
use super::directory::NameState;
use super::leases::{Granted, HeldLeases, PollEffect, PollReply, Ticket};
use super::unused::UnusedLeases;
use super::{CacheConfig, Invalidation};
use crate::Answered;
use crate::write_behind::Queue;
use mooseng_core::id::{GroupId, IdKind, InodeId};
use mooseng_core::lease::CLAIMS_MAX;
use mooseng_core::namespace::rules::Facts;
use mooseng_core::namespace::{
    Access, AccessTime, Answer, Attr, Caller, DirEntry, Name, Op, Outcome, Query, Refusal,
};
use mooseng_core::time::Instant;
use mooseng_core::{plant, probe};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Max time other clients wait for a write-back that does not move. After that this client returns the lease, and its
/// data are committed only if the file has not changed since.
pub const RETURN_MAX: Duration = Duration::from_secs(10);
/// Deferred closes end once none has been added for this long. If the mount died, they would keep removed files, which
/// count for quotas, until its session ends.
const DEFERRED_IDLE_MAX: Duration = Duration::from_secs(5);

/// A local change in flight.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PendingChange {
    ticket: Ticket,
    /// The lease epoch when the change began.
    pub epoch: u64,
    /// Number of changes abandoned before this one.
    pub given_up: u64,
    /// The inodes it may affect, as far as the cache knows.
    pub touched: Vec<InodeId>,
    /// See [`CacheTable::moved_by`].
    moved: Option<InodeId>,
}

/// A file that was delegated until the leader recalled its lease. Data written to it may not be stored yet.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Recall {
    at: Instant,
    /// See [`CacheTable::delegated_at`]; `u64::MAX` if another client may have had the file since.
    delegated_at: u64,
}

/// Leases granted by an earlier leader and claimed from the current one.
#[derive(Clone, PartialEq, Eq, Debug)]
struct Claims {
    /// Delegated and recently recalled files, with the log index of each delegation.
    inodes: BTreeMap<InodeId, u64>,
    /// When the leases expire unless the claims are granted first.
    until: Instant,
    /// The kernel needs no notice of their expiry: it has had one, or there are no claims.
    expired: bool,
}

#[derive(Debug)]
struct CacheSlot {
    cached: CachedInode,
    bytes: usize,
    stamp: u64,
    /// Had a cache hit since eviction last skipped it.
    used: bool,
}

#[derive(Debug, Default)]
pub struct CacheTable {
    /// All log indexes and lease epochs in the table are those of this group.
    group: GroupId,
    config: CacheConfig,
    /// Time of the last query or poll reply.
    now: Instant,
    leases: HeldLeases,
    slots: BTreeMap<InodeId, CacheSlot>,
    /// Open files that may be cached and written back later while their lease lasts: no other client has them
    /// open for writing. See [`Self::delegated_at`].
    delegated: BTreeMap<InodeId, u64>,
    /// The highest log index at which a file was ever delegated.
    delegated_max: u64,
    /// Open files whose contents may be cached although other clients have them open for writing, each with the log
    /// index of its lease.
    read_leases: BTreeMap<InodeId, u64>,
    /// Closed files that are still delegated, because the leader counts them as open. They have a slot.
    deferred_closes: BTreeMap<InodeId, u64>,
    /// The time of the first poll reply since the last close was deferred.
    deferred_idle_since: Option<Instant>,
    /// Deferred closes that must be reported now.
    due_closes: Vec<InodeId>,
    recalled: BTreeMap<InodeId, Recall>,
    /// See [`super::CacheListener::stored_at`].
    pub(super) stored_at: Option<Instant>,
    /// Number of the last recall received. `returned` lists the inodes of those recalls that are already
    /// handled.
    received: u64,
    returned: BTreeSet<InodeId>,
    flushing: BTreeSet<InodeId>,
    claims: Option<Claims>,
    /// The leases have expired and the kernel was notified.
    expired: bool,
    /// Term of the last leader that did not know this client's open files. It may have delegated them to
    /// others.
    unattached_term: u64,
    /// The epoch since which this mount has held its delegations without a break. No other client can have changed
    /// the files since.
    lease_generation: u64,
    /// Number of abandoned changes.
    pub(super) given_up: u64,
    /// Eviction order, oldest first.
    oldest: BTreeMap<u64, InodeId>,
    stamp: u64,
    bytes: usize,
    unused: UnusedLeases,
    walks: walks::Walks,
    /// It outlives the entries and the leases.
    pub(crate) queue: Queue,
}

impl CacheTable {
    pub fn new(group: GroupId, config: CacheConfig) -> Self {
        Self { group, config, ..Self::default() }
    }

    // Cache lookups.

    /// Returns the cached reply to a query, if any.
    pub fn answer(&mut self, caller: &Caller, query: &Query, now: Instant) -> Option<Answered> {
        self.now = now;
        if self.leases.time_left(now).is_zero() {
            return None;
        }
        let (outcome, index) = self.cached_reply(caller, query)?;
        for inode in [Some(query.inode()), reply_inode(&outcome)].into_iter().flatten() {
            if let Some(slot) = self.slots.get_mut(&inode) {
                slot.used = true;
            }
        }
        probe!("answered from the cache");
        Some(Answered { outcome, group: self.group, index, cached: true })
    }

    /// Notes that other groups have these inodes, so that lookups of their cached names need no request.
    pub fn mark_elsewhere(&mut self, directory: InodeId, entries: &[DirEntry<&[u8]>]) {
        let Some(index) = self.cached(directory).map(|cached| cached.index) else { return };
        self.edit(directory, index, |cached| {
            entries.iter().for_each(|entry| cached.directory().mark_elsewhere(entry.inode, entry.kind));
        });
    }

    fn cached_reply(&self, caller: &Caller, query: &Query) -> Option<(Outcome, u64)> {
        let cached = self.cached(query.inode())?;
        let outcome = match query {
            Query::Lookup { name, .. } => return self.lookup(caller, cached, name),
            Query::GetAttr { .. } => Ok(Answer::Attr(cached.recent_attr(self.now)?)),
            Query::Access { access, .. } => {
                let attr = cached.attr()?;
                cached.may(caller, *access)?.map(|()| Answer::Attr(attr))
            }
            Query::ReadDir { cookie, limit, .. } => {
                let directory = cached.directory.as_ref()?;
                match cached.may(caller, Access::READ)? {
                    Err(refusal) => Err(refusal),
                    Ok(()) => {
                        let (entries, end) = directory.page(*cookie, *limit as usize)?;
                        Ok(Answer::Entries { entries, end })
                    }
                }
            }
            Query::Parent { .. } => {
                let parent = cached.parent?;
                let allowed = cached.may(caller, Access::EXECUTE)?;
                probe!("the parent of a directory is cached");
                allowed.map(|()| Answer::Parent(parent))
            }
            Query::ReadLink { .. } => cached.target()?,
            Query::GetXattr { name, .. } => cached.xattr(caller, name)?,
            Query::ListXattr { .. } => cached.xattr_names(caller)?,
            Query::Map { .. } | Query::GetLock { .. } | Query::Usage { .. } | Query::Space { .. } => {
                return None;
            }
        };
        Some((outcome, cached.index))
    }

    fn lookup(&self, caller: &Caller, parent: &CachedInode, name: &Name) -> Option<(Outcome, u64)> {
        let directory = parent.directory.as_ref()?;
        match (parent.may(caller, Access::EXECUTE)?, directory.find(name)) {
            (Err(refusal), _) => Some((Err(refusal), parent.index)),
            (Ok(()), NameState::Unknown) => None,
            (Ok(()), NameState::Absent) => Some((Err(Refusal::NotFound), parent.index)),
            (Ok(()), NameState::Present(inode)) => {
                if let Some(kind) = directory.kind_elsewhere(inode) {
                    return Some((Ok(Answer::Elsewhere { inode, kind }), parent.index));
                }
                let child = self.cached(inode)?;
                Some((Ok(Answer::Attr(child.recent_attr(self.now)?)), parent.index.max(child.index)))
            }
        }
    }

    fn cached(&self, inode: InodeId) -> Option<&CachedInode> {
        self.slots.get(&inode).map(|slot| &slot.cached)
    }

    pub fn attr(&self, inode: InodeId) -> Option<Attr> {
        self.cached(inode)?.attr()
    }

    /// Applies access times that this client has reported to the service.
    pub fn update_atimes(&mut self, times: &[AccessTime]) {
        for time in times {
            if let Some(slot) = self.slots.get_mut(&time.inode) {
                slot.cached.update_atime(time);
            }
        }
    }

    /// How long these attributes remain valid; zero if they differ from the cache. Ignores the access time,
    /// which local programs see before the service does. Setting it explicitly changes the version, too.
    pub fn attr_ttl(&self, attr: &Attr, now: Instant) -> Duration {
        let cached = self.attr(attr.inode).map(|cached| Attr { atime: attr.atime, ..cached });
        if cached == Some(*attr) { self.leases.time_left(now) } else { Duration::ZERO }
    }

    /// How long a positive or negative lookup result remains valid; zero if it differs from the cache.
    pub fn entry_ttl(&self, parent: InodeId, name: &Name, child: Option<InodeId>, now: Instant) -> Duration {
        if self.entry(parent, name) == Some(child) { self.leases.time_left(now) } else { Duration::ZERO }
    }

    /// The log index at which the file was delegated, if the delegation is still valid.
    pub fn delegated_at(&self, inode: InodeId, now: Instant) -> Option<u64> {
        let claimed = self.claims.as_ref().filter(|claims| claims.inodes.contains_key(&inode));
        let lasts = claimed.is_none_or(|claims| now < claims.until) && !self.leases.time_left(now).is_zero();
        if lasts { self.delegated.get(&inode).copied() } else { None }
    }

    pub fn delegated_max(&self) -> u64 {
        self.delegated_max
    }

    /// May the contents of this open file be cached? Then no other client buffers or commits a write before a recall.
    pub fn may_cache(&self, inode: InodeId, now: Instant) -> bool {
        self.cached_since(inode, now).is_some()
    }

    /// The log index of the delegation or read lease that [`Self::may_cache`] relies on.
    pub fn cached_since(&self, inode: InodeId, now: Instant) -> Option<u64> {
        if self.leases.time_left(now).is_zero() {
            return None;
        }
        self.delegated_at(inode, now).or_else(|| self.read_leases.get(&inode).copied())
    }

    /// Changes when leases expire or are given up, so other clients may have changed the inodes. `None`
    /// without leases.
    pub fn lease_generation(&self, now: Instant) -> Option<u64> {
        if self.leases.epoch == 0 || self.leases.time_left(now).is_zero() {
            return None;
        }
        let claims_expired = self.claims.as_ref().is_some_and(|claims| now >= claims.until);
        Some(if claims_expired { self.leases.epoch } else { self.lease_generation })
    }

    /// `index`: the log index of the reply.
    fn delegate(&mut self, inode: InodeId, index: u64, granted: &Granted, leased: &BTreeSet<InodeId>) {
        match granted.delegation {
            Some(true) if leased.contains(&inode) => {
                self.delegated.entry(inode).or_insert(index);
                self.unused.remove(inode);
                self.delegated_max = self.delegated_max.max(index);
            }
            // Replies grant no lease while a change of the file is in flight. An existing lease remains.
            Some(true) | None => {}
            Some(false) => {
                self.delegated.remove(&inode);
                if leased.contains(&inode) {
                    self.read_leases.entry(inode).or_insert(index);
                }
            }
        }
    }

    /// Handles the last close of a file, after its data are stored. Returns whether the close is deferred.
    pub fn closed(&mut self, inode: InodeId, may_defer: bool) -> bool {
        self.queue.remove_unregistered(inode);
        self.read_leases.remove(&inode);
        self.recalled.remove(&inode);
        self.deferred_closes.remove(&inode);
        // A refused claim ends only the delegations of open files.
        let defers = may_defer && self.claims.is_none() && self.slots.contains_key(&inode);
        let delegated_at = self.delegated.remove(&inode).filter(|_| defers);
        self.deferred_closes.extend(delegated_at.map(|index| (inode, index)));
        if delegated_at.is_some() {
            self.deferred_idle_since = None;
        }
        self.offer_if_unused(inode);
        delegated_at.is_some()
    }

    /// Opens a file whose close is deferred, if the cache shows that the caller has `access`.
    pub fn reopen(
        &mut self,
        caller: &Caller,
        inode: InodeId,
        access: Access,
        now: Instant,
    ) -> Option<Answered> {
        self.cached(inode)?.recent_attr(now)?;
        let answered = self.answer(caller, &Query::Access { inode, access }, now)?;
        answered.outcome.as_ref().ok()?;
        self.delegated.insert(inode, self.deferred_closes.remove(&inode)?);
        probe!("a file is opened under its lease");
        Some(answered)
    }

    /// Makes the deferred closes of an idle mount due. The files keep their leases.
    pub(crate) fn end_idle_closes(&mut self, now: Instant) {
        if now >= *self.deferred_idle_since.get_or_insert(now) + DEFERRED_IDLE_MAX {
            self.due_closes.extend(std::mem::take(&mut self.deferred_closes).into_keys());
        }
    }

    /// Takes the files whose close can no longer be deferred.
    pub fn take_due_closes(&mut self) -> Vec<InodeId> {
        std::mem::take(&mut self.due_closes)
    }

    // Queries sent to the service.

    pub fn begin_query(&mut self) -> Ticket {
        self.leases.begin_request(self.queue.answered)
    }

    /// Ends a query without caching its reply.
    pub fn cancel_query(&mut self, ticket: Ticket) {
        self.leases.end_request(ticket);
    }

    /// Ends a query and caches the parts of its reply that valid leases cover.
    pub fn insert(
        &mut self,
        ticket: Ticket,
        caller: &Caller,
        query: &Query,
        answered: &Answered,
        granted: &Granted,
    ) {
        let leased = self.valid_leases(ticket, granted, &[]);
        let may_insert = self.may_insert(ticket, query, granted);
        self.leases.end_request(ticket);
        let Answered { outcome, index, .. } = answered;
        let queried = query.inode();

        self.delegate(queried, *index, granted, &leased);
        self.count_found(query, outcome);
        match (query, outcome) {
            _ if !may_insert => {}
            (Query::Lookup { name, .. }, Ok(Answer::Attr(attr))) => {
                self.edit(queried, *index, |cached| cached.directory().insert(name, Some(attr.inode)));
            }
            (Query::Lookup { name, .. }, Ok(Answer::Elsewhere { inode, kind })) => {
                self.edit(queried, *index, |cached| cached.directory().insert_elsewhere(name, *inode, *kind));
            }
            (Query::Lookup { name, .. }, Err(Refusal::NotFound)) => {
                self.edit(queried, *index, |cached| cached.directory().insert_free(name));
            }
            (Query::ReadDir { cookie, .. }, Ok(Answer::Entries { entries, end })) => {
                self.edit(queried, *index, |cached| cached.directory().insert_page(*cookie, entries, *end));
            }
            (Query::Parent { .. }, Ok(Answer::Parent(parent))) => {
                self.edit(queried, *index, |cached| cached.parent = Some(*parent));
            }
            (Query::ReadLink { .. }, Ok(Answer::Target(target))) => {
                self.edit(queried, *index, |cached| cached.insert_target(target));
            }
            (Query::GetXattr { name, .. }, Ok(Answer::Value(value))) => {
                self.edit(queried, *index, |cached| cached.insert_xattr(caller, name, Some(value.clone())));
            }
            (Query::GetXattr { name, .. }, Err(Refusal::NoAttribute)) => {
                self.edit(queried, *index, |cached| cached.insert_xattr(caller, name, None));
            }
            (Query::ListXattr { .. }, Ok(Answer::XattrNames(names))) => {
                self.edit(queried, *index, |cached| cached.insert_xattr_names(caller, names));
            }
            _ => {}
        }
        let children = leased_children(query, outcome, &leased);
        for child in children.iter().filter(|child| child.kind() == IdKind::Directory) {
            self.edit(*child, *index, |cached| cached.parent = Some(queried));
        }
        if !granted.attrs.is_empty() {
            probe!("attributes come with a listing");
        }
        self.insert_attrs(outcome, granted, *index, &leased);
        children.into_iter().for_each(|child| self.set_directory(child, queried));
        granted.inodes.iter().for_each(|inode| self.offer_if_unused(*inode));
    }

    /// The inodes for which a reply granted valid leases.
    fn valid_leases(&self, ticket: Ticket, granted: &Granted, own: &[InodeId]) -> BTreeSet<InodeId> {
        let is_valid = |inode: &InodeId| {
            self.leases.is_valid(ticket, granted.epoch, *inode, u32::from(own.contains(inode)))
                && !self.queue.dirty.has_changed(*inode, ticket.answered)
        };
        granted.inodes.iter().copied().filter(is_valid).collect()
    }

    /// Caches the attributes in the answer, and those that are piggybacked on it.
    fn insert_attrs(&mut self, outcome: &Outcome, granted: &Granted, index: u64, leased: &BTreeSet<InodeId>) {
        let answered = match outcome {
            Ok(Answer::Attr(attr) | Answer::Map { attr, .. }) => Some(attr),
            _ => None,
        };
        let now = self.now;
        for attr in answered.into_iter().chain(&granted.attrs).filter(|attr| leased.contains(&attr.inode)) {
            self.edit(attr.inode, index, |cached| cached.insert_attr(attr, now));
        }
    }

    // Local changes.

    /// Drops everything that `op` may change. Call this before sending it.
    pub fn begin(&mut self, op: &Op) -> PendingChange {
        let mut touched = Vec::new();
        if !op.changes_nothing_cached() {
            touched.extend(op.changed_inodes().into_iter().flatten());
        }
        let children: Vec<InodeId> =
            op.names().into_iter().flatten().filter_map(|at| self.resolve(at)).collect();
        let moved = self.moved_by(op);
        self.invalidate(op, &touched, &children);
        touched.extend(children);
        touched.sort_unstable();
        touched.dedup();
        let ticket = self.leases.begin(&touched, self.queue.answered);
        PendingChange { ticket, epoch: self.leases.epoch, given_up: self.given_up, touched, moved }
    }

    /// The inode that a name last resolved to.
    pub fn resolve(&self, (parent, name): (InodeId, &Name)) -> Option<InodeId> {
        self.entry(parent, name)?
    }

    fn invalidate(&mut self, op: &Op, named: &[InodeId], children: &[InodeId]) {
        for inode in named {
            self.change(*inode, |cached| cached.invalidate(op));
        }
        for (parent, name) in op.names().into_iter().flatten() {
            self.change(parent, |cached| {
                if let Some(directory) = &mut cached.directory {
                    directory.invalidate(name);
                }
            });
        }
        // Removing the name may delete the inode.
        for inode in children {
            self.remove(*inode);
            plant!("removed-inode-keeps-its-lease", self.offer_if_unused(*inode), ());
        }
    }

    /// Ends a change and caches its reply.
    pub fn finish_change(
        &mut self,
        changing: PendingChange,
        op: &Op,
        answered: &Answered,
        granted: &Granted,
    ) {
        let PendingChange { ticket, touched, moved, .. } = changing;
        let mut leased = self.valid_leases(ticket, granted, &touched);
        // An existing lease is still held unless it was recalled, in which case its slot is gone.
        let held =
            |inode: &InodeId| self.slots.contains_key(inode) && self.leases.is_race_free(ticket, *inode, 1);
        let holds_parents = op.names().iter().flatten().all(|(parent, _)| held(parent));
        leased.extend(touched.iter().copied().filter(held));
        self.leases.end(ticket, &touched);
        let Answered { outcome: Ok(_), index, .. } = answered else { return };
        let child = reply_inode(&answered.outcome);
        if let Some((parent, name, child)) = entry_after(op, child)
            && leased.contains(&parent)
        {
            self.edit(parent, *index, |cached| cached.directory().insert(name, child));
        }
        if !granted.attrs.is_empty() {
            probe!("attributes come with the reply to a change");
        }
        self.insert_attrs(&answered.outcome, granted, *index, &leased);
        if holds_parents && let Some(moved) = moved.filter(|moved| leased.contains(moved)) {
            self.insert_rename(op, moved, *index);
        }
        if let Ok(Answer::Attr(Attr { inode: created, acls, .. })) = answered.outcome
            && op.creates_inode()
            && leased.contains(&created)
        {
            self.edit(created, *index, |cached| cached.init_created(op, acls));
            self.delegate(created, *index, granted, &leased);
            if let [Some((parent, _)), _] = op.names() {
                self.set_directory(created, parent);
            }
        }
        granted.inodes.iter().for_each(|inode| self.offer_if_unused(*inode));
    }

    /// Ends a change that was never sent.
    pub fn not_sent(&mut self, changing: PendingChange) {
        self.leases.end(changing.ticket, &changing.touched);
    }

    /// Ends a change without a reply. It may still take effect at any time.
    pub fn abandon_change(&mut self, changing: PendingChange) -> Invalidation {
        self.leases.end(changing.ticket, &changing.touched);
        if changing.touched.is_empty() {
            return Invalidation::Inodes(Vec::new());
        }
        self.given_up += 1;
        self.reset()
    }

    /// Forgets the requests of a lost session, which can no longer end them. If one of its changes still takes effect,
    /// the leader first recalls the next session's leases.
    pub(super) fn forget_requests(&mut self) {
        self.leases.forget_requests();
        self.queue.return_all();
    }

    // Leases.

    /// Handles the reply to a poll that was sent at `sent_at` under `epoch`. The caller must pass the result
    /// to the listeners before it calls [`Self::acknowledge`].
    pub fn on_poll(&mut self, sent_at: Instant, now: Instant, epoch: u64, reply: &PollReply) -> Invalidation {
        self.now = now;
        let until = plant!(
            "claimed-delegation-gets-new-lease-time",
            self.claims.as_ref().map_or(self.leases.until, |claims| claims.until),
            self.leases.until
        );
        match self.leases.on_poll(sent_at, epoch, reply) {
            PollEffect::Nothing => Invalidation::Inodes(Vec::new()),
            PollEffect::NewEpoch => self.claim(until, now),
            PollEffect::Recalled => {
                // A returned lease is recalled again only if it was granted again.
                (self.received, self.returned) = (
                    reply.number,
                    plant!(
                        "returned-leases-never-cleared",
                        BTreeSet::new(),
                        std::mem::take(&mut self.returned)
                    ),
                );
                self.flushing.clear();
                self.unused.on_reply();
                let mut dropped = reply.inodes.clone();
                dropped.extend(self.refused_claims(reply.claims_granted, now));
                for inode in &dropped {
                    probe!("cache drops a recalled inode");
                    self.unused.remove(*inode);
                    self.read_leases.remove(inode);
                    if let Some(delegated_at) = self.delegated.remove(inode) {
                        self.recalled.insert(*inode, Recall { at: now, delegated_at });
                    }
                    plant!("recalled-lease-kept", self.remove(*inode), {});
                }
                Invalidation::Inodes(dropped)
            }
        }
    }

    /// Claims the delegations from a new leader and drops everything else. The old leases expire at `until`.
    fn claim(&mut self, until: Instant, now: Instant) -> Invalidation {
        self.drop_unregistered();
        // A lease that was returned before the data were stored is not held any more.
        let recalled = self.recalled.iter().filter(|(_, recall)| now < self.return_at(recall));
        let mut inodes: BTreeMap<InodeId, u64> =
            recalled.map(|(inode, recall)| (*inode, recall.delegated_at)).collect();
        inodes.extend(&self.delegated);
        let delegated = std::mem::take(&mut self.delegated);
        // Their data are still being stored, and another change of leader may come before they are.
        let recalled = std::mem::take(&mut self.recalled);
        self.clear();
        if now >= until || inodes.len() > CLAIMS_MAX {
            self.lease_generation = self.leases.epoch;
            return Invalidation::Everything;
        }
        let leased = delegated.keys().copied().collect();
        (self.delegated, self.recalled) = (delegated, recalled);
        self.claims = Some(Claims { expired: inodes.is_empty(), inodes, until });
        Invalidation::AllBut(leased)
    }

    /// Returns the inodes whose claims failed. A grant is valid only if it arrives before the old leases
    /// expire: until then no leader grants conflicting leases.
    fn refused_claims(&mut self, granted: bool, now: Instant) -> Vec<InodeId> {
        let Some(claims) = self.claims.take() else { return Vec::new() };
        if granted && now < claims.until {
            probe!("claimed leases granted");
            return Vec::new();
        }
        probe!("claimed leases refused");
        self.lease_generation = self.leases.epoch;
        let claimed: Vec<InodeId> = claims.inodes.into_keys().collect();
        // The next leader must not assume that these files are unchanged.
        for inode in &claimed {
            if let Some(delegated_at) = self.delegated.get_mut(inode) {
                *delegated_at = u64::MAX;
            }
            if let Some(recall) = self.recalled.get_mut(inode) {
                recall.delegated_at = u64::MAX;
            }
        }
        claimed
    }

    /// Marks the recalls of `epoch` up to `number` as handled.
    pub fn acknowledge(&mut self, epoch: u64, number: u64) {
        self.leases.acknowledge(epoch, number);
    }

    /// See [`mooseng_core::lease::Poll::flushing`].
    pub fn on_pages_dropped(&mut self, epoch: u64, inode: InodeId) {
        if epoch == self.leases.epoch && inode.volume().is_some() {
            self.flushing.insert(inode);
        }
    }

    /// Marks one recall of `epoch` as handled: all data written to the file are stored.
    pub fn returned(&mut self, epoch: u64, inode: InodeId) {
        if epoch == self.leases.epoch {
            self.returned.insert(inode);
            self.recalled.remove(&inode);
        }
    }

    /// Have leases expired since the last call? If so, other clients may now change data that the kernel
    /// caches.
    pub fn take_expiry(&mut self, now: Instant) -> bool {
        let expired = self.leases.epoch != 0 && self.leases.time_left(now).is_zero();
        let before = std::mem::replace(&mut self.expired, expired);
        let claims = self.claims.as_mut().filter(|claims| now >= claims.until);
        claims.is_some_and(|claims| !std::mem::replace(&mut claims.expired, true)) || expired && !before
    }

    /// The earliest lease expiry. Claimed leases keep their old expiry until they are granted.
    pub fn until(&self) -> Instant {
        let claims = self.claims.iter().filter(|claims| !claims.expired);
        claims.map(|claims| claims.until).fold(self.leases.until, Instant::min)
    }

    /// Records that the leader of `term` does not know this client's open files.
    pub fn set_unattached_term(&mut self, term: u64) {
        self.unattached_term = self.unattached_term.max(term);
    }

    /// See [`Self::set_unattached_term`].
    pub fn unattached_term(&self) -> u64 {
        self.unattached_term
    }

    /// Clears the cache and gives up all leases.
    pub fn reset(&mut self) -> Invalidation {
        self.leases.reset();
        self.clear();
        Invalidation::Everything
    }

    // Entries.

    fn clear(&mut self) {
        self.slots.clear();
        self.delegated.clear();
        self.read_leases.clear();
        self.due_closes.extend(std::mem::take(&mut self.deferred_closes).into_keys());
        self.recalled.clear();
        self.returned.clear();
        self.flushing.clear();
        self.received = 0;
        self.claims = None;
        self.oldest.clear();
        self.bytes = 0;
        self.unused = UnusedLeases::default();
    }

    fn remove(&mut self, inode: InodeId) {
        if plant!("deferred-close-outlives-its-lease", self.deferred_closes.remove(&inode).is_some(), false) {
            self.due_closes.push(inode);
        }
        if let Some(slot) = self.slots.remove(&inode) {
            self.oldest.remove(&slot.stamp);
            self.bytes -= slot.bytes;
        }
    }

    fn edit(&mut self, inode: InodeId, index: u64, edit: impl FnOnce(&mut CachedInode)) {
        self.slots.entry(inode).or_insert_with(|| {
            self.unused.remove(inode);
            self.stamp += 1;
            self.oldest.insert(self.stamp, inode);
            CacheSlot { cached: CachedInode::default(), bytes: 0, stamp: self.stamp, used: false }
        });
        self.change(inode, |cached| {
            edit(cached);
            cached.index = cached.index.max(index);
        });
        while self.bytes > self.config.bytes_max {
            self.evict_one();
        }
    }

    fn change(&mut self, inode: InodeId, change: impl FnOnce(&mut CachedInode)) {
        let Some(slot) = self.slots.get_mut(&inode) else { return };
        change(&mut slot.cached);
        let before = std::mem::replace(&mut slot.bytes, slot.cached.bytes());
        self.bytes = self.bytes - before + slot.bytes;
        if slot.bytes > self.config.bytes_max / 2 {
            self.evict(inode);
        }
    }
}

fn reply_inode(outcome: &Outcome) -> Option<InodeId> {
    match outcome {
        Ok(Answer::Attr(attr)) => Some(attr.inode),
        _ => None,
    }
}

/// The directory entry after a successful change, if the change determines it. A rename does not: renaming
/// onto another link to the same inode keeps both names.
fn entry_after(op: &Op, created: Option<InodeId>) -> Option<(InodeId, &Name, Option<InodeId>)> {
    let [Some((parent, name)), None] = op.names() else { return None };
    if op.removes_names() {
        Some((parent, name, None))
    } else {
        created.map(|created| (parent, name, Some(created)))
    }
}

/// The leased inodes that a reply has found in the queried directory.
fn leased_children(query: &Query, outcome: &Outcome, leased: &BTreeSet<InodeId>) -> Vec<InodeId> {
    match (query, outcome) {
        (Query::Lookup { .. }, Ok(Answer::Attr(attr))) if leased.contains(&attr.inode) => vec![attr.inode],
        (Query::ReadDir { .. }, Ok(Answer::Entries { entries, .. })) => {
            entries.iter().map(|entry| entry.inode).filter(|inode| leased.contains(inode)).collect()
        }
        _ => Vec::new(),
    }
}
