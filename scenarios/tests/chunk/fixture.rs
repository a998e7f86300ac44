//! The test fixture: a few chunk servers and a client node.

use bytes::Bytes;
use mooseng_chunk::{ChunkServerConfig, run};
use mooseng_core::checksum::{decode_checksums, encode_checksums, first_bad_leaf, leaves};
use mooseng_core::env::{Address, Body, Env};
use mooseng_core::id::{ClusterId, PartId, ServerId, SliceId, Slot};
use mooseng_core::identity::Principal;
use mooseng_core::random::mix;
use mooseng_net::proto::chunk::*;
use mooseng_net::rpc::{CallError, Channel, ChannelConfig};
use mooseng_sim_machine::{Fault, MachineConfig, NodeConfig, NodeId, Sim};
use mooseng_storage::StoreConfig;
use std::future::Future;
use std::time::Duration;

pub(crate) const LEAF: usize = 4_096;

pub(crate) struct Fixture {
    pub(crate) sim: Sim,
    pub(crate) client: NodeId,
    pub(crate) count: u64,
}

pub(crate) fn config(server: u64) -> ChunkServerConfig {
    let store = StoreConfig {
        segment_bytes: 64 << 10,
        sector_bytes: 512,
        small_bytes_max: 16 << 10,
        batch_bytes_max: 32 << 10,
        free_bytes_min: 0,
        ..StoreConfig::default()
    };
    ChunkServerConfig {
        cluster: Some(ClusterId(7)),
        store,
        scrub_bytes_per_second: 1 << 20,
        scrub_pause: Duration::from_secs(5),
        compact_pause: Duration::from_secs(1),
        upload_idle_max: Duration::from_secs(20),
        ..ChunkServerConfig::new(ServerId(server), address(server))
    }
}

pub(crate) fn address(server: u64) -> Address {
    Address::new(format!("chunk-{server}:9422"))
}

pub(crate) fn name(server: u64) -> String {
    format!("chunk-{server}")
}

impl Fixture {
    pub(crate) fn new(seed: u64, count: u64) -> Self {
        Self::with_config(seed, count, config)
    }

    pub(crate) fn with_config(seed: u64, count: u64, config: fn(u64) -> ChunkServerConfig) -> Self {
        let mut sim = Sim::new(seed, MachineConfig::calm());
        for server in 1..=count {
            let node = sim.add_node(&name(server), NodeConfig::default());
            sim.certify(node, Principal::chunk(ServerId(server)));
            sim.boot(node, move |env| serve(env, config(server)));
        }
        let client = sim.add_node("client", NodeConfig::default());
        sim.certify(client, Principal::meta(mooseng_core::id::ServerId(9)));
        sim.boot_idle(client);
        // Let the servers create their stores.
        sim.run_for(Duration::from_secs(1));
        Self { sim, client, count }
    }

    /// Runs a task on the client node to completion.
    pub(crate) fn run<T, F>(&mut self, task: impl FnOnce(Caller) -> F) -> T
    where
        T: Send + 'static,
        F: Future<Output = T> + Send + 'static,
    {
        let task = task(Caller::new(self.sim.env(self.client), self.count));
        self.sim.run(self.client, Duration::from_secs(300), task).expect("the task ends")
    }

    pub(crate) fn apply(&self, fault: Fault) {
        self.sim.apply(&fault).unwrap();
    }
}

async fn serve(env: Env, config: ChunkServerConfig) {
    let error = run(env.clone(), config).await.unwrap_err();
    env.halt(error.to_string());
}

/// A client that addresses servers by ID.
#[derive(Clone)]
pub(crate) struct Caller {
    pub(crate) env: Env,
    channels: Vec<Channel>,
}

pub(crate) fn part(number: u64, index: u8) -> PartId {
    PartId { slice: SliceId::new(0, Slot::new(3).unwrap(), number).unwrap(), index }
}

