//! Fake chunk servers and a client node. Parts are stored in memory, survive restarts and can be corrupted.

use crate::cluster::add_idle_node;
use bytes::Bytes;
use mooseng_client::ClientError;
use mooseng_client::data::{ListedServer, ServerList, ServerSource, SliceStore, SliceStoreConfig};
use mooseng_core::checksum;
use mooseng_core::env::{Address, Body, Env};
use mooseng_core::id::{PartId, ServerId, SliceId};
use mooseng_core::identity::Principal;
use mooseng_core::sync::{Mutex, MutexGuard};
use mooseng_net::proto::chunk::*;
use mooseng_net::rpc::{Admission, Call, ServerConfig, Status, serve};
use mooseng_sim_machine::{Fault, MachineConfig, NodeConfig, NodeId, Sim};
use std::collections::BTreeMap;
use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

/// A server's parts, injected faults and counters.
#[derive(Default)]
pub(crate) struct ServerState {
    pub(crate) sealed: BTreeMap<PartId, (Bytes, Vec<u32>)>,
    open: BTreeMap<PartId, BTreeMap<u32, Bytes>>,
    pub(crate) full: bool,
    /// If set, the server replies to this many more puts; later ones hang.
    pub(crate) puts_left: Option<u32>,
    /// If set, reads hang and their offsets are recorded here.
    pub(crate) held_reads: Option<Vec<u32>>,
    pub(crate) reads: u32,
    pub(crate) read_bytes: u64,
    pub(crate) reported: Vec<PartId>,
}

#[derive(Clone)]
pub(crate) struct Server {
    number: u64,
    state: Arc<Mutex<ServerState>>,
}

impl Server {
    pub(crate) fn state(&self) -> MutexGuard<'_, ServerState> {
        self.state.lock()
    }

    /// Flips a bit of a part.
    pub(crate) fn corrupt(&self, part: PartId, at: usize) {
        let mut state = self.state();
        let (bytes, _) = state.sealed.get_mut(&part).expect("the part exists");
        let mut corrupted = bytes.to_vec();
        corrupted[at] ^= 0x10;
        *bytes = corrupted.into();
    }

    fn read_range(&self, request: &ReadPartRequest) -> (ReadPartReply, Bytes) {
        let mut state = self.state();
        let Some((bytes, checksums)) = state.sealed.get(&part(request.slice, request.index)) else {
            let outcome = PartOutcome::Absent.into();
            return (ReadPartReply { outcome, ..ReadPartReply::default() }, Bytes::new());
        };
        let from = (request.offset as usize).min(bytes.len());
        let to = (from + request.length as usize).next_multiple_of(4_096).min(bytes.len());
        let reply = ReadPartReply {
            outcome: PartOutcome::Done.into(),
            part_length: bytes.len() as u32,
            sums: checksum::encode_checksums(&checksums[from / 4_096..to.div_ceil(4_096)]).into(),
            ..Default::default()
        };
        let bytes = bytes.slice(from..to);
        state.read_bytes += bytes.len() as u64;
        (reply, bytes)
    }

    fn put_piece(&self, request: &PutPartRequest, body: Bytes) -> PartOutcome {
        let part = part(request.slice, request.index);
        let checksums = checksum::decode_checksums(&request.sums);
        let mut state = self.state();
        assert_eq!(request.server, self.number, "request sent to the wrong server");
        assert_eq!(request.offset % 4_096, 0);
        if state.full {
            return PartOutcome::NoSpace;
        }
        if checksums != checksum::leaves(part, u64::from(request.offset / 4_096), &body) {
            return PartOutcome::Mismatch;
        }
        let pieces = state.open.entry(part).or_default();
        pieces.insert(request.offset, body);
        if !request.seal {
            return PartOutcome::Done;
        }
        let mut whole = Vec::new();
        for (offset, bytes) in pieces {
            if *offset as usize == whole.len() {
                whole.extend_from_slice(bytes);
            }
        }
        if whole.len() != request.length as usize {
            return PartOutcome::Incomplete;
        }
        let checksums = checksum::leaves(part, 0, &whole);
        if state.sealed.get(&part).is_some_and(|(_, other)| *other != checksums) {
            return PartOutcome::Conflict;
        }
        state.open.remove(&part);
        state.sealed.insert(part, (whole.into(), checksums));
        PartOutcome::Done
    }
}

fn part(slice: u64, index: u32) -> PartId {
    PartId { slice: SliceId::from_raw(slice).expect("a valid slice id"), index: index as u8 }
}

impl Chunk for Server {
    async fn put(&self, _: Call, request: PutPartRequest, body: Bytes) -> Result<PutPartReply, Status> {
        let hangs = {
            let mut state = self.state();
            let hangs = state.puts_left == Some(0);
            state.puts_left = state.puts_left.map(|left| left.saturating_sub(1));
            hangs
        };
        if hangs {
            std::future::pending::<()>().await;
        }
        let outcome = self.put_piece(&request, body).into();
        Ok(PutPartReply { outcome, ..PutPartReply::default() })
    }

