//! Random faults. Most strike a few turns after a transition, such as a start, an admission or a snapshot.

use super::{Cluster, VICTIM, name};
use crate::Checked;
use crate::consensus::one_in;
use mooseng_core::id::GroupId;
use mooseng_core::random::Rng;
use mooseng_meta_raft::handle::Input;
use mooseng_net::proto::raft::ReplicaState;
use mooseng_sim_machine::{Fault, NodeId, OperationKind, Spot, Timing, Trigger, lock};
use std::time::Duration;

/// Flips a bit in one of the victim's files.
pub(super) fn rot(prefix: &str, to: Option<u64>, newest: bool) -> Fault {
    let spot = Spot { prefix: prefix.into(), from: None, to, newest };
    Fault::BitRot { node: name(VICTIM), spot, sectors: 1 }
}

impl Cluster<'_> {
    pub(super) fn random_faults(&mut self) -> Checked {
        let mut weights = [0; 6].map(|_| *self.trial.rng.pick(&[0, 1, 3]));
        weights[0] += 1;
        for _ in 0..self.trial.rng.between(1, 16) {
            let (group, any, count) =
                (self.any_group(), self.any_server(), *self.trial.rng.pick(&[0, 2, 6, 16]));
            let target = if one_in(&mut self.trial.rng, 5) { any } else { self.leader(group) };
            self.load(target, group, count);
            let active = self.await_transition();
            let candidates = [active, active, self.leader(group), any];
            let server = *self.trial.rng.pick(&candidates);
            self.probe(active, group);
            match self.trial.rng.weighted(&weights) {
                0 => self.disturb(server),
                1 => self.disturb_at_operation(server, server),
                2 => self.harm_victim(group),
                3 => self.transfer(group, any),
                4 => self.leave_behind(any, group)?,
                _ => self.wait(400)?,
            }
            self.trial.log.checked()?;
        }
        if self.servers == 5 { self.go_on_without_one() } else { Ok(()) }
    }

    /// Runs until shortly after one of the next transitions, and returns its server.
    fn await_transition(&mut self) -> u32 {
        let (rng, sim) = (&mut self.trial.rng, &mut self.trial.sim);
        let awaited = lock(&self.watcher).transitions.len() + *rng.pick(&[0, 0, 1, 2, 4]);
        let end = sim.now() + Duration::from_millis(*rng.pick(&[20, 300, 700]));
        sim.run_while(end, || lock(&self.watcher).transitions.len() <= awaited);
        let turns_max = *rng.pick(&[10, 40, 200]);
        (0..rng.below(turns_max)).for_each(|_| _ = sim.step(end));
        lock(&self.watcher).transitions.get(awaited).copied().unwrap_or(VICTIM)
    }

    /// A fault that loses no durable data.
    fn draw_fault(&mut self, server: u32) -> Fault {
        let (node, target, rng) = (name(server), name(server % self.servers + 1), &mut self.trial.rng);
        let (ms, kind) = (*rng.pick(&[1, 100, 600, 2_500]), rng.below(12));
        let for_ms = Some(ms);
        lock(&self.watcher).may_halt.extend((kind < 2).then_some(server));
        match kind {
            0 => Fault::DiskFull { node, free_bytes: *rng.pick(&[0, 4_096, 20_000]), for_ms },
            1 => Fault::SyncFails { node, prefix: rng.pick(&["group", "group", "journal"]).to_string() },
            2 | 3 => Fault::Crash { node, restart_ms: for_ms },
            4 | 5 => Fault::Kill { node, restart_ms: for_ms },
            6 => Fault::Cut { source: node, target, for_ms },
            7 => Fault::Pause { node, for_ms },
            8 => Fault::DiskStall { node, for_ms: ms },
            9 => {
                let task = rng.pick(&["snapshot", "snapshot fetched", "snapshots swept"]).to_string();
                Fault::SlowTask { node, task, wait_ms: 400, for_ms: None }
            }
            _ => Fault::Isolate { node, for_ms },
        }
    }

    fn disturb(&mut self, server: u32) {
        let fault = self.draw_fault(server);
        self.inject(fault);
    }

    /// Makes a server miss entries. A fault may strike it or the leader while it catches up.
    fn leave_behind(&mut self, server: u32, group: GroupId) -> Checked {
        self.inject(Fault::Kill { node: name(server), restart_ms: Some(100) });
        for _ in 0..3 {
            self.load(self.leader(group), group, 8);
            self.wait(40)?;
        }
        let targets = [server, self.leader(group), self.leader(group)];
        let target = *self.trial.rng.pick(&targets);
        self.disturb_at_operation(server, target);
        self.wait(400)
    }

    /// Disturbs `target` at one of the next disk operations of `server`.
    fn disturb_at_operation(&mut self, server: u32, target: u32) {
        use OperationKind::{Names, Read, Sync, SyncDir, Write};
        let (faults, rng) = (vec![self.draw_fault(target)], &mut self.trial.rng);
        let (kind, count) = (*rng.pick(&[Read, Write, Sync, SyncDir, Names]), *rng.pick(&[1, 1, 2, 3, 5]));
        let timing = *rng.pick(&[Timing::During, Timing::After]);
        let prefix = rng.pick(&["group", ""]).to_string();
        let trigger = Trigger { node: name(server), kind, count, timing, prefix, faults };
        self.trial.sim.arm(trigger).expect("the trigger names a server");
    }

    fn harm_victim(&mut self, group: GroupId) {
        let (node, kind, restart_ms) = (name(VICTIM), self.trial.rng.below(8), Some(1));

        let harmed = self.config.groups.iter().filter(|other| kind < 4 || **other == group);
        lock(&self.watcher).harmed.extend(harmed.map(|group| (VICTIM, *group)));
        match kind {
            0 => self.inject(Fault::Empty { node: name(VICTIM), restart_ms }),
            1..=3 => self.inject(rot("journal", (kind == 1).then_some(512), kind == 2)),
            4 => self.inject(rot(&format!("group-{}", group.0), None, false)),
            5 | 6 => return self.inject(rot(&format!("group-{}", group.0), None, false)),
            _ => return self.fence_victim(group),
        }
        self.inject(Fault::Kill { node, restart_ms });
    }

    /// All servers get the order, and only the victim may obey.
    fn fence_victim(&mut self, group: GroupId) {
        let replica = lock(&self.watcher).replicas[&(VICTIM, group)];
        for handle in self.running().into_iter().flat_map(|server| self.handle(server, group)) {
            handle.notify(Input::Fence { replica, reason: "it has failed".into() });
        }
    }

    pub(super) fn transfer(&mut self, group: GroupId, server: u32) {
        let target = lock(&self.watcher).replicas[&(server, group)];
        if let Ok(handle) = self.handle(self.leader(group), group) {
            handle.notify(Input::Transfer { target, reply: futures::channel::oneshot::channel().0 });
        }
    }

    pub(super) fn heal(&mut self) {
        self.trial.sim.heal();
        (1..=self.servers).for_each(|server| self.trial.sim.start(NodeId(server)));
    }

    /// Five servers tolerate the victim and a dead one. Only an inquiry waits for all voters.
    fn go_on_without_one(&mut self) -> Checked {
        if one_in(&mut self.trial.rng, 2) {
            self.heal();
            self.wait(1_000)?;
            self.harm_victim(GroupId::ROOT);
        }
        let dead = (0..8).map(|_| self.await_transition()).find(|server| *server != VICTIM).unwrap_or(2);
        self.inject(Fault::Die { node: name(dead) });
        self.within(12_000, |cluster| {
            cluster.heal();
            let mut views =
                cluster.running().into_iter().flat_map(|server| cluster.view(server, GroupId::ROOT));
            let waits = views.any(|view| view.answer.health == ReplicaState::Waiting);
            if waits { Ok(()) } else { cluster.check_agreement(GroupId::ROOT) }
        })?;
        self.trial.sim.revive(NodeId(dead));
        Ok(())
    }
}
