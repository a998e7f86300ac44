//! The disaster `lost-quorum`. Two of three metadata servers are lost, and the operator starts a new group from the
//! third. Later the two return with their old disks.
//!
//! The oracle `recovered` requires all changes that the survivor has logged, and that the old group stops serving.

use super::files::{Files, Tree};
use super::{BackupRun, Backups, Failure, WAIT_MAX};
use crate::ClusterRun;
use crate::servers::{self, GROUP};
use crate::workloads::{Selected, Workload};
use mooseng_core::env::Env;
use mooseng_core::random::Rng;
use mooseng_meta_server::Survivor;
use mooseng_sim_machine::Fault;
use mooseng_sim_plan::{Disaster, NodeName};
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

const OLD: RangeInclusive<u32> = 1..=3;
const LOST: RangeInclusive<u32> = 1..=2;
const SURVIVOR: u32 = 3;
/// The survivor, and the servers that may join it.
const RECOVERED: RangeInclusive<u32> = 3..=5;

/// It uses the mount and the oracles of backups, but takes none.
struct Recovery(Backups);

pub(crate) fn select(run: &mut ClusterRun<'_>) -> Selected {
    (run.plan.workloads.disaster == Disaster::LostQuorum).then(|| Box::new(Recovery(Backups::new(run))) as _)
}

impl Workload for Recovery {
    fn set_up(&mut self, run: &mut ClusterRun<'_>) {
        self.0.set_up(run);
    }

    /// It precedes healing, so that it meets the machine's random faults.
    fn operate(&mut self, run: &mut ClusterRun<'_>) {
        self.0.script(run, |run| run.lose_quorum());
    }
}

impl BackupRun<'_, '_> {
    fn lose_quorum(&mut self) -> Result<(), Failure> {
        let old_mount = self.own.first_mount();
        self.change_files(&old_mount)?;
        let logged = self.lose_majority(&old_mount)?;
        self.cluster.record.fork_history();
        let generation = self.recover()?;
        let joining = *self.own.rng.pick(&[SURVIVOR, *RECOVERED.end()]);
        self.start(SURVIVOR..=joining);
        let mount = self.mount(RECOVERED, 1)?;
        self.read_recovered(&mount, logged)?;
        self.finish("old-mount", async move { old_mount.check_fenced().await })?;
        self.change_files(&mount)?;
        self.start(LOST);
        self.change_files(&mount)?;
        self.eventually(|run| {
            let copies = run.cluster.servers.copies(&mut run.cluster.sim);
            let joined = copies.iter().filter(|(_, _, state)| state.generation() == generation).count();
            let what = "the old group still serves, or its servers do not join the new one";
            (joined == joining as usize).then_some(()).ok_or(("recovered", what.to_owned()))
        })?;
        let fresh = self.mount(OLD, 2)?;
        self.read_recovered(&fresh, mount.tree())
    }

    /// Stops all metadata servers. Returns the files as of the end of the survivor's log.
    fn lose_majority(&mut self, files: &Arc<Files>) -> Result<Tree, Failure> {
        let logged = if self.own.rng.chance(500_000) {
            // The survivor misses the last changes and moves.
            self.kill(SURVIVOR..=SURVIVOR);
            let logged = files.tree();
            self.move_parts()?;
            self.change_files(files)?;
            logged
        } else {
            // Every quorum includes the survivor. It has no time to learn that the last entries are committed.
            self.kill(1..=1);
            let writer = files.clone();
            self.finish("recovered", async move { writer.change_some(10).await })?;
            files.tree()
        };
        OLD.for_each(|number| self.power_off(number));
        Ok(logged)
    }

    fn power_off(&self, server: u32) {
        self.cluster.inject(&Fault::Crash { node: NodeName::Server(server).to_string(), restart_ms: None });
    }

    /// The power may fail during a first attempt. Returns the new generation.
    fn recover(&mut self) -> Result<u64, Failure> {
        let node =
            self.cluster.sim.node(&NodeName::Server(SURVIVOR).to_string()).expect("the node was added");
        let journal = servers::server_config(self.cluster.plan, SURVIVOR).journal;
        let recover = |env: Env| {
            let journal = journal.clone();
            async move {
                Survivor::read(&env, GROUP, journal).await?.recover(&env, servers::address(SURVIVOR)).await
            }
        };
        if self.own.rng.chance(500_000) {
            self.cluster.sim.run_process(node, Duration::from_micros(self.own.rng.below(20_000)), recover);
            self.power_off(SURVIVOR);
        }
        self.cluster.run_for(Duration::from_secs(1));
        let recovered = self.cluster.sim.run_process(node, WAIT_MAX, recover).expect("the recovery finishes");
        recovered.map_err(|error| ("recovered", error.to_string()))
    }

    fn read_recovered(&mut self, files: &Arc<Files>, expected: Tree) -> Result<(), Failure> {
        self.wait_for_repair(1..=*RECOVERED.end()).map_err(|(_, what)| ("recovered", what))?;
        let reader = files.clone();
        self.finish("recovered", async move { reader.adopt_one_of(&[expected]).await })
    }
}
