//! Answers pulls. Several pulls of a stream wait at once, and each continues behind the one before.

use super::Volume;
use super::data::{READ_BYTES_MAX, whole};
use crate::failure::Failure;
use crate::members::{is_cache, is_established, takes_part};
use crate::tasks::{Signal, lock};
use bytes::Bytes;
use futures::stream::{self, StreamExt};
use mooseng_core::env::{timeout, timeout_at};
use mooseng_core::extent::INLINE_BYTES_MAX;
use mooseng_core::id::RegionId;
use mooseng_volume::{
    Batch, ChangeId, Mode, PeerReply, Progress, Source, Vector, Version, VolumeError, VolumeQuery,
    VolumeReply, Work,
};
use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// Max streams of one region. A further one replaces the oldest.
const STREAMS_MAX: usize = 4;
/// The first pull in line waits this long for a change.
const WAIT_MAX: Duration = Duration::from_secs(1);
const TURN_MAX: Duration = Duration::from_secs(30);
const READS_MAX: usize = 32;

#[derive(Default)]
pub(super) struct Streams(Mutex<BTreeMap<RegionId, VecDeque<Arc<Stream>>>>);

#[derive(Default)]
struct Stream {
    id: u64,
    cursor: Mutex<Cursor>,
    advanced: Signal,
}

#[derive(Default)]
struct Cursor {
    next: u64,
    sent: Vector,
}

impl Streams {
    fn find(&self, region: RegionId, id: u64, number: u64) -> Result<Arc<Stream>, VolumeError> {
        let mut all = lock(&self.0);
        let streams = all.entry(region).or_default();
        if let Some(stream) = streams.iter().find(|stream| stream.id == id) {
            return Ok(stream.clone());
        }
        if number > 0 {
            return Err(VolumeError::Busy);
        }
        let stream = Arc::new(Stream { id, ..Stream::default() });
        streams.push_front(stream.clone());
        streams.truncate(STREAMS_MAX);
        Ok(stream)
    }
}

/// The first pull of a stream is answered at once.
pub(crate) async fn answer(
    volume: &Volume,
    region: RegionId,
    puller: &Progress,
    id: u64,
    number: u64,
) -> Result<PeerReply, Failure> {
    let stream = volume.streams.find(region, id, number)?;
    let turn = stream.advanced.until(|| lock(&stream.cursor).next >= number);
    timeout(volume.env(), TURN_MAX, turn).await.map_err(Failure::unavailable)?;
    let mut after = lock(&stream.cursor).sent.clone();
    after.join(&puller.vector);
    if number > 0 {
        // The puller has its own changes.
        let has_news = |work: &Work| {
            work.status.progress.vector.latest().any(|last| last.member != puller.member && !after.has(last))
        };
        let _ = timeout_at(volume.env(), volume.now() + WAIT_MAX, volume.work_where(has_news)).await;
    }
    let work = volume.any_work().await;
    let own = &work.status.progress;
    if !takes_part(own) || (work.status.mode != Mode::Convergent && !is_established(own)) {
        return Err(VolumeError::Busy.into());
    }
    if number > 0 && work.status.mode == Mode::Convergent {
        skip_known(volume, region, puller, own, &mut after);
    }
    let query = VolumeQuery::Changes { puller: Box::new(puller.clone()), after: after.clone() };
    let VolumeReply::Changes { mut batch, sender } = volume.query(query).await? else {
        return Err(Failure::unexpected());
    };
    batch.changes.iter().for_each(|change| after.advance(change.id));
    batch.changes.retain(|change| change.id.member != puller.member);
    *lock(&stream.cursor) = Cursor { next: number.saturating_add(1), sent: after };
    stream.advanced.notify();
    let payloads = if is_cache(&work.status, region) {
        BTreeMap::new()
    } else {
        small_payloads(volume, region, &batch).await
    };
    Ok(PeerReply::Changes { batch, sender, payloads })
}

/// Adds what the puller has made, or has got from others, while its pull waited here.
fn skip_known(volume: &Volume, region: RegionId, puller: &Progress, own: &Progress, after: &mut Vector) {
    let member = puller.member;
    after.advance(ChangeId { member, number: own.vector.get(member) });
    if let Some(seen) = volume.heard().get(&region)
        && seen.progress.member == member
    {
        after.join(&seen.progress.vector);
    }
}

/// Saves the puller a round trip. It reads the other payloads itself, and has those that it forwarded.
async fn small_payloads(volume: &Volume, puller: RegionId, batch: &Batch) -> BTreeMap<Version, Bytes> {
    let mut reads = Vec::new();
    let mut bytes_left = READ_BYTES_MAX;
    for change in &batch.changes {
        let is_forwarded = change.origin.as_ref().is_some_and(|origin| origin.request.region == puller);
        for write in change.writes() {
            let length = write.payload_bytes();
            if !is_forwarded && (1..=bytes_left.min(INLINE_BYTES_MAX.into())).contains(&length) {
                bytes_left -= length;
                reads.push(read_payload(volume, write.version, length));
            }
        }
    }
    let read: Vec<_> = stream::iter(reads).buffer_unordered(READS_MAX).collect().await;
    read.into_iter().flatten().collect()
}

async fn read_payload(volume: &Volume, version: Version, length: u64) -> Option<(Version, Bytes)> {
    Some((version, volume.read(Source::Written(version), whole(length)).await.ok()?))
}
