//! The metadata servers of a run: their configuration from the plan's knobs, formatting, and the final
//! inspection of their state. Spares have empty disks and stay off until the operator starts them.

use super::audit::STALE_CACHE;
use super::record::RunRecord;
use super::workloads::upgrades::Upgrades;
use crate::limits;
use crate::site::Site;
use bytes::Bytes;
use futures::future::BoxFuture;
use mooseng_client::SessionConfig;
use mooseng_core::env::{Address, Env, sleep};
use mooseng_core::event::Event;
use mooseng_core::history::Retention;
use mooseng_core::id::{ClusterId, GroupId, ReplicaId, ServerId};
use mooseng_core::identity::Principal;
use mooseng_core::level::Level;
use mooseng_core::namespace::{Attr, Name};
use mooseng_core::sync::Mutex;
use mooseng_core::visits;
use mooseng_meta_maintenance::group_balance::BalanceConfig;
use mooseng_meta_maintenance::repair::RepairHook;
use mooseng_meta_raft::handle::GroupView;
use mooseng_meta_raft::records::ENTRY_BYTES;
use mooseng_meta_raft::stream;
use mooseng_meta_server::{self as server, FormatConfig, MetaServerConfig, Tap};
use mooseng_meta_service::{ApplyHook, FileServiceHandle};
use mooseng_meta_state::command::{CommandKind, Reply};
use mooseng_meta_state::{State, StateConfig, check};
use mooseng_net::proto::raft::ReplicaState;
use mooseng_net::rpc::hello::Versions;
use mooseng_net::rpc::{Admission, ChannelConfig};
use mooseng_sim_machine::{Control, NodeConfig, NodeId, Sim, Simulated, lock};
use mooseng_sim_model::{TreeDump, TreeEntry};
use mooseng_sim_oracle::data::{loans_of, referred_of};
use mooseng_sim_oracle::repair_order::PlannedRound;
use mooseng_sim_oracle::snapshots::{StoredSnapshots, log_bytes_due};
use mooseng_sim_oracle::{Fact, FinalReplica};
use mooseng_sim_plan::{Disaster, NodeName, NodeRole, Plan, WIRE_VERSION};
use mooseng_storage::{JournalConfig, JournalHook, SnapshotReader, snapshot};
use std::collections::BTreeMap;
use std::error::Error;
use std::sync::Arc;
use std::time::Duration;

pub(super) const GROUP: GroupId = GroupId::ROOT;
pub const CLUSTER: ClusterId = ClusterId(0x6d6f_6f73_656e_6721);
pub(super) const PORT: u16 = 9421;
/// Ordinary users stay below this metadata budget, and a few dozen large attributes fill it.
const SMALL_BUDGET_BYTES: u64 = 1 << 20;
/// Timeouts for formatting a disk and for a reply from a group's task.
const FORMAT_MAX: Duration = Duration::from_secs(30);
const INSPECT_MAX: Duration = Duration::from_millis(100);
const SNAPSHOT_READ_MAX: Duration = Duration::from_secs(10);

/// How often each server's use of bounded resources is sampled.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(200);

/// Direct access to the state of each running replica.
pub(super) type Handles = Arc<Mutex<BTreeMap<(NodeId, GroupId), (FileServiceHandle, Admission)>>>;

pub(super) struct MetaServers {
    site: Site,
    nodes: Vec<NodeId>,
    /// The number of initial voters.
    voters: usize,
    configs: Vec<MetaServerConfig>,
    handles: Handles,
    watchers: Vec<ApplyHook>,
    pub(super) upgrades: Option<Arc<Upgrades>>,
}

/// What a metadata server's node runs.
#[derive(Clone)]
pub(super) struct MetaProcess {
    pub(super) node: NodeId,
    pub(super) config: MetaServerConfig,
    /// Its name within its region.
    name: NodeName,
    handles: Handles,
    record: Arc<RunRecord>,
    upgrades: Option<Arc<Upgrades>>,
}

