//! Writes a snapshot, concurrently with other disk I/O.

use super::layout::{BLOCK_BYTES, BLOCK_HEADER_BYTES, Footer, META_BYTES_MAX, SnapshotHeader, encode_block};
use super::{Manifest, partial_path, path};
use crate::error::{Result, StorageError};
use bytes::{Buf, Bytes};
use mooseng_core::env::{Env, File, OpenMode, remove_if_exists};
use mooseng_core::id::GroupId;
use mooseng_core::limit;
use std::sync::Arc;

/// Bytes written between syncs. The journal's syncs wait for each of them.
const SYNC_BYTES: usize = 1 << 20;

/// A snapshot being written. Dropping it before [`SnapshotWriter::finish`] leaves a partial file, which
/// [`super::discard`] and [`super::open_directory`] remove.
pub struct SnapshotWriter {
    env: Env,
    directory: String,
    file: Arc<dyn File>,
    header: SnapshotHeader,
    hasher: blake3::Hasher,
    /// Image bytes received so far. `rest` buffers the unwritten remainder, less than a block.
    bytes: u64,
    rest: Vec<u8>,
    /// File bytes written so far, of which `unsynced` are not synced yet.
    written: u64,
    unsynced: usize,
    blocks: u64,
}

impl SnapshotWriter {
    /// Begins a snapshot of `group` at `index`. An unfinished one of the same index is replaced.
    pub async fn create(
        env: &Env,
        directory: &str,
        group: GroupId,
        index: u64,
        term: u64,
        meta: Bytes,
    ) -> Result<Self> {
        if meta.len() > META_BYTES_MAX {
            return Err(StorageError::TooLarge { bytes: meta.len(), bytes_max: META_BYTES_MAX });
        }
        let path = partial_path(directory, index);
        remove_if_exists(env, &path).await?;
        let file = env.disk().open(&path, OpenMode::New).await?;
        let header = SnapshotHeader { group, index, term, meta };
        let mut writer = Self {
            env: env.clone(),
            directory: directory.to_owned(),
            file,
            hasher: header.hasher(),
            rest: Vec::new(),
            bytes: 0,
            written: 0,
            unsynced: 0,
            blocks: 0,
            header,
        };
        let encoded = writer.header.encode();
        writer.put(encoded).await?;
        Ok(writer)
    }

    /// Appends a piece of any length to the image.
    pub async fn write(&mut self, mut piece: Bytes) -> Result<()> {
        self.hasher.update(&piece);
        self.bytes += piece.len() as u64;
        let whole = (self.rest.len() + piece.len()) / BLOCK_BYTES;
        if whole > 0 {
            let mut blocks = Vec::with_capacity(whole * (BLOCK_BYTES + BLOCK_HEADER_BYTES));
            for _ in 0..whole {
                let tail = piece.split_to(BLOCK_BYTES - self.rest.len());
                self.block(&tail, &mut blocks);
            }
            self.put(blocks).await?;
        }
        self.rest.extend_from_slice(piece.chunk());
        assert!(self.rest.len() < BLOCK_BYTES, "whole blocks are written at once");
        Ok(())
    }

    /// Makes the snapshot durable under its name.
    pub async fn finish(mut self) -> Result<Manifest> {
        let mut end = Vec::new();
        if !self.rest.is_empty() {
            self.block(&[], &mut end);
        }
        let footer = Footer { bytes: self.bytes, root: *self.hasher.finalize().as_bytes() };
        end.extend_from_slice(&footer.encode());
        self.put(end).await?;
        self.file.sync().await?;
        let (index, disk) = (self.header.index, self.env.disk());
        disk.rename(&partial_path(&self.directory, index), &path(&self.directory, index)).await?;
        disk.sync_dir(&self.directory).await?;
        Ok(self.header.into_manifest(&footer))
    }

    /// Encodes the buffered bytes and `tail` as one block.
    fn block(&mut self, tail: &[u8], blocks: &mut Vec<u8>) {
        let data = if self.rest.is_empty() {
            tail
        } else {
            self.rest.extend_from_slice(tail);
            &self.rest
        };
        encode_block(self.blocks, data, blocks);
        self.blocks += 1;
        self.rest.clear();
    }

    async fn put(&mut self, bytes: Vec<u8>) -> Result<()> {
        let length = bytes.len();
        self.file.write_at(self.written, bytes.into()).await?;
        self.written += length as u64;
        self.unsynced += length;
        if self.unsynced >= limit!(SYNC_BYTES, 1) {
            self.file.sync().await?;
            self.unsynced = 0;
        }
        Ok(())
    }
}
