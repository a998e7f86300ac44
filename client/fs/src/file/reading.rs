//! Reads committed data: maps from the metadata service, bytes from chunk servers. The caller overlays
//! uncommitted writes.

use super::error::FileError;
use super::map::{CachedMap, by_chunk};
use super::pieces::Pieces;
use super::service::RangeMap;
use super::shared::{MountContext, SharedFile};
use super::spans::{SliceSpan, spans};
use crate::data::{DataError, SliceRange};
use bytes::Bytes;
use futures::future::try_join_all;
use mooseng_core::env::sleep;
use mooseng_core::event::Event;
use mooseng_core::{limit, probe};
use std::sync::Arc;
use std::time::Duration;

/// Extents of a slice are read together if the gap between them is at most this.
pub(super) const GAP_BYTES_MAX: u32 = 16 << 10;
/// Delay before a read is retried with an unchanged map.
const RETRY_DELAY: Duration = Duration::from_millis(200);
/// Max pieces of a map that are queried at once.
const QUERIES_MAX: usize = 16;

impl SharedFile {
    /// Reads the committed bytes of a range. Holes read as zeros.
    pub(super) async fn read_committed(&self, from: u64, to: u64) -> Result<Bytes, FileError> {
        let mut parts = Vec::new();
        for (from, to) in by_chunk(from, to) {
            parts.push(self.read_in_chunk(from, to).await?);
        }
        match &parts[..] {
            [only] => Ok(only.clone()),
            _ => Ok(parts.concat().into()),
        }
    }

    /// A missing part may have moved, so this fetches a newer map before it reports data as lost.
    async fn read_in_chunk(&self, from: u64, to: u64) -> Result<Bytes, FileError> {
        let clock = self.mount.env.clock();
        let deadline = clock.now() + self.mount.config.operation_timeout;
        let mut map = self.map(from, to).await?;
        let mut is_reported = false;
        loop {
            let error = match self.read_with_map(&map, from, to).await {
                Ok(bytes) => return Ok(bytes),
                Err(error) => error,
            };
            let newer = self.fetch_map(from, to).await?;
            if newer.agrees(&map, from, to) {
                match error {
                    DataError::TimedOut { .. } if clock.now() < deadline => {
                        if !std::mem::replace(&mut is_reported, true) {
                            let line = format!("a read of {} waits for chunk servers: {error}", self.inode);
                            self.mount.env.note(Event::Note(line));
                        }
                        sleep(&self.mount.env, RETRY_DELAY).await
                    }
                    error => return Err(self.unreadable(error)),
                }
            } else {
                probe!("read retried with a newer map");
            }
            map = newer;
        }
    }

    fn unreadable(&self, error: DataError) -> FileError {
        self.mount.env.note(Event::Note(format!("{} cannot be read: {error}", self.inode)));
        error.into()
    }

    async fn read_with_map(&self, map: &CachedMap, from: u64, to: u64) -> Result<Bytes, DataError> {
        let extents = map.in_range(from, to);
        let spans = spans(&extents, limit!(GAP_BYTES_MAX, 0));
        let ranges = spans.iter().map(|span| range_of(map, span)).collect::<Result<Vec<_>, _>>()?;
        let read = match self.mount.prefetched(&ranges).await {
            Some(bytes) => vec![bytes],
            None => self.mount.read_slices(&ranges).await?,
        };
        if let ([extent], [bytes]) = (&extents[..], &read[..])
            && (extent.offset, extent.end()) == (from, to)
        {
            return Ok(bytes.clone());
        }
        let mut joined = vec![0; (to - from) as usize];
        for (span, bytes) in spans.iter().zip(read) {
            for extent in &span.extents {
                let at = (extent.offset - from) as usize;
                joined[at..at + extent.length as usize].copy_from_slice(&bytes[span.range_of(extent)]);
            }
        }
        Ok(joined.into())
    }

    async fn map(&self, from: u64, to: u64) -> Result<Arc<CachedMap>, FileError> {
        self.adopt_prefetched_map();
        let (now, age) = (self.mount.env.clock().now(), self.mount.config.map_age);
        match self.with(|state| state.maps.get(from, to, now, age)) {
            Some(map) if !self.mount.env.buggify("map asked for anew") => Ok(map),
            _ => self.fetch_map(from, to).await,
        }
    }