    async fn read(&self, _: Call, request: ReadPartRequest) -> Result<(ReadPartReply, Body), Status> {
        self.state().reads += 1;
        let is_held = self.state().held_reads.as_mut().map(|held| held.push(request.offset)).is_some();
        if is_held {
            std::future::pending::<()>().await;
        }
        let (reply, bytes) = self.read_range(&request);
        Ok((reply, if bytes.is_empty() { Body::Empty } else { Body::Bytes(bytes) }))
    }

    async fn read_many(&self, _: Call, request: ReadManyRequest) -> Result<(ReadManyReply, Body), Status> {
        self.state().reads += 1;
        let ranges = request.ranges.iter().map(|range| self.read_range(range));
        let (sums, data): (Vec<Bytes>, Vec<Bytes>) = ranges.map(|(reply, bytes)| (reply.sums, bytes)).unzip();
        let lengths = data.iter().map(|bytes| bytes.len() as u32).collect();
        let content_ids = vec![Bytes::new(); data.len()];
        Ok((
            ReadManyReply { lengths, content_ids, sums: sums.concat().into() },
            Body::Bytes(data.concat().into()),
        ))
    }

    async fn report_bad(&self, _: Call, request: ReportBadRequest) -> Result<ReportBadReply, Status> {
        self.state().reported.push(part(request.slice, request.index));
        Ok(ReportBadReply { outcome: PartOutcome::Damaged.into(), ..Default::default() })
    }

    async fn delete(&self, _: Call, _: DeletePartsRequest) -> Result<DeletePartsReply, Status> {
        Err(Status::unimplemented(403))
    }

    async fn summarize(&self, _: Call, _: SummarizeRequest) -> Result<SummarizeReply, Status> {
        unreachable!("only a leader compares parts")
    }

    async fn inventory(&self, _: Call, _: InventoryRequest) -> Result<InventoryReply, Status> {
        Err(Status::unimplemented(404))
    }

    async fn rebuild(&self, _: Call, _: RebuildPartRequest) -> Result<RebuildPartReply, Status> {
        Err(Status::unimplemented(406))
    }

    async fn status(&self, _: Call, _: ChunkStatusRequest) -> Result<ChunkStatusReply, Status> {
        Err(Status::unimplemented(407))
    }
}

/// A fixed list of chunk servers that replaces the metadata service.
#[derive(Clone)]
pub(crate) struct FixedServers(pub(crate) Vec<ListedServer>);

/// A live and empty chunk server, as the metadata service lists it.
pub(crate) fn listing(number: u64) -> ListedServer {
    ListedServer::new(
        ServerId(number),
        Address::new(format!("chunk-{number}:9422")),
        &format!("rack {}", number % 3),
    )
}

impl ServerSource for FixedServers {
    fn chunk_servers(&self, _: bool) -> impl Future<Output = Result<ServerList, ClientError>> + Send {
        std::future::ready(Ok(self.0.clone().into()))
    }
}

/// Fake chunk servers, numbered from 1, and one client.
pub(crate) struct ChunkWorld {
    pub(crate) sim: Sim,
    pub(crate) servers: BTreeMap<u64, Server>,
    pub(crate) client: NodeId,
    pub(crate) store: SliceStore,
    pub(crate) server_source: FixedServers,
}

impl ChunkWorld {
    pub(crate) fn new(seed: u64, count: u64) -> Self {
        Self::with(seed, count, SliceStoreConfig::default())
    }

    pub(crate) fn with(seed: u64, count: u64, config: SliceStoreConfig) -> Self {
        let mut sim = Sim::new(seed, MachineConfig::calm());
        let mut servers = BTreeMap::new();
        let listed: Vec<_> = (1..=count).map(listing).collect();
        for number in 1..=count {
            let server = Server { number, state: Arc::default() };
            let node = sim.add_node(&format!("chunk-{number}"), NodeConfig::default());
            sim.certify(node, Principal::chunk(ServerId(number)));
            let (handler, listen) = (server.clone(), listing(number).address);
            sim.boot(node, move |env| run(env, listen.clone(), handler.clone()));

            servers.insert(number, server);
        }
        let client = add_idle_node(&mut sim, "client");
        let store = SliceStore::new(&sim.env(client), config, FixedServers(listed.clone()));
        Self { sim, servers, client, store, server_source: FixedServers(listed) }
    }

    /// Runs a task on the client to completion.
    pub(crate) fn run<T, F>(&mut self, task: impl FnOnce(SliceStore) -> F) -> T
    where
        T: Send + 'static,
        F: Future<Output = T> + Send + 'static,
    {
        let task = task(self.store.clone());
        self.sim.run(self.client, Duration::from_secs(120), task).expect("the task ends")
    }

    pub(crate) fn kill(&self, server: u64) {
        let fault = Fault::Kill { node: format!("chunk-{server}"), restart_ms: None };
        self.sim.apply(&fault).expect("the server exists");
    }

    pub(crate) fn server(&self, number: ServerId) -> &Server {
        &self.servers[&number.0]
    }
}

async fn run(env: Env, address: Address, handler: Server) {
    let listener = env.net().listen(&address).await.expect("the address is free");
    let config = ServerConfig::default();
    serve(env, listener, ChunkHandler::new(handler), config, Admission::new(&config)).await;
}
