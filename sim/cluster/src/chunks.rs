//! The chunk servers of a run: their configuration from the plan's knobs, and the final inspection of their
//! parts.

use super::compactors::Compactors;
use super::disk_bay::DiskBay;
use super::servers::{CLUSTER, node_config, versions};
use super::site::Site;
use super::workloads::bucket::RunBucket;
use super::workloads::upgrades::Upgrades;
use futures::future::BoxFuture;
use futures::stream::{self, StreamExt};
use mooseng_chunk::{ChunkServerConfig, DiskList};
use mooseng_core::checksum::{decode_checksums, first_bad_leaf};
use mooseng_core::env::{Address, Env};
use mooseng_core::event::Event;
use mooseng_core::id::{PartId, ServerId, SliceId};
use mooseng_core::identity::Principal;
use mooseng_core::setting::Setting;
use mooseng_net::proto::chunk::{
    ChunkClient, ChunkStatusRequest, InventoryRequest, PartEntry, PartOutcome, ReadPartRequest,
};
use mooseng_net::rpc::{Channel, ChannelConfig};
use mooseng_sim_machine::simulated::Simulated;
use mooseng_sim_machine::{Fault, NodeId, Sim};
use mooseng_sim_oracle::FinalChunkServer;
use mooseng_sim_oracle::racks::Domains;
use mooseng_sim_oracle::settings::RateInForce;
use mooseng_sim_plan::{NodeName, NodeRole, Plan, WIRE_VERSION};
use mooseng_storage::{Identity, Role, StoreConfig};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

const PORT: u16 = 9422;
/// Timeout for inspecting one server.
const INSPECT_MAX: Duration = Duration::from_secs(10);
/// Max concurrent part reads.
const READS_MAX: usize = 32;

pub(super) struct ChunkServers {
    nodes: Vec<NodeId>,
    configs: Vec<ChunkServerConfig>,
    /// The disks of the host that has several, by the numbers of their nodes.
    bays: BTreeMap<u32, DiskBay>,
    /// The first server is not in its proper rack yet.
    is_misplaced: Arc<AtomicBool>,
    /// Known only at the end of the run.
    pub(super) retired: BTreeSet<ServerId>,
    pub(super) bucket: Option<RunBucket>,
    pub(super) upgrades: Option<Arc<Upgrades>>,
}

/// How thoroughly to inspect a chunk server.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Depth {
    /// Trust the server's inventory.
    Inventory,
    /// Read and verify every byte.
    Bytes,
}

/// What a chunk server's node runs.
#[derive(Clone)]
pub(super) struct ChunkProcess {
    pub(super) node: NodeId,
    pub(super) number: u32,
    pub(super) config: ChunkServerConfig,
    /// The metadata servers that the compaction worker knows at first.
    pub(super) worker_servers: Vec<Address>,
    compactors: Option<Arc<Compactors>>,
    bay: Option<DiskBay>,
    is_misplaced: Arc<AtomicBool>,
    bucket: Option<RunBucket>,
    upgrades: Option<Arc<Upgrades>>,
}

impl ChunkProcess {
    pub(super) fn start(self, env: Env) -> BoxFuture<'static, ()> {
        let Self { number, mut config, .. } = self;
        if let Some(bay) = &self.bay {
            env.spawn("disk bay", bay.run(env.clone()));
            if config.disks.is_none() {
                return Box::pin(std::future::ready(()));
            }
        }
        if let Some(compactors) = self.compactors {
            env.spawn(
                "compactor",
                compactors.run(env.clone(), number, versions(env.wire_version()), self.worker_servers),
            );
        }
        if number == 1 && self.is_misplaced.load(Ordering::Relaxed) {
            config.rack = "rack-0".to_owned();
        }
        let process = self.upgrades.map(|upgrades| upgrades.start_build(&env, NodeName::Chunk(number)));
        config.process = process.unwrap_or_default();
        config.buckets = self.bucket.map(|bucket| bucket.list(&env)).unwrap_or_default();
        Box::pin(serve(env, config))
    }
}

impl ChunkServers {
    pub(super) fn add(sim: &mut Sim, plan: &Plan, site: Site, metadata: &[Address]) -> Self {
        let numbers = 1..=plan.topology.chunk_servers;
        let add = |number| {
            let node = sim.add_node(&site.node(NodeRole::Chunk, number).to_string(), node_config());
            site.certify(sim, node, Principal::chunk(server_id(number)));
            node
        };
        let nodes = numbers.clone().map(add).collect();
        let mut configs: Vec<_> =
            numbers.map(|number| config(plan, site, number, metadata.to_vec())).collect();
        let bays = plan.shared_host().map(|(first, second)| share_host(&mut configs, first, second));
        Self {
            nodes,
            bays: bays.unwrap_or_default(),
            configs,
            is_misplaced: Arc::new(plan.knobs.data.changes_rack.into()),
            retired: BTreeSet::new(),
            bucket: (plan.workloads.bucket && site == Site::FIRST).then(|| RunBucket::new(plan.seed)),
            upgrades: None,
        }
    }

