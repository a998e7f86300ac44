//! Small writes that somebody waits for: their bytes go to the metadata service with the commit, and not to chunk servers
//! before it. If the service does not take them, they are stored as all others.

use super::dirty::Run;
use super::error::FileError;
use super::pack::Packed;
use super::service::{FileService, Size};
use super::shared::Shared;
use super::state::State;
use super::write_back::Stored;
use mooseng_core::class::StorageClass;
use mooseng_core::env::{Clock, Env};
use mooseng_core::extent::{FileExtent, NewSlice};
use mooseng_core::id::SliceId;
use mooseng_core::probe;
use std::sync::PoisonError;
use std::time::Duration;

/// How long small writes of a storage class go to chunk servers first after the metadata service has refused one.
const REFUSED_FOR: Duration = Duration::from_secs(1);

impl<E: Env, S: FileService> Shared<E, S> {
    /// May the bytes of this set come with its commit?
    pub(super) fn may_be_inline(&self, number: u64, class: StorageClass) -> bool {
        let (bytes_max, now) = (self.mounted.config.inline_bytes_max, self.mounted.env.clock().now());
        let refused = self.mounted.stored_first.lock().unwrap_or_else(PoisonError::into_inner);
        bytes_max > 0
            && refused.get(&class).is_none_or(|until| now >= *until)
            && self.with(|state| state.is_awaited(number, bytes_max))
    }

    /// What a commit is to have that brings these bytes along.
    pub(super) async fn keep_inline(
        &self,
        class: StorageClass,
        packed: &[Packed],
    ) -> Result<Stored, FileError> {
        let numbers = self.numbers(packed.len()).await?;
        let slice = |(slice, packed): (&SliceId, &Packed)| NewSlice {
            inline: packed.bytes.clone(),
            ..NewSlice::stored(*slice, class, packed.bytes.len() as u32, Vec::new())
        };
        let slices = numbers.iter().zip(packed).map(slice).collect();
        Ok((slices, numbers.iter().zip(packed).flat_map(|(slice, packed)| packed.extents(*slice)).collect()))
    }

    /// The metadata service has not taken these slices. Nothing was stored under their numbers.
    pub(super) async fn store_first(&self, class: StorageClass, numbers: Vec<SliceId>) {
        probe!("the metadata service does not take a small write");
        let until = self.mounted.env.clock().now() + REFUSED_FOR;
        self.mounted.stored_first.lock().unwrap_or_else(PoisonError::into_inner).insert(class, until);
        self.mounted.grants.put_back(self.inode.slot(), numbers).await;
    }

    /// Does the file have these bytes? Then it makes no difference whether their commit took effect before the session was
    /// lost. Their slices are not looked for: the bytes may have been stored elsewhere since.
    pub(super) async fn find_bytes(&self, written: &[Run]) -> Result<Option<Size>, FileError> {
        self.with(State::void);
        for run in written {
            match self.committed(run.offset, run.end()).await {
                Ok(bytes) if bytes == run.bytes => {}
                Ok(_) | Err(FileError::Io { .. }) => return Ok(None),
                Err(error) => return Err(error),
            }
        }
        let size = self.with(|state| state.known().size());
        let end = written.iter().map(Run::end).max().unwrap_or(0);
        Ok(Some(size).filter(|size| size.bytes >= end))
    }
}

/// The bytes of inline slices, where they belong in the file.
pub(super) fn runs(slices: &[NewSlice], extents: &[FileExtent]) -> Vec<Run> {
    let run = |extent: &FileExtent| {
        let info = slices.iter().find(|info| info.slice == extent.slice && info.is_inline())?;
        let from = extent.slice_offset as usize;
        Some(Run { offset: extent.offset, bytes: info.inline.slice(from..from + extent.length as usize) })
    };
    extents.iter().filter_map(run).collect()
}