impl MetaProcess {
    pub(super) fn start(self, env: Env) -> BoxFuture<'static, ()> {
        let Self { node, config, name, handles, record, upgrades } = self;
        // Drop the handles of the previous incarnation.
        lock(&handles).retain(|(other, _), _| *other != node);
        env.spawn(
            "emptying",
            crate::trash::empty_on_demand(env.clone(), node, handles.clone(), record.clone()),
        );
        env.spawn("measured", measure(env.clone(), node, name, handles, record));
        let process = upgrades.map(|upgrades| upgrades.start_build(&env, name));
        let process = process.unwrap_or_default();
        Box::pin(serve(env, MetaServerConfig { process, ..config }))
    }
}

impl MetaServers {
    pub(super) fn add(sim: &mut Sim, plan: &Plan) -> Self {
        Self::add_at(sim, plan, Site::FIRST)
    }

    pub(super) fn add_at(sim: &mut Sim, plan: &Plan, site: Site) -> Self {
        let name = |number| site.node(NodeRole::Meta, number).to_string();
        let address = |number| site.address(NodeRole::Meta, number, PORT);
        let count = plan.topology.servers + plan.topology.spares;
        let addresses: Vec<Address> = (1..=count).map(address).collect();
        let nodes: Vec<NodeId> =
            (1..=count).map(|number| sim.add_node(&name(number), node_config())).collect();
        nodes
            .iter()
            .zip(1..)
            .for_each(|(node, number)| site.certify(sim, *node, Principal::meta(ServerId(number))));
        let handles = Handles::default();
        let configs = nodes.iter().zip(1..).map(|(node, number)| {
            let (node, handles) = (*node, handles.clone());
            MetaServerConfig {
                address: address(number),
                join: Some(addresses.iter().filter(|other| **other != address(number)).cloned().collect()),
                tap: Tap::new(move |group, handle, admission| {
                    lock(&handles).insert((node, group), (handle, admission));
                }),
                master_keys: Vec::from_iter(plan.workloads.has_tiers().then(|| site.master_key())),
                ..server_config(plan, number)
            }
        });
        let configs = configs.collect();
        Self {
            site,
            nodes,
            voters: plan.topology.servers as usize,
            configs,
            handles,
            watchers: Vec::new(),
            upgrades: None,
        }
    }

    pub(super) fn handles(&self) -> Handles {
        self.handles.clone()
    }

    pub(super) fn have_spares(&self) -> bool {
        self.nodes.len() > self.voters
    }

    pub(super) fn names(&self) -> Vec<String> {
        (1..=self.nodes.len() as u32).map(name).collect()
    }

    /// Formats the disks of the initial voters before faults begin.
    pub(super) fn format(&self, sim: &mut Sim, plan: &Plan) {
        let address = |number| self.site.address(NodeRole::Meta, number, PORT);
        let voters: Vec<_> = (1..=self.voters as u32)
            .map(|number| (ReplicaId(u64::from(number)), ServerId(u64::from(number)), address(number)))
            .collect();
        for (node, config) in self.nodes.iter().zip(&self.configs).take(self.voters) {
            let format = FormatConfig {
                cluster: self.site.cluster(),
                server: config.server,
                voters: voters.clone(),
                state: state_config(plan),
                journal: config.journal.clone(),
            };
            let groups = plan.first_groups() as u16;
            let formatted =
                sim.run_process(*node, FORMAT_MAX, |env| server::format_groups(env, format, groups));
            formatted.expect("formatting finishes").expect("an empty disk can be formatted");
        }
    }

    /// Changes the configuration of every server, before they are installed.
    pub(super) fn configure(&mut self, change: impl Fn(&mut MetaServerConfig)) {
        self.configs.iter_mut().for_each(change);
    }

    /// Adds an oracle that receives each command from each replica.
    pub(super) fn watch(&mut self, hook: ApplyHook) {
        self.watchers.push(hook);
    }

    pub(super) fn handle(&self, node: NodeId, group: GroupId) -> Option<FileServiceHandle> {
        lock(&self.handles).get(&(node, group)).map(|(handle, _)| handle.clone())
    }

