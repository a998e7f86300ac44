//! File data operations through a mount.

use super::super::client::StepError;
use super::super::limits::has_short_maps;
use super::super::record::RunRecord;
use super::names::READ_AND_WRITE;
use super::pages::PageCache;
use super::{Generation, InFlight, MountClient, is_uncertain};
use mooseng_client::cache::LeaseGeneration;
use mooseng_client::mount::{FsError, HandleId, Reserve, Seek, WriteMode};
use mooseng_core::id::{GroupId, InodeId};
use mooseng_core::namespace::{Access, AttrChange, FileKind, Refusal};
use mooseng_core::sync::MutexGuard;
use mooseng_core::time::WallTime;
use mooseng_sim_machine::lock;
use mooseng_sim_model::Expected;
use mooseng_sim_model::contents::{ChangeId, DataChange, Origin, SeenRead, Tick, bytes_of};
use mooseng_sim_oracle::Fact;
use mooseng_sim_plan::Action;
use std::time::Duration;

/// An open file. A mount has one handle per file at a time.
#[derive(Clone, Copy)]
pub(super) struct OpenHandle {
    pub(super) handle: HandleId,
    /// Unique among all opens of the run.
    number: u64,
    /// The lease generation at open. In a later one, the leader may have forgotten the open.
    pub(super) lease_generation: Option<LeaseGeneration>,
    /// The file's group at open. Another group learns of the open only when the mount reports it.
    pub(super) group: GroupId,
}

impl MountClient {
    pub(super) fn record(&self) -> &RunRecord {
        &self.mounts.monitor.record
    }

    /// The current time of the content model, and of the sequential model.
    pub(super) fn model_time(&self) -> (Tick, Generation) {
        (self.record().tick(), self.mounts.model(|model| model.generation()).unwrap_or_default())
    }

    pub(super) fn keep_open(&self, inode: InodeId, handle: HandleId) -> OpenHandle {
        let (number, lease_generation) = (self.record().handle(), self.mount.lease_generation(inode));
        let open = OpenHandle { handle, number, lease_generation, group: self.mounts.group_of(inode) };
        self.followed.invalidate(|file| *file == inode);
        lock(&self.open).insert(inode, open);
        open
    }

    pub(super) fn open_of(&self, inode: InodeId) -> Option<OpenHandle> {
        lock(&self.open).get(&inode).copied()
    }

    fn take_open(&self, inode: InodeId) -> Option<OpenHandle> {
        lock(&self.open).remove(&inode)
    }

    /// Returns the open file, opening it first if needed. It stays open.
    pub(super) async fn ensure_open(&self, inode: InodeId) -> Result<OpenHandle, StepError> {
        match self.open_of(inode) {
            Some(open) => Ok(open),
            None => self.open_file(inode).await,
        }
    }

    async fn open_file(&self, inode: InodeId) -> Result<OpenHandle, StepError> {
        // The kernel passes only regular files to this open.
        let is_file = match self.mounts.model(|model| model.is_file(inode)) {
            Some(is_file) => is_file,
            None => self
                .mount
                .getattr(&self.caller(), inode)
                .await
                .is_ok_and(|attr| attr.kind == FileKind::Regular),
        };
        if !is_file {
            return Err(StepError::Absent);
        }
        let start = self.model_time();
        // Cached pages may be read from now on.
        self.record_read(inode);
        let opened = self.mount.open_file(&self.caller(), inode, READ_AND_WRITE).await;
        self.check_open(inode, Access::READ.and(Access::WRITE), &opened)?;
        let opened = opened.map_err(|_| StepError::Absent)?;
        let open = self.keep_open(inode, opened.handle);
        let ranges = self.pages().opened(inode, opened.keep_cache);
        for (offset, bytes) in ranges.into_iter().filter(|_| !self.mounts.has_threads) {
            self.trace(|| format!("keeps {} cached bytes at {offset} of {inode:?}", bytes.len()));
            self.judge_read(inode, start, (offset, bytes.len() as u64), &bytes, false)?;
        }
        Ok(open)
    }

