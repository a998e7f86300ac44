//! Rebuilds a lost part. Reads a minimal set of sources window by window, verifies every leaf, stores the
//! result, and reads it back before replying. Sources are chosen per window, or per leaf if necessary, to
//! avoid damaged ranges.

use super::ChunkShared;
use super::service::outcome_of;
use crate::rebuild::{Rebuild, SourceFault};
use bytes::Bytes;
use futures::future::join_all;
use mooseng_core::checksum::{decode_checksums, first_bad_leaf, leaves};
use mooseng_core::class::{LEAF_BYTES, SLICE_BYTES_MAX, StorageClass};
use mooseng_core::cross_checksum::ContentId;
use mooseng_core::env::{Address, timeout, timeout_if_idle};
use mooseng_core::id::{PartId, ServerId};
use mooseng_core::{plant, probe};
use mooseng_net::proto::chunk::{
    ChunkClient, PartOutcome, PartSource, ReadPartReply, ReadPartRequest, RebuildPartReply,
    RebuildPartRequest, ReportBadRequest,
};
use mooseng_net::rpc::{CallError, Channel, ChannelConfig, Code, Status};
use mooseng_storage::store::{Health, Sealed};
use mooseng_storage::{Store, StoreError};
use std::collections::BTreeMap;
use std::time::Duration;

/// Sources with longer addresses are ignored, because the server keeps a channel per address.
pub(super) const ADDRESS_BYTES_MAX: usize = 1_024;
const LATE_PUT_WAIT_MAX: Duration = Duration::from_secs(1);

/// A validated rebuild request.
pub(super) struct RebuildJob {
    part: PartId,
    class: StorageClass,
    content: ContentId,
    rebuild: Rebuild,
    addresses: BTreeMap<u8, PartSource>,
}

impl RebuildJob {
    pub(super) fn parse(request: &RebuildPartRequest, part: PartId) -> Result<Self, Status> {
        let invalid = |line: &str| Err(Status::new(Code::Invalid, line));
        let Some(class) = StorageClass::from_raw(request.class) else {
            return invalid("class: unknown storage class");
        };
        if request.slice_length > SLICE_BYTES_MAX {
            return invalid("slice_length: exceeds the maximum slice length");
        }
        let Some(content) = ContentId::decode(&request.content_id) else {
            return invalid("content_id: must be empty or have 24 bytes");
        };
        let mut addresses = BTreeMap::new();
        for source in &request.sources {
            if let Ok(index) = u8::try_from(source.index)
                && (1..=ADDRESS_BYTES_MAX).contains(&source.address.len())
            {
                addresses.entry(index).or_insert_with(|| source.clone());
            }
        }
        let sources: Vec<u8> = addresses.keys().copied().collect();
        match Rebuild::new(class, request.slice_length, part.index, &sources) {
            Some(rebuild) => Ok(Self { part, class, content, rebuild, addresses }),
            None => invalid("index: out of range for the storage class"),
        }
    }

    pub(super) async fn execute(mut self, server: &ChunkShared) -> Result<RebuildPartReply, Status> {
        let started = server.env.clock().now();
        let result = self.rebuild_part(server).await;
        let ended = server.env.clock().now();
        server.repair_gate.share.lock().charge(started, ended);
        let failed = self.rebuild.failed().map(u32::from).collect();
        let mut reply = RebuildPartReply { failed, ..Default::default() };
        let outcome = match result {
            Ok(Some(Sealed { root, incarnation })) => {
                server.rebuilt.lock().record(self.part);
                (reply.root, reply.incarnation) = (root.to_vec().into(), incarnation);
                PartOutcome::Done
            }
            Ok(None) => PartOutcome::TooFewSources,
            Err(error) => outcome_of(error)?,
        };
        Ok(RebuildPartReply { outcome: outcome.into(), ..reply })
    }

