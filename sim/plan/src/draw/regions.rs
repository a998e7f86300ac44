//! Draws the topology and the faults of `regions` and `large-regions`. The workload draws its steps from the seed.

use crate::{Disaster, Encryption, NodeName, NodeRole, Plan, PlannedFault, Topology, Volumes, When};
use mooseng_core::extent::EXTENT_BYTES;
use mooseng_core::random::{self, Rng};
use mooseng_sim_machine::Fault;
use std::time::Duration;

const VOLUMES: [Volumes; 4] = [Volumes::All, Volumes::Convergent, Volumes::Home, Volumes::Strong];
/// It counts from the end of the set-up.
const FAULTS_END_MS: u64 = 6_000;

impl Plan {
    /// Regions with default settings, and without faults.
    pub fn quiet_regions(seed: u64, regions: u32) -> Self {
        let mut plan = Self::quiet("regions", seed);
        plan.topology =
            Topology { regions, groups: 2, chunk_servers: 4, mounts: true, ..Topology::default() };
        plan.workloads.volumes = Volumes::All;
        plan.faults_end = Duration::from_millis(FAULTS_END_MS);
        plan.end = plan.faults_end;
        plan.knobs.segment_bytes = 1 << 20;
        plan.knobs.data.segment_bytes = 256 << 10;
        plan.knobs.data.small_bytes_max = 16 << 10;
        plan
    }

    /// Draws each dimension by itself, and mostly small. Many short runs try more orders of events than a few long ones.
    pub fn regions(seed: u64) -> Self {
        let rng = &mut random::stream(seed, "plan: small regions", 0, 0);
        let regions = 2 + rng.weighted(&[45, 52, 2, 1]) as u32;
        let has_lasting_cuts = seed % 20 == 13;
        let mut plan = Self::quiet_regions(seed, if has_lasting_cuts { 5 } else { regions });
        plan.schedules = vec![rng.word()];
        plan.topology = draw_topology(rng, plan.topology);
        plan.workloads.volumes = VOLUMES[rng.weighted(&[1, 20, 12, 17])];
        if rng.chance(530_000) {
            plan.workloads.disaster = plan.draw_regional_disaster(rng);
        }
        plan.faults_end = Duration::from_millis([800, 1_500, 3_000][rng.weighted(&[9, 9, 2])]);
        plan.end = plan.faults_end;
        plan.draw_regional_knobs(rng);
        // Zero-filling and checksumming larger ones would dominate a short run.
        plan.knobs.sector_bytes = 512;
        plan.knobs.segment_bytes = 512 << 10;
        plan.knobs.data.segment_bytes = 64 << 10;
        for _ in 0..rng.between(1, 4) {
            plan.add_regional_faults(rng, &[20, 200, 700, 2_500]);
        }
        if has_lasting_cuts {
            plan.add_lasting_cuts(rng);
        }
        plan
    }

    /// Cuts about half of the links between regions until the faults end.
    fn add_lasting_cuts(&mut self, rng: &mut impl Rng) {
        self.faults_end = Duration::from_millis(FAULTS_END_MS);
        self.end = self.faults_end;
        for one in 1..=self.topology.regions {
            for other in 1..one {
                let [left, right] = [one, other].map(|region| self.nodes_in(region, NodeRole::Gateway));
                let when = When::at(Duration::from_millis(rng.between(200, FAULTS_END_MS / 3)));
                if rng.chance(500_000) {
                    self.faults
                        .push(PlannedFault { when, fault: Fault::Partition { left, right, for_ms: None } });
                }
            }
        }
    }

    /// Every region has three metadata servers, four chunk servers and two gateways.
    pub fn large_regions(seed: u64) -> Self {
        let rng = &mut random::stream(seed, "plan: regions", 0, 0);
        let mut plan = Self::quiet_regions(seed, *rng.pick(&[2, 2, 3, 3, 3, 3, 3, 4, 5]));
        "large-regions".clone_into(&mut plan.story);
        plan.schedules = vec![rng.word()];
        plan.topology.groups = *rng.pick(&[2, 2, 3]);
        // A single volume lets the other groups quiesce.
        plan.workloads.volumes = *rng.pick(&VOLUMES);
        plan.workloads.disaster = plan.draw_regional_disaster(rng);
        plan.draw_regional_knobs(rng);
        for _ in 0..rng.below(9) {
            plan.add_regional_faults(rng, &[100, 700, 2_000, 5_000]);
        }
        plan
    }

    fn draw_regional_disaster(&self, rng: &mut impl Rng) -> Disaster {
        if rng.chance(250_000) {
            return *rng.pick(&[Disaster::FullDisks, Disaster::FullMemory]);
        }
        let has_three_voters = self.topology.regions == 3 && self.workloads.volumes == Volumes::Strong;
        match rng.below(8) {
            0 | 1 if self.topology.regions >= 3 => Disaster::LostRegion,
            2 => Disaster::LostChunks,
            3 => Disaster::Departure,
            4 => Disaster::Intrusion,
            5 if has_three_voters => Disaster::RestoreBehindCut,
            6 if has_three_voters => Disaster::LostResyncSource,
            5..8 if self.workloads.volumes == Volumes::Home => Disaster::LostHomeInResync,
            _ => Disaster::None,
        }
    }

