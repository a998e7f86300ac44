//! RPCs to chunk servers, whose disks share their connections. Translates replies into the types of [`super::fetch`].
//! Puts are in [`super::putting`].

use super::batch::ReadBatch;
use super::connections::{ByteRate, Connections};
use super::fetch::{PartData, PartRead, ReadFailure};
use super::pace::UploadPace;
use super::table::{ServerList, ServerTable};
use super::{Authorizer, SliceStoreConfig};
use bytes::Bytes;
use futures::channel::mpsc;
use mooseng_core::capability::{PartAccess, PartRight};
use mooseng_core::checksum::decode_checksums;
use mooseng_core::class::LEAF_BYTES;
use mooseng_core::cross_checksum::ContentId;
use mooseng_core::env::{Address, Env};
use mooseng_core::id::{PartId, ServerId};
use mooseng_core::namespace::Refusal;
use mooseng_core::random::Rng;
use mooseng_core::sync::{Mutex, MutexGuard};
use mooseng_core::time::Instant;
use mooseng_core::{plant, probe};
use mooseng_net::proto::chunk::{ChunkClient, PartOutcome, ReadPartReply, ReadPartRequest, ReportBadRequest};
use mooseng_net::rpc::backoff::{RetryBudget, RetryConfig};
use mooseng_net::rpc::{CallError, Channel, Code, ReplyWatch};
use rand_chacha::ChaCha8Rng;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

/// Max entries in each of `reported` and `lost`.
const REPORTED_MAX: usize = 1_024;
/// Hedged reads that turn out needless may add one read to every 20.
const HEDGES: RetryConfig = RetryConfig { tokens_max: 4, tries_per_token: 20 };

pub(super) struct ServerChannels {
    pub(super) env: Env,
    pub(super) config: SliceStoreConfig,
    /// Spreads clients over equal copies.
    pub(super) salt: u64,
    pub(super) authorizer: Option<Arc<dyn Authorizer>>,
    /// A write has waited for the trash since the last refresh.
    pub(super) lacks_space: AtomicBool,
    inner: Mutex<ServersState>,
    /// Requests a refresh of the server table. Each clone of the sender would add a place to the queue.
    refresh: Mutex<mpsc::Sender<()>>,
}

struct ServersState {
    table: ServerTable,
    channels: BTreeMap<(ServerId, Address), Connections>,
    reported: BTreeSet<PartId>,
    /// When a read of each part first failed with a lost connection.
    lost: BTreeMap<PartId, Instant>,
    hedges: RetryBudget,
    pace: UploadPace,
    /// Of all servers, in both directions.
    rate: ByteRate,
    rng: ChaCha8Rng,
}

impl ServersState {
    fn all_channels(&self) -> impl Iterator<Item = &Channel> {
        self.channels.values().flat_map(Connections::channels)
    }

    fn connections_to(&mut self, server: ServerId) -> Option<&mut Connections> {
        let (process, address) = self.table.process(server)?;
        self.channels.get_mut(&(process, address.clone()))
    }
}

impl ServerChannels {
    pub(super) fn new(
        env: &Env,
        config: SliceStoreConfig,
        refresh: mpsc::Sender<()>,
        authorizer: Option<Arc<dyn Authorizer>>,
    ) -> Self {
        let mut rng = env.rng("data store", env.clock().now().as_nanos());
        let salt = rng.word();
        let (table, channels, reported, lost, pace, rate) = Default::default();
        let hedges = RetryBudget::new(HEDGES);
        let inner = Mutex::new(ServersState { table, channels, reported, lost, hedges, pace, rate, rng });
        Self {
            env: env.clone(),
            config,
            salt,
            authorizer,
            lacks_space: AtomicBool::new(false),
            inner,
            refresh: Mutex::new(refresh),
        }
    }

    pub(super) fn update(&self, servers: ServerList) {
        let mut inner = self.lock();
        inner.table.update(servers);
        let ServersState { table, channels, .. } = &mut *inner;
        let processes = table.processes();
        channels.retain(|(process, address), _| {
            processes.contains(&(*process, address)) || table.buckets.has_server(*process, address)
        });
    }

    /// Requests a refresh of the server table without waiting for it.
    pub(super) fn request_refresh(&self) {
        let mut refresh = self.refresh.lock();
        // A full queue means that a refresh is already pending.
        let _ = plant!("refresh-requests-pile-up", refresh.try_send(()), refresh.clone().try_send(()));
    }

    /// Calls `f` with the table and the current time.
    pub(super) fn with_table<T>(&self, f: impl FnOnce(&ServerTable, Instant) -> T) -> T {
        let now = self.now();
        f(&self.lock().table, now)
    }

    pub(super) fn change_table(&self, change: impl FnOnce(&mut ServerTable, Instant)) {
        let now = self.now();
        change(&mut self.lock().table, now);
    }

