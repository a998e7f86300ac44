//! The disaster `lost-quorum`. All three metadata servers stop amid transactions and slot moves, and the operator starts
//! new groups on the third. Later the others return with their old disks.
//!
//! Either the third has all changes, or it lags. Then each group is in one of three conditions: the second server has
//! a current copy, only the lagging copy is left, or only a backup.
//!
//! The oracle `recovered` requires one tree, all files of the current copies, an earlier version of each other file,
//! and that the old groups stop serving, even while the new ones are down.

use super::files::{Files, Tree};
use super::operator::check_regrouped;
use super::{BackupRun, Backups, Failure, WAIT_MAX};
use crate::ClusterRun;
use crate::servers::{self, CLUSTER};
use crate::workloads::{Selected, Workload};
use mooseng_core::env::Env;
use mooseng_core::id::{GroupId, SLOTS, ServerId, Slot};
use mooseng_core::namespace::FileKind;
use mooseng_core::random::Rng;
use mooseng_core::time::Instant;
use mooseng_meta_server::{FirstVoter, Sources, Survivor};
use mooseng_meta_state::{MoveOutcome, SlotSet, State};
use mooseng_sim_machine::{Fault, NodeId, lock};
use mooseng_sim_plan::{Disaster, NodeName};
use mooseng_storage::Identity;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

const OLD: RangeInclusive<u32> = 1..=3;
const LOST: RangeInclusive<u32> = 1..=2;
const SURVIVOR: u32 = 3;
/// The survivor, and the servers that may join it.
const RECOVERED: RangeInclusive<u32> = 3..=5;

/// It uses the mount and the oracles of backups.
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

/// What the operator has after the disaster, and what it must yield.
struct Remains {
    /// The files from other hosts.
    files: Sources,
    /// The groups of which the survivor has no copy.
    gone: Vec<GroupId>,
    /// The copies that have all changes, unless the survivor has them itself.
    current: Option<Vec<State>>,
    /// The model since the oldest copy.
    history: Vec<Tree>,
}

impl Remains {
    fn current_slots(&self) -> SlotSet {
        match &self.current {
            Some(states) => states.iter().flat_map(State::owned_slots).collect(),
            None => (0..SLOTS).filter_map(Slot::new).collect(),
        }
    }
}

fn failed(what: impl ToString) -> Failure {
    ("recovered", what.to_string())
}

/// A current copy keeps its inodes, and its names of files that exist. A transaction may still remove either.
fn check_kept(copy: &State, tree: &State) -> Result<(), String> {
    for attr in copy.namespace.attrs().filter(|attr| attr.links > 0 && !copy.is_locked(attr.inode)) {
        if tree.attr(attr.inode).is_none_or(|kept| kept.links == 0 || kept.size != attr.size) {
            return Err(format!("{:?} of a current group is lost or outdated", attr.inode));
        }
    }
    for name @ (directory, _, inode) in copy.namespace.names() {
        let is_file = tree.attr(inode).is_some_and(|attr| attr.kind != FileKind::Directory);
        if is_file && !copy.is_locked(directory) && !tree.namespace.names().any(|kept| kept == name) {
            return Err(format!("{inode:?} has lost its name in {directory:?} of a current group"));
        }
    }
    Ok(())
}

impl BackupRun<'_, '_> {
    fn lose_quorum(&mut self) -> Result<(), Failure> {
        let old_mount = self.own.first_mount();
        let links = old_mount.clone().keep_relinking(Duration::from_millis(20));
        self.cluster.sim.spawn(self.own.client, "links", links);
        self.change_files(&old_mount)?;
        let remains = match self.own.rng.chance(600_000) {
            true => self.stop_with_lagging_survivor(&old_mount)?,
            false => self.stop_with_current_survivor(&old_mount)?,
        };
        if self.own.rng.chance(500_000) {
            let until_power_fails = Duration::from_micros(self.own.rng.below(40_000));
            self.recover(&remains, until_power_fails)?;
            self.power_off(SURVIVOR);
        }
        self.cluster.run_for(Duration::from_secs(1));
        let generation = self.recover(&remains, WAIT_MAX)?.ok_or_else(|| failed("the recovery hangs"))?;
        // The first start replaces the journal.
        self.start(SURVIVOR..=SURVIVOR);
        self.cluster.run_for(Duration::from_micros(self.own.rng.below(40_000)));
        self.power_off(SURVIVOR);
        let joining = *self.own.rng.pick(&[SURVIVOR, *RECOVERED.end()]);
        self.start(SURVIVOR..=joining);
        let mount = self.mount(RECOVERED, 1)?;
        self.wait_for_repair(RECOVERED).map_err(|(_, what)| failed(what))?;
        let reader = mount.clone();
        let current = old_mount.files_within(&remains.current_slots());
        self.finish("recovered", async move { reader.adopt_mixture(&remains.history, &current).await })?;
        let stale = old_mount.clone();
        self.finish("old-mount", async move { stale.check_fenced().await })?;
        self.confirm(RECOVERED)?;
        self.change_files(&mount)?;
        if self.own.rng.chance(500_000) {
            self.start_old_voters_alone(old_mount)?;
            self.start(SURVIVOR..=joining);
        } else {
            self.start(LOST);
        }
        self.change_files(&mount)?;
        self.eventually(|run| run.check_joined(generation, joining))?;
        let fresh = self.mount(OLD, 2)?;
        self.wait_for_repair(1..=joining).map_err(|(_, what)| failed(what))?;
        self.finish("recovered", async move { fresh.adopt_one_of(&[mount.tree()]).await })
    }

