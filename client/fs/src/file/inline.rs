//! Inline writes: a small synchronous write sends its bytes inside the commit instead of to chunk servers. If
//! the metadata service refuses, the write takes the normal path.

use super::dirty::Run;
use super::error::FileError;
use super::service::Size;
use super::shared::SharedFile;
use super::state::FileState;
use mooseng_core::class::{FileClass, SliceFormat, SliceTarget};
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
            && self.is_class_predictable()
    }

    /// A prediction knows no definitions. It assumes that a named class must survive one loss at its commit.
    fn is_class_predictable(&self) -> bool {
        let class = self.class();
        let assumed = SliceFormat::of(class).redundancy.losses_at_commit();
        let is_met = |target: SliceTarget| target.format.redundancy.losses_at_commit() <= assumed;
        class.plain().is_some() || self.mount.store.current_target(class).is_some_and(is_met)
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
                slices: Vec::new(),
                mtime: state.backdated.unwrap_or(state.written),
                clear_set_id: state.terms(None).clear_set_id,
                key: None,
            })
        })?;
        self.mount.service.append_locally(append).await
    }

    /// May this set be committed inline?
    pub(super) fn may_be_inline(&self, number: u64, class: FileClass) -> bool {
        let (bytes_max, now) = (self.mount.config.inline_bytes_max, self.mount.env.clock().now());
        let refused = self.mount.inline_backoff.lock().unwrap_or_else(PoisonError::into_inner);
        bytes_max > 0
            && refused.get(&class).is_none_or(|until| now >= *until)
            && self.with(|state| state.is_awaited(number, bytes_max))
    }

    /// Suspends inline writes for this class. The ids are reused, because nothing was stored under them.
    pub(super) fn on_inline_refused(&self, class: FileClass, slice_ids: Vec<SliceId>) {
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
