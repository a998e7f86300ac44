//! Reads plain bytes: finds the blocks of each range, fetches their stored bytes, and decodes them.
//!
//! The disk cache lies below this, so it never sees the plain bytes of a sealed slice.

use super::blocks::{BlockError, BlockTable};
use super::{DataError, SliceRange, SliceStore};
use crate::disk_cache::DiskCache;
use bytes::Bytes;
use futures::FutureExt;
use mooseng_core::blocks::{BlockLayout, Codec};
use mooseng_core::cross_checksum::SliceDigest;
use mooseng_core::extent::SliceInfo;
use mooseng_core::id::SliceId;
use mooseng_core::key::{SliceCipher, SliceSecret};
use mooseng_core::limit;
use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;

/// Max cached tables. That of a full slice has 260 to 1,028 bytes.
const TABLES_MAX: usize = 16_384;
/// Opening a block costs as little as receiving it in TLS, so only a far longer range is worth another thread.
const OPEN_WORK_DIVISOR: usize = 8;

/// The tables of the compressed slices that were fetched last. A restore can repeat an ID, so the digest counts too.
#[derive(Default)]
pub(super) struct TableCache {
    tables: BTreeMap<SliceId, (Option<SliceDigest>, BlockTable)>,
    oldest_first: VecDeque<SliceId>,
}

impl TableCache {
    fn get(&self, info: &SliceInfo) -> Option<BlockTable> {
        let (digest, table) = self.tables.get(&info.stored_id())?;
        (*digest == info.digest && table.describes(layout_of(info), info.length)).then(|| table.clone())
    }

    fn insert(&mut self, info: &SliceInfo, table: BlockTable) {
        if self.tables.insert(info.stored_id(), (info.digest, table)).is_none() {
            self.oldest_first.push_back(info.stored_id());
        }
        if self.tables.len() > limit!(TABLES_MAX, 1)
            && let Some(oldest) = self.oldest_first.pop_front()
        {
            self.tables.remove(&oldest);
        }
    }
}

/// The stored bytes that a range of plain bytes needs.
struct Located<'a> {
    plain: Range<u32>,
    stored: SliceRange<'a>,
    /// `None` if `stored` is the whole slice, and so brings the table.
    table: Option<BlockTable>,
}

/// Why one attempt to read has failed.
enum AttemptError {
    Unreadable(DataError),
    /// The stored bytes have passed their checksums, but cannot be decoded.
    Invalid(SliceId, BlockError),
}

impl From<DataError> for AttemptError {
    fn from(error: DataError) -> Self {
        Self::Unreadable(error)
    }
}

impl From<AttemptError> for DataError {
    fn from(error: AttemptError) -> Self {
        match error {
            AttemptError::Unreadable(error) => error,
            AttemptError::Invalid(slice, error) => Self::Lost { slice, what: error.to_string() },
        }
    }
}

impl SliceStore {
    /// Reads and verifies a range of a slice's plain bytes. The result is short only at the end of the slice.
    pub async fn read(&self, info: &SliceInfo, offset: u32, length: u32) -> Result<Bytes, DataError> {
        let mut read = self.read_many(&[SliceRange { info, offset, length }]).await?;
        Ok(read.pop().expect("each range has a result"))
    }

