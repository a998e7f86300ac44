//! The workloads: everything that a run does to its cluster, apart from the plan's faults. The runner knows only the
//! trait [`Workload`] and the list [`ALL`].

mod attackers;
mod backup;
mod borders;
pub(crate) mod bucket;
pub(crate) mod drains;
mod exports;
mod fixed_servers;
mod fsck;
mod health;
mod history;
mod hosts;
pub(crate) mod layout;
pub(crate) mod metalogger;
mod objects;
mod old_names;
mod racks;
pub(crate) mod regions;
mod rot;
pub(crate) mod slot_moves;
pub(crate) mod spares;
mod steps;
mod streams;
pub(crate) mod tiers;
mod tolerance;
mod trees;
pub(crate) mod upgrades;

use crate::ClusterRun;
use mooseng_core::env::Env;
use std::sync::Arc;

/// Clients, an operator or an attacker, with the checks of their results.
///
/// The methods are the phases of a run, in order. All workloads complete a phase before any begins the next one. A
/// workload reports violations to `run.record`, and the first one ends the run.
pub(super) trait Workload {
    /// Starts servers, and creates the files that the workload needs.
    fn set_up(&mut self, _run: &mut ClusterRun<'_>) {}

    /// The program that client machine `_machine` (from 0) starts whenever it boots.
    fn program(&self, _run: &ClusterRun<'_>, _machine: usize) -> Option<Program> {
        None
    }

    /// Spawns the tasks that work under faults.
    fn start(&mut self, _run: &mut ClusterRun<'_>) {}

    /// Takes an operator's steps, one after another. The faults do not end before this returns.
    fn operate(&mut self, _run: &mut ClusterRun<'_>) {}

    /// The faults have just ended. Resumes the work that they have interrupted.
    fn heal(&mut self, _run: &mut ClusterRun<'_>) {}

    /// Waits until the workload's work is complete.
    fn finish(&mut self, _run: &mut ClusterRun<'_>) {}

    /// Checks the cluster at rest, and leaves it usable.
    fn check(&mut self, _run: &mut ClusterRun<'_>) {}

    /// Runs the checks that destroy servers or data.
    fn destroy(&mut self, _run: &mut ClusterRun<'_>) {}
}

/// Spawns tasks in a client's process.
pub(super) type Program = Arc<dyn Fn(&Env) + Send + Sync>;

/// A workload, if the plan asks for it.
type Selected = Option<Box<dyn Workload>>;

/// In each phase, the workloads take their turns in this order.
pub(super) const ALL: &[fn(&mut ClusterRun<'_>) -> Selected] = &[
    // It installs a build before servers start.
    upgrades::select,
    fixed_servers::select,
    hosts::select,
    regions::select,
    // Members and slots come to rest before the clients' results are checked.
    spares::select,
    layout::select,
    slot_moves::select,
    // Its restore points are released before anybody expects their data to go.
    metalogger::select,
    // Its class and keys exist before the first write, and its rewrites end before the workers stop.
    tiers::select,
    bucket::select,
    steps::select,
    exports::select,
    trees::select,
    objects::select,
    streams::select,
    backup::select,
    backup::recover::select,
    // It reads the snapshots that have survived those disasters.
    history::select,
    old_names::select,
    attackers::select,
    drains::select,
    borders::select,
    racks::select,
    fsck::select,
    metalogger::feed::select,
    metalogger::hooks::select,
    metalogger::audit::select,
    tolerance::select,
    health::select,
    rot::select,
];
