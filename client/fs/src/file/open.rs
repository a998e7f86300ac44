//! A handle through which an application reads and writes an open file.

use super::OpenFileSet;
use super::budget::MemoryPermit;
use super::dirty::{Run, gaps};
use super::error::FileError;
use super::losses::{Cursor, Losses};
use super::read_ahead::ReadAhead;
use super::service::Size;
use super::shared::{AcceptedPiece, Blocked, MountContext, SharedFile, WriteKind, WritePiece};
use bytes::Bytes;
use futures::FutureExt;
use futures::future::{BoxFuture, Shared as SharedFuture};
use mooseng_core::class::CHUNK_BYTES;
use mooseng_core::env::{Env, sleep};
use mooseng_core::extent::{SIZE_MAX, chunk_of};
use mooseng_core::id::InodeId;
use mooseng_core::namespace::{Caller, Op, Refusal};
use mooseng_core::sync::Mutex;
use mooseng_core::telemetry::{Family, Span};
use mooseng_core::time::Instant;
use mooseng_core::{plant, probe};
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

/// A stream's window may reach these bytes, or on a fast path those that move in this time.
const AHEAD_BYTES: u64 = 8 << 20;
const AHEAD_TIME: Duration = Duration::from_millis(10);

/// Max attempts of a read that races with truncations.
const READS_MAX: u32 = 8;
/// A handle is idle after this long without a read.
const IDLE: Duration = Duration::from_secs(1);

/// Flags of a write.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct WriteMode {
    /// Write at the end of the file and ignore the offset.
    pub append: bool,
    /// The write clears the set-id bits.
    pub drops_privileges: bool,
    /// The write is committed before it returns (O_SYNC, O_DSYNC). If it finds no space, it is never committed.
    pub sync: bool,
    /// A page cache writes back whole pages that a program has changed through a mapping.
    pub mapped: bool,
    /// The write fails with [`Refusal::Exists`] instead of replacing data.
    pub keeps_data: bool,
}

impl WriteMode {
    fn piece(self, offset: u64, bytes: &[u8], continues: Option<u64>) -> WritePiece<'_> {
        let kind = match self {
            Self { mapped: true, .. } => WriteKind::Mapped,
            Self { sync: true, .. } => WriteKind::Synchronous,
            _ => WriteKind::Plain,
        };
        WritePiece {
            offset,
            bytes,
            clear_set_id: self.drops_privileges,
            continues,
            append: false,
            keeps_data: self.keeps_data,
            kind,
        }
    }
}

pub struct OpenFile {
    files: OpenFileSet,
    file: Arc<SharedFile>,
    losses: Losses,
    /// [`Size::replacements`] at the open.
    pub(crate) replacements: u32,
    cursor: Mutex<Cursor>,
    stream: Arc<Mutex<Stream>>,
}

/// The read-ahead state of a handle.
#[derive(Default)]
struct Stream {
    ahead: ReadAhead,
    blocks: VecDeque<Block>,
    /// When the handle was read last.
    read_at: Instant,
    /// Each read in progress holds a clone.
    readers: Arc<()>,
    /// A task drops the blocks when the handle is idle.
    has_expiry_task: bool,
}

type BlockRead = SharedFuture<BoxFuture<'static, Result<Bytes, FileError>>>;

/// Runs each read in a task. Tasks start in any order, and a spinning disk would seek for each. So one task sends all.
fn start_in_order(env: &Env, mut reads: Vec<BlockRead>) {
    let Some(last) = reads.pop() else { return };
    let spawner = env.clone();
    env.spawn("read-ahead", async move {
        for read in reads {
            if read.clone().now_or_never().is_none() {
                spawner.spawn("read-ahead", async move { drop(read.await) });
            }
        }
        drop(last.await);
    });
}

#[derive(Clone)]
struct Block {
    from: u64,
    to: u64,
    /// The map generation when the block was requested. Blocks of another generation are stale.
    generation: u64,
    requested: Instant,
    is_used: bool,
    bytes: BlockRead,
    /// Reserves memory for as long as the bytes may be held.
    _permit: Arc<MemoryPermit>,
}