    /// Reads several ranges as [`Self::read`] does. Short ranges on one server share a call.
    pub async fn read_many(&self, ranges: &[SliceRange<'_>]) -> Result<Vec<Bytes>, DataError> {
        self.read_through(None, ranges).await
    }

    /// With a cache, the ranges must lie within their slices.
    pub(crate) async fn read_through(
        &self,
        cache: Option<&DiskCache>,
        ranges: &[SliceRange<'_>],
    ) -> Result<Vec<Bytes>, DataError> {
        if ranges.iter().all(|range| is_plain(range.info)) {
            return self.fetch(cache, ranges).await;
        }
        match (self.read_blocks(cache, ranges).boxed().await, cache) {
            // The checksums of the cache have no key, so it may have accepted altered bytes.
            (Err(AttemptError::Invalid(slice, _)), Some(cache)) => {
                for info in ranges.iter().map(|range| range.info).filter(|info| info.slice == slice) {
                    cache.discard(&SliceRange::whole(info));
                }
                Ok(self.read_blocks(None, ranges).boxed().await?)
            }
            (result, _) => Ok(result?),
        }
    }

    /// For each range of plain bytes, the stored bytes that a read needs: its blocks, and their table if there is one.
    pub(crate) async fn stored_ranges<'a>(
        &self,
        ranges: &[SliceRange<'a>],
    ) -> Result<Vec<Vec<SliceRange<'a>>>, DataError> {
        let mut needed = Vec::with_capacity(ranges.len());
        for Located { stored, .. } in self.locate(None, ranges).await? {
            let table = table_range(stored.info);
            let is_implied =
                matches!(BlockTable::implied(layout_of(stored.info), stored.info.length), Ok(Some(_)));
            needed.push(if is_implied || stored.offset == 0 { vec![stored] } else { vec![table, stored] });
        }
        Ok(needed)
    }

    async fn fetch(
        &self,
        cache: Option<&DiskCache>,
        stored: &[SliceRange<'_>],
    ) -> Result<Vec<Bytes>, DataError> {
        match cache {
            Some(cache) => cache.read(self, stored).boxed().await,
            None => self.read_many_stored(stored).await,
        }
    }

    async fn read_blocks(
        &self,
        cache: Option<&DiskCache>,
        ranges: &[SliceRange<'_>],
    ) -> Result<Vec<Bytes>, AttemptError> {
        let located = self.locate(cache, ranges).await?;
        let stored = Vec::from_iter(located.iter().map(|located| located.stored));
        let fetched = self.fetch(cache, &stored).await?;
        let mut jobs = Vec::with_capacity(ranges.len());
        let mut work = 0;
        for (Located { plain, stored, table }, mut bytes) in located.into_iter().zip(fetched) {
            let info = stored.info;
            let table = match table {
                Some(table) => table,
                None => {
                    let table = self.parse_table(info, &bytes)?;
                    bytes = bytes.split_off(table_range(info).length as usize);
                    table
                }
            };
            work +=
                if info.format.codec == Codec::None { plain.len() / OPEN_WORK_DIVISOR } else { plain.len() };
            let cipher = self.cipher(info);
            let slice = info.slice;
            jobs.push(move || {
                table
                    .decode(cipher.as_deref(), &plain, &bytes)
                    .map_err(|error| AttemptError::Invalid(slice, error))
            });
        }
        self.servers.env.compute(work, move || jobs.into_iter().map(|job| job()).collect()).await
    }

    /// Fetches the unknown tables, each once, and places the ranges by them.
    async fn locate<'a>(
        &self,
        cache: Option<&DiskCache>,
        ranges: &[SliceRange<'a>],
    ) -> Result<Vec<Located<'a>>, AttemptError> {
        let mut known = Vec::with_capacity(ranges.len());
        let mut unknown = BTreeMap::new();
        for range in ranges {
            let table = self.known_table(range.info)?;
            if table.is_none() && clipped(range) != (0..range.info.plain_length) {
                unknown.insert(range.info.stored_id(), table_range(range.info));
            }
            known.push(table);
        }
        let mut fetched = BTreeMap::new();
        if !unknown.is_empty() {
            let heads = Vec::from_iter(unknown.into_values());
            let read = self.fetch(cache, &heads).await?;
            for (head, bytes) in heads.iter().zip(read) {
                fetched.insert(head.info.stored_id(), self.parse_table(head.info, &bytes)?);
            }
        }
        let located = ranges.iter().zip(known).map(|(range, known)| {
            let info = range.info;
            let plain = clipped(range);
            let table = known.or_else(|| fetched.get(&info.stored_id()).cloned());
            let stored = table.as_ref().map_or(0..info.length, |table| table.stored_range(&plain));
            Located {
                plain,
                stored: SliceRange { info, offset: stored.start, length: stored.end - stored.start },
                table,
            }
        });
        Ok(located.collect())
    }

    /// Fails unless the map has the slice's clear key, and valid lengths.
    fn known_table(&self, info: &SliceInfo) -> Result<Option<BlockTable>, DataError> {
        let lost = |what: String| DataError::Lost { slice: info.slice, what };
        let layout = layout_of(info);
        if layout.is_sealed && info.key.and_then(SliceSecret::clear).is_none() {
            return Err(lost("its key is destroyed; see `mooseng security key ls`".to_owned()));
        }
        let implied = BlockTable::implied(layout, info.length).map_err(|error| lost(error.to_string()))?;
        Ok(implied.or_else(|| self.tables.lock().get(info)))
    }

    fn parse_table(&self, info: &SliceInfo, head: &[u8]) -> Result<BlockTable, AttemptError> {
        let table = BlockTable::parse(layout_of(info), info.length, self.cipher(info).as_deref(), head)
            .map_err(|error| AttemptError::Invalid(info.slice, error))?;
        self.tables.lock().insert(info, table.clone());
        Ok(table)
    }

    fn cipher(&self, info: &SliceInfo) -> Option<Box<dyn SliceCipher>> {
        Some(self.servers.env.authority().slice_cipher(&info.key?.clear()?))
    }
}

impl<'a> SliceRange<'a> {
    fn whole(info: &'a SliceInfo) -> Self {
        Self { info, offset: 0, length: info.length }
    }
}

/// An inline slice is never compressed, and has a key only if the leader could not open it.
fn layout_of(info: &SliceInfo) -> BlockLayout {
    let is_stored = !info.is_inline();
    BlockLayout {
        codec: if is_stored { info.format.codec } else { Codec::None },
        is_sealed: info.key.is_some() || (is_stored && info.format.key.is_some()),
        plain_length: info.plain_length,
    }
}

fn is_plain(info: &SliceInfo) -> bool {
    layout_of(info).is_plain() && info.plain_length == info.length
}

fn table_range(info: &SliceInfo) -> SliceRange<'_> {
    SliceRange { info, offset: 0, length: layout_of(info).table_bytes() }
}

fn clipped(range: &SliceRange<'_>) -> Range<u32> {
    let end = range.info.plain_length;
    range.offset.min(end)..range.offset.saturating_add(range.length).min(end)
}
