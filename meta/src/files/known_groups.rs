//! What a server's replicas have applied about the groups of the cluster. It only grows.

use super::known_slots::KnownSlots;
use crate::state::State;
use futures::task::AtomicWaker;
use mooseng_core::id::GroupId;
use std::collections::BTreeSet;
use std::future::poll_fn;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::task::Poll;

#[derive(Default)]
pub struct KnownGroups {
    /// The number of the last group, or 0 in a cluster of one group.
    last: AtomicU64,
    ready: Mutex<BTreeSet<GroupId>>,
    slots: Mutex<KnownSlots>,
    waiter: AtomicWaker,
}

impl KnownGroups {
    pub(super) fn observe(&self, state: &State) {
        if state.is_partial() {
            self.slots().observe(state);
            self.ready().extend(state.ready_groups());
            self.raise(state.last_group());
        }
    }

    /// Records that the groups up to `last` exist.
    pub(crate) fn raise(&self, last: GroupId) {
        if self.last.fetch_max(last.0, Ordering::SeqCst) < last.0 {
            self.waiter.wake();
        }
    }

    /// `None` in a cluster of one group.
    pub(crate) fn last(&self) -> Option<GroupId> {
        Some(GroupId(self.last.load(Ordering::SeqCst))).filter(|last| last.0 > 0)
    }

    pub(crate) fn ready(&self) -> MutexGuard<'_, BTreeSet<GroupId>> {
        self.ready.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn slots(&self) -> MutexGuard<'_, KnownSlots> {
        self.slots.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Resolves once the group is known as one of several. Only one task may wait.
    pub(crate) async fn until_known(&self, group: GroupId) {
        poll_fn(|context| {
            self.waiter.register(context.waker());
            if self.last() >= Some(group) { Poll::Ready(()) } else { Poll::Pending }
        })
        .await;
    }
}
