//! The scenario `backup`. A mount changes files while an operator takes backups and runs `fsck`, under faults. Then
//! parts move, all metadata servers are lost, and the operator restores the last backup.
//!
//! A restore breaks the guarantees that the usual oracles check, so this runner has its own:
//!
//! | oracle | property |
//! |---|---|
//! | `restored` | The restored cluster has the files of one instant of the backup, with their bytes. |
//! | `held` | Only the slices of the newest backup are held, and nothing is left after its release. |
//! | `new-ids` | No slice, inode or session ID is issued twice. |
//! | `old-mount` | A mount from before the restore changes nothing. |
//! | `fsck` | It reports no fault that does not exist, and is clean after repair. |

mod files;
mod ids;
mod operator;
mod recover;

use super::chunks::{self, ChunkServers, Depth};
use super::compactors::Compactors;
use super::files::DataConfig;
use super::record::RunRecord;
use super::schedule::{Due, FaultSchedule, Roles};
use super::servers::{self, CLUSTER, GROUP, MetaServers};
use crate::machine::{Fault, NodeId, Sim};
use crate::oracle::{Judge, Promise, RunSettings, Violation};
use crate::plan::{NodeName, Plan};
use crate::run::{Report, RunOptions, RunTrace, shortened};
use crate::trace::TraceRecorder;
use crate::{lock, panic};
use files::{Files, Tree};
use mooseng_client::mount::MountConfig;
use mooseng_core::env::Env;
use mooseng_core::id::{GroupId, ServerId, SliceId};
use mooseng_core::random::{self, Rng};
use mooseng_core::time::{Instant, WallTime};
use mooseng_meta::backup::file;
use mooseng_meta::server::{self, NewGroupConfig};
use mooseng_meta::state::{SliceState, State, check};
use operator::{Operator, Saved};
use rand_chacha::ChaCha8Rng;
use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use std::sync::{Arc, Mutex};
use std::time::Duration;

pub(crate) const SCENARIO: &str = "backup";
pub(crate) const RECOVER: &str = "recover";

/// The first metadata servers, and those after the restore.
const OLD: RangeInclusive<u32> = 1..=3;
const NEW: RangeInclusive<u32> = 4..=6;
const IMAGE_IDLE_MAX: Duration = Duration::from_secs(1);
/// Max time for the cluster to reach a state that it must reach, and the polling interval.
const WAIT_MAX: Duration = Duration::from_secs(40);
const WAIT_STEP: Duration = Duration::from_millis(500);

/// The oracle that has failed, and why.
type Failure = (&'static str, String);
/// The first failure that a task has found.
type Verdict = Arc<Mutex<Option<Failure>>>;

pub(crate) fn run(plan: &Plan, schedule: u64, options: &RunOptions) -> Report {
    let mut run = BackupRun::new(plan, schedule, options);
    let result = panic::catch(|| if plan.story == RECOVER { run.execute_recovery() } else { run.execute() });
    let at = run.sim.now();
    let failure = match result {
        Ok(result) => lock(&run.verdict).take().or(result.err()).map(|(oracle, what)| Violation {
            oracle,
            promise: Promise(14),
            at,
            ..Violation::panic(what)
        }),
        Err(message) => Some(Violation { at, ..Violation::panic(message) }),
    };
    let report = run.report(failure.map(shortened), options);
    let _ = panic::catch(|| drop(run));
    report
}

struct BackupRun<'a> {
    plan: &'a Plan,
    sim: Sim,
    rng: ChaCha8Rng,
    servers: MetaServers,
    chunk_servers: ChunkServers,
    compactors: Option<Arc<Compactors>>,
    /// Runs the mounts and the operator's programs.
    client: NodeId,
    operator: Arc<Operator>,
    verdict: Verdict,
    on_apply: mooseng_meta::files::ApplyHook,
    operations: u64,
}

impl<'a> BackupRun<'a> {
    fn new(plan: &'a Plan, schedule: u64, options: &RunOptions) -> Self {
        let mut sim = Sim::with_schedule(plan.seed, schedule, plan.machine.clone());
        if options.trace {
            sim.record();
        }
        let servers = MetaServers::add(&mut sim, plan);
        servers.format(&mut sim, plan);
        let chunk_servers = ChunkServers::add(&mut sim, plan, &servers.addresses());
        let client = sim.add_node(&NodeName::Client(1).to_string(), servers::node_config());
        sim.boot_idle(client);
        drop(sim.take_stats());
        let session = servers.session_config(plan, usize::MAX);
        let (data, channel) = (DataConfig::new(plan, String::new(), &session.channel), session.channel);
        let record = Arc::new(RunRecord::new(sim.control().clone(), Judge::new(&RunSettings::of(plan))));
        let compactors = Compactors::new(plan, (session, data), &record);
        let verdict = Verdict::default();
        let operator =
            Arc::new(Operator::new(sim.env(client), sim.control().clone(), channel, verdict.clone()));
        let (rng, on_apply) = (random::stream(plan.seed, SCENARIO, 0, 0), ids::oracle(verdict.clone()));
        Self {
            plan,
            sim,
            rng,
            servers,
            chunk_servers,
            compactors,
            client,
            operator,
            verdict,
            on_apply,
            operations: 0,
        }
    }