/// Test data derived from the part's ID.
pub(crate) fn bytes(part: PartId, length: usize) -> Bytes {
    let seed = mix(part.slice.raw() << 8 | u64::from(part.index));
    (0..length).map(|at| mix(seed ^ (at as u64 / 8)).to_le_bytes()[at % 8]).collect()
}

impl Caller {
    /// A client of the servers 1 to `count`.
    pub(crate) fn new(env: Env, count: u64) -> Self {
        let channel = |server| Channel::new(&env, address(server), ChannelConfig::default());
        Self { channels: (1..=count).map(channel).collect(), env }
    }

    pub(crate) fn client(&self, server: u64) -> ChunkClient {
        ChunkClient::new(self.channels[server as usize - 1].clone())
    }

    pub(crate) fn deadline(&self) -> mooseng_core::time::Instant {
        self.env.clock().now() + Duration::from_secs(5)
    }

    /// Puts a run of a part's bytes; seals it if a length is given.
    pub(crate) async fn put_run(
        &self,
        server: u64,
        part: PartId,
        offset: usize,
        data: Bytes,
        seal: Option<usize>,
    ) -> Result<PutPartReply, CallError> {
        let request = PutPartRequest {
            server,
            slice: part.slice.raw(),
            index: u32::from(part.index),
            offset: offset as u32,
            sums: encode_checksums(&leaves(part, (offset / LEAF) as u64, &data)).into(),
            seal: seal.is_some(),
            length: seal.unwrap_or(0) as u32,
            capability: 0,
            ..Default::default()
        };
        self.client(server).put(&request, Body::Bytes(data), self.deadline()).await
    }

    pub(crate) async fn put(&self, server: u64, part: PartId, data: Bytes) -> Result<PartOutcome, CallError> {
        let length = data.len();
        Ok(self.put_run(server, part, 0, data, Some(length)).await?.outcome())
    }

    /// Stores the part's test data, which must succeed.
    pub(crate) async fn store(&self, server: u64, part: PartId, length: usize) {
        assert_eq!(self.put(server, part, bytes(part, length)).await.unwrap(), PartOutcome::Done);
    }

    pub(crate) async fn status(&self, server: u64) -> ChunkStatusReply {
        self.client(server).status(&ChunkStatusRequest { server: 0 }, self.deadline()).await.unwrap()
    }

    /// Reads and verifies a range of a part. The inner `Err` is the outcome of a failed read.
    pub(crate) async fn read(
        &self,
        server: u64,
        part: PartId,
        offset: usize,
        length: usize,
    ) -> Result<Result<Bytes, PartOutcome>, CallError> {
        let request = ReadPartRequest {
            server: 0,
            slice: part.slice.raw(),
            index: u32::from(part.index),
            offset: offset as u32,
            length: length as u32,
            capability: 0,
        };
        let (reply, bytes) = self.client(server).read(&request, self.deadline()).await?;
        if reply.outcome() != PartOutcome::Done {
            return Ok(Err(reply.outcome()));
        }
        let sums = decode_checksums(&reply.sums);
        let bad = first_bad_leaf(part, (offset / LEAF) as u64, &bytes, &sums);
        Ok(if bad.is_none() { Ok(bytes) } else { Err(PartOutcome::Mismatch) })
    }

    pub(crate) async fn delete(&self, server: u64, names: &[(PartId, u64)]) -> Vec<PartOutcome> {
        let name = |(part, incarnation): &(PartId, u64)| PartName {
            slice: part.slice.raw(),
            index: u32::from(part.index),
            incarnation: *incarnation,
        };
        let request =
            DeletePartsRequest { server, parts: names.iter().map(name).collect(), ..Default::default() };
        let reply = self.client(server).delete(&request, self.deadline()).await.unwrap();
        reply.outcomes().collect()
    }

    pub(crate) async fn inventory(&self, server: u64) -> Vec<PartEntry> {
        let reply =
            self.client(server).inventory(&InventoryRequest::default(), self.deadline()).await.unwrap();
        assert!(reply.complete);
        reply.parts
    }
}