    /// The process of each server, with the hooks of all oracles.
    pub(super) fn processes(&self, control: &Control, record: &Arc<RunRecord>) -> Vec<MetaProcess> {
        let mut hooks = self.watchers.clone();
        hooks.push(on_apply(control.clone(), record.clone(), self.upgrades.clone()));
        let on_apply: ApplyHook = Arc::new(move |index, command, applied, state, extents_before| {
            visits::uncounted(|| {
                hooks.iter().for_each(|hook| hook(index, command, applied, state, extents_before))
            });
        });
        let processes = self.nodes.iter().zip(self.configs.clone()).map(|(&node, mut config)| {
            let name = NodeName::Server(node.0 - self.nodes[0].0 + 1);
            config.tap.on_apply = Some(on_apply.clone());
            config.tap.on_repair = Some(on_repair(name, record.clone()));
            config.tap.on_journal = Some(on_journal(name, record.clone()));
            MetaProcess {
                node,
                config,
                name,
                handles: self.handles.clone(),
                record: record.clone(),
                upgrades: self.upgrades.clone(),
            }
        });
        processes.collect()
    }

    /// Installs all servers without the usual oracles.
    pub(super) fn install_with(&self, sim: &mut Sim, change: impl Fn(&mut MetaServerConfig)) {
        for (node, config) in self.nodes.iter().zip(&self.configs) {
            let (node, mut config, handles) = (*node, config.clone(), self.handles.clone());
            change(&mut config);
            sim.install(node, move |env| {
                lock(&handles).retain(|(other, _), _| *other != node);
                serve(env, config.clone())
            });
        }
    }

    /// The session configuration of client `number` (from 0).
    pub(super) fn session_config(&self, plan: &Plan, number: usize) -> SessionConfig {
        let mut servers = self.addresses();
        let is_late =
            plan.clients.get(number).into_iter().flatten().any(|step| step.action.join_ms().is_some());
        if is_late || !plan.knobs.clients_know_spares {
            servers.truncate(self.voters);
        }
        let queue_frames_max = plan.knobs.rpc_queue_frames_max as usize;
        SessionConfig {
            channel: ChannelConfig {
                queue_frames_max,
                versions: versions(WIRE_VERSION),
                cluster: Some(self.site.cluster()),
                ..ChannelConfig::default()
            },
            operation_timeout: Duration::from_millis(plan.knobs.deadline_ms),
            window: u64::from(plan.knobs.client_window),
            cache: (number < plan.knobs.clients_caching as usize).then(limits::cache_config),
            connects_ahead: plan.knobs.clients_connect_ahead,
            ..SessionConfig::new(servers)
        }
    }

    pub(super) fn addresses(&self) -> Vec<Address> {
        self.configs.iter().map(|config| config.address.clone()).collect()
    }

    /// How many servers should be running. Excludes unstarted spares, and removed or dead servers.
    pub(super) fn running(&self, sim: &Sim) -> usize {
        let voters = self.nodes.iter().take(self.voters);
        let switched_off = |node: &NodeId| sim.is_dead(*node) || self.have_spares() && !sim.is_up(*node);
        let spares = self.nodes.iter().skip(self.voters).filter(|node| sim.is_up(**node));
        voters.filter(|node| !switched_off(node)).count() + spares.count()
    }

    pub(super) fn dead(&self, sim: &Sim) -> Vec<NodeId> {
        self.nodes.iter().copied().filter(|node| sim.is_dead(*node)).collect()
    }

    /// Dumps the state of every running server.
    pub(super) fn inspect(&self, sim: &mut Sim) -> Vec<FinalReplica> {
        let copies = self.copies(sim);
        copies.iter().filter_map(|(place, view, state)| final_replica(*place, view, state)).collect()
    }

    /// The state of the group's running replica that has applied the most.
    pub(super) fn newest_state(&self, sim: &mut Sim, group: GroupId) -> Option<State> {
        let own = self.copies(sim).into_iter().filter(|((_, other), ..)| *other == group);
        own.map(|(_, _, state)| state).max_by_key(State::applied)
    }

    /// Checks the invariants of every running server's state.
    pub(super) fn check_states(&self, sim: &mut Sim, record: &RunRecord) {
        for ((number, _), _, state) in self.copies(sim) {
            record.report(Fact::StateChecked { node: NodeName::Server(number), result: &check(&state) });
        }
    }

