//! The RPC handlers for one bucket. Nothing is rebuilt into a bucket, and it has no digests.

use super::BucketConfig;
use super::object;
use super::pieces::Pieces;
use super::store::BucketStore;
use crate::incoming::is_valid_run;
use crate::keys::CapabilityKeys;
use crate::server::content::ContentCheck;
use crate::server::service::{invalid, only_keeps_upload, outcome_of, part, part_to_read};
use bytes::Bytes;
use futures::lock::Mutex as TaskLock;
use mooseng_core::capability::{PartRight, is_restricted};
use mooseng_core::checksum::{decode_checksums, encode_checksums, first_bad_leaf};
use mooseng_core::class::{LEAF_BYTES, SLICE_BYTES_MAX};
use mooseng_core::env::{Body, BucketError, Env, FRAME_BODY_BYTES_MAX, Progress};
use mooseng_core::id::{PartId, SliceId};
use mooseng_core::identity::{Principal, Role};
use mooseng_core::random::mix;
use mooseng_core::sync::Mutex;
use mooseng_core::telemetry::{Stage, Trace};
use mooseng_core::time::Instant;
use mooseng_core::{limit, probe};
use mooseng_net::convert::{self, PARTS_MAX};
use mooseng_net::proto::chunk::*;
use mooseng_net::rpc::{Call, Code, Status};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// Max whole objects that are being stored or verified. Each is in memory.
const WHOLE_OBJECTS_MAX: usize = 8;
/// The largest page of S3.
const LISTED_MAX: usize = 1_000;

pub(crate) struct BucketService {
    pub(super) store: BucketStore,
    pub(super) keys: Mutex<CapabilityKeys>,
    pub(super) pieces: Mutex<Pieces>,
    /// The newest generation that the process has followed.
    pub(super) generation: Arc<AtomicU64>,
    turns: [TaskLock<()>; WHOLE_OBJECTS_MAX],
    /// That of all whole objects, because they wait for each other's turns.
    pub(crate) progress: Progress,
}

impl BucketService {
    pub(super) fn new(env: Env, config: BucketConfig, generation: Arc<AtomicU64>) -> Self {
        Self {
            store: BucketStore::new(env, config),
            keys: Mutex::default(),
            pieces: Mutex::default(),
            generation,
            turns: Default::default(),
            progress: Progress::default(),
        }
    }

    fn now(&self) -> Instant {
        self.store.env.clock().now()
    }

    fn turn(&self, slice: SliceId) -> &TaskLock<()> {
        &self.turns[mix(slice.raw()) as usize % WHOLE_OBJECTS_MAX]
    }

    fn check(&self, call: &Call, part: PartId, right: PartRight, capability: u64) -> Result<(), Status> {
        let principal = &call.claims()?.principal;
        if right == PartRight::Write && matches!(principal.role(), Role::Mount | Role::Gateway) {
            return Err(Status::new(Code::Denied, "only workers store parts in a bucket"));
        }
        if part.index != 0 {
            return Err(invalid("index: a slice in a bucket has one part"));
        }
        if is_restricted(principal) {
            self.keys.lock().check(principal, (part.slice, right), capability, self.now())?;
        }
        Ok(())
    }

    pub(crate) async fn put(
        &self,
        call: &Call,
        request: PutPartRequest,
        body: Bytes,
    ) -> Result<PutPartReply, Status> {
        let part = part(request.slice, request.index)?;
        self.check(call, part, PartRight::Write, request.capability)?;
        let reply = |outcome: PartOutcome| PutPartReply { outcome: outcome.into(), ..Default::default() };
        if only_keeps_upload(&request, &body) {
            self.pieces.lock().keep(part.slice, self.now());
            return Ok(reply(PartOutcome::Done));
        }
        let sums = decode_checksums(&request.sums);
        if body.is_empty() || !is_valid_run(request.offset, body.len(), sums.len()) {
            return Err(invalid("sums: expected one checksum per leaf of an aligned range within a slice"));
        }
        if first_bad_leaf(part, u64::from(request.offset / LEAF_BYTES), &body, &sums).is_some() {
            return Ok(reply(PartOutcome::Mismatch));
        }
        let added = self.pieces.lock().add(part.slice, request.offset, body, sums, self.now());
        match added {
            Ok(()) if request.seal => {
                self.seal(&call.claims()?.principal, part.slice, request).await.map(reply)
            }
            Ok(()) => Ok(reply(PartOutcome::Done)),
            Err(error) => outcome_of(error).map(reply),
        }
    }

