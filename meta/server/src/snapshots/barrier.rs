//! The *barrier* of snapshots: raises the numbers of all groups at one instant.
//!
//! ```text
//! the root group's leader        the leader of each group
//! Check -----------------------> has a quorum, memory and disk space
//! log: Begin
//! Drain -----------------------> refuses new Prepares; replies once it has no intent
//! Pause -----------------------> log: Barrier; holds back all proposals
//! Confirm ---------------------> still leads, and has the hash of that entry; goes on
//! log: Commit, Decide
//! ```
//!
//! Each round waits for all replies to the one before. If no hash has changed, all groups had the states of their
//! entries between the last two rounds.

use super::calls::{GroupCall, Share};
use super::failure::Failure;
use crate::MetaServer;
use futures::future::{join_all, try_join_all};
use mooseng_core::history::SnapshotNumber;
use mooseng_core::id::{GroupId, InodeId, SLOTS};
use mooseng_core::probe;
use mooseng_meta_state::{Field, Removal, State};
use std::collections::BTreeSet;

/// The groups that may own slots.
pub(super) fn open_groups(root: &State) -> Vec<GroupId> {
    root.ready_groups().filter(|group| root.removal(*group) <= Some(Removal::Leaving)).collect()
}

impl MetaServer {
    /// The first failure ends the other calls.
    pub(super) async fn call_leaders<T: Field>(
        &self,
        groups: &[GroupId],
        call: GroupCall,
    ) -> Result<Vec<T>, Failure> {
        let calls =
            Vec::from_iter(groups.iter().map(|group| self.call_about_snapshots(*group, call.clone())));
        try_join_all(calls).await
    }

    /// Returns those of the roots that existed at the barrier.
    pub(super) async fn run_barrier(
        &self,
        groups: &[GroupId],
        number: SnapshotNumber,
        roots: BTreeSet<InodeId>,
    ) -> Result<BTreeSet<InodeId>, Failure> {
        let result = self.barrier_rounds(groups, number, roots).await;
        if result.is_err() {
            probe!("a snapshot's barrier is aborted");
            let abort = |group: &GroupId| self.call_about_snapshots::<()>(*group, GroupCall::Abort(number));
            let calls = Vec::from_iter(groups.iter().map(abort));
            // If a call fails, the pause ends by itself.
            join_all(calls).await;
        }
        result
    }

    async fn barrier_rounds(
        &self,
        groups: &[GroupId],
        number: SnapshotNumber,
        roots: BTreeSet<InodeId>,
    ) -> Result<BTreeSet<InodeId>, Failure> {
        self.call_leaders::<()>(groups, GroupCall::Drain(number)).await?;
        self.call_leaders::<()>(groups, GroupCall::Pause(number)).await?;
        let shares = self.call_leaders::<Share>(groups, GroupCall::Confirm { number, roots }).await?;
        if shares.iter().map(|share| u64::from(share.slots)).sum::<u64>() != u64::from(SLOTS) {
            return Err(Failure::Delayed("slots are moving between groups".into()));
        }
        Ok(shares.into_iter().flat_map(|share| share.roots).collect())
    }
}
