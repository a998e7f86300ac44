//! A mount changes files while an operator takes backups and runs `fsck`, under faults. In the disaster
//! `lost-metadata`, parts then move, all metadata servers are lost, and the operator restores the last backup into any
//! number of groups, often after trying an older one. With a metalogger, it restores the archive instead.
//!
//! A restore breaks the guarantees that the usual oracles check, so this workload has its own:
//!
//! | oracle | property |
//! |---|---|
//! | `restored` | The restored cluster has the files of one instant of the backup, with their bytes. |
//! | `held` | Exactly the newest backups are held, and nothing is left after their release. |
//! | `new-ids` | No slice, inode or session ID is issued twice. |
//! | `old-mount` | A mount from before the restore changes nothing. |
//! | `fsck` | It reports no fault that does not exist, and is clean after repair. |

mod archive;
mod files;
mod ids;
mod operator;
pub(super) mod recover;

use super::{Selected, Workload};
use crate::ClusterRun;
use crate::chunks::{self, Depth};
use crate::files::DataConfig;
use crate::servers::{self, CLUSTER};
use files::{Files, Tree};
use mooseng_client::mount::MountConfig;
use mooseng_core::env::Env;
use mooseng_core::id::{GroupId, SliceId};
use mooseng_core::random::{self, Rng};
use mooseng_core::time::Instant;

use mooseng_meta_server::{self as server, FirstVoter, Sources};
use mooseng_meta_state::backup::regroup::{GroupCopy, Regrouped, regroup};
use mooseng_meta_state::{SliceState, State, check};
use mooseng_sim_machine::{Fault, NodeId};
use mooseng_sim_oracle::Promise;
use mooseng_sim_oracle::data::stored_id;
use mooseng_sim_plan::{Disaster, NodeName, RestoreSource, Topology};
use mooseng_storage::{Identity, generation};
pub(super) use operator::check_one_instant;
use operator::{Operator, Saved};
use rand_chacha::ChaCha8Rng;
use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

const PROMISE: Promise = Promise(14);
/// The servers have found each other by then.
const FIRST_MOUNT_AT: Duration = Duration::from_millis(1_500);
/// The erasure-coded file needs this many chunk servers.
const CHUNK_SERVERS_MIN: usize = 3;
const IMAGE_IDLE_MAX: Duration = Duration::from_secs(1);
/// Max time for the cluster to reach a state that it must reach, and the polling interval.
const WAIT_MAX: Duration = Duration::from_secs(40);
const WAIT_STEP: Duration = Duration::from_millis(500);

