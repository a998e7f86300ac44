//! A handle on an open file: what an application reads and writes through.

use super::Files;
use super::ahead::Ahead;
use super::budget::Share;
use super::dirty::{Run, gaps};
use super::error::FileError;
use super::service::{FileService, RangeCopy, Size};
use super::shared::{Full, Mounted, Piece, Shared, Taken};
use bytes::Bytes;
use futures::FutureExt;
use futures::future::{BoxFuture, Shared as SharedFuture};
use mooseng_core::class::CHUNK_BYTES;
use mooseng_core::env::{Clock, Env, sleep};
use mooseng_core::extent::{SIZE_MAX, chunk_of};
use mooseng_core::id::InodeId;
use mooseng_core::namespace::Refusal;
use mooseng_core::time::Instant;
use mooseng_core::{plant, probe};
use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// The most bytes taken in at once: a longer write lets others in between.
const WRITE_BYTES_MAX: usize = 1 << 20;
/// How often a file is read again that is cut each time meanwhile.
const READS_MAX: u32 = 8;
/// A handle that was not read for so long is idle.
const IDLE: Duration = Duration::from_secs(1);

pub struct OpenFile<E: Env, S: FileService> {
    files: Files<E, S>,
    file: Arc<Shared<E, S>>,
    /// Failures that were there before it was opened are not its own.
    errors_seen: u64,
    stream: Arc<Mutex<Stream>>,
}

/// What is read ahead for this handle.
#[derive(Default)]
struct Stream {
    ahead: Ahead,
    blocks: VecDeque<Block>,
    /// When the handle was read last.
    read_at: Instant,
    /// A task drops the blocks when the handle is idle.
    watched: bool,
}

#[derive(Clone)]
struct Block {
    from: u64,
    to: u64,
    /// Of the file's map when it was asked for: committed bytes of another are another file's.
    generation: u64,
    asked: Instant,
    bytes: SharedFuture<BoxFuture<'static, Result<Bytes, FileError>>>,
    /// Held as long as the bytes may be.
    _share: Arc<Share>,
}

fn is_current(block: &Block, generation: u64) -> bool {
    plant!("read-ahead-outlives-its-map", block.generation == generation, true)
}

impl<E: Env, S: FileService> OpenFile<E, S> {
    pub(super) fn new(files: Files<E, S>, file: Arc<Shared<E, S>>) -> Self {
        let errors_seen = file.with(|state| state.errors());
        Self { files, file, errors_seen, stream: Arc::default() }
    }

    pub fn inode(&self) -> InodeId {
        self.file.inode
    }

    /// How long the file is, what was written here and is not yet committed included.
    pub fn size(&self) -> u64 {
        self.file.with(|state| state.size())
    }

    /// The newest version of the file that is known here.
    pub fn version(&self) -> u64 {
        self.file.with(|state| state.known().size().version)
    }

    /// Takes a newer answer of the metadata service in.
    pub fn learn(&self, size: Size) {
        self.file.with(|state| state.learn(size));
    }

    /// May the contents of the file be kept here, by this mount and by whoever caches what it reads?
    pub fn is_delegated(&self) -> bool {
        self.file.is_delegated()
    }

    /// Up to `length` bytes; fewer only where the file ends.
    pub async fn read(&self, offset: u64, length: usize) -> Result<Bytes, FileError> {
        if plant!("read-skips-the-writer", !self.is_delegated(), false) {
            probe!("a shared file is read by its newest map");
            let from = offset.min(SIZE_MAX);
            let border = (chunk_of(from) + 1).saturating_mul(CHUNK_BYTES);
            self.file.fetch_map(from, from.saturating_add(length as u64).min(border)).await?;
        }
        let mut tries = READS_MAX;
        loop {
            let cuts = self.file.with(|state| state.cuts);
            let bytes = self.read_once(offset, length).await?;
            tries -= 1;
            // What was written behind a cut while this read was under way may lie over nothing that it saw.
            let cut = self.file.with(|state| state.cuts) != cuts;
            if tries == 0 || !plant!("read-keeps-old-length", cut, false) {
                return Ok(bytes);
            }
        }
    }

