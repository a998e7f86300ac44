//! Servers that begin as a formatted cluster, and the operator who brings them back after the faults.

use super::{Selected, Workload};
use crate::ClusterRun;
use mooseng_core::probe;
use mooseng_sim_machine::Fault;
use mooseng_sim_oracle::Fact;
use mooseng_sim_plan::{NodeName, WIRE_VERSION};
use std::time::Duration;

/// Max time for a server to report that it cannot start.
const STARTING_MAX: Duration = Duration::from_secs(1);

struct FixedServers;

pub(super) fn select(run: &mut ClusterRun<'_>) -> Selected {
    (!run.plan.workloads.hosts).then(|| Box::new(FixedServers) as _)
}

impl Workload for FixedServers {
    fn set_up(&mut self, run: &mut ClusterRun<'_>) {
        for (process, number) in run.servers.processes(&run.sim, &run.record).into_iter().zip(1..) {
            let node = process.node;
            run.roster.insert(
                NodeName::Server(number),
                process.config.server,
                process.config.address.clone(),
            );
            run.sim.install(node, move |env| process.clone().start(env));
            if number <= run.plan.topology.servers {
                run.sim.start(node);
            }
        }
        for process in run.chunk_servers.processes(run.compactors.as_ref()) {
            run.roster.insert(
                NodeName::Chunk(process.number),
                process.config.server,
                process.config.address.clone(),
            );
            run.sim.boot(process.node, move |env| process.clone().start(env));
        }
    }

    /// Restarts the nodes that are down.
    fn heal(&mut self, run: &mut ClusterRun<'_>) {
        // A server refuses another server's disk, so replace swapped disks with empty ones.
        for node in run.monitor.swapped() {
            run.inject(&Fault::Empty { node, restart_ms: Some(0) });
        }
        run.chunk_servers.finish_rack_change(&mut run.sim);
        // Reinstall the wire version that all nodes support.
        for node in run.monitor.version_changed() {
            let common = Fault::Version { node, wire_version: WIRE_VERSION, restart_ms: Some(0) };
            run.inject(&common);
        }
        let names = run.server_names().into_iter();
        let clients = (1..=run.clients.len()).map(|number| format!("client-{number}"));
        for node in names.chain(clients).filter(|name| has_booted(run, name)) {
            run.inject(&Fault::Restart { node });
        }
        let now = run.sim.now();
        run.record.report(Fact::Healed);
        // The faults of regions damage no disk, so no server needs a remedy.
        if run.plan.workloads.has_volumes() {
            return;
        }
        run.run_until(now + STARTING_MAX);
        follow_remedies(run);
        revive_if_needed(run);
    }
}

/// False for a spare that was never started, and so is not part of the cluster.
fn has_booted(run: &ClusterRun<'_>, name: &str) -> bool {
    run.sim.node(name).is_some_and(|node| run.sim.has_booted(node))
}

/// Applies the remedy named in a server's startup error. The remedy must work.
fn follow_remedies(run: &mut ClusterRun<'_>) {
    for name in run.server_names() {
        let node = run.sim.node(&name).expect("the node was added");
        // All disks are back in place. A disk that another server has claimed is lost.
        let remedies = ["empty the data directory", "point each server at its own"];
        let halted = run.sim.halted(node);
        if halted.is_some_and(|reason| remedies.iter().any(|remedy| reason.contains(remedy))) {
            let remedy = Fault::Empty { node: name, restart_ms: Some(0) };
            run.inject(&remedy);
        }
    }
}

/// Starts the dead servers again if a survivor has an uncertain log tail. By design it waits for all voters.
fn revive_if_needed(run: &mut ClusterRun<'_>) {
    let dead = run.servers.dead(&run.sim);
    if !dead.is_empty() && run.monitor.has_uncertain_tail() {
        probe!("dead servers are revived");
        dead.into_iter().for_each(|node| run.sim.revive(node));
    }
}
