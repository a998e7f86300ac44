//! Passes each call to the disk or the bucket that it names. One that hangs or fails delays no call to another.

use super::disks::Disks;
use super::lock;
use super::service::ChunkService;
use crate::bucket::BucketService;
use crate::shares::CallShares;
use bytes::Bytes;
use futures::future::{BoxFuture, Either, select};
use mooseng_core::env::{Body, timeout_at};
use mooseng_core::id::ServerId;
use mooseng_core::identity::Roles;
use mooseng_core::plant;
use mooseng_core::time::Instant;
use mooseng_net::proto::chunk::*;
use mooseng_net::rpc::{Call, Code, Status};
use std::pin::{Pin, pin};
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// A call is refused up to this long before its deadline. A caller that gets no replies opens its circuit breaker,
/// which would also fail its calls to the other disks.
const REPLY_MARGIN_MAX: Duration = Duration::from_millis(100);

#[derive(Clone)]
pub(super) struct DiskRouter {
    pub(super) disks: Arc<Disks>,
}

/// A call that counts toward its disk's share until it is dropped.
struct DiskCall<'a> {
    service: ChunkService,
    /// `None` for the only disk of a process.
    shares: Option<&'a Mutex<CallShares>>,
    bytes: usize,
    deadline: Instant,
}

/// Likewise, for a bucket.
struct BucketCall<'a> {
    service: Arc<BucketService>,
    disks: &'a Disks,
    shares: &'a Mutex<CallShares>,
    bucket: ServerId,
    bytes: usize,
    deadline: Instant,
}

fn reply_deadline(deadline: Instant, now: Instant) -> Instant {
    deadline - (deadline.since(now) / 8).min(REPLY_MARGIN_MAX)
}

impl DiskRouter {
    fn shares_of(&self, call: &Call) -> Result<&Mutex<CallShares>, Status> {
        let is_server = Roles::SERVERS.contains(call.claims()?.principal.role());
        Ok(if is_server { &self.disks.server_calls } else { &self.disks.client_calls })
    }

    /// `None` if the call is for a disk.
    fn admit_to_bucket(
        &self,
        call: &Call,
        server: u64,
        bytes: usize,
    ) -> Result<Option<BucketCall<'_>>, Status> {
        let bucket = ServerId(server);
        if !bucket.is_bucket() {
            return Ok(None);
        }
        let disks = &*self.disks;
        let service = disks.buckets.find(bucket, disks.env.clock().now())?;
        let shares = self.shares_of(call)?;
        if !lock(shares).admit(bucket, bytes) {
            return Err(Status::overloaded("too many calls wait for this bucket"));
        }
        Ok(Some(BucketCall { service, disks, shares, bucket, bytes, deadline: call.deadline }))
    }

    fn admit(&self, call: &Call, server: u64, bytes: usize) -> Result<DiskCall<'_>, Status> {
        let disks = &*self.disks;
        let service = ChunkService { server: disks.find(server)?, has_neighbours: disks.are_several() };
        let shares = self.shares_of(call)?;
        let shares = plant!("hung-disk-takes-all-calls", service.has_neighbours, false).then_some(shares);
        if shares.is_some_and(|shares| !lock(shares).admit(service.server.config.server, bytes)) {
            return Err(Status::overloaded("too many calls wait for this disk"));
        }
        Ok(DiskCall { service, shares, bytes, deadline: call.deadline })
    }
}

impl DiskCall<'_> {
    async fn run<T>(&self, work: Pin<&mut impl Future<Output = Result<T, Status>>>) -> Result<T, Status> {
        let disk = &self.service.server;
        let Some(halted) = disk.halted.clone() else { return work.await };
        let deadline = reply_deadline(self.deadline, disk.env.clock().now());
        match timeout_at(&disk.env, deadline, select(halted, work)).await {
            Ok(Either::Right((result, _))) => result,
            Ok(Either::Left(_)) => Err(Status::new(Code::Uncertain, "the disk was closed during the call")),
            Err(_) => Err(Status::new(Code::Deadline, "the disk has not answered in time")),
        }
    }
}

impl Drop for DiskCall<'_> {
    fn drop(&mut self) {
        if let Some(shares) = self.shares {
            lock(shares).release(self.service.server.config.server, self.bytes);
        }
    }
}

