//! Write sets at the end of a new file join the queue of write-behind, so `close` waits for no server. A small one
//! travels in its batch. Any other is uploaded meanwhile.

use super::dirty::{Run, concatenated};
use super::service::Size;
use super::shared::{MountContext, SharedFile};
use super::state::FileState;
use crate::data::{QueuedUpload, scaled};
use bytes::Bytes;
use futures::future::try_join_all;
use mooseng_core::class::{SliceFormat, SliceTarget};
use mooseng_core::delegation::LocalAppend;
use mooseng_core::extent::{INLINE_BYTES_MAX, NewSlice};
use mooseng_core::id::SliceId;
use mooseng_core::telemetry::{Family, Span};
use mooseng_core::{limit, probe};
use std::pin::pin;
use std::time::Duration;

/// Chunk servers pack parts up to this size into segments. Those that arrive together share one write and one sync.
const GATHERED_BYTES_MAX: usize = 256 << 10;
/// An upload without progress fails after this long. The mount then gives up its tenure, so that calls can overtake
/// the queue.
const UPLOAD_TIME_MAX: Duration = Duration::from_secs(8);

impl SharedFile {
    /// Is this a set without gaps in a new file? Synchronous writes need a commit.
    pub(super) fn may_append_locally(&self, number: u64, runs: &[Run]) -> bool {
        runs.windows(2).all(|pair| pair[0].end() == pair[1].offset)
            && self.mount.service.may_append_locally(self.inode)
            && self.with(|state| !state.is_write_through(number))
            && (self.may_queue_inline(number, runs) || self.may_queue_upload() && !self.is_log_record(number))
    }

    /// Its `fsync` would wait for the upload and then for the batch. An inline commit takes one step.
    fn is_log_record(&self, number: u64) -> bool {
        self.with(|state| state.was_synced) && self.may_be_inline(number, self.class())
    }

    fn may_queue_inline(&self, number: u64, runs: &[Run]) -> bool {
        matches!(runs, [run] if run.end() <= u64::from(INLINE_BYTES_MAX))
            && self.with(|state| state.is_awaited(number, self.mount.config.inline_bytes_max))
            && self.is_class_predictable()
    }

    /// A prediction knows no definitions. It assumes that a named class must survive one loss at its commit.
    fn is_class_predictable(&self) -> bool {
        let class = self.class();
        let assumed = SliceFormat::of(class).redundancy.losses_at_commit();
        let is_met = |target: SliceTarget| target.format.redundancy.losses_at_commit() <= assumed;
        class.plain().is_some() || self.mount.store.current_target(class).is_some_and(is_met)
    }

    /// An upload that may fail stays out of the queue. Its program then gets the error, and no other change waits.
    fn may_queue_upload(&self) -> bool {
        self.inode.volume().is_none() && self.mount.store.expects_success(self.class())
    }

    /// Queues a set as a local change. `None`: it needs a commit.
    pub(super) async fn append_locally(&self, number: u64, runs: &[Run]) -> Option<Size> {
        if !self.may_append_locally(number, runs) {
            return None;
        }
        // Once an earlier set has left the queue, the later ones must not wait for their turns to upload.
        let may_append = || self.mount.service.may_append_locally(self.inode);
        self.wait_for(|state| (state.is_first(number) || !may_append()).then_some(())).await;
        let offset = runs.first()?.offset;
        if !self.with(|state| state.is_first(number) && state.committed().size().bytes == offset) {
            return None;
        }
        let bytes = concatenated(runs);
        if self.may_queue_inline(number, runs)
            && let Some(size) = self.queue_append(number, offset, bytes.clone(), Vec::new()).await
        {
            return Some(size);
        }
        if !may_append() || !self.may_queue_upload() {
            return None;
        }
        Box::pin(self.queue_upload(number, offset, bytes)).await
    }

    async fn queue_append(
        &self,
        number: u64,
        offset: u64,
        bytes: Bytes,
        slices: Vec<NewSlice>,
    ) -> Option<Size> {
        let append = |state: &FileState| LocalAppend {
            inode: self.inode,
            offset,
            bytes,
            slices,
            mtime: state.backdated.unwrap_or(state.written),
            clear_set_id: state.terms(None).clear_set_id,
            key: None,
        };
        let append = self.with(|state| state.reason_to_drop(number).is_none().then(|| append(state)))?;
        self.mount.service.append_locally(append).await
    }

    /// Takes the slice ids first. A grant waits for the queue, so the queue must not wait for a grant.
    async fn queue_upload(&self, number: u64, offset: u64, bytes: Bytes) -> Option<Size> {
        let MountContext { service, grants, store, config, .. } = &*self.mount;
        // A recall waits for the queue, so the queue must stay short in time.
        let queued = store.queue_upload(bytes.len() as u64)?;
        let target = store.likely_target(self.class());
        let slice_bytes = scaled(config.slice_bytes_max, &target);
        let pieces = Vec::from_iter(bytes.chunks(slice_bytes).map(|piece| bytes.slice_ref(piece)));
        let lost_sessions = service.lost_sessions();
        grants.clear_after_loss(&**service, self.inode, lost_sessions).await;
        let slice_ids = self.slice_ids(pieces.len()).await.ok()?;
        let unstored = |(slice, piece): (&SliceId, &Bytes)| {
            NewSlice::stored(*slice, target.format.redundancy, piece.len() as u32, Vec::new())
        };
        let slices = slice_ids.iter().zip(&pieces).map(unstored).collect();
        let size = self.queue_append(number, offset, bytes, slices).await;
        if size.is_some() {
            self.upload_for_queue(slice_ids, pieces, queued);
        } else if service.lost_sessions() == lost_sessions {
            grants.put_back(self.inode.slot(), slice_ids);
        }
        size
    }

    /// The task does not keep the file, which counts as closed meanwhile.
    fn upload_for_queue(&self, slice_ids: Vec<SliceId>, pieces: Vec<Bytes>, queued: QueuedUpload) {
        probe!("an upload joins the queue of write-behind");
        let mount = self.mount.clone();
        let class = self.class();
        let inode = self.inode;
        self.mount.env.spawn("write-back", async move {
            let Some(first) = slice_ids.first().copied() else { return };
            if pieces.iter().map(Bytes::len).sum::<usize>() <= GATHERED_BYTES_MAX {
                mount.service.gather_uploads(inode).await;
            }
            let span = Span::begin(&mount.env, Family::Background, "write-back", Some(inode));
            let writes = slice_ids.into_iter().zip(pieces);
            let writes =
                Vec::from_iter(writes.map(|(slice, piece)| mount.store.write_slice(slice, class, piece)));
            let idle_max = limit!(UPLOAD_TIME_MAX, Duration::from_secs(2));
            let stored = span.run(pin!(mount.store.unless_stalled(idle_max, try_join_all(writes)))).await;
            drop(queued);
            mount.service.on_uploaded(first, stored.ok().and_then(Result::ok).as_deref());
        });
    }
}
