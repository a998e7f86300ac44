//! Inline writes: a small synchronous write sends its bytes inside the commit instead of to chunk servers. If
//! the metadata service refuses, the write takes the normal path.

use super::dirty::Run;
use super::error::FileError;
use super::pack::Packed;
use super::service::Size;
use super::shared::SharedFile;
use super::state::FileState;
use super::write_back::PreparedSet;
use mooseng_core::class::StorageClass;
use mooseng_core::delegation::LocalAppend;
use mooseng_core::extent::{FileExtent, INLINE_BYTES_MAX, NewSlice};
use mooseng_core::id::SliceId;
use mooseng_core::probe;
use std::sync::PoisonError;
use std::time::Duration;

/// How long small writes of a storage class go to chunk servers first after the metadata service has refused one.
const INLINE_BACKOFF: Duration = Duration::from_secs(1);

impl SharedFile {
    /// Is this a small, awaited set of a new file? Synchronous writes need a commit.
    pub(super) fn may_append_locally(&self, number: u64, runs: &[Run]) -> bool {
        let bytes_max = self.mount.config.inline_bytes_max;
        matches!(runs, [run] if run.end() <= u64::from(INLINE_BYTES_MAX))
            && self.mount.service.may_append_locally(self.inode)
            && self.with(|state| state.is_awaited(number, bytes_max) && !state.is_write_through(number))
    }

    /// Queues a set as a local change. `None`: it needs a commit.
    pub(super) async fn append_locally(&self, number: u64, runs: &[Run]) -> Option<Size> {
        if !self.may_append_locally(number, runs) {
            return None;
        }
        let run = runs.first()?;
        self.wait_for_turn(number).await;
        let append = self.with(|state| {
            state.reason_to_drop(number).is_none().then(|| LocalAppend {
                inode: self.inode,
                offset: run.offset,
                bytes: run.bytes.clone(),
                mtime: state.backdated.unwrap_or(state.written),
                clear_set_id: state.terms(None).clear_set_id,
            })
        })?;
        self.mount.service.append_locally(append).await
    }

    /// May this set be committed inline?
    pub(super) fn may_be_inline(&self, number: u64, class: StorageClass) -> bool {
        let (bytes_max, now) = (self.mount.config.inline_bytes_max, self.mount.env.clock().now());
        let refused = self.mount.inline_backoff.lock().unwrap_or_else(PoisonError::into_inner);
        bytes_max > 0
            && refused.get(&class).is_none_or(|until| now >= *until)
            && self.with(|state| state.is_awaited(number, bytes_max))
    }

    /// Builds the slices and extents of an inline commit.
    pub(super) async fn prepare_inline(
        &self,
        class: StorageClass,
        packed: &[Packed],
    ) -> Result<PreparedSet, FileError> {
        let slice_ids = self.slice_ids(packed.len()).await?;
        let slice = |(slice, packed): (&SliceId, &Packed)| NewSlice {
            inline: packed.bytes.clone(),
            ..NewSlice::stored(*slice, class, packed.bytes.len() as u32, Vec::new())
        };
        let slices = slice_ids.iter().zip(packed).map(slice).collect();
        Ok((
            slices,
            slice_ids.iter().zip(packed).flat_map(|(slice, packed)| packed.extents(*slice)).collect(),
        ))
    }

    /// Suspends inline writes for this class. The ids are reused, because nothing was stored under them.
    pub(super) fn on_inline_refused(&self, class: StorageClass, slice_ids: Vec<SliceId>) {
        probe!("the metadata service refuses an inline write");
        let until = self.mount.env.clock().now() + INLINE_BACKOFF;
        self.mount.inline_backoff.lock().unwrap_or_else(PoisonError::into_inner).insert(class, until);
        self.mount.grants.put_back(self.inode.slot(), slice_ids);
    }

    /// Checks whether the file contains these bytes. If so, it does not matter whether their commit took
    /// effect before the session was lost. Compares bytes, not slice ids: a worker may have moved the data
    /// since.
    pub(super) async fn find_bytes(&self, written: &[Run]) -> Result<Option<Size>, FileError> {
        self.with(FileState::invalidate_maps);
        for run in written {
            match self.read_committed(run.offset, run.end()).await {
                Ok(bytes) if bytes == run.bytes => {}
                Ok(_) | Err(FileError::Io { .. }) => return Ok(None),
                Err(error) => return Err(error),
            }
        }
        let size = self.with(|state| state.committed().size());
        let end = written.iter().map(Run::end).max().unwrap_or(0);
        Ok(Some(size).filter(|size| size.bytes >= end))
    }
}

/// The bytes of the inline slices, at their file offsets.
pub(super) fn runs(slices: &[NewSlice], extents: &[FileExtent]) -> Vec<Run> {
    let run = |extent: &FileExtent| {
        let info = slices.iter().find(|info| info.slice == extent.slice && info.is_inline())?;
        let from = extent.slice_offset as usize;
        Some(Run { offset: extent.offset, bytes: info.inline.slice(from..from + extent.length as usize) })
    };
    extents.iter().filter_map(run).collect()
}