    /// Writes each server's identity to its disk before faults begin. A server would claim any unformatted
    /// disk that is swapped in. A server with several disks formats none.
    pub(super) fn format(&self, sim: &mut Sim) {
        for (node, config) in self.nodes.iter().zip(&self.configs) {
            let identity = Identity { cluster: CLUSTER, server: config.server };
            let format = |env| async move { identity.format(&env, "", Role::Chunks).await };
            let formatted = sim.run_process(*node, INSPECT_MAX, format);
            formatted.expect("formatting finishes").expect("an empty disk can be formatted");
        }
    }

    pub(super) fn names(&self) -> Vec<String> {
        (1..=self.nodes.len() as u32).map(name).collect()
    }

    /// The names of the servers that are not retired.
    pub(super) fn in_service(&self) -> Vec<String> {
        (1..=self.nodes.len() as u32)
            .filter(|number| !self.retired.contains(&server_id(*number)))
            .map(name)
            .collect()
    }

    pub(super) fn racks(&self) -> BTreeMap<ServerId, String> {
        self.configs
            .iter()
            .filter(|config| !self.retired.contains(&config.server))
            .map(|config| (config.server, config.rack.clone()))
            .collect()
    }

    pub(super) fn domains(&self) -> BTreeMap<ServerId, Domains> {
        let domains = |config: &ChunkServerConfig| Domains {
            rack: config.rack.clone(),
            host: config.address.to_string(),
        };
        self.configs.iter().map(|config| (config.server, domains(config))).collect()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.nodes.is_empty()
    }

    /// The process of each server, with a compaction worker if compaction is enabled.
    pub(super) fn processes(&self, compactors: Option<&Arc<Compactors>>) -> Vec<ChunkProcess> {
        let servers = self.nodes.iter().zip(self.configs.clone()).zip(1..);
        let processes = servers.map(|((&node, config), number)| ChunkProcess {
            node,
            number,
            config,
            worker_servers: compactors.map(|compactors| compactors.servers()).unwrap_or_default(),
            compactors: compactors.cloned(),
            bay: self.bays.get(&number).cloned(),
            is_misplaced: self.is_misplaced.clone(),
            bucket: self.bucket.clone(),
            upgrades: self.upgrades.clone(),
        });
        processes.collect()
    }

    /// Restarts the first server in its proper rack, if it is in another one.
    pub(super) fn finish_rack_change(&self, sim: &mut Sim) {
        if self.is_misplaced.swap(false, Ordering::Relaxed) && !self.is_empty() {
            sim.apply(&Fault::Kill { node: name(1), restart_ms: Some(0) }).expect("the node was added");
        }
    }

    /// The limits of every server that replies, by RPC from `node`.
    pub(super) fn rates(&self, sim: &mut Sim, node: NodeId) -> Vec<RateInForce> {
        let env = sim.env(node).acting_as(super::servers::operator());
        let mut found = Vec::new();
        for config in self.configs.iter().filter(|config| !self.retired.contains(&config.server)) {
            let (env, address) = (env.clone(), config.address.clone());
            let server = config.server.0;
            let ask = async move {
                let deadline = env.clock().now() + INSPECT_MAX;
                client(&env, address).status(&ChunkStatusRequest { server }, deadline).await
            };
            let Some(Ok(reply)) = sim.run(node, INSPECT_MAX, ask) else { continue };
            let rate = |setting, own, in_force| RateInForce { server: config.server, setting, own, in_force };
            found.push(rate(
                Setting::RepairRate,
                config.repair_bytes_per_second,
                reply.repair_bytes_per_second,
            ));
            found.push(rate(Setting::ScrubRate, config.scrub_bytes_per_second, reply.scrub_bytes_per_second));
            let share = 100_u64.saturating_sub(reply.client_share_percent.into());
            found.push(rate(Setting::RepairShare, config.repair_share_percent.into(), share));
        }
        found
    }

    /// Lists the parts of every server that replies, by RPC from `node`.
    pub(super) fn inspect(&self, sim: &mut Sim, node: NodeId, depth: Depth) -> Vec<FinalChunkServer> {
        let env = sim.env(node).acting_as(super::servers::operator());
        let mut found = Vec::new();
        for (config, number) in
            self.configs.iter().zip(1..).filter(|(one, _)| !self.retired.contains(&one.server))
        {
            let listing = list_parts(env.clone(), config.address.clone(), config.server.0, depth);
            if let Some(Some(parts)) = sim.run(node, INSPECT_MAX, listing) {
                let node = NodeName::Chunk(number);
                found.push(FinalChunkServer { node, server: config.server, parts });
            }
        }
        found
    }
}

