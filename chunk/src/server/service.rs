//! The RPC handlers of one disk, for clients, metadata servers and other chunk servers.

use super::ChunkShared;
use super::content::ContentCheck;
use super::repair::RebuildJob;
use super::uploads::UploadPiece;
use crate::incoming::is_valid_run;
use bytes::Bytes;
use futures::channel::oneshot;
use futures::future::join_all;
use mooseng_core::capability::{PartRight, PrincipalId, is_restricted};
use mooseng_core::checksum::{decode_checksums, encode_checksums, first_bad_leaf};
use mooseng_core::class::LEAF_BYTES;
use mooseng_core::env::{Body, FRAME_BODY_BYTES_MAX};
use mooseng_core::extent::{READ_MANY_RANGE_BYTES_MAX, READ_MANY_RANGES_MAX};
use mooseng_core::id::{PartId, SliceId};
use mooseng_core::identity::{Principal, Role};
use mooseng_core::probe;
use mooseng_core::telemetry::{Stage, Trace};
use mooseng_net::convert::{PARTS_MAX, part_index};
use mooseng_net::proto::chunk::*;
use mooseng_net::rpc::{Call, Code, Status};
use mooseng_net::summary;
use mooseng_storage::StoreError;
use mooseng_storage::store::{DeleteOutcome, Health, PartRange, Sealed};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

#[derive(Clone)]
pub(super) struct ChunkService {
    pub(super) server: Arc<ChunkShared>,
    /// Other disks use the same connections. A frame must then not wait for this disk, or end at a bad sector.
    pub(super) has_neighbours: bool,
}

pub(crate) fn invalid(line: impl Into<String>) -> Status {
    Status::new(Code::Invalid, line)
}

pub(crate) fn part(slice: u64, index: u32) -> Result<PartId, Status> {
    let slice = SliceId::from_raw(slice).ok_or_else(|| invalid("slice: invalid slice ID"))?;
    let index = u8::try_from(index).map_err(|_| invalid("index: must be at most 255"))?;
    Ok(PartId { slice, index })
}

pub(crate) fn part_to_read(range: &ReadPartRequest) -> Result<PartId, Status> {
    if !range.offset.is_multiple_of(LEAF_BYTES) {
        return Err(invalid("offset: must be a multiple of 4096"));
    }
    part(range.slice, range.index)
}

/// Maps a store error to the part's outcome, or to a status if the whole call must fail.
pub(crate) fn outcome_of(error: StoreError) -> Result<PartOutcome, Status> {
    match error {
        StoreError::NoSpace => Ok(PartOutcome::NoSpace),
        StoreError::Absent => Ok(PartOutcome::Absent),
        StoreError::Damaged => Ok(PartOutcome::Damaged),
        StoreError::Conflict => Ok(PartOutcome::Conflict),
        StoreError::Mismatch => Ok(PartOutcome::Mismatch),
        StoreError::Busy(_) | StoreError::Storage(_) => Err(status_of(error)),
    }
}

/// Maps a store error to the status of a failed call.
fn status_of(error: StoreError) -> Status {
    match error {
        StoreError::Busy(why) => Status::overloaded(why),
        error => Status::new(Code::Unavailable, error.to_string()),
    }
}

/// Is this a put that only keeps its upload from expiring?
pub(crate) fn only_keeps_upload(request: &PutPartRequest, body: &Bytes) -> bool {
    !request.seal && request.sums.is_empty() && body.is_empty()
}

impl ChunkService {
    /// The part of a put, if the caller may write it here.
    pub(super) fn part_to_put(&self, call: &Call, request: &PutPartRequest) -> Result<PartId, Status> {
        let part = part(request.slice, request.index)?;
        // The leader ignores parts with a higher index in an inventory, so it would never delete them.
        part_index("index", request.index)?;
        self.check_capability(call, part, PartRight::Write, request.capability)?;
        Ok(part)
    }

    fn check_capability(
        &self,
        call: &Call,
        part: PartId,
        right: PartRight,
        capability: u64,
    ) -> Result<(), Status> {
        let principal = &call.claims()?.principal;
        if !is_restricted(principal) {
            return Ok(());
        }
        let now = self.server.env.clock().now();
        self.server.keys.lock().check(principal, (part.slice, right), capability, now)
    }

