//! Reads and verifies a snapshot.

use super::layout::{
    BLOCK_BYTES, BLOCK_HEADER_BYTES, FOOTER, FOOTER_BYTES, Footer, HEADER, Offsets, SnapshotHeader,
    decode_block,
};
use super::{Manifest, path};
use crate::envelope::EnvelopeError;
use crate::error::{Result, StorageError};
use bytes::{Bytes, BytesMut};
use mooseng_core::env::{DiskError, Env, File, open_if_exists};
use mooseng_core::{plant, probe};
use std::sync::Arc;

/// An open snapshot. It stays readable after its file is removed.
pub struct SnapshotReader {
    file: Arc<dyn File>,
    path: String,
    offsets: Offsets,
    root: [u8; 32],
    /// Hash of the data that [`SnapshotReader::next`] has returned so far.
    hasher: blake3::Hasher,
    next: u64,
}

impl SnapshotReader {
    /// Reads the whole snapshot from the disk itself.
    pub async fn verify(env: &Env, directory: &str, index: u64) -> Result<()> {
        if let Some(file) = open_if_exists(env, &path(directory, index)).await? {
            file.uncache(0, 0).await;
        }
        let (mut reader, _) = Self::open(env, directory, index).await?;
        while reader.next().await?.is_some() {}
        Ok(())
    }

    /// Opens the snapshot at `index` and returns its manifest. Blocks are verified as they are read.
    pub async fn open(env: &Env, directory: &str, index: u64) -> Result<(Self, Manifest)> {
        let path = path(directory, index);
        let Some(file) = open_if_exists(env, &path).await? else {
            return Err(StorageError::Absent { file: path });
        };
        let (header, header_bytes) =
            match SnapshotHeader::decode(&read(&file, &path, 0, HEADER.bytes_max).await?) {
                Ok(header) => header,
                Err(fault @ EnvelopeError::Version(_)) => return Err(HEADER.explain(fault, &path)),
                Err(EnvelopeError::Broken) => {
                    return Err(damaged(&path, "its header is truncated or fails its checksum"));
                }
                // The file has a snapshot's name, so a wrong magic means damage.
                Err(EnvelopeError::Foreign) => return Err(damaged(&path, "its magic number is wrong")),
            };
        if header.index != index {
            return Err(damaged(&path, "the index in its header does not match its name"));
        }
        let length = file.length().await?;
        let footer_at = length.checked_sub(FOOTER_BYTES as u64);
        let footer_at = footer_at.ok_or_else(|| damaged(&path, "it is truncated"))?;
        let footer = match Footer::decode(&read(&file, &path, footer_at, FOOTER_BYTES).await?) {
            Ok(footer) => footer,
            Err(fault @ EnvelopeError::Version(_)) => return Err(FOOTER.explain(fault, &path)),
            Err(_) => return Err(damaged(&path, "it is truncated, or its footer fails its checksum")),
        };
        let offsets = Offsets { header_bytes: header_bytes as u64, bytes: footer.bytes };
        if offsets.footer() != Some(footer_at) {
            return Err(damaged(&path, "its length does not match its footer"));
        }
        let hasher = header.hasher();
        let reader = Self { file, path, offsets, root: footer.root, hasher, next: 0 };
        Ok((reader, header.into_manifest(&footer)))
    }

    /// Returns the next piece of the image, or `None` at the end, after verifying the root hash. The caller
    /// must not trust the image before it gets `None`.
    pub async fn next(&mut self) -> Result<Option<Bytes>> {
        if self.next == self.offsets.blocks() {
            if self.hasher.finalize() != self.root {
                return Err(damaged(&self.path, "its blocks are intact but do not match the root hash"));
            }
            return Ok(None);
        }
        let data = self.block(self.next).await?;
        self.hasher.update(&data);
        self.next += 1;
        Ok(Some(data))
    }

    /// Reads and verifies `len` bytes of the image at `offset`. Returns fewer only at its end.
    pub async fn read_at(&self, offset: u64, len: usize) -> Result<Bytes> {
        let end = offset.saturating_add(len as u64).min(self.offsets.bytes);
        if offset >= end {
            return Ok(Bytes::new());
        }
        let block_bytes = BLOCK_BYTES as u64;
        let (first, last) = (offset / block_bytes, (end - 1) / block_bytes);
        let skip = (offset - first * block_bytes) as usize;
        let wanted = (end - offset) as usize;
        if first == last {
            return Ok(self.block(first).await?.slice(skip..skip + wanted));
        }
        let mut bytes = BytesMut::with_capacity(wanted + skip + BLOCK_BYTES);
        for number in first..=last {
            bytes.extend_from_slice(&self.block(number).await?);
        }
        Ok(bytes.freeze().slice(skip..skip + wanted))
    }

    async fn block(&self, number: u64) -> Result<Bytes> {
        let length = self.offsets.block_bytes(number) + BLOCK_HEADER_BYTES;
        let block = read(&self.file, &self.path, self.offsets.block(number), length).await?;
        decode_block(number, &block).ok_or_else(|| {
            probe!("snapshot block damaged");
            damaged(&self.path, &format!("block {number} fails its checksum"))
        })
    }
}

fn damaged(path: &str, why: &str) -> StorageError {
    StorageError::Damaged { file: path.to_owned(), why: why.to_owned() }
}

/// Reads a range and reports I/O errors as damage.
async fn read(file: &Arc<dyn File>, path: &str, offset: u64, len: usize) -> Result<Bytes> {
    file.read_at(offset, len).await.map_err(|error| match error {
        DiskError::Io { what, .. } if plant!("unreadable-snapshot-sector-not-damage", true, false) => {
            damaged(path, &what)
        }
        other => other.into(),
    })
}
