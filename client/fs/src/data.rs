//! Writes slices to chunk servers and reads them back. Independent of files: callers get slice ids from a
//! grant (writes) or an extent map (reads).
//!
//! Pure state machines make the decisions: [`upload`] (placement), [`fetch`] (choosing and decoding parts),
//! [`table`] (server health). [`servers`] sends the RPCs, and this file runs them concurrently.
//! All of those see only stored bytes. Above them, [`writing`] and [`reading`] convert plain bytes with [`blocks`].

mod authorizer;
mod batch;
pub mod blocks;
mod buckets;
mod connections;
mod encode;
mod error;
mod fetch;
mod hedges;
mod pace;
mod putting;
mod reading;
mod rectangle;
mod server_source;
mod servers;
mod table;
mod upload;
mod writing;

pub use authorizer::Authorizer;
pub use error::DataError;
pub use mooseng_core::placement::FREE_BYTES_MIN;
pub(crate) use table::required_pool;
pub use table::{ListedServer, ServerList};
pub(crate) use writing::scaled;

use crate::error::ClientError;
use bytes::Bytes;
use fetch::{Fetch, FetchStatus, RetryReason};
use futures::channel::mpsc;
use futures::future::{Either, select};
use futures::stream::{self, FuturesUnordered, StreamExt, TryStreamExt};
use hedges::Hedges;
use mooseng_core::class::{FileClass, LEAF_BYTES, SLICE_BYTES_MAX, SliceTarget, StorageClass};
use mooseng_core::env::{Elapsed, Env, sleep, timeout, timeout_if_idle};
use mooseng_core::erasure::Layout;
use mooseng_core::extent::SliceInfo;
use mooseng_core::id::{ServerId, SliceId};
use mooseng_core::limit;
use mooseng_core::sync::Mutex;
use mooseng_core::time::Instant;
use mooseng_net::rpc::ChannelConfig;
use mooseng_net::rpc::backoff::BackoffConfig;
use rectangle::{Rectangle, Strip, join, split};
use servers::ServerChannels;
use std::pin::pin;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Duration;
use upload::{SliceUpload, UploadStatus};

/// A shorter copy is not worth a second step.
const RELAYED_BYTES_MIN: usize = 256 << 10;

/// Provides the list of chunk servers.
pub trait ServerSource: Send + Sync + 'static {
    /// With `lacks_space`, the trash gives way on all full servers.
    fn chunk_servers(
        &self,
        lacks_space: bool,
    ) -> impl Future<Output = Result<ServerList, ClientError>> + Send;

    /// `None` if calls to chunk servers need no capabilities.
    fn authorizer(&self) -> Option<Arc<dyn Authorizer>> {
        None
    }
}

#[derive(Clone, Debug)]
pub struct SliceStoreConfig {
    /// The rack this client is in: copies there are read first.
    pub rack: Arc<str>,
    pub channel: ChannelConfig,
    /// Max bytes per put request; a multiple of 4,096.
    pub put_bytes_max: usize,
    /// How long one server may make no progress with a request before another is tried.
    pub put_timeout: Duration,
    pub read_timeout: Duration,
    /// How long a write retries unavailable servers before it fails.
    pub write_max: Duration,
    /// How long a read retries unavailable servers before it fails. The caller may then try a newer map.
    pub read_max: Duration,
    /// Bounds on the delay before a read sends hedged requests to other servers.
    pub hedge_min: Duration,
    pub hedge_max: Duration,
    pub backoff: BackoffConfig,
    /// Max rectangles of one read in flight.
    pub reads_max: usize,
    /// Refresh interval of the server table.
    pub table_age: Duration,
}

impl Default for SliceStoreConfig {
    fn default() -> Self {
        Self {
            rack: "".into(),
            channel: ChannelConfig::default(),
            put_bytes_max: (rectangle::LEAVES_MAX * LEAF_BYTES) as usize,
            put_timeout: Duration::from_secs(3),
            read_timeout: Duration::from_secs(1),
            write_max: Duration::from_secs(30),
            read_max: Duration::from_secs(3),
            hedge_min: Duration::from_millis(5),
            hedge_max: Duration::from_millis(250),
            backoff: BackoffConfig::default(),
            reads_max: 8,
            table_age: Duration::from_secs(2),
        }
    }
}

/// A range of a slice: of its plain bytes, or below [`reading`] of its stored bytes.
#[derive(Clone, Copy, Debug)]
pub struct SliceRange<'a> {
    pub info: &'a SliceInfo,
    pub offset: u32,
    pub length: u32,
}

