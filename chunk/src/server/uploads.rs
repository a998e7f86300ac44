//! Uploads of parts that arrive in several puts. An upload is buffered in memory until it exceeds the store's
//! size limit for small parts, or until that memory is full. Then it spills to a file.

use super::ChunkServerConfig;
use super::content::ContentCheck;
use crate::incoming::{ReceivedRuns, RunKind};
use crate::shares::upload_share;
use bytes::{Bytes, BytesMut};
use futures::lock::Mutex as AsyncMutex;
use mooseng_core::capability::PrincipalId;
use mooseng_core::env::Env;
use mooseng_core::id::PartId;
use mooseng_core::sync::Mutex;
use mooseng_core::time::Instant;
use mooseng_core::{plant, share};
use mooseng_storage::store::{PartUpload, Sealed};
use mooseng_storage::{Store, StoreError};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering, fence};

/// A run of bytes and its checksums. [`Uploads`] expects that they are verified.
pub(super) struct UploadPiece {
    pub(super) sender: PrincipalId,
    pub(super) offset: u32,
    pub(super) sums: Vec<u32>,
    pub(super) data: Bytes,
}

pub(super) struct Uploads {
    store: Store,
    small_bytes_max: usize,
    uploads_max: usize,
    bytes_max: usize,
    unsealed_bytes_max: u64,
    /// How many disks the process has.
    disks: Arc<AtomicUsize>,
    /// Bytes buffered in memory by all uploads.
    bytes: Arc<AtomicUsize>,
    parts: Mutex<BTreeMap<PartId, UploadSlot>>,
}

struct UploadSlot {
    holder: PrincipalId,
    /// The end of its last piece.
    length: u64,
    /// The lock serializes puts.
    upload: Arc<AsyncMutex<UploadState>>,
    last_used: Instant,
}

struct UploadState {
    incoming: ReceivedRuns,
    buffered: BTreeMap<u32, Bytes>,
    /// This upload's share of `bytes`, released on drop.
    buffered_bytes: usize,
    file: Option<PartUpload>,
    /// The upload was sealed or has expired.
    closed: bool,
    bytes: Arc<AtomicUsize>,
}

impl Drop for UploadState {
    fn drop(&mut self) {
        self.release_buffer();
    }
}

impl UploadState {
    fn release_buffer(&mut self) {
        self.bytes.fetch_sub(std::mem::take(&mut self.buffered_bytes), Ordering::Relaxed);
        self.buffered.clear();
    }
}

impl Uploads {
    pub(super) fn new(store: Store, config: &ChunkServerConfig, disks: Arc<AtomicUsize>) -> Self {
        Self {
            store,
            small_bytes_max: config.store.small_bytes_max as usize,
            uploads_max: config.uploads_max,
            bytes_max: config.upload_bytes_max,
            unsealed_bytes_max: config.unsealed_bytes_max,
            disks,
            bytes: Arc::default(),
            parts: Mutex::default(),
        }
    }

    pub(super) fn len(&self) -> usize {
        self.parts.lock().len()
    }

    /// Finds or starts the upload for a piece, if its sender has the share for that.
    fn slot(
        &self,
        part: PartId,
        piece: &UploadPiece,
        now: Instant,
    ) -> Result<Arc<AsyncMutex<UploadState>>, StoreError> {
        let mut parts = self.parts.lock();
        let (holder, known) = parts.get(&part).map_or((piece.sender, 0), |slot| (slot.holder, slot.length));
        let length = known.max(u64::from(piece.offset) + piece.data.len() as u64);
        let used = parts.values().map(|slot| slot.length).sum();
        let own = parts.values().filter(|slot| slot.holder == holder).map(|slot| slot.length).sum();
        let left = share::left(own, used, self.unsealed_bytes_max);
        if plant!("unsealed-data-stay", length - known > left, false) {
            return Err(StoreError::Busy("too many bytes in unfinished uploads"));
        }
        if let Some(slot) = parts.get_mut(&part) {
            plant!("active-upload-expires", slot.last_used = now, ());
            slot.length = length;
            return Ok(slot.upload.clone());
        }
        let own = || parts.values().filter(|slot| slot.holder == holder).count();
        if !share::admits(parts.len(), self.uploads_max, own) {
            return Err(StoreError::Busy("too many uploads in progress"));
        }
        let upload = Arc::new(AsyncMutex::new(UploadState {
            incoming: ReceivedRuns::default(),
            buffered: BTreeMap::new(),
            buffered_bytes: 0,
            file: None,
            closed: false,
            bytes: self.bytes.clone(),
        }));
        parts.insert(part, UploadSlot { holder, length, upload: upload.clone(), last_used: now });
        Ok(upload)
    }