impl Block {
    fn is_current(&self, generation: u64, oldest: Instant) -> bool {
        self.generation == generation && self.requested >= oldest
    }
}

impl Stream {
    /// The current block that has the byte at `offset`.
    fn use_block(&mut self, offset: u64, generation: u64, oldest: Instant) -> Option<Block> {
        let block = self
            .blocks
            .iter_mut()
            .find(|block| (block.from..block.to).contains(&offset) && block.is_current(generation, oldest))?;
        block.is_used = true;
        if block.bytes.peek().is_none() {
            self.ahead.on_wait();
        }
        Some(block.clone())
    }

    /// Has a block or a read been on its way for a second? That second then ages no block, because the reader could
    /// not go on.
    fn waits_for_link(&mut self, now: Instant) -> bool {
        let is_late = |block: &Block| block.bytes.peek().is_none() && block.requested + IDLE <= now;
        let has_late_read = Arc::strong_count(&self.readers) > 1 && self.read_at + IDLE <= now;
        let waits = has_late_read || self.blocks.iter().any(is_late);
        if waits {
            self.read_at = now;
            self.blocks.iter_mut().for_each(|block| block.requested = now.min(block.requested + IDLE));
        }
        waits
    }

    /// Drops the blocks that are stale, or that the reader has left behind.
    fn drop_needless(&mut self, generation: u64, oldest: Instant) {
        for block in self.blocks.iter().filter(|block| !block.is_current(generation, oldest)) {
            self.ahead.forget(block.from, block.to);
        }
        let mut has_waste = false;
        self.blocks.retain(|block| {
            let stays = block.is_current(generation, oldest) && self.ahead.needs(block.from, block.to);
            has_waste |= !stays && !block.is_used;
            stays
        });
        if has_waste {
            self.ahead.on_waste();
        }
    }
}

impl OpenFile {
    pub(super) fn new(files: OpenFileSet, file: Arc<SharedFile>) -> Self {
        let losses = file.with(|state| state.losses.clone());
        let replacements = file.with(|state| state.replacements());
        Self {
            files,
            file,
            replacements,
            cursor: Mutex::new(losses.cursor()),
            losses,
            stream: Arc::default(),
        }
    }

    pub fn inode(&self) -> InodeId {
        self.file.inode
    }

    /// The file size, including this mount's uncommitted writes.
    pub fn size(&self) -> u64 {
        self.file.with(|state| state.size())
    }

    /// The newest version of the file that is known here.
    pub fn version(&self) -> u64 {
        self.file.with(|state| state.committed().size().version)
    }

    /// Applies a size from the metadata service, unless it is stale.
    pub fn update(&self, size: Size) {
        self.file.with(|state| state.update(size));
    }

    /// May this mount, and caches above it, cache the file's contents?
    pub fn is_delegated(&self) -> bool {
        self.file.is_delegated()
    }

    /// Records that a page cache has only valid pages. Returns false, and does nothing, without a lease.
    pub fn cache_pages(&self) -> bool {
        self.file.with(|state| {
            let lease = self.file.mount.service.page_lease(self.inode());
            lease.inspect(|lease| state.cache_pages(*lease)).is_some()
        })
    }

