//! The file `tables.cache`: copies of all segment tables, one after the other. Opening reads it in sequence.
//!
//! An entry counts only if its table exists, and the first invalid entry ends the file. So appends need no sync, and
//! any damage costs only time. An entry must never stand for a later table of the same number. So opening durably
//! removes each entry whose table can be written again, and all bytes that it could not read.

use super::allocator::TABLE_PARTIAL;
use super::table::{SegmentTable, TABLE};
use crate::error::StorageError;
use crate::field::{Fields, join};
use crate::segment::read;
use bytes::{Bytes, BytesMut};
use mooseng_core::env::{DiskError, Env, File, OpenMode, open_if_exists, remove_if_exists};
use mooseng_core::limit;
use std::collections::BTreeMap;
use std::sync::Arc;

pub(super) const TABLE_CACHE: &str = "tables.cache";
/// The unit of reads and writes. A multiple of the sector size.
const PIECE_BYTES: usize = 8 << 20;
/// Where an envelope has its length.
const LENGTH_AT: usize = 12;

/// Reads the valid entries at the start of the file.
pub(super) struct CachedTables {
    file: Arc<dyn File>,
    length: u64,
    /// The end of the bytes read so far.
    offset: u64,
    buffer: BytesMut,
}

impl CachedTables {
    /// The next table, and its bytes.
    pub(super) async fn next(&mut self) -> Option<(SegmentTable, Bytes)> {
        self.fill(LENGTH_AT + 4).await?;
        if !self.buffer.starts_with(TABLE.magic) {
            return None;
        }
        let length = Fields::new(&self.buffer[LENGTH_AT..]).u32()? as usize;
        self.fill(length).await?;
        let bytes = self.buffer.split_to(length).freeze();
        Some((SegmentTable::decode(&bytes).ok()?, bytes))
    }

    /// Reads until the buffer has `bytes`. `None` if the file is too short.
    async fn fill(&mut self, bytes: usize) -> Option<()> {
        if bytes as u64 > self.buffer.len() as u64 + self.length - self.offset {
            return None;
        }
        while self.buffer.len() < bytes {
            let piece = (self.length - self.offset).min(limit!(PIECE_BYTES, 512) as u64);
            self.buffer.extend_from_slice(&read(&self.file, self.offset, piece).await.ok()?);
            self.offset += piece;
        }
        Some(())
    }
}

pub(super) struct TableCache {
    env: Env,
    directory: String,
    /// The size of each entry that counts, by segment.
    live: BTreeMap<u32, u64>,
    dead_bytes: u64,
    end: u64,
}

impl TableCache {
    pub(super) fn new(env: &Env, directory: &str) -> Self {
        Self {
            env: env.clone(),
            directory: directory.to_owned(),
            live: BTreeMap::new(),
            dead_bytes: 0,
            end: 0,
        }
    }

    fn path(&self) -> String {
        join(&self.directory, TABLE_CACHE)
    }

    pub(super) async fn read(&self) -> Result<Option<CachedTables>, DiskError> {
        let Some(file) = open_if_exists(&self.env, &self.path()).await? else { return Ok(None) };
        Ok(Some(CachedTables { length: file.length().await?, file, offset: 0, buffer: BytesMut::new() }))
    }

    /// Counts the next entry of the file.
    pub(super) fn count(&mut self, sequence: u32, bytes: usize, is_live: bool) {
        self.end += bytes as u64;
        if is_live {
            self.live.insert(sequence, bytes as u64);
        } else {
            self.dead_bytes += bytes as u64;
        }
    }

    /// Durably ends the file after the counted entries, even if it seems to: an earlier attempt may lack its sync.
    pub(super) async fn truncate(&self, tables: CachedTables) -> Result<(), DiskError> {
        tables.file.set_len(self.end).await?;
        tables.file.sync().await
    }

    /// Adds a table that is durable. If that fails, the next start reads the table itself.
    pub(super) async fn append(&mut self, sequence: u32, table: Bytes) {
        let bytes = table.len();
        if self.write_at_end(table).await.is_ok() {
            self.count(sequence, bytes, true);
        }
    }

    async fn write_at_end(&mut self, table: Bytes) -> Result<(), DiskError> {
        let file = match open_if_exists(&self.env, &self.path()).await? {
            Some(file) => file,
            None => {
                *self = Self::new(&self.env, &self.directory);
                self.env.disk().open(&self.path(), OpenMode::New).await?
            }
        };
        file.write_at(self.end, table).await
    }

    /// Forgets a removed table. Rewrites the file if half of it is dead, and there is space.
    pub(super) async fn remove(&mut self, sequence: u32) -> Result<(), StorageError> {
        self.dead_bytes += self.live.remove(&sequence).unwrap_or(0);
        let live_bytes = self.end - self.dead_bytes;
        if self.dead_bytes > live_bytes && self.env.disk().space().await?.free > 2 * live_bytes {
            self.rewrite().await?;
        }
        Ok(())
    }

    /// Durably removes the dead entries. If the others cannot be copied, it removes them too.
    pub(super) async fn rewrite(&mut self) -> Result<(), StorageError> {
        let partial = join(&self.directory, TABLE_PARTIAL);
        if let Ok((copy, file)) = self.copy_live(&partial).await {
            file.sync().await?;
            self.env.disk().rename(&partial, &self.path()).await?;
            *self = copy;
        } else {
            remove_if_exists(&self.env, &partial).await?;
            remove_if_exists(&self.env, &self.path()).await?;
            *self = Self::new(&self.env, &self.directory);
        }
        Ok(self.env.disk().sync_dir(&self.directory).await?)
    }

    async fn copy_live(&self, target: &str) -> Result<(Self, Arc<dyn File>), DiskError> {
        let mut tables = self.read().await?.ok_or_else(|| DiskError::NotFound { path: self.path() })?;
        let file = self.env.disk().open(target, OpenMode::New).await?;
        let mut copy = Self::new(&self.env, &self.directory);
        let mut piece = BytesMut::new();
        while let Some((table, bytes)) = tables.next().await {
            if self.live.contains_key(&table.sequence) && !copy.live.contains_key(&table.sequence) {
                copy.count(table.sequence, bytes.len(), true);
                piece.extend_from_slice(&bytes);
            }
            if piece.len() >= limit!(PIECE_BYTES, 512) {
                file.write_at(copy.end - piece.len() as u64, piece.split().freeze()).await?;
            }
        }
        file.write_at(copy.end - piece.len() as u64, piece.freeze()).await?;
        Ok((copy, file))
    }
}