/// Reads and writes slices. Clones share the channels and the server table.
#[derive(Clone)]
pub struct SliceStore {
    servers: Arc<ServerChannels>,
    tables: Arc<Mutex<reading::TableCache>>,
    /// The writer sends each copy itself.
    is_direct: bool,
}

/// Bytes that write-behind has queued. They count until this is dropped.
pub(crate) struct QueuedUpload {
    servers: Arc<ServerChannels>,
    bytes: u64,
}

impl Drop for QueuedUpload {
    fn drop(&mut self) {
        self.servers.with_pace(|pace, _| pace.end_queued(self.bytes));
    }
}

/// An upload that counts toward the pace.
struct MeasuredUpload<'a> {
    servers: &'a ServerChannels,
    bytes: u64,
    is_stored: bool,
    is_stuck: bool,
}

impl MeasuredUpload<'_> {
    fn set_stuck(&mut self, is_stuck: bool) {
        if std::mem::replace(&mut self.is_stuck, is_stuck) != is_stuck {
            self.servers
                .with_pace(|pace, _| pace.stuck = if is_stuck { pace.stuck + 1 } else { pace.stuck - 1 });
        }
    }
}

impl Drop for MeasuredUpload<'_> {
    fn drop(&mut self) {
        self.set_stuck(false);
        self.servers.with_pace(|pace, now| pace.end(self.bytes, self.is_stored, now));
    }
}

/// When a transfer stops retrying.
struct RetryTime {
    started: Instant,
    has_failed: bool,
}

impl RetryTime {
    fn new(servers: &ServerChannels) -> Self {
        Self { started: servers.now(), has_failed: false }
    }

    /// The time before the first failure does not count while the link was full.
    fn on_failure(&mut self, servers: &ServerChannels) {
        if !std::mem::replace(&mut self.has_failed, true) {
            self.started = self.started.max(servers.slowed_at());
        }
    }

    fn spent(&self, servers: &ServerChannels) -> Duration {
        servers.now().since(self.started)
    }
}

impl SliceStore {
    /// Refreshes the server table from `source` now, then periodically until the last clone is dropped.
    /// Connects to servers on first use.
    pub fn new(env: &Env, config: SliceStoreConfig, source: impl ServerSource) -> Self {
        assert!(
            config.put_bytes_max > 0 && config.put_bytes_max.is_multiple_of(4_096),
            "put_bytes_max must be a positive multiple of 4096"
        );
        let (refresh, refreshes) = mpsc::channel(0);
        let servers = Arc::new(ServerChannels::new(env, config, refresh, source.authorizer()));
        env.spawn("table of chunk servers", refresh_table(Arc::downgrade(&servers), source, refreshes));
        Self { servers, tables: Arc::default(), is_direct: false }
    }

    /// A clone for a write whose program waits for it. It relays no copy, unless other uploads fill the link.
    pub(crate) fn direct(&self) -> Self {
        Self { is_direct: true, ..self.clone() }
    }

    /// Runs `work` for at most `idle_max`, and beyond that for as long as data keep moving through a full link or a
    /// busy disk.
    pub async fn unless_stalled<T>(
        &self,
        idle_max: Duration,
        work: impl Future<Output = T>,
    ) -> Result<T, Elapsed> {
        let servers = &*self.servers;
        let mut asked_at = servers.now();
        let has_progressed = || {
            // Each new connection begins with a small window, so only the later half counts.
            let before = std::mem::replace(&mut asked_at, servers.now());
            servers.slowed_at() > before + asked_at.since(before) / 2
        };
        timeout_if_idle(&servers.env, idle_max, has_progressed, work).await
    }

    /// When an upload last moved through a full link or a busy disk. `None` while any upload finds no server.
    pub(crate) fn stored_at(&self) -> Option<Instant> {
        self.servers.stored_at()
    }

    /// `None` unless these bytes would be stored within about a second.
    pub(crate) fn queue_upload(&self, bytes: u64) -> Option<QueuedUpload> {
        let fits = self.servers.with_pace(|pace, now| pace.try_queue(bytes, now));
        fits.then(|| QueuedUpload { servers: self.servers.clone(), bytes })
    }