    /// Records a read or write. Returns true if the caller is a chunk server that should leave time for clients.
    fn record_use(&self, call: &Call) -> bool {
        let now = self.server.env.clock().now();
        let is_client = call.who.as_ref().is_some_and(|claims| claims.principal.role() != Role::Chunk);
        let mut share = self.server.repair_gate.share.lock();
        if is_client {
            share.on_client(now);
        }
        !is_client && share.protects_clients(now)
    }

    /// Reports the rest of the call as time of the disk.
    fn wait_for_disk(&self) {
        Trace::current().enter(Stage::Disk, &self.server.env);
    }

    fn rebuild_mark(&self) -> RebuildMark {
        RebuildMark { incarnation: self.server.incarnation, rebuilds: self.server.rebuilt.lock().mark() }
    }

    /// Deletes stray parts, except those reported as rebuilt since `mark`. Runs in its own task so that
    /// cancelling the call cannot release the lock and let a rebuild start during the deletion.
    async fn delete_unless_rebuilt(
        &self,
        targets: Vec<(PartId, u64)>,
        mark: RebuildMark,
    ) -> Result<Vec<DeleteOutcome>, StoreError> {
        let server = self.server.clone();
        let (done, deleted) = oneshot::channel();
        self.server.env.spawn("delete parts", async move {
            let _guards = server.repair_gate.lock_all(targets.iter().map(|(part, _)| *part).collect()).await;
            let may_delete = |part| {
                mark.incarnation == server.incarnation
                    && server.rebuilt.lock().may_delete(part, mark.rebuilds)
            };
            let (deletable, protected): (Vec<_>, Vec<_>) =
                targets.iter().partition(|(part, _)| may_delete(*part));
            if !protected.is_empty() {
                probe!("part not deleted because it was just rebuilt");
            }
            let deleted = server.store.delete(&deletable).await.map(|deleted| {
                let deleted: BTreeMap<PartId, DeleteOutcome> =
                    deletable.iter().map(|(part, _)| *part).zip(deleted).collect();
                targets
                    .iter()
                    .map(|(part, _)| deleted.get(part).copied().unwrap_or(DeleteOutcome::Conflict))
                    .collect()
            });
            // The caller may have cancelled.
            let _ = done.send(deleted);
        });
        deleted.await.unwrap_or(Err(StoreError::Busy("the server is stopping")))
    }

    async fn store_piece(
        &self,
        writer: &Principal,
        part: PartId,
        request: &PutPartRequest,
        piece: UploadPiece,
    ) -> Result<Option<Sealed>, StoreError> {
        let ChunkShared { env, store, uploads, .. } = &*self.server;
        let now = env.clock().now();
        // `Store::put` verifies a whole part itself. The bytes are still in this core's cache, so neither check is
        // worth a switch to another thread.
        let is_whole = request.seal && piece.offset == 0 && piece.data.len() == request.length as usize;
        let first = u64::from(piece.offset / LEAF_BYTES);
        if !is_whole && first_bad_leaf(part, first, &piece.data, &piece.sums).is_some() {
            return Err(StoreError::Mismatch);
        }
        self.wait_for_disk();
        if !request.seal {
            return uploads.put(part, piece, now).await.map(|()| None);
        }
        let check = ContentCheck::new(writer, request.cross_checksum.clone(), part.index)?;
        if is_whole {
            let content = check.of_bytes(env, piece.data.clone()).await?;
            return store.put(part, content, piece.sums, piece.data).await.map(Some);
        }
        uploads.seal(env, part, piece, request.length, check).await
    }
}

impl Chunk for ChunkService {
    async fn put(&self, call: Call, request: PutPartRequest, body: Bytes) -> Result<PutPartReply, Status> {
        let part = self.part_to_put(&call, &request)?;
        let reply = |outcome: PartOutcome| PutPartReply { outcome: outcome.into(), ..Default::default() };
        if only_keeps_upload(&request, &body) {
            self.server.uploads.keep(part, self.server.env.clock().now());
            return Ok(reply(PartOutcome::Done));
        }
        self.record_use(&call);
        let sums = decode_checksums(&request.sums);
        if !request.sums.len().is_multiple_of(4) || !is_valid_run(request.offset, body.len(), sums.len()) {
            return Err(invalid("sums: expected one checksum per leaf of an aligned range within a slice"));
        }
        let sender = PrincipalId::of(&call.claims()?.principal);
        let piece = UploadPiece { sender, offset: request.offset, sums, data: body };
        let done = self.store_piece(&call.claims()?.principal, part, &request, piece).await;
        match done {
            Ok(Some(Sealed { root, incarnation })) => {
                let stored = self.server.store.info(part);
                let keys = self.server.keys.lock();
                Ok(PutPartReply {
                    root: root.to_vec().into(),
                    incarnation,
                    relay_capability: keys.for_relay(part.slice),
                    receipt: stored.map_or(0, |stored| keys.receipt(part, stored.content)),
                    ..reply(PartOutcome::Done)
                })
            }
            Ok(None) if request.seal => Ok(reply(PartOutcome::Incomplete)),
            Ok(None) => Ok(reply(PartOutcome::Done)),
            Err(error) => outcome_of(error).map(reply),
        }
    }

