//! Reading what is committed: maps from the metadata service, bytes from the chunk servers. What is
//! not yet committed lies over it, and is not known here.

use super::error::FileError;
use super::map::{KnownMap, by_chunk};
use super::pieces::Pieces;
use super::service::{FileService, RangeMap};
use super::shared::Shared;
use super::spans::{Span, spans};
use crate::data::{DataError, SliceRange};
use bytes::Bytes;
use futures::future::try_join_all;
use mooseng_core::env::{Clock, Env, sleep};
use mooseng_core::event::Event;
use mooseng_core::probe;
use std::sync::Arc;
use std::time::Duration;

/// Extents of a slice are read together if at most so many bytes lie between them.
const GAP_BYTES_MAX: u32 = 16 << 10;
/// How long to wait before a map is looked at again that has not changed.
const WAIT: Duration = Duration::from_millis(200);
/// Max pieces of a map that are queried at once.
const QUERIES_MAX: usize = 16;

impl<E: Env, S: FileService> Shared<E, S> {
    /// The committed bytes of a range; zeros where there is nothing.
    pub(super) async fn committed(&self, from: u64, to: u64) -> Result<Bytes, FileError> {
        let mut parts = Vec::new();
        for (from, to) in by_chunk(from, to) {
            parts.push(self.committed_in_chunk(from, to).await?);
        }
        match &parts[..] {
            [only] => Ok(only.clone()),
            _ => Ok(parts.concat().into()),
        }
    }

    /// A part that is missing may have moved: a newer map is looked at before anything is called
    /// lost.
    async fn committed_in_chunk(&self, from: u64, to: u64) -> Result<Bytes, FileError> {
        let clock = self.mounted.env.clock();
        let end = clock.now() + self.mounted.config.operation_timeout;
        let mut map = self.map(from, to).await?;
        loop {
            let error = match self.read_by(&map, from, to).await {
                Ok(bytes) => return Ok(bytes),
                Err(error) => error,
            };
            let newer = self.fetch_map(from, to).await?;
            if newer.agrees(&map, from, to) {
                match error {
                    DataError::TimedOut { .. } if clock.now() < end => sleep(&self.mounted.env, WAIT).await,
                    error => return Err(self.unreadable(error)),
                }
            } else {
                probe!("read again by a newer map");
            }
            map = newer;
        }
    }

    fn unreadable(&self, error: DataError) -> FileError {
        self.mounted.env.note(Event::Note(format!("{:?} cannot be read: {error}", self.inode)));
        error.into()
    }

    async fn read_by(&self, map: &KnownMap, from: u64, to: u64) -> Result<Bytes, DataError> {
        let extents = map.in_range(from, to);
        let spans = spans(&extents, GAP_BYTES_MAX);
        let ranges = spans.iter().map(|span| range_of(map, span)).collect::<Result<Vec<_>, _>>()?;
        let read = self.mounted.store.read_many(&ranges).await?;
        if let ([extent], [bytes]) = (&extents[..], &read[..])
            && (extent.offset, extent.end()) == (from, to)
        {
            return Ok(bytes.clone());
        }
        let mut joined = vec![0; (to - from) as usize];
        for (span, bytes) in spans.iter().zip(read) {
            for extent in &span.extents {
                let at = (extent.offset - from) as usize;
                joined[at..at + extent.length as usize].copy_from_slice(&bytes[span.place_of(extent)]);
            }
        }
        Ok(joined.into())
    }

    async fn map(&self, from: u64, to: u64) -> Result<Arc<KnownMap>, FileError> {
        let (now, age) = (self.mounted.env.clock().now(), self.mounted.config.map_age);
        match self.with(|state| state.maps.get(from, to, now, age)) {
            Some(map) if !self.mounted.env.buggify("map asked for anew") => Ok(map),
            _ => self.fetch_map(from, to).await,
        }
    }

    /// Asks what a range within one chunk is made of. The answer tells of more than that if there is room for it.
    pub(super) async fn fetch_map(&self, from: u64, to: u64) -> Result<Arc<KnownMap>, FileError> {
        let asked = self.mounted.env.clock().now();
        let (generation, (mut start, mut border)) =
            self.with(|state| (state.generation, state.maps.query_range(from, to)));
        if !self.is_delegated() {
            // The map of a shared file serves one read only.
            start = from;
        }
        let mut map = self.mounted.service.map(self.inode, start, border - start).await?;
        self.with(|state| state.maps.measure(start, &map));
        if map.end < from {
            // The file is more fragmented before the range than expected.
            start = from;
            map = self.mounted.service.map(self.inode, start, border - start).await?;
        }
        let rest = self.query_pieces(map.end, to, border).await?;
        let mut pieces = Pieces(std::iter::once(map).chain(rest).collect());
        if !pieces.are_of_one_version() {
            (start, border) = (from, to);
            pieces = self.consistent_pieces(pieces, from, to).await?;
        }
        let map = pieces.join();
        let size = map.size;
        let map = Arc::new(KnownMap::new(map, start, border));
        self.with(|state| {
            // What changed here while the answer was on its way is not in it.
            let fresh = state.generation == generation;
            state.learn(size);
            if fresh {
                state.maps.learn(asked, map.clone());
            }
        });
        Ok(map)
    }

    /// Queries the map of `from..border` piece by piece, until it reaches `to`.
    async fn query_pieces(&self, mut from: u64, to: u64, border: u64) -> Result<Vec<RangeMap>, FileError> {
        let mut pieces = Vec::new();
        while from < to {
            let piece = self.mounted.service.map(self.inode, from, border - from).await?;
            if piece.end <= from {
                return Err(FileError::Io { what: "the metadata service sent a map of nothing".to_owned() });
            }
            from = piece.end;
            pieces.push(piece);
        }
        Ok(pieces)
    }

    /// Queries the pieces again until they show one version of `from..to`.
    ///
    /// Their borders are known now, so the queries are sent together. That leaves a writer little time between them.
    async fn consistent_pieces(&self, mut pieces: Pieces, from: u64, to: u64) -> Result<Pieces, FileError> {
        let env = &self.mounted.env;
        let begun = env.clock().now();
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
            if pieces.are_of_one_version() {
                return Ok(pieces);
            }
            let spent = env.clock().now().since(begun);
            if spent >= self.mounted.config.operation_timeout {
                return Err(FileError::TimedOut {
                    what: "the range changes faster than it is read".to_owned(),
                });
            }
            sleep(env, WAIT.min(spent / 8)).await;
        }
    }
}

fn range_of<'a>(map: &'a KnownMap, span: &Span) -> Result<SliceRange<'a>, DataError> {
    let lost = |what: String| DataError::Lost { slice: span.slice, what };
    let info =
        map.slices.get(&span.slice).ok_or_else(|| lost("the map does not say where it is".to_owned()))?;
    if span.to > info.length {
        return Err(lost(format!("it ends before offset {} that the map names", span.to)));
    }
    Ok(SliceRange { info, offset: span.from, length: span.to - span.from })
}
