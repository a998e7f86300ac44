//! Write-back of a sealed write set: uploads it as slices, then commits it in order. Retries until the
//! operation timeout, or forever on a hard mount.

use super::dirty::Run;
use super::error::FileError;
use super::inline;
use super::pack::{Packed, pack};
use super::service::Size;
use super::shared::{MountContext, SharedFile};
use crate::data::scaled;
use futures::FutureExt;
use futures::future::try_join_all;
use mooseng_core::class::FileClass;
use mooseng_core::env::sleep;
use mooseng_core::event::{Event, LossCause};
use mooseng_core::extent::{FileExtent, NewSlice, SIZE_MAX, total_length};
use mooseng_core::id::SliceId;
use mooseng_core::namespace::{Caller, Op, Refusal};
use mooseng_core::telemetry::{Family, Span};
use mooseng_core::time::Instant;
use mooseng_core::{plant, probe};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

/// Delay between two attempts.
const PAUSE: Duration = Duration::from_millis(200);
const PAUSE_FOR_SPACE: Duration = Duration::from_secs(1);
/// A set up to this size that a program waits for goes to all its servers at once.
const SYNCED_BYTES_MAX: usize = 1 << 20;
/// Max extents checked to find out whether a commit took effect.
const EXTENTS_CHECKED_MAX: usize = 16;

/// The slices (durable or inline) and extents of a set that is ready to commit.
type PreparedSet = (Vec<NewSlice>, Vec<FileExtent>);

impl SharedFile {
    /// Starts uploading sealed sets, up to the concurrency limit.
    pub(super) fn start_uploads(self: &Arc<Self>) {
        while let Some((number, class, runs)) = self.next_upload() {
            let file = self.clone();
            let is_local = self.may_append_locally(number, &runs);
            let mut task = async move {
                let started = file.mount.env.clock().now();
                let span = Span::begin(&file.mount.env, Family::Background, "write-back", Some(file.inode));
                let outcome = {
                    let work = pin!(file.write_back(number, class, &runs, started));
                    span.run(pin!(file.mount.watch_write_back(file.inode, work))).await
                };
                file.wait_for_turn(number).await;
                file.finish(number, started, outcome);
            }
            .boxed();
            // A local change rarely waits, and another thread would take longer to start than it takes.
            if !is_local || (&mut task).now_or_never().is_none() {
                self.mount.env.spawn("write-back", task);
            }
        }
    }

    fn finish(self: &Arc<Self>, number: u64, started: Instant, outcome: Result<Option<Size>, FileError>) {
        let is_dropped = outcome.is_err();
        if let Err(error) = &outcome {
            let env = &self.mount.env;
            let is_loss =
                self.with(|state| !state.is_write_through(number) && state.reason_to_drop(number).is_none());
            if is_loss {
                self.mount.losses.record(error.clone(), 0);
            }
            let loss = is_loss.then(|| loss_cause(error, env.clock().now().since(started)));
            env.note(Event::WriteBackFailed { file: self.inode, loss, why: error.to_string() });
        }
        self.finished(number, outcome);
        if is_dropped {
            self.mount.service.on_data_dropped(self.inode);
        }
    }