    async fn read_once(&self, offset: u64, length: usize) -> Result<Bytes, FileError> {
        let wanted_end = offset.saturating_add(length as u64);
        let (runs, size, generation) = self.file.with(|state| {
            let size = state.size();
            let end = wanted_end.min(size);
            (state.over(offset.min(end), end), size, state.generation)
        });
        let end = wanted_end.min(size);
        if offset >= end {
            return Ok(Bytes::new());
        }
        self.read_ahead(offset, end - offset, size, generation);
        let mut committed = Vec::new();
        for (mut at, to) in gaps(offset, end, &runs) {
            while at < to {
                let run = self.committed(at, to, generation).await?;
                at = run.end();
                committed.push(run);
            }
        }
        // The map may be newer than the length that was known here: what it does not have behind a new
        // end was never there, and is no zeros.
        let size_now = self.file.with(|state| state.size());
        let end = plant!("read-keeps-old-length", end.min(size_now.max(offset)), end);
        if let ([run], []) = (&committed[..], &runs[..]) {
            return Ok(run.bytes.slice(..run.bytes.len().min((end - offset) as usize)));
        }
        let mut joined = vec![0; (end - offset) as usize];
        // What lies over others comes later.
        for run in committed.iter().chain(&runs).filter_map(|run| run.clipped(offset, end)) {
            let at = (run.offset - offset) as usize;
            joined[at..at + run.bytes.len()].copy_from_slice(&run.bytes);
        }
        Ok(joined.into())
    }

    /// Committed bytes from `from` on: what was read ahead if that is there, or all of the range.
    async fn committed(&self, from: u64, to: u64, generation: u64) -> Result<Run, FileError> {
        let oldest = self.file.mounted.env.clock().now() - self.file.mounted.config.ahead_age;
        let block = {
            let stream = self.stream();
            let fits = |block: &&Block| {
                let there = block.from <= from && from < block.to;
                there && is_current(block, generation) && block.asked >= oldest
            };
            stream.blocks.iter().find(fits).cloned()
        };
        let read_here =
            |to: u64| async move { Ok(Run { offset: from, bytes: self.file.committed(from, to).await? }) };
        let Some(block) = block else {
            // What another block begins with is not read twice.
            let next =
                self.stream().blocks.iter().map(|block| block.from).filter(|start| *start > from).min();
            return read_here(to.min(next.unwrap_or(to))).await;
        };
        match block.bytes.await {
            Ok(bytes) => {
                let run = Run { offset: block.from, bytes };
                match run.clipped(from, to) {
                    Some(run) => Ok(run),
                    None => read_here(to).await,
                }
            }
            // Whoever reads it for itself finds out more.
            Err(_) => read_here(to).await,
        }
    }

    fn read_ahead(&self, offset: u64, length: u64, size: u64, generation: u64) {
        let mounted = &self.file.mounted;
        let now = mounted.env.clock().now();
        let oldest = now - mounted.config.ahead_age;
        let mut stream = self.stream();
        stream.read_at = now;
        let before = stream.blocks.len();
        stream.blocks.retain(|block| is_current(block, generation) && block.asked >= oldest);
        if stream.blocks.len() < before {
            stream.ahead.forget();
        }
        let behind = stream.ahead.behind();
        stream.blocks.retain(|block| block.to > behind);
        for (from, to) in stream.ahead.read(offset, length, size, mounted.config.ahead_bytes_max) {
            // When memory is short, nothing is read ahead.
            let Some(share) = mounted.ahead.try_take((to - from) as usize) else { break };
            let share = Arc::new(share);
            let file = self.file.clone();
            let held = share.clone();
            let read = async move {
                let bytes = file.committed(from, to).await;
                drop(held);
                bytes
            };
            let bytes = read.boxed().shared();
            let driven = bytes.clone();
            mounted.env.spawn("read-ahead", async move { drop(driven.await) });
            stream.blocks.push_back(Block { from, to, generation, asked: now, bytes, _share: share });
        }
        if !stream.blocks.is_empty() && !std::mem::replace(&mut stream.watched, true) {
            self.drop_blocks_when_idle();
        }
    }

