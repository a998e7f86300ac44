//! What many disks and slow disks cost a cluster without faults: idle traffic, and hedged reads.

use crate::{Checked, Component, Trial, ensure};
use bytes::Bytes;
use futures::future::try_join_all;
use mooseng_chunk::ChunkServerConfig;
use mooseng_client::data::{SliceStore, SliceStoreConfig};
use mooseng_client::file::compactor::{self, CompactorConfig, WorkerSession};
use mooseng_client::mount::{Mount, MountConfig};
use mooseng_client::{Session, SessionConfig};
use mooseng_core::class::FileClass;
use mooseng_core::env::{Address, Env};
use mooseng_core::id::{ClusterId, GroupId, InodeId, ReplicaId, ServerId};
use mooseng_core::identity::Principal;
use mooseng_core::namespace::{Answer, Op};
use mooseng_core::plant::take_probes;
use mooseng_core::random::Rng;
use mooseng_meta_server::{FormatConfig, MetaServerConfig, format_groups};
use mooseng_meta_state::StateConfig;
use mooseng_meta_state::fixtures::name;
use mooseng_sim_cluster::programs;
use mooseng_sim_machine::{Fault, MachineConfig, NodeId};
use mooseng_sim_oracle::Promise;
use mooseng_sim_plan::NodeName;
use mooseng_storage::StoreConfig;
use std::fmt::Debug;
use std::time::Duration;

pub(super) const ALL: &[Component] = &[
    Component {
        name: "idle-traffic",
        promise: Promise(10),
        machine: |_| MachineConfig::calm(),
        play: compare_traffic,
    },
    Component {
        name: "hedged-reads",
        promise: Promise(10),
        machine: |_| MachineConfig::calm(),
        play: count_hedges,
    },
];

const CLUSTER: ClusterId = ClusterId(9);
const TIMEOUT: Duration = Duration::from_secs(100);
/// For elections, registrations and the first inventories.
const START: Duration = Duration::from_secs(4);
const READS_EACH: u64 = 60;
const SLICE_PAGES: u64 = 64;

fn failure(error: impl Debug) -> String {
    format!("{error:?} without a fault")
}

fn address(node: NodeName) -> Address {
    Address::new(format!("{node}:9421"))
}

fn kill(trial: &Trial, node: NodeName) -> Checked {
    trial.sim.apply(&Fault::Kill { node: node.to_string(), restart_ms: None }).map_err(failure)
}

async fn run_host(env: Env, config: ChunkServerConfig) {
    let session = WorkerSession::new(&env, SessionConfig::new(config.metadata.clone()));
    let store = SliceStore::new(&env, SliceStoreConfig::default(), session.clone());
    env.spawn("worker", compactor::run(env.clone(), CompactorConfig::default(), store, session));
    programs::chunk_server(env, config).await;
}

/// Starts three metadata servers, and hosts with a spinning disk and a worker each. Returns a node for clients.
fn start_cluster(trial: &mut Trial, groups: u16, hosts: u16) -> Checked<(NodeId, SessionConfig)> {
    let first = trial.nodes.len() as u32 + 1;
    let names = [0, 1, 2].map(|index| NodeName::Server(first + index));
    let metadata = Vec::from(names.map(address));
    let voters =
        Vec::from_iter((1..).zip(names).map(|(id, name)| (ReplicaId(id), ServerId(id), address(name))));
    for (server, name) in (1..).map(ServerId).zip(names) {
        let mut config = MetaServerConfig::new(server, address(name));
        config.groups = vec![GroupId::ROOT];
        config.join = Some(names.into_iter().filter(|other| *other != name).map(address).collect());
        config.balance_pause = None;
        let format = FormatConfig {
            cluster: CLUSTER,
            server,
            voters: voters.clone(),
            state: StateConfig::default(),
            journal: config.journal.clone(),
        };
        let node = trial.add_node(name);
        trial.sim.certify(node, Principal::meta(server));
        trial.sim.boot_idle(node);
        let formatting = format_groups(trial.sim.env(node), format, groups);
        trial.sim.run(node, TIMEOUT, formatting).ok_or("formatting hangs")?.map_err(failure)?;
        kill(trial, name)?;
        trial.sim.boot(node, move |env| programs::meta_server(env, config.clone()));
    }
    for index in 0..u32::from(hosts) {
        let name = NodeName::Chunk(first + index);
        let mut config = ChunkServerConfig::new(ServerId(101 + u64::from(index)), address(name));
        config.cluster = Some(CLUSTER);
        config.metadata = metadata.clone();
        config.is_spinning = true;
        // A simulated disk keeps whole segments in memory.
        config.store =
            StoreConfig { segment_bytes: 1 << 20, small_bytes_max: 1 << 18, ..StoreConfig::spinning() };
        let node = trial.add_node(name);
        trial.sim.set_spinning(node);
        trial.sim.certify(node, Principal::chunk(config.server));
        trial.sim.boot(node, move |env| run_host(env, config.clone()));
    }
    let client = trial.add_node(NodeName::Client(first));
    trial.sim.boot_idle(client);
    trial.sim.run_for(START);
    Ok((client, SessionConfig::new(metadata)))
}