    /// Were too many chunk servers full for this class when the table was fetched last?
    pub fn is_full(&self, class: FileClass) -> bool {
        let Some(target) = self.current_target(class) else { return false };
        let full = self.servers.with_table(|table, _| table.is_full(target.format.redundancy, target.pool));
        if full {
            self.servers.request_refresh();
        }
        full
    }

    /// Does the pool of this class have enough healthy disks with space to spare?
    pub(crate) fn expects_success(&self, class: FileClass) -> bool {
        let Some(SliceTarget { format, pool, .. }) = self.current_target(class) else { return false };
        self.servers.with_table(|table, now| table.expects_success(format.redundancy, pool, now))
    }

    /// The bytes that have lately moved in this time, to or from any chunk server.
    pub(crate) fn bytes_moved_in(&self, time: Duration) -> u64 {
        self.servers.bytes_per_second() / 1_000 * time.as_millis() as u64
    }

    /// A low estimate of the bytes of a class that still fit. Without a class, each slice needs all servers.
    pub fn free_bytes(&self, class: Option<FileClass>) -> u64 {
        let Some(SliceTarget { format, pool, .. }) = class.map(|class| self.likely_target(class)) else {
            return self.servers.with_table(|table, _| table.free_bytes(usize::MAX, None));
        };
        let strict_pool = required_pool(format.redundancy, pool);
        let servers = format.redundancy.parts_to_commit().into();
        self.servers.with_table(|table, _| table.free_bytes(servers, strict_pool))
    }

    /// Stores the parts of a slice, and returns the server of each durable one.
    async fn upload(
        &self,
        slice: SliceId,
        class: StorageClass,
        parts: &[encode::Encoded],
        choose: impl Fn(&table::ServerTable, Instant) -> table::UploadTargets,
    ) -> Result<Vec<Option<ServerId>>, DataError> {
        let servers = &*self.servers;
        let bytes = parts.iter().take(class.data().into()).map(|part| part.bytes.len() as u64).sum();
        let is_direct = self.is_direct && !servers.with_pace(|pace, _| pace.has_backlog());
        servers.with_pace(|pace, now| pace.begin(bytes, now));
        let mut measured = MeasuredUpload { servers, bytes, is_stored: false, is_stuck: false };
        let targets = || servers.with_table(&choose);
        let may_relay = class.is_copies() && !is_direct && bytes >= limit!(RELAYED_BYTES_MIN, 1) as u64;
        let mut time = RetryTime::new(servers);
        let mut upload = SliceUpload::new(slice, class, targets());
        // Further copies wait for the first, which is their source.
        let (mut unsent, mut source) = (Vec::new(), None);
        let mut sends = FuturesUnordered::new();
        let mut receipt = 0;
        let mut rounds = 0;
        loop {
            unsent.extend(upload.sends());
            unsent.retain(|&(index, server)| {
                let is_relayed = may_relay && !servers.with_table(|table, _| table.is_on_loopback(server));
                let waits = is_relayed && source.is_none() && !sends.is_empty();
                if !waits {
                    let source = if is_relayed { source.clone() } else { None };
                    let put = servers.put(server, &parts[usize::from(index)], source);
                    sends.push(async move { (index, server, put.await) });
                }
                waits
            });
            match self.upload_status(&upload, time.spent(servers) >= servers.config.write_max) {
                UploadStatus::Waiting => match sends.next().await {
                    Some((index, server, Ok(Ok(stored)))) => {
                        upload.stored(index, server);
                        source = source.or(stored.source);
                        receipt ^= stored.receipt;
                        measured.set_stuck(false);
                        time = RetryTime::new(servers);
                    }
                    Some((index, server, Ok(Err(failure)))) => {
                        upload.failed(index, server, failure);
                        time.on_failure(servers);
                    }
                    Some((_, _, Err(refusal))) => return Err(DataError::Refused { slice, refusal }),
                    None => unreachable!("a put is in flight"),
                },
                UploadStatus::Durable(parts) => {
                    measured.is_stored = true;
                    if let Some(authorizer) = &servers.authorizer {
                        authorizer.keep_receipt(slice, receipt);
                    }
                    return Ok(parts);
                }
                UploadStatus::Failed(error) => return Err(error),
                UploadStatus::Retry => {
                    rounds += 1;
                    measured.set_stuck(rounds > 1);
                    servers.request_refresh();
                    sleep(&servers.env, servers.backoff(rounds)).await;
                    upload.retry(targets());
                    if rounds > 1 && time.spent(servers) >= servers.config.write_max / 2 {
                        upload.allow_crowding();
                    }
                }
            }
        }
    }