    /// Frees the read-ahead memory of an idle handle: after a second if memory is short, else when it has expired.
    fn drop_blocks_when_idle(&self) {
        let Mounted { env, config, ahead, .. } = &*self.file.mounted;
        let (age, short) = (config.ahead_age, config.ahead_max / 2);
        let (stream, budget, timer) = (Arc::downgrade(&self.stream), ahead.clone(), env.clone());
        env.spawn("read-ahead expiry", async move {
            loop {
                sleep(&timer, IDLE).await;
                let Some(stream) = stream.upgrade() else { return };
                let mut stream = stream.lock().unwrap_or_else(PoisonError::into_inner);
                let idle_max = if budget.left() < short { IDLE } else { age };
                if timer.clock().now().since(stream.read_at) >= idle_max {
                    stream.blocks.clear();
                    stream.ahead.forget();
                    stream.watched = false;
                    return;
                }
            }
        });
    }

    fn stream(&self) -> MutexGuard<'_, Stream> {
        self.stream.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub async fn write(&self, offset: u64, bytes: &[u8]) -> Result<(), FileError> {
        self.write_as(offset, bytes, false).await
    }

    /// Takes bytes in, waiting while too many are unwritten. Programs on this mount see them from now on,
    /// others when they are committed. `clear_set_id`: an unprivileged process writes them.
    pub async fn write_as(&self, offset: u64, bytes: &[u8], clear_set_id: bool) -> Result<(), FileError> {
        self.check()?;
        if offset.checked_add(bytes.len() as u64).is_none_or(|end| end > SIZE_MAX) {
            return Err(FileError::TooLarge);
        }
        let step = self.step();
        let begun = offset;
        let (first_set, mut write_through) = (self.file.with(|state| state.number_next()), false);
        let (mut offset, mut rest) = (offset, bytes);
        while !rest.is_empty() {
            // Each piece lies within one chunk, so that it is one run.
            let to_border = (CHUNK_BYTES - offset % CHUNK_BYTES) as usize;
            let (bytes, behind) = rest.split_at(rest.len().min(step).min(to_border));
            let piece = Piece { offset, bytes, clear_set_id, continues: offset > begun, append: false };
            write_through |= self.write_piece(piece).await?.is_some_and(|taken| !taken.delegated);
            (offset, rest) = (offset + bytes.len() as u64, behind);
        }
        // Other clients that have the file open see the data when this returns.
        if plant!("shared-write-waits-in-memory", write_through || !self.is_delegated(), false) {
            probe!("a write to a shared file is committed at once");
            self.fsync().await?;
            if self.file.with(|state| state.refused_last) >= Some(first_set) {
                return Err(FileError::NoSpace {
                    what: "the cluster has no space for this write".to_owned(),
                });
            }
        }
        Ok(())
    }

    /// Appends bytes behind the end of the file. Returns the offset at which they are.
    pub async fn append(&self, bytes: &[u8], clear_set_id: bool) -> Result<u64, FileError> {
        self.check()?;
        let step = self.step();
        let (mut start, mut rest) = (None, bytes);
        while !rest.is_empty() {
            let bytes = &rest[..rest.len().min(step)];
            let piece = Piece { offset: 0, bytes, clear_set_id, continues: start.is_some(), append: true };
            let (offset, taken) = match self.write_piece(piece).await? {
                Some(taken) => (taken.offset, taken.bytes),
                None => {
                    // All of it is committed in one place, so it is one slice.
                    let bytes = &bytes[..bytes.len().min(self.file.mounted.config.slice_bytes_max)];
                    let end = self.file.append(Piece { bytes, continues: false, ..piece }).await?;
                    (end.saturating_sub(bytes.len() as u64), bytes.len())
                }
            };
            start = start.or(Some(offset));
            rest = &rest[taken..];
        }
        if plant!("shared-write-waits-in-memory", !self.is_delegated(), false) {
            self.fsync().await?;
        }
        Ok(start.unwrap_or_else(|| self.size()))
    }

    /// The most bytes taken in at once.
    fn step(&self) -> usize {
        let config = &self.file.mounted.config;
        let limits = [config.file_unwritten_max, config.unwritten_max, config.commit_bytes_max()];
        limits.into_iter().fold(WRITE_BYTES_MAX, usize::min)
    }

