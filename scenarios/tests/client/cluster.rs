//! Files on a real cluster of three metadata servers, six chunk servers and two clients, with power failures
//! and bit rot during writes.

use crate::chunk::{FixedServers, listing};
use bytes::Bytes;
use futures::future::join_all;
use mooseng_chunk::ChunkServerConfig;
use mooseng_client::data::{ListedServer, SliceStore, SliceStoreConfig};
use mooseng_client::file::{FileConfig, FileService, OpenFile, OpenFileSet, Size};
use mooseng_client::{Session, SessionConfig};
use mooseng_core::checksum::{encode_checksums, leaves};
use mooseng_core::env::{Address, Body, Env, sleep};
use mooseng_core::extent::{FileExtent, NewSlice};
use mooseng_core::id::{ClusterId, GroupId, InodeId, PartId, ReplicaId, ServerId, SliceId};
use mooseng_core::identity::Principal;
use mooseng_core::namespace::{Answer, Attr, Caller, CommitTerms, Name, Op, Query};
use mooseng_core::random::Rng;
use mooseng_meta_server::backup::LeaderClient;
use mooseng_meta_server::{self as server, FormatConfig, MetaServerConfig};
use mooseng_meta_state::StateConfig;
use mooseng_net::convert::write_caller;
use mooseng_net::proto::chunk::{
    ChunkClient, InventoryRequest, PartEntry, PartOutcome, PutPartRequest, ReadPartRequest,
};
use mooseng_net::proto::metadata::{MetadataClient, MutateRequest};
use mooseng_net::rpc::{CallError, Channel, ChannelConfig, Channels, Code};
use mooseng_sim_cluster::programs;
use mooseng_sim_machine::{Fault, MachineConfig, NodeConfig, NodeId, Sim, Spot};
use std::sync::Arc;
use std::time::Duration;

pub(crate) const CLUSTER: ClusterId = ClusterId(9);
pub(crate) const METADATA_SERVERS: u64 = 3;
const CHUNK_SERVERS: u64 = 6;

pub(crate) fn metadata(number: u64) -> Address {
    Address::new(format!("meta-{number}:9421"))
}

pub(crate) fn metadata_addresses() -> Vec<Address> {
    (1..=METADATA_SERVERS).map(metadata).collect()
}

/// Adds and boots a node that runs only the tasks of the test.
pub(crate) fn add_idle_node(sim: &mut Sim, name: &str) -> NodeId {
    let node = sim.add_node(name, NodeConfig::default());
    sim.boot_idle(node);
    node
}

/// Applies `fault` after `ms` milliseconds, from a task on `node`.
pub(crate) fn fault_after(sim: &mut Sim, node: NodeId, ms: u64, fault: Fault) {
    let (env, control) = (sim.env(node), sim.control().clone());
    sim.spawn(node, "fault", async move {
        sleep(&env, Duration::from_millis(ms)).await;
        control.apply(&fault).unwrap();
    });
}

fn server_config(number: u64) -> MetaServerConfig {
    let mut config = MetaServerConfig::new(ServerId(number), metadata(number));
    config.groups = vec![GroupId(1)];
    config.join = Some((1..=METADATA_SERVERS).filter(|other| *other != number).map(metadata).collect());
    config
}

pub(crate) fn add_metadata_servers(sim: &mut Sim) {
    add_tuned_metadata_servers(sim, |_| {});
}

pub(crate) fn add_tuned_metadata_servers(sim: &mut Sim, tune: fn(&mut MetaServerConfig)) {
    add_metadata_groups(sim, 1, tune);
}

