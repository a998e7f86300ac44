//! What a server knows about the groups of the cluster, from its own replicas and from the reports of leaders.

use super::known_memory::KnownMemory;
use super::known_reports::KnownReports;
use super::known_restrictions::KnownRestrictions;
use crate::keys::KnownKeys;
use crate::slots::known_slots::KnownSlots;
use futures::channel::oneshot;
use futures::task::AtomicWaker;
use mooseng_core::class::Classes;
use mooseng_core::id::{GroupId, SessionId};
use mooseng_core::sync::Mutex;
use mooseng_meta_state::quota::Shortage;
use mooseng_meta_state::snapshots::Catalog;
use mooseng_meta_state::{Removal, State};
use mooseng_net::proto::groups::GroupReport;
use std::collections::{BTreeMap, BTreeSet};
use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::Poll;

const SHORTAGES_MAX: usize = 64;

#[derive(Default)]
pub struct KnownGroups {
    /// The number of the last group, or 0 until one is known.
    last: AtomicU64,
    /// The groups that may take slots.
    pub ready: Mutex<BTreeSet<GroupId>>,
    pub removals: Mutex<BTreeMap<GroupId, Removal>>,
    /// The tasks that end with a group. They wake when their sender is dropped.
    removal_waiters: Mutex<Vec<(GroupId, oneshot::Sender<()>)>>,
    catalog: Mutex<Catalog>,
    pub keys: Mutex<KnownKeys>,
    /// The definitions of classes, and their hash.
    classes: Mutex<(Arc<Classes>, u128)>,
    pub memory: Mutex<KnownMemory>,
    pub slots: Mutex<KnownSlots>,
    pub reports: Mutex<KnownReports>,
    pub restrictions: Mutex<KnownRestrictions>,
    /// Of each replica on this server.
    generations: Mutex<BTreeMap<GroupId, u64>>,
    /// The changes that need an allowance, until a task claims it.
    shortages: Mutex<Vec<(GroupId, Shortage)>>,
    shortage_waiter: AtomicWaker,
    waiter: AtomicWaker,
}

impl KnownGroups {
    pub(crate) fn observe(&self, state: &State) {
        if !state.layout.is_vacant() {
            self.slots.lock().observe(state);
            self.observe_size(state);
            if state.layout.group() == GroupId::ROOT {
                *self.catalog.lock() = state.snapshots.catalog();
                self.keys.lock().observe(state);
                self.observe_classes(state);
                self.observe_removals(state);
                let ready = Vec::from_iter(
                    state.layout.ready_groups().filter(|group| self.removal(*group).is_none()),
                );
                self.ready.lock().extend(ready);
            }
            self.raise(state.layout.last_group());
        }
    }

    pub fn observe_size(&self, state: &State) {
        if !state.layout.is_vacant() {
            self.memory.lock().set_replica(state.layout.group(), state.memory(), state.trash_memory());
        }
    }

    fn observe_classes(&self, root: &State) {
        let mut known = self.classes.lock();
        if known.1 != root.classes.records_hash() {
            *known = (Arc::new(root.classes.all()), root.classes.records_hash());
        }
    }

    /// The classes of this server's replica of the root group, which may lag.
    pub(crate) fn classes(&self) -> Arc<Classes> {
        self.classes.lock().0.clone()
    }

    fn observe_removals(&self, root: &State) {
        // A replica that has replaced a lost one may lag behind it.
        for (group, removal) in
            root.layout.removals().filter(|(group, removal)| self.removal(*group) < Some(*removal))
        {
            self.removals.lock().insert(group, removal);
            self.ready.lock().remove(&group);
            if removal == Removal::Removed {
                self.reports.lock().forget(group);
                self.slots.lock().records.remove(&group);
                self.removal_waiters.lock().retain(|(awaited, _)| *awaited != group);
            }
        }
    }

    /// Forgets a replica that has stopped.
    pub fn forget_replica(&self, group: GroupId) {
        self.memory.lock().set_replica(group, 0, 0);
        if self.is_removed(group) {
            self.slots.lock().records.remove(&group);
        }
    }