    /// Lists the snapshots of every running replica that has one, and reads the newest.
    pub(super) fn snapshots(&self, sim: &mut Sim) -> Vec<(GroupId, NodeName, StoredSnapshots)> {
        let mut found = Vec::new();
        for ((number, group), view, _) in self.copies(sim) {
            let (node, newest) = (self.nodes[number as usize - 1], view.snapshot);
            if newest == 0 || view.answer.health != ReplicaState::Serving || !sim.is_up(node) {
                continue;
            }
            let (env, directory) = (sim.env(node), format!("group-{}", group.0));
            let entries = view.applied - newest;
            let entries_max = self.configs[number as usize - 1].driver.snapshot_every_entries;
            let stored = sim.run(node, SNAPSHOT_READ_MAX, async move {
                let indexes = snapshot::list(&env, &directory).await.unwrap_or_default();
                let restored = restore(&env, &directory, newest).await.map_err(|error| error.to_string());
                let is_due = |bytes: &u64| {
                    entries >= entries_max && entries * ENTRY_BYTES as u64 >= log_bytes_due(*bytes)
                };
                let overdue = restored.as_ref().is_ok_and(is_due).then_some(entries);
                let names = env.disk().list(&directory).await.unwrap_or_default();
                let partial = names.into_iter().find(|name| name.ends_with(".partial"));
                StoredSnapshots { newest, restored: restored.map(drop), indexes, partial, overdue }
            });
            found.extend(stored.map(|stored| (group, NodeName::Server(number), stored)));
        }
        found
    }

    /// Copies the state of every running replica, with its server and group. Servers are numbered from 1.
    pub(super) fn copies(&self, sim: &mut Sim) -> Vec<((u32, GroupId), GroupView, State)> {
        let mut found = Vec::new();
        for (node, number) in self.nodes.iter().zip(1..) {
            for (group, handle, _) in replicas_on(&self.handles, *node) {
                if sim.is_up(*node)
                    && let Some(Ok((view, state))) =
                        sim.run(*node, INSPECT_MAX, async move { handle.copy().await })
                {
                    found.push(((number, group), view, state));
                }
            }
        }
        found
    }
}

/// Restores a state from a snapshot, as a restart would. Returns the size of its image.
async fn restore(env: &Env, directory: &str, index: u64) -> Result<u64, Box<dyn Error + Send + Sync>> {
    let (mut reader, manifest) = SnapshotReader::open(env, directory, index).await?;
    let (hash, _) = stream::decode_meta(&manifest.meta)?;
    let mut assembler = stream::Assembler::<State>::default();
    while let Some(piece) = reader.next().await? {
        assembler.piece(&piece)?;
    }
    let state = assembler.finish(hash)?;
    visits::uncounted(|| check(&state))?;
    Ok(manifest.bytes)
}

fn final_replica((number, group): (u32, GroupId), view: &GroupView, state: &State) -> Option<FinalReplica> {
    let replica = view.answer.replica?;
    let voter = view.answer.members.voters().contains(&replica);
    let entries = state.namespace.names().map(|(parent, name, inode)| TreeEntry {
        parent,
        name: Name::new(Bytes::copy_from_slice(name)).expect("stored names are valid"),
        inode,
    });
    Some(FinalReplica {
        node: NodeName::Server(number),
        group,
        replica,
        applied: view.applied,
        hash: state.hash(),
        serving: view.answer.health == ReplicaState::Serving && voter,
        members: view.answer.members.clone(),
        tree: TreeDump {
            inodes: inodes_by_id(state),
            hidden_files: state
                .namespace
                .inodes()
                .iter()
                .filter(|(_, inode)| inode.is_hidden())
                .filter_map(|(id, _)| state.attr(*id))
                .collect(),
            entries: entries.collect(),
            extents: state.extents().collect(),
            live: referred_of(state).into_iter().map(|(slice, _)| slice).collect(),
            hidden: state.data.hidden_extents().collect(),
            loans: loans_of(state),
            pending: state.data.pending().collect(),
            garbage: state.data.garbage().map(|(slice, _)| slice).collect(),
            sessions: state.sessions.ids().collect(),
            trash_records: state.trash.total().records,
        },
        slices: state.data.slices_from(None).collect(),
        referred: referred_of(state),
    })
}

