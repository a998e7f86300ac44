//! An open file, shared by all its handles on this mount. Buffers writes and accounts for their memory until
//! they are committed.

use super::FileConfig;
use super::budget::{MemoryBudget, MemoryPermit};
use super::dirty::Run;
use super::error::FileError;
use super::grants::Grants;
use super::losses::Losses;
use super::service::{Delegation, FileService, Size};
use super::small_files::SmallFiles;
use super::state::FileState;
use crate::data::SliceStore;
use futures::StreamExt;
use futures::channel::{mpsc, oneshot};
use mooseng_core::class::{CHUNK_BYTES, FileClass};
use mooseng_core::env::Env;
use mooseng_core::extent::{INLINE_BYTES_MAX, SIZE_MAX};
use mooseng_core::id::InodeId;
use mooseng_core::namespace::{Answer, AttrChange, Caller, Op, Query};
use mooseng_core::sync::{Mutex, MutexGuard};
use mooseng_core::telemetry::{Family, Span};
use mooseng_core::time::Instant;
use mooseng_core::{limit, probe};
use mooseng_net::convert::FailureDomain;
use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::Arc;

/// With this many sets of a file in flight, further small synchronous writes share one set.
const GROUP_COMMIT_UPLOADS: usize = 2;

/// Stands for any user other than root.
const UNPRIVILEGED: Caller = Caller { uid: 65_534, gid: 65_534, groups: Vec::new() };

/// Resources shared by all files of a mount.
pub(super) struct MountContext {
    pub(super) env: Env,
    pub(super) config: FileConfig,
    pub(super) store: SliceStore,
    pub(super) service: Arc<dyn FileService>,
    pub(super) grants: Grants,
    /// The losses of all files.
    pub(super) losses: Losses,
    pub(super) unwritten: Arc<MemoryBudget>,
    pub(super) ahead: Arc<MemoryBudget>,
    pub(super) small_files: Mutex<SmallFiles>,
    /// Per storage class: until when inline writes are suspended after the metadata service refused one.
    pub(super) inline_backoff: Mutex<BTreeMap<FileClass, Instant>>,
    /// Leads to [`seal_when_due`].
    pub(super) timers: mpsc::UnboundedSender<SealTimer>,
    /// The number of write-backs without progress.
    pub(super) stalls: Mutex<usize>,
}

pub(super) struct SealTimer {
    due: Instant,
    file: Arc<SharedFile>,
}

/// Starts the write-back of data that have waited for too long. A task for each file would cost it two wake-ups.
pub(super) async fn seal_when_due(env: Env, mut timers: mpsc::UnboundedReceiver<SealTimer>) {
    while let Some(SealTimer { due, file }) = timers.next().await {
        if env.clock().now() < due {
            env.clock().sleep_until(due).await;
        }
        file.lock().timer = false;
        file.start_write_back();
    }
}

pub(super) struct SharedFile {
    pub(super) mount: Arc<MountContext>,
    pub(super) inode: InodeId,
    /// For a file in the trash or in a snapshot: the source of its maps.
    pub(super) past: Option<Arc<dyn FileService>>,
    inner: Mutex<SharedFileState>,
    /// See [`super::OpenFile::pause_writes`].
    pub(super) write_pause: futures::lock::Mutex<()>,
}

struct SharedFileState {
    state: FileState,
    class: FileClass,
    /// The dirty bytes at which the open set is sealed.
    flush_bytes: usize,
    /// Memory of the open write set, and of each sealed one.
    permit: Option<MemoryPermit>,
    permits: BTreeMap<u64, MemoryPermit>,
    /// A timer will seal the open set after `dirty_age`.
    timer: bool,
}

impl MountContext {
    /// Asks for a file's class, and for the definitions. An open file knows only the class that it was opened with.
    pub(super) async fn fetch_class(&self, inode: InodeId) -> Option<FileClass> {
        self.store.request_refresh();
        match self.service.ask(&Query::GetAttr { inode }).await {
            Ok(Answer::Attr(attr)) => Some(attr.class),
            _ => None,
        }
    }
}

