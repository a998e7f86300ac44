//! Passes each call to the disk or the bucket that it names. One that hangs or fails delays no call to another.
//!
//! A call is refused at its deadline only if its disk or bucket has made no progress. A slow one gets more time.

use super::disks::Disks;
use super::relay;
use super::service::ChunkService;
use crate::bucket::BucketService;
use crate::shares::CallShares;
use bytes::Bytes;
use futures::future::{BoxFuture, Either, pending, select};
use mooseng_core::env::{Body, Elapsed, Env, Progress, timeout_if_idle};
use mooseng_core::id::ServerId;
use mooseng_core::identity::Roles;
use mooseng_core::plant;
use mooseng_core::sync::Mutex;
use mooseng_net::proto::chunk::*;
use mooseng_net::rpc::{Call, Code, Extension, Status};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::time::Duration;

/// A call is refused up to this long before its deadline. A caller that gets no replies opens its circuit breaker,
/// which would also fail its calls to the other disks.
const REPLY_MARGIN_MAX: Duration = Duration::from_millis(100);
/// A faster call may have been served from memory, while the disk hangs.
const SLOW_CALL_MIN: Duration = Duration::from_millis(100);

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
    time: CallTime,
}

/// Likewise, for a bucket.
struct BucketCall<'a> {
    service: Arc<BucketService>,
    disks: &'a Disks,
    shares: &'a Mutex<CallShares>,
    bucket: ServerId,
    bytes: usize,
    time: CallTime,
}

/// How long a call may make no progress.
struct CallTime {
    idle_max: Duration,
    extension: Extension,
}

impl CallTime {
    fn of(call: &Call, env: &Env) -> Self {
        let left = call.deadline.since(env.clock().now());
        Self { idle_max: left - (left / 8).min(REPLY_MARGIN_MAX), extension: call.extension.clone() }
    }

    async fn run<T>(
        &self,
        env: &Env,
        mut has_progressed: impl FnMut() -> bool,
        work: impl Future<Output = T>,
    ) -> Result<T, Elapsed> {
        let renew = || has_progressed().then(|| self.extension.renew()).is_some();
        timeout_if_idle(env, self.idle_max, renew, work).await
    }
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
        if !shares.lock().admit(bucket, bytes) {
            return Err(Status::overloaded("too many calls wait for this bucket"));
        }
        Ok(Some(BucketCall { service, disks, shares, bucket, bytes, time: CallTime::of(call, &disks.env) }))
    }

    fn admit(&self, call: &Call, server: u64, bytes: usize) -> Result<DiskCall<'_>, Status> {
        let disks = &*self.disks;
        let service = ChunkService { server: disks.find(server)?, has_neighbours: disks.are_several() };
        let shares = self.shares_of(call)?;
        let shares = plant!("hung-disk-takes-all-calls", service.has_neighbours, false).then_some(shares);
        if shares.is_some_and(|shares| !shares.lock().admit(service.server.config.server, bytes)) {
            return Err(Status::overloaded("too many calls wait for this disk"));
        }
        Ok(DiskCall { service, shares, bytes, time: CallTime::of(call, &disks.env) })
    }
}

impl DiskCall<'_> {
    async fn run<T>(&self, work: Pin<&mut impl Future<Output = Result<T, Status>>>) -> Result<T, Status> {
        self.run_while(|| false, work).await
    }

    /// `has_progressed` reports other progress than that of the disk.
    async fn run_while<T>(
        &self,
        mut has_progressed: impl FnMut() -> bool,
        work: Pin<&mut impl Future<Output = Result<T, Status>>>,
    ) -> Result<T, Status> {
        let disk = &self.service.server;
        let halted = disk.halted.clone().map_or_else(|| Either::Right(pending()), Either::Left);
        let started = disk.env.clock().now();
        let mut has_disk_progressed = disk.slow_calls.watch();
        let has_any_progress = || has_progressed() | has_disk_progressed();
        match self.time.run(&disk.env, has_any_progress, select(halted, work)).await {
            Ok(Either::Right((result, _))) => result.inspect(|_| {
                if disk.env.clock().now().since(started) >= SLOW_CALL_MIN {
                    disk.slow_calls.advance();
                }
            }),
            Ok(Either::Left(_)) => Err(Status::new(Code::Uncertain, "the disk was closed during the call")),
            Err(_) => Err(Status::new(Code::Deadline, "the disk has not answered in time")),
        }
    }
}

impl Drop for DiskCall<'_> {
    fn drop(&mut self) {
        if let Some(shares) = self.shares {
            shares.lock().release(self.service.server.config.server, self.bytes);
        }
    }
}

impl BucketCall<'_> {
    /// The box keeps the calls to disks small.
    async fn run<T>(&self, work: BoxFuture<'_, Result<T, Status>>) -> Result<T, Status> {
        self.transfer(&Progress::default(), work).await
    }

    async fn transfer<T>(
        &self,
        progress: &Progress,
        work: BoxFuture<'_, Result<T, Status>>,
    ) -> Result<T, Status> {
        let result = self.time.run(&self.disks.env, progress.watch(), work).await;
        result.unwrap_or_else(|_| Err(Status::new(Code::Deadline, "the bucket has not answered in time")))
    }
}

impl Drop for BucketCall<'_> {
    fn drop(&mut self) {
        self.shares.lock().release(self.bucket, self.bytes);
    }
}

impl Chunk for DiskRouter {
    async fn put(&self, call: Call, request: PutPartRequest, body: Bytes) -> Result<PutPartReply, Status> {
        if let Some(admitted) = self.admit_to_bucket(&call, request.server, body.len())? {
            return admitted
                .transfer(&admitted.service.progress, Box::pin(admitted.service.put(&call, request, body)))
                .await;
        }
        let admitted = self.admit(&call, request.server, body.len())?;
        let Some(source) = &request.source else {
            return admitted.run(pin!(admitted.service.put(call, request, body))).await;
        };
        admitted.service.part_to_put(&call, &request)?;
        let Some((body, _permit)) = Box::pin(relay::fetch(&self.disks, &call, &request, source)).await else {
            return Ok(PutPartReply { outcome: PartOutcome::TooFewSources.into(), ..Default::default() });
        };
        if self.disks.env.clock().now() + admitted.time.idle_max > call.deadline {
            call.extension.renew();
        }
        admitted.run(pin!(admitted.service.put(call, request, body))).await
    }

    async fn read(&self, call: Call, request: ReadPartRequest) -> Result<(ReadPartReply, Body), Status> {
        if let Some(admitted) = self.admit_to_bucket(&call, request.server, 0)? {
            let progress = Progress::default();
            return admitted
                .transfer(&progress, Box::pin(admitted.service.read(&call, request, &progress)))
                .await;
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
            return admitted
                .transfer(&admitted.service.progress, Box::pin(admitted.service.report_bad(&call, request)))
                .await;
        }
        let admitted = self.admit(&call, self.disks.or_only(request.server), 0)?;
        admitted.run(pin!(admitted.service.report_bad(call, request))).await
    }

    async fn rebuild(&self, call: Call, request: RebuildPartRequest) -> Result<RebuildPartReply, Status> {
        let admitted = self.admit(&call, request.server, 0)?;
        admitted
            .run_while(
                admitted.service.server.rebuild_reads.watch(),
                pin!(admitted.service.rebuild(call, request)),
            )
            .await
    }

    async fn status(&self, call: Call, request: ChunkStatusRequest) -> Result<ChunkStatusReply, Status> {
        let admitted = self.admit(&call, self.disks.or_only(request.server), 0)?;
        admitted.run(pin!(admitted.service.status(call, request))).await
    }
}
