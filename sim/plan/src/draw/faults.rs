//! Draws the faults of a plan, subject to its budget.

mod promises;

use super::super::budget::{CHUNK_SERVERS_DAMAGED_MAX, damaged_chunk_servers, damaged_voters};
use super::random_subset;
use crate::{FaultBudget, Knobs, Milestone, NodeName, Plan, PlannedFault, WIRE_VERSION, Weights, When};
use mooseng_core::random::{self, Rng};
use mooseng_sim_machine::{Fault, OperationKind, Spot, Timing};
use rand_chacha::ChaCha8Rng;
use std::time::Duration;

pub(super) fn draw(seed: u64, weights: &Weights, plan: &Plan) -> Vec<PlannedFault> {
    let mut rng = random::stream(seed, "plan: faults", 0, 0);
    let count = rng.between(weights.faults_min, weights.faults_max);
    let (kinds, kind_weights) = random_subset(&weights.faults, &mut rng);
    // Deaths come first, so that the budget never drops them.
    let mut faults = if weights.deaths { deaths(plan) } else { Vec::new() };
    for number in 0..count {
        let mut rng = random::stream(seed, "plan: fault", 0, number);
        let kind = kinds[rng.weighted(&kind_weights)];
        let (servers, spares) = (plan.topology.servers, plan.topology.spares);
        let (chunk_servers, clients) = (plan.topology.chunk_servers, plan.client_machines() as u32);
        let (kind, node_kind) = split_kind(kind);
        let damaged = weakest(plan);
        let mut draw =
            FaultDraw { rng: &mut rng, weights, servers, spares, chunk_servers, damaged, clients, node_kind };
        for planned in draw.fault(kind, &plan.knobs) {
            faults.push(planned);
            if exceeds_budget(plan, &faults) {
                faults.pop();
            }
        }
    }
    sort(&mut faults);
    faults
}

/// The chunk server that gets all disk damage.
pub(super) fn weakest(plan: &Plan) -> u32 {
    (random::once(plan.seed, "plan: weakest", 0, 0) % u64::from(plan.topology.chunk_servers.max(1))) as u32
        + 1
}

pub(super) fn exceeds_budget(plan: &Plan, faults: &[PlannedFault]) -> bool {
    let too_many = damaged_voters(faults) > plan.topology.minority() as usize
        || damaged_chunk_servers(faults) > CHUNK_SERVERS_DAMAGED_MAX;
    too_many && plan.budget == FaultBudget::Within
}

/// Sorts faults by time. Those that wait for a milestone come last.
pub(super) fn sort(faults: &mut [PlannedFault]) {
    faults.sort_by_key(|planned| (planned.when.after.is_some(), planned.when.wait));
}

/// Up to a minority of the metadata servers dies, each at any time of the safety phase.
fn deaths(plan: &Plan) -> Vec<PlannedFault> {
    let mut rng = random::stream(plan.seed, "plan: deaths", 0, 0);
    let mut nodes: Vec<String> =
        (1..=plan.topology.servers).map(|one| NodeName::Server(one).to_string()).collect();
    nodes.push("leader".to_owned());
    rng.shuffle(&mut nodes);
    nodes.truncate(rng.between(1, u64::from(plan.topology.minority())) as usize);
    let mut when = || When::at(Duration::from_millis(rng.below(plan.faults_end.as_millis() as u64)));
    nodes.into_iter().map(|node| PlannedFault { when: when(), fault: Fault::Die { node } }).collect()
}

/// The kind of node that a fault hits.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum NodeKind {
    Metadata,
    Chunks,
    Clients,
}

/// Splits a fault kind into its name without the prefix and the kind of node that it hits.
fn split_kind(kind: &str) -> (&str, NodeKind) {
    match (kind.strip_prefix("chunk-"), kind.strip_prefix("client-")) {
        (Some(kind), _) => (kind, NodeKind::Chunks),
        (None, Some(kind)) => (kind, NodeKind::Clients),
        (None, None) => (kind, NodeKind::Metadata),
    }
}