impl SharedFileState {
    /// Consults the table of disks, once for each write set.
    fn begin_set(&mut self, mount: &MountContext, inode: InodeId) -> Result<(), FileError> {
        if mount.store.is_full(self.class) {
            return Err(FileError::NoSpace { what: "the chunk servers are full".to_owned() });
        }
        self.flush_bytes = mount.config.flush_bytes_for(&mount.store.likely_target(self.class));
        if mount.service.is_forwarding(inode) {
            // The link is idle for two round trips between commits. One set travels while the next one fills.
            self.flush_bytes = self.flush_bytes.max(mount.config.file_unwritten_max / 2);
        }
        Ok(())
    }

    fn seal(&mut self) {
        let Some((number, bytes)) = self.state.seal() else { return };
        if let Some(permit) = &mut self.permit {
            let permit = permit.split(bytes);
            self.permits.insert(number, permit);
        }
    }
}

/// When a write returns, and what its commit depends on.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum WriteKind {
    /// It returns from the buffer under a delegation, and otherwise after its commit.
    Plain,
    /// It returns from the buffer without a delegation, and its commit has no fence.
    Lazy,
    /// It returns from the buffer, or is not accepted.
    Immediate,
    /// It returns after its commit.
    Synchronous,
    /// It is buffered under the lease of its page, because the recall of that lease waits for it.
    Mapped,
}

impl WriteKind {
    pub(super) fn is_write_through(self, delegation: Option<Delegation>) -> bool {
        self == Self::Synchronous || (delegation.is_none() && self != Self::Lazy)
    }
}

/// Some bytes of a write call.
#[derive(Clone, Copy, Debug)]
pub(super) struct WritePiece<'a> {
    pub(super) offset: u64,
    pub(super) bytes: &'a [u8],
    /// The writer is unprivileged: set-user-id and set-group-id bits are cleared.
    pub(super) clear_set_id: bool,
    /// The set that holds the previous piece of its call.
    pub(super) continues: Option<u64>,
    /// Write at the end of the file and ignore `offset`.
    pub(super) append: bool,
    /// The piece must not replace data.
    pub(super) keeps_data: bool,
    pub(super) kind: WriteKind,
}

/// The range of a piece that was added to a write set.
pub(super) struct AcceptedPiece {
    pub(super) offset: u64,
    pub(super) bytes: usize,
    /// The number of that write set.
    pub(super) set: u64,
    /// The writer has to wait for their commit.
    pub(super) is_write_through: bool,
}

/// Why a write has to wait, or fails.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum Blocked {
    FileLimit,
    MountLimit,
    Cluster(FileError),
    /// The piece cannot be placed here: only the metadata service knows where the file ends.
    EndUnknown,
}

impl SharedFile {
    pub(super) fn new(mount: Arc<MountContext>, inode: InodeId, class: FileClass, size: Size) -> Self {
        let state = FileState::new(size);
        let flush_bytes = mount.config.flush_bytes;
        let (permit, permits, timer) = (None, BTreeMap::new(), false);
        Self {
            mount,
            inode,
            past: None,
            write_pause: Default::default(),
            inner: Mutex::new(SharedFileState { state, class, flush_bytes, permit, permits, timer }),
        }
    }

    /// The service that reads ask.
    pub(super) fn source(&self) -> &dyn FileService {
        self.past.as_deref().unwrap_or(&*self.mount.service)
    }

    pub(super) fn domain(&self) -> FailureDomain {
        FailureDomain::new(self.mount.service.group_of(self.inode.slot()), self.inode.volume())
    }

    pub(super) fn with<T>(&self, f: impl FnOnce(&mut FileState) -> T) -> T {
        f(&mut self.lock().state)
    }