    async fn seal(
        &self,
        writer: &Principal,
        slice: SliceId,
        request: PutPartRequest,
    ) -> Result<PartOutcome, Status> {
        let env = &self.store.env;
        let _turn = self.turn(slice).lock().await;
        let Some((pieces, sums)) = self.pieces.lock().take(slice, request.length) else {
            return Ok(PartOutcome::Incomplete);
        };
        let Ok(check) = ContentCheck::new(writer, request.cross_checksum, 0) else {
            return Ok(PartOutcome::Mismatch);
        };
        let data = env.compute(request.length as usize, move || Bytes::from(pieces.concat())).await;
        let Ok(content) = check.of_bytes(env, data.clone()).await else { return Ok(PartOutcome::Mismatch) };
        let object = env.compute(data.len(), move || object::encode(&data, &sums)).await;
        Trace::current().enter(Stage::Disk, env);
        let is_stored = self.store.put(slice, content, object, &self.progress).await.map_err(uncertain)?;
        Ok(if is_stored { PartOutcome::Done } else { PartOutcome::Conflict })
    }

    pub(crate) async fn read(
        &self,
        call: &Call,
        request: ReadPartRequest,
        progress: &Progress,
    ) -> Result<(ReadPartReply, Body), Status> {
        let part = part_to_read(&request)?;
        self.check(call, part, PartRight::Read, request.capability)?;
        Trace::current().enter(Stage::Disk, &self.store.env);
        let length = request.length.min(FRAME_BODY_BYTES_MAX as u32);
        let Some(leaves) =
            self.store.read(part, request.offset, length, progress).await.map_err(uncertain)?
        else {
            self.store.condition.lock().on_verified(part.slice, false, self.now());
            return Ok((
                ReadPartReply { outcome: PartOutcome::Absent.into(), ..Default::default() },
                Body::Empty,
            ));
        };
        probe!("an object is read");
        let reply = ReadPartReply {
            outcome: PartOutcome::Done.into(),
            part_length: leaves.part_length,
            sums: encode_checksums(&leaves.sums).into(),
            protects_clients: false,
            content_id: leaves.content_id,
        };
        Ok((reply, if leaves.data.is_empty() { Body::Empty } else { Body::Checksummed(leaves.data) }))
    }

    pub(crate) async fn report_bad(
        &self,
        call: &Call,
        request: ReportBadRequest,
    ) -> Result<ReportBadReply, Status> {
        let part = part(request.slice, request.index)?;
        self.check(call, part, PartRight::Read, request.capability)?;
        let _turn = self.turn(part.slice).lock().await;
        let found = self.store.read(part, 0, SLICE_BYTES_MAX, &self.progress).await.map_err(uncertain)?;
        let outcome = match &found {
            Some(leaves) if leaves.is_intact => PartOutcome::Done,
            Some(_) => PartOutcome::Damaged,
            None => PartOutcome::Absent,
        };
        self.store.condition.lock().on_verified(part.slice, outcome == PartOutcome::Done, self.now());
        let content_id = found.map(|leaves| leaves.content_id).unwrap_or_default();
        Ok(ReportBadReply { outcome: outcome.into(), content_id })
    }

    pub(crate) async fn delete(&self, request: DeletePartsRequest) -> Result<DeletePartsReply, Status> {
        if request.parts.len() > PARTS_MAX || request.mark.is_some() {
            return Err(invalid(format!("parts: at most {PARTS_MAX} at once, and none of a live slice")));
        }
        if request.generation < self.generation.load(Ordering::Relaxed) {
            return Err(invalid("generation: a restore has replaced the caller's group"));
        }
        let slices = request.parts.iter().map(|name| convert::slice("slice", name.slice));
        let slices = slices.collect::<Result<Vec<_>, _>>()?;
        self.store.delete(&slices, request.generation).await.map_err(uncertain)?;
        Ok(DeletePartsReply { outcomes: vec![PartOutcome::Done.into(); slices.len()] })
    }

    pub(crate) async fn inventory(&self, request: InventoryRequest) -> Result<InventoryReply, Status> {
        let after = request.after.map(|after| convert::slice("after", after.slice)).transpose()?;
        let slot = convert::slot("slot", request.slot.unwrap_or(0))?;
        let wanted = if request.limit == 0 { usize::MAX } else { request.limit as usize };
        let limit = wanted.min(limit!(LISTED_MAX, 3));
        let (slices, complete) = self.store.list(slot, after, limit).await.map_err(uncertain)?;
        let parts = slices.into_iter().map(|(slice, length)| PartEntry {
            slice: slice.raw(),
            length,
            ..Default::default()
        });
        Ok(InventoryReply { parts: parts.collect(), complete, mark: None })
    }
}

/// A request that has failed may still take effect.
fn uncertain(error: BucketError) -> Status {
    Status::new(Code::Uncertain, format!("a request to the bucket has failed: {error}"))
}