pub(super) struct FaultDraw<'a> {
    pub(super) rng: &'a mut ChaCha8Rng,
    weights: &'a Weights,
    pub(super) servers: u32,
    spares: u32,
    pub(super) chunk_servers: u32,
    /// The chunk server that gets all disk damage, because the budget allows only one.
    damaged: u32,
    pub(super) clients: u32,
    node_kind: NodeKind,
}

impl FaultDraw<'_> {
    pub(super) fn millis(&mut self) -> u64 {
        let shortest = self.weights.fault_span_min.as_millis() as u64;
        let longest = self.weights.fault_span_max.as_millis() as u64 - shortest;
        // Favor short durations: most races are short.
        let max = *self.rng.pick(&[longest / 16, longest / 4, longest]);
        shortest + self.rng.below(max + 1)
    }

    fn when(&mut self) -> When {
        let Weights { faults_begin, faults_end, fault_span_min, milestone_ppm, .. } = self.weights;
        // Leave time for the fault's minimum duration.
        let latest = faults_end.saturating_sub(*fault_span_min);
        let phase = latest.saturating_sub(*faults_begin).as_millis() as u64;
        let wait = *faults_begin + Duration::from_millis(self.rng.below(phase));
        if !self.rng.chance(*milestone_ppm) {
            return When::at(wait);
        }
        let milestones = [
            (Milestone::Elected, 3),
            (Milestone::SteppedDown, 2),
            (Milestone::Recovered, 4),
            (Milestone::Applied, 60),
            (Milestone::SnapshotTaken, 4),
            (Milestone::SnapshotInstalled, 1),
            (Milestone::Answered, 40),
        ];
        let (milestone, max) = *self.rng.pick(&milestones);
        let mut when = When::after(milestone, self.rng.between(1, max) as u32);
        when.wait = Duration::from_millis(*self.rng.pick(&[0, 0, 1, 5, 50]));
        when
    }

    fn number(&mut self, count: u32) -> u32 {
        self.rng.between(1, u64::from(count)) as u32
    }

    /// A random node of the targeted kind.
    pub(super) fn node(&mut self) -> String {
        let member = match self.node_kind {
            NodeKind::Metadata => NodeName::Server(self.number(self.servers + self.spares)),
            NodeKind::Chunks => NodeName::Chunk(self.number(self.chunk_servers)),
            NodeKind::Clients => NodeName::Client(self.number(self.clients)),
        };
        member.to_string()
    }

    /// A random node of the targeted kind. For metadata servers, sometimes the role `leader`.
    fn node_or_leader(&mut self) -> String {
        if self.node_kind == NodeKind::Metadata && self.rng.chance(300_000) {
            "leader".to_owned()
        } else {
            self.node()
        }
    }

    /// Two different nodes, at least one of them a server.
    fn node_pair(&mut self) -> (String, String) {
        match self.node_kind {
            NodeKind::Metadata => {}
            NodeKind::Chunks => return self.chunk_server_pair(self.chunk_servers),
            NodeKind::Clients => return self.client_pair(),
        }
        let one = self.number(self.servers);
        let client = NodeName::Client(1).to_string();
        if self.servers == 1 || self.rng.chance(250_000) {
            let server = NodeName::Server(one).to_string();
            return if self.rng.chance(500_000) { (server, client) } else { (client, server) };
        }
        let other = (one - 1 + self.rng.between(1, u64::from(self.servers) - 1) as u32) % self.servers + 1;
        (NodeName::Server(one).to_string(), NodeName::Server(other).to_string())
    }

    /// A chunk server and one of its peers.
    fn chunk_server_pair(&mut self, count: u32) -> (String, String) {
        let one = self.number(count);
        let other = match self.rng.below(3) {
            0 => NodeName::Server(self.number(self.servers)),
            1 if count > 1 => {
                let ahead = self.rng.between(1, u64::from(count) - 1) as u32;
                NodeName::Chunk((one - 1 + ahead) % count + 1)
            }
            _ => NodeName::Client(self.number(self.clients)),
        };
        let (one, other) = (NodeName::Chunk(one).to_string(), other.to_string());
        if self.rng.chance(500_000) { (one, other) } else { (other, one) }
    }

    /// A client and a server.
    fn client_pair(&mut self) -> (String, String) {
        let server = match self.chunk_servers {
            count if count > 0 && self.rng.chance(500_000) => NodeName::Chunk(self.number(count)),
            _ => NodeName::Server(self.number(self.servers)),
        };
        let (one, other) = (NodeName::Client(self.number(self.clients)).to_string(), server.to_string());
        if self.rng.chance(500_000) { (one, other) } else { (other, one) }
    }

    /// The path prefix of a disk fault. On a chunk server, it mostly targets the stored parts.
    fn prefix(&mut self) -> String {
        if self.node_kind == NodeKind::Chunks && self.rng.chance(800_000) {
            "store/".to_owned()
        } else {
            String::new()
        }
    }

    /// Draws one fault, or several related ones.
    fn fault(&mut self, kind: &str, knobs: &Knobs) -> Vec<PlannedFault> {
        let when = self.when();
        if let Some(scene) = self.scene(kind, &when, knobs) {
            return scene;
        }
        let for_ms = Some(self.millis());
        let restart_ms = for_ms;
        match kind {
            "crash-all" => {
                let (count, member): (u32, fn(u32) -> NodeName) = match self.node_kind {
                    NodeKind::Metadata => (self.servers, NodeName::Server),
                    NodeKind::Chunks => (self.chunk_servers, NodeName::Chunk),
                    NodeKind::Clients => (self.clients, NodeName::Client),
                };
                (1..=count)
                    .map(|number| {
                        let node = member(number).to_string();
                        let fault = Fault::Crash { node, restart_ms: Some(self.millis()) };
                        PlannedFault { when: when.clone(), fault }
                    })
                    .collect()
            }
            "crash-at-operation" => {
                let node = self.node_or_leader();
                let kinds = [
                    OperationKind::Write,
                    OperationKind::Sync,
                    OperationKind::Sync,
                    OperationKind::SyncDir,
                    OperationKind::Names,
                    OperationKind::Send,
                    OperationKind::Receive,
                ];
                let operation = *self.rng.pick(&kinds);
                let timing = *self.rng.pick(&[Timing::Before, Timing::During, Timing::After]);
                let max = *self.rng.pick(&[2, 10, 100]);
                let when = when.then(&node, operation, self.rng.between(1, max) as u32, timing);
                vec![PlannedFault { when, fault: Fault::Crash { node, restart_ms } }]
            }
            "crash-at-promise" => self.crash_at_promise(),
            "crash-at-snapshot" => self.crash_at_snapshot(when),
            "restarted-voters" => self.restarted_voters(when),
            "damaged-restart" => self.damaged_restart(when),
            kind => {
                let fault = match self.network_fault(kind, for_ms) {
                    Some(fault) => fault,
                    None => self.disk_fault(kind, for_ms).unwrap_or_else(|| self.node_fault(kind, for_ms)),
                };
                vec![PlannedFault { when, fault }]
            }
        }
    }

    fn node_fault(&mut self, kind: &str, for_ms: Option<u64>) -> Fault {
        let restart_ms = for_ms;
        match kind {
            "crash-leader" => Fault::Crash { node: "leader".to_owned(), restart_ms },
            "pause-leader" => Fault::Pause { node: "leader".to_owned(), for_ms },
            "version" => {
                let wire_version = *self.rng.pick(&[WIRE_VERSION - 1, WIRE_VERSION + 1]);
                Fault::Version { node: self.node(), wire_version, restart_ms }
            }
            "kill" => Fault::Kill { node: self.node_or_leader(), restart_ms },
            "pause" => Fault::Pause { node: self.node_or_leader(), for_ms },
            "suspend" => Fault::Suspend { node: self.node_or_leader(), for_ms },
            "slow-cpu" => Fault::SlowCpu { node: self.node_or_leader(), factor: 50, for_ms },
            "drift" => Fault::Drift { node: self.node(), ppm: *self.rng.pick(&[-10_000, 10_000]) },
            "clock-jump" => Fault::ClockJump { node: self.node_or_leader(), by_ms: self.millis() },
            "wall-step" => {
                let by_ms = *self.rng.pick(&[-86_400_000, -1_000, 1_000, 86_400_000]);
                Fault::WallStep { node: self.node_or_leader(), by_ms }
            }
            "wall-freeze" => Fault::WallFreeze { node: self.node_or_leader(), for_ms },
            _ => Fault::Crash { node: self.node(), restart_ms },
        }
    }

    fn network_fault(&mut self, kind: &str, for_ms: Option<u64>) -> Option<Fault> {
        let (source, target) = self.node_pair();
        Some(match kind {
            "cut" => Fault::Cut { source, target, for_ms },
            "clog" => Fault::Clog { source, target, for_ms },
            "reset" => Fault::Reset { left: source, right: target },
            "half-open" => Fault::HalfOpen { source, target, silent: self.rng.chance(500_000) },
            "corrupt" => Fault::Corrupt { source, target, frames: self.rng.between(1, 5) as u32 },
            "malformed" => Fault::Malformed { source, target, frames: self.rng.between(1, 5) as u32 },
            "slow-link" => {
                let extra_us = *self.rng.pick(&[1_000, 20_000, 300_000]);
                let bytes_per_second = self.rng.chance(300_000).then_some(20_000);
                Fault::SlowLink { source, target, extra_us, bytes_per_second, for_ms }
            }
            "drop-large" => Fault::DropLarge {
                node: self.node_or_leader(),
                inbound: self.rng.chance(500_000),
                bytes_max: *self.rng.pick(&[200, 1_200]),
                for_ms,
            },
            "isolate-leader" => Fault::Isolate { node: "leader".to_owned(), for_ms },
            "isolate" => Fault::Isolate { node: self.node_or_leader(), for_ms },
            "partition" => {
                let mut servers: Vec<u32> = (1..=self.servers).collect();
                self.rng.shuffle(&mut servers);
                let cut = self.rng.below(u64::from(self.servers)) as usize;
                let names =
                    |servers: &[u32]| servers.iter().map(|one| NodeName::Server(*one).to_string()).collect();
                Fault::Partition { left: names(&servers[cut..]), right: names(&servers[..cut]), for_ms }
            }
            _ => return None,
        })
    }

    fn disk_fault(&mut self, kind: &str, for_ms: Option<u64>) -> Option<Fault> {
        let mut node = self.node();
        let damages =
            ["latent-error", "bit-rot", "misdirected-write", "misdirected-read", "empty"].contains(&kind);
        if damages && self.node_kind == NodeKind::Chunks {
            node = NodeName::Chunk(self.damaged).to_string();
        }
        let prefix = self.prefix();
        let spot = Spot { prefix: prefix.clone(), ..Spot::default() };
        let restart_ms = for_ms;
        let sectors = self.rng.between(1, 3) as u32;
        Some(match kind {
            "disk-full" => Fault::DiskFull { node, free_bytes: self.rng.below(65_536), for_ms },
            "disk-slow" => Fault::DiskSlow { node, factor: *self.rng.pick(&[5, 50]), for_ms },
            "disk-stall" => Fault::DiskStall { node, for_ms: for_ms? },
            "sync-fails" => Fault::SyncFails { node, prefix },
            "sync-lies" => Fault::SyncLies { node, for_ms },
            "latent-error" => Fault::LatentError { node, spot, sectors },
            "bit-rot" => Fault::BitRot { node, spot, sectors },
            "misdirected-write" => Fault::MisdirectedWrite { node, prefix },
            "misdirected-read" => Fault::MisdirectedRead { node, prefix },
            "rollback" => Fault::Rollback { node, restart_ms },
            "empty" => Fault::Empty { node, restart_ms },
            "swap-disks" => {
                let (left, right) = self.node_pair();
                let servers = ![&left, &right].iter().any(|name| name.starts_with("client-"));
                let (left, right) = if servers { (left, right) } else { (node.clone(), node) };
                let swapped_ms = self.rng.between(200, 3_000);
                let for_ms = self.rng.chance(700_000).then_some(swapped_ms);
                Fault::SwapDisks { left, right, restart_ms: Some(*self.rng.pick(&[1, 20, 200])), for_ms }
            }
            _ => return None,
        })
    }
}
