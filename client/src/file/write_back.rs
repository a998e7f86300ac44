//! How a sealed write set gets to the cluster: uploaded as slices, then committed in its turn. Retries as long
//! as the mount is patient, for ever on a hard one.

use super::dirty::Run;
use super::error::FileError;
use super::inline;
use super::pack::{Packed, pack};
use super::service::{Commit, FileService, Size};
use super::shared::{Mounted, Shared};
use futures::future::try_join_all;
use mooseng_core::class::StorageClass;
use mooseng_core::env::{Clock, Env, sleep};
use mooseng_core::event::{Event, LossCause};
use mooseng_core::extent::{FileExtent, NewSlice, SIZE_MAX};
use mooseng_core::id::SliceId;
use mooseng_core::namespace::Refusal;
use mooseng_core::time::Instant;
use mooseng_core::{plant, probe};
use std::sync::Arc;
use std::time::Duration;

/// Between two attempts.
const PAUSE: Duration = Duration::from_millis(200);
const PAUSE_FOR_SPACE: Duration = Duration::from_secs(1);
/// So many extents are looked for to find out whether a commit took effect.
const EXTENTS_SOUGHT_MAX: usize = 16;

/// Slices whose parts are durable, or whose bytes come with the commit, and where in the file they belong.
pub(super) type Stored = (Vec<NewSlice>, Vec<FileExtent>);

impl<E: Env, S: FileService> Shared<E, S> {
    /// Uploads sealed sets, as many side by side as may be.
    pub(super) fn start_uploads(self: &Arc<Self>) {
        while let Some((number, class, runs)) = self.next_upload() {
            let file = self.clone();
            self.mounted.env.spawn("write-back", async move {
                let begun = file.mounted.env.clock().now();
                let outcome = file.write_back(number, class, &runs, begun).await;
                file.wait_for_turn(number).await;
                file.finish(number, begun, outcome);
            });
        }
    }

    fn finish(self: &Arc<Self>, number: u64, begun: Instant, outcome: Result<Option<Size>, FileError>) {
        if let Err(error) = &outcome {
            let env = &self.mounted.env;
            let is_loss =
                self.with(|state| !state.is_write_through(number) && state.reason_to_drop(number).is_none());
            let loss = is_loss.then(|| loss_cause(error, env.clock().now().since(begun)));
            env.note(Event::WriteBackFailed { file: self.inode, loss, why: error.to_string() });
        }
        self.finished(number, outcome);
    }

    /// Stores a set and commits it.
    async fn write_back(
        &self,
        number: u64,
        class: StorageClass,
        runs: &[Run],
        begun: Instant,
    ) -> Result<Option<Size>, FileError> {
        let packed = pack(runs, self.mounted.config.slice_bytes_max);
        let mut stored = self.prepare(number, class, &packed).await;
        let mut in_turn = false;
        loop {
            let error = match stored {
                Ok(set) => {
                    plant!("sets-committed-out-of-order", self.wait_for_turn(number).await, ());
                    in_turn = true;
                    if let Some(error) = self.with(|state| state.reason_to_drop(number)) {
                        self.give_back(set.0.iter().map(|slice| slice.slice).collect(), &error).await;
                        return Err(error);
                    }
                    match self.commit(number, set).await {
                        Ok(size) => return Ok(Some(size)),
                        Err(FileError::StoreFirst) => {
                            stored = self.store(class, &packed).await;
                            continue;
                        }
                        Err(error) => error,
                    }
                }
                Err(error) => error,
            };
            if !self.is_worth_retrying(number, &error, begun) {
                return Err(error);
            }
            self.pause(number, &error).await;
            // A truncation behind it removes what there is no space for: it must not wait for that.
            if self.with(|state| state.discard_cut_off(number)) {
                return Ok(None);
            }
            probe!("a write set is stored again");
            assert!(!in_turn || self.with(|state| state.is_first(number)), "a turn lasts until its end");
            stored = self.prepare(number, class, &packed).await;
        }
    }

