//! Metadata servers (usually one), one chunk server and two clients. The driver sees the applied state at any time.

use super::support::Draw;
use crate::{Checked, Trial, ensure};
use mooseng_chunk::ChunkServerConfig;
use mooseng_client::SessionConfig;
use mooseng_client::mount::{AccessMode, Mount, MountConfig};
use mooseng_core::class::StorageClass;
use mooseng_core::env::Address;
use mooseng_core::id::{ClusterId, GroupId, InodeId, ReplicaId, ServerId, SessionId};
use mooseng_core::identity::Principal;
use mooseng_core::namespace::{Attr, Caller, Op};
use mooseng_core::random::Rng;
use mooseng_core::sync::Mutex;
use mooseng_core::time::Instant;
use mooseng_meta_server::{self as server, FormatConfig, MetaServerConfig, Tap};
use mooseng_meta_service::FileServiceHandle;
use mooseng_meta_state::{State, StateConfig};
use mooseng_sim_cluster::programs;
use mooseng_sim_machine::{Fault, NodeId, lock};
use mooseng_sim_plan::NodeName;
use std::collections::BTreeMap;
use std::fmt::Debug;
use std::sync::Arc;
use std::time::Duration;

pub(super) const LEASE: Duration = Duration::from_secs(3);
pub(super) const LIFETIME: Duration = Duration::from_secs(9);
pub(super) const ROOT: &Caller = &Caller::ROOT;
pub(super) const READ_WRITE: AccessMode =
    AccessMode { read: true, write: true, execute: false, append: false, keeps_atime: false };
const WAIT_MAX: Duration = Duration::from_secs(40);
pub(super) const CLUSTER: ClusterId = ClusterId(1);
const SERVER: NodeName = NodeName::Server(1);

pub(super) type SharedMount = Arc<Mount>;

/// The newest state of each group.
#[derive(Clone, Default)]
pub(super) struct States(Arc<Mutex<BTreeMap<GroupId, State>>>);

impl States {
    pub(super) fn find<T>(&self, read: impl FnMut(&State) -> Option<T>) -> Option<T> {
        lock(&self.0).values().find_map(read)
    }

    pub(super) fn attr(&self, inode: InodeId) -> Option<Attr> {
        self.find(|state| state.attr(inode))
    }

    pub(super) fn has_session(&self, session: SessionId) -> bool {
        lock(&self.0)[&GroupId::ROOT].sessions.contains(session)
    }
}

pub(super) struct Cluster<'a> {
    pub(super) trial: &'a mut Trial,
    pub(super) states: States,
    pub(super) clients: [NodeId; 2],
    /// When the last fault ends.
    pub(super) calm_at: Instant,
    server: NodeId,
    pub(super) addresses: Vec<Address>,
    handles: Arc<Mutex<BTreeMap<GroupId, FileServiceHandle>>>,
}

pub(super) fn address(server: u64) -> Address {
    Address::new(format!("meta-{server}:9421"))
}

pub(super) fn session_config() -> SessionConfig {
    SessionConfig::new(vec![address(1)])
}

pub(super) fn needed<T>(result: Result<T, impl Debug>) -> Checked<T> {
    result.map_err(|error| format!("a call fails needlessly: {error:?}"))
}

impl<'a> Cluster<'a> {
    pub(super) fn start(trial: &'a mut Trial, groups: u16) -> Checked<Self> {
        Self::start_with(trial, 1, groups, |_| {})
    }

    /// Starts this many servers, which all vote in every group.
    pub(super) fn start_with(
        trial: &'a mut Trial,
        servers: u64,
        groups: u16,
        tune: impl Fn(&mut MetaServerConfig),
    ) -> Checked<Self> {
        let states = States::default();
        let handles = Arc::new(Mutex::new(BTreeMap::new()));
        let started = handles.clone();
        let mut tap = Tap::new(move |group, handle, _| drop(lock(&started).insert(group, handle)));
        let newest = states.0.clone();
        tap.on_apply = Some(Arc::new(move |index, _, _, state, _| {
            if lock(&newest).get(&state.layout.group()).is_none_or(|known| known.applied() < index) {
                lock(&newest).insert(state.layout.group(), state.clone());
            }
        }));
        let contended = trial.rng.millis(&[0, 0, 100]);
        let nodes =
            Vec::from_iter((1..=servers).map(|number| trial.add_node(NodeName::Server(number as u32))));
        for (number, &node) in (1..).zip(&nodes) {
            let server = ServerId(number);
            let mut config = MetaServerConfig::new(server, address(number));
            config.groups = (1..=groups.into()).map(GroupId).collect();
            config.files.remote_directories_percent = Some(100);
            (config.journal.segment_bytes, config.journal.batch_bytes_max) = (256 << 10, 64 << 10);
            (config.files.session_lifetime, config.files.leases.lease) = (LIFETIME, LEASE);
            config.files.leases.contended = contended;
            config.tap = tap.clone();
            tune(&mut config);
            let format = FormatConfig {
                cluster: CLUSTER,
                server,
                voters: (1..=servers)
                    .map(|voter| (ReplicaId(voter), ServerId(voter), address(voter)))
                    .collect(),
                state: StateConfig { session_window: 8, ..StateConfig::default() },
                journal: config.journal.clone(),
            };
            trial.sim.certify(node, Principal::meta(server));
            let formatted =
                trial.sim.run_process(node, WAIT_MAX, |env| server::format_groups(env, format, groups));
            needed(formatted.ok_or("formatting hangs")?)?;
            trial.sim.boot(node, move |env| programs::meta_server(env, config.clone()));
        }
        let clients = [1, 2].map(|number| trial.add_node(NodeName::Client(number)));
        clients.iter().for_each(|node| trial.sim.boot_idle(*node));
        trial.sim.run_for(Duration::from_secs(2));
        let addresses = (1..=servers).map(address).collect();
        Ok(Self { trial, states, clients, calm_at: Instant::ZERO, server: nodes[0], addresses, handles })
    }

