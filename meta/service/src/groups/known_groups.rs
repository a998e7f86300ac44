//! What a server knows about the groups of the cluster, from its own replicas and from the reports of leaders.

use super::known_reports::KnownReports;
use crate::slots::known_slots::KnownSlots;
use futures::task::AtomicWaker;
use mooseng_core::id::{GroupId, SessionId};
use mooseng_meta_state::State;
use mooseng_meta_state::quota::Shortage;
use mooseng_net::proto::groups::GroupReport;
use std::collections::{BTreeMap, BTreeSet};
use std::future::poll_fn;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::task::Poll;

const SHORTAGES_MAX: usize = 64;

#[derive(Default)]
pub struct KnownGroups {
    /// The number of the last group, or 0 until one is known.
    last: AtomicU64,
    ready: Mutex<BTreeSet<GroupId>>,
    slots: Mutex<KnownSlots>,
    reports: Mutex<KnownReports>,
    /// Of each replica on this server.
    generations: Mutex<BTreeMap<GroupId, u64>>,
    /// The changes that need an allowance, until a call or a task claims it.
    shortages: Mutex<Vec<(GroupId, Shortage)>>,
    waiter: AtomicWaker,
}

impl KnownGroups {
    pub(crate) fn observe(&self, state: &State) {
        if !state.is_vacant() {
            self.slots().observe(state);
            if state.group() == GroupId::ROOT {
                self.ready().extend(state.ready_groups());
            }
            self.raise(state.last_group());
        }
    }

    /// Records the generation of a replica. Returns whether another one on this server differs.
    pub(crate) fn mixes_generations(&self, state: &State) -> bool {
        let mut generations = self.generations.lock().unwrap_or_else(PoisonError::into_inner);
        generations.insert(state.group(), state.generation());
        generations.values().any(|other| *other != state.generation())
    }

    /// Ignores a report about a group that is not known yet.
    pub fn add_report(&self, report: GroupReport) {
        let (last, records) = (self.last().0, report.records);
        let is_known = report.survey.as_ref().is_some_and(|survey| (2..=last).contains(&survey.group));
        if let Some(group) = is_known.then(|| self.reports().insert(report)).flatten() {
            self.slots().set_records(group, records.min(u32::MAX.into()) as usize);
        }
    }

    /// The groups that wait for this session's list of open files. Its client may have no link to them.
    pub fn gaining_groups(&self, session: SessionId) -> Vec<u64> {
        self.reports().awaiting(session).map(|group| group.0).collect()
    }

    pub(crate) fn add_shortage(&self, group: GroupId, shortage: Shortage) {
        let entry = (group, shortage);
        let mut shortages = self.shortages();
        if shortages.len() < SHORTAGES_MAX && !shortages.contains(&entry) {
            shortages.push(entry);
        }
    }

    pub fn shortages(&self) -> MutexGuard<'_, Vec<(GroupId, Shortage)>> {
        self.shortages.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn reports(&self) -> MutexGuard<'_, KnownReports> {
        self.reports.lock().unwrap_or_else(PoisonError::into_inner)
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

    pub fn ready(&self) -> MutexGuard<'_, BTreeSet<GroupId>> {
        self.ready.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn slots(&self) -> MutexGuard<'_, KnownSlots> {
        self.slots.lock().unwrap_or_else(PoisonError::into_inner)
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