#[derive(Debug)]
struct SentBytes {
    all: u64,
    to_mounts: u64,
}

/// Four times the hosts, groups and idle mounts may send five times the bytes.
fn compare_traffic(trial: &mut Trial) -> Checked {
    let count = *trial.rng.pick(&[4, 5, 6]);
    let small = idle_bytes(trial, count)?;
    trial.nodes.iter().try_for_each(|node| kill(trial, *node))?;
    let large = idle_bytes(trial, 4 * count)?;
    // In clusters this small, the heartbeats of groups would hide what the mounts fetch.
    ensure!(
        large.all <= 5 * small.all && large.to_mounts <= 5 * small.to_mounts,
        "{count} of each send {small:?}, but four times as many send {large:?}"
    );
    Ok(())
}

/// The bytes that a new cluster with so many hosts, mounts and groups beside the root sends in 10 s.
fn idle_bytes(trial: &mut Trial, count: u16) -> Checked<SentBytes> {
    let (client, config) = start_cluster(trial, 1 + count, count)?;
    let env = trial.sim.env(client);
    let opening = async move {
        let mut mounts = Vec::new();
        for _ in 0..count {
            mounts.push(Mount::open(&env, MountConfig::new(config.clone())).await.map_err(failure)?);
        }
        Checked::Ok(mounts)
    };
    let _mounts = trial.sim.run(client, TIMEOUT, opening).ok_or("mounting hangs")??;
    trial.sim.run_for(START);
    let all_before = trial.sim.stats().frame_bytes;
    let to_mounts_before = trial.sim.bytes_sent_to(client);
    trial.sim.run_for(Duration::from_secs(10));
    let bytes = SentBytes {
        all: trial.sim.stats().frame_bytes - all_before,
        to_mounts: trial.sim.bytes_sent_to(client) - to_mounts_before,
    };
    trial.log.step(|| format!("{count} of each send {bytes:?}"));
    Ok(bytes)
}

/// Under 1 % of the reads from spinning disks may be hedged.
fn count_hedges(trial: &mut Trial) -> Checked {
    let hosts = *trial.rng.pick(&[3, 4, 6]);
    let readers = *trial.rng.pick(&[2, 3, 4]);
    let (client, config) = start_cluster(trial, 1, hosts)?;
    take_probes();
    let reading = write_and_read(trial.sim.env(client), config, readers);
    trial.sim.run(client, TIMEOUT, reading).ok_or("reading hangs")??;
    let hedged = take_probes().get("a read is hedged").copied().unwrap_or(0);
    let reads = u64::from(readers) * READS_EACH;
    trial.log.step(|| format!("{hedged} of {reads} reads are hedged"));
    ensure!(hedged * 100 < reads, "{hedged} of {reads} reads are hedged");
    Ok(())
}

/// Each reader writes a slice, and then reads random pages of it.
async fn write_and_read(env: Env, config: SessionConfig, readers: u32) -> Checked {
    let session = Session::open(&env, config).await.map_err(failure)?;
    let store = &SliceStore::new(&env, SliceStoreConfig::default(), session.clone());
    let create =
        Op::Create { parent: InodeId::ROOT, name: name("file"), mode: 0o600, umasked: 0, uid: 0, gid: 0 };
    let created = session.mutate(&create).await.map_err(failure)?.outcome;
    let Ok(Answer::Attr(attr)) = created else { return Err(failure(created)) };
    let grant = Op::GrantSlices { inode: attr.inode, count: readers };
    let granted = session.mutate(&grant).await.map_err(failure)?.outcome;
    let Ok(Answer::Slices { first, .. }) = granted else { return Err(failure(granted)) };
    let mut tasks = Vec::new();
    for slice in (0..readers.into()).filter_map(|ahead| first.plus(ahead)) {
        let mut rng = env.rng("pages", slice.raw());
        tasks.push(async move {
            let bytes = Bytes::from(vec![7; SLICE_PAGES as usize * 4_096]);
            let info = store.write_slice(slice, FileClass::default(), bytes).await.map_err(failure)?;
            for _ in 0..READS_EACH {
                store.read(&info, rng.below(SLICE_PAGES) as u32 * 4_096, 4_096).await.map_err(failure)?;
            }
            Checked::Ok(())
        });
    }
    try_join_all(tasks).await.map(drop)
}
