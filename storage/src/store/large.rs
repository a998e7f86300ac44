//! Large parts, one per file. The file is written under a temporary name, synced and renamed, and then the
//! directory is synced. A file with its final name is therefore complete.

use super::allocator::StoreAllocatorJob;
use super::index::IndexEntry;
use super::shared::{Reservation, StoreShared};
use super::table::LargeFile;
use super::{Result, Sealed, Store, StoreError};
use crate::error::StorageError;
use crate::field::join;
use bytes::Bytes;
use futures::channel::oneshot;
use mooseng_core::checksum::root;
use mooseng_core::cross_checksum::ContentId;
use mooseng_core::env::{DiskError, File, OpenMode, remove_if_exists};
use mooseng_core::id::PartId;
use mooseng_core::plant;
use std::sync::Arc;

/// Prefix of temporary upload files. Opening the store removes them.
pub(super) const INCOMING: &str = "incoming-";

/// An upload of a large part. If it is dropped, the allocator task eventually removes its file.
pub struct PartUpload {
    store: Store,
    file: Arc<dyn File>,
    directory: u32,
    path: String,
    /// The temporary file was renamed or removed.
    closed: bool,
}

impl Drop for PartUpload {
    fn drop(&mut self) {
        if !self.closed {
            let path = std::mem::take(&mut self.path);
            let _ = self.store.jobs.unbounded_send(StoreAllocatorJob::Discard(path));
        }
    }
}

impl Store {
    /// Starts uploading a large part. A separate task creates the file, and discards it if the call is cancelled.
    pub async fn upload(&self) -> Result<PartUpload> {
        self.check_free_space().await?;
        let (done, created) = oneshot::channel();
        let creation = self.clone().create_upload();
        self.shared.env.spawn("store upload", async move { drop(done.send(creation.await)) });
        created.await.unwrap_or_else(|_| Err(self.shared.stopped_error()))
    }

    async fn create_upload(self) -> Result<PartUpload> {
        let shared = &self.shared;
        let number = shared.lock().next_tick();
        let created = async {
            let directory = self.directory_with_space().await?;
            let path = join(&shared.large_directory(directory), &format!("{INCOMING}{number:020}"));
            Ok((shared.env.disk().open(&path, OpenMode::New).await?, directory, path))
        };
        match created.await {
            Ok((file, directory, path)) => {
                Ok(PartUpload { store: self, file, directory, path, closed: false })
            }
            Err(DiskError::NoSpace { .. }) => Err(StoreError::NoSpace),
            Err(error) => Err(error.into()),
        }
    }

    /// The first directory that may take another part. Adds one if all are full.
    async fn directory_with_space(&self) -> Result<u32, DiskError> {
        let shared = &self.shared;
        let (full, existing) = {
            let counts = &shared.lock().large_counts;
            (
                counts.iter().take_while(|count| **count >= shared.config.directory_parts_max).count(),
                counts.len(),
            )
        };
        if full == existing {
            shared.env.disk().create_dir(&shared.large_directory(full as u32)).await?;
            let synced = shared.env.disk().sync_dir(&shared.large_directory(0)).await;
            synced.inspect_err(|error| drop(halt(shared, error.clone())))?;
            let counts = &mut shared.lock().large_counts;
            counts.resize(counts.len().max(full + 1), 0);
        }
        Ok(full as u32)
    }

    /// Fails with `NoSpace` if the disk is too full for new parts.
    pub(super) async fn check_free_space(&self) -> Result<()> {
        if self.space().await?.free < self.shared.config.free_bytes_min {
            return Err(StoreError::NoSpace);
        }
        Ok(())
    }
}

impl PartUpload {
    /// Writes a range of the part, in any order. The caller must have verified its checksums.
    pub async fn write(&self, offset: u32, data: Bytes) -> Result<()> {
        match self.file.write_at(u64::from(offset), data).await {
            Ok(()) => Ok(()),
            Err(DiskError::NoSpace { .. }) => Err(StoreError::NoSpace),
            Err(error) => Err(halt(&self.store.shared, error)),
        }
    }

    /// Reads a range back after the last write. `None` if the disk does not return all of it.
    pub async fn read(&self, offset: u32, length: usize) -> Option<Bytes> {
        self.file.read_immutable(u64::from(offset), length).await.ok().filter(|bytes| bytes.len() == length)
    }

    /// Completes the upload and returns once the part is durable. A separate task does the work, so that
    /// cancelling the call cannot leave it half done.
    pub async fn seal(self, part: PartId, content: ContentId, length: u32, sums: Vec<u32>) -> Result<Sealed> {
        let reserved = match self.store.existing(part, content, length, &sums).await {
            Ok(None) => self.store.shared.reserve(part),
            Ok(Some(sealed)) => return self.discard().await.map(|()| sealed),
            Err(error) => Err(error),
        };
        let reserved = match reserved {
            Ok(reserved) => reserved,
            Err(error) => return self.discard().await.and(Err(error)),
        };
        let (done, sealed) = oneshot::channel();
        let (env, shared) = (self.store.shared.env.clone(), self.store.shared.clone());
        env.spawn("store seal", async move {
            // The caller may have cancelled.
            let _ = done.send(self.finish(part, content, length, sums, reserved).await);
        });
        sealed.await.unwrap_or_else(|_| Err(shared.stopped_error()))
    }

    async fn finish(
        mut self,
        part: PartId,
        content: ContentId,
        length: u32,
        sums: Vec<u32>,
        _reserved: Reservation,
    ) -> Result<Sealed> {
        let shared = self.store.shared.clone();
        if shared.entry(part)?.is_some() {
            self.discard().await?;
            return Err(StoreError::Busy("a concurrent request stored the part"));
        }
        let root = root(part, u64::from(length), &sums);
        let incarnation = shared.incarnation();
        let large = LargeFile { part, content, incarnation, length };
        let entry = IndexEntry::of_large(&large, self.directory);
        let disk = shared.env.disk();
        let renamed = async {
            self.file.write_at(large.sums_at(), large.encode_end(&sums, &root).into()).await?;
            shared.count_sync(self.file.sync()).await?;
            disk.rename(&self.path, &shared.large_path(part, &entry)).await?;
            shared.count_sync(disk.sync_dir(&shared.large_directory(self.directory))).await
        };
        match renamed.await {
            Ok(()) => self.closed = true,
            Err(DiskError::NoSpace { .. }) => {
                self.discard().await?;
                return Err(StoreError::NoSpace);
            }
            Err(error) => return Err(halt(&self.store.shared, error)),
        }
        shared.lock().large_counts[self.directory as usize] += 1;
        plant!("chunk-index-forgets-large-part", shared.lock().index.insert(part, entry), ());
        Ok(Sealed { root, incarnation })
    }

    /// Removes the temporary file.
    pub async fn discard(mut self) -> Result<()> {
        let removed = remove_if_exists(&self.store.shared.env, &self.path).await;
        // Only a cancelled call leaves the file to the allocator, which halts at an error.
        self.closed = true;
        Ok(removed?)
    }
}

/// Stops the server after a failed write or sync.
pub(super) fn halt(shared: &StoreShared, error: DiskError) -> StoreError {
    let error = StorageError::from(error);
    shared.halt(&error);
    error.into()
}
