//! One file that is open on this mount, shared by all its handles: takes writes in, and keeps account of the
//! memory that they take until they are committed.

use super::FileConfig;
use super::budget::{Budget, Share};
use super::dirty::Run;
use super::error::FileError;
use super::grants::Grants;
use super::service::{FileService, RangeCopy, Size};
use super::state::State;
use crate::data::Store;
use futures::channel::oneshot;
use mooseng_core::class::{CHUNK_BYTES, StorageClass};
use mooseng_core::env::{Clock, Env, sleep};
use mooseng_core::extent::{INLINE_BYTES_MAX, SIZE_MAX};
use mooseng_core::id::InodeId;
use mooseng_core::plant;
use mooseng_core::time::Instant;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// With so many sets of a file in flight, further small synchronous writes share one set.
const GROUP_COMMIT_UPLOADS: usize = 2;

/// What all files of a mount share.
pub(super) struct Mounted<E: Env, S> {
    pub(super) env: E,
    pub(super) config: FileConfig,
    pub(super) store: Store<E>,
    pub(super) service: S,
    pub(super) grants: Grants,
    pub(super) unwritten: Arc<Budget>,
    pub(super) ahead: Arc<Budget>,
    /// Until then small writes of a storage class go to chunk servers first: the metadata service has refused them.
    pub(super) stored_first: Mutex<BTreeMap<StorageClass, Instant>>,
}

pub(super) struct Shared<E: Env, S> {
    pub(super) mounted: Arc<Mounted<E, S>>,
    pub(super) inode: InodeId,
    inner: Mutex<Inner>,
}

struct Inner {
    state: State,
    class: StorageClass,
    /// Memory of the open write set, and of each sealed one.
    share: Option<Share>,
    shares: BTreeMap<u64, Share>,
    /// A task will seal the open set when it has become old.
    timer: bool,
}

impl Inner {
    fn seal(&mut self) {
        let Some((number, bytes)) = self.state.seal() else { return };
        if let Some(share) = &mut self.share {
            let share = share.split(bytes);
            self.shares.insert(number, share);
        }
    }
}

/// Some bytes of a write call.
#[derive(Clone, Copy, Debug)]
pub(super) struct Piece<'a> {
    pub(super) offset: u64,
    pub(super) bytes: &'a [u8],
    /// The writer is unprivileged: set-user-id and set-group-id bits are cleared.
    pub(super) clear_set_id: bool,
    /// It is not the first piece of its call.
    pub(super) continues: bool,
    /// It belongs behind the end of the file, whatever the offset says.
    pub(super) append: bool,
}

/// The bytes of a piece that are in a write set now.
pub(super) struct Taken {
    pub(super) offset: u64,
    pub(super) bytes: usize,
    /// False: the writer has to wait for their commit.
    pub(super) delegated: bool,
}

/// Why a write has to wait, or fails.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum Full {
    File,
    Mount,
    Cluster(FileError),
    /// Other clients have the file open: only the metadata service knows where it ends.
    EndUnknown,
}

impl<E: Env, S: FileService> Shared<E, S> {
    pub(super) fn new(mounted: Arc<Mounted<E, S>>, inode: InodeId, class: StorageClass, size: Size) -> Self {
        let state = State::new(size);
        let (share, shares, timer) = (None, BTreeMap::new(), false);
        Self { mounted, inode, inner: Mutex::new(Inner { state, class, share, shares, timer }) }
    }

    pub(super) fn with<T>(&self, look: impl FnOnce(&mut State) -> T) -> T {
        look(&mut self.lock().state)
    }

