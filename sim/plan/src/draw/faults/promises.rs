//! Faults aimed at a server's promises (votes, acknowledgements, leases): power loss right after a promise,
//! and damage to the state that records it.

use super::FaultDraw;
use crate::{Milestone, NodeName, PlannedFault, When};
use mooseng_core::random::Rng;
use mooseng_sim_machine::{Fault, OperationKind, Spot, Timing};
use std::time::Duration;

impl FaultDraw<'_> {
    /// A server loses power at or soon after a vote, acknowledgement or election, which must be durable by
    /// then. Sometimes all servers lose power.
    pub(super) fn crash_at_promise(&mut self) -> Vec<PlannedFault> {
        let promises = [(Milestone::Voted, 12), (Milestone::Acknowledged, 200), (Milestone::Elected, 4)];
        let (milestone, max) = promises[self.rng.weighted(&[4, 4, 2])];
        let mut when = When::after(milestone, self.rng.between(1, max) as u32);
        when.wait = Duration::from_millis(*self.rng.pick(&[0, 0, 0, 1, 5, 20]));
        let restart_ms = Some(*self.rng.pick(&[1, 20, 200, 1_000]));
        if self.rng.chance(300_000) {
            when = when.then("there", OperationKind::Sync, self.rng.between(1, 3) as u32, Timing::After);
            return vec![PlannedFault { when, fault: Fault::Crash { node: "there".to_owned(), restart_ms } }];
        }
        let all = (1..=self.servers).map(|server| NodeName::Server(server).to_string());
        let nodes: Vec<String> =
            if self.rng.chance(250_000) { all.collect() } else { vec!["there".to_owned()] };
        let crash = |node| Fault::Crash { node, restart_ms };
        nodes.into_iter().map(|node| PlannedFault { when: when.clone(), fault: crash(node) }).collect()
    }

    /// A server stays down until it needs a snapshot, then loses power while installing it. This tests what
    /// is durable at each point of the installation.
    pub(super) fn crash_at_snapshot(&mut self, when: When) -> Vec<PlannedFault> {
        let node = self.node();
        let away = Fault::Crash { node, restart_ms: Some(self.rng.between(500, 2_500)) };
        let mut installed = When::after(Milestone::SnapshotInstalled, self.rng.between(1, 2) as u32);
        if self.rng.chance(700_000) {
            let timing = *self.rng.pick(&[Timing::During, Timing::After]);
            installed = installed.then("there", OperationKind::Sync, self.rng.between(1, 2) as u32, timing);
            if let Some(then) = installed.then.as_mut().filter(|_| self.rng.chance(700_000)) {
                then.prefix = "journal/".to_owned();
            }
        }
        let restart_ms = Some(*self.rng.pick(&[1, 20, 200]));
        let crash = Fault::Crash { node: "there".to_owned(), restart_ms };
        vec![PlannedFault { when, fault: away }, PlannedFault { when: installed, fault: crash }]
    }

    /// A follower is cut off from the leader. When it is about to campaign, the other followers restart and
    /// the leader is isolated. A restarted voter must remember or wait out the lease that it helped to grant.
    pub(super) fn restarted_voters(&mut self, when: When) -> Vec<PlannedFault> {
        let followers = self.servers.saturating_sub(1);
        if followers < 2 {
            return Vec::new();
        }
        let (leader, follower) = ("leader".to_owned(), |number: u32| format!("follower-{number}"));
        let candidate = self.rng.between(1, u64::from(followers)) as u32;
        let mut later = when.clone();
        later.wait += Duration::from_millis(self.rng.between(350, 1_200));
        let cut_link =
            Fault::Cut { source: leader.clone(), target: follower(candidate), for_ms: Some(2_000) };
        let right = (1..=followers).map(follower).collect();
        let deposed = Fault::Partition { left: vec![leader], right, for_ms: Some(500) };
        let restart = |number| Fault::Kill { node: follower(number), restart_ms: Some(5) };
        let restarts = (1..=followers).filter(|number| *number != candidate).map(restart);
        let mut faults = vec![PlannedFault { when, fault: cut_link }];
        faults.extend(
            std::iter::once(deposed).chain(restarts).map(|fault| PlannedFault { when: later.clone(), fault }),
        );
        faults
    }

    /// Damages a server's latest write, its next write, or a random spot in its journal. The server restarts
    /// soon after and must detect the damage.
    pub(super) fn damaged_restart(&mut self, when: When) -> Vec<PlannedFault> {
        let node = self.node();
        let prefix = "journal/".to_owned();
        let spot = Spot { prefix: prefix.clone(), newest: self.rng.chance(600_000), ..Spot::default() };
        let sectors = self.rng.between(1, 3) as u32;
        let (damage, waits) = match self.rng.below(3) {
            0 => (Fault::BitRot { node: node.clone(), spot, sectors }, [0, 0, 1, 10]),
            1 => (Fault::LatentError { node: node.clone(), spot, sectors }, [0, 0, 1, 10]),
            _ => (Fault::MisdirectedWrite { node: node.clone(), prefix }, [1, 10, 100, 300]),
        };
        let mut later = when.clone();
        later.wait += Duration::from_millis(*self.rng.pick(&waits));
        let restart_ms = Some(*self.rng.pick(&[1, 20, 200]));
        let stop = match self.rng.chance(500_000) {
            true => Fault::Crash { node, restart_ms },
            false => Fault::Kill { node, restart_ms },
        };
        vec![PlannedFault { when, fault: damage }, PlannedFault { when: later, fault: stop }]
    }
}