    /// Full servers only delay an upload while the trash takes space.
    fn upload_status(&self, upload: &SliceUpload, timed_out: bool) -> UploadStatus {
        match upload.status(timed_out) {
            UploadStatus::Failed(DataError::NoSpace { slice, what })
                if upload.has_met_full_servers() && self.servers.with_table(|table, _| table.has_trash()) =>
            {
                self.servers.lacks_space.store(true, Ordering::Relaxed);
                if timed_out {
                    UploadStatus::Failed(DataError::TimedOut { slice, what })
                } else {
                    UploadStatus::Retry
                }
            }
            status => status,
        }
    }

    /// Reads and verifies a range of stored bytes. The result is short only at the end of the slice.
    async fn read_stored(&self, info: &SliceInfo, offset: u32, length: u32) -> Result<Bytes, DataError> {
        if info.is_inline() {
            return read_inline(info, offset, length);
        }
        if !is_stored(info) {
            let what = format!("its map is invalid: {} bytes in {} parts", info.length, info.parts.len());
            return Err(DataError::Lost { slice: info.slice, what });
        }
        let layout = Layout::new(info.class, info.length);
        let reads: Vec<_> = split(&layout, offset, length)
            .into_iter()
            .map(|rectangle| self.read_rectangle(info, layout, rectangle))
            .collect();
        let strips: Vec<Vec<Strip>> =
            stream::iter(reads).buffered(self.servers.config.reads_max).try_collect().await?;
        Ok(join(&layout, offset.min(info.length), length, &strips.concat()))
    }