pub(crate) fn add_metadata_groups(sim: &mut Sim, groups: u16, tune: fn(&mut MetaServerConfig)) {
    let voters: Vec<_> = (1..=METADATA_SERVERS)
        .map(|number| (ReplicaId(number), ServerId(number), metadata(number)))
        .collect();
    for number in 1..=METADATA_SERVERS {
        let node = sim.add_node(&format!("meta-{number}"), NodeConfig::default());
        sim.certify(node, Principal::meta(ServerId(number)));
        let mut config = server_config(number);
        tune(&mut config);
        let format = FormatConfig {
            cluster: CLUSTER,
            server: config.server,
            voters: voters.clone(),
            state: StateConfig::default(),
            journal: config.journal.clone(),
        };
        sim.boot_idle(node);
        let env = sim.env(node);
        sim.run(node, Duration::from_secs(30), server::format_groups(env, format, groups)).unwrap().unwrap();
        sim.apply(&Fault::Kill { node: format!("meta-{number}"), restart_ms: None }).unwrap();
        sim.boot(node, move |env| programs::meta_server(env, config.clone()));
    }
}

/// Adds chunk servers that send heartbeats to `metadata`, which may be empty.
pub(crate) fn add_chunk_servers(sim: &mut Sim, metadata: &[Address]) -> Vec<ListedServer> {
    let add = |number: u64| {
        let mut config = ChunkServerConfig::new(ServerId(number), listing(number).address);
        (config.cluster, config.metadata) = (Some(CLUSTER), metadata.to_vec());
        let node = sim.add_node(&format!("chunk-{number}"), NodeConfig::default());
        sim.certify(node, Principal::chunk(ServerId(number)));
        sim.boot(node, move |env| programs::chunk_server(env, config.clone()));
        listing(number)
    };
    (1..=CHUNK_SERVERS).map(add).collect()
}

/// The session and file layer of a mount, without its namespace layer.
struct Mount {
    session: Session,
    files: OpenFileSet,
}

impl Mount {
    async fn new(env: Env, servers: Vec<ListedServer>) -> Self {
        Self::with_slices(env, servers, 600_000).await
    }

    async fn with_slices(env: Env, servers: Vec<ListedServer>, slice_bytes_max: usize) -> Self {
        let session = Session::open(&env, SessionConfig::new(metadata_addresses())).await.unwrap();
        let store = SliceStore::new(&env, SliceStoreConfig::default(), FixedServers(servers));
        let config = FileConfig { flush_bytes: 600_000, slice_bytes_max, ..FileConfig::default() };
        Self { files: OpenFileSet::new(&env, config, store, Arc::new(session.clone())), session }
    }

    async fn mutate(&self, op: Op) -> Attr {
        match self.session.mutate(&op).await.unwrap().outcome.unwrap() {
            Answer::Attr(attr) => attr,
            other => panic!("unexpected reply {other:?} to {op:?}"),
        }
    }

    async fn create(&self, name: String, class: &str) -> OpenFile {
        let name = Name::new(name).unwrap();
        let created = self
            .mutate(Op::Create { parent: InodeId::ROOT, name, mode: 0o600, umasked: 0, uid: 0, gid: 0 })
            .await;
        let class = class.parse().unwrap();
        self.open(self.mutate(Op::SetClass { inode: created.inode, class }).await)
    }

    async fn lookup(&self, name: String) -> Attr {
        let name = Name::new(name).unwrap();
        let query = Query::Lookup { parent: InodeId::ROOT, name };
        match self.session.query(&query).await.unwrap().outcome.unwrap() {
            Answer::Attr(attr) => attr,
            other => panic!("unexpected reply {other:?} to a lookup"),
        }
    }

    fn open(&self, attr: Attr) -> OpenFile {
        self.files.open(
            attr.inode,
            attr.class,
            Size { bytes: attr.size, version: attr.version, replacements: 0 },
        )
    }
}

fn name(number: u64) -> String {
    format!("file {number}")
}