    fn execute(&mut self) -> Result<(), Failure> {
        self.install_servers();
        self.start(OLD);
        self.chunk_servers.boot(&mut self.sim, self.compactors.as_ref());
        self.sim.run_for(Duration::from_millis(1_500));
        let old_mount = self.mount(OLD, 0)?;
        let saved = self.take_backups(&old_mount)?;
        self.change_files(&old_mount)?;
        let candidates = old_mount.trees_between(saved.began, saved.opened);
        self.check_held(&saved)?;
        self.move_parts()?;
        let mut tree = Tree::new();
        for round in 0..self.rng.between(1, 2) {
            self.restore(&saved)?;
            let mount = self.mount(NEW, round + 1)?;
            self.read_files(&mount, &candidates)?;
            let stale = old_mount.clone();
            self.finish("old-mount", async move { stale.check_fenced().await })?;
            self.change_files(&mount)?;
            tree = mount.tree();
            if self.rng.chance(400_000) {
                self.revive_old_group();
            }
        }
        let mount = self.mount(NEW, 9)?;
        self.read_files(&mount, &[tree])?;
        self.check_collected()
    }

    fn install_servers(&mut self) {
        self.servers.install_with(&mut self.sim, |config| {
            config.tap.on_apply = Some(self.on_apply.clone());
            config.maintenance.image_idle_max = IMAGE_IDLE_MAX;
            // A new server must not join the old group.
            if NEW.contains(&(config.server.0 as u32)) {
                config.join = Some(NEW.map(servers::address).collect());
            }
        });
    }