    pub(super) fn with_pace<T>(&self, f: impl FnOnce(&mut UploadPace, Instant) -> T) -> T {
        let now = self.now();
        f(&mut self.lock().pace, now)
    }

    /// When data last moved while others waited for a full link or a busy disk.
    pub(super) fn slowed_at(&self) -> Instant {
        self.lock().all_channels().map(|channel| channel.traffic().slowed_at).max().unwrap_or_default()
    }

    /// The same for uploads alone. `None` while one of them waits for a server instead.
    pub(super) fn stored_at(&self) -> Option<Instant> {
        let state = self.lock();
        let sent_at = state.all_channels().filter_map(|channel| channel.traffic().sent_at).max();
        sent_at.filter(|_| state.pace.stuck == 0)
    }

    /// Is the reply to a read on its way, behind other data that move? Another read would only add to them.
    pub(super) fn is_on_link(&self, server: ServerId, watch: &ReplyWatch) -> bool {
        let is_moving = |channel: &Channel| channel.has_moved_within(self.config.hedge_max);
        watch.is_answered() && (server.is_bucket() || self.channels_to(server).iter().any(is_moving))
    }

    /// The channels that calls to a disk have used.
    pub(super) fn channels_to(&self, server: ServerId) -> Vec<Channel> {
        self.lock().connections_to(server).map(|found| found.channels().to_vec()).unwrap_or_default()
    }

    /// Records that bytes have reached a disk, or have come from it.
    pub(super) fn on_moved(&self, server: ServerId, bytes: usize) {
        let now = self.now();
        let mut state = self.lock();
        state.rate.add(bytes, now);
        if let Some(connections) = state.connections_to(server) {
            connections.rate.add(bytes, now);
        }
    }

    pub(super) fn bytes_per_second(&self) -> u64 {
        let now = self.now();
        self.lock().rate.per_second(now)
    }

    /// Have data waited for a link or a disk lately? Otherwise a hedge delays nothing.
    pub(super) fn is_congested(&self) -> bool {
        self.now() < self.slowed_at() + 4 * self.config.hedge_max
    }

    pub(super) fn take_hedge_token(&self) -> bool {
        self.lock().hedges.try_spend()
    }

    /// Records a complete read. `refunds` is the number of its hedges that have wasted nothing.
    pub(super) fn on_read(&self, refunds: u32) {
        let hedges = &mut self.lock().hedges;
        (0..=refunds * HEDGES.tries_per_token).for_each(|_| hedges.tried());
    }

    pub(super) fn now(&self) -> Instant {
        self.env.clock().now()
    }

    /// The end of a call to a server, where flash gets the time `usual`.
    pub(super) fn deadline(&self, server: ServerId, usual: Duration) -> Instant {
        self.with_table(|table, now| now + table.timeout(server, usual))
    }

    /// Reads a range of a part. Returns the request with its result.
    pub(super) async fn get(
        self: &Arc<Self>,
        read: PartRead,
        content: ContentId,
        watch: ReplyWatch,
    ) -> Result<(PartRead, Result<PartData, ReadFailure>), Refusal> {
        let started = self.now();
        let access = to_read(read.part, read.server);
        let response = self.authorized(access, |capability| self.get_once(&read, capability, &watch)).await?;
        let now = self.now();
        if matches!(response, Err(CallError::Lost(_))) && self.is_lost_again(read.part, started, now) {
            self.report(&read, read.offset / LEAF_BYTES);
        }
        let result = match response {
            Ok((reply, bytes)) => {
                self.on_moved(read.server, bytes.len());
                part_data(&reply, bytes, content)
            }
            Err(_) => Err(ReadFailure::Unavailable),
        };
        let table = &mut self.lock().table;
        match result {
            Err(ReadFailure::Unavailable) => table.failed(read.server, now),
            Ok(_) | Err(ReadFailure::Gone) => table.succeeded(read.server, Some(now.since(started))),
        }
        Ok((read, result))
    }

    /// Reads a batch. Returns the ranges that arrived intact, each with its index.
    pub(super) async fn get_batch(&self, batch: &ReadBatch) -> Vec<(usize, Bytes)> {
        let Ok(client) = self.client(batch.server) else { return Vec::new() };
        // The ordinary reads that follow avoid a slow server, so it gets no more time than before a hedged read.
        let request = batch.request(|part| self.known_capability(to_read(part, batch.server)));
        match client.read_many(&request, self.deadline(batch.server, self.config.hedge_max)).await {
            Ok((reply, body)) => {
                self.lock().table.succeeded(batch.server, None);
                probe!("several ranges are read in one call");
                batch.verified(&reply, body)
            }
            // The server replied: it is busy, or too old to support this RPC.
            Err(CallError::Status(_)) => Vec::new(),
            Err(_) => {
                let now = self.now();
                self.lock().table.failed(batch.server, now);
                Vec::new()
            }
        }
    }