impl BucketCall<'_> {
    /// The box keeps the calls to disks small.
    async fn run<T>(&self, work: BoxFuture<'_, Result<T, Status>>) -> Result<T, Status> {
        let env = &self.disks.env;
        let result = timeout_at(env, reply_deadline(self.deadline, env.clock().now()), work).await;
        result.unwrap_or_else(|_| Err(Status::new(Code::Deadline, "the bucket has not answered in time")))
    }
}

impl Drop for BucketCall<'_> {
    fn drop(&mut self) {
        lock(self.shares).release(self.bucket, self.bytes);
    }
}

impl Chunk for DiskRouter {
    async fn put(&self, call: Call, request: PutPartRequest, body: Bytes) -> Result<PutPartReply, Status> {
        if let Some(admitted) = self.admit_to_bucket(&call, request.server, body.len())? {
            return admitted.run(Box::pin(admitted.service.put(&call, request, body))).await;
        }
        let admitted = self.admit(&call, request.server, body.len())?;
        admitted.run(pin!(admitted.service.put(call, request, body))).await
    }

    async fn read(&self, call: Call, request: ReadPartRequest) -> Result<(ReadPartReply, Body), Status> {
        if let Some(admitted) = self.admit_to_bucket(&call, request.server, 0)? {
            return admitted.run(Box::pin(admitted.service.read(&call, request))).await;
        }
        let admitted = self.admit(&call, self.disks.or_only(request.server), 0)?;
        admitted.run(pin!(admitted.service.read(call, request))).await
    }

    async fn read_many(&self, call: Call, request: ReadManyRequest) -> Result<(ReadManyReply, Body), Status> {
        let server = request.ranges.first().map_or(0, |range| range.server);
        if request.ranges.iter().any(|range| range.server != server) {
            return Err(Status::new(Code::Invalid, "ranges: must all be on one disk"));
        }
        let admitted = self.admit(&call, self.disks.or_only(server), 0)?;
        admitted.run(pin!(admitted.service.read_many(call, request))).await
    }

    async fn delete(&self, call: Call, request: DeletePartsRequest) -> Result<DeletePartsReply, Status> {
        if let Some(admitted) = self.admit_to_bucket(&call, request.server, 0)? {
            return admitted.run(Box::pin(admitted.service.delete(request))).await;
        }
        let admitted = self.admit(&call, request.server, 0)?;
        admitted.run(pin!(admitted.service.delete(call, request))).await
    }

    async fn inventory(&self, call: Call, request: InventoryRequest) -> Result<InventoryReply, Status> {
        if let Some(admitted) = self.admit_to_bucket(&call, request.server, 0)? {
            return admitted.run(Box::pin(admitted.service.inventory(request))).await;
        }
        let admitted = self.admit(&call, self.disks.or_only(request.server), 0)?;
        admitted.run(pin!(admitted.service.inventory(call, request))).await
    }

    async fn summarize(&self, call: Call, request: SummarizeRequest) -> Result<SummarizeReply, Status> {
        let admitted = self.admit(&call, request.server, 0)?;
        admitted.run(pin!(admitted.service.summarize(call, request))).await
    }

    async fn report_bad(&self, call: Call, request: ReportBadRequest) -> Result<ReportBadReply, Status> {
        if let Some(admitted) = self.admit_to_bucket(&call, request.server, 0)? {
            return admitted.run(Box::pin(admitted.service.report_bad(&call, request))).await;
        }
        let admitted = self.admit(&call, self.disks.or_only(request.server), 0)?;
        admitted.run(pin!(admitted.service.report_bad(call, request))).await
    }

    async fn rebuild(&self, call: Call, request: RebuildPartRequest) -> Result<RebuildPartReply, Status> {
        let admitted = self.admit(&call, request.server, 0)?;
        admitted.run(pin!(admitted.service.rebuild(call, request))).await
    }

    async fn status(&self, call: Call, request: ChunkStatusRequest) -> Result<ChunkStatusReply, Status> {
        let admitted = self.admit(&call, self.disks.or_only(request.server), 0)?;
        admitted.run(pin!(admitted.service.status(call, request))).await
    }
}