/// Writes and truncates a file at random, then closes it. Returns the expected contents.
async fn write(env: Env, mount: Arc<Mount>, number: u64) -> Vec<u8> {
    let mut rng = env.rng("story", number);
    let class = ["ec=4+2", "copies=2", "copies=3"][number as usize % 3];
    let file = mount.create(name(number), class).await;
    let mut model: Vec<u8> = Vec::new();
    for _ in 0..25 {
        let offset = rng.below(model.len() as u64 + 20_000);
        let length = rng.between(1, 200_000) as usize;
        let bytes: Vec<u8> = (0..length).map(|_| rng.word() as u8).collect();
        file.write(offset, &bytes).await.unwrap();
        let end = offset as usize + length;
        model.resize(model.len().max(end), 0);
        model[offset as usize..end].copy_from_slice(&bytes);
        match rng.below(8) {
            0 => {
                let size = rng.below(model.len() as u64 + 5_000);
                file.truncate(&Caller::ROOT, size).await.unwrap();
                model.resize(size as usize, 0);
            }
            1 => file.fsync().await.unwrap(),
            2 => {
                let from = rng.below(model.len() as u64) as usize;
                let read = file.read(from as u64, 100_000).await.unwrap();
                assert!(read == model[from..model.len().min(from + 100_000)]);
            }
            _ => sleep(&env, Duration::from_millis(rng.below(60))).await,
        }
    }
    file.flush().await.unwrap();
    model
}

fn client(sim: &mut Sim, name: &str, servers: &[ListedServer]) -> (NodeId, Arc<Mount>) {
    let node = add_idle_node(sim, name);
    let mount = Mount::new(sim.env(node), servers.to_vec());
    (node, Arc::new(sim.run(node, Duration::from_secs(60), mount).expect("a session opens")))
}

fn spawn_faults(sim: &mut Sim, node: NodeId) {
    let crash = |node: &str| Fault::Crash { node: node.to_owned(), restart_ms: Some(300) };
    let rot = Spot { prefix: "store/".into(), ..Spot::default() };
    let faults = [
        (100, crash("chunk-1")),
        (300, crash("meta-1")),
        (600, Fault::BitRot { node: "chunk-2".into(), spot: rot.clone(), sectors: 2 }),
        (700, crash("chunk-3")),
        (900, Fault::Isolate { node: "chunk-4".into(), for_ms: Some(400) }),
        (1_000, crash("meta-2")),
        (1_500, crash("chunk-5")),
        (1_600, Fault::BitRot { node: "chunk-2".into(), spot: rot, sectors: 2 }),
        (1_900, Fault::Pause { node: "chunk-6".into(), for_ms: Some(300) }),
    ];
    for (ms, fault) in faults {
        fault_after(sim, node, ms, fault);
    }
}

#[test]
fn files_survive_faults_that_their_class_tolerates() {
    for seed in 0..3 {
        let mut machine = MachineConfig::calm();
        if seed > 0 {
            // Enable buggify, so that rare paths run often.
            (machine.buggify_point_ppm, machine.buggify_fire_ppm) = (400_000, 50_000);
        }
        let mut sim = Sim::new(seed, machine);
        add_metadata_servers(&mut sim);
        let servers = add_chunk_servers(&mut sim, &[]);
        let (writer, mount) = client(&mut sim, "writer", &servers);
        spawn_faults(&mut sim, writer);
        let env = sim.env(writer);
        let files = join_all((0..6).map(|number| write(env.clone(), mount.clone(), number)));
        let models = sim.run(writer, Duration::from_secs(300), files).expect("the writers finish");
        let (reader, mount) = client(&mut sim, "reader", &servers);
        let reading = async move {
            for (model, number) in models.into_iter().zip(0..) {
                let attr = mount.lookup(name(number)).await;
                assert_eq!(attr.size, model.len() as u64, "seed {seed}, file {number}");
                assert!(
                    mount.open(attr).read(0, 1 << 30).await.unwrap() == model,
                    "seed {seed}, file {number}"
                );
            }
        };
        sim.run(reader, Duration::from_secs(300), reading).expect("the reader finishes");
    }
}

/// Returns a chunk server's parts and the data of the first one.
async fn stored_parts(env: &Env, server: &ListedServer) -> (Vec<PartEntry>, Bytes) {
    let chunk = ChunkClient::new(Channel::new(env, server.address.clone(), ChannelConfig::default()));
    let deadline = env.clock().now() + Duration::from_secs(5);
    let parts = chunk.inventory(&InventoryRequest::default(), deadline).await.unwrap().parts;
    let Some(first) = parts.first() else { return (parts, Bytes::new()) };
    let (slice, index, length) = (first.slice, first.index, first.length);
    let request = ReadPartRequest { server: 0, slice, index, offset: 0, length, capability: 0 };
    let (_, bytes) = chunk.read(&request, deadline).await.unwrap();
    (parts, bytes)
}