/// Charges each replica for the work of a command. Reports the command when the first replica applies it.
fn on_apply(control: Control, record: Arc<RunRecord>, upgrades: Option<Arc<Upgrades>>) -> ApplyHook {
    let reported = Mutex::new(BTreeMap::<GroupId, u64>::new());

    Arc::new(move |index, command, applied, state, extents_before| {
        control.charge(1 + state.data.extents_count().abs_diff(extents_before) as u64);
        let group = state.layout.group();
        if record.has_one_history() && lock(&reported).get(&group) < Some(&index) {
            lock(&reported).insert(group, index);
            upgrades.iter().for_each(|upgrades| upgrades.on_apply(state));
            let is_move = matches!(applied.reply, Reply::SlotsMoved(_));
            if let Reply::SlotsMoved(departure) = &applied.reply {
                super::workloads::slot_moves::report(
                    &record,
                    departure,
                    [&lock(&record.states)[&group], state],
                );
            }
            let inodes = inodes_by_id(state);
            record.report_in(
                group,
                Fact::Command { index, command, applied, inodes: &inodes, batch: state.last_batch() },
            );
            let (audits, now) = (&record.audits, record.now());
            audits.report(STALE_CACHE, now, audits.caches().on_command(now, group, inodes, is_move));
            let (intents, commit_records) =
                (state.transactions.intents(), state.transactions.commit_records());
            let intents: Vec<_> = intents.map(|(id, _)| id).chain(commit_records.map(|(id, _)| id)).collect();
            record.report_in(group, Fact::Unresolved { intents: &intents });
            let before = lock(&record.states).insert(group, state.clone());
            record.on_queue_command(&command.kind, &applied.reply, before, state);
            super::workloads::layout::report_removals(&record);
            super::workloads::tiers::check_keys(&record, group);
            audits.on_states(now, &Vec::from_iter(lock(&record.states).values()));
            if let CommandKind::ServerMode { .. } = command.kind {
                let (modes, mut slices): (_, Vec<_>) =
                    (state.disks.modes().collect(), state.data.slices_from(None).collect());
                if group == GroupId::ROOT {
                    slices.extend(
                        lock(&record.states).values().skip(1).flat_map(|other| other.data.slices_from(None)),
                    );
                }
                record.report_in(group, Fact::ServerModes { modes: &modes, slices: &slices });
            }
            if super::compactors::is_denial(state, &command.kind) {
                record.judge(|judge| judge.report_denial(group, index));
            }
            // The model cannot predict every refusal: an orphan's deletion or the end of a grace period may cause one.
            if let Reply::Outcome { outcome: outcome @ Err(_), index } = &applied.reply {
                record.judge(|judge| judge.report_outcome(group, *index, outcome));
            }
        }
    })
}

fn inodes_by_id(state: &State) -> Vec<Attr> {
    let mut inodes = Vec::from_iter(state.namespace.attrs());
    inodes.sort_unstable_by_key(|attr| attr.inode);
    inodes
}

/// Reports each round of repair.
fn on_repair(node: NodeName, record: Arc<RunRecord>) -> RepairHook {
    Arc::new(move |round| {
        let group = round.state.layout.group();
        let round = &visits::uncounted(|| PlannedRound::of(round));
        record.audits.on_repair(record.now(), round.first_damaged());
        record.report_in(group, Fact::RepairPlanned { node, round });
    })
}

fn on_journal(node: NodeName, record: Arc<RunRecord>) -> JournalHook {
    Arc::new(move |change| {
        if record.has_one_history() {
            record.audits.on_journal(record.now(), node, change);
        }
    })
}

/// Periodically samples a server's use of bounded resources.
async fn measure(env: Env, node: NodeId, member: NodeName, handles: Handles, record: Arc<RunRecord>) {
    while record.has_one_history() {
        sleep(&env, SAMPLE_INTERVAL).await;
        let replicas = replicas_on(&handles, node);
        let Some((_, _, admission)) = replicas.first() else { continue };
        record.measured(member, &admission.loads());
        for (calls, bytes) in admission.in_flight() {
            record.report(Fact::InFlight { node: member, calls, bytes });
        }
        for (group, handle, _) in replicas {
            let Ok(view) = handle.view().await else { continue };
            record.measured(member, &view.loads);
            record.audits.on_members(record.now(), member, (group, view.applied), &view.answer.members);
        }
    }
}

