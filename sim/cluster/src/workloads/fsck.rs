//! Runs `fsck` on several groups. It must never find the metadata damaged, and must check everything once they rest.

use super::{Selected, Workload};
use crate::ClusterRun;
use crate::audit::FSCK;
use crate::servers::{operator, versions};
use mooseng_core::env::sleep;
use mooseng_core::id::GroupId;
use mooseng_core::time::Instant;
use mooseng_meta_server::backup::LeaderClient;
use mooseng_meta_server::fsck::{self, FindingKind};
use mooseng_net::rpc::{ChannelConfig, Channels};
use mooseng_sim_machine::NodeId;
use mooseng_sim_machine::simulated::Simulated;
use mooseng_sim_plan::{FsckRuns, WIRE_VERSION};
use std::time::Duration;

const PAUSE: Duration = Duration::from_millis(20);
const CALL_TIMEOUT: Duration = Duration::from_secs(3);
/// The attempts of the final check, the time for each, and the pause after it.
const ATTEMPTS: u32 = 10;
const ATTEMPT_MAX: Duration = Duration::from_secs(60);
const ATTEMPT_PAUSE: Duration = Duration::from_secs(1);

struct Fsck;

pub(super) fn select(run: &mut ClusterRun<'_>) -> Selected {
    (run.plan.workloads.fsck != FsckRuns::Never).then(|| Box::new(Fsck) as _)
}

impl Workload for Fsck {
    fn start(&mut self, run: &mut ClusterRun<'_>) {
        if run.plan.workloads.fsck != FsckRuns::Throughout {
            return;
        }
        let Some(&(node, _)) = run.clients.first() else { return };
        let (env, mut client, record) = (run.sim.env(node), fsck_client(run, node), run.record.clone());
        let end = Instant::ZERO + run.plan.faults_end;
        run.sim.spawn(node, "fsck", async move {
            while env.true_time() < end {
                sleep(&env, PAUSE).await;
                let Ok(report) = fsck::run(&mut client, false).await else { continue };
                if let Some(finding) =
                    report.findings.listed.first().filter(|first| first.kind == FindingKind::Metadata)
                {
                    record.audits.report(FSCK, record.now(), Err(format!("fsck reports: {}", finding.text)));
                }
            }
        });
    }

    fn check(&mut self, run: &mut ClusterRun<'_>) {
        let Some(&(node, _)) = run.clients.first() else { return };
        let mut result = Ok(());
        for _ in 0..ATTEMPTS {
            result = run_fsck(run, node);
            if result.is_ok() {
                break;
            }
            run.run_until(run.sim.now() + ATTEMPT_PAUSE);
        }
        run.record.audits.report(FSCK, run.sim.now(), result);
    }
}

pub(super) fn fsck_client(run: &ClusterRun<'_>, node: NodeId) -> LeaderClient {
    let env = run.sim.env(node).acting_as(operator());
    let config = ChannelConfig { versions: versions(WIRE_VERSION), ..ChannelConfig::default() };
    LeaderClient::new(&env, Channels::new(env.clone(), config), run.servers.addresses(), CALL_TIMEOUT)
}

/// Slices may lack redundancy, because too few servers are left.
fn run_fsck(run: &mut ClusterRun<'_>, node: NodeId) -> Result<(), String> {
    let mut client = fsck_client(run, node);
    let report = run.sim.run(node, ATTEMPT_MAX, async move { fsck::run(&mut client, false).await });
    let report = report.ok_or("fsck does not end")?.map_err(|error| format!("fsck fails: {error}"))?;
    // Plans without chunk servers commit slices that were never stored.
    let has_data = !run.chunk_servers.is_empty();
    let mut findings =
        report.findings.listed.iter().filter(|finding| has_data || finding.kind != FindingKind::Unreadable);
    if let Some(finding) = findings.find(|finding| finding.kind.is_error()) {
        return Err(format!("fsck still reports: {}", finding.text));
    }
    let groups = (1..=run.plan.topology.groups.into()).map(GroupId);
    let states = groups.filter_map(|group| run.servers.newest_state(&mut run.sim, group));
    match states.map(|state| state.data.slices_from(None).count() as u64).sum::<u64>() {
        slices if slices == report.slices => Ok(()),
        slices => Err(format!("fsck checks {} of {slices} slices", report.slices)),
    }
}