    /// Rebuilds and stores the part. Returns `None` if too few sources are readable.
    async fn rebuild_part(&mut self, server: &ChunkShared) -> Result<Option<Sealed>, StoreError> {
        let store: &Store = &server.store;
        let length = self.rebuild.length();
        if let Some(sealed) = store.find_intact(self.part, self.content, length).await? {
            return Ok(Some(sealed));
        }
        let small = length <= server.config.store.small_bytes_max;
        let upload = if small { None } else { Some(store.upload().await?) };
        let mut sums = Vec::new();
        let mut whole = Vec::new();
        let mut offset = 0;
        while offset < length {
            let window =
                (u32::from(server.config.rebuild_window_leaves.get()) * LEAF_BYTES).min(length - offset);
            let Some(bytes) = self.window(server, offset, window).await else {
                if let Some(upload) = upload {
                    upload.discard().await?;
                }
                return Ok(None);
            };
            let bytes = Bytes::from(bytes);
            let leaf = offset / LEAF_BYTES;
            sums.extend(leaves(self.part, u64::from(leaf), &bytes));
            match &upload {
                Some(upload) => upload.write(offset, bytes).await?,
                None => whole.extend_from_slice(&bytes),
            }
            offset += window;
        }
        // A hostile writer can put other contents on every server, and must not block repair that way.
        if let Some(forged) = store.info(self.part).filter(|found| found.content != self.content) {
            store.delete(&[(self.part, forged.incarnation)]).await?;
        }
        let stored = match upload {
            Some(upload) => upload.seal(self.part, self.content, length, sums).await,
            None => store.put(self.part, self.content, sums, whole.into()).await,
        };
        let sealed = match stored {
            Err(busy @ StoreError::Busy(_)) => self.await_late_put(server).await?.ok_or(busy)?,
            stored => stored?,
        };
        match store.verify(self.part).await? {
            Health::Good => Ok(Some(sealed)),
            Health::Bad | Health::Absent => Err(StoreError::Damaged),
        }
    }

    /// A put that its client has given up may still be storing the part. The leader repeats a failed order at once, and
    /// each attempt would read all sources again.
    async fn await_late_put(&self, server: &ChunkShared) -> Result<Option<Sealed>, StoreError> {
        let _ = timeout(&server.env, LATE_PUT_WAIT_MAX, server.store.wait_for_change(self.part)).await;
        server.store.find_intact(self.part, self.content, self.rebuild.length()).await
    }

    /// Reconstructs one window, leaf by leaf if too few sources are intact across all of it.
    async fn window(&mut self, server: &ChunkShared, offset: u32, length: u32) -> Option<Vec<u8>> {
        if let Some(bytes) = self.range(server, offset, length).await {
            return Some(bytes);
        }
        let (mut bytes, end) = (Vec::new(), offset + length);
        for at in (offset..end).step_by(LEAF_BYTES as usize) {
            bytes.extend(self.range(server, at, LEAF_BYTES.min(end - at)).await?);
        }
        Some(bytes)
    }

    /// Reconstructs one range, replacing sources that fail.
    async fn range(&mut self, server: &ChunkShared, offset: u32, length: u32) -> Option<Vec<u8>> {
        self.rebuild.begin_window();
        while let Some(picks) = self.rebuild.picks() {
            let reads = picks.iter().map(|index| self.fetch(server, *index, offset, length));
            let mut read = Vec::new();
            for (index, bytes) in picks.iter().zip(join_all(reads).await) {
                match bytes {
                    Ok(bytes) => read.push((*index, bytes)),
                    Err(fault) => {
                        probe!("source of a repair failed");
                        self.rebuild.fail(*index, fault);
                    }
                }
            }
            if read.len() == picks.len() {
                let (class, wanted, bytes) = (self.class, self.part.index, length as usize);
                let cost = bytes * read.len();
                let result =
                    server.env.compute(cost, move || Rebuild::reconstruct(class, wanted, read, bytes)).await;
                return result.ok();
            }
        }
        None
    }