    /// Takes a piece in when there is memory for it. `None` if it is an append, and
    /// only the metadata service knows where the file ends.
    async fn write_piece(&self, piece: Piece<'_>) -> Result<Option<Taken>, FileError> {
        let mut given_back = None;
        loop {
            match self.file.try_write(piece) {
                Ok(taken) => return Ok(Some(taken)),
                Err(Full::EndUnknown) => return Ok(None),
                Err(Full::File) => self.file.start_write_back(),
                Err(Full::Mount) => self.files.free_memory()?,
                Err(Full::Cluster(error)) => return Err(error),
            }
            // Asks to be woken and then looks again, so that nothing is missed.
            match given_back.take() {
                None => given_back = Some(self.file.mounted.unwritten.given_back()),
                Some(given_back) => {
                    let _ = given_back.await;
                    self.check()?;
                }
            }
        }
    }

    /// Waits until everything written to the file before now is committed, by whichever handle. As
    /// close(2) and fsync(2) want it: what failed since this handle was opened is told every time.
    pub async fn fsync(&self) -> Result<(), FileError> {
        self.file.flush_grouped().await?;
        self.check()
    }

    /// Returns a loss that no fsync(2) has reported yet, even one from before this handle was opened. PostgreSQL
    /// relies on that: one process writes, and another one opens the file later to sync it.
    pub fn report_loss(&self) -> Result<(), FileError> {
        self.file.with(|state| state.report_error())
    }

    /// As [`OpenFile::fsync`]: a file that is closed is on its servers.
    pub async fn flush(&self) -> Result<(), FileError> {
        plant!("close-does-not-wait", self.fsync().await, {
            self.file.start_write_back();
            self.check()
        })
    }

    /// Cuts or lengthens the file.
    pub async fn truncate(&self, size: u64) -> Result<(), FileError> {
        self.check()?;
        if size > SIZE_MAX {
            return Err(FileError::TooLarge);
        }
        self.file.truncate(size).await
    }

    /// Makes the file at least so long. Nothing is removed, also if another client has made it longer meanwhile.
    pub async fn lengthen(&self, size: u64) -> Result<(), FileError> {
        self.check()?;
        if size > SIZE_MAX {
            return Err(FileError::TooLarge);
        }
        // Behind data that wait for space it would wait, too.
        self.file.flush().await?;
        self.file.lengthen(size).await
    }

    /// Copies up to `length` bytes from `offset` on by reference: to another file, or elsewhere in this one. Returns
    /// how many were copied; 0: the file ends before.
    ///
    /// [`Refusal::Unsupported`]: nothing has changed, and the bytes are to be read and written.
    pub async fn copy_range(
        &self,
        offset: u64,
        (target, target_offset): (&Self, u64),
        length: u64,
    ) -> Result<u64, FileError> {
        target.check()?;
        let (source, unsupported) = (self.inode(), FileError::Refused(Refusal::Unsupported));
        let is_short = length < self.file.mounted.config.copy_bytes_min;
        if is_short && (offset > 0 || length < self.size()) {
            return Err(unsupported);
        }
        // Unwritten data have no slice yet. What was written to the target comes before the copy.
        plant!("copy-misses-unwritten-data", self.file.flush().await?, ());
        target.file.flush().await?;
        // One change copies as much as one answer tells of.
        let map = self.file.mounted.service.map(source, offset, length).await?;
        let length = map.end.min(map.size.bytes).saturating_sub(offset);
        if length == 0 {
            return Ok(0);
        }
        let copy = RangeCopy { source, source_offset: offset, offset: target_offset, length };
        match target.file.copy_range(copy).await {
            Ok(()) => Ok(length),
            // The source has changed meanwhile, the servers have no room for more extents, or they are older than
            // this change.
            Err(FileError::Refused(Refusal::Conflict) | FileError::NoSpace { .. } | FileError::Io { .. }) => {
                Err(unsupported)
            }
            Err(error) => Err(error),
        }
    }

    fn check(&self) -> Result<(), FileError> {
        self.file.with(|state| state.error_since(self.errors_seen))
    }
}