    /// Stores a set and commits it.
    async fn write_back(
        &self,
        number: u64,
        mut class: FileClass,
        runs: &[Run],
        started: Instant,
    ) -> Result<Option<Size>, FileError> {
        if let Some(size) = self.append_locally(number, runs).await {
            return Ok(Some(size));
        }
        self.with(|state| state.check_not_undone())?;
        let target = self.mount.store.likely_target(class);
        let packed = pack(runs, scaled(self.mount.config.slice_bytes_max, &target));
        let mut prepared = self.store(number, class, &packed, self.may_be_inline(number, class)).await;
        let mut in_turn = false;
        loop {
            let error = match prepared {
                Ok(set) => {
                    plant!("sets-committed-out-of-order", self.wait_for_turn(number).await, ());
                    in_turn = true;
                    if let Some(error) = self.with(|state| state.reason_to_drop(number)) {
                        self.release(set.0.iter().map(|slice| slice.slice).collect(), &error).await;
                        return Err(error);
                    }
                    match self.commit(number, set).await {
                        Ok(size) => return Ok(Some(size)),
                        Err(FileError::StoreFirst) => {
                            prepared = self.store(number, class, &packed, false).await;
                            continue;
                        }
                        Err(error) => error,
                    }
                }
                Err(error) => error,
            };
            let error = match error {
                // Buffered data wait for the backlog as they do for a full disk.
                FileError::Refused(Refusal::NoSpace) if self.inode.volume().is_some() => FileError::NoSpace {
                    what: "the volume's backlog is full; see `mooseng status`".to_owned(),
                },
                other => other,
            };
            if !self.is_worth_retrying(number, &error, started) {
                return Err(error);
            }
            self.pause(number, &error).await;
            // A later truncation that removes these data must not wait until there is space for them.
            if self.with(|state| state.discard_if_truncated(number)) {
                return Ok(None);
            }
            probe!("a write set is stored again");
            if error == FileError::Refused(Refusal::NotStored) {
                class = self.mount.fetch_class(self.inode).await.unwrap_or(class);
                self.set_class(class);
            }
            assert!(!in_turn || self.with(|state| state.is_first(number)), "a set stays first until done");
            prepared = self.store(number, class, &packed, self.may_be_inline(number, class)).await;
        }
    }

    /// Is the error transient? A soft mount also gives up after its timeout.
    fn is_worth_retrying(&self, number: u64, error: &FileError, started: Instant) -> bool {
        let MountContext { env, config, .. } = &*self.mount;
        // Its writer gets the error. Committed later, it could overwrite newer data or double an append.
        let is_refused =
            matches!(error, FileError::NoSpace { .. }) && self.with(|state| state.is_write_through(number));
        error.is_transient() && !is_refused && env.clock().now() < started + config.operation_timeout
    }

    async fn pause(&self, number: u64, error: &FileError) {
        let env = &self.mount.env;
        if matches!(error, FileError::NoSpace { .. }) {
            self.wait_for_space(number, error.clone());
            // Writers that wait for memory get the error, too.
            self.mount.unwritten.wake();
            return sleep(env, PAUSE_FOR_SPACE).await;
        }
        sleep(env, PAUSE).await;
    }

    /// Takes `count` granted slice ids.
    pub(super) async fn slice_ids(&self, count: usize) -> Result<Vec<SliceId>, FileError> {
        let MountContext { service, grants, config, .. } = &*self.mount;
        let slice_ids = grants.take(&**service, self.inode, count, config.grant_batch).await;
        if slice_ids == Err(FileError::SessionLost) {
            grants.clear(&**service, self.inode).await;
        }
        slice_ids
    }

    /// Writes slices concurrently, each under a new id. Inline ones wait for their commit.
    async fn store(
        &self,
        number: u64,
        class: FileClass,
        packed: &[Packed],
        is_inline: bool,
    ) -> Result<PreparedSet, FileError> {
        let is_synced =
            self.with(|state| state.is_write_through(number) || state.is_awaited(number, SYNCED_BYTES_MAX));
        let store = if is_synced { self.mount.store.direct() } else { self.mount.store.clone() };
        let slice_ids = self.slice_ids(packed.len()).await?;
        let writes = slice_ids.iter().zip(packed);
        let writes = Vec::from_iter(
            writes.map(|(slice, packed)| store.new_slice(*slice, class, packed.bytes.clone(), is_inline)),
        );
        let extents =
            slice_ids.iter().zip(packed).flat_map(|(slice, packed)| packed.extents(*slice)).collect();
        match try_join_all(writes).await {
            Ok(slices) => Ok((slices, extents)),
            Err(error) => {
                let error = FileError::from(error);
                self.release(slice_ids.clone(), &error).await;
                Err(error)
            }
        }
    }