    /// Keeps an upload from expiring.
    pub(super) fn keep(&self, part: PartId, now: Instant) {
        self.parts.lock().entry(part).and_modify(|slot| slot.last_used = now);
    }

    /// Adds a run of bytes to the part's upload. Fails with `Conflict` if the run overlaps a different one.
    pub(super) async fn put(&self, part: PartId, piece: UploadPiece, now: Instant) -> Result<(), StoreError> {
        let slot = self.slot(part, &piece, now)?;
        let mut state = slot.lock().await;
        self.add_piece(&mut state, piece).await
    }

    async fn add_piece(&self, state: &mut UploadState, piece: UploadPiece) -> Result<(), StoreError> {
        if state.closed {
            return Err(StoreError::Busy("the upload was just sealed or has expired"));
        }
        let UploadPiece { offset, sums, data, .. } = piece;
        let length = data.len() as u32;
        match state.incoming.classify(offset, length, &sums) {
            RunKind::Duplicate => return Ok(()),
            RunKind::Conflict => return Err(StoreError::Conflict),
            RunKind::New => {}
        }
        let is_small = state.buffered_bytes + data.len() <= self.small_bytes_max;
        if state.file.is_none() && !(is_small && self.reserve(data.len())) {
            let file = self.store.upload().await?;
            for (start, data) in &state.buffered {
                file.write(*start, data.clone()).await?;
            }
            state.release_buffer();
            state.file = Some(file);
        }
        match state.file.take() {
            Some(file) => {
                // If the call is cancelled, the upload starts over. The write could otherwise reach the file after
                // other bytes in its place have been verified.
                let incoming = std::mem::take(&mut state.incoming);
                let written = file.write(offset, data).await;
                state.incoming = incoming;
                state.file = Some(file);
                written?;
            }
            None => {
                state.buffered_bytes += data.len();
                state.buffered.insert(offset, data);
            }
        }
        state.incoming.add(offset, length, sums);
        Ok(())
    }

    /// Takes memory for a run, if there is any. A full buffer must not refuse puts: it may hold only unfinished
    /// uploads, which need those puts to finish.
    fn reserve(&self, bytes: usize) -> bool {
        let share = upload_share(self.bytes_max, self.disks.load(Ordering::Relaxed));
        let fits = self.bytes.fetch_add(bytes, Ordering::Relaxed) + bytes <= share || bytes == 0;
        if !fits {
            self.bytes.fetch_sub(plant!("refused-upload-keeps-its-bytes", bytes, 0), Ordering::Relaxed);
        }
        fits
    }

    /// Adds the last run, which may be empty, and seals the part. Returns `None` if bytes are missing, and
    /// `Conflict` if the run overlaps a different one.
    pub(super) async fn seal(
        &self,
        env: &Env,
        part: PartId,
        piece: UploadPiece,
        length: u32,
        check: ContentCheck,
    ) -> Result<Option<Sealed>, StoreError> {
        let slot = self.slot(part, &piece, env.clock().now())?;
        let mut state = slot.lock().await;
        self.add_piece(&mut state, piece).await?;
        let Some(sums) = state.incoming.complete(length) else { return Ok(None) };
        state.closed = true;
        self.parts.lock().remove(&part);
        let sealed = match state.file.take() {
            Some(file) => match check.of_file(env, &file, length).await {
                Ok(content) => file.seal(part, content, length, sums).await?,
                Err(error) => return file.discard().await.and(Err(error)),
            },
            None => {
                let mut data = BytesMut::with_capacity(length as usize);
                state.buffered.values().for_each(|bytes| data.extend_from_slice(bytes));
                let data = data.freeze();
                let content = check.of_bytes(env, data.clone()).await?;
                self.store.put(part, content, sums, data).await?
            }
        };
        Ok(Some(sealed))
    }

    fn check_buffered_bytes(&self) {
        // No upload starts while this lock is held.
        let _parts = self.parts.lock();
        // Every upload holds a clone of the counter, and returns its bytes before it drops that clone.
        if Arc::strong_count(&self.bytes) == 1 {
            fence(Ordering::Acquire);
            assert_eq!(self.bytes.load(Ordering::Relaxed), 0, "only uploads count as buffered");
        }
    }

    /// Discards uploads last used before `before`.
    pub(super) async fn expire(&self, before: Instant) -> Result<(), StoreError> {
        self.check_buffered_bytes();
        let idle: Vec<_> = self.parts.lock().extract_if(.., |_, slot| slot.last_used < before).collect();
        for (_, slot) in idle {
            let mut state = slot.upload.lock().await;
            state.closed = true;
            state.release_buffer();
            if let Some(file) = state.file.take() {
                file.discard().await?;
            }
        }
        Ok(())
    }
}