    pub(super) fn add_chunk_server(&mut self, number: u32) {
        let node = self.trial.add_node(NodeName::Chunk(number));
        let server = ServerId(100 + u64::from(number));
        let mut chunks = ChunkServerConfig::new(server, Address::new(format!("chunk-{number}:9422")));
        (chunks.cluster, chunks.metadata) = (Some(CLUSTER), self.addresses.clone());
        (chunks.store.segment_bytes, chunks.store.small_bytes_max) = (256 << 10, 32 << 10);
        chunks.store.batch_bytes_max = 64 << 10;
        self.trial.sim.certify(node, Principal::chunk(server));
        self.trial.sim.boot(node, move |env| programs::chunk_server(env, chunks.clone()));
    }

    /// Adds the first chunk server, and mounts at both clients.
    pub(super) fn mount(&mut self) -> Checked<[SharedMount; 2]> {
        self.mount_with(|_| {})
    }

    pub(super) fn mount_with(&mut self, tune: impl Fn(&mut MountConfig)) -> Checked<[SharedMount; 2]> {
        self.add_chunk_server(1);
        let [first, second] = [0, 1].map(|client| {
            let env = self.trial.sim.env(self.clients[client]);
            let mut config = MountConfig::new(SessionConfig {
                window: self.trial.rng.between(2, 8),
                ..SessionConfig::new(self.addresses.clone())
            });
            config.file.copy_bytes_min = 1;
            tune(&mut config);
            self.run(client, async move {
                let mount = needed(Mount::open(&env, config).await)?;
                let class = StorageClass::copies(1).expect("a valid class").into();
                needed(mount.change(ROOT, &Op::SetClass { inode: InodeId::ROOT, class }).await)?;
                Ok(Arc::new(mount))
            })
        });
        self.trial.sim.run_for(Duration::from_millis(300));
        Ok([first?, second?])
    }

    pub(super) fn run<T: Send + 'static>(
        &mut self,
        client: usize,
        task: impl Future<Output = Checked<T>> + Send + 'static,
    ) -> Checked<T> {
        self.trial.sim.run(self.clients[client], WAIT_MAX, task).ok_or("a call never returns")?
    }

    /// Runs until the check passes.
    pub(super) fn wait_for(&mut self, limit: Duration, check: impl Fn(&States) -> Checked) -> Checked {
        let end = self.trial.sim.now().max(self.calm_at) + limit;
        while let Err(what) = check(&self.states) {
            ensure!(self.trial.sim.now() < end, "after {limit:?} without faults: {what}");
            self.trial.sim.run_for(Duration::from_millis(50));
        }
        self.trial.log.checked()
    }

    /// Lets a random time pass, often less than a call takes.
    pub(super) fn pause(&mut self) {
        let micros = *self.trial.rng.pick(&[0, 0, 100, 300, 1_000, 5_000, 30_000, 150_000]);
        self.trial.sim.run_for(Duration::from_micros(micros));
    }

    pub(super) fn inject(&mut self, fault: &Fault) {
        self.trial.sim.apply(fault).expect("the nodes exist");
        let end = self.trial.sim.now() + Duration::from_millis(fault.lasts_ms().unwrap_or(0));
        self.calm_at = self.calm_at.max(end);
    }

    /// Restarts the server, or disturbs a client's traffic for up to `ms_max`.
    pub(super) fn disturb(&mut self, ms_max: u64) {
        let rng = &mut self.trial.rng;
        let (node, for_ms) =
            (NodeName::Client(rng.between(1, 2) as u32).to_string(), Some(rng.below(ms_max)));
        let mut ends = [SERVER.to_string(), node.clone()];
        rng.shuffle(&mut ends);
        let [source, target] = ends;
        let fault = match rng.below(6) {
            0 => Fault::Kill { node: SERVER.to_string(), restart_ms: Some(1) },
            1 => Fault::Reset { left: source, right: target },
            2 => Fault::Clog { source, target, for_ms },
            3 => Fault::Preempt { node, wait_us: 2_000, for_ms },
            _ => Fault::Isolate { node, for_ms },
        };
        self.inject(&fault);
    }

    /// The entries of a table in all groups of the only server.
    pub(super) fn entries(&mut self, table: &str) -> Checked<u64> {
        let handles = lock(&self.handles).clone();
        let mut entries = 0;
        for handle in handles.into_values() {
            let view = self.trial.sim.run(self.server, WAIT_MAX, async move { handle.view().await });
            let loads = needed(view.ok_or("a group hangs")?)?.loads;
            entries += loads.iter().find(|load| load.what == table).ok_or("no such table")?.value;
        }
        Ok(entries)
    }

    pub(super) fn evict(&mut self, session: SessionId) {
        let handle = lock(&self.handles)[&GroupId::ROOT].clone();
        self.trial.sim.spawn(self.server, "evict", async move { drop(handle.evict(session).await) });
    }
}