    /// The old majority returns while the new servers are down. It must not lead, and an old mount must not wait.
    fn start_old_voters_alone(&mut self, old_mount: Arc<Files>) -> Result<(), Failure> {
        self.eventually(Self::check_followed)?;
        self.kill(RECOVERED);
        self.finish("old-mount", async move { old_mount.check_fenced().await })?;
        self.start(LOST);
        self.cluster.run_for(Duration::from_secs(10));
        match self.leader(GroupId::ROOT) {
            Some(_) => Err(failed("the old voters form a quorum, although the chunk servers have left them")),
            None => Ok(()),
        }
    }

    /// Every quorum includes the survivor. It has no time to learn that the last entries are committed.
    fn stop_with_current_survivor(&mut self, files: &Arc<Files>) -> Result<Remains, Failure> {
        self.kill(1..=1);
        let writer = files.clone();
        self.finish("recovered", async move { writer.change_some(10).await })?;
        self.stop_all();
        Ok(Remains {
            files: Sources::default(),
            gone: Vec::new(),
            current: None,
            history: vec![files.tree()],
        })
    }

    /// The survivor misses the last changes and moves. Every later quorum includes the second server.
    fn stop_with_lagging_survivor(&mut self, files: &Arc<Files>) -> Result<Remains, Failure> {
        let backups = self.eventually(|run| {
            let operator = run.own.operator.clone();
            run.finish("held", async move { operator.ensure_backup(OLD, Instant::ZERO).await })
        })?;
        self.change_files(files)?;
        self.kill(SURVIVOR..=SURVIVOR);

        self.move_parts()?;
        self.change_files(files)?;
        self.stop_all();
        let mut sources = self.read_server(2)?;
        let mut gone = Vec::new();
        sources.copies.retain(|copy| {
            let condition = self.own.rng.below(6);
            gone.extend((condition == 0).then_some(copy.state.layout.group()));
            condition >= 3
        });
        let current = Some(sources.copies.iter().map(|copy| copy.state.clone()).collect());
        backups[0].add_to(&mut sources);
        let oldest = backups[0].began;
        Ok(Remains {
            files: sources,
            gone,
            current,
            history: files.trees_between(oldest, self.cluster.sim.now()),
        })
    }

    /// Often waits until a slot has no owner, or only the coordinator has applied a transaction.
    fn stop_all(&mut self) {
        let awaited = self.own.rng.below(3);
        let is_due = |state: &State| match awaited {
            0 => state
                .moves
                .departure(&state.layout)
                .is_some_and(|one| matches!(one.outcome, MoveOutcome::Released { .. })),
            1 => state.transactions.commit_records().next().is_some(),
            _ => true,
        };
        let ClusterRun { sim, record, .. } = &mut *self.cluster;
        sim.run_while(sim.now() + Duration::from_secs(3), || !lock(&record.states).values().any(is_due));
        OLD.for_each(|number| self.power_off(number));
        self.cluster.record.fork_history();
    }

    fn node(&self, server: u32) -> NodeId {
        self.cluster.sim.node(&NodeName::Server(server).to_string()).expect("the node was added")
    }

    fn power_off(&self, server: u32) {
        self.cluster.inject(&Fault::Crash { node: NodeName::Server(server).to_string(), restart_ms: None });
    }

    fn read_server(&mut self, server: u32) -> Result<Sources, Failure> {
        let journal = servers::server_config(self.cluster.plan, server).journal;
        let read = |env: Env| async move { Survivor::read(&env, &journal).await };
        let node = self.node(server);
        let survivor =
            self.cluster.sim.run_process(node, WAIT_MAX, read).expect("reading ends").map_err(failed)?;
        let mut sources = Sources::default();
        sources.add("server", &survivor.info(), survivor.states).map_err(failed)?;
        Ok(sources)
    }

    /// Returns the new generation, unless writing it takes longer than `time_max`.
    fn recover(&mut self, remains: &Remains, time_max: Duration) -> Result<Option<u64>, Failure> {
        let mut sources = self.read_server(SURVIVOR)?;
        sources.copies.retain(|copy| {
            copy.state.backups.generation() > 0 || !remains.gone.contains(&copy.state.layout.group())
        });
        sources.copies.extend(remains.files.copies.iter().cloned());
        let node = self.node(SURVIVOR);
        let new = self.regroup(node, sources).map_err(failed)?;
        let tree = check_regrouped(&new, remains.current.is_none()).map_err(failed)?;
        remains.current.iter().flatten().try_for_each(|copy| check_kept(copy, &tree)).map_err(failed)?;
        let generation = new.states[0].backups.generation();
        let identity = Identity { cluster: CLUSTER, server: ServerId(SURVIVOR.into()) };
        let voter = FirstVoter { identity, address: servers::address(SURVIVOR) };
        let write =
            |env: Env| async move { voter.replace_groups(&env, new.states).await.map(|()| generation) };
        self.cluster.sim.run_process(node, time_max, write).transpose().map_err(failed)
    }

    /// Also restarts the servers that have discarded their replicas.
    fn check_joined(&mut self, generation: u64, servers: u32) -> Result<(), Failure> {
        for server in LOST.filter(|server| !self.cluster.sim.is_up(self.node(*server))) {
            self.start(server..=server);
        }
        let copies = self.cluster.servers.copies(&mut self.cluster.sim);
        let roots = copies.iter().filter(|((_, group), ..)| *group == GroupId::ROOT).count();
        if roots != servers as usize
            || copies.iter().any(|(.., state)| state.backups.generation() != generation)
        {
            return Err(failed("the old groups still serve, or their servers do not join the new ones"));
        }
        Ok(())
    }
}
