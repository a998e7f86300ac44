//! The memory of requests in progress. A request waits only while it holds none, so waits form no cycle.

use s3s::{S3Error, S3Result, s3_error};
use std::sync::Arc;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// A request begins with this much. It holds a piece of an object, an XML body, or a usual `aws-chunked` chunk.
pub(crate) const REQUEST_BYTES: usize = REQUEST_MIB as usize * MIB;
const REQUEST_MIB: u32 = 2;
const MIB: usize = 1 << 20;

/// The budget of the server. Each permit is 1 MiB.
pub(crate) struct Budget {
    free: Arc<Semaphore>,
    total_mib: u32,
}

impl Budget {
    pub(crate) fn new(total_mib: u32) -> Self {
        Self { free: Arc::new(Semaphore::new(total_mib as usize)), total_mib }
    }

    /// Half of the budget, so that one key cannot stop the others.
    pub(crate) fn share(&self) -> Share {
        Share { of_key: Arc::new(Semaphore::new(self.total_mib as usize / 2)), of_server: self.free.clone() }
    }

    pub(crate) fn used_bytes(&self) -> u64 {
        ((self.total_mib as usize - self.free.available_permits()) * MIB) as u64
    }

    /// Waits for the requests in progress, and refuses later ones.
    pub(crate) async fn drain(&self) {
        let _all = self.free.acquire_many(self.total_mib).await;
        self.free.close();
    }
}

/// The part of the budget that one access key may use.
pub(crate) struct Share {
    of_key: Arc<Semaphore>,
    of_server: Arc<Semaphore>,
}

impl Share {
    pub(crate) async fn reserve(&self) -> S3Result<Reservation> {
        let of_key = self.of_key.clone().acquire_many_owned(REQUEST_MIB).await.map_err(exhausted)?;
        let of_server = self.of_server.clone().acquire_many_owned(REQUEST_MIB).await.map_err(exhausted)?;
        Ok(Reservation([of_key, of_server]))
    }
}

pub(crate) struct Reservation([OwnedSemaphorePermit; 2]);

impl Reservation {
    /// Grows to `bytes`, or fails at once.
    pub(crate) fn cover(&mut self, bytes: usize) -> S3Result<()> {
        for permit in &mut self.0 {
            while permit.num_permits() * MIB < bytes {
                let more = permit.semaphore().clone().try_acquire_owned().map_err(exhausted)?;
                permit.merge(more);
            }
        }
        Ok(())
    }
}

pub(crate) fn exhausted<Cause>(_: Cause) -> S3Error {
    s3_error!(SlowDown, "the server has no memory for this request; send fewer at a time, or smaller chunks")
}