/// Both copies are corrupt at the same offset. A third server has an intact stray copy.
#[test]
fn the_last_good_copy_is_not_deleted_as_a_stray() {
    let mut sim = Sim::new(7, MachineConfig::calm());
    add_metadata_servers(&mut sim);

    let servers = add_chunk_servers(&mut sim, &metadata_addresses());
    let (node, mount) = client(&mut sim, "client", &servers);
    let (env, reader) = (sim.env(node), mount.clone());
    let story = async move {
        let file = mount.create(name(1), "copies=2").await;
        file.write(0, &[7; 500_000]).await.unwrap();
        file.flush().await.unwrap();
        let all = join_all(servers.iter().map(|server| stored_parts(&env, server))).await;
        let holds = |at: &usize| !all[*at].0.is_empty();
        let [one, other] = (0..servers.len()).filter(holds).collect::<Vec<_>>()[..] else {
            panic!("{all:?}")
        };
        let third = (0..servers.len()).find(|at| !holds(at)).unwrap();
        let (entry, bytes) = (&all[one].0[0], all[one].1.clone());
        let part = PartId { slice: SliceId::from_raw(entry.slice).unwrap(), index: entry.index as u8 };
        let request = PutPartRequest {
            server: servers[third].server.0,
            slice: entry.slice,
            index: entry.index,
            offset: 0,
            sums: encode_checksums(&leaves(part, 0, &bytes)).into(),
            seal: true,
            length: entry.length,
            capability: 0,
            ..Default::default()
        };
        let address = servers[third].address.clone();
        let chunk = ChunkClient::new(Channel::new(&env, address, ChannelConfig::default()));
        let deadline = env.clock().now() + Duration::from_secs(5);
        let reply = chunk.put(&request, Body::Bytes(bytes), deadline).await.unwrap();
        assert_eq!(reply.outcome(), PartOutcome::Done);
        ([one, other], servers[third].clone(), env)
    };
    let (owners, third, env) = sim.run(node, Duration::from_secs(60), story).unwrap();
    for at in owners {
        let spot = Spot { prefix: "store/parts/".into(), from: Some(0), to: Some(4_096), newest: false };
        sim.apply(&Fault::BitRot { node: format!("chunk-{}", at + 1), spot, sectors: 1 }).unwrap();
    }
    sim.run_for(Duration::from_secs(150));
    let left = async move { stored_parts(&env, &third).await.0.len() };
    assert_eq!(sim.run(node, Duration::from_secs(60), left), Some(1));
    let read = async move { reader.open(reader.lookup(name(1)).await).read(0, 1 << 20).await };
    assert!(sim.run(node, Duration::from_secs(60), read).unwrap().is_ok_and(|read| read == vec![7; 500_000]));
}

/// A paused server makes the check last longer than the repair.
#[test]
fn fsck_reports_damage_that_is_repaired_while_it_runs() {
    let mut sim = Sim::new(7, MachineConfig::calm());
    add_metadata_servers(&mut sim);
    let servers = add_chunk_servers(&mut sim, &metadata_addresses());
    let (node, mount) = client(&mut sim, "client", &servers[..2]);
    let env = sim.env(node);
    let control = sim.control().clone();
    let story = async move {
        let file = mount.create(name(1), "copies=2").await;
        file.write(0, &[7; 500_000]).await.unwrap();
        file.flush().await.unwrap();
        sleep(&env, Duration::from_secs(5)).await;
        control.apply(&Fault::Pause { node: "chunk-6".into(), for_ms: Some(25_000) }).unwrap();
        sleep(&env, Duration::from_secs(5)).await;
        let spot = Spot { prefix: "store/parts/".into(), from: Some(0), to: Some(4_096), newest: false };
        control.apply(&Fault::BitRot { node: "chunk-1".into(), spot, sectors: 1 }).unwrap();
        let channels = Channels::new(env.clone(), ChannelConfig::default());
        let mut leader = LeaderClient::new(&env, channels, metadata_addresses(), Duration::from_secs(60));
        server::fsck::run(&mut leader, true).await.unwrap().findings.listed
    };
    let listed = sim.run(node, Duration::from_secs(120), story).unwrap();
    let [finding] = &listed[..] else { panic!("{listed:?}") };
    assert_eq!((finding.kind.name(), finding.path.as_deref()), ("repaired", Some(&b"/file 1"[..])));
    assert!(finding.text.ends_with("was damaged on server 1"), "{finding:?}");
}