    async fn read(&self, call: Call, request: ReadPartRequest) -> Result<(ReadPartReply, Body), Status> {
        let part = part_to_read(&request)?;
        self.check_capability(&call, part, PartRight::Read, request.capability)?;
        let protects_clients = self.record_use(&call);
        self.wait_for_disk();
        let length = request.length.min(FRAME_BODY_BYTES_MAX as u32);
        match self.server.store.read_range(part, request.offset, length, self.has_neighbours).await {
            Ok(range) => {
                let reply = ReadPartReply {
                    outcome: PartOutcome::Done.into(),
                    part_length: range.part_length,
                    sums: encode_checksums(&range.sums).into(),
                    protects_clients,
                    content_id: range.content.encode(),
                };
                Ok((reply, range.data))
            }
            Err(error) => {
                Ok((ReadPartReply { outcome: outcome_of(error)?.into(), ..Default::default() }, Body::Empty))
            }
        }
    }

    async fn read_many(&self, call: Call, request: ReadManyRequest) -> Result<(ReadManyReply, Body), Status> {
        let too_long = request.ranges.iter().any(|range| range.length > READ_MANY_RANGE_BYTES_MAX);
        if too_long || request.ranges.len() > READ_MANY_RANGES_MAX {
            return Err(invalid(format!(
                "ranges: ask for at most {READ_MANY_RANGES_MAX}, of {READ_MANY_RANGE_BYTES_MAX} bytes each"
            )));
        }
        self.wait_for_disk();
        let mut reads = Vec::with_capacity(request.ranges.len());
        for range in &request.ranges {
            let part = part_to_read(range)?;
            self.check_capability(&call, part, PartRight::Read, range.capability)?;
            reads.push(self.server.store.read_bytes(part, range.offset, range.length));
        }
        self.record_use(&call);
        let fields = |range: PartRange<Bytes>| (range.data, range.sums, range.content.encode());
        let (data, sums, content_ids): (Vec<Bytes>, Vec<Vec<u32>>, Vec<Bytes>) =
            join_all(reads).await.into_iter().map(|range| range.map(fields).unwrap_or_default()).collect();
        let lengths = data.iter().map(|bytes| bytes.len() as u32).collect();
        let reply = ReadManyReply { lengths, content_ids, sums: encode_checksums(&sums.concat()).into() };
        let body = data.concat();
        Ok((reply, if body.is_empty() { Body::Empty } else { Body::Checksummed(body.into()) }))
    }

    async fn delete(&self, _: Call, request: DeletePartsRequest) -> Result<DeletePartsReply, Status> {
        if request.generation < self.server.generation.get() {
            return Err(invalid("generation: a restore has replaced the caller's group"));
        }
        if request.parts.len() > PARTS_MAX {
            return Err(invalid(format!("parts: at most {PARTS_MAX} at once")));
        }
        let target = |name: &PartName| Ok((part(name.slice, name.index)?, name.incarnation));
        let targets = request.parts.iter().map(target).collect::<Result<Vec<_>, Status>>()?;
        let deleted = match request.mark {
            Some(mark) => self.delete_unless_rebuilt(targets, mark).await,
            None => self.server.store.delete(&targets).await,
        };
        let outcome = |deleted: DeleteOutcome| match deleted {
            DeleteOutcome::Done => PartOutcome::Done,
            DeleteOutcome::Absent => PartOutcome::Absent,
            DeleteOutcome::Conflict => PartOutcome::Conflict,
        };
        let outcomes =
            deleted.map_err(status_of)?.into_iter().map(|deleted| outcome(deleted).into()).collect();
        Ok(DeletePartsReply { outcomes })
    }