/// The oracle that has failed, and why.
type Failure = (&'static str, String);

/// What the operator restores, and the trees that it may show.
struct Attempt {
    copies: Vec<GroupCopy>,
    trees: Vec<Tree>,
    /// Otherwise each file may be from another of those trees.
    is_one_instant: bool,
}

struct Backups {
    rng: ChaCha8Rng,
    /// Runs the mounts and the operator's programs.
    client: NodeId,
    operator: Arc<Operator>,
    /// The nodes of the first metadata servers, and of those after a restore. Hosts restore in place.
    old: RangeInclusive<u32>,
    new: RangeInclusive<u32>,
    first_mount: Option<Arc<Files>>,
    /// The backups that can be restored in the end, oldest first.
    saved: Vec<Saved>,
}

pub(super) fn select(run: &mut ClusterRun<'_>) -> Selected {
    if !run.plan.workloads.backups {
        return None;
    }
    let backups = Backups::new(run);
    run.servers.configure(|config| {
        config.maintenance.image_idle_max = IMAGE_IDLE_MAX;
        // A new server must not join the old group.
        if !backups.old.contains(&(config.server.0 as u32)) {
            config.join = Some(backups.new.clone().map(servers::address).collect());
        }
    });
    Some(Box::new(backups))
}

impl Workload for Backups {
    fn set_up(&mut self, run: &mut ClusterRun<'_>) {
        run.run_until(Instant::ZERO + FIRST_MOUNT_AT);
        self.first_mount = self.script(run, |run| run.mount(run.old_group(), 0));
    }

    fn start(&mut self, run: &mut ClusterRun<'_>) {
        run.sim.spawn(self.client, "writer", self.first_mount().keep_changing());
        run.sim.spawn(self.client, "backups", self.operator.clone().take_backups(self.old.clone()));
        run.sim.spawn(self.client, "fsck", self.operator.clone().keep_checking(self.old.clone()));
        if run.plan.topology.groups > 1 {
            run.sim.spawn(self.client, "samples", self.operator.clone().sample_backups(self.old.clone()));
            run.sim.spawn(self.client, "renames", self.first_mount().keep_renaming());
            run.sim.spawn(
                self.client,
                "links",
                self.first_mount().keep_relinking(Duration::from_millis(100)),
            );
        }
    }

    fn finish(&mut self, run: &mut ClusterRun<'_>) {
        // A restored cluster does not know the hosts that have joined since its backup.
        let since = if run.plan.workloads.hosts { run.faults_end } else { Instant::ZERO };
        self.saved = self
            .script(run, |run| {
                run.eventually(|run| {
                    let operator = run.own.operator.clone();
                    let group = run.old_group();
                    run.finish("held", async move { operator.ensure_backup(group, since).await })
                })
            })
            .unwrap_or_default();
    }

    fn check(&mut self, run: &mut ClusterRun<'_>) {
        self.script(run, |run| {
            run.change_files(&run.own.first_mount())?;
            run.check_held()?;
            run.wait_for_repair(run.old_group())
        });
    }

    fn destroy(&mut self, run: &mut ClusterRun<'_>) {
        if run.plan.workloads.disaster == Disaster::LostMetadata {
            self.script(run, |run| run.lose_metadata());
        }
    }
}

impl Backups {
    fn new(run: &mut ClusterRun<'_>) -> Self {
        run.servers.watch(ids::oracle(run.record.clone()));
        let Topology { servers, spares, .. } = run.plan.topology;
        let last = servers + spares;
        let is_in_place = run.plan.workloads.hosts;
        Self {
            rng: random::stream(run.plan.seed, "backup", 0, 0),
            client: run.machines[0],
            operator: Arc::new(Operator::new(run)),
            old: if is_in_place { 1..=last } else { 1..=servers },
            new: if is_in_place { 1..=last } else { servers + 1..=last },
            first_mount: None,
            saved: Vec::new(),
        }
    }

    fn first_mount(&self) -> Arc<Files> {
        self.first_mount.clone().expect("the set-up has mounted")
    }

    /// Takes some of the operator's steps, and reports their failure.
    fn script<T>(
        &mut self,
        cluster: &mut ClusterRun<'_>,
        steps: impl FnOnce(&mut BackupRun<'_, '_>) -> Result<T, Failure>,
    ) -> Option<T> {
        let result = steps(&mut BackupRun { cluster, own: self });
        result.map_err(|(oracle, what)| cluster.record.fail(oracle, PROMISE, what)).ok()
    }
}

/// The workload during one of its turns.
struct BackupRun<'a, 'plan> {
    cluster: &'a mut ClusterRun<'plan>,
    own: &'a mut Backups,
}

impl BackupRun<'_, '_> {
    fn lose_metadata(&mut self) -> Result<(), Failure> {
        let old_mount = self.own.first_mount();
        let mut tried = Vec::from_iter(self.own.saved.last().cloned());
        if self.own.rng.chance(600_000) {
            tried.insert(0, self.own.rng.pick(&self.own.saved).clone());
        }
        self.move_parts()?;
        let has_archive = self.cluster.plan.workloads.metaloggers.restore != RestoreSource::Backup;
        let loggers = self.cluster.loggers.clone();
        let attempts = match &loggers {
            Some(loggers) if has_archive => self.stop_and_read_archive(loggers)?,
            _ => tried.iter().map(|saved| saved.attempt(&old_mount)).collect(),
        };
        let mut tree = Tree::new();
        for (round, Attempt { copies, trees, is_one_instant }) in (0..).zip(attempts) {
            self.restore(copies)?;
            let mount = self.mount(self.new_group(), round + 1)?;
            self.read_files(&mount, trees, is_one_instant)?;
            let stale = old_mount.clone();
            self.finish("old-mount", async move { stale.check_fenced().await })?;
            self.change_files(&mount)?;
            tree = mount.tree();
            if self.own.old != self.own.new && self.own.rng.chance(400_000) {
                self.eventually(Self::check_followed)?;
                self.revive_old_group();
            }
        }
        self.confirm(self.new_group())?;
        if let Some(loggers) = &loggers {
            loggers.check_archives(self.cluster);
            loggers.end_points(self.cluster);
        }
        self.check_collected()?;
        let mount = self.mount(self.new_group(), 9)?;
        self.read_files(&mount, vec![tree], true)
    }

    fn old_group(&self) -> RangeInclusive<u32> {
        self.own.old.clone()
    }

    fn new_group(&self) -> RangeInclusive<u32> {
        self.own.new.clone()
    }

    /// Runs a task on the client's node. It must succeed in time.
    fn finish<T: Send + 'static>(
        &mut self,
        oracle: &'static str,
        task: impl Future<Output = Result<T, String>> + Send + 'static,
    ) -> Result<T, Failure> {
        let result = self.cluster.run_task(self.own.client, WAIT_MAX, task);
        result.unwrap_or_else(|| Err("a call hangs".into())).map_err(|what| (oracle, what))
    }

    /// Repeats a check until it passes.
    fn eventually<T>(&mut self, check: impl Fn(&mut Self) -> Result<T, Failure>) -> Result<T, Failure> {
        let latest = self.cluster.sim.now() + WAIT_MAX.max(2 * self.scan_time());
        loop {
            match check(self) {
                Err(_) if self.cluster.sim.now() < latest && !self.cluster.has_failed() => {
                    self.cluster.run_for(WAIT_STEP)
                }
                result => return result,
            }
        }
    }

    /// The least time in which the plan's knobs let the leaders scan all inventories. Only a scan finds a missing or
    /// stray part, and it may have just passed that server.
    fn scan_time(&mut self) -> Duration {
        let plan = self.cluster.plan;
        let states = self.cluster.servers.copies(&mut self.cluster.sim);
        let slices =
            states.iter().map(|(.., state)| state.data.slices_from(None).count() as u32).max().unwrap_or(0);
        let data = &plan.knobs.data;
        let pages = slices.div_ceil(data.checked_slices_max.min(data.inventory_parts_max));
        Duration::from_millis(data.maintenance_pause_ms) * pages * plan.topology.chunk_servers
    }

    fn start(&self, servers: RangeInclusive<u32>) {
        for server in self.cluster.roster.metadata(servers) {
            self.cluster.inject(&Fault::Restart { node: server.node.to_string() });
        }
    }

    fn kill(&self, servers: RangeInclusive<u32>) {
        for node in servers.map(|number| NodeName::Server(number).to_string()) {
            self.cluster.inject(&Fault::Kill { node, restart_ms: None });
        }
    }

    fn mount(&mut self, group: RangeInclusive<u32>, number: u64) -> Result<Arc<Files>, Failure> {
        let mut session = self.cluster.servers.session_config(self.cluster.plan, 0);
        // The first mount will find the new group, too.
        session.servers = self.cluster.roster.addresses(*group.start()..);
        let data = DataConfig::new(self.cluster.plan, chunks::rack(self.cluster.plan, 1), &session.channel);
        let config = MountConfig { store: data.store, file: data.file, ..MountConfig::new(session) };
        let env = self.cluster.sim.env(self.own.client);
        let has_groups = self.cluster.plan.topology.groups > 1;
        self.finish("restored", Files::mount(env, self.cluster.monitor.clone(), config, number, has_groups))
            .map(Arc::new)
    }

    /// The state of the running server with the highest term that leads.
    fn leader(&mut self, group: GroupId) -> Option<State> {
        let copies = self
            .cluster
            .servers
            .copies(&mut self.cluster.sim)
            .into_iter()
            .filter(|((_, other), ..)| *other == group);
        let leaders =
            copies.filter(|(_, view, _)| view.leader.as_ref().map(|(id, _)| *id) == view.answer.replica);
        leaders.max_by_key(|(_, view, _)| view.answer.term).map(|(.., state)| state)
    }

    /// The states of the leaders, beginning with the root group's.
    fn states(&mut self) -> Result<Vec<State>, Failure> {
        let mut state = |group| {
            let state = self.leader(group).ok_or(("held", format!("{group} has no leader")))?;
            check(&state).map_err(|what| ("state", what))?;
            Ok(state)
        };
        state(GroupId::ROOT)?.layout.ready_groups().map(state).collect()
    }

    /// Changes files for a while, and gives the leader time to delete what it does not hold.
    fn change_files(&mut self, files: &Arc<Files>) -> Result<(), Failure> {
        let writer = files.clone();
        self.finish("restored", async move { writer.change_some(25).await })?;
        self.cluster.run_for(Duration::from_secs(1));
        Ok(())
    }

    /// No backup may run for ever, and the held slices must be those of the newest ones, or of restore points.
    fn check_held(&mut self) -> Result<(), Failure> {
        let needs = |backup: &State, slice| {
            matches!(backup.slice_state(slice), SliceState::Live | SliceState::Pending(_))
                && (!backup.data.is_held(slice) || backup.data.is_held_for_newest(&backup.backups, slice))
        };
        self.eventually(|run| {
            let states = run.states()?;
            if let Some(index) = states[0].backups.running() {
                return Err(("held", format!("the abandoned backup at index {index} still runs")));
            }
            let mut backups =
                run.own.operator.states_of_held_backups(&states[0]).map_err(|what| ("held", what))?;
            if let Some(loggers) = &run.cluster.loggers {
                backups.extend(loggers.states_of_points(&states[0]).map_err(|what| ("held", what))?);
            }
            for (slice, _) in states.iter().flat_map(|state| state.held_from(None)) {
                if !backups.iter().any(|backup| needs(backup, slice)) {
                    return Err(("held", format!("{slice} is held, but no backup needs it")));
                }
            }
            Ok(())
        })
    }

    /// Up to two chunk servers lose their parts in turn, so that all parts of some slices move.
    fn move_parts(&mut self) -> Result<(), Failure> {
        let mut names = self.cluster.chunk_servers.in_service();
        let losses_max = names.len().saturating_sub(CHUNK_SERVERS_MIN);
        self.own.rng.shuffle(&mut names);
        for node in names.into_iter().take(losses_max.min(*self.own.rng.pick(&[0, 1, 2, 2]))) {
            self.wait_for_repair(self.old_group())?;
            let (empty, die) =
                (Fault::Empty { node: node.clone(), restart_ms: Some(3_000) }, Fault::Die { node });
            let fault = if self.own.rng.chance(500_000) { empty } else { die };
            self.cluster.inject(&fault);
        }
        self.wait_for_repair(self.old_group())
    }

    fn wait_for_repair(&mut self, group: RangeInclusive<u32>) -> Result<(), Failure> {
        self.eventually(|run| {
            let (operator, group) = (run.own.operator.clone(), group.clone());
            run.finish("fsck", async move { operator.check_clean(group).await })
        })
    }

    /// All metadata servers stop. Servers with empty disks take their place.
    fn restore(&mut self, copies: Vec<GroupCopy>) -> Result<(), Failure> {
        self.kill(self.old_group());
        self.kill(self.new_group());
        self.cluster.record.fork_history();
        let members = self.cluster.roster.metadata(self.new_group());
        for server in &members {
            self.cluster.inject(&Fault::Empty { node: server.node.to_string(), restart_ms: None });
        }
        let first = members[0].clone();
        let node = self.cluster.sim.node(&first.node.to_string()).expect("the node was added");
        let sources = Sources { copies, ..Sources::default() };
        let new = self.regroup(node, sources).map_err(|what| ("restored", what))?;
        let voter =
            FirstVoter { identity: Identity { cluster: CLUSTER, server: first.id }, address: first.address };
        let restore = |env: Env| async move { server::restore(&env, &voter, new.states).await };
        let restored = self.cluster.sim.run_process(node, WAIT_MAX, restore).expect("the restore finishes");
        restored.map_err(|error| ("restored", error.to_string()))?;
        self.start(self.new_group());
        self.eventually(|run| {
            let copies = run.cluster.servers.copies(&mut run.cluster.sim);
            let roots = copies.iter().filter(|((_, group), ..)| *group == GroupId::ROOT).count();
            let mut seen = copies.iter().map(|(_, view, _)| &view.answer.members);
            let has_joined =
                roots == members.len() && seen.all(|seen| seen.voters().len() >= 3 && !seen.is_joint());
            has_joined.then_some(()).ok_or(("restored", "new metadata servers do not join".to_owned()))
        })
    }

    /// Builds a random number of groups, by the clock of a stopped server.
    fn regroup(&mut self, node: NodeId, sources: Sources) -> Result<Regrouped, String> {
        let now = self.cluster.sim.run_process(node, WAIT_MAX, |env: Env| async move { env.clock().wall() });
        let groups = *self.own.rng.pick(&[None, Some(1), Some(2), Some(3), Some(5)]);
        regroup(sources.copies, groups, now.expect("the node runs"))
    }

    fn confirm(&mut self, group: RangeInclusive<u32>) -> Result<(), Failure> {
        self.eventually(|run| {
            let operator = run.own.operator.clone();
            let group = group.clone();
            run.finish("restored", async move { operator.confirm(group).await })
        })
    }

    /// Reads all files. They must equal one of these trees, together or each by itself.
    fn read_files(&mut self, files: &Arc<Files>, trees: Vec<Tree>, together: bool) -> Result<(), Failure> {
        self.wait_for_repair(self.new_group()).map_err(|(_, what)| ("restored", what))?;
        let reader = files.clone();
        self.finish("restored", async move {
            if together { reader.adopt_one_of(&trees).await } else { reader.adopt_mixture(&trees, &[]).await }
        })
    }

    /// A chunk server obeys the old group until it has heard from the new one.
    fn check_followed(&mut self) -> Result<(), Failure> {
        let current = self.states()?[0].backups.generation();
        let sim = &mut self.cluster.sim;
        for name in self.cluster.chunk_servers.in_service() {
            let Some(node) = sim.node(&name).filter(|node| sim.is_up(*node)) else { continue };
            let env = sim.env(node);
            if sim.run(node, WAIT_MAX, async move { generation::read(&env).await }) != Some(Ok(current)) {
                return Err(("restored", format!("{name} does not follow the restored cluster")));
            }
        }
        Ok(())
    }

    /// The old group returns while the new one is down, and the operator releases the backup's data on it.
    fn revive_old_group(&mut self) {
        self.kill(self.new_group());
        self.start(self.old_group());
        let operator = self.own.operator.clone();
        let group = self.old_group();
        self.cluster.run_task(self.own.client, WAIT_MAX, async move { operator.release(group).await });
        self.cluster.run_for(Duration::from_secs(20));
        self.start(self.new_group());
        self.cluster.run_for(Duration::from_secs(2));
        self.kill(self.old_group());
    }

    /// After the release, the chunk servers must keep only the slices of files.
    fn check_collected(&mut self) -> Result<(), Failure> {
        let operator = self.own.operator.clone();
        let group = self.new_group();
        self.finish("held", async move { operator.release(group).await })?;
        self.eventually(|run| {
            let states = run.states()?;
            let extents = states.iter().flat_map(State::extents);
            let needed: BTreeSet<SliceId> =
                extents.map(|(_, extent)| stored_id(&states, extent.slice)).collect();
            let mut objects = run.cluster.chunk_servers.bucket.iter().flat_map(|bucket| bucket.slices());
            if let Some(slice) = objects.find(|slice| !needed.contains(slice)) {
                return Err(("held", format!("the bucket keeps {slice}, which no file needs")));
            }
            for server in
                run.cluster.chunk_servers.inspect(&mut run.cluster.sim, run.own.client, Depth::Inventory)
            {
                if let Some((part, _)) = server.parts.iter().find(|(part, _)| !needed.contains(&part.slice)) {
                    return Err(("held", format!("{} keeps {part}, which no file needs", server.node)));
                }
            }
            Ok(())
        })
    }
}
