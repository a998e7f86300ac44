//! The scenario `recover`. Two of three metadata servers are lost, and the operator starts a new group from the third.
//! Later the two return with their old disks.
//!
//! The oracle `recovered` requires all changes that the survivor has logged, and that the old group stops serving.

use super::files::{Files, Tree};
use super::{BackupRun, Failure, OLD, WAIT_MAX};
use crate::cluster::servers::{self, GROUP};
use crate::machine::Fault;
use crate::plan::NodeName;
use mooseng_core::env::Env;
use mooseng_core::random::Rng;
use mooseng_meta::server::Survivor;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

const LOST: RangeInclusive<u32> = 1..=2;
const SURVIVOR: u32 = 3;
/// The survivor, and the servers that may join it.
const RECOVERED: RangeInclusive<u32> = 3..=5;

impl BackupRun<'_> {
    pub(super) fn execute_recovery(&mut self) -> Result<(), Failure> {
        self.servers.install_with(&mut self.sim, |config| config.tap.on_apply = Some(self.on_apply.clone()));
        self.start(OLD);
        self.chunk_servers.boot(&mut self.sim, self.compactors.as_ref());
        self.sim.run_for(Duration::from_millis(1_500));
        let old_mount = self.mount(OLD, 0)?;
        self.change_files(&old_mount)?;
        let logged = self.lose_majority(&old_mount)?;
        let generation = self.recover()?;
        let joining = *self.rng.pick(&[SURVIVOR, *RECOVERED.end()]);
        self.start(SURVIVOR..=joining);
        let mount = self.mount(RECOVERED, 1)?;
        self.read_recovered(&mount, logged)?;
        self.finish("old-mount", async move { old_mount.check_fenced().await })?;
        self.change_files(&mount)?;
        self.start(LOST);
        self.change_files(&mount)?;
        self.eventually(|run| {
            let copies = run.servers.copies(&mut run.sim);
            let joined = copies.iter().filter(|(_, _, state)| state.generation() == generation).count();
            let what = "the old group still serves, or its servers do not join the new one";
            (joined == joining as usize).then_some(()).ok_or(("recovered", what.to_owned()))
        })?;
        let fresh = self.mount(OLD, 2)?;
        self.read_recovered(&fresh, mount.tree())
    }

    /// Stops all metadata servers. Returns the files as of the end of the survivor's log.
    fn lose_majority(&mut self, files: &Arc<Files>) -> Result<Tree, Failure> {
        let logged = if self.rng.chance(500_000) {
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
        self.fault(&Fault::Crash { node: NodeName::Server(server).to_string(), restart_ms: None });
    }

    /// The power may fail during a first attempt. Returns the new generation.
    fn recover(&mut self) -> Result<u64, Failure> {
        let node = self.sim.node(&NodeName::Server(SURVIVOR).to_string()).expect("the node was added");
        let journal = servers::server_config(self.plan, SURVIVOR).journal;
        let recover = |env: Env| {
            let journal = journal.clone();
            async move {
                Survivor::read(&env, GROUP, journal).await?.recover(&env, servers::address(SURVIVOR)).await
            }
        };
        if self.rng.chance(500_000) {
            self.sim.run_process(node, Duration::from_micros(self.rng.below(20_000)), recover);
            self.power_off(SURVIVOR);
        }
        self.sim.run_for(Duration::from_secs(1));
        let recovered = self.sim.run_process(node, WAIT_MAX, recover).expect("the recovery finishes");
        self.servers.install_with(&mut self.sim, |config| config.tap.on_apply = Some(self.on_apply.clone()));
        recovered.map_err(|error| ("recovered", error.to_string()))
    }

    fn read_recovered(&mut self, files: &Arc<Files>, expected: Tree) -> Result<(), Failure> {
        self.wait_for_repair(1..=*RECOVERED.end()).map_err(|(_, what)| ("recovered", what))?;
        let reader = files.clone();
        self.finish("recovered", async move { reader.adopt_one_of(&[expected]).await })
    }
}