    /// Fetches the map of a range within one chunk. The result may cover a larger range.
    pub(super) async fn fetch_map(&self, from: u64, to: u64) -> Result<Arc<CachedMap>, FileError> {
        let requested = self.mount.env.clock().now();
        let (generation, (mut start, mut boundary)) =
            self.with(|state| (state.generation, state.maps.query_range(from, to)));
        if !self.is_delegated() || self.inode.volume().is_some() {
            // The map of a shared file serves one read only. In a volume, earlier bytes may be in another region.
            start = from;
        }
        let mut map = self.source().map(self.inode, start, boundary - start).await?;
        self.with(|state| state.maps.measure(start, &map));
        if map.end < from {
            // The file is more fragmented before the range than expected.
            start = from;
            map = self.source().map(self.inode, start, boundary - start).await?;
        }
        let rest = self.query_pieces(map.end, to, boundary).await?;
        let mut pieces = Pieces(std::iter::once(map).chain(rest).collect());
        if !pieces.have_same_version() {
            (start, boundary) = (from, to);
            pieces = self.consistent_pieces(pieces, from, to).await?;
        }
        let map = pieces.join();
        let size = map.size;
        let map = Arc::new(CachedMap::new(map, start, boundary));
        self.with(|state| {
            // The reply may miss local changes made while it was in flight.
            let fresh = state.generation == generation;
            state.update(size);
            if fresh {
                state.maps.insert(requested, map.clone());
            }
        });
        Ok(map)
    }

    /// Queries the map of `from..boundary` piece by piece, until it reaches `to`.
    async fn query_pieces(&self, mut from: u64, to: u64, boundary: u64) -> Result<Vec<RangeMap>, FileError> {
        let mut pieces = Vec::new();
        while from < to {
            let piece = self.source().map(self.inode, from, boundary - from).await?;
            if piece.end <= from {
                return Err(FileError::Io { what: "the metadata service sent a zero-length map".to_owned() });
            }
            from = piece.end;
            pieces.push(piece);
        }
        Ok(pieces)
    }

    /// Queries the pieces again until they show one version of `from..to`.
    ///
    /// Their boundaries are known now, so the queries are sent together. That leaves a writer little time between them.
    async fn consistent_pieces(&self, mut pieces: Pieces, from: u64, to: u64) -> Result<Pieces, FileError> {
        let env = &self.mount.env;
        let started = env.clock().now();
        loop {
            let (ranges, mut again) = (pieces.ranges(from, to), Vec::new());
            for batch in ranges.chunks(QUERIES_MAX) {
                let queries = batch.iter().map(|&(from, to)| self.query_pieces(from, to, to));
                again.extend(try_join_all(queries).await?);
            }
            if pieces.are_confirmed_by(&ranges, &again) {
                return Ok(pieces);
            }
            pieces = Pieces(again.into_iter().flatten().collect());
            if pieces.have_same_version() {
                return Ok(pieces);
            }
            let spent = env.clock().now().since(started);
            if spent >= self.mount.config.operation_timeout {
                return Err(FileError::TimedOut {
                    what: "the range changes faster than it is read".to_owned(),
                });
            }
            sleep(env, RETRY_DELAY.min(spent / 8)).await;
        }
    }
}

impl MountContext {
    pub(super) async fn read_slices(&self, ranges: &[SliceRange<'_>]) -> Result<Vec<Bytes>, DataError> {
        self.store.read_through(self.config.disk_cache.as_ref(), ranges).await
    }
}

pub(super) fn range_of<'a>(map: &'a CachedMap, span: &SliceSpan) -> Result<SliceRange<'a>, DataError> {
    let lost = |what: String| DataError::Lost { slice: span.slice, what };
    let info =
        map.slices.get(&span.slice).ok_or_else(|| lost("the map has no location for it".to_owned()))?;
    if span.to > info.plain_length {
        return Err(lost(format!("it ends before offset {} that the map names", span.to)));
    }
    Ok(SliceRange { info, offset: span.from, length: span.to - span.from })
}
