//! Metadata servers on the simulated machine, without workloads and oracles. For faults that a plan cannot
//! express, such as a server that never returns.

pub(crate) mod client;
pub(crate) mod cluster;

use mooseng_core::env::{Address, Env};
use mooseng_core::event::Event;
use mooseng_core::id::{ClusterId, GroupId, ReplicaId, ServerId};
use mooseng_core::identity::Principal;
use mooseng_core::plant::with_bug;
use mooseng_core::sync::{Mutex, MutexGuard};
use mooseng_meta_raft::handle::{GroupView, Input};
use mooseng_meta_server::{self as server, FirstVoter, FormatConfig, MetaServerConfig, Tap};
use mooseng_meta_service::FileServiceHandle;
use mooseng_meta_state::backup::regroup::{GroupCopy, regroup};
use mooseng_meta_state::command::CommandKind;
use mooseng_meta_state::{LOCATION_BYTES_MAX, State, StateConfig};
use mooseng_sim_cluster::programs;
use mooseng_sim_machine::{Fault, MachineConfig, NodeConfig, NodeId, Sim, SimEvent};
use mooseng_storage::Identity;
use std::cell::Cell;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

const SERVERS_MAX: u64 = 8;
/// Max seeds in the search for a planted bug.
const SEARCH_SEEDS_MAX: u64 = 64;

thread_local! {
    /// Added to the seed of each testbed, so that [`assert_guards`] can vary any story.
    static SEED_OFFSET: Cell<u64> = const { Cell::new(0) };
}