pub(super) fn replicas_on(handles: &Handles, node: NodeId) -> Vec<(GroupId, FileServiceHandle, Admission)> {
    let handles = lock(handles);
    let own = handles.iter().filter(|((other, _), _)| *other == node);
    own.map(|((_, group), (handle, admission))| (*group, handle.clone(), admission.clone())).collect()
}

/// The principal of the operator's programs.
pub(super) fn operator() -> Principal {
    "operator/admin".parse().expect("a valid principal")
}

pub(super) fn node_config() -> NodeConfig {
    NodeConfig { wire_version: WIRE_VERSION }
}

pub(super) fn versions(newest: u32) -> Versions {
    Versions { oldest: newest.saturating_sub(1).max(1), newest }
}

pub async fn serve(env: Env, mut config: MetaServerConfig) {
    config.rpc.versions = versions(env.wire_version());
    config.channel.versions = config.rpc.versions;
    let run = async {
        // Only its disk and the root group show a server its groups.
        config.groups = server::stored_groups(&env).await?;
        server::run(env.clone(), config).await
    };
    if let Err(error) = run.await {
        env.note(Event::Note(format!("the server failed to start: {error}")));
        env.halt(error.to_string());
    }
}

fn name(number: u32) -> String {
    NodeName::Server(number).to_string()
}

pub fn address(number: u32) -> Address {
    Address::new(format!("{}:{PORT}", name(number)))
}

pub(super) fn state_config(plan: &Plan) -> StateConfig {
    let knobs = &plan.knobs;
    StateConfig {
        name_hash_bits: knobs.name_hash_bits,
        first_counter: knobs.inode_start,
        links_max: knobs.links_max,
        root_retention: Retention(knobs.trash_seconds),
        trash_age_min: knobs.trash_age_seconds,
        session_window: u64::from(knobs.cached_replies_max),
        sessions_max: knobs.sessions_max,
        commit_extents_max: knobs.data.commit_extents_max,
        level: Level::new(knobs.upgrade.level).unwrap_or(Level::NEWEST),
        ..StateConfig::default()
    }
}

fn balance_config(plan: &Plan) -> BalanceConfig {
    let mut config = BalanceConfig { number_max: plan.topology.groups.into(), ..BalanceConfig::default() };
    config.split.memory = plan.knobs.group_split_bytes;
    config
}

/// The interval of a periodic task, which a knob of 0 disables.
fn interval(ms: u64) -> Option<Duration> {
    (ms > 0).then(|| Duration::from_millis(ms))
}