    async fn inventory(&self, _: Call, request: InventoryRequest) -> Result<InventoryReply, Status> {
        let after = request.after.map(|after| part(after.slice, after.index)).transpose()?;
        let limit = match request.limit as usize {
            0 => PARTS_MAX,
            limit => limit.min(PARTS_MAX),
        };
        let mark = self.rebuild_mark();
        let (page, complete) = match request.slot.map(summary::slot) {
            None => self.server.store.inventory(after, limit),
            Some(Some(slot)) => self.server.store.inventory_in(slot, after, limit),
            Some(None) => return Err(invalid("slot: must be below 8192")),
        };
        let entry = |info: mooseng_storage::store::PartInfo| PartEntry {
            slice: info.part.slice.raw(),
            index: u32::from(info.part.index),
            length: info.length,
            incarnation: info.incarnation,
            damaged: info.damaged,
            content_id: info.content.encode(),
        };
        let parts = page.into_iter().map(entry).collect();
        Ok(InventoryReply { parts, complete, mark: Some(mark) })
    }

    async fn summarize(&self, _: Call, request: SummarizeRequest) -> Result<SummarizeReply, Status> {
        Ok(request.reply(&self.server.store.digests(), self.rebuild_mark()))
    }

    async fn report_bad(&self, call: Call, request: ReportBadRequest) -> Result<ReportBadReply, Status> {
        let part = part(request.slice, request.index)?;
        self.check_capability(&call, part, PartRight::Read, request.capability)?;
        let _guards = self.server.repair_gate.lock_to_verify(part).await;
        let store = &self.server.store;
        // Every reader of a damaged part reports it; verifying it once is enough.
        let health = if store.is_quarantined(part) { Ok(Health::Bad) } else { store.verify(part).await };
        let outcome = match health.map_err(status_of)? {
            Health::Good => PartOutcome::Done,
            Health::Bad => PartOutcome::Damaged,
            Health::Absent => PartOutcome::Absent,
        };
        if outcome == PartOutcome::Damaged {
            probe!("reported part is bad");
        }
        let content_id = store.info(part).map(|info| info.content.encode()).unwrap_or_default();
        Ok(ReportBadReply { outcome: outcome.into(), content_id })
    }

    async fn rebuild(&self, _: Call, request: RebuildPartRequest) -> Result<RebuildPartReply, Status> {
        let part = part(request.slice, request.index)?;
        let job = RebuildJob::parse(&request, part)?;
        let RebuildPartRequest { slice_length, urgency, wait_ms_max, .. } = request;
        let wait_max = (wait_ms_max > 0).then(|| Duration::from_millis(u64::from(wait_ms_max)));
        if !self.server.repair_gate.pace(&self.server.env, slice_length, urgency, wait_max).await {
            return Ok(RebuildPartReply { outcome: PartOutcome::Busy.into(), ..Default::default() });
        }
        let _guard = self.server.repair_gate.lock(part).await;
        job.execute(&self.server).await
    }

    async fn status(&self, _: Call, _: ChunkStatusRequest) -> Result<ChunkStatusReply, Status> {
        let ChunkShared { config, identity, store, uploads, scrubs, scrubbed_bytes, .. } = &*self.server;
        let space = store.space().await.map_err(status_of)?;
        let usage = store.usage();
        Ok(ChunkStatusReply {
            cluster: identity.cluster.0,
            server: identity.server.0,
            build: config.rpc.build.to_owned(),
            generation: self.server.generation.get(),
            total: space.total,
            free: space.free,
            parts: usage.parts,
            bytes: usage.bytes,
            damaged: usage.damaged,
            uploads: uploads.len() as u64,
            write_error: self.server.write_error.lock().clone().unwrap_or_default(),
            scrubs: scrubs.load(Ordering::Relaxed),
            scrubbed_bytes: scrubbed_bytes.load(Ordering::Relaxed),
            scrub_ended_seconds: self.server.scrub_ended_seconds.load(Ordering::Relaxed),
            is_spinning: config.is_spinning,
            repair_bytes_per_second: self.server.repair_gate.rate.bytes_per_second(),
            scrub_bytes_per_second: self.server.scrub_rate.bytes_per_second(),
            client_share_percent: 100 - self.server.repair_gate.share.lock().percent(),
        })
    }
}
