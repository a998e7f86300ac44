//! Keeps the leadership away from a server that [`crate::condition`] finds impaired.
//!
//! A leader leaves only if the voters that do better form a majority without it. So a fault that hits all servers, such
//! as overload, causes no election.

use super::RaftGroup;
use crate::condition::{is_impaired, is_much_faster};
use crate::machine::StateMachine;
use mooseng_core::event::Event;
use mooseng_core::id::ReplicaId;
use mooseng_core::time::Instant;
use mooseng_core::{plant, probe};
use mooseng_net::proto::raft::ServerCondition;
use std::time::Duration;

/// Each server checks its links once a second. In this time, the others have noticed a fault that hits them too, and
/// a new leader has noticed the end of a partition.
const RESIGN_AFTER: Duration = Duration::from_millis(1_500);

impl<M: StateMachine> RaftGroup<M> {
    /// Runs once per tick.
    pub(super) fn watch_links(&mut self, now: Instant) {
        self.replica.is_impaired = is_impaired(self.conditions.lock().own());
        let reaches_others = |other: ServerCondition| !other.cut_off;
        if !self.is_cut_off_leader() || self.is_fenced() {
            self.cut_off_for = Duration::ZERO;
            return;
        }
        self.cut_off_for += self.config.group.tick;
        if self.cut_off_for < RESIGN_AFTER {
            return;
        }
        if let Some(others) = self.majority_with(reaches_others)
            && plant!("leader-without-large-packets-stays", true, false)
        {
            probe!("a leader without large packets steps down");
            // A transfer would wait for entries that may never arrive.
            self.replica.step_down_for(&others, now);
            let group = self.replica.group();
            self.env.note(Event::Note(format!(
                "{group}: this server hands over, because its network drops large packets; check the MTU"
            )));
        }
    }

    pub(super) fn is_cut_off_leader(&self) -> bool {
        let conditions = self.conditions.lock();
        self.leads() && conditions.own().cut_off && !conditions.reaches_quorum(self.replica.members())
    }

    pub(super) fn is_slow_leader(&self) -> bool {
        let is_slow = self.conditions.lock().own().slow_disk;
        is_slow && self.leads() && self.are_other_disks_faster()
    }

    /// Does this leader lack keys that another voter has? One suffices, because followers need no keys.
    pub(super) fn is_leader_without_keys(&self) -> bool {
        let lacks_keys = self.conditions.lock().own().lacks_keys;
        lacks_keys
            && self.leads()
            && self.replica.members().voters().into_iter().any(|voter| self.has_keys(voter))
    }

    /// Could this other voter lead with all keys?
    pub(super) fn has_keys(&self, voter: ReplicaId) -> bool {
        voter != self.replica.id()
            && self.condition_of(voter).is_some_and(|other| !other.lacks_keys && !other.cut_off)
    }

    pub(super) fn are_other_disks_faster(&self) -> bool {
        let own = self.conditions.lock().own();
        let has_faster_majority = self.majority_with(|other| is_much_faster(other, own)).is_some();
        plant!("leader-leaves-equally-slow-voters", has_faster_majority, true)
    }

    /// Drops the impaired voters, unless no other is left.
    pub(super) fn prefer_unimpaired(&self, voters: &mut Vec<ReplicaId>) {
        let is_fit = |voter: &ReplicaId| self.condition_of(*voter).is_some_and(|other| !is_impaired(other));
        if voters.iter().any(is_fit) {
            voters.retain(|voter| is_fit(voter) || plant!("impaired-server-gets-the-lead-back", false, true));
        }
    }

    fn condition_of(&self, replica: ReplicaId) -> Option<ServerCondition> {
        Some(self.conditions.lock().reported(self.replica.members().get(replica)?.server))
    }

    /// The other voters that answer and are in such a condition, if they form a majority.
    fn majority_with(&self, is_good: impl Fn(ServerCondition) -> bool) -> Option<Vec<ReplicaId>> {
        let members = self.replica.members();
        let mut others = members.all_voters();
        others.retain(|voter| {
            self.peers.heard_within(*voter, self.config.group.leader_timeout(), self.now())
                && self.condition_of(*voter).is_some_and(&is_good)
        });
        members.quorum(|voter| others.contains(&voter).then_some(()))?;
        Some(others)
    }
}