    fn lock(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Takes in what an answer says of the file, if it is newer.
    pub(super) fn learn(&self, class: StorageClass, size: Size) {
        let mut inner = self.lock();
        inner.class = class;
        inner.state.learn(size);
    }

    /// Waits until `look` finds something.
    pub(super) async fn wait_for<T>(&self, mut look: impl FnMut(&mut State) -> Option<T>) -> T {
        loop {
            let turn = {
                let state = &mut self.lock().state;
                if let Some(found) = look(state) {
                    return found;
                }
                state.wait()
            };
            // An error means that the waker was dropped with its place: look again either way.
            let _ = turn.await;
        }
    }

    /// Waits until every change before this one is committed, or has failed.
    pub(super) async fn wait_for_turn(&self, number: u64) {
        self.wait_for(|state| state.is_first(number).then_some(())).await;
    }

    /// Takes a piece of a write in, if there is memory for it. An append is taken up to the border of a chunk, so
    /// that it is one run.
    pub(super) fn try_write(self: &Arc<Self>, mut piece: Piece<'_>) -> Result<Taken, Full> {
        let Mounted { config, service, .. } = &*self.mounted;
        let mut guard = self.lock();
        let inner = &mut *guard;
        // Looked at under the lock: whoever ends the delegation then finds these bytes among the unwritten ones.
        let delegation = service.delegation(self.inode);
        if piece.append {
            let is_end_known = delegation.is_some() && !inner.state.has_queued_append();
            if !plant!("append-at-the-known-end", is_end_known, true) {
                return Err(Full::EndUnknown);
            }
            piece.offset = inner.state.size();
            let to_border = CHUNK_BYTES - piece.offset % CHUNK_BYTES;
            piece.bytes = &piece.bytes[..piece.bytes.len().min(to_border as usize)];
            if piece.offset + piece.bytes.len() as u64 > SIZE_MAX {
                return Err(Full::Cluster(FileError::TooLarge));
            }
        }
        let bytes = piece.bytes.len();
        inner.state.has_space().map_err(Full::Cluster)?;
        if inner.state.dirty_bytes() == 0 && self.mounted.store.is_full(inner.class) {
            return Err(Full::Cluster(FileError::NoSpace { what: "the chunk servers are full".to_owned() }));
        }
        if inner.state.unwritten_bytes() + bytes > config.file_unwritten_max
            || inner.state.has_too_many_sets()
        {
            return Err(Full::File);
        }
        let Some(mut share) = self.mounted.unwritten.try_take(bytes) else { return Err(Full::Mount) };
        let fits = inner.state.has_room(bytes, &config.commit, config.slice_bytes_max);
        if !fits || inner.state.differs(delegation) {
            inner.seal();
        }
        let grown = inner.state.write(piece, delegation);
        inner.state.written = self.mounted.env.clock().wall();
        share.shrink(grown);
        match &mut inner.share {
            Some(all) => all.join(share),
            None => inner.share = Some(share),
        }
        let due = inner.state.dirty_bytes() >= config.flush_bytes
            || inner.state.is_set_full(&config.commit)
            || self.mounted.env.buggify("write-back at once");
        if due && inner.state.uploads() < config.batches_max {
            inner.seal();
        }
        let wants_timer = !inner.timer && inner.state.dirty_bytes() > 0;
        inner.timer |= wants_timer;
        drop(guard);
        self.start_uploads();
        if wants_timer {
            self.seal_later();
        }
        Ok(Taken { offset: piece.offset, bytes, delegated: delegation.is_some() })
    }

    fn seal_later(self: &Arc<Self>) {
        let (file, wait) = (self.clone(), self.mounted.config.dirty_age);
        self.mounted.env.spawn("write-back timer", async move {
            sleep(&file.mounted.env, wait).await;
            file.lock().timer = false;
            file.start_write_back();
        });
    }

    /// Seals the open set and uploads it as soon as it may be.
    pub(super) fn start_write_back(self: &Arc<Self>) {
        self.lock().seal();
        self.start_uploads();
    }

    /// The same for a caller that waits: small sets go inside their commits.
    fn start_flush(self: &Arc<Self>) {
        {
            let mut inner = self.lock();
            inner.seal();
            inner.state.await_sealed();
        }
        self.start_uploads();
    }

    pub(super) fn next_upload(&self) -> Option<(u64, StorageClass, Vec<Run>)> {
        let mut inner = self.lock();
        let (number, runs) = inner.state.next_upload(self.mounted.config.batches_max)?;
        Some((number, inner.class, runs))
    }

    /// The first change in the queue is committed, or has failed for good.
    pub(super) fn finished(self: &Arc<Self>, number: u64, outcome: Result<Option<Size>, FileError>) {
        let share = {
            let mut inner = self.lock();
            inner.state.finished(number, outcome);
            if inner.state.dirty_bytes() >= self.mounted.config.flush_bytes {
                inner.seal();
            }
            inner.shares.remove(&number)
        };
        drop(share);
        self.start_uploads();
    }

    /// Waits until everything written to the file before now is committed, or has failed. Fails at once while
    /// there is no free space: the data stay here and are committed when there is.
    pub(super) async fn flush(self: &Arc<Self>) -> Result<(), FileError> {
        self.start_flush();
        self.wait_for_commits(self.with(|state| state.number_next())).await
    }

    /// Flushes with group commit: a small set stays open for other writers while it would only wait for its turn.
    pub(super) async fn flush_grouped(self: &Arc<Self>) -> Result<(), FileError> {
        let stays_open = |state: &State| {
            let is_small = (1..INLINE_BYTES_MAX as usize).contains(&state.dirty_bytes());
            is_small && state.uploads() >= GROUP_COMMIT_UPLOADS && state.has_space().is_ok()
        };
        let Some(set) = self.with(|state| stays_open(state).then(|| state.await_open())) else {
            return self.flush().await;
        };
        let is_sealed = self.wait_for(|state| {
            let is_sealed = state.number_next() > set;
            (is_sealed || !stays_open(state)).then_some(is_sealed)
        });
        if is_sealed.await { self.wait_for_commits(set + 1).await } else { self.flush().await }
    }

    /// See [`State::wait_for_space`]. Seals writes that have not returned, so that they are refused, too.
    pub(super) fn wait_for_space(&self, number: u64, why: FileError) {
        let mut inner = self.lock();
        if !inner.state.differs(None) {
            inner.seal();
        }
        inner.state.wait_for_space(number, why);
    }

    /// Waits until all changes before this one are over. Fails while there is no free space.
    async fn wait_for_commits(&self, number: u64) -> Result<(), FileError> {
        self.wait_for(
            |state| if state.is_over(number) { Some(Ok(())) } else { state.has_space().err().map(Err) },
        )
        .await
    }

    /// Waits until everything that was written while the file was delegated is committed, has failed, or waits for free
    /// space. Other writes have not returned yet.
    pub(super) async fn flush_delegated(self: &Arc<Self>) {
        self.start_flush();
        if let Some(last) = self.with(|state| state.delegated_last()) {
            self.wait_for(|state| (state.is_over(last + 1) || state.has_space().is_err()).then_some(()))
                .await;
        }
    }

    /// Appends bytes wherever the file ends when they are committed, all of them in one place. Returns the size
    /// of the file behind them.
    pub(super) async fn append(self: &Arc<Self>, piece: Piece<'_>) -> Result<u64, FileError> {
        let (report, reported) = oneshot::channel();
        {
            let mut inner = self.lock();
            inner.state.has_space()?;
            inner.seal();
            inner.state.written = self.mounted.env.clock().wall();
            inner.state.queue_append(piece, report);
        }
        self.start_uploads();
        reported.await.unwrap_or_else(|_| Err(FileError::shutting_down())).map(|size| size.bytes)
    }

    /// A change by this mount, other than a write, was answered with this.
    pub(super) fn changed_here(&self, size: Size) {
        let delegation = self.mounted.service.delegation(self.inode);
        self.with(|state| state.changed_here(size, delegation));
    }

    pub(super) fn is_delegated(&self) -> bool {
        self.mounted.service.delegation(self.inode).is_some()
    }

    /// Truncates or lengthens the file, behind everything that was written before. It takes its turn even if
    /// the caller stops waiting: later changes stand behind it.
    pub(super) async fn truncate(self: &Arc<Self>, size: u64) -> Result<(), FileError> {
        // Behind data that wait for space it would wait, too, and the kernel would let no process remove the file.
        if self.with(|state| state.has_unwritten_below(size)) {
            plant!("cut-leaves-what-is-dirty", self.flush().await?, ());
        }
        let number = {
            let mut inner = self.lock();
            plant!("cut-leaves-what-is-dirty", inner.seal(), ());
            inner.state.queue_cut(size)
        };
        let truncate =
            async move |file: Arc<Self>| file.mounted.service.truncate(file.inode, size).await.map(Some);
        self.resize(number, truncate).await
    }

    /// Makes the file at least so long, in its turn as a truncation. It removes nothing, whatever other clients have
    /// written.
    pub(super) async fn lengthen(self: &Arc<Self>, size: u64) -> Result<(), FileError> {
        self.grow(async move |file: Arc<Self>| file.mounted.service.lengthen(file.inode, size).await).await
    }

    /// Shows bytes of another file, in its turn as a truncation.
    pub(super) async fn copy_range(self: &Arc<Self>, copy: RangeCopy) -> Result<(), FileError> {
        self.grow(async move |file: Arc<Self>| file.mounted.service.copy_range(file.inode, copy).await).await
    }

    /// Queues a change that never shortens the file, and waits for it.
    async fn grow<F>(
        self: &Arc<Self>,
        change: impl FnOnce(Arc<Self>) -> F + Send + 'static,
    ) -> Result<(), FileError>
    where
        F: Future<Output = Result<Size, FileError>> + Send + 'static,
    {
        let number = {
            let mut inner = self.lock();
            inner.state.has_space()?;
            inner.seal();
            inner.state.queue_lengthening()
        };
        let grow = move |file: Arc<Self>| async move {
            let size = change(file.clone()).await?;
            // The answer may include another client's changes: what is unwritten here was not written over those.
            file.changed_here(size);
            Ok(None)
        };
        self.resize(number, grow).await
    }

    /// Changes the size in its turn. The outcome is that of [`State::finished`].
    async fn resize<F>(
        self: &Arc<Self>,
        number: u64,
        change: impl FnOnce(Arc<Self>) -> F + Send + 'static,
    ) -> Result<(), FileError>
    where
        F: Future<Output = Result<Option<Size>, FileError>> + Send + 'static,
    {
        self.start_uploads();
        let (report, reported) = oneshot::channel();
        let file = self.clone();
        self.mounted.env.spawn("resize", async move {
            file.wait_for_turn(number).await;
            let outcome = change(file.clone()).await;
            file.finished(number, outcome.clone());
            let _ = report.send(outcome.map(|_| ()));
        });
        reported.await.unwrap_or_else(|_| Err(FileError::shutting_down()))
    }
}
