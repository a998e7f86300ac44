//! Draws the plans of the scenario `streams`, and slow links for other scenarios.

use super::faults;
use crate::{DataKnobs, Knobs, NodeName, Plan, PlannedFault, Streams, Weights, When};
use mooseng_core::random::{self, Rng};
use mooseng_sim_machine::{Fault, LinkConfig};
use std::time::Duration;

/// One Mbit/s, in bytes per second.
const MEGABIT: u64 = 125_000;
const MILLI: u64 = 1_000_000;
const QUEUES_MS: [u64; 5] = [1, 5, 20, 100, 300];
/// Data and parity parts.
const CLASSES: [(u8, u8); 6] = [(1, 1), (1, 1), (1, 2), (1, 2), (2, 1), (4, 2)];
/// The writer sends each copy of a synced file of up to 1 MiB itself.
const FILE_KIB_MIN: u64 = 1_100;
/// On a slower link, one piece of each connection already delays a server's votes by most of their timeout.
const SERVER_MEGABITS_MIN: u64 = 10;
/// The cost of a seed grows with its bytes.
const TOTAL_KIB_MAX: u64 = 192 << 10;
/// It counts from the end of the set-up.
const FAULTS_END: Duration = Duration::from_secs(12);

/// The hosts whose links are limited.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Limited {
    Mounts,
    Servers,
    Both,
}

impl Plan {
    /// Streams fill slow links. In one seed of four, hosts stall briefly, and in another there are all kinds of faults.
    pub fn streams(seed: u64) -> Self {
        let rng = &mut random::stream(seed, "plan: streams", 0, 0);
        let mut plan = Self { schedules: vec![rng.word()], ..Self::quiet("streams", seed) };
        let (data_parts, parity_parts) = *rng.pick(&CLASSES);
        let has_repair = rng.chance(300_000);
        plan.topology.mounts = true;
        plan.topology.chunk_servers =
            u32::from(data_parts + parity_parts) + u32::from(has_repair) + rng.between(1, 2) as u32;
        plan.topology.racks = *rng.pick(&[1, 1, 2, 3]);
        plan.workloads.streams = Streams { data_parts, parity_parts, ..Streams::default() };
        plan.faults_end = FAULTS_END;
        plan.end = FAULTS_END;
        draw_load(&mut plan, has_repair, rng);
        match seed % 4 {
            1 => plan.faults = stalls(&plan, rng),
            3 => {
                let weights = Weights { faults_min: 1, faults_end: FAULTS_END, ..Weights::cluster() };
                plan.faults = faults::draw(seed, &weights, &plan);
                plan.faults.retain(|planned| plan.workloads.bear(planned));
            }
            _ => plan.knobs.write_behind = rng.chance(300_000),
        }
        plan
    }

    /// In one seed of eight, gives the hosts slow links, and the data path its default sizes and timeouts. Plans that
    /// promise times or the success of each write stay as they are.
    #[must_use]
    pub fn with_some_slow_links(mut self) -> Self {
        let rng = &mut random::stream(self.seed, "plan: slow links", 0, 0);
        let is_exempt = self.is_ordinary() || self.is_calm() || self.workloads.is_scripted();
        if is_exempt || !rng.chance(125_000) {
            return self;
        }
        self.machine.network.bytes_per_second = *rng.pick(&[10, 10, 30, 100]) * MEGABIT;
        self.machine.network.queue_ns = *rng.pick(&QUEUES_MS) * MILLI;
        self.knobs.deadline_ms = Knobs::default().deadline_ms;
        let default = DataKnobs::default();
        self.knobs.data = DataKnobs {
            flush_bytes: default.flush_bytes,
            slice_bytes_max: default.slice_bytes_max,
            batches_max: default.batches_max,
            file_unwritten_max: default.file_unwritten_max,
            unwritten_max: default.unwritten_max,
            read_ahead_bytes_max: default.read_ahead_bytes_max,
            put_bytes_max: default.put_bytes_max,
            put_timeout_ms: default.put_timeout_ms,
            read_timeout_ms: default.read_timeout_ms,
            upload_idle_ms: default.upload_idle_ms,
            ..self.knobs.data
        };
        self
    }
}

/// Draws the links, and streams that keep them busy for at least 12 s.
fn draw_load(plan: &mut Plan, has_repair: bool, rng: &mut impl Rng) {
    let limited = *rng.pick(&[Limited::Mounts, Limited::Mounts, Limited::Servers, Limited::Both]);
    let megabits = [1, 2, 5, 10, 20, 50, 100][rng.weighted(&[2, 3, 3, 6, 3, 1, 1])];
    let megabits = if limited == Limited::Mounts { megabits } else { megabits.max(SERVER_MEGABITS_MIN) };
    let link_kib = megabits * MEGABIT * rng.between(12, 16) / 1_024;
    let mounts = (*rng.pick(&[1, 1, 1, 2, 3, 6])).min((TOTAL_KIB_MAX / 2 / link_kib).max(1));
    let chunk_servers = u64::from(plan.topology.chunk_servers);
    let busy_links = if limited == Limited::Servers { chunk_servers } else { mounts };
    let mount_kib = (link_kib * busy_links).min(TOTAL_KIB_MAX) / mounts;
    // Many streams take longer, because their files have a least size.
    let count_max = (4 * mount_kib / FILE_KIB_MIN).clamp(1, 64 / mounts);
    let count = (*rng.pick(&[1, 2, 4, 8, 16, 64])).min(count_max);
    let readers = *rng.pick(&[0, count, count / 2]);
    let streams = &mut plan.workloads.streams;
    streams.mounts = mounts as u32;
    streams.readers = readers as u32;
    streams.writers = (count - readers) as u32;
    streams.file_kib = (mount_kib / readers.max(count - readers)).max(FILE_KIB_MIN) as u32;
    if has_repair {
        streams.degraded_kib = link_kib.clamp(8 << 10, 32 << 10) as u32;
    }

    let mut hosts = Vec::new();
    if limited != Limited::Servers {
        hosts.extend((2..=mounts as u32 + 1).map(|number| vec![NodeName::Client(number)]));
    }
    if limited != Limited::Mounts {
        // The metadata servers may run on the first hosts with disks.
        let shared = if rng.chance(600_000) { plan.topology.servers } else { 0 };
        for number in 1..=plan.topology.chunk_servers {
            let metadata = (number <= shared).then_some(NodeName::Server(number));
            hosts.push(Vec::from_iter(metadata.into_iter().chain([NodeName::Chunk(number)])));
        }
    }
    let queue_ns = *rng.pick(&QUEUES_MS) * MILLI;
    plan.machine.network.links = Vec::from_iter(hosts.iter().map(|nodes| LinkConfig {
        nodes: nodes.iter().map(NodeName::to_string).collect(),
        bytes_per_second: megabits * MEGABIT,
        queue_ns,
    }));
}

/// The last chunk servers stall for so long that connections close, but the leader still lists them as alive.
fn stalls(plan: &Plan, rng: &mut impl Rng) -> Vec<PlannedFault> {
    let last = plan.topology.chunk_servers;
    let node = NodeName::Chunk(last - rng.below(2) as u32).to_string();
    let stall = |number: u64| PlannedFault {
        when: When::at(Duration::from_millis(4_000 * number + rng.between(1, 1_000))),
        fault: Fault::Pause { node: node.clone(), for_ms: Some(rng.between(700, Streams::STALL_MS_MAX)) },
    };
    (0..3).map(stall).collect()
}
