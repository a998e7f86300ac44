//! Compares the background work of two clusters, one with eight times the data of the other.
//!
//! Chunk servers 101 and 102 hold the bulk. Server 103 has the same few parts in both clusters, and loses them.

use crate::testbed::{Testbed, address, node};
use bytes::Bytes;
use futures::future::join_all;
use mooseng_chunk::{self as chunk, ChunkServerConfig};
use mooseng_core::checksum::{encode_checksums, leaves};
use mooseng_core::class::{CHUNK_BYTES, StorageClass};
use mooseng_core::env::{Address, Body, Env};
use mooseng_core::id::{InodeId, PartId, ServerId, SessionId};
use mooseng_core::identity::Principal;
use mooseng_core::namespace::{Answer, Caller, FileExtent, Op, SliceInfo};
use mooseng_core::plant::with_bug;
use mooseng_core::setting::Drain;
use mooseng_core::time::WallTime;
use mooseng_meta_state::command::{CommandKind, ModeChange, Reply};
use mooseng_meta_state::fixtures::name;
use mooseng_net::proto::admin::{AdminClient, HealthRequest, LeaderReport};
use mooseng_net::proto::chunk::{ChunkClient, ChunkStatusRequest, PartOutcome, PutPartRequest};
use mooseng_net::rpc::{ChannelConfig, Channels};
use mooseng_sim_machine::{Fault, NodeConfig, NodeId};
use mooseng_sim_oracle::long_steps::LongSteps;
use std::time::Duration;

const FILE_SLICES: u32 = 32;
const BATCH_SLICES: usize = 16;
const LARGE_FILES: u64 = 64;
/// Less than one visit for each slice of the large cluster.
const STEPS: LongSteps = LongSteps { visits_max: LARGE_FILES * FILE_SLICES as u64 - 1 };
const LOST_AFTER_SECONDS: u64 = 6;
const TIMEOUT: Duration = Duration::from_secs(5);

/// One metadata server and three chunk servers. It writes without a client, whose work would count.
struct FilledCluster {
    testbed: Testbed,
    servers: Vec<NodeId>,
    operator: NodeId,
    channels: Channels,
    sequence: u64,
}

/// Records visited on all servers, and bytes sent.
#[derive(Clone, Copy, Debug)]
struct Cost {
    visits: u64,
    bytes: u64,
}

fn chunk_address(server: u64) -> Address {
    Address::new(format!("chunk-{server}:9422"))
}

async fn serve_chunks(env: Env, server: u64) {
    let mut config = ChunkServerConfig::new(ServerId(server), chunk_address(server));
    config.metadata = vec![address(1)];
    config.store.segment_bytes = 1 << 20;
    // Scrubbing reads all data on purpose.
    config.scrub_pause = Duration::from_secs(3_600);
    chunk::run(env, config).await.expect("the server starts");
}

impl FilledCluster {
    fn new(files: u64) -> Self {
        let mut testbed = Testbed::formatted(0, 1, None);
        testbed.start_with(1, |config| {
            config.balance_pause = None;
            config.registry.lost_after = Duration::from_secs(LOST_AFTER_SECONDS);
            config.maintenance.slices_max = 4 * BATCH_SLICES;
            config.maintenance.repair_slices_max = BATCH_SLICES;
            config.maintenance.inventory_max = 4 * BATCH_SLICES as u32;
            config.files.session_lifetime = Duration::from_secs(3_600);
        });
        let mut servers = vec![node(1)];
        for server in 101..=103 {
            let node = testbed.sim.add_node(&format!("chunk-{server}"), NodeConfig::default());
            testbed.sim.certify(node, Principal::chunk(ServerId(server)));
            testbed.sim.boot(node, move |env| serve_chunks(env, server));
            servers.push(node);
        }
        let operator = testbed.sim.add_node("client", NodeConfig::default());
        testbed.sim.boot_idle(operator);
        testbed.wait(5);
        let channels = Channels::new(testbed.sim.env(operator), ChannelConfig::default());
        let mut cluster = Self { testbed, servers, operator, channels, sequence: 0 };
        cluster.commit(CommandKind::OpenSession { nonce: [1; 16], caches: false });
        (0..files).for_each(|_| cluster.write([101, 102]));
        cluster.write([101, 103]);
        cluster.testbed.wait(5);
        cluster
    }