/// Lets the first node serve the disks of both.
fn share_host(configs: &mut [ChunkServerConfig], first: u32, second: u32) -> BTreeMap<u32, DiskBay> {
    let list = DiskList::default();
    let host = &mut configs[first as usize - 1];
    host.disks = Some(list.clone());
    let address = host.address.clone();
    let bays = [first, second].map(|number| {
        let config = &mut configs[number as usize - 1];
        config.address = address.clone();
        let bay = DiskBay::new(config.store.clone());
        list.insert(config.server, Arc::new(bay.clone()));
        (number, bay)
    });
    bays.into()
}

async fn serve(env: Env, mut config: ChunkServerConfig) {
    config.rpc.versions = versions(env.wire_version());
    config.channel.versions = config.rpc.versions;
    if let Err(error) = mooseng_chunk::run(env.clone(), config).await {
        env.note(Event::Note(format!("the chunk server failed to start: {error}")));
        env.halt(error.to_string());
    }
}

fn client(env: &Env, address: Address) -> ChunkClient {
    let config = ChannelConfig { versions: versions(WIRE_VERSION), ..ChannelConfig::default() };
    ChunkClient::new(Channel::new(env, address, config))
}

async fn list_parts(
    env: Env,
    address: Address,
    server: u64,
    depth: Depth,
) -> Option<Vec<(PartId, Option<u32>)>> {
    let client = client(&env, address);
    let deadline = env.clock().now() + INSPECT_MAX;
    let reply = client.inventory(&InventoryRequest { server, ..Default::default() }, deadline).await.ok()?;
    let mut checks = Vec::with_capacity(reply.parts.len());
    for entry in &reply.parts {
        let part = PartId { slice: SliceId::from_raw(entry.slice)?, index: u8::try_from(entry.index).ok()? };
        let (env, client) = (&env, &client);
        checks.push(async move {
            let trusted = depth == Depth::Inventory;
            let is_sound = !entry.damaged && (trusted || is_intact(env, client, server, part, entry).await);
            (part, is_sound.then_some(entry.length))
        });
    }
    Some(stream::iter(checks).buffered(READS_MAX).collect().await)
}

async fn is_intact(env: &Env, client: &ChunkClient, server: u64, part: PartId, entry: &PartEntry) -> bool {
    let request = ReadPartRequest {
        server,
        slice: entry.slice,
        index: entry.index,
        offset: 0,
        length: entry.length,
        capability: 0,
    };
    let Ok((reply, bytes)) = client.read(&request, env.clock().now() + INSPECT_MAX).await else {
        return false;
    };
    let checksums = decode_checksums(&reply.sums);
    reply.outcome() == PartOutcome::Done
        && bytes.len() == entry.length as usize
        && first_bad_leaf(part, 0, &bytes, &checksums).is_none()
}

/// The rack of the `number`-th chunk server or client.
pub(super) fn rack(plan: &Plan, number: u32) -> String {
    format!("rack-{}", (number - 1) % plan.topology.racks + 1)
}

fn name(number: u32) -> String {
    NodeName::Chunk(number).to_string()
}

pub(super) fn server_id(number: u32) -> ServerId {
    ServerId(Plan::FIRST_CHUNK_SERVER - 1 + u64::from(number))
}

pub(super) fn address(number: u32) -> Address {
    Address::new(format!("{}:{PORT}", name(number)))
}

fn config(plan: &Plan, site: Site, number: u32, metadata: Vec<Address>) -> ChunkServerConfig {
    let data = &plan.knobs.data;
    let millis = Duration::from_millis;
    ChunkServerConfig {
        cluster: Some(site.cluster()),
        rack: rack(plan, number),
        metadata,
        store: StoreConfig {
            segment_bytes: data.segment_bytes,
            sector_bytes: plan.knobs.sector_bytes,
            small_bytes_max: data.small_bytes_max as u32,
            // With tiny batches, segment compaction would dominate the server's work.
            batch_bytes_max: plan.knobs.batch_bytes_max.max(64 << 10) as usize,
            // No reserve: a disk fills only through a planned fault, and then completely.
            free_bytes_min: 0,
            writes_zeros: !data.spinning_layout,
            punch_above_bytes: data.spinning_layout.then_some(1_000),
            caches_tables: data.spinning_layout,
            ..StoreConfig::default()
        },
        scrub_bytes_per_second: data.scrub_bytes_per_second,
        scrub_pause: millis(data.scrub_pause_ms),
        compact_pause: millis(data.compact_pause_ms),
        upload_idle_max: millis(data.upload_idle_ms),
        write_check_pause: (data.write_check_ms > 0).then(|| millis(data.write_check_ms)),
        repair_share_percent: data.repair_share_percent,
        upload_bytes_max: data.upload_bytes_max as usize,
        rebuild_window_leaves: data.rebuild_window_leaves.try_into().expect("the knobs are checked"),
        ..ChunkServerConfig::new(server_id(number), site.address(NodeRole::Chunk, number, PORT))
    }
}