    /// Stores a set on chunk servers, unless its bytes may come with the commit.
    async fn prepare(
        &self,
        number: u64,
        class: StorageClass,
        packed: &[Packed],
    ) -> Result<Stored, FileError> {
        match self.may_be_inline(number, class) {
            true => self.keep_inline(class, packed).await,
            false => self.store(class, packed).await,
        }
    }

    /// What may be different next time. A soft mount gives up when its time is over.
    fn is_worth_retrying(&self, number: u64, error: &FileError, begun: Instant) -> bool {
        let Mounted { env, config, .. } = &*self.mounted;
        let lasting = match error {
            FileError::TimedOut { .. } | FileError::StoreFirst => false,
            // Its writer gets the error. Committed later, it could overwrite what other clients wrote since.
            FileError::NoSpace { .. } => self.with(|state| state.is_write_through(number)),
            FileError::SessionLost | FileError::Refused(Refusal::NotPending) => {
                plant!("session-loss-drops-dirty-data", false, true)
            }
            FileError::Refused(refusal) => *refusal != Refusal::TooManyPending,
            FileError::Overtaken | FileError::TooLarge | FileError::Io { .. } => true,
        };
        let patient = env.clock().now() < begun + config.operation_timeout;
        !lasting && plant!("upload-gives-up-on-hard-mount", patient, false)
    }

    async fn pause(&self, number: u64, error: &FileError) {
        let env = &self.mounted.env;
        if matches!(error, FileError::NoSpace { .. }) {
            self.wait_for_space(number, error.clone());
            // Writers that wait for memory get the error, too.
            self.mounted.unwritten.wake();
            return sleep(env, PAUSE_FOR_SPACE).await;
        }
        sleep(env, PAUSE).await;
    }

    /// Numbers for so many slices.
    pub(super) async fn numbers(&self, count: usize) -> Result<Vec<SliceId>, FileError> {
        let Mounted { service, grants, config, .. } = &*self.mounted;
        let numbers = grants.take(service, self.inode, count, config.grant_batch).await;
        if numbers == Err(FileError::SessionLost) {
            grants.forget(service).await;
        }
        numbers
    }

    /// Writes slices side by side, each under a number of its own.
    async fn store(&self, class: StorageClass, packed: &[Packed]) -> Result<Stored, FileError> {
        let store = &self.mounted.store;
        let numbers = self.numbers(packed.len()).await?;
        let writes = numbers.iter().zip(packed).map(|(slice, packed)| {
            let (store, bytes) = (store.clone(), packed.bytes.clone());
            async move { store.write_slice(*slice, class, bytes).await }
        });
        let extents = numbers.iter().zip(packed).flat_map(|(slice, packed)| packed.extents(*slice)).collect();
        match try_join_all(writes).await {
            Ok(slices) => Ok((slices, extents)),
            Err(error) => {
                let error = FileError::from(error);
                self.give_back(numbers.clone(), &error).await;
                Err(error)
            }
        }
    }