    fn commit(&mut self, kind: CommandKind) -> Reply {
        let reply = self.testbed.call(1, |handle| async move { handle.propose(kind).await });
        reply.expect("in time").expect("the server leads").0
    }

    fn mutate(&mut self, op: Op) -> Answer {
        self.sequence += 1;
        let sequence = self.sequence;
        let slot = op.slot();
        match self.commit(CommandKind::Mutate {
            session: SessionId(1),
            sequence,
            low_water: sequence,
            slot,
            op,
            caller: Caller::ROOT,
            plan: None,
        }) {
            Reply::Outcome { outcome: Ok(answer), .. } => answer,
            other => panic!("{other:?}"),
        }
    }

    /// Writes a file with two copies.
    fn write(&mut self, servers: [u64; 2]) {
        let name = name(&self.sequence.to_string());
        let create = Op::Create { parent: InodeId::ROOT, name, mode: 0o644, umasked: 0, uid: 0, gid: 0 };
        let Answer::Attr(attr) = self.mutate(create) else { panic!("no file") };
        let inode = attr.inode;
        let Answer::Slices { first, .. } = self.mutate(Op::GrantSlices { inode, count: FILE_SLICES }) else {
            panic!("no slices")
        };
        let ids = (0..FILE_SLICES.into()).filter_map(|ahead| first.plus(ahead));
        for (index, server) in (0..).zip(servers) {
            self.put(server, ids.clone().map(|slice| PartId { slice, index }));
        }
        let parts = servers.map(|server| Some(ServerId(server)));
        let slices = ids
            .clone()
            .map(|slice| SliceInfo::stored(slice, StorageClass::default(), 1, parts.into()))
            .collect();
        let extents = ids.map(|slice| FileExtent {
            offset: slice.counter() * CHUNK_BYTES,
            length: 1,
            slice,
            slice_offset: 0,
        });
        self.mutate(Op::Commit {
            inode,
            slices,
            extents: extents.collect(),
            mtime: WallTime(1),
            terms: Default::default(),
        });
    }

    fn put(&mut self, server: u64, parts: impl Iterator<Item = PartId>) {
        let deadline = self.testbed.sim.env(self.operator).clock().now() + TIMEOUT;
        let puts = join_all(parts.map(|part| {
            let client = ChunkClient::new(self.channels.to(&chunk_address(server)));
            let data = Bytes::from_static(b"x");
            let sums = encode_checksums(&leaves(part, 0, &data)).into();
            let request = PutPartRequest {
                server,
                slice: part.slice.raw(),
                index: part.index.into(),
                sums,
                seal: true,
                length: 1,
                ..Default::default()
            };
            async move { client.put(&request, Body::Bytes(data), deadline).await }
        }));
        for reply in self.testbed.sim.run(self.operator, TIMEOUT, puts).expect("in time") {
            assert_eq!(reply.expect("a reply").outcome(), PartOutcome::Done);
        }
    }

    fn report(&mut self) -> LeaderReport {
        let client = AdminClient::new(self.channels.to(&address(1)));
        let deadline = self.testbed.sim.env(self.operator).clock().now() + TIMEOUT;
        let reply = self.testbed.sim.run(self.operator, TIMEOUT, async move {
            client.health(&HealthRequest::default(), deadline).await
        });
        reply.expect("in time").expect("a reply").report.expect("the server leads")
    }