    fn draw_regional_knobs(&mut self, rng: &mut impl Rng) {
        self.knobs.small_limits_ppm = *rng.pick(&[0, 0, 500_000]);
        self.knobs.session_lifetime_ms = *rng.pick(&[4_000, 10_000]);
        self.knobs.cache_lease_ms = *rng.pick(&[1_000, self.knobs.cache_lease_ms]);
        if rng.chance(300_000) {
            self.machine.buggify_point_ppm = 250_000;
            self.machine.buggify_fire_ppm = 10_000;
        }
        self.knobs.snapshot_entries = *rng.pick(&[100, self.knobs.snapshot_entries]);
        self.knobs.group_idle_ms = *rng.pick(&[0, 2_000]);
        self.knobs.write_behind = random::stream(self.seed, "plan: write-behind", 0, 0).chance(400_000);
        if self.workloads.disaster == Disaster::FullMemory && self.seed.is_multiple_of(3) {
            self.knobs.extent_bytes_max = 2_048 * EXTENT_BYTES;
        }
        let data = &mut self.knobs.data;
        data.inline_bytes_max = *rng.pick(&[0, 4_000]);
        data.inline_age_ms = 500;
        data.compaction_idle_ms = 300;
        data.compaction_live_permille = 900;
        data.maintenance_pause_ms = 200;
        data.put_timeout_ms = 500;
        data.read_timeout_ms = 300;
        data.grace_ms = 300;
    }

    fn add_regional_faults(&mut self, rng: &mut impl Rng, spans_ms: &[u64]) {
        let when = When::at(Duration::from_millis(rng.between(200, self.faults_end.as_millis() as u64)));
        let faults = self.draw_regional_faults(rng, spans_ms);
        self.faults.extend(faults.into_iter().map(|fault| PlannedFault { when: when.clone(), fault }));
    }

    /// The plan as a region's own servers follow it. The third region has no keys and no stages.
    #[must_use]
    pub fn of_region(&self, region: u32) -> Self {
        let mut plan = Self { topology: self.topology.of_region(region), ..self.clone() };
        if region == 3 {
            plan.workloads.stages = false;
            plan.workloads.encryption = Encryption::None;
        }
        plan
    }

    /// The names of a region's nodes with this role.
    pub fn nodes_in(&self, region: u32, role: NodeRole) -> Vec<String> {
        let topology = self.topology.of_region(region);
        let count = match role {
            NodeRole::Meta => topology.servers,
            NodeRole::Chunk => topology.chunk_servers,
            NodeRole::Client => 1,
            NodeRole::Gateway => topology.gateways,
        };
        (1..=count).map(|number| NodeName::in_region(region, role, number).to_string()).collect()
    }

    /// Draws faults that begin together.
    fn draw_regional_faults(&self, rng: &mut impl Rng, spans_ms: &[u64]) -> Vec<Fault> {
        let mut others = Vec::from_iter(1..=self.topology.regions);
        rng.shuffle(&mut others);
        let region = others.remove(0);
        let [metadata, chunks, _, gateways] = NodeRole::ALL.map(|role| self.nodes_in(region, role));
        let servers = [metadata.clone(), chunks.clone(), gateways.clone()].concat();
        let peers = Vec::from_iter(others.iter().map(|other| self.nodes_in(*other, NodeRole::Gateway)));
        let gateway = rng.pick(&gateways).clone();
        let for_ms = Some(*rng.pick(spans_ms));
        match rng.below(13) {
            0..3 => vec![Fault::Partition { left: gateways, right: peers.concat(), for_ms }],
            3 => vec![Fault::Partition { left: gateways, right: peers[0].clone(), for_ms }],
            4 => {
                let pairs =
                    gateways.iter().flat_map(|source| peers[0].iter().map(move |target| (source, target)));
                pairs
                    .map(|(source, target)| Fault::Cut {
                        source: source.clone(),
                        target: target.clone(),
                        for_ms,
                    })
                    .collect()
            }
            5 => vec![Fault::Kill { node: gateway, restart_ms: for_ms }],
            // When it resumes, two gateways drive its volumes.
            6 => vec![Fault::Pause { node: gateway, for_ms }],
            7 => vec![Fault::Crash { node: rng.pick(&servers).clone(), restart_ms: for_ms }],
            8 => vec![Fault::Isolate { node: rng.pick(&metadata).clone(), for_ms }],
            9 => vec![Fault::Kill { node: "leader".to_owned(), restart_ms: for_ms }],
            10 => servers.into_iter().map(|node| Fault::Crash { node, restart_ms: for_ms }).collect(),
            11 => chunks.into_iter().map(|node| Fault::DiskFull { node, free_bytes: 0, for_ms }).collect(),
            _ => {
                let by_ms = *rng.pick(&[-3_600_000, -2_000, 2_000, 3_600_000]);
                servers.into_iter().map(|node| Fault::WallStep { node, by_ms }).collect()
            }
        }
    }
}

/// Each kind of node has its number in `large` now and then. Mostly, only the first region has those.
fn draw_topology(rng: &mut impl Rng, large: Topology) -> Topology {
    let small = large.minimal();
    Topology {
        servers: if rng.chance(150_000) { large.servers } else { small.servers },
        groups: if rng.chance(200_000) { large.groups } else { small.groups },
        gateways: if rng.chance(250_000) { large.gateways } else { small.gateways },
        chunk_servers: if rng.chance(200_000) { large.chunk_servers } else { small.chunk_servers },
        minimal_regions: if rng.chance(250_000) { 0 } else { large.regions - 1 },
        ..large
    }
}
