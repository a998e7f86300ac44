//! The script of an upgrade, and the plans of the scenario `upgrades`.

use crate::{DataKnobs, Plan, Weights};
use mooseng_core::level::Level;
use mooseng_core::random::{self, Rng};
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// The operator runs on the first client's machine, so no fault kills a client.
const FAULTS: [(&str, u32); 16] = [
    ("crash", 8),
    ("crash-leader", 6),
    ("crash-all", 1),
    ("kill", 3),
    ("pause", 4),
    ("long-leader-pause", 2),
    ("cut", 3),
    ("isolate", 3),
    ("partition", 3),
    ("clog", 3),
    ("disk-stall", 2),
    ("empty", 2),
    ("chunk-crash", 10),
    ("chunk-pause", 3),
    ("chunk-isolate", 3),
    ("chunk-empty", 2),
];
const ALL_SERVERS: u32 = u32::MAX;

#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct UpgradeKnobs {
    /// The format level of the cluster and of the old build, which all servers run at first. 0: no upgrade.
    pub level: u32,
    /// The operator's steps until faults heal. It then installs the new build everywhere, and finishes the upgrade.
    pub steps: Vec<UpgradeStep>,
    /// How long a restarting server is down.
    pub downtime_ms: u64,
    /// Max duration of a client's step, from the first request for a restart on. 0: no limit.
    pub pause_ms_max: u64,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct UpgradeStep {
    pub wait_ms: u64,
    pub action: UpgradeAction,
    /// One bit for each server: first the metadata servers, then the chunk servers.
    pub servers: u32,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum UpgradeAction {
    /// Installs a build, and asks the servers to restart.
    InstallNew,
    InstallOld,
    /// Kills the servers, which start their installed build without permission.
    Kill,
    /// Waits until no server wants to restart.
    Await,
    Finish,
}

impl Plan {
    /// Draws a plan of the scenario `upgrades`.
    pub fn upgrades(seed: u64) -> Self {
        let rng = &mut random::stream(seed, "plan: upgrades", 0, 0);
        let mut plan = if rng.chance(200_000) { under_load(seed, rng) } else { under_faults(seed, rng) };
        plan.knobs.upgrade.level = Level::NEWEST.get().into();
        plan
    }

    /// Draws a plan in which all servers get the new build at once.
    pub(super) fn restarts(seed: u64) -> Self {
        let rng = &mut random::stream(seed, "plan: restarts", 0, 0);
        let mut plan = Plan::draw(seed, &Weights { spares_ppm: 0, chunk_servers_max: 4, ..weights(16) });
        let step = UpgradeStep {
            wait_ms: rng.below(8_000),
            action: UpgradeAction::InstallNew,
            servers: ALL_SERVERS,
        };
        let (level, downtime_ms) = (Level::NEWEST.get().into(), *rng.pick(&[20, 300, 2_500]));
        plan.knobs.upgrade = UpgradeKnobs { level, steps: vec![step], downtime_ms, pause_ms_max: 0 };
        plan
    }
}

fn weights(seconds: u64) -> Weights {
    Weights {
        story: "upgrades".to_owned(),
        servers: vec![(3, 5), (5, 1)],
        late_client_ppm: 0,
        long_cut_ppm: 0,
        faults: FAULTS.to_vec(),
        fault_span_max: Duration::from_secs(5),
        faults_end: Duration::from_secs(seconds),
        end: Duration::from_secs(seconds + 11),
        ..Weights::cluster()
    }
}

/// Up, down and up again with default settings and no fault. Clients must not notice.
fn under_load(seed: u64, rng: &mut impl Rng) -> Plan {
    // One chunk server more than the widest class needs.
    let (chunk_servers_min, chunk_servers_max, ordinary) = (5, 5, 1_000_000);
    let (steps_min, steps_max, bursts) = (250, 300, vec![0]);
    let busy = Weights {
        chunk_servers_min,
        chunk_servers_max,
        ordinary,
        steps_min,
        steps_max,
        bursts,
        ..weights(50)
    };
    let mut plan = Plan::draw(seed, &Weights { servers: vec![(3, 1)], ..busy });
    plan.make_calm();
    let (segment_bytes, grace_ms, lost_after_ms) = (512 << 10, 500, 15_000);
    plan.knobs.data = DataKnobs { segment_bytes, grace_ms, lost_after_ms, ..DataKnobs::default() };
    let step = |wait_ms, action| UpgradeStep { wait_ms, action, servers: ALL_SERVERS };
    let wave = |wait_ms, action| [step(wait_ms, action), step(0, UpgradeAction::Await)];
    let waves = [
        wave(4_000, UpgradeAction::InstallNew),
        wave(0, UpgradeAction::InstallOld),
        wave(0, UpgradeAction::InstallNew),
    ];
    let steps = [waves.as_flattened(), &[step(0, UpgradeAction::Finish)]].concat();
    let downtime_ms = *rng.pick(&[20, 200, 1_500]);
    plan.knobs.upgrade = UpgradeKnobs { steps, downtime_ms, pause_ms_max: 1_000, level: 0 };
    plan
}

/// A careless operator: installs either build anywhere, kills servers, and tries to finish at any time.
fn under_faults(seed: u64, rng: &mut impl Rng) -> Plan {
    let mut plan = Plan::draw(seed, &Weights { spares_ppm: 300_000, chunk_servers_max: 5, ..weights(16) });
    let count = u64::from(plan.topology.servers + plan.topology.spares + plan.topology.chunk_servers);
    let mut steps = Vec::new();
    let mut push = |wait_ms, action, servers| steps.push(UpgradeStep { wait_ms, action, servers });
    let (one, wait_ms) = (1 << rng.below(count), rng.between(500, 3_000));
    let first = *rng.pick(&[ALL_SERVERS, ALL_SERVERS, !one]);
    push(wait_ms, UpgradeAction::InstallNew, first);
    if rng.chance(600_000) {
        // A shortcut to the time when finishing is possible, or almost.
        push(0, UpgradeAction::Kill, first);
        if rng.chance(500_000) {
            push(4_000, UpgradeAction::Finish, 0);
        }
    }
    for _ in 0..rng.between(2, 8) {
        let (one, wait_ms) = (1 << rng.below(count), rng.below(3_000));
        let servers = *rng.pick(&[one, one, ALL_SERVERS]);
        match rng.below(6) {
            0 => push(wait_ms, UpgradeAction::InstallNew, servers),
            1 => push(wait_ms, UpgradeAction::InstallOld, servers),
            2 => {
                push(wait_ms, UpgradeAction::InstallOld, one);
                push(0, UpgradeAction::Kill, one);
                push(0, UpgradeAction::Finish, 0);
            }
            3 => {
                push(wait_ms, UpgradeAction::InstallOld, one);
                push(0, UpgradeAction::Finish, 0);
            }
            _ => push(wait_ms, UpgradeAction::Finish, 0),
        }
    }
    plan.knobs.upgrade =
        UpgradeKnobs { steps, downtime_ms: *rng.pick(&[20, 300, 2_500]), ..UpgradeKnobs::default() };
    plan
}