    /// Commits a prepared set. If its delegation has ended, this succeeds only if the file still has the base
    /// version.
    async fn commit(&self, number: u64, (slices, extents): PreparedSet) -> Result<Size, FileError> {
        let service = &self.mount.service;
        let (terms, mtime) = self.with(|state| {
            (state.terms(service.delegation(self.inode)), state.backdated.unwrap_or(state.written))
        });
        let replacements = self.with(|state| state.replacements_of_next_change());
        let granted: Vec<SliceId> = slices.iter().map(|slice| slice.slice).collect();
        let inline = inline::runs(&slices, &extents);
        let class = slices.first().map(|slice| slice.format.class);
        let commit = Op::Commit { inode: self.inode, slices, extents: extents.clone(), mtime, terms };
        let before = self.with(|state| state.committed().size());
        match service.change_file(&Caller::ROOT, &commit, replacements.as_slice()).await {
            Err(FileError::SessionLost) => {
                self.release(granted, &FileError::SessionLost).await;
                // It may have taken effect before the session was lost, and the leader does not remember.
                let found = match inline.is_empty() {
                    true => self.find_committed(&extents, terms.append.then_some(before.bytes)).await,
                    false => self.find_bytes(&inline).await,
                };
                if let Ok(Some(size)) = found {
                    return Ok(self.with(|state| state.commit_recovered(size)));
                }
                // The retry of a delegated set names a version, so it fails if this commit was applied.
                if self.with(|state| !state.is_delegated(number)) {
                    self.check_unchanged(before).await?;
                }
                found.and(Err(FileError::SessionLost))
            }
            // A leader without memory for a retry drops its inline data, which makes the commit invalid.
            Err(FileError::StoreFirst | FileError::Refused(Refusal::Invalid)) if !inline.is_empty() => {
                self.on_inline_refused(class.unwrap_or_default(), granted);
                Err(FileError::StoreFirst)
            }
            Err(FileError::Refused(Refusal::Conflict)) => {
                probe!("another client changed the file after the delegation had ended");
                self.release(granted, &FileError::Fenced).await;
                Err(FileError::Fenced)
            }
            Err(error) => {
                self.release(granted, &error).await;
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
        match self.mount.service.map(self.inode, 0, 1).await {
            Ok(map) if map.size == before => Ok(()),
            _ => Err(FileError::Io {
                what: "the session expired, and the outcome of a write is unknown".to_owned(),
            }),
        }
    }

    /// Does the file refer to any of these new extents? They are committed atomically. The search for an
    /// append starts at `append_from`.
    async fn find_committed(
        &self,
        extents: &[FileExtent],
        append_from: Option<u64>,
    ) -> Result<Option<Size>, FileError> {
        for extent in extents.iter().take(EXTENTS_CHECKED_MAX) {
            let (offset, length) = match append_from {
                Some(from) => (from, SIZE_MAX - from),
                None => (extent.offset, u64::from(extent.length)),
            };
            let map = self.mount.service.map(self.inode, offset, length).await?;
            let Some(found) = map.extents.iter().find(|found| found.slice == extent.slice) else { continue };
            probe!("a commit took effect though its session was lost");
            let written = total_length(extents);
            let end = (found.offset + written).saturating_sub(u64::from(found.slice_offset));
            if append_from.is_none() || end == map.size.bytes {
                return Ok(Some(map.size));
            }
            // The caller computes its offset from the size right after the append, which is of an earlier version.
            self.with(|state| state.update(map.size));
            return Ok(Some(Size { bytes: end, version: map.size.version.saturating_sub(1), ..map.size }));
        }
        Ok(None)
    }

    async fn release(&self, slices: Vec<SliceId>, error: &FileError) {
        let MountContext { service, grants, .. } = &*self.mount;
        // A slice that is not pending for this session was granted to an earlier one.
        if matches!(error, FileError::SessionLost | FileError::Refused(Refusal::NotPending)) {
            grants.clear(&**service, self.inode).await;
        } else {
            // If this fails, the slices are freed when the session ends.
            let _ = service.abandon(slices).await;
        }
    }
}

fn loss_cause(error: &FileError, retried_for: Duration) -> LossCause {
    match error {
        FileError::Fenced => LossCause::Fenced,
        FileError::Refused(Refusal::Stale) => LossCause::Removed,
        FileError::Refused(Refusal::QuotaExceeded | Refusal::OwnerQuotaExceeded) => LossCause::OverQuota,
        _ if error.is_transient() => LossCause::GaveUp(retried_for),
        _ => LossCause::Unexpected,
    }
}