/// The story must pass, and each of the bugs must fail it. If a seed hides a bug, the next seed is tried.
pub(crate) fn assert_guards(bugs: &[&'static str], passes: impl Fn() -> bool) {
    let mut missed = bugs.to_vec();
    for offset in 0..SEARCH_SEEDS_MAX {
        SEED_OFFSET.set(offset);
        assert!(passes(), "the story fails without a bug, at seed offset {offset}");
        missed.retain(|bug| with_bug(bug, &passes));
        if missed.is_empty() {
            break;
        }
    }
    SEED_OFFSET.set(0);
    assert!(missed.is_empty(), "the story passes with {missed:?}");
}

#[derive(Default)]
pub(crate) struct Observations {
    handles: BTreeMap<u64, FileServiceHandle>,
    /// By server and group.
    other_handles: BTreeMap<(u64, u64), FileServiceHandle>,
    /// The servers whose replicas were fenced.
    pub(crate) fenced: Vec<u64>,
    /// The server that each group has elected last.
    pub(crate) leaders: BTreeMap<u64, u64>,
    pub(crate) snapshots_taken: u64,
    /// The log lines of all servers.
    pub(crate) notes: Vec<String>,
}

pub(crate) struct Testbed {
    pub(crate) sim: Sim,
    seen: Arc<Mutex<Observations>>,
}

pub(crate) fn node(server: u64) -> NodeId {
    NodeId(server as u32 - 1)
}

pub(crate) fn name(server: u64) -> String {
    format!("meta-{server}")
}

pub(crate) fn address(server: u64) -> Address {
    Address::new(format!("{}:9421", name(server)))
}

fn config(server: u64) -> MetaServerConfig {
    let mut config = MetaServerConfig::new(ServerId(server), address(server));
    config.join = Some((1..=SERVERS_MAX).map(address).collect());
    config.journal.segment_bytes = 1 << 20;
    config
}

/// A change that the state shows afterwards, which takes two blocks of the journal.
pub(crate) fn change(number: u64) -> CommandKind {
    let text = || "x".repeat(LOCATION_BYTES_MAX).into();
    CommandKind::RegisterServer {
        server: ServerId(100 + number),
        process: ServerId(100 + number),
        kind: Default::default(),
        address: text(),
        rack: text(),
    }
}

impl Testbed {
    /// Formats servers 1 to `voters`, and starts none. Server `wrong` gets a state that differs from the others.
    pub(crate) fn formatted(seed: u64, voters: u64, wrong: Option<u64>) -> Self {
        Self::with_groups(seed, voters, wrong, 1)
    }

    /// Like [`Self::formatted`], with several groups. Calls go to the root group.
    pub(crate) fn with_groups(seed: u64, voters: u64, wrong: Option<u64>, groups: u16) -> Self {
        let mut sim = Sim::new(seed + SEED_OFFSET.get(), MachineConfig::calm());
        for server in 1..=SERVERS_MAX {
            let node = sim.add_node(&name(server), NodeConfig::default());
            sim.certify(node, Principal::meta(ServerId(server)));
        }
        let seen = Arc::<Mutex<Observations>>::default();
        let mut testbed = Self { sim, seen: seen.clone() };
        testbed.sim.on_event(Box::new(move |next, _| {
            if let (SimEvent::Logic(Event::Fenced { .. }), Some(node)) = (&next.event, next.node) {
                seen.lock().fenced.push(u64::from(node.0) + 1);
            }
            if let (SimEvent::Logic(Event::Elected { group, .. }), Some(node)) = (&next.event, next.node) {
                seen.lock().leaders.insert(group.0, u64::from(node.0) + 1);
            }
            if let SimEvent::Logic(Event::SnapshotTaken { .. }) = &next.event {
                seen.lock().snapshots_taken += 1;
            }
            if let SimEvent::Logic(Event::Info(line) | Event::Note(line)) = &next.event {
                seen.lock().notes.push(line.clone());
            }
        }));
        for server in 1..=voters {
            let mut state = StateConfig::default();
            state.sessions_max -= u64::from(wrong == Some(server));
            let format = FormatConfig {
                cluster: ClusterId(1),
                server: ServerId(server),
                voters: (1..=voters).map(|id| (ReplicaId(id), ServerId(id), address(id))).collect(),
                state,
                journal: config(server).journal,
            };
            testbed.sim.boot_idle(node(server));
            let format = server::format_groups(testbed.sim.env(node(server)), format, groups);
            assert_eq!(testbed.sim.run(node(server), Duration::from_secs(30), format), Some(Ok(())));
            testbed.crash(server);
        }
        testbed
    }

    /// Starts servers 1 to `voters`, and waits for a leader.
    pub(crate) fn running(seed: u64, voters: u64) -> Self {
        let mut testbed = Self::formatted(seed, voters, None);
        (1..=voters).for_each(|server| testbed.start(server));
        testbed.wait(3);
        testbed
    }

    pub(crate) fn seen(&self) -> MutexGuard<'_, Observations> {
        self.seen.lock()
    }

    pub(crate) fn start(&mut self, server: u64) {
        self.start_with(server, |_| {});
    }

    pub(crate) fn start_with(&mut self, server: u64, adjust: impl FnOnce(&mut MetaServerConfig)) {
        let (mut config, seen) = (config(server), self.seen.clone());
        config.tap = Tap::new(move |group, handle, _| {
            if group == GroupId::ROOT {
                seen.lock().handles.insert(server, handle);
            } else {
                seen.lock().other_handles.insert((server, group.0), handle);
            }
        });
        adjust(&mut config);
        self.sim.boot(node(server), move |env| programs::meta_server(env, config.clone()));
    }

    pub(crate) fn crash(&mut self, server: u64) {
        self.fault(&Fault::Crash { node: name(server), restart_ms: None });
        self.seen().handles.remove(&server);
    }

    pub(crate) fn fault(&mut self, fault: &Fault) {
        self.sim.apply(fault).expect("the node exists");
    }

    pub(crate) fn wait(&mut self, seconds: u64) {
        self.sim.run_for(Duration::from_secs(seconds));
    }

    /// Makes a call on a server. `None` if the server has no replica, or does not reply within a second.
    pub(crate) fn call<F>(
        &mut self,
        server: u64,
        call: impl FnOnce(FileServiceHandle) -> F,
    ) -> Option<F::Output>
    where
        F: Future<Output: Send> + Send + 'static,
    {
        let handle = self.seen().handles.get(&server)?.clone();
        self.sim.run(node(server), Duration::from_secs(1), call(handle))
    }

    pub(crate) fn view(&mut self, server: u64) -> GroupView {
        let view = self.call(server, |handle| async move { handle.view().await });
        view.and_then(Result::ok).expect("the replica runs")
    }

    pub(crate) fn list(&mut self, server: u64, directory: &'static str) -> Vec<String> {
        let env = self.sim.env(node(server));
        let names = self
            .sim
            .run(node(server), Duration::from_secs(1), async move { env.disk().list(directory).await });
        names.and_then(Result::ok).expect("the directory exists")
    }

    /// The view of a server's last replica of a group other than the root, if that runs.
    pub(crate) fn view_of(&mut self, server: u64, group: u64) -> Option<GroupView> {
        let handle = self.seen().other_handles.get(&(server, group))?.clone();
        self.sim.run(node(server), Duration::from_secs(1), async move { handle.view().await })?.ok()
    }

    pub(crate) fn state_of(&mut self, server: u64, group: u64) -> State {
        let other = self.seen().other_handles.get(&(server, group)).cloned();
        let copy = self.call(server, |root| async move { other.unwrap_or(root).copy().await });
        copy.and_then(Result::ok).expect("the replica runs").1
    }

    /// Ends a server's replica of a group other than the root.
    pub(crate) fn fence(&mut self, server: u64, group: u64) {
        let replica = self.view_of(server, group).and_then(|view| view.answer.replica).expect("a replica");
        let handle = self.seen().other_handles[&(server, group)].clone();
        self.call(
            server,
            |_| async move { handle.notify(Input::Fence { replica, reason: "a test".into() }) },
        );
    }

    /// Empties a server's disk, and restores its idle replicas there as one group.
    pub(crate) fn restore(&mut self, server: u64) {
        let mut handles = vec![self.seen().handles[&server].clone()];
        handles.extend(
            self.seen().other_handles.range((server, 0)..(server + 1, 0)).map(|(_, handle)| handle.clone()),
        );
        let copy = |handle: FileServiceHandle| {
            self.sim.run(node(server), Duration::from_secs(1), async move { handle.copy().await })?.ok()
        };
        let states = handles.into_iter().filter_map(copy).map(|(_, state)| state);
        let copies =
            states.map(|state| GroupCopy { state, term: 1, backup: None, source: String::new() }).collect();
        self.fault(&Fault::Empty { node: name(server), restart_ms: None });
        let identity = Identity { cluster: ClusterId(1), server: ServerId(server) };
        let voter = FirstVoter { identity, address: address(server) };
        let restore = |env: Env| async move {
            let new = regroup(copies, Some(1), env.clock().wall()).expect("all groups");
            server::restore(&env, &voter, new.states).await
        };
        self.sim
            .run_process(node(server), Duration::from_secs(30), restore)
            .expect("in time")
            .expect("a restore");
    }

    /// Commits a change. Returns the server that acknowledged it, if any.
    pub(crate) fn commit(&mut self, number: u64) -> Option<u64> {
        let propose = |handle: FileServiceHandle| async move { handle.propose(change(number)).await.is_ok() };
        (1..=SERVERS_MAX).find(|server| self.call(*server, propose) == Some(true))
    }

    /// Commits a change in each group of a cluster's only server.
    pub(crate) fn commit_in_all_groups(&mut self, number: u64) {
        self.commit(number).expect("a leader");
        let handles = Vec::from_iter(self.seen().other_handles.values().cloned());
        for handle in handles {
            let propose = async move { handle.propose(change(number)).await.is_ok() };
            assert_eq!(self.sim.run(node(1), Duration::from_secs(1), propose), Some(true));
        }
    }

    /// Does the server's state show this change?
    pub(crate) fn has(&mut self, server: u64, number: u64) -> bool {
        let copy = self.call(server, |handle| async move { handle.copy().await }).and_then(Result::ok);
        copy.is_some_and(|(_, state)| state.disks.get(ServerId(100 + number)).is_some())
    }
}