    pub(super) fn pages(&self) -> MutexGuard<'_, PageCache> {
        lock(&self.pages)
    }

    pub(super) async fn act_on_file(&self, action: &Action) -> Result<(), StepError> {
        match action {
            Action::OpenFile { file } => {
                let inode = self.find(file).await?;
                // Open a new handle first, then close the old one.
                let before = self.open_of(inode);
                self.open_file(inode).await?;
                match before {
                    Some(before) => self.close(inode, before).await,
                    None => Ok(()),
                }
            }
            Action::Put { file, offset, length } => {
                self.write_all(self.find(file).await?, *offset, *length, false).await
            }
            Action::Append { file, length } => {
                let inode = self.find(file).await?;
                self.ensure_open(inode).await?;
                let size = self.getattr(inode).await?;
                self.write_all(inode, size, *length, true).await
            }
            Action::Get { file, offset, length } => {
                let inode = self.find(file).await?;
                let open = self.ensure_open(inode).await?;
                self.read(inode, open, *offset, u64::from(*length), false).await
            }
            Action::Follow { file } => self.follow(self.find(file).await?).await,
            Action::Fsync { file } | Action::Flush { file } => {
                let inode = self.find(file).await?;
                let open = self.open_of(inode).ok_or(StepError::Absent)?;
                self.sync(inode, open, matches!(action, Action::Flush { .. })).await
            }
            Action::CloseFile { file } => {
                let inode = self.find(file).await?;
                match self.take_open(inode) {
                    Some(open) => self.close(inode, open).await,
                    None => self.close_followed(inode).await,
                }
            }
            Action::Cut { file, size } => {
                let inode = self.find(file).await?;
                self.ensure_open(inode).await?;
                let change = AttrChange { size: Some(*size), by_handle: true, ..AttrChange::default() };
                self.setattr(inode, change).await
            }
            Action::Reserve { file, offset, length } => {
                self.reserve(self.find(file).await?, *offset, *length).await
            }
            Action::Seek { file, offset, hole } => self.seek(self.find(file).await?, *offset, *hole).await,
            Action::Lock { file, lock, waits } => {
                self.lock_file(self.find(file).await?, lock.held, *waits).await
            }
            _ => Ok(()),
        }
    }

    fn begin_io(&self, inode: InodeId) -> InFlight<'_> {
        InFlight { mounts: &self.mounts, op: None, file: Some(inode) }
    }

    /// Traces an I/O error, and reports a violation if the error is not allowed here.
    pub(super) fn failed(&self, inode: InodeId, verb: &str, error: &FsError) -> StepError {
        self.trace(|| format!("{verb} of {inode:?}: {error}"));
        match error {
            FsError::BadHandle | FsError::TooManyHandles | FsError::Unsupported | FsError::TooLarge => {
                self.unexpected(&(verb, inode), error)
            }
            // Without faults, no call times out and no data are dropped.
            _ if self.mounts.calm => self.unexpected(&(verb, inode), error),
            _ => StepError::Absent,
        }
    }

    /// Closes the file after an error. The next action on it reopens it.
    async fn close_failed(&self, inode: InodeId, verb: &str, error: &FsError) -> StepError {
        self.writes_failed(inode, error);
        self.force_close(inode).await;
        self.failed(inode, verb, error)
    }

    async fn force_close(&self, inode: InodeId) {
        self.forget_lock(inode);
        // The kernel drops the pages of a failed write.
        self.pages().invalidate(inode);
        if let Some(open) = self.take_open(inode) {
            let _ = self.mount.release(open.handle).await;
        }
    }

    async fn write_all(
        &self,
        inode: InodeId,
        offset: u64,
        length: u32,
        append: bool,
    ) -> Result<(), StepError> {
        let mut done = 0;
        while done < length {
            let max = if append { self.append_bytes_max } else { self.write_bytes_max };
            let piece = (length - done).min(max);
            self.write(inode, offset + u64::from(done), piece, append).await?;
            done += piece;
        }
        Ok(())
    }

    async fn write(&self, inode: InodeId, offset: u64, length: u32, append: bool) -> Result<(), StepError> {
        let open = self.ensure_open(inode).await?;
        let record = self.record();
        let change = match append {
            true => DataChange::Append { base: offset, length: u64::from(length) },
            false => DataChange::Write { offset, length: u64::from(length) },
        };
        let (id, begun) = record.begin_change(inode, self.number, open.number, change);
        let bytes = bytes_of(id, offset, length as usize);
        self.trace(|| format!("change {id} writes {length} bytes at {offset} of {inode:?}"));
        let in_flight = self.begin_io(inode);
        let (before, started) = (self.env.clock().wall(), self.env.clock().now());
        let shared = self.mounts.is_shared(inode, self.number);
        let sync = id.is_multiple_of(if self.mounts.may_lack_space { 2 } else { 8 });
        let mode =
            WriteMode { append, sync, drops_privileges: self.caller().uid != 0, ..WriteMode::default() };
        self.write_begins(inode, id, open.number);
        let written = self.mount.write(open.handle, offset, &bytes, mode).await;
        let span = wall_span(before, self.env.clock().wall(), self.env.clock().now().since(started));
        if let Err(error) = &written {
            // A program repeats such a write. The first pieces of a longer one may be committed.
            if sync && length <= self.piece_bytes_max && matches!(error, FsError::NoSpace { .. }) {
                let now = record.tick();
                record.contents(|contents| contents.refused(inode, id, now));
            }
            return Err(self.close_failed(inode, "write", error).await);
        }
        in_flight.finish();
        record.count_checked();
        let now = self.record().tick();
        let actual = written.unwrap_or(offset);
        record.contents(|contents| {
            contents.placed(inode, id, actual);
            contents.returned(inode, id, now);
        });
        self.write_returned(inode, id, now);
        self.pages().add(inode, actual, &bytes);
        self.mounts.model(|model| model.wrote(self.number, inode, offset, &bytes, span));
        if actual != offset {
            // Another append, with an unknown outcome, may have landed since the size was read.
            self.mounts.model(|model| model.mark_data_uncertain(inode));
        }
        if self.mounts.calm || shared && self.mounts.is_shared(inode, self.number) {
            let begun = self.record().tick();
            self.record_synced(inode, open, begun, "a write to a shared file");
        } else if sync {
            record.contents(|contents| contents.committed(inode, id, now));
            self.record_synced(inode, open, begun, "a synchronous write");
        }
        Ok(())
    }

    pub(super) fn begin_truncate(&self, inode: InodeId, size: u64) -> ChangeId {
        self.begin_resize(inode, DataChange::Truncate { size })
    }

    fn begin_resize(&self, inode: InodeId, change: DataChange) -> ChangeId {
        let number = self.open_of(inode).map_or_else(|| self.record().handle(), |open| open.number);
        self.record().begin_change(inode, self.number, number, change).0
    }

    pub(super) fn finish_resize(&self, inode: InodeId, id: ChangeId) {
        let now = self.record().tick();
        self.record().contents(|contents| contents.committed(inode, id, now));
        self.pages().invalidate(inode);
    }

    pub(super) async fn punch(&self, inode: InodeId, offset: u64, length: u64) -> Result<(), StepError> {
        let open = self.ensure_open(inode).await?;
        let record = self.record();
        let (id, begun) =
            record.begin_change(inode, self.number, open.number, DataChange::Punch { offset, length });
        let in_flight = self.begin_io(inode);
        if let Err(error) =
            self.mount.reserve(&self.caller(), open.handle, offset, length, Reserve::Punch).await
        {
            return Err(self.close_failed(inode, "punch", &error).await);
        }
        in_flight.finish();
        let now = self.record().tick();
        record.contents(|contents| {
            contents.synced(inode, open.number, begun, now);
            contents.committed(inode, id, now);
        });
        self.pages().invalidate(inode);
        self.trace(|| format!("change {id} punches {length} bytes at {offset} of {inode:?}"));
        self.mounts.model(|model| model.punched(self.number, inode, offset, length));
        Ok(())
    }

    pub(super) async fn copy(
        &self,
        (source, from): (InodeId, u64),
        (inode, offset): (InodeId, u64),
        length: u64,
    ) -> Result<(), StepError> {
        if source == inode && from.abs_diff(offset) < length {
            // Overlapping ranges through two names of one file: the kernel rejects this itself.
            return Err(StepError::Absent);
        }
        let (read, open) = (self.ensure_open(source).await?, self.ensure_open(inode).await?);
        let (record, begun) = (self.record(), self.record().tick());
        // Like a read, a copy sees all earlier commits, regardless of when the source was opened.
        let origin = Origin { file: source, offset: from, opened: begun };
        let change = DataChange::Copy { offset, length, origin };
        let id = record.contents(|contents| contents.begin(inode, self.number, open.number, change, begun));
        let in_flight = self.begin_io(inode);
        let (source_at, target_at) = ((read.handle, from), (open.handle, offset));
        self.record_read(source);
        let copied = match self.mount.copy_range(&self.caller(), source_at, target_at, length).await {
            Ok(copied) => copied,
            // A program would fall back to read and write, which other steps cover.
            Err(FsError::Refused(Refusal::Unsupported)) => {
                in_flight.finish();
                return Ok(());
            }
            Err(error) => {
                return Err(self.close_failed(inode, "copy", &error).await);
            }
        };
        in_flight.finish();
        let now = self.record().tick();
        record.contents(|contents| contents.copied(inode, id, copied, now));
        self.pages().invalidate(inode);
        self.trace(|| format!("change {id} copies {copied} bytes at {from} of {source:?} to {inode:?}"));
        // One call copies what one map reply covers. That is all of a file here, unless the run shrinks the reply.
        let may_be_short = copied > 0 && has_short_maps();
        let (range, target) =
            ((source, from, if may_be_short { copied.min(length) } else { length }), (inode, offset));
        let verdict = self.mounts.model(|model| model.copied(self.number, range, target, copied));
        self.check(&("copy", range, target, copied), verdict)
    }

    async fn reserve(&self, inode: InodeId, offset: u64, length: u64) -> Result<(), StepError> {
        let open = self.ensure_open(inode).await?;
        let end = offset + length;
        let before = self.getattr(inode).await?;
        // Another mount may truncate the file concurrently.
        let grows = before < end || self.mounts.model.is_none();
        let id = grows.then(|| self.begin_resize(inode, DataChange::Lengthen { size: end }));
        let in_flight = self.begin_io(inode);
        if let Err(error) =
            self.mount.reserve(&self.caller(), open.handle, offset, length, Reserve::Grow).await
        {
            return Err(self.close_failed(inode, "reserve", &error).await);
        }
        in_flight.finish();
        if let Some(id) = id.filter(|_| before >= end && !self.mounts.calm) {
            // Buffered writes may have made the file this long. Then the size becomes durable with them.
            let now = self.record().tick();
            self.record().contents(|contents| contents.returned(inode, id, now));
            self.pages().invalidate(inode);
        } else if let Some(id) = id {
            self.finish_resize(inode, id);
            self.mounts.model(|model| model.truncate(self.number, inode, end));
        }
        self.mounts.model(|model| model.modified(inode));
        Ok(())
    }

    fn record_synced(&self, inode: InodeId, open: OpenHandle, begun: Tick, verb: &str) {
        let now = self.record().tick();
        self.record().contents(|contents| contents.synced(inode, open.number, begun, now));
        self.writes_ended(inode, begun);
        self.mounts.model(|model| model.flushed(self.number, inode));
        self.trace(|| format!("{verb} of {inode:?} is acknowledged"));
        if let Err(expected) = self.record().contents(|contents| contents.check_appends(inode)) {
            // The violation is recorded, and ends the run.
            let _ = self.check(&(verb, inode), Some(Err(Expected::Reply(expected))));
        }
    }

    async fn sync(&self, inode: InodeId, open: OpenHandle, as_close: bool) -> Result<(), StepError> {
        let begun = self.record().tick();
        let (verb, result) = match as_close {
            true => ("flush", self.mount.flush(open.handle).await),
            false => ("fsync", self.mount.fsync(open.handle).await),
        };
        if let Err(error) = &result {
            drop(self.begin_io(inode));
            return Err(self.close_failed(inode, verb, error).await);
        }
        self.record_synced(inode, open, begun, verb);
        Ok(())
    }

    /// Like close(2): reports errors, but always closes the file.
    async fn close(&self, inode: InodeId, open: OpenHandle) -> Result<(), StepError> {
        let begun = self.record().tick();
        let in_flight = self.begin_io(inode);
        self.forget_lock(inode);
        let flushed =
            self.mount.flush(open.handle).await.inspect_err(|error| self.writes_failed(inode, error));
        let released = self.mount.release(open.handle).await;
        if let Err(error) = flushed.and(released) {
            return Err(self.failed(inode, "close", &error));
        }
        in_flight.finish();
        self.record_synced(inode, open, begun, "close");
        Ok(())
    }

    pub(super) async fn close_all(&self) {
        self.end_listings();
        self.stop_following().await;
        let open = std::mem::take(&mut *lock(&self.open));
        for (inode, open) in open {
            // The model already has the result.
            let _ = self.close(inode, open).await;
        }
    }

    async fn read(
        &self,
        inode: InodeId,
        open: OpenHandle,
        offset: u64,
        wanted: u64,
        last: bool,
    ) -> Result<(), StepError> {
        // A read sees all earlier commits, regardless of when the file was opened.
        let (start, lease_generation) = (self.model_time(), self.mount.lease_generation(inode));
        self.record_read(inode);
        let result = self.mount.read(open.handle, offset, wanted as usize).await;
        let bytes = match result {
            Ok(bytes) => bytes,
            Err(error) => {
                let stop = self.failed(inode, "read", &error);
                // Other errors are allowed: the file may have been removed.
                if last || matches!(error, FsError::Io { .. }) {
                    self.unreadable(inode, &error, last);
                }
                return Err(stop);
            }
        };
        self.trace(|| format!("reads {} bytes at {offset} of {inode:?}", bytes.len()));
        self.pages().add(inode, offset, &bytes);
        self.expect_buffered_writes(inode, start.0, lease_generation);
        self.judge_read(inode, start, (offset, wanted), &bytes, last)
    }

    /// The bytes must show everything that was committed before the read began.
    pub(super) fn judge_read(
        &self,
        inode: InodeId,
        (began, generation): (Tick, Generation),
        (offset, wanted): (u64, u64),
        bytes: &[u8],
        last: bool,
    ) -> Result<(), StepError> {
        let (record, ended) = (self.record(), self.record().tick());
        let (at, client, opened) = (record.now(), self.number, began);
        let read = SeenRead { file: inode, client, opened, began, ended, offset, wanted, bytes };
        record.check(|judge| judge.read(at, &read, last));
        let verdict =
            self.mounts.model(|model| model.read(self.number, inode, generation, (offset, wanted), bytes));
        self.check(&("read", inode, offset, wanted), verdict)
    }

    pub(super) fn unreadable(&self, inode: InodeId, error: &FsError, last: bool) {
        let (record, client, what) = (self.record(), self.number, error.to_string());
        let promised = record.contents(|contents| contents.has_durable_change(inode));
        let lost = matches!(error, FsError::Io { .. });
        record.report(Fact::Unreadable { client, file: inode, what: &what, promised, lost, last });
    }

    async fn seek(&self, inode: InodeId, offset: u64, hole: bool) -> Result<(), StepError> {
        let open = self.ensure_open(inode).await?;
        let begun = self.record().tick();
        let whence = if hole { Seek::Hole } else { Seek::Data };
        let found = match self.mount.seek(open.handle, offset, whence).await {
            Ok(found) => found,
            Err(error) => {
                drop(self.begin_io(inode));
                return Err(self.close_failed(inode, "seek", &error).await);
            }
        };
        self.record_synced(inode, open, begun, "seek");
        self.trace(|| format!("{whence:?} of {inode:?} from {offset}: {found:?}"));
        let verdict = self.mounts.model(|model| model.check_seek(self.number, inode, offset, hole, found));
        self.check(&("seek", inode, offset, whence, found), verdict)
    }

    /// Reads every remaining file in full. Returns false on a timeout or a lost session.
    pub(super) async fn read_all_files(&self) -> bool {
        let record = self.record();
        let files: Vec<InodeId> = record.contents(|contents| contents.files().collect());
        for inode in files {
            match self.mount.getattr(&self.caller(), inode).await {
                Ok(_) => {}
                Err(error) if is_uncertain(&error) => return false,
                Err(_) => continue,
            }
            let Ok(size) = self.getattr(inode).await else { continue };
            let wanted = record.contents(|contents| contents.length_max(inode)).max(size + 1);
            let Ok(open) = self.open_file(inode).await else { continue };
            let _ = self.read(inode, open, 0, wanted, true).await;
            self.force_close(inode).await;
        }
        true
    }
}

/// The times that a wall clock may have shown between two readings. If it has stepped back, they lie beyond both.
fn wall_span(before: WallTime, after: WallTime, elapsed: Duration) -> (WallTime, WallTime) {
    /// Half of the smallest step of a fault.
    const STEP_NS_MIN: i64 = 500_000_000;
    match elapsed.as_nanos() as i64 - (after.0 - before.0) {
        step @ STEP_NS_MIN.. => (WallTime(before.0 - step), WallTime(after.0 + step)),
        _ => (before, after),
    }
}