    /// Keeps new writes of this mount waiting. While their commits follow each other, it gets no lease.
    pub(crate) async fn pause_writes(&self) -> futures::lock::MutexGuard<'_, ()> {
        self.file.write_pause.lock().await
    }

    /// Reads up to `length` bytes; fewer only at the end of the file.
    pub async fn read(&self, offset: u64, length: usize) -> Result<Bytes, FileError> {
        if !self.is_delegated() {
            probe!("a read of a shared file fetches a fresh map");
            let from = offset.min(SIZE_MAX);
            let boundary = (chunk_of(from) + 1).saturating_mul(CHUNK_BYTES);
            self.file.fetch_map(from, from.saturating_add(length as u64).min(boundary)).await?;
        }
        let mut tries = READS_MAX;
        loop {
            let truncations = self.file.with(|state| state.truncations);
            let bytes = self.read_once(offset, length).await?;
            self.check_not_replaced()?;
            tries -= 1;
            // After a concurrent truncation, the result could mix data from before it with later writes.
            let truncated = self.file.with(|state| state.truncations) != truncations;
            if tries == 0 || !truncated {
                return Ok(bytes);
            }
        }
    }

    async fn read_once(&self, offset: u64, length: usize) -> Result<Bytes, FileError> {
        let wanted_end = offset.saturating_add(length as u64);
        let (runs, size, generation) = self.file.with(|state| {
            let size = state.size();
            let end = wanted_end.min(size);
            (state.overlay(offset.min(end), end), size, state.generation)
        });
        let end = wanted_end.min(size);
        if offset >= end {
            return Ok(Bytes::new());
        }
        if offset == 0 && self.file.past.is_none() {
            self.file.prefetch_next_files();
        }
        self.read_ahead(offset, end - offset, size, generation);
        let _reader = self.stream.lock().readers.clone();
        let mut committed = Vec::new();
        for (mut at, to) in gaps(offset, end, &runs) {
            while at < to {
                let run = self.read_committed(at, to, generation).await?;
                at = run.end();
                committed.push(run);
            }
        }
        // The map may have revealed a smaller size. Do not return zeros past the new end of the file.
        let size_now = self.file.with(|state| state.size());
        let end = end.min(size_now.max(offset));
        if let ([run], []) = (&committed[..], &runs[..]) {
            return Ok(run.bytes.slice(..run.bytes.len().min((end - offset) as usize)));
        }
        let mut joined = vec![0; (end - offset) as usize];
        // Newer runs come later and overwrite older ones.
        for run in committed.iter().chain(&runs).filter_map(|run| run.clipped(offset, end)) {
            let at = (run.offset - offset) as usize;
            joined[at..at + run.bytes.len()].copy_from_slice(&run.bytes);
        }
        Ok(joined.into())
    }

    /// Reads committed bytes starting at `from`, from a prefetched block if possible. May stop before `to`.
    async fn read_committed(&self, from: u64, to: u64, generation: u64) -> Result<Run, FileError> {
        let oldest = self.file.mount.env.clock().now() - self.file.mount.config.ahead_age;
        let block = self.stream.lock().use_block(from, generation, oldest);
        let read_direct = |to: u64| async move {
            Ok(Run { offset: from, bytes: self.file.read_committed(from, to).await? })
        };
        let Some(block) = block else {
            // Stop at the next prefetched block, to avoid reading it twice.
            let next =
                self.stream.lock().blocks.iter().map(|block| block.from).filter(|start| *start > from).min();
            return read_direct(to.min(next.unwrap_or(to))).await;
        };
        match block.bytes.await.ok().and_then(|bytes| Run { offset: block.from, bytes }.clipped(from, to)) {
            Some(run) => Ok(run),
            // If the prefetch failed, a direct read succeeds or returns a current error.
            None => read_direct(to).await,
        }
    }

    fn read_ahead(&self, offset: u64, length: u64, size: u64, generation: u64) {
        let mount = &self.file.mount;
        let now = mount.env.clock().now();
        let oldest = now - mount.config.ahead_age;
        let window_max =
            mount.store.bytes_moved_in(AHEAD_TIME).max(AHEAD_BYTES).min(mount.config.ahead_bytes_max);
        let mut stream = self.stream.lock();
        stream.read_at = now;
        stream.drop_needless(generation, oldest);
        let mut reads = Vec::new();
        for (from, to) in stream.ahead.read(offset, length, size, window_max) {
            // When memory is short, nothing is read ahead.
            let Some(permit) = mount.ahead.try_acquire(self.file.domain(), (to - from) as usize) else {
                break;
            };
            let permit = Arc::new(permit);
            let file = self.file.clone();
            let held = permit.clone();
            let read = async move {
                let bytes = file.read_committed(from, to).await;
                drop(held);
                bytes
            };
            let span = Span::begin(&mount.env, Family::Background, "read-ahead", Some(self.file.inode));
            let bytes = span.run(read.boxed()).boxed().shared();
            reads.push(bytes.clone());
            stream.blocks.push_back(Block {
                from,
                to,
                generation,
                requested: now,
                is_used: false,
                bytes,
                _permit: permit,
            });
        }
        start_in_order(&mount.env, reads);
        if !stream.blocks.is_empty() && !std::mem::replace(&mut stream.has_expiry_task, true) {
            self.drop_blocks_when_idle();
        }
    }

    /// Frees the read-ahead memory of an idle handle: after a second if memory is short, else when it has expired.
    fn drop_blocks_when_idle(&self) {
        let MountContext { env, config, ahead, .. } = &*self.file.mount;
        let (age, short) = (config.ahead_age, config.ahead_max / 2);
        let (stream, budget, timer) = (Arc::downgrade(&self.stream), ahead.clone(), env.clone());
        env.spawn("read-ahead expiry", async move {
            loop {
                sleep(&timer, IDLE).await;
                let Some(stream) = stream.upgrade() else { return };
                let mut stream = stream.lock();
                if stream.waits_for_link(timer.clock().now()) {
                    continue;
                }
                let idle_max = if budget.available() < short { IDLE } else { age };
                if timer.clock().now().since(stream.read_at) >= idle_max {
                    stream.blocks.clear();
                    stream.ahead.forget(0, u64::MAX);
                    stream.has_expiry_task = false;
                    return;
                }
            }
        });
    }

    pub async fn write(&self, offset: u64, bytes: &[u8]) -> Result<(), FileError> {
        self.write_as(offset, bytes, WriteMode::default()).await
    }

    /// Buffers a write under the delegation, if that needs no wait. Otherwise it does nothing and returns false.
    pub fn write_at_once(&self, offset: u64, bytes: &[u8], mode: WriteMode) -> bool {
        let bytes_max = (CHUNK_BYTES - offset % CHUNK_BYTES).min(SIZE_MAX.saturating_sub(offset)) as usize;
        let piece = WritePiece { kind: WriteKind::Immediate, ..mode.piece(offset, bytes, None) };
        (1..=bytes_max.min(self.file.mount.config.piece_bytes_max())).contains(&bytes.len())
            && self.check_errors().is_ok()
            && !self.losses.fails_write(*self.cursor.lock())
            && self.file.try_write(piece).is_ok()
    }

    /// Buffers a write, blocking while too many bytes are uncommitted. Programs on this mount see it
    /// immediately, others after its commit.
    pub async fn write_as(&self, offset: u64, bytes: &[u8], mode: WriteMode) -> Result<(), FileError> {
        self.check_write().await?;
        if offset.checked_add(bytes.len() as u64).is_none_or(|end| end > SIZE_MAX) {
            return Err(FileError::TooLarge);
        }
        let step = self.file.mount.config.piece_bytes_max();
        let mut awaited = Vec::new();
        let mut last_set = None;
        let (mut offset, mut rest) = (offset, bytes);
        while !rest.is_empty() {
            // Each piece lies within one chunk, so that it is one run.
            let to_boundary = (CHUNK_BYTES - offset % CHUNK_BYTES) as usize;
            let (bytes, tail) = rest.split_at(rest.len().min(step).min(to_boundary));
            let mut piece = mode.piece(offset, bytes, last_set);
            if self.is_lazy(mode) {
                piece.kind = WriteKind::Lazy;
            }
            if let Some(accepted) = self.write_piece(piece).await? {
                last_set = Some(accepted.set);
                awaited.extend(accepted.is_write_through.then_some(accepted.set));
            }
            (offset, rest) = (offset + bytes.len() as u64, tail);
        }
        self.end_write(&awaited, mode).await
    }

    /// Is the write buffered even without a delegation?
    fn is_lazy(&self, mode: WriteMode) -> bool {
        self.file.mount.config.is_lazy
            && !(mode.append || mode.mapped)
            && plant!("synchronous-write-is-lazy", !mode.sync, true)
    }

    /// Waits for the commit of a write, if it is synchronous or other clients must see it when it returns.
    /// `awaited` are its write-through sets. Only these fail it for lack of space, because others are committed later.
    async fn end_write(&self, awaited: &[u64], mode: WriteMode) -> Result<(), FileError> {
        if awaited.is_empty() && (mode.mapped || self.is_lazy(mode) || self.is_delegated()) {
            return Ok(());
        }
        probe!("a write to a shared file is committed at once");
        let _ = self.file.flush_grouped().await;
        let outcome = match awaited.first().zip(awaited.last()) {
            Some((first, last)) => self.file.wait_for(|state| state.outcome(*first, *last)).await,
            None => Ok(()),
        };
        match self.check_write().await {
            // A soft mount has given up on other data. The caller must not repeat a write that may be committed.
            Err(FileError::NoSpace { what }) if outcome.is_ok() => Err(FileError::Io { what }),
            checked => checked.and(outcome),
        }
    }

    /// Appends bytes to the file. Returns their offset.
    pub async fn append(&self, bytes: &[u8], mode: WriteMode) -> Result<u64, FileError> {
        self.check_write().await?;
        let step = self.file.mount.config.piece_bytes_max();
        let mut awaited = Vec::new();
        let (mut start, mut last_set, mut rest) = (None, None, bytes);
        while !rest.is_empty() {
            let bytes = &rest[..rest.len().min(step)];
            let piece = WritePiece { append: true, ..mode.piece(0, bytes, last_set.take()) };
            let (offset, accepted) = match self.write_piece(piece).await? {
                Some(accepted) => {
                    last_set = Some(accepted.set);
                    awaited.extend(accepted.is_write_through.then_some(accepted.set));
                    (accepted.offset, accepted.bytes)
                }
                None => {
                    // The bytes are committed contiguously, so they must fit one slice.
                    let bytes = &bytes[..bytes.len().min(self.file.mount.config.slice_bytes_max)];
                    let end = self.file.append(WritePiece { bytes, continues: None, ..piece }).await?;
                    (end.saturating_sub(bytes.len() as u64), bytes.len())
                }
            };
            start = start.or(Some(offset));
            rest = &rest[accepted..];
        }
        self.end_write(&awaited, mode).await?;
        Ok(start.unwrap_or_else(|| self.size()))
    }

    /// Buffers a piece, waiting for memory if needed. `None` for an append if only the metadata service knows
    /// where the file ends.
    async fn write_piece(&self, piece: WritePiece<'_>) -> Result<Option<AcceptedPiece>, FileError> {
        let mut released = None;
        loop {
            match self.file.try_write(piece) {
                Ok(accepted) => return Ok(Some(accepted)),
                Err(Blocked::EndUnknown) => return Ok(None),
                Err(Blocked::FileLimit) => self.file.start_write_back(),
                Err(Blocked::MountLimit) => self.files.free_memory(self.file.domain())?,
                Err(Blocked::Cluster(error)) => return Err(error),
            }
            // Register for a wakeup, then check again, so that no wakeup is missed.
            match released.take() {
                None => released = Some(self.file.mount.unwritten.released()),
                Some(released) => {
                    let _ = released.await;
                    self.check_write().await?;
                }
            }
        }
    }

    /// Waits until all earlier writes to the file, through any handle, are committed, or dropped for a quota.
    pub async fn commit(&self) -> Result<(), FileError> {
        self.file.flush_grouped().await?;
        self.check_errors()
    }

    /// Like [`Self::commit`], but also fails for a loss to a quota, until [`Self::report_loss`] has returned it.
    pub async fn fsync(&self) -> Result<(), FileError> {
        // A concurrent call must not take the error away from this one.
        let cursor = *self.cursor.lock();
        self.file.flush_grouped().await?;
        if self.inode().volume().is_some() && plant!("fsync-skips-other-regions", true, false) {
            self.file.mount.service.await_regions(self.inode()).await?;
        }
        self.losses.check_close(cursor)
    }

    /// Records that a program's fsync(2) has ended, as opposed to its close(2).
    pub fn note_fsync(&self) {
        self.file.with(|state| state.was_synced = true);
    }

    /// Starts the commit for an expected fsync. Does nothing during another commit, so that writes can group.
    pub fn commit_early(&self) {
        if self.file.with(|state| state.uploads()) == 0 {
            self.file.start_flush();
        }
    }

    /// Returns a loss to fsync(2) once, even one from before this handle was opened.
    pub fn report_loss(&self) -> Result<(), FileError> {
        self.losses.report_to_fsync(&mut self.cursor.lock()).and(self.check_not_replaced())
    }

    /// Like [`OpenFile::fsync`]: closing a file makes its data durable.
    pub async fn flush(&self) -> Result<(), FileError> {
        self.fsync().await
    }

    /// Sets the file size. Unless `caller` is root, the same change clears the set-id bits. So do
    /// [`Self::lengthen`] and [`Self::copy_range`].
    pub async fn truncate(&self, caller: &Caller, size: u64) -> Result<(), FileError> {
        self.check_errors()?;
        if size > SIZE_MAX {
            return Err(FileError::TooLarge);
        }
        self.file.truncate(caller, size, self.replacements).await
    }

    /// Extends the file to at least `size`. Never shrinks it, even if another client has extended it further.
    pub async fn lengthen(&self, caller: &Caller, size: u64) -> Result<(), FileError> {
        self.check_errors()?;
        if size > SIZE_MAX {
            return Err(FileError::TooLarge);
        }
        // Fail instead of queuing behind data that wait for space.
        self.file.flush().await?;
        self.file.grow(caller, Op::Lengthen { inode: self.inode(), size }, vec![self.replacements]).await
    }

    /// Copies up to `length` bytes at `offset` by reference, to another file or within this one. Returns the
    /// number of bytes copied; 0 at the end of the file.
    ///
    /// On [`Refusal::Unsupported`] nothing has changed, and the caller must read and write instead.
    pub async fn copy_range(
        &self,
        caller: &Caller,
        offset: u64,
        (target, target_offset): (&Self, u64),
        length: u64,
    ) -> Result<u64, FileError> {
        self.check_not_replaced()?;
        target.check_write().await?;
        let (source, unsupported) = (self.inode(), FileError::Refused(Refusal::Unsupported));
        let is_short = length < self.file.mount.config.copy_bytes_min;
        if is_short && (offset > 0 || length < self.size()) {
            return Err(unsupported);
        }
        // Uncommitted source data have no slice yet. Earlier writes to the target must precede the copy.
        self.file.flush().await?;
        target.file.flush().await?;
        // One change copies at most the range that one map reply covers.
        let map = self.file.source().map(source, offset, length).await?;
        if map.size.replacements != self.replacements {
            return Err(Refusal::Stale.into());
        }
        let length = map.end.min(map.size.bytes).saturating_sub(offset);
        if length == 0 {
            return Ok(0);
        }
        let copy = Op::CopyRange {
            source,
            source_view: self.file.source().view(),
            source_offset: offset,
            inode: target.inode(),
            offset: target_offset,
            length,
        };
        match target.file.grow(caller, copy, vec![target.replacements, self.replacements]).await {
            Ok(()) => Ok(length),
            // The source has changed, the servers are at their extent limit, or they are too old for this
            // operation.
            Err(FileError::Refused(Refusal::Conflict) | FileError::NoSpace { .. } | FileError::Io { .. }) => {
                Err(unsupported)
            }
            Err(error) => Err(error),
        }
    }

    /// Have another region's contents taken the place of those that this handle has seen?
    pub(crate) fn is_replaced(&self) -> bool {
        self.inode().volume().is_some() && self.file.with(|state| state.replacements()) != self.replacements
    }

    /// Fails once the contents are replaced, or a loss has undone them.
    pub(crate) fn check_not_replaced(&self) -> Result<(), FileError> {
        self.check_not_undone()?;
        if self.is_replaced() { Err(Refusal::Stale.into()) } else { Ok(()) }
    }

    pub(crate) fn check_not_undone(&self) -> Result<(), FileError> {
        self.file.with(|state| state.check_not_undone())
    }

    fn check_errors(&self) -> Result<(), FileError> {
        self.check_not_replaced()?;
        self.losses.check_usable(*self.cursor.lock())
    }

    /// Fails once after a loss to a quota, and always after any other loss.
    async fn check_write(&self) -> Result<(), FileError> {
        self.check_errors()?;
        if !self.losses.fails_write(*self.cursor.lock()) {
            return Ok(());
        }
        // The queued sets will probably be refused, too. One error covers them, so that the next write can succeed.
        self.file.flush().await?;
        self.losses.report_to_write(&mut self.cursor.lock())
    }
}