    pub fn removal(&self, group: GroupId) -> Option<Removal> {
        self.removals.lock().get(&group).copied()
    }

    pub fn is_removed(&self, group: GroupId) -> bool {
        self.removal(group) == Some(Removal::Removed)
    }

    /// The groups that will never own a slot again.
    pub fn closed(&self) -> BTreeSet<GroupId> {
        let removals = self.removals.lock();
        let gone = removals.iter().filter(|(_, removal)| **removal != Removal::Leaving);
        gone.map(|(group, _)| *group).collect()
    }

    /// The groups that exist, in order.
    pub fn all(&self) -> Vec<GroupId> {
        (1..=self.last().0).map(GroupId).filter(|group| !self.is_removed(*group)).collect()
    }

    pub async fn until_removed(&self, group: GroupId) {
        let (sender, receiver) = oneshot::channel();
        self.removal_waiters.lock().retain(|(_, waiter)| !waiter.is_canceled());
        self.removal_waiters.lock().push((group, sender));
        if !self.is_removed(group) {
            let _ = receiver.await;
        }
    }

    /// The catalog of this server's replica of the root group, which may lag.
    pub fn catalog(&self) -> Catalog {
        self.catalog.lock().clone()
    }

    /// The generation of this server's replicas, or 0 before any has a state.
    pub fn generation(&self) -> u64 {
        self.generations.lock().values().next().copied().unwrap_or(0)
    }

    /// Records the generation of a replica. Returns whether another one on this server differs.
    pub(crate) fn mixes_generations(&self, state: &State) -> bool {
        let mut generations = self.generations.lock();
        let before = generations.insert(state.layout.group(), state.backups.generation());
        // A new generation uses the numbers of removed groups again.
        let keeps_old_removals = before.is_some_and(|before| before != state.backups.generation())
            && !self.removals.lock().is_empty();
        keeps_old_removals || generations.values().any(|other| *other != state.backups.generation())
    }

    /// Ignores a report about a group that is not known yet, or is removed.
    pub fn add_report(&self, report: GroupReport) {
        let (last, records) = (self.last().0, report.records);
        let is_known = report.survey.as_ref().is_some_and(|survey| {
            (2..=last).contains(&survey.group) && !self.is_removed(GroupId(survey.group))
        });
        if let Some(group) = is_known.then(|| self.reports.lock().insert(report)).flatten() {
            self.slots.lock().records.insert(group, records.min(u32::MAX.into()) as usize);
        }
    }

    /// The groups that wait for this session's list of open files. Its client may have no link to them.
    pub fn gaining_groups(&self, session: SessionId) -> Vec<u64> {
        self.reports.lock().awaiting(session).map(|group| group.0).collect()
    }

    pub(crate) fn add_shortage(&self, group: GroupId, shortage: Shortage) {
        let entry = (group, shortage);
        let mut shortages = self.shortages.lock();
        if shortages.len() < SHORTAGES_MAX && !shortages.contains(&entry) {
            shortages.push(entry);
            self.shortage_waiter.wake();
        }
    }

    /// Waits for shortages, and takes them. Only one task may.
    pub async fn take_shortages(&self) -> Vec<(GroupId, Shortage)> {
        poll_fn(|context| {
            self.shortage_waiter.register(context.waker());
            let shortages = std::mem::take(&mut *self.shortages.lock());
            if shortages.is_empty() { Poll::Pending } else { Poll::Ready(shortages) }
        })
        .await
    }

    /// Records that the groups up to `last` exist.
    pub fn raise(&self, last: GroupId) {
        if self.last.fetch_max(last.0, Ordering::SeqCst) < last.0 {
            self.waiter.wake();
        }
    }

    pub fn last(&self) -> GroupId {
        GroupId(self.last.load(Ordering::SeqCst)).max(GroupId::ROOT)
    }

    /// Resolves once the group is known. Only one task may wait.
    pub async fn until_known(&self, group: GroupId) {
        poll_fn(|context| {
            self.waiter.register(context.waker());
            if self.last() >= group { Poll::Ready(()) } else { Poll::Pending }
        })
        .await;
    }
}