#[test]
fn thousands_of_small_parts_are_rebuilt_within_seconds() {
    const SLICES: u64 = 6_000;
    let mut sim = Sim::new(9, MachineConfig::calm());
    add_metadata_servers(&mut sim);
    let servers = add_chunk_servers(&mut sim, &metadata_addresses());
    let node = add_idle_node(&mut sim, "client");
    let (env, all) = (sim.env(node), servers.clone());
    let write = async move {
        let mount = Mount::with_slices(env, all, 1_000).await;
        let file = mount.create(name(1), "copies=2").await;
        for batch in 0..SLICES / 100 {
            file.write(batch * 100_000, &[7; 100_000]).await.unwrap();
            file.flush().await.unwrap();
        }
    };
    sim.run(node, Duration::from_secs(60), write).unwrap();
    let parts_on_survivors = |sim: &mut Sim| {
        let (env, survivors) = (sim.env(node), servers[1..].to_vec());
        let count = async move {
            let counts = join_all(survivors.iter().map(|server| stored_parts(&env, server))).await;
            counts.iter().map(|(parts, _)| parts.len() as u64).sum::<u64>()
        };
        sim.run(node, Duration::from_secs(60), count).unwrap()
    };
    sim.apply(&Fault::Kill { node: "chunk-1".into(), restart_ms: None }).unwrap();
    sim.run_for(Duration::from_secs(59));
    assert!(parts_on_survivors(&mut sim) < 2 * SLICES - 1_500, "the server is not lost yet");
    sim.run_for(Duration::from_secs(3));
    assert_eq!(parts_on_survivors(&mut sim), 2 * SLICES);
}

/// A majority of three metadata servers is two copies.
#[test]
fn a_retried_inline_commit_respects_its_storage_class() {
    const CLASS: &str = "copies=3,strict";
    let mut sim = Sim::new(8, MachineConfig::calm());
    add_metadata_servers(&mut sim);
    let (node, mount) = client(&mut sim, "client", &[]);
    let env = sim.env(node);
    let retry = async move {
        let inode = mount.create(name(1), CLASS).await.inode();
        let slice = <dyn FileService>::grant(&mount.session, inode, 1).await.unwrap()[0];
        let stored = NewSlice::stored(slice, CLASS.parse().unwrap(), 5, Vec::new());
        let slices = vec![NewSlice { inline: "bytes".into(), ..stored }];
        let extents = vec![FileExtent { offset: 0, length: 5, slice, slice_offset: 0 }];
        let op =
            Op::Commit { inode, slices, extents, mtime: env.clock().wall(), terms: CommitTerms::default() };
        let sequence = mount.session.begin(&op).await.unwrap().keep_sequence(drop);
        let request = MutateRequest {
            session: mount.session.id().0,
            sequence,
            low_water: sequence,
            slot: u32::from(op.slot().get()),
            op: Some((&op).into()),
            caller: write_caller(&Caller::ROOT),
            uncertain: true,
            ..MutateRequest::default()
        };
        let mut errors = Vec::new();
        for number in 1..=METADATA_SERVERS {
            let server = MetadataClient::new(Channel::new(&env, metadata(number), ChannelConfig::default()));
            let deadline = env.clock().now() + Duration::from_secs(5);
            errors.push(server.mutate(&request, deadline).await.unwrap_err());
        }
        errors
    };
    let errors = sim.run(node, Duration::from_secs(60), retry).unwrap();
    let refuses =
        |error: &CallError| matches!(error, CallError::Status(status) if status.code == Code::StoreFirst);
    assert!(errors.iter().any(refuses), "{errors:?}");
}