    fn stored_on(&mut self, server: u64) -> u64 {
        let client = ChunkClient::new(self.channels.to(&chunk_address(server)));
        let deadline = self.testbed.sim.env(self.operator).clock().now() + TIMEOUT;
        let reply = self.testbed.sim.run(self.operator, TIMEOUT, async move {
            client.status(&ChunkStatusRequest { server: 0 }, deadline).await
        });
        reply.expect("in time").expect("a reply").parts
    }

    /// Fails if a step of `work` is too long.
    fn measure(&mut self, work: impl FnOnce(&mut Self)) -> Result<Cost, String> {
        self.servers.iter().for_each(|node| _ = self.testbed.sim.take_work(*node));
        self.testbed.sim.take_stats();
        work(self);
        let mut cost = Cost { visits: 0, bytes: self.testbed.sim.take_stats().frame_bytes };
        for node in &self.servers {
            let work = self.testbed.sim.take_work(*node);
            STEPS.check(work)?;
            cost.visits += work.visits;
        }
        Ok(cost)
    }

    /// Asks for the health once a second, as each metadata server's process does.
    fn watch(&mut self, seconds: u64) {
        for _ in 0..seconds {
            self.testbed.wait(1);
            assert!(self.report().slices.is_some(), "one call counts all suspects");
        }
    }
}

#[test]
fn idle_work_and_the_repair_of_one_disk_do_not_grow_with_the_cluster() {
    let [small, large] = [LARGE_FILES / 8, LARGE_FILES].map(|files| {
        let mut cluster = FilledCluster::new(files);
        // The first report of a term reads the placement of all slices. Later ones read only the changes.
        assert!(cluster.report().tolerance.is_some());
        let idle = cluster.measure(|cluster| cluster.watch(10)).unwrap();
        cluster.testbed.fault(&Fault::Crash { node: "chunk-103".into(), restart_ms: None });
        let repair = cluster.measure(|cluster| cluster.watch(LOST_AFTER_SECONDS + 2)).unwrap();
        assert_eq!(cluster.report().repaired, u64::from(FILE_SLICES));
        [idle, repair]
    });
    println!("idle and repair: {small:?}; with eight times the data: {large:?}");
    for (small, large) in small.into_iter().zip(large) {
        assert!(
            small.visits > 0 && large.visits < small.visits * 11 / 10 && large.bytes < small.bytes * 11 / 10
        );
    }
}

#[test]
fn an_emptied_disk_is_repaired_at_once_and_in_short_steps() {
    let mut cluster = FilledCluster::new(LARGE_FILES);
    cluster.testbed.fault(&Fault::Empty { node: "chunk-102".into(), restart_ms: Some(1) });
    cluster.measure(|cluster| cluster.testbed.wait(2)).unwrap();
    let report = cluster.report();
    assert_eq!(report.chunk_servers[1].parts_expected, 0, "all its parts are known to be missing");
    cluster.measure(|cluster| cluster.testbed.wait(15)).unwrap();
    assert_eq!(cluster.testbed.state_of(1, 1).data.part_bytes(ServerId(102)), 0);

    cluster.testbed.fault(&Fault::Crash { node: "chunk-103".into(), restart_ms: None });
    let mut count = || cluster.measure(|cluster| cluster.testbed.wait(2));
    assert!(count().is_ok() && count().is_ok() && with_bug("batch-takes-all-slices", count).is_err());
}

#[test]
fn a_moved_part_is_deleted_when_its_readers_have_had_their_time() {
    let mut cluster = FilledCluster::new(1);
    cluster.commit(CommandKind::ServerMode {
        server: ServerId(103),
        change: ModeChange::Drain(Drain::KeepSpread),
    });
    cluster.testbed.wait(LOST_AFTER_SECONDS);
    assert_eq!(
        (cluster.testbed.state_of(1, 1).data.part_bytes(ServerId(103)), cluster.stored_on(103)),
        (0, FILE_SLICES.into())
    );
    cluster.testbed.wait(3);
    assert_eq!(cluster.stored_on(103), 0);
}
