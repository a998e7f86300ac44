//! The check of what `status` and `host ok-to-stop` promise. The model tries every combination of failures on every
//! slice of every group, first with all chunk servers and then without some.

use super::{Selected, Workload};
use crate::ClusterRun;
use crate::servers::{address, operator, versions};
use mooseng_core::env::{Env, sleep};
use mooseng_core::id::{GroupId, ServerId};
use mooseng_core::time::Instant;
use mooseng_meta_state::State;
use mooseng_net::proto::admin::{AdminClient, HealthRequest};
use mooseng_net::proto::drain::{CheckStopRequest, DrainClient};
use mooseng_net::rpc::{Channel, ChannelConfig};
use mooseng_sim_machine::simulated::Simulated;
use mooseng_sim_oracle::data::stored_id;
use mooseng_sim_oracle::operators::{OperatorFact, Survival};
use mooseng_sim_plan::{FaultBudget, WIRE_VERSION};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

const ATTEMPTS: u32 = 30;
/// The time for one attempt, and the pause after it.
const TIMEOUT: Duration = Duration::from_secs(10);
const PAUSE: Duration = Duration::from_secs(1);

/// The rack of each running server. Each has a host of its own.
type Racks = BTreeMap<ServerId, String>;

struct Tolerance;

pub(super) fn select(run: &mut ClusterRun<'_>) -> Selected {
    // Beyond the budget, parts stay damaged, which the model does not know.
    let is_checked = run.plan.workloads.health_report && run.plan.budget == FaultBudget::Within;
    (is_checked && !run.chunk_servers.is_empty()).then(|| Box::new(Tolerance) as _)
}

impl Workload for Tolerance {
    /// Asks during the faults, so that the leaders follow the slices as they are written, moved and deleted.
    fn start(&mut self, run: &mut ClusterRun<'_>) {
        let Some(&(node, _)) = run.clients.first() else { return };
        let env = run.sim.env(node);
        let servers = run.plan.topology.servers;
        let end = Instant::ZERO + run.plan.faults_end;
        run.sim.spawn(node, "status", async move {
            for server in (1..=servers).cycle() {
                sleep(&env, PAUSE).await;
                if env.true_time() >= end {
                    return;
                }
                ask(env.clone(), server, Vec::new()).await;
            }
        });
    }

    fn check(&mut self, run: &mut ClusterRun<'_>) {
        compare(run);
    }

    /// The workload of steps has stopped some chunk servers by now.
    fn destroy(&mut self, run: &mut ClusterRun<'_>) {
        compare(run);
    }
}

fn running(run: &ClusterRun<'_>) -> Racks {
    let servers = run.chunk_servers.in_service().into_iter().zip(run.chunk_servers.racks());
    let running = servers.filter(|(name, _)| run.sim.node(name).is_some_and(|node| run.sim.is_up(node)));
    running.map(|(_, server)| server).collect()
}

fn compare(run: &mut ClusterRun<'_>) {
    let Some(&(node, _)) = run.clients.first() else { return };
    let servers = Vec::from_iter(running(run).keys().map(|server| server.0));
    let stops = Vec::from_iter((1..=3).flat_map(|size| servers.chunks(size).take(2)).map(<[u64]>::to_vec));
    for attempt in 1..=ATTEMPTS {
        let asked = ask(run.sim.env(node), run.monitor.leader().unwrap_or(1), stops.clone());
        let reported = run.sim.run(node, TIMEOUT, asked).flatten();
        let groups = (1..=run.plan.topology.groups.into()).map(GroupId);
        let states = Vec::from_iter(groups.filter_map(|group| run.servers.newest_state(&mut run.sim, group)));
        let actual = model(&states, &running(run), &stops);
        if reported.as_ref() == Some(&actual) || attempt == ATTEMPTS {
            return run
                .record
                .report_operator(OperatorFact::Assessed { reported: reported.as_ref(), actual: &actual });
        }
        run.run_until(run.sim.now() + PAUSE);
    }
}

async fn ask(env: Env, leader: u32, stops: Vec<Vec<u64>>) -> Option<Survival> {
    let config = ChannelConfig { versions: versions(WIRE_VERSION), ..ChannelConfig::default() };
    let channel = Channel::new(&env.acting_as(operator()), address(leader), config);
    let deadline = env.clock().now() + TIMEOUT;
    let report =
        AdminClient::new(channel.clone()).health(&HealthRequest::default(), deadline).await.ok()?.report?;
    let failures = report.tolerance?.least.map(|least| [least.servers, least.hosts, least.racks]);
    let client = DrainClient::new(channel);
    let mut may_stop = Vec::new();
    for servers in stops {
        let reply =
            client.check_stop(&CheckStopRequest { servers, ..Default::default() }, deadline).await.ok()?;
        may_stop.push(reply.classes.is_empty());
    }
    Some(Survival { failures, may_stop })
}

fn model(states: &[State], racks: &Racks, stops: &[Vec<u64>]) -> Survival {
    // The running servers of each slice, and how many of them it needs.
    let mut slices = BTreeSet::new();
    // A stop ignores the slices that only the trash needs.
    let mut guarded = BTreeSet::new();
    let used = BTreeSet::from_iter(states.iter().flat_map(|state| {
        state.extents().filter_map(|(file, extent)| {
            let is_trash =
                state.is_hidden(file) && !state.undo.has_past(file) && file.slot() == extent.slice.slot();
            (!is_trash).then(|| stored_id(states, extent.slice))
        })
    }));
    for state in states {
        for info in
            state.data.slices_from(None).filter(|info| !info.is_inline() && !state.data.is_held(info.slice))
        {
            let running = info.parts.iter().flatten().copied().filter(|server| racks.contains_key(server));
            let slice = (BTreeSet::from_iter(running), usize::from(info.class.data()));
            if used.contains(&info.slice) {
                guarded.insert(slice.clone());
            }
            slices.insert(slice);
        }
    }
    let of_hosts = slices.iter().map(|(servers, needed)| survived(&Vec::from_iter(servers), *needed)).min();
    let of_racks = slices.iter().map(|(servers, needed)| {
        survived(&Vec::from_iter(servers.iter().map(|server| &racks[server])), *needed)
    });
    let may_stop = |stop: &Vec<u64>| {
        guarded.iter().all(|(servers, needed)| {
            servers.len() < *needed
                || servers.iter().filter(|server| !stop.contains(&server.0)).count() >= *needed
        })
    };
    Survival {
        failures: of_hosts.zip(of_racks.min()).map(|(hosts, racks)| [hosts, hosts, racks]),
        may_stop: stops.iter().map(may_stop).collect(),
    }
}

/// One less than the smallest number of domains whose failure leaves too few parts. `domains` has that of each part.
fn survived<D: PartialEq>(domains: &[D], needed: usize) -> u32 {
    let is_fatal = |failed: &u32| {
        let has_failed = |domain: &D| {
            domains.iter().enumerate().any(|(bit, other)| (failed >> bit) & 1 == 1 && other == domain)
        };
        domains.iter().filter(|domain| !has_failed(domain)).count() < needed
    };
    (0..1 << domains.len()).filter(is_fatal).map(u32::count_ones).min().unwrap_or(0).saturating_sub(1)
}