    /// Runs a task on the client's node. It must succeed in time.
    fn finish<T: Send + 'static>(
        &mut self,
        oracle: &'static str,
        task: impl Future<Output = Result<T, String>> + Send + 'static,
    ) -> Result<T, Failure> {
        let result = self.sim.run(self.client, WAIT_MAX, task).unwrap_or_else(|| Err("a call hangs".into()));
        let found = lock(&self.verdict).clone();
        found.map_or(result.map_err(|what| (oracle, what)), Err)
    }

    /// Repeats a check until it passes.
    fn eventually<T>(&mut self, check: impl Fn(&mut Self) -> Result<T, Failure>) -> Result<T, Failure> {
        let latest = self.sim.now() + WAIT_MAX;
        loop {
            match check(self) {
                Err(_) if self.sim.now() < latest && lock(&self.verdict).is_none() => {
                    self.sim.run_for(WAIT_STEP)
                }
                result => return result,
            }
        }
    }

    fn fault(&self, fault: &Fault) {
        self.sim.apply(fault).expect("the node was added");
    }

    fn start(&self, servers: RangeInclusive<u32>) {
        servers.for_each(|number| self.fault(&Fault::Restart { node: NodeName::Server(number).to_string() }));
    }

    fn kill(&self, servers: RangeInclusive<u32>) {
        for node in servers.map(|number| NodeName::Server(number).to_string()) {
            self.fault(&Fault::Kill { node, restart_ms: None });
        }
    }

    fn mount(&mut self, group: RangeInclusive<u32>, number: u64) -> Result<Arc<Files>, Failure> {
        let mut session = self.servers.session_config(self.plan, 0);
        // The first mount will find the new group, too.
        session.servers = (*group.start()..=*NEW.end()).map(servers::address).collect();
        let data = DataConfig::new(self.plan, chunks::rack(self.plan, 1), &session.channel);
        let config = MountConfig { store: data.store, file: data.file, ..MountConfig::new(session) };
        let (env, control) = (self.sim.env(self.client), self.sim.control().clone());
        self.finish("restored", Files::mount(env, control, config, number, self.plan.topology.groups > 1))
            .map(Arc::new)
    }

    /// The phase with faults. Returns the backup that has the operator's file name in the end.
    fn take_backups(&mut self, files: &Arc<Files>) -> Result<Saved, Failure> {
        let end = Instant::ZERO + self.plan.faults_end;
        let (writer, verdict) = (files.clone(), self.verdict.clone());
        self.sim.spawn(self.client, "writer", async move {
            if let Err(what) = writer.change_until(end).await {
                lock(&verdict).get_or_insert(("restored", what));
            }
        });
        self.sim.spawn(self.client, "backups", self.operator.clone().take_backups(OLD, end));
        self.sim.spawn(self.client, "fsck", self.operator.clone().check_until(OLD, end));
        if self.plan.topology.groups > 1 {
            self.move_between_groups(files, end);
        }
        let mut faults = FaultSchedule::new(&self.plan.faults);
        while let Some(next) = faults.next().filter(|next| *next < end) {
            self.sim.run_until(next);
            let mut roles = Roles::new(self.servers.names(), 1, 0);
            if let Some((number, _)) = self.leader(GROUP) {
                roles.elected(GROUP, 0, number as usize - 1);
            }
            for due in faults.take(self.sim.now(), &roles) {
                match due {
                    Due::Inject(fault) => self.fault(&fault),
                    Due::Arm(trigger) => self.sim.arm(trigger).expect("the node was added"),
                }
            }
        }
        self.sim.run_until(end);
        self.sim.heal();
        self.start(OLD);
        self.chunk_servers.names().into_iter().for_each(|node| self.fault(&Fault::Restart { node }));
        self.eventually(|run| {
            let operator = run.operator.clone();
            run.finish("held", async move { operator.ensure_backup(OLD).await })
        })
    }

    fn move_between_groups(&mut self, files: &Arc<Files>, end: Instant) {
        let pace = (self.plan.topology.groups.into(), self.plan.knobs.slot_move_ms);
        self.sim.spawn(
            self.client,
            "slot mover",
            self.operator.clone().move_slots(OLD, files.slots(), pace, end),
        );
        self.sim.spawn(self.client, "samples", self.operator.clone().sample_backups(OLD, end));
        let (files, verdict) = (files.clone(), self.verdict.clone());
        self.sim.spawn(self.client, "renames", async move {
            if let Err(error) = files.rename_until(end).await {
                lock(&verdict).get_or_insert(("restored", format!("a rename fails: {error}")));
            }
        });
    }

    /// The running server with the highest term that leads, and its state.
    fn leader(&mut self, group: GroupId) -> Option<(u32, State)> {
        let copies =
            self.servers.copies(&mut self.sim).into_iter().filter(|((_, other), ..)| *other == group);
        let leaders =
            copies.filter(|(_, view, _)| view.leader.as_ref().map(|(id, _)| *id) == view.answer.replica);
        leaders.max_by_key(|(_, view, _)| view.answer.term).map(|((number, _), _, state)| (number, state))
    }

    fn state(&mut self, group: GroupId) -> Result<State, Failure> {
        let (_, state) = self.leader(group).ok_or(("held", "there is no leader".to_owned()))?;
        check(&state).map_err(|what| ("state", what))?;
        Ok(state)
    }

    /// Changes files for a while, and gives the leader time to delete what it does not hold.
    fn change_files(&mut self, files: &Arc<Files>) -> Result<(), Failure> {
        let writer = files.clone();
        self.operations += self.finish("restored", async move { writer.change_some(25).await })?;
        self.sim.run_for(Duration::from_secs(1));
        Ok(())
    }

    /// No backup may run for ever, and the held slices must be those of the saved one.
    fn check_held(&mut self, saved: &Saved) -> Result<(), Failure> {
        let (_, groups) =
            file::read_groups(&saved.bytes[..]).map_err(|error| ("restored", error.to_string()))?;
        let is_exact = !self.operator.may_hold_more();
        let needs = |backup: &State, slice| {
            matches!(backup.slice_state(slice), SliceState::Live | SliceState::Pending(_))
                && !backup.is_held(slice)
        };
        self.eventually(|run| {
            for group in groups.iter().map(State::group) {
                let state = run.state(group)?;
                if let Some(index) = state.running_backup() {
                    return Err(("held", format!("the abandoned backup at index {index} still runs")));
                }
                let mut held = state.held_from(None).map(|(slice, _)| slice);
                if let Some(slice) =
                    held.find(|slice| is_exact && !groups.iter().any(|backup| needs(backup, *slice)))
                {
                    return Err(("held", format!("{slice} is held, but the newest backup does not need it")));
                }
            }
            Ok(())
        })
    }

    /// Up to two chunk servers lose their parts in turn, so that all parts of some slices move.
    fn move_parts(&mut self) -> Result<(), Failure> {
        let mut names = self.chunk_servers.names();
        self.rng.shuffle(&mut names);
        for node in names.into_iter().take(*self.rng.pick(&[0, 1, 2, 2])) {
            self.wait_for_repair(OLD)?;
            let (empty, die) =
                (Fault::Empty { node: node.clone(), restart_ms: Some(3_000) }, Fault::Die { node });
            let fault = if self.rng.chance(500_000) { empty } else { die };
            self.fault(&fault);
        }
        self.wait_for_repair(OLD)
    }

    fn wait_for_repair(&mut self, group: RangeInclusive<u32>) -> Result<(), Failure> {
        self.eventually(|run| {
            let (operator, group) = (run.operator.clone(), group.clone());
            run.finish("fsck", async move { operator.check_clean(group).await })
        })
    }

    /// All metadata servers stop. Three others with empty disks take their place.
    fn restore(&mut self, saved: &Saved) -> Result<(), Failure> {
        self.kill(OLD);
        self.kill(NEW);
        NEW.for_each(|number| {
            self.fault(&Fault::Empty { node: NodeName::Server(number).to_string(), restart_ms: None })
        });
        let (info, state) = file::read(&saved.bytes[..]).map_err(|error| ("restored", error.to_string()))?;
        let first = *NEW.start();
        let journal = servers::server_config(self.plan, first).journal;
        let (server, address) = (ServerId(first.into()), servers::address(first));
        let config = NewGroupConfig { cluster: CLUSTER, server, group: GROUP, address, journal };
        let restore =
            |env: Env| async move { server::restore(&env, config, state, WallTime(info.time)).await };
        let node = self.sim.node(&NodeName::Server(first).to_string()).expect("the node was added");
        let restored = self.sim.run_process(node, WAIT_MAX, restore).expect("the restore finishes");
        restored.map_err(|error| ("restored", error.to_string()))?;
        self.install_servers();
        self.start(NEW);
        self.eventually(|run| {
            let voters = run.servers.copies(&mut run.sim).into_iter().map(|(_, view, _)| view.answer.members);
            let has_joined =
                voters.filter(|members| members.voters().len() == 3 && !members.is_joint()).count() == 3;
            has_joined.then_some(()).ok_or(("restored", "new metadata servers do not join".to_owned()))
        })
    }

    /// Reads all files. They must equal one of these trees.
    fn read_files(&mut self, files: &Arc<Files>, candidates: &[Tree]) -> Result<(), Failure> {
        self.wait_for_repair(NEW).map_err(|(_, what)| ("restored", what))?;
        let (reader, candidates) = (files.clone(), candidates.to_vec());
        self.finish("restored", async move { reader.adopt_one_of(&candidates).await })
    }

    /// The old group returns while the new one is down, and the operator releases the backup's data on it.
    fn revive_old_group(&mut self) {
        self.kill(NEW);
        self.start(OLD);
        let operator = self.operator.clone();
        self.sim.run(self.client, WAIT_MAX, async move { operator.release(OLD).await });
        self.sim.run_for(Duration::from_secs(20));
        self.start(NEW);
        self.sim.run_for(Duration::from_secs(2));
        self.kill(OLD);
    }

    /// After the release, the chunk servers must keep only the slices of files.
    fn check_collected(&mut self) -> Result<(), Failure> {
        let operator = self.operator.clone();
        self.finish("held", async move { operator.release(NEW).await })?;
        self.eventually(|run| {
            let state = run.state(GROUP)?;
            let needed: BTreeSet<SliceId> = state.extents().map(|(_, extent)| extent.slice).collect();
            for server in run.chunk_servers.inspect(&mut run.sim, run.client, Depth::Inventory) {
                if let Some((part, _)) = server.parts.iter().find(|(part, _)| !needed.contains(&part.slice)) {
                    return Err(("held", format!("{} keeps {part}, which no file needs", server.node)));
                }
            }
            Ok(())
        })
    }

    fn report(&mut self, failure: Option<Violation>, options: &RunOptions) -> Report {
        let stats = self.sim.take_stats();
        let trace = options.trace.then(|| {
            let member = |node| self.sim.name(node).parse().expect("the nodes have the names of a plan");
            let members: Vec<NodeName> = (0..=self.client.0).map(NodeId).map(member).collect();
            let (lines, mut recorder) = (self.sim.take_lines(), TraceRecorder::new(Vec::new()));
            recorder.machine(&lines, |node| members[node.0 as usize]);
            failure.iter().for_each(|failure| recorder.violation(failure));
            let (turns, end) = (lines.iter().map(ToString::to_string).collect(), self.sim.now());
            RunTrace { history: Default::default(), members, lines: recorder.finish(), turns, end }
        });
        let faults = stats.faults.iter().map(|(kind, count)| (*kind, count.struck));
        Report {
            failure,
            operations: self.operations,
            acknowledged: self.operations,
            faults: faults.filter(|(_, struck)| *struck > 0).collect(),
            simulated: self.sim.now().since(Instant::ZERO),
            events: stats.polls + stats.events,
            trace_hash: self.sim.trace_hash(),
            trace,
            ..Report::default()
        }
    }
}