pub(super) fn server_config(plan: &Plan, number: u32) -> MetaServerConfig {
    let knobs = &plan.knobs;
    let mut config = MetaServerConfig::new(ServerId(u64::from(number)), address(number));
    config.groups = (1..=plan.topology.groups.into()).map(GroupId).collect();
    config.balance_pause = interval(knobs.leader_balance_ms);
    config.balance = balance_config(plan);
    config.memory_budget = (plan.workloads.disaster == Disaster::FullMemory).then_some(SMALL_BUDGET_BYTES);
    config.replaced_check_pause = interval(knobs.replaced_check_ms);
    config.journal = JournalConfig {
        segment_bytes: knobs.segment_bytes,
        batch_bytes_max: knobs.batch_bytes_max as usize,
        sector_bytes: knobs.sector_bytes,
    };
    config.rpc.clients.connections_max = knobs.rpc_connections_max as usize;
    config.rpc.clients.calls_max = knobs.rpc_calls_max as usize;
    config.rpc.control.one_way_max = knobs.rpc_one_way_calls_max as usize;
    config.channel.queue_frames_max = knobs.rpc_queue_frames_max as usize;
    config.key_epoch = interval(knobs.key_epoch_ms);
    let (driver, files) = (&mut config.driver, &mut config.files);
    driver.requests_max = knobs.requests_max as usize;
    driver.messages_max = knobs.messages_max as usize;
    files.session_lifetime = Duration::from_millis(knobs.session_lifetime_ms);
    files.remote_directories_percent =
        Some(knobs.remote_directories_percent as u8).filter(|percent| *percent > 0);
    files.overfull_records_min = knobs.overfull_records_min as usize;
    files.idle_after = Duration::from_millis(knobs.group_idle_ms);
    files.deleted_max = knobs.deleted_extents_max;
    files.extent_bytes_max = knobs.extent_bytes_max;
    files.leases.lease = Duration::from_millis(knobs.cache_lease_ms);
    files.leases.hold = Duration::from_millis(knobs.recall_poll_ms);
    files.leases.contended = Duration::from_millis(knobs.uncacheable_ms);
    driver.voter_dead_after = Duration::from_millis(knobs.voter_dead_ms);
    driver.snapshot_every_entries = knobs.snapshot_entries;
    driver.log_trailing_entries = driver.log_trailing_entries.min(knobs.snapshot_entries / 2);
    driver.journal_pinned_bytes_max = knobs.journal_pinned_bytes_max;
    driver.image_chunk_bytes = knobs.snapshot_chunk_bytes as usize;
    let data = &knobs.data;
    config.registry.silent_after = Duration::from_millis(data.silent_after_ms);
    config.registry.lost_after = Duration::from_millis(data.lost_after_ms);
    config.maintenance.pause = Duration::from_millis(data.maintenance_pause_ms);
    config.maintenance.repair_slices_max = data.repair_slices_max as usize;
    config.maintenance.slices_max = data.checked_slices_max as usize;
    config.maintenance.inventory_max = data.inventory_parts_max;
    if plan.workloads.bucket {
        config.maintenance.listing_rest_max = Duration::from_secs(2);
    }
    config.maintenance.grace = Duration::from_millis(data.grace_ms);
    config.compaction.pause = Duration::from_millis(data.compaction_idle_ms * 10);
    config.compaction.live_permille = data.compaction_live_permille;
    config.compaction.extents_max = data.compaction_extents_max as usize;
    config.compaction.bytes_max = data.compaction_bytes_max;
    config.compaction.inline_age = Duration::from_millis(data.inline_age_ms);
    files.inline_bytes_max = data.inline_budget;
    let pressure = &mut files.back_pressure;
    pressure.dead_bytes_free = data.pressure_dead_bytes;
    pressure.dead_permille_min = data.pressure_dead_permille;
    pressure.bytes_per_second = data.pressure_bytes_per_second;
    pressure.pause_max = Duration::from_millis(data.pressure_pause_ms_max);
    let group = &mut driver.group;
    group.seed = plan.seed;
    group.tick = Duration::from_millis(knobs.tick_ms);
    group.heartbeat_ticks = knobs.heartbeat_ticks as usize;
    group.election_ticks_min = (knobs.election_ms_min / knobs.tick_ms) as usize + 1;
    group.election_ticks_max = (knobs.election_ms_max / knobs.tick_ms) as usize;
    // Without a lease every read asks a quorum.
    group.lease = Duration::from_millis(if knobs.lease_reads { knobs.lease_ms } else { 0 });
    group.message_bytes_max = knobs.message_bytes_max;
    group.inflight_messages_max = knobs.inflight_messages_max as usize;
    limits::shrink_server(&mut config, data.slice_bytes_max);
    config
}

#[cfg(test)]
mod tests {
    use super::*;
    use mooseng_meta_maintenance::compaction::CompactionConfig;
    use mooseng_meta_maintenance::registry::RegistryConfig;
    use mooseng_meta_raft::driver::DriverConfig;
    use mooseng_meta_server::MaintenanceConfig;
    use mooseng_meta_service::FileServiceConfig;

    /// Measurements with the default knobs must apply to the real daemons.
    #[test]
    fn default_knobs_match_the_daemon_defaults() {
        let config = server_config(&Plan::quiet("usual", 0), 1);
        assert_eq!(config.driver, DriverConfig::default());
        assert_eq!(config.files, FileServiceConfig::default());
        assert_eq!(config.registry, RegistryConfig::default());
        assert_eq!(config.maintenance, MaintenanceConfig::default());
        assert_eq!(config.compaction, CompactionConfig::default());
    }
}
