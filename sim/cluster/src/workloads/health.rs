//! The check of the health report: with all chunk servers stopped, the operator must learn of every stored
//! slice and of every file that has one, whichever groups have them.

use super::{Selected, Workload};
use crate::ClusterRun;
use crate::servers::{address, operator, versions};
use mooseng_core::env::Env;
use mooseng_core::id::{GroupId, InodeId};
use mooseng_core::time::Instant;
use mooseng_meta_state::State;
use mooseng_net::proto::admin::{AdminClient, FileFilter, FindFilesRequest, HealthRequest};
use mooseng_net::rpc::{Channel, ChannelConfig};
use mooseng_sim_machine::Fault;
use mooseng_sim_machine::simulated::Simulated;
use mooseng_sim_oracle::data::stored_id;
use mooseng_sim_oracle::operators::{DataLoss, OperatorFact};
use mooseng_sim_plan::WIRE_VERSION;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

const ATTEMPTS: u32 = 10;
/// The time for one attempt, and the pause before it.
const TIMEOUT: Duration = Duration::from_secs(10);
const PAUSE: Duration = Duration::from_secs(1);

struct HealthReport;

pub(super) fn select(run: &mut ClusterRun<'_>) -> Selected {
    (run.plan.workloads.health_report && !run.chunk_servers.is_empty()).then(|| Box::new(HealthReport) as _)
}

impl Workload for HealthReport {
    fn destroy(&mut self, run: &mut ClusterRun<'_>) {
        let Some(&(node, _)) = run.clients.first() else { return };
        for node in run.chunk_servers.names() {
            run.inject(&Fault::Crash { node, restart_ms: None });
        }
        let (mut reported, mut actual) = (None, DataLoss::default());
        for _ in 0..ATTEMPTS {
            run.run_until(run.sim.now() + PAUSE);
            let asked = ask(run.sim.env(node), run.monitor.leader().unwrap_or(1));
            reported = run.sim.run(node, TIMEOUT, asked).flatten();
            let groups = (1..=run.plan.topology.groups.into()).map(GroupId);
            let states: Vec<_> =
                groups.filter_map(|group| run.servers.newest_state(&mut run.sim, group)).collect();
            actual = total_loss(&states);
            if reported.as_ref() == Some(&actual) {
                break;
            }
        }
        run.record.report_operator(OperatorFact::Searched { reported: reported.as_ref(), actual: &actual });
    }
}

/// Makes the calls of `mooseng status` and `mooseng file find --unreadable`.
async fn ask(env: Env, leader: u32) -> Option<DataLoss> {
    let config = ChannelConfig { versions: versions(WIRE_VERSION), ..ChannelConfig::default() };
    let admin = AdminClient::new(Channel::new(&env.acting_as(operator()), address(leader), config));
    let deadline = env.clock().now() + TIMEOUT;
    let report = admin.health(&HealthRequest::default(), deadline).await.ok()?.report?;
    let slices = report.slices.map(|counts| counts.unavailable + counts.lost)?;
    let request = FindFilesRequest { filter: FileFilter::Unreadable.into(), ..Default::default() };
    let loss = DataLoss { slices, paths: find(&admin, request, deadline).await? };
    // The console's table must lead to the same slices and files.
    let mut by_kind = DataLoss::default();
    for count in
        report.slice_kinds.iter().filter(|count| count.kind.is_some_and(|kind| kind.bearable_losses < 0))
    {
        let request = FindFilesRequest { filter: FileFilter::Kind.into(), kind: count.kind, from: None };
        by_kind.slices += count.slices;
        by_kind.paths.extend(find(&admin, request, deadline).await?);
    }
    by_kind.paths.sort();
    by_kind.paths.dedup();
    (by_kind == loss).then_some(loss)
}

async fn find(admin: &AdminClient, mut request: FindFilesRequest, deadline: Instant) -> Option<Vec<String>> {
    let mut paths = Vec::new();
    loop {
        let reply = admin.find_files(&request, deadline).await.ok()?;
        paths.extend(reply.paths.iter().map(|path| path.escape_ascii().to_string()));
        request.from = reply.next;
        if request.from.is_none() {
            paths.sort();
            return Some(paths);
        }
    }
}

/// The loss if no chunk server runs.
fn total_loss(states: &[State]) -> DataLoss {
    let slices = states.iter().flat_map(|state| state.data.slices_from(None));
    let stored: BTreeSet<_> = slices.filter(|info| !info.is_inline()).map(|info| info.slice).collect();
    let extents = states.iter().flat_map(State::extents);
    let files: BTreeSet<_> = extents
        .filter(|(_, extent)| stored.contains(&stored_id(states, extent.slice)))
        .map(|(file, _)| file)
        .collect();
    let mut entries: BTreeMap<InodeId, Vec<_>> = BTreeMap::new();
    for (parent, name, inode) in states.iter().flat_map(|state| state.namespace.names()) {
        entries.entry(parent).or_default().push((name, inode));
    }
    let (mut paths, mut waiting) = (Vec::new(), vec![(InodeId::ROOT, String::new())]);
    while let Some((inode, path)) = waiting.pop() {
        let children = entries.remove(&inode).into_iter().flatten();
        waiting.extend(children.map(|(name, child)| (child, format!("{path}/{}", name.escape_ascii()))));
        paths.extend(files.contains(&inode).then_some(path));
    }
    paths.sort();
    DataLoss { slices: stored.len() as u64, paths }
}
