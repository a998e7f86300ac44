//! Inline writes: a small synchronous write sends its bytes inside the commit instead of to chunk servers. If
//! the metadata service refuses, the write takes the normal path.

use super::dirty::Run;
use super::error::FileError;
use super::service::Size;
use super::shared::SharedFile;
use super::state::FileState;
use mooseng_core::class::FileClass;
use mooseng_core::extent::{FileExtent, NewSlice};
use mooseng_core::id::SliceId;
use mooseng_core::probe;
use std::time::Duration;

/// How long small writes of a storage class go to chunk servers first after the metadata service has refused one.
const INLINE_BACKOFF: Duration = Duration::from_secs(1);

impl SharedFile {
    /// May this set be committed inline?
    pub(super) fn may_be_inline(&self, number: u64, class: FileClass) -> bool {
        let (bytes_max, now) = (self.mount.config.inline_bytes_max, self.mount.env.clock().now());
        let refused = self.mount.inline_backoff.lock();
        bytes_max > 0
            && refused.get(&class).is_none_or(|until| now >= *until)
            && self.with(|state| state.is_awaited(number, bytes_max))
    }

    /// Suspends inline writes for this class. The ids are reused, because nothing was stored under them.
    pub(super) fn on_inline_refused(&self, class: FileClass, slice_ids: Vec<SliceId>) {
        probe!("the metadata service refuses an inline write");
        let until = self.mount.env.clock().now() + INLINE_BACKOFF;
        self.mount.inline_backoff.lock().insert(class, until);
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
