//! Fetches the body of a put from the chunk server that has stored another copy. So it crosses its writer's link once.
//!
//! The put is then checked like any other: the writer's capability for this disk, its checksums, and its
//! cross-checksum. So a relay stores nothing that the writer could not have sent itself.

use super::disks::Disks;
use super::repair::ADDRESS_BYTES_MAX;
use bytes::Bytes;
use mooseng_core::class::LEAF_BYTES;
use mooseng_core::env::{Address, timeout_if_idle};
use mooseng_core::id::ServerId;
use mooseng_core::probe;
use mooseng_net::proto::chunk::{ChunkClient, PartOutcome, PartSource, PutPartRequest, ReadPartRequest};
use mooseng_net::rpc::Call;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

/// The source has just written these bytes. The caller does not choose this, because all callers share the channel.
const READ_TIMEOUT: Duration = Duration::from_secs(2);
/// Max bytes that the relays of a process hold. They are not among the bytes of their requests.
const RELAYED_BYTES_MAX: usize = 256 << 20;

/// Counts bytes toward [`RELAYED_BYTES_MAX`] until it is dropped.
pub(super) struct RelayPermit<'a> {
    used: &'a AtomicUsize,
    bytes: usize,
}

impl Drop for RelayPermit<'_> {
    fn drop(&mut self) {
        self.used.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}

/// The bytes that the checksums of the request cover. `None`: the writer must send them itself.
pub(super) async fn fetch<'a>(
    disks: &'a Disks,
    call: &Call,
    request: &PutPartRequest,
    source: &PartSource,
) -> Option<(Bytes, RelayPermit<'a>)> {
    let length = u32::try_from(request.sums.len() / size_of::<u32>()).ok()?.checked_mul(LEAF_BYTES)?;
    let permit = RelayPermit { used: &disks.relayed_bytes, bytes: length as usize };
    let used = permit.used.fetch_add(permit.bytes, Ordering::Relaxed) + permit.bytes;
    if used > RELAYED_BYTES_MAX || source.address.len() > ADDRESS_BYTES_MAX {
        return None;
    }
    let read = ReadPartRequest {
        server: source.server,
        slice: request.slice,
        index: source.index,
        offset: request.offset,
        length,
        capability: source.capability,
    };
    let channel = disks.sources.to_server(&Address::new(source.address.as_str()), ServerId(source.process));
    let (client, now) = (ChunkClient::new(channel), disks.env.clock().now());
    // The read ends by itself if nothing moves, so the put lasts as long.
    let renew = || {
        call.extension.renew();
        true
    };
    let reply =
        timeout_if_idle(&disks.env, call.deadline.since(now), renew, client.read(&read, now + READ_TIMEOUT));
    let (reply, bytes) = reply.await.ok()?.ok()?;
    probe!("a copy is relayed between chunk servers");
    (reply.outcome() == PartOutcome::Done).then_some((bytes, permit))
}
