//! The oracle `survives`: the disks of all metadata servers rot, one after another, while the servers run. The operator
//! then scrubs them. If no server reports a fault, the cluster must survive a power cut.

use super::{Selected, Workload};
use crate::{CLIENTS_MAX, CONVERGE_STEP, ClusterRun, PROGRESS_MAX};
use mooseng_core::id::GroupId;
use mooseng_core::random::{self, Rng};
use mooseng_meta_server::fsck::{self, FindingKind, Findings};
use mooseng_sim_machine::{Fault, Spot};
use mooseng_sim_oracle::Promise;
use mooseng_sim_plan::{FaultLevel, Knobs};
use std::collections::BTreeMap;
use std::time::Duration;

const SCRUB_MAX: Duration = Duration::from_secs(300);

struct Rot;

pub(super) fn select(run: &mut ClusterRun<'_>) -> Selected {
    let plan = run.plan;
    let is_plain = !plan.workloads.is_scripted() && plan.fault_level() == FaultLevel::Tolerated;
    // The operator's scrub needs a connection to each server.
    let has_connections = plan.knobs.rpc_connections_max >= Knobs::default().rpc_connections_max;
    (is_plain && has_connections && random::once(plan.seed, "rot", 0, 0).is_multiple_of(6))
        .then(|| Box::new(Rot) as _)
}

impl Workload for Rot {
    fn destroy(&mut self, run: &mut ClusterRun<'_>) {
        // A dead server would not answer the scrub.
        if !run.servers.dead(&run.sim).is_empty() || run.clients.is_empty() {
            return;
        }
        run.wait_until(CLIENTS_MAX, CONVERGE_STEP, ClusterRun::are_clients_idle);
        if let Err(what) = play(run) {
            run.record.fail("survives", Promise(9), what);
        }
    }
}

fn play(run: &mut ClusterRun<'_>) -> Result<(), String> {
    let rng = &mut random::stream(run.plan.seed, "rot", 0, 1);
    let is_up = |name: &String| run.sim.node(name).is_some_and(|node| run.sim.is_up(node));
    let names = Vec::from_iter(run.servers.names().into_iter().filter(is_up));
    for node in names.iter().cloned() {
        let prefix = (*rng.pick(&["journal/", "group-1/"])).to_owned();
        let spot = Spot { prefix, to: Some(64 << 10), ..Spot::default() };
        let sectors = rng.between(1, 4) as u32;
        let is_silent = rng.chance(700_000);
        run.inject(&if is_silent {
            Fault::BitRot { node, spot, sectors }
        } else {
            Fault::LatentError { node, spot, sectors }
        });
        run.run_for(Duration::from_millis(rng.below(500)));
    }
    scrub(run)?;
    let before = applied(run);
    for node in names {
        run.inject(&Fault::Crash { node, restart_ms: Some(rng.below(300)) });
    }
    let latest = run.sim.now() + PROGRESS_MAX;
    loop {
        run.run_for(5 * CONVERGE_STEP);
        let after = applied(run);
        let Some((group, index)) = before.iter().find(|(group, index)| after.get(group) < Some(index)) else {
            return Ok(());
        };
        if run.sim.now() >= latest || run.has_failed() {
            return Err(format!(
                "the scrub has found no fault, but {group} does not return to index {index}"
            ));
        }
    }
}

fn scrub(run: &mut ClusterRun<'_>) -> Result<(), String> {
    let node = run.clients[0].0;
    let mut client = super::fsck::fsck_client(run, node);
    let task = async move {
        let mut findings = Findings::default();
        fsck::scrub_metadata(&mut client, &mut findings).await.map(|()| findings)
    };
    let findings =
        run.run_task(node, SCRUB_MAX, task).ok_or("the scrub hangs")?.map_err(|error| error.to_string())?;
    match findings.listed.iter().find(|finding| finding.kind != FindingKind::Repaired) {
        Some(finding) => Err(format!("the scrub does not heal: {}", finding.text)),
        None => Ok(()),
    }
}

/// The highest index that a serving replica of each group has applied.
fn applied(run: &mut ClusterRun<'_>) -> BTreeMap<GroupId, u64> {
    let mut applied = BTreeMap::new();
    for replica in run.servers.inspect(&mut run.sim).into_iter().filter(|replica| replica.serving) {
        let highest = applied.entry(replica.group).or_default();
        *highest = replica.applied.max(*highest);
    }
    applied
}