    /// Commits what is stored. After a delegation that has ended, only if the file is still what the data were written
    /// over.
    async fn commit(&self, number: u64, (slices, extents): Stored) -> Result<Size, FileError> {
        let service = &self.mounted.service;
        let (terms, mtime) = self.with(|state| (state.terms(service.delegation(self.inode)), state.written));
        let granted: Vec<SliceId> = slices.iter().map(|slice| slice.slice).collect();
        let (inline, class) = (inline::runs(&slices, &extents), slices.first().map(|slice| slice.class));
        let commit = Commit { slices, extents: extents.clone(), mtime, terms };
        let before = self.with(|state| state.known().size());
        match service.commit(self.inode, commit).await {
            Err(FileError::SessionLost) => {
                self.give_back(granted, &FileError::SessionLost).await;
                // It may have taken effect before the session was lost, and the leader does not remember.
                let found = match inline.is_empty() {
                    true => self.find_committed(&extents, terms.append.then_some(before.bytes)).await,
                    false => self.find_bytes(&inline).await,
                };
                if let Ok(Some(size)) = found {
                    return Ok(self.with(|state| state.found(size)));
                }
                // The retry of a delegated set names a version, so it fails if this commit was applied.
                if self.with(|state| state.is_write_through(number)) {
                    self.check_unchanged(before).await?;
                }
                found.and(Err(FileError::SessionLost))
            }
            // An older metadata server does not know what to do with the bytes.
            Err(FileError::StoreFirst | FileError::Refused(Refusal::Invalid)) if !inline.is_empty() => {
                self.store_first(class.unwrap_or_default(), granted).await;
                Err(FileError::StoreFirst)
            }
            Err(FileError::Refused(Refusal::Conflict)) => {
                probe!("another client changed the file after the delegation had ended");
                self.give_back(granted, &FileError::Overtaken).await;
                Err(FileError::Overtaken)
            }
            Err(error) => {
                self.give_back(granted, &error).await;
                Err(error)
            }
            Ok(size) => Ok(size),
        }
    }

    /// Fails unless the file has the version that it had before a commit was sent.
    ///
    /// Missing data prove nothing: they may have been overwritten or compacted. A retry would then bring old data
    /// back, or append twice.
    async fn check_unchanged(&self, before: Size) -> Result<(), FileError> {
        match self.mounted.service.map(self.inode, 0, 1).await {
            Ok(map) if map.size == before => Ok(()),
            _ => Err(FileError::Io {
                what: "the session expired, and the outcome of a write is unknown".to_owned(),
            }),
        }
    }

    /// Does the file refer to any of these new extents? They are committed all or none. An append is looked for from
    /// `append_from` on.
    async fn find_committed(
        &self,
        extents: &[FileExtent],
        append_from: Option<u64>,
    ) -> Result<Option<Size>, FileError> {
        for extent in extents.iter().take(EXTENTS_SOUGHT_MAX) {
            let (offset, length) = match append_from {
                Some(from) => (from, SIZE_MAX - from),
                None => (extent.offset, u64::from(extent.length)),
            };
            let map = self.mounted.service.map(self.inode, offset, length).await?;
            let Some(found) = map.extents.iter().find(|found| found.slice == extent.slice) else { continue };
            probe!("a commit took effect though its session was lost");
            let written: u64 = extents.iter().map(|extent| u64::from(extent.length)).sum();
            let end = (found.offset + written).saturating_sub(u64::from(found.slice_offset));
            if append_from.is_none() || end == map.size.bytes {
                return Ok(Some(map.size));
            }
            // The caller computes its offset from the size right after the append, which is of an earlier version.
            self.with(|state| state.learn(map.size));
            return Ok(Some(Size { bytes: end, version: map.size.version.saturating_sub(1) }));
        }
        Ok(None)
    }

    async fn give_back(&self, slices: Vec<SliceId>, why: &FileError) {
        let Mounted { service, grants, .. } = &*self.mounted;
        // A slice that is not pending for this session was granted to an earlier one.
        if matches!(why, FileError::SessionLost | FileError::Refused(Refusal::NotPending)) {
            grants.forget(service).await;
        } else {
            // If it does not arrive, the slices end with the session.
            let _ = service.abandon(slices).await;
        }
    }
}

fn loss_cause(error: &FileError, retried_for: Duration) -> LossCause {
    match error {
        FileError::Overtaken => LossCause::Fenced,
        FileError::Refused(Refusal::Stale) => LossCause::Removed,
        FileError::TimedOut { .. }
        | FileError::NoSpace { .. }
        | FileError::SessionLost
        | FileError::StoreFirst
        | FileError::Refused(Refusal::NotPending | Refusal::TooManyPending) => LossCause::GaveUp(retried_for),
        FileError::Refused(_) | FileError::TooLarge | FileError::Io { .. } => LossCause::Unexpected,
    }
}