    /// Reads a range of a source part and verifies every leaf.
    async fn fetch(
        &self,
        server: &ChunkShared,
        index: u8,
        offset: u32,
        length: u32,
    ) -> Result<Vec<u8>, SourceFault> {
        let source_length = self.rebuild.source_length(index);
        if offset >= source_length {
            return Ok(Vec::new());
        }
        let source = PartId { slice: self.part.slice, index };
        let from = self.addresses.get(&index).ok_or(SourceFault::Unreadable)?;
        let address = &Address::new(from.address.as_str());
        let holder = (from.process != 0).then_some(ServerId(from.process));
        let request = ReadPartRequest {
            server: from.server,
            slice: source.slice.raw(),
            index: u32::from(index),
            offset,
            length,
            capability: from.capability,
        };
        let mut client =
            ChunkClient::new(holder.map_or_else(
                || server.sources.to(address),
                |holder| server.sources.to_server(address, holder),
            ));
        let mut result = read_source(server, &client, &request).await;
        // An unreadable sector of another part may have closed the shared connection.
        if matches!(result, Err(CallError::Lost(_) | CallError::Unreachable(_))) {
            let config = ChannelConfig { server: holder, ..server.config.channel };
            client = ChunkClient::new(Channel::new(&server.env, address.clone(), config));
            result = read_source(server, &client, &request).await;
        }
        let (reply, bytes) = match result {
            Ok(reply) => reply,
            Err(CallError::Lost(_)) => {
                report(server, client, &request);
                return Err(SourceFault::Unreadable);
            }
            Err(_) => return Err(SourceFault::Unreadable),
        };
        if reply.protects_clients {
            let now = server.env.clock().now();
            server.repair_gate.share.lock().on_source_clients(now);
        }
        if reply.outcome() == PartOutcome::Damaged {
            return Err(plant!(
                "damaged-reply-excludes-source-for-good",
                SourceFault::Damaged,
                SourceFault::Unreadable
            ));
        }
        let left = source_length - offset;
        let wanted = length.min(left) as usize;
        let is_committed = reply.part_length == source_length && self.content.matches(&reply.content_id);
        if reply.outcome() != PartOutcome::Done || !is_committed || bytes.len() < wanted {
            return Err(SourceFault::Unreadable);
        }
        let sums = decode_checksums(&reply.sums);
        let first = u64::from(offset / LEAF_BYTES);
        let bad = first_bad_leaf(source, first, &bytes, &sums);
        if bad.is_some() {
            probe!("source of a repair was corrupt");
            return Err(SourceFault::Damaged);
        }
        Ok(bytes[..wanted].to_vec())
    }
}

/// The read ends by itself if nothing moves. Until then, the rebuild and those that wait for it make progress.
async fn read_source(
    server: &ChunkShared,
    source: &ChunkClient,
    request: &ReadPartRequest,
) -> Result<(ReadPartReply, Bytes), CallError> {
    let ChunkShared { env, config, rebuild_reads, .. } = server;
    let advance = || {
        rebuild_reads.advance();
        true
    };
    let read = source.read(request, env.clock().now() + config.source_timeout);
    let result = timeout_if_idle(env, config.source_timeout, advance, read).await;
    rebuild_reads.advance();
    result.unwrap_or(Err(CallError::Deadline))
}

/// Asks a source to verify its part. A server that hits an unreadable sector sends the reply header and then
/// closes the connection. The call runs in the background because the source may be waiting for this server.
fn report(server: &ChunkShared, source: ChunkClient, read: &ReadPartRequest) {
    let request = ReportBadRequest {
        server: read.server,
        slice: read.slice,
        index: read.index,
        leaf: 0,
        capability: read.capability,
    };
    let deadline = server.env.clock().now() + server.config.source_timeout;
    server.env.spawn("report a lost source", async move {
        // If it does not arrive, the next repair reports it again.
        let _ = source.report_bad(&request, deadline).await;
    });
}