    fn lock(&self) -> MutexGuard<'_, SharedFileState> {
        self.inner.lock()
    }

    pub(super) fn class(&self) -> FileClass {
        self.lock().class
    }

    pub(super) fn set_class(&self, class: FileClass) {
        self.lock().class = class;
    }

    /// Applies attributes from the metadata service. A stale size is ignored.
    pub(super) fn update(&self, class: FileClass, size: Size) {
        let mut inner = self.lock();
        inner.class = class;
        inner.state.update(size);
    }

    /// Waits until `f` returns `Some`.
    pub(super) async fn wait_for<T>(&self, mut f: impl FnMut(&mut FileState) -> Option<T>) -> T {
        loop {
            let receiver = {
                let state = &mut self.lock().state;
                if let Some(found) = f(state) {
                    return found;
                }
                state.waiting.add()
            };
            // An error means that the sender was dropped. Check again either way.
            let _ = receiver.await;
        }
    }

    /// Waits until every change before this one is committed, or has failed.
    pub(super) async fn wait_for_turn(&self, number: u64) {
        self.wait_for(|state| state.is_first(number).then_some(())).await;
    }

    /// Buffers a piece of a write if memory is available. An append stops at a chunk boundary, so that it is
    /// one run.
    pub(super) fn try_write(self: &Arc<Self>, mut piece: WritePiece<'_>) -> Result<AcceptedPiece, Blocked> {
        let MountContext { config, service, .. } = &*self.mount;
        let mut guard = self.lock();
        let inner = &mut *guard;
        // Checked under the lock, so that the task that ends the delegation sees these bytes and flushes
        // them.
        let delegation = match piece.kind {
            WriteKind::Mapped => inner.state.lease_of_pages().map_err(Blocked::Cluster)?,
            WriteKind::Immediate => Some(service.delegation(self.inode).ok_or(Blocked::EndUnknown)?),
            WriteKind::Plain | WriteKind::Lazy | WriteKind::Synchronous => service.delegation(self.inode),
        };
        let delegation = self.usable_delegation(&inner.state, piece, delegation)?;
        if piece.append {
            if delegation.is_none() || !inner.state.is_end_known(piece) {
                return Err(Blocked::EndUnknown);
            }
            piece.offset = inner.state.size();
            let to_boundary = CHUNK_BYTES - piece.offset % CHUNK_BYTES;
            piece.bytes = &piece.bytes[..piece.bytes.len().min(to_boundary as usize)];
            if piece.offset + piece.bytes.len() as u64 > SIZE_MAX {
                return Err(Blocked::Cluster(FileError::TooLarge));
            }
        }
        piece.keeps_data &= delegation.is_none() || piece.offset < inner.state.size();
        if piece.keeps_data {
            // Only its commit shows whether it succeeds.
            piece.kind = WriteKind::Synchronous;
        }
        let bytes = piece.bytes.len();
        inner.state.has_space().map_err(Blocked::Cluster)?;
        if inner.state.dirty_bytes() == 0 {
            inner.begin_set(&self.mount, self.inode).map_err(Blocked::Cluster)?;
        }
        if inner.state.unwritten_bytes() + bytes > config.file_unwritten_max
            || inner.state.has_too_many_sets()
        {
            return Err(Blocked::FileLimit);
        }
        let Some(mut permit) = self.mount.unwritten.try_acquire(self.domain(), bytes) else {
            return Err(Blocked::MountLimit);
        };
        let fits = inner.state.fits_commit(bytes, &config.commit, config.slice_bytes_max);
        if !fits || inner.state.terms_differ(piece.kind, delegation) || inner.state.needs_own_set(piece) {
            inner.seal();
        }
        let set = inner.state.number_next();
        let grown = inner.state.write(piece, delegation);
        inner.state.written = self.mount.env.clock().wall();
        permit.shrink(grown);
        match &mut inner.permit {
            Some(all) => all.join(permit),
            None => inner.permit = Some(permit),
        }
        let due = inner.state.dirty_bytes() >= inner.flush_bytes
            || inner.state.is_set_full(&config.commit)
            || self.mount.env.buggify("write-back at once");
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
        let is_write_through = piece.kind.is_write_through(delegation);
        Ok(AcceptedPiece { offset: piece.offset, bytes, set, is_write_through })
    }

    /// Outside a volume's home, only a plain write is buffered: another region may move the end of the file. It never
    /// queues behind a change without a delegation, whose reply is behind any merge that waits for the flush.
    fn usable_delegation(
        &self,
        state: &FileState,
        piece: WritePiece<'_>,
        delegation: Option<Delegation>,
    ) -> Result<Option<Delegation>, Blocked> {
        if piece.kind == WriteKind::Mapped || !self.mount.service.is_forwarding(self.inode) {
            return Ok(delegation);
        }
        // Its caller has not looked for a hidden RWF_APPEND.
        if piece.kind == WriteKind::Immediate {
            return Err(Blocked::EndUnknown);
        }
        let appends = piece.append || piece.keeps_data;
        if piece.kind == WriteKind::Synchronous || appends || !state.is_all_delegated() {
            return Ok(None);
        }
        probe!("a write outside the home may be buffered");
        Ok(delegation)
    }

    fn seal_later(self: &Arc<Self>) {
        let due = self.mount.env.clock().now() + self.mount.config.dirty_age;
        // The task ends only with the mount.
        let _ = self.mount.timers.unbounded_send(SealTimer { due, file: self.clone() });
    }

    /// Seals the open set and uploads it as soon as the upload limit allows.
    pub(super) fn start_write_back(self: &Arc<Self>) {
        self.lock().seal();
        self.start_uploads();
    }

    /// Starts write-back for a caller that waits, so small sets are committed inline.
    pub(super) fn start_flush(self: &Arc<Self>) {
        {
            let mut inner = self.lock();
            inner.seal();
            inner.state.await_sealed();
        }
        self.start_uploads();
    }

    pub(super) fn next_upload(&self) -> Option<(u64, FileClass, Vec<Run>)> {
        let mut inner = self.lock();
        let (number, runs) = inner.state.next_upload(self.mount.config.batches_max)?;
        Some((number, inner.class, runs))
    }

    /// Records that the first queued change was committed or failed permanently.
    pub(super) fn finished(self: &Arc<Self>, number: u64, outcome: Result<Option<Size>, FileError>) {
        let permit = {
            let mut inner = self.lock();
            let changed = outcome.as_ref().ok().copied().flatten();
            inner.state.finished(number, outcome);
            if let Some(size) = changed {
                inner.state.on_local_change(size, self.mount.service.page_lease(self.inode));
            }
            if inner.state.dirty_bytes() >= inner.flush_bytes {
                inner.seal();
            }
            inner.permits.remove(&number)
        };
        drop(permit);
        self.start_uploads();
    }

    /// Waits until all earlier writes are committed or have failed. Fails immediately if there is no free
    /// space: the data stay buffered and are committed later.
    pub(super) async fn flush(self: &Arc<Self>) -> Result<(), FileError> {
        self.start_flush();
        self.wait_for_commits(self.with(|state| state.number_next())).await
    }

    /// Flushes with group commit: a small set stays open for other writers while it would only wait for its turn.
    pub(super) async fn flush_grouped(self: &Arc<Self>) -> Result<(), FileError> {
        let stays_open = |state: &FileState| {
            let is_small = (1..INLINE_BYTES_MAX as usize).contains(&state.dirty_bytes());
            is_small && state.uploads() >= limit!(GROUP_COMMIT_UPLOADS, 1) && state.has_space().is_ok()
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

    /// See [`FileState::wait_for_space`]. Seals writes that have not returned, so that they are refused, too.
    pub(super) fn wait_for_space(&self, number: u64, error: FileError) {
        let mut inner = self.lock();
        if inner.state.is_open_set_write_through() {
            inner.seal();
        }
        inner.state.wait_for_space(number, error);
    }

    /// Waits until all changes before this one have finished. Fails while there is no free space.
    async fn wait_for_commits(&self, number: u64) -> Result<(), FileError> {
        self.wait_for(|state| {
            if state.is_done_before(number) { Some(Ok(())) } else { state.has_space().err().map(Err) }
        })
        .await
    }

    /// Waits until everything that was written while the file was delegated is committed, has failed, or waits for free
    /// space. Other writes have not returned yet.
    pub(super) async fn flush_delegated(self: &Arc<Self>) {
        self.start_flush();
        if let Some(last) = self.with(|state| state.delegated_last()) {
            self.wait_for(|state| {
                (state.is_done_before(last + 1) || state.has_space().is_err()).then_some(())
            })
            .await;
        }
    }

    /// Appends bytes contiguously at the end of the file as of their commit. Returns the size after the
    /// append.
    pub(super) async fn append(self: &Arc<Self>, piece: WritePiece<'_>) -> Result<u64, FileError> {
        let (report, reported) = oneshot::channel();
        {
            let mut inner = self.lock();
            inner.state.has_space()?;
            inner.seal();
            inner.state.written = self.mount.env.clock().wall();
            inner.state.queue_append(piece, report);
        }
        self.start_uploads();
        reported.await.unwrap_or_else(|_| Err(FileError::shutting_down())).map(|size| size.bytes)
    }

    /// Records the result of a change by this mount other than a write.
    pub(super) fn on_local_change(&self, size: Size) {
        let lease = self.mount.service.page_lease(self.inode);
        self.with(|state| state.on_local_change(size, lease));
    }

    pub(super) fn is_delegated(&self) -> bool {
        self.source().delegation(self.inode).is_some()
    }

    /// Sets the file size after all earlier writes. Runs even if the caller stops waiting, because later
    /// changes queue behind it.
    pub(super) async fn truncate(
        self: &Arc<Self>,
        caller: &Caller,
        size: u64,
        replacements: u32,
    ) -> Result<(), FileError> {
        // Fail instead of queuing behind data that wait for space: meanwhile the kernel would block removing
        // the file.
        if self.with(|state| state.has_unwritten_below(size)) {
            self.flush().await?;
        }
        let (number, clears_set_id) = {
            let mut inner = self.lock();
            inner.seal();
            (inner.state.queue_truncation(size), inner.state.clears_set_id())
        };
        // The set-id bits stay cleared even if the truncation discards the writes that cleared them.
        let caller = if clears_set_id && caller.is_root() { UNPRIVILEGED } else { caller.clone() };
        let change = AttrChange { size: Some(size), by_handle: true, ..AttrChange::default() };
        self.resize(number, caller, Op::SetAttr { inode: self.inode, change }, vec![replacements]).await
    }

    /// Queues a change that never shortens the file, like a truncation, and waits for it.
    pub(super) async fn grow(
        self: &Arc<Self>,
        caller: &Caller,
        op: Op,
        replacements: Vec<u32>,
    ) -> Result<(), FileError> {
        let number = {
            let mut inner = self.lock();
            inner.state.has_space()?;
            inner.seal();
            inner.state.queue_lengthening()
        };
        self.resize(number, caller.clone(), op, replacements).await
    }

    /// Changes the size in its turn.
    async fn resize(
        self: &Arc<Self>,
        number: u64,
        caller: Caller,
        op: Op,
        replacements: Vec<u32>,
    ) -> Result<(), FileError> {
        self.start_uploads();
        let (report, reported) = oneshot::channel();
        let file = self.clone();
        self.mount.env.spawn("resize", async move {
            file.wait_for_turn(number).await;
            let span = Span::begin(&file.mount.env, Family::Background, "resize", Some(file.inode));
            let changed = pin!(file.mount.service.change_file(&caller, &op, &replacements));
            let outcome = span.run(changed).await.map(|size| {
                if matches!(op, Op::SetAttr { .. }) {
                    return Some(size);
                }
                // The reply may include another client's changes, so it must not simply become the base version.
                file.on_local_change(size);
                None
            });
            file.finished(number, outcome.clone());
            let _ = report.send(outcome.map(|_| ()));
        });
        reported.await.unwrap_or_else(|_| Err(FileError::shutting_down()))
    }
}