    /// Reads several ranges as [`Self::read_stored`] does. Short ranges on one server share a call.
    pub(crate) async fn read_many_stored(&self, ranges: &[SliceRange<'_>]) -> Result<Vec<Bytes>, DataError> {
        if let [range] = ranges {
            return Ok(vec![self.read_stored(range.info, range.offset, range.length).await?]);
        }
        let SliceStoreConfig { rack, reads_max, .. } = &self.servers.config;
        let batches = self.servers.with_table(|table, now| {
            batch::plan(ranges, table, |info| {
                let mut parts = table.order(info.stored_id(), &info.parts, rack, self.servers.salt, now);
                let server = |part: &u8| info.parts[usize::from(*part)];
                parts.retain(|part| server(part).is_some_and(|server| table.is_healthy(server, now)));
                parts
            })
        });
        let calls: Vec<_> = batches.iter().map(|batch| self.servers.get_batch(batch)).collect();
        let mut found = vec![None; ranges.len()];
        for (index, bytes) in stream::iter(calls).buffer_unordered(*reads_max).concat().await {
            found[index] = Some(bytes);
        }
        let missing = ranges.iter().zip(&found).filter(|(_, found)| found.is_none());
        let reads: Vec<_> =
            missing.map(|(range, _)| self.read_stored(range.info, range.offset, range.length)).collect();
        let read: Vec<Bytes> = stream::iter(reads).buffered(*reads_max).try_collect().await?;
        let mut read = read.into_iter();
        Ok(found.into_iter().filter_map(|found| found.or_else(|| read.next())).collect())
    }

    async fn read_rectangle(
        &self,
        info: &SliceInfo,
        layout: Layout,
        rectangle: Rectangle,
    ) -> Result<Vec<Strip>, DataError> {
        let servers = &*self.servers;
        let (rack, slice) = (&servers.config.rack, info.stored_id());
        let order = servers.with_table(|table, now| table.order(slice, &info.parts, rack, servers.salt, now));
        let mut fetch = Fetch::new(slice, layout, rectangle, &info.parts, order);
        let mut time = RetryTime::new(servers);
        let mut hedges = Hedges::default();
        let mut calls = FuturesUnordered::new();
        let at_once = servers.env.buggify("read hedged at once");
        let mut hedge_delay = if at_once { Duration::ZERO } else { self.hedge_delay(&info.parts) };
        let hedge_delay_max = hedge_delay.max(servers.config.hedge_max).max(servers.config.hedge_min);
        let mut hedge_at = servers.now() + hedge_delay;
        let mut rounds = 0;
        loop {
            for read in fetch.next_reads() {
                calls.push(hedges.watch(read, |watch| self.servers.get(read, info.content_id(), watch)));
            }
            match fetch.status() {
                FetchStatus::Done => break,
                FetchStatus::Waiting => {
                    let timer = pin!(servers.env.clock().sleep_until(hedge_at));
                    match select(calls.next(), timer).await {
                        Either::Left((reply, _)) => {
                            let Ok(reply) = reply.expect("a read is in flight") else { continue };
                            let (read, reply) =
                                reply.map_err(|refusal| DataError::Refused { slice, refusal })?;
                            hedges.on_reply(&read, reply.is_ok());
                            if let [first, ..] = fetch.on_reply(&read, reply)[..] {
                                self.servers.report(&read, first);
                            }
                        }
                        Either::Right(_) => {
                            hedges.on_timer(servers, &mut fetch);
                            hedge_delay = (hedge_delay * 2).clamp(servers.config.hedge_min, hedge_delay_max);
                            hedge_at = servers.now() + hedge_delay;
                        }
                    }
                }
                FetchStatus::Stuck { retry, what } => {
                    rounds += 1;
                    servers.request_refresh();
                    time.on_failure(servers);
                    match retry {
                        RetryReason::None => return Err(DataError::Lost { slice, what }),
                        RetryReason::Unavailable if time.spent(servers) >= servers.config.read_max => {
                            return Err(DataError::TimedOut { slice, what });
                        }
                        RetryReason::Unavailable | RetryReason::Corrupt => {
                            sleep(&servers.env, servers.backoff(rounds)).await;
                            fetch.retry();
                        }
                    }
                }
            }
        }
        drop(calls);
        servers.on_read(hedges.refunds());
        if !fetch.needs_rebuild() {
            return Ok(fetch.finish());
        }
        let work = layout.part_bytes_max() as usize;
        Ok(servers.env.compute(work, move || fetch.finish()).await)
    }

    fn hedge_delay(&self, parts: &[Option<ServerId>]) -> Duration {
        let named: Vec<ServerId> = parts.iter().copied().flatten().collect();
        let config = &self.servers.config;
        let (min, max) = (config.hedge_min, config.hedge_max);
        self.servers.with_table(|table, _| table.hedge_delay(&named, min, max))
    }
}

/// Does this describe a valid slice on chunk servers?
fn is_stored(info: &SliceInfo) -> bool {
    info.parts.len() == usize::from(info.class.parts()) && info.length <= SLICE_BYTES_MAX
}

/// Reads an inline slice, whose bytes came with the map.
fn read_inline(info: &SliceInfo, offset: u32, length: u32) -> Result<Bytes, DataError> {
    if info.inline.len() != info.length as usize {
        let what = format!("its map has {} of its {} bytes", info.inline.len(), info.length);
        return Err(DataError::Lost { slice: info.slice, what });
    }
    let (from, to) = (offset.min(info.length), offset.saturating_add(length).min(info.length));
    Ok(info.inline.slice(from as usize..to as usize))
}

/// Refreshes the server table until the store is dropped: periodically, and on request at a limited rate.
async fn refresh_table(
    store: Weak<ServerChannels>,
    source: impl ServerSource,
    mut refreshes: mpsc::Receiver<()>,
) {
    loop {
        let Some(servers) = store.upgrade() else { return };
        let (env, config) = (servers.env.clone(), servers.config.clone());
        let lacks_space = servers.lacks_space.swap(false, Ordering::Relaxed);
        // Do not keep the store alive while waiting.
        drop(servers);
        let list = source.chunk_servers(lacks_space).await;
        let Some(servers) = store.upgrade() else { return };
        let interval = match list {
            Ok(list) => {
                servers.update(list);
                config.table_age
            }
            Err(_) => servers.backoff(4),
        };
        drop(servers);
        sleep(&env, config.backoff.max.min(interval)).await;
        // Refresh on request or on timeout, whichever comes first.
        let _ = timeout(&env, interval, refreshes.next()).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn inline_slices_are_read_from_their_map() {
        let slice = SliceId::from_raw(1).unwrap();
        let info = SliceInfo::stored(slice, StorageClass::default(), 5, Vec::new());
        assert!(matches!(read_inline(&info, 0, 5), Err(DataError::Lost { .. })), "the bytes are missing");
        let info = SliceInfo { inline: Bytes::from_static(b"hello"), ..info };
        let read = |offset, length| read_inline(&info, offset, length).unwrap();
        assert_eq!([read(0, 5), read(1, 3), read(3, 9), read(7, 1)], ["hello", "ell", "lo", ""]);
        assert_eq!(read(1, u32::MAX), "ello");
    }
}