    async fn get_once(
        &self,
        read: &PartRead,
        capability: u64,
        watch: &ReplyWatch,
    ) -> Result<(ReadPartReply, Bytes), CallError> {
        let request = ReadPartRequest {
            server: read.server.0,
            slice: read.part.slice.raw(),
            index: u32::from(read.part.index),
            offset: read.offset,
            length: read.length,
            capability,
        };
        let (process, client) = self.route(read.server, read.part)?;
        let client = ChunkClient::new(client.channel().watched(watch));
        let result = client.read(&request, self.deadline(read.server, self.config.read_timeout)).await;
        result.inspect_err(|error| self.on_error(read.server, process, error))
    }

    /// Did an earlier read of the part lose its connection, too? A server that cannot read a sector sends the
    /// reply header and then closes the connection.
    fn is_lost_again(&self, part: PartId, started: Instant, now: Instant) -> bool {
        let lost = &mut self.lock().lost;
        if lost.len() >= REPORTED_MAX {
            lost.clear();
        }
        // Concurrent reads fail together, so they count once.
        started > *lost.entry(part).or_insert(now)
    }

    /// Reports a corrupt or unreadable part to its server, once, in the background. The server verifies it.
    pub(super) fn report(self: &Arc<Self>, read: &PartRead, leaf: u32) {
        let (part, server) = (read.part, read.server);
        {
            let mut inner = self.lock();
            if inner.reported.len() >= REPORTED_MAX {
                inner.reported.clear();
            }
            if !inner.reported.insert(part) {
                return;
            }
        }
        let servers = self.clone();
        self.env.spawn("report a bad part", async move {
            let capability = servers.known_capability(to_read(part, server));
            let request = ReportBadRequest {
                server: server.0,
                slice: part.slice.raw(),
                index: u32::from(part.index),
                leaf,
                capability,
            };
            let deadline = servers.deadline(server, servers.config.put_timeout);
            let delivered = match servers.route(server, part) {
                Ok((_, client)) => client.report_bad(&request, deadline).await.is_ok(),
                Err(_) => false,
            };
            if !delivered {
                servers.lock().reported.remove(&part);
            }
        });
    }

    /// The client for calls about a part. For a bucket, it also returns the chunk server that it has chosen.
    pub(super) fn route(
        &self,
        server: ServerId,
        part: PartId,
    ) -> Result<(Option<ServerId>, ChunkClient), CallError> {
        if !server.is_bucket() {
            return Ok((None, self.client(server)?));
        }
        let chosen = self.with_table(|table, now| table.buckets.server_for(server, part.slice, now));
        let (process, address) =
            chosen.ok_or_else(|| CallError::Unreachable("no chunk server serves its bucket".to_owned()))?;
        Ok((Some(process), self.client_of(process, address)))
    }

    /// Lets the next call to a bucket try another chunk server, unless only a capability has expired.
    pub(super) fn on_error(&self, bucket: ServerId, process: Option<ServerId>, error: &CallError) {
        if let Some(process) = process
            && !matches!(error, CallError::Status(status) if status.code == Code::Denied)
        {
            let now = self.now();
            self.lock().table.buckets.failed(bucket, process, now);
        }
    }

    fn client(&self, server: ServerId) -> Result<ChunkClient, CallError> {
        let found = self.lock().table.process(server).map(|(process, address)| (process, address.clone()));
        let Some((process, address)) = found else {
            self.request_refresh();
            return Err(CallError::Unreachable(format!("{server} is not a known chunk server")));
        };
        Ok(self.client_of(process, address))
    }

    fn client_of(&self, process: ServerId, address: Address) -> ChunkClient {
        let now = self.now();
        let connect = || Channel::new(&self.env, address.clone(), self.config.channel.only(process));
        let channels = &mut self.lock().channels;
        let connections =
            channels.entry((process, address.clone())).or_insert_with(|| Connections::new(connect()));
        ChunkClient::new(connections.next(now, connect))
    }

    fn lock(&self) -> MutexGuard<'_, ServersState> {
        self.inner.lock()
    }

    /// How long to wait before the `round`-th round.
    pub(super) fn backoff(&self, round: u32) -> Duration {
        self.config.backoff.wait(round, &mut self.lock().rng)
    }
}

fn to_read(part: PartId, server: ServerId) -> PartAccess {
    PartAccess { slice: part.slice, server, right: PartRight::Read }
}

/// Converts a read reply into data or a failure.
fn part_data(reply: &ReadPartReply, bytes: Bytes, content: ContentId) -> Result<PartData, ReadFailure> {
    match reply.outcome() {
        PartOutcome::Done if !content.matches(&reply.content_id) => Err(ReadFailure::Gone),
        PartOutcome::Done => {
            Ok(PartData { part_length: reply.part_length, sums: decode_checksums(&reply.sums), bytes })
        }
        PartOutcome::Absent | PartOutcome::Damaged => Err(ReadFailure::Gone),
        _ => Err(ReadFailure::Unavailable),
    }
}
