//! Fault scenes: several related faults, or one fault at a critical time. Each also happens in real clusters,
//! only less often.

use super::faults::FaultDraw;
use crate::{Knobs, Milestone, NodeName, PlannedFault, When};
use mooseng_core::random::Rng;
use mooseng_sim_machine::{Fault, OperationKind, Spot, Timing};
use std::time::Duration;

/// A session with at most this lifetime can expire within a run.
const LIFETIME_SHORT_MS: u64 = 5_000;
/// The directory of a server's snapshots.
const SNAPSHOTS: &str = "group-1/";

impl FaultDraw<'_> {
    /// Draws the scene `kind`, or returns `None` if `kind` is not a scene.
    pub(super) fn scene(&mut self, kind: &str, when: &When, knobs: &Knobs) -> Option<Vec<PlannedFault>> {
        let at = |fault| PlannedFault { when: when.clone(), fault };
        Some(match kind {
            "absent-client" if self.rng.chance(500_000) => self.late_client(when, knobs),
            "absent-client" => vec![at(self.absent_client(knobs))],
            "kill-client" => {
                let restart_ms = Some(self.millis());
                vec![at(Fault::Kill { node: self.client(), restart_ms })]
            }
            "send-only-leader" => self.send_only_leader(when),
            "long-leader-pause" => self.long_leader_pause(knobs),
            "crash-at-commit" => self.crash_at_commit(when),
            "almost-deposed-leader" => self.almost_deposed_leader(when, knobs),
            "kill-at-reply" => self.kill_at_reply(),
            "membership-change" if self.servers > 1 => self.membership_change(),
            "membership-change" => Vec::new(),
            "damaged-snapshot" => self.damaged_snapshot(),
            "expired-client" => self.expired_client(),
            _ => return None,
        })
    }

    /// A client dies permanently. After its leases have expired, the leader crashes. The new leader must not
    /// wait for that client.
    fn expired_client(&mut self) -> Vec<PlannedFault> {
        let first = NodeName::Client(1).to_string();
        let gone = When::at(Duration::from_millis(self.rng.between(1_600, 2_000)));
        let then = When::at(Duration::from_millis(self.rng.between(9_200, 9_900)));
        let restart_ms = Some(self.millis());
        vec![
            PlannedFault { when: gone, fault: Fault::Kill { node: first, restart_ms: Some(60_000) } },
            PlannedFault { when: then, fault: Fault::Crash { node: "leader".to_owned(), restart_ms } },
        ]
    }

    fn client(&mut self) -> String {
        NodeName::Client(self.rng.between(1, u64::from(self.clients)) as u32).to_string()
    }

    /// A client is absent for slightly longer than its session lifetime, if that is short. It returns unaware
    /// that the session has expired.
    fn absent_client(&mut self, knobs: &Knobs) -> Fault {
        let node = self.client();
        let lifetime = knobs.session_lifetime_ms;
        let away = if lifetime <= LIFETIME_SHORT_MS {
            lifetime + self.rng.between(lifetime / 50, lifetime / 2)
        } else {
            self.millis()
        };
        let for_ms = Some(away);
        match self.rng.below(3) {
            0 => Fault::Pause { node, for_ms },
            1 => Fault::Suspend { node, for_ms },
            _ => Fault::Isolate { node, for_ms },
        }
    }

    /// A client returns while the servers are committing the expiry of its session. Its last renewal was at
    /// most a third of a lifetime before its pause. The followers' disks stall around its return.
    fn late_client(&mut self, when: &When, knobs: &Knobs) -> Vec<PlannedFault> {
        let lifetime = knobs.session_lifetime_ms;
        if lifetime > LIFETIME_SHORT_MS {
            return vec![PlannedFault { when: when.clone(), fault: self.absent_client(knobs) }];
        }
        let for_ms = self.rng.between(lifetime * 3 / 4, lifetime * 11 / 10);
        let early_ms = self.rng.between(50, 400);
        // The client renews as soon as it resumes.
        let away = Fault::Pause { node: self.client(), for_ms: Some(for_ms) };
        let mut back = when.clone();
        back.wait += Duration::from_millis(for_ms - early_ms);
        let slow = |number| {
            let node = format!("follower-{number}");
            PlannedFault { when: back.clone(), fault: Fault::DiskStall { node, for_ms: early_ms + 50 } }
        };
        let mut scene: Vec<PlannedFault> = (1..self.servers).map(slow).collect();
        scene.push(PlannedFault { when: when.clone(), fault: away });
        scene
    }

    /// Just after starting a leadership transfer, the leader receives nothing from its followers for a while.
    /// They still receive its messages, and clients reach all servers.
    fn send_only_leader(&mut self, when: &When) -> Vec<PlannedFault> {
        let mut when = when.clone();
        if self.rng.chance(800_000) {
            when = When::after(Milestone::HandingOver, self.rng.between(1, 4) as u32);
            when.wait = Duration::from_millis(*self.rng.pick(&[0, 0, 0, 1, 5]));
        }
        let for_ms = Some(self.rng.between(50, 500));
        let clog = |number| Fault::Clog {
            source: format!("follower-{number}"),
            target: "leader".to_owned(),
            for_ms,
        };
        (1..self.servers).map(|number| PlannedFault { when: when.clone(), fault: clog(number) }).collect()
    }

    /// The leader pauses for longer than its lease, and long enough for another server to be elected.
    fn long_leader_pause(&mut self, knobs: &Knobs) -> Vec<PlannedFault> {
        let when = When::after(Milestone::Answered, self.rng.between(1, 60) as u32);
        let min = knobs.lease_ms + knobs.election_ms_min;
        let for_ms = Some(self.rng.between(min, 2 * (knobs.lease_ms + knobs.election_ms_max)));
        let node = "leader".to_owned();
        let fault = if self.rng.chance(500_000) {
            Fault::Pause { node, for_ms }
        } else {
            Fault::Suspend { node, for_ms }
        };
        vec![PlannedFault { when, fault }]
    }

    /// The leader is isolated for about its quorum timeout. If it steps down just as its messages get through
    /// again, the followers have restarted their election timers.
    fn almost_deposed_leader(&mut self, when: &When, knobs: &Knobs) -> Vec<PlannedFault> {
        let heartbeat_ms = knobs.tick_ms * u64::from(knobs.heartbeat_ticks);
        let min = knobs.election_ms_min.saturating_sub(heartbeat_ms / 2);
        let for_ms = Some(self.rng.between(min, knobs.election_ms_min + heartbeat_ms / 2));
        vec![PlannedFault { when: when.clone(), fault: Fault::Isolate { node: "leader".to_owned(), for_ms } }]
    }

    /// All chunk servers have slow disks and lose power just after the metadata service has replied.
    /// Committed data must already be durable.
    fn crash_at_commit(&mut self, when: &When) -> Vec<PlannedFault> {
        let count = self.chunk_servers;
        let answered = When::after(Milestone::Answered, self.rng.between(1, 60) as u32);
        let factor = *self.rng.pick(&[20, 100]);
        let for_ms = Some(self.rng.between(500, 4_000));
        let mut scene = Vec::new();
        for node in (1..=count).map(|number| NodeName::Chunk(number).to_string()) {
            let slow = Fault::DiskSlow { node: node.clone(), factor, for_ms };
            scene.push(PlannedFault { when: When { after: None, then: None, ..when.clone() }, fault: slow });
            let crash = Fault::Crash { node, restart_ms: Some(self.rng.between(1, 500)) };
            scene.push(PlannedFault { when: answered.clone(), fault: crash });
        }
        scene
    }

    /// The leader's process is killed as it sends a reply.
    fn kill_at_reply(&mut self) -> Vec<PlannedFault> {
        let answered = When::after(Milestone::Applied, self.rng.between(1, 60) as u32);
        let count = self.rng.between(1, 4) as u32;
        let mut when = answered.then("leader", OperationKind::Send, count, Timing::Before);
        if let Some(trigger) = &mut when.then {
            trigger.prefix = "client-".to_owned();
        }
        let restart_ms = Some(self.millis());
        vec![PlannedFault { when, fault: Fault::Kill { node: "leader".to_owned(), restart_ms } }]
    }

    /// A server restarts with an empty disk, and the leader crashes halfway through adding it back.
    fn membership_change(&mut self) -> Vec<PlannedFault> {
        let node = format!("follower-{}", self.rng.between(1, u64::from(self.servers) - 1));
        let at_startup = u64::from(self.servers);
        let crash = |when: When, restart_ms| {
            let fault = Fault::Crash { node: "leader".to_owned(), restart_ms: Some(restart_ms) };
            PlannedFault { when, fault }
        };
        let empty_at = When::at(Duration::from_millis(self.rng.between(500, 4_000)));
        let restart_ms = Some(self.rng.between(1, 200));
        let empty = PlannedFault { when: empty_at, fault: Fault::Empty { node, restart_ms } };
        // Every server reports the membership at startup and after each change.
        let mut when =
            When::after(Milestone::Members, self.rng.between(at_startup + 2, 3 * at_startup + 6) as u32);
        when.wait = Duration::from_millis(*self.rng.pick(&[0, 0, 1]));
        vec![empty, crash(when, self.millis())]
    }

    /// Damages a server's snapshots on disk, then restarts it so that it must read them.
    fn damaged_snapshot(&mut self) -> Vec<PlannedFault> {
        let node = self.node();
        let when = When::after(Milestone::SnapshotTaken, self.rng.between(1, 12) as u32);
        let spot = Spot { prefix: SNAPSHOTS.to_owned(), ..Spot::default() };
        let sectors = self.rng.between(1, 3) as u32;
        let rot = if self.rng.chance(500_000) {
            Fault::BitRot { node: node.clone(), spot, sectors }
        } else {
            Fault::LatentError { node: node.clone(), spot, sectors }
        };
        let mut later = when.clone();
        later.wait = Duration::from_millis(self.rng.between(1, 50));
        let restart_ms = Some(self.rng.between(1, 500));
        let crash = PlannedFault { when: later, fault: Fault::Crash { node, restart_ms } };
        vec![PlannedFault { when, fault: rot }, crash]
    }
}
