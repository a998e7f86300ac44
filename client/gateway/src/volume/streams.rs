//! Answers pulls. Several pulls of a stream wait at once, and each continues behind the one before.

use super::Volume;
use super::data::{READ_BYTES_MAX, whole};
use crate::failure::{Failure, Result};
use crate::manager::ROLLED_BACK;
use crate::members::{is_cache, is_established};
use crate::ring::has_forked;
use crate::tasks::Signal;
use bytes::Bytes;
use futures::stream::{self, StreamExt};
use mooseng_core::env::timeout;
use mooseng_core::extent::INLINE_BYTES_MAX;
use mooseng_core::id::RegionId;
use mooseng_core::sync::Mutex;
use mooseng_volume::{
    Batch, ChangeId, Mode, PeerReply, Progress, Source, Vector, Version, VolumeError, VolumeQuery,
    VolumeReply, Work,
};
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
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
    is_answering: bool,
}

impl Stream {
    /// Returns what the stream has sent. Each pull is answered once, and a failure ends the stream.
    fn begin(&self, number: u64) -> Result<Vector, VolumeError> {
        let mut cursor = self.cursor.lock();
        if cursor.next != number || std::mem::replace(&mut cursor.is_answering, true) {
            return Err(VolumeError::Busy);
        }
        Ok(cursor.sent.clone())
    }

    fn advance(&self, answered: u64, sent: Vector) {
        *self.cursor.lock() = Cursor { next: answered.saturating_add(1), sent, is_answering: false };
        self.advanced.notify();
    }
}

impl Streams {
    fn find(&self, region: RegionId, id: u64, number: u64) -> Result<Arc<Stream>, VolumeError> {
        let mut all = self.0.lock();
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
) -> Result<PeerReply> {
    let stream = volume.streams.find(region, id, number)?;
    let turn = stream.advanced.until(|| stream.cursor.lock().next >= number);
    timeout(volume.env(), TURN_MAX, turn).await.map_err(Failure::unavailable)?;
    let mut after = stream.begin(number)?;
    after.join(&puller.vector);
    // The puller has its own changes.
    let has_news = |work: &Work| {
        work.status.progress.vector.latest().any(|last| last.member != puller.member && !after.has(last))
    };
    let is_idle = number > 0 && timeout(volume.env(), WAIT_MAX, volume.work_where(has_news)).await.is_err();
    // After a drop, no further work would end a wait.
    let work = volume.work().ok_or(VolumeError::Busy)?;
    let own = &work.status.progress;
    if !own.phase.takes_part() || (work.status.mode != Mode::Convergent && !is_established(own)) {
        return Err(VolumeError::Busy.into());
    }
    // A query would wake a quiet group.
    if is_idle && work.status.members.contains_key(&puller.member) && !has_forked(own, puller) {
        stream.advance(number, after);
        let batch = Batch { sender: own.member, epoch: own.promised, changes: Vec::new() };
        return Ok(PeerReply::Changes { batch, sender: Box::new(own.clone()), payloads: BTreeMap::new() });
    }
    if number > 0 && work.status.mode == Mode::Convergent {
        skip_known(volume, region, puller, own, &mut after);
    }
    let query = VolumeQuery::Changes { puller: Box::new(puller.clone()), after: after.clone() };
    let reply = volume.query(query).await;
    if matches!(reply, Err(Failure::Volume(VolumeError::RolledBack))) {
        volume.stop(ROLLED_BACK.to_owned()).await?;
    }
    let VolumeReply::Changes { mut batch, sender } = reply? else {
        return Err(Failure::unexpected());
    };
    batch.changes.iter().for_each(|change| after.advance(change.id));
    batch.changes.retain(|change| change.id.member != puller.member);
    stream.advance(number, after);
    let is_cache = is_cache(&work.status, region);
    let payloads = if is_cache { BTreeMap::new() } else { small_payloads(volume, region, &batch).await };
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::members::tests::{region, vector};

    #[test]
    fn each_pull_continues_its_own_stream_once() {
        let streams = Streams::default();
        let stream = streams.find(region(1), 7, 0).unwrap();
        assert_eq!([stream.begin(0), stream.begin(0)], [Ok(Vector::default()), Err(VolumeError::Busy)]);
        stream.advance(0, vector(0, 3));
        assert!(streams.find(region(2), 7, 1).is_err());
        assert_eq!(streams.find(region(1), 7, 1).unwrap().begin(1), Ok(vector(0, 3)));
    }
}
