//! The bytes of files through a mount.

use super::super::workload::Stop;
use super::names::READ_AND_WRITE;
use super::pages::Pages;
use super::{Seat, Turn, UnderWay, is_silent};
use crate::model::Expected;
use crate::model::contents::{Change, Ledger, Moment, Origin, Read, Stamp, bytes_of};
use crate::oracle::Sight;
use crate::plan::Action;
use mooseng_client::mount::{FsError, Handle, Reserve, Seek, WriteMode};
use mooseng_core::env::{Clock, Env};
use mooseng_core::id::InodeId;
use mooseng_core::namespace::{Access, AttrChange, Caller, FileKind, Refusal};
use std::sync::{MutexGuard, PoisonError};

static ROOT: Caller = Caller::ROOT;

/// A file that is open. Each mount has one handle of a file at a time.
#[derive(Clone, Copy)]
pub(super) struct Open {
    pub(super) handle: Handle,
    /// Tells it from whatever else was opened in the run.
    number: u64,
    /// Under which leases it was opened: with others, the leader may have forgotten it.
    pub(super) tenure: Option<u64>,
}

impl Seat {
    pub(super) fn moment(&self) -> (Moment, Turn) {
        let moment = self.mounts.watch.record.ledger(Ledger::moment);
        (moment, self.mounts.model(|model| model.turn()).unwrap_or_default())
    }

    pub(super) fn keep_open(&self, inode: InodeId, handle: Handle) -> Open {
        let (number, tenure) = (self.mounts.watch.record.handle(), self.mount.tenure());
        let open = Open { handle, number, tenure };
        self.followed.invalidate(|file| *file == inode);
        self.open.lock().unwrap_or_else(PoisonError::into_inner).insert(inode, open);
        open
    }

    pub(super) fn open_of(&self, inode: InodeId) -> Option<Open> {
        self.open.lock().unwrap_or_else(PoisonError::into_inner).get(&inode).copied()
    }

    fn take_open(&self, inode: InodeId) -> Option<Open> {
        self.open.lock().unwrap_or_else(PoisonError::into_inner).remove(&inode)
    }

    /// What is open already, or is opened now and stays so.
    async fn opened_file(&self, inode: InodeId) -> Result<Open, Stop> {
        match self.open_of(inode) {
            Some(open) => Ok(open),
            None => self.open_anew(inode).await,
        }
    }

    async fn open_anew(&self, inode: InodeId) -> Result<Open, Stop> {
        // What is no file the kernel opens by itself, or never.
        let is_file = match self.mounts.model(|model| model.is_file(inode)) {
            Some(is_file) => is_file,
            None => self.mount.getattr(&ROOT, inode).await.is_ok_and(|attr| attr.kind == FileKind::Regular),
        };
        if !is_file {
            return Err(Stop::Absent);
        }
        let moment = self.moment();
        // What is cached may be read from now on.
        self.reads(inode);
        let opened = self.mount.open_file(&ROOT, inode, READ_AND_WRITE).await;
        self.opened(inode, Access::READ.and(Access::WRITE), &opened)?;
        let opened = opened.map_err(|_| Stop::Absent)?;
        let open = self.keep_open(inode, opened.handle);
        let runs = self.pages().opened(inode, opened.keeps_bytes);
        for (offset, bytes) in runs {
            self.say(|| format!("keeps {} cached bytes at {offset} of {inode:?}", bytes.len()));
            self.judge_read(inode, moment, (offset, bytes.len() as u64), &bytes)?;
        }
        Ok(open)
    }

    pub(super) fn pages(&self) -> MutexGuard<'_, Pages> {
        self.pages.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) async fn act_on_file(&self, action: &Action) -> Result<(), Stop> {
        match action {
            Action::OpenFile { file } => {
                let inode = self.find(file).await?;
                // A program that opens it again closes the other one at last.
                let before = self.open_of(inode);
                self.open_anew(inode).await?;
                match before {
                    Some(before) => self.close(inode, before).await,
                    None => Ok(()),
                }
            }
            Action::Put { file, offset, length } => {
                let inode = self.find(file).await?;
                self.write_all(inode, *offset, *length, false).await
            }
            Action::Append { file, length } => {
                let inode = self.find(file).await?;
                self.opened_file(inode).await?;
                let size = self.getattr(inode).await?;
                self.write_all(inode, size, *length, true).await
            }
            Action::Get { file, offset, length } => {
                let inode = self.find(file).await?;
                let open = self.opened_file(inode).await?;
                self.get(inode, open, *offset, u64::from(*length), false).await
            }
            Action::Follow { file } => self.follow(self.find(file).await?).await,
            Action::Fsync { file } | Action::Flush { file } => {
                let inode = self.find(file).await?;
                let open = self.open_of(inode).ok_or(Stop::Absent)?;
                self.keep(inode, open, matches!(action, Action::Flush { .. })).await
            }
            Action::CloseFile { file } => {
                let inode = self.find(file).await?;
                let open = self.take_open(inode).ok_or(Stop::Absent)?;
                self.close(inode, open).await
            }
            Action::Cut { file, size } => {
                let inode = self.find(file).await?;
                self.opened_file(inode).await?;
                let change = AttrChange { size: Some(*size), by_handle: true, ..AttrChange::default() };
                self.setattr(inode, change).await
            }
            Action::Punch { file, offset, length } => {
                let inode = self.find(file).await?;
                self.punch(inode, *offset, *length).await
            }
            Action::Copy { source, from, file, offset, length } => {
                let (source, inode) = (self.find(source).await?, self.find(file).await?);
                self.copy((source, *from), (inode, *offset), *length).await
            }
            Action::Reserve { file, offset, length } => {
                let inode = self.find(file).await?;
                self.reserve(inode, *offset, *length).await
            }
            Action::Seek { file, offset, hole } => {
                let inode = self.find(file).await?;
                self.seek(inode, *offset, *hole).await
            }
            _ => Ok(()),
        }
    }

    fn doubt(&self, inode: InodeId) -> UnderWay<'_> {
        UnderWay { mounts: &self.mounts, op: None, file: Some(inode) }
    }

    /// A file that failed is closed; what is done with it next opens it again.
    pub(super) fn failed(&self, inode: InodeId, verb: &str, error: &FsError) -> Stop {
        self.say(|| format!("{verb} of {inode:?}: {error}"));
        match error {
            FsError::BadHandle | FsError::TooManyHandles | FsError::Unsupported | FsError::TooLarge => {
                self.surprise(&(verb, inode), error)
            }
            // Without faults, no call times out and no data are dropped.
            _ if self.mounts.calm => self.surprise(&(verb, inode), error),
            _ => Stop::Absent,
        }
    }

    async fn give_up(&self, inode: InodeId) {
        // What the kernel has of a write that failed it drops.
        self.pages().forget(inode);
        if let Some(open) = self.take_open(inode) {
            let _ = self.mount.release(open.handle).await;
        }
    }

    async fn write_all(&self, inode: InodeId, offset: u64, length: u32, append: bool) -> Result<(), Stop> {
        let mut done = 0;
        while done < length {
            let most = if append { self.append_bytes_max } else { self.write_bytes_max };
            let piece = (length - done).min(most);
            self.write(inode, offset + u64::from(done), piece, append).await?;
            done += piece;
        }
        Ok(())
    }

    async fn write(&self, inode: InodeId, offset: u64, length: u32, append: bool) -> Result<(), Stop> {
        let open = self.opened_file(inode).await?;
        let (record, begun) = (&self.mounts.watch.record, self.moment().0);
        let change = match append {
            true => Change::Append { base: offset, length: u64::from(length) },
            false => Change::Write { offset, length: u64::from(length) },
        };
        let stamp = record.ledger(|ledger| ledger.begin(inode, self.number, open.number, change, begun));
        let bytes = bytes_of(stamp, offset, length as usize);
        self.say(|| format!("change {stamp} writes {length} bytes at {offset} of {inode:?}"));
        let under_way = self.doubt(inode);
        let before = self.env.clock().wall();
        let shared = self.mounts.is_shared(inode, self.number);
        let mode = WriteMode { append, ..WriteMode::default() };
        let written = self.mount.write(open.handle, offset, &bytes, mode).await;
        let after = self.env.clock().wall();
        if let Err(error) = &written {
            self.give_up(inode).await;
            return Err(self.failed(inode, "write", error));
        }
        under_way.over();
        record.judged();
        let now = self.moment().0;
        let place = written.unwrap_or(offset);
        record.ledger(|ledger| {
            ledger.placed(inode, stamp, place);
            ledger.taken(inode, stamp, now);
        });
        self.pages().write(inode, place, &bytes);
        self.mounts.model(|model| model.wrote(self.number, inode, offset, &bytes, (before, after)));
        if place != offset {
            // Somebody else may have appended since the size was looked at, and nobody heard how that went.
            self.mounts.model(|model| model.bytes_in_doubt(inode));
        }
        if self.mounts.calm || shared && self.mounts.is_shared(inode, self.number) {
            let begun = self.moment().0;
            self.kept(inode, open, begun, "a write to a shared file");
        }
        Ok(())
    }

    pub(super) fn cut_begins(&self, inode: InodeId, size: u64) -> Stamp {
        self.resize_begins(inode, Change::Cut { size })
    }

    fn resize_begins(&self, inode: InodeId, change: Change) -> Stamp {
        let (record, begun) = (&self.mounts.watch.record, self.moment().0);
        let number = self.open_of(inode).map_or_else(|| record.handle(), |open| open.number);
        record.ledger(|ledger| ledger.begin(inode, self.number, number, change, begun))
    }

    pub(super) fn cut_is_over(&self, inode: InodeId, stamp: Stamp) {
        let now = self.moment().0;
        self.mounts.watch.record.ledger(|ledger| ledger.cut(inode, stamp, now));
        self.pages().forget(inode);
    }

    async fn punch(&self, inode: InodeId, offset: u64, length: u64) -> Result<(), Stop> {
        let open = self.opened_file(inode).await?;
        let (record, begun) = (&self.mounts.watch.record, self.moment().0);
        let change = Change::Punch { offset, length };
        let stamp = record.ledger(|ledger| ledger.begin(inode, self.number, open.number, change, begun));
        let under_way = self.doubt(inode);
        if let Err(error) = self.mount.reserve(&ROOT, open.handle, offset, length, Reserve::Punch).await {
            self.give_up(inode).await;
            return Err(self.failed(inode, "punch", &error));
        }
        under_way.over();
        let now = self.moment().0;
        record.ledger(|ledger| {
            ledger.kept(inode, open.number, begun, now);
            ledger.cut(inode, stamp, now);
        });
        self.pages().forget(inode);
        self.say(|| format!("change {stamp} punches {length} bytes at {offset} of {inode:?}"));
        self.mounts.model(|model| model.punched(self.number, inode, offset, length));
        Ok(())
    }

    async fn copy(
        &self,
        (source, from): (InodeId, u64),
        (inode, offset): (InodeId, u64),
        length: u64,
    ) -> Result<(), Stop> {
        if source == inode && from.abs_diff(offset) < length {
            // Two names of one file: the kernel refuses that by itself.
            return Err(Stop::Absent);
        }
        let (read, open) = (self.opened_file(source).await?, self.opened_file(inode).await?);
        let (record, begun) = (&self.mounts.watch.record, self.moment().0);
        // As a read, it has what was committed before it began, whenever the source was opened.
        let origin = Origin { file: source, offset: from, opened: begun };
        let change = Change::Copy { offset, length, origin };
        let stamp = record.ledger(|ledger| ledger.begin(inode, self.number, open.number, change, begun));
        let under_way = self.doubt(inode);
        let (source_at, target_at) = ((read.handle, from), (open.handle, offset));
        self.reads(source);
        let copied = match self.mount.copy_range(&ROOT, source_at, target_at, length).await {
            Ok(copied) => copied,
            // A program reads and writes the bytes then, as other steps do.
            Err(FsError::Refused(Refusal::Unsupported)) => {
                under_way.over();
                return Ok(());
            }
            Err(error) => {
                self.give_up(inode).await;
                return Err(self.failed(inode, "copy", &error));
            }
        };
        under_way.over();
        let now = self.moment().0;
        record.ledger(|ledger| ledger.copied(inode, stamp, copied, now));
        self.pages().forget(inode);
        self.say(|| format!("change {stamp} copies {copied} bytes at {from} of {source:?} to {inode:?}"));
        let (range, place) = ((source, from, length), (inode, offset));
        let verdict = self.mounts.model(|model| model.copied(self.number, range, place, copied));
        self.hold(&("copy", range, place, copied), verdict)
    }

    async fn reserve(&self, inode: InodeId, offset: u64, length: u64) -> Result<(), Stop> {
        let open = self.opened_file(inode).await?;
        let end = offset + length;
        let before = self.getattr(inode).await?;
        // Another mount may cut it meanwhile.
        let grows = before < end || self.mounts.together.is_none();
        let stamp = grows.then(|| self.resize_begins(inode, Change::Lengthen { size: end }));
        let under_way = self.doubt(inode);
        if let Err(error) = self.mount.reserve(&ROOT, open.handle, offset, length, Reserve::Grow).await {
            self.give_up(inode).await;
            return Err(self.failed(inode, "reserve", &error));
        }
        under_way.over();
        if let Some(stamp) = stamp.filter(|_| before >= end && !self.mounts.calm) {
            // Buffered writes may have made the file this long. Then the size becomes durable with them.
            let now = self.moment().0;
            self.mounts.watch.record.ledger(|ledger| ledger.taken(inode, stamp, now));
            self.pages().forget(inode);
        } else if let Some(stamp) = stamp {
            self.cut_is_over(inode, stamp);
            self.mounts.model(|model| model.grown(self.number, inode, end));
        }
        Ok(())
    }

    fn kept(&self, inode: InodeId, open: Open, begun: Moment, verb: &str) {
        let now = self.moment().0;
        self.mounts.watch.record.ledger(|ledger| ledger.kept(inode, open.number, begun, now));
        self.mounts.model(|model| model.settled(self.number, inode));
        self.say(|| format!("{verb} of {inode:?} is acknowledged"));
        if let Err(expected) = self.mounts.watch.record.ledger(|contents| contents.check_appends(inode)) {
            // The violation is recorded, and ends the run.
            let _ = self.hold(&(verb, inode), Some(Err(Expected::Shown(expected))));
        }
    }

    async fn keep(&self, inode: InodeId, open: Open, as_close: bool) -> Result<(), Stop> {
        let begun = self.moment().0;
        let (verb, result) = match as_close {
            true => ("flush", self.mount.flush(open.handle).await),
            false => ("fsync", self.mount.fsync(open.handle).await),
        };
        if let Err(error) = &result {
            drop(self.doubt(inode));
            self.give_up(inode).await;
            return Err(self.failed(inode, verb, error));
        }
        self.kept(inode, open, begun, verb);
        Ok(())
    }

    /// As close(2) is told of: what fails is said, and it is closed all the same.
    async fn close(&self, inode: InodeId, open: Open) -> Result<(), Stop> {
        let begun = self.moment().0;
        let under_way = self.doubt(inode);
        let flushed = self.mount.flush(open.handle).await;
        let released = self.mount.release(open.handle).await;
        if let Err(error) = flushed.and(released) {
            return Err(self.failed(inode, "close", &error));
        }
        under_way.over();
        self.kept(inode, open, begun, "close");
        Ok(())
    }

    pub(super) async fn close_all(&self) {
        self.end_listings();
        self.stop_following().await;
        let open = std::mem::take(&mut *self.open.lock().unwrap_or_else(PoisonError::into_inner));
        for (inode, open) in open {
            // How that went is with the model.
            let _ = self.close(inode, open).await;
        }
    }

    async fn get(
        &self,
        inode: InodeId,
        open: Open,
        offset: u64,
        wanted: u64,
        last: bool,
    ) -> Result<(), Stop> {
        // It shows what was committed before it began, whenever the file was opened.
        let start = self.moment();
        self.reads(inode);
        let result = self.mount.read(open.handle, offset, wanted as usize).await;
        let bytes = match result {
            Ok(bytes) => bytes,
            Err(error) => {
                let stop = self.failed(inode, "read", &error);
                // Whoever removed it may have done so.
                if last || matches!(error, FsError::Io { .. }) {
                    self.unreadable(inode, &error, last);
                }
                return Err(stop);
            }
        };
        self.say(|| format!("reads {} bytes at {offset} of {inode:?}", bytes.len()));
        self.pages().read(inode, offset, &bytes);
        self.judge_bytes(inode, start, (offset, wanted), &bytes, last)
    }

    pub(super) fn judge_read(
        &self,
        inode: InodeId,
        start: (Moment, Turn),
        range: (u64, u64),
        bytes: &[u8],
    ) -> Result<(), Stop> {
        self.judge_bytes(inode, start, range, bytes, false)
    }

    /// The bytes must show everything that was committed before the read began.
    fn judge_bytes(
        &self,
        inode: InodeId,
        (began, turn): (Moment, Turn),
        (offset, wanted): (u64, u64),
        bytes: &[u8],
        last: bool,
    ) -> Result<(), Stop> {
        let (record, ended) = (&self.mounts.watch.record, self.moment().0);
        let (at, client, opened) = (record.now(), self.number, began);
        let read = Read { file: inode, client, opened, began, ended, offset, wanted, bytes };
        record.judge(|judge| ((), judge.read(at, client, &read, last)));
        let verdict =
            self.mounts.model(|model| model.read(self.number, inode, turn, (offset, wanted), bytes));
        self.hold(&("read", inode, offset, wanted), verdict)
    }

    pub(super) fn unreadable(&self, inode: InodeId, error: &FsError, last: bool) {
        let (record, client, what) = (&self.mounts.watch.record, self.number, error.to_string());
        let promised = record.ledger(|ledger| ledger.is_promised(inode));
        let lost = matches!(error, FsError::Io { .. });
        let sight = Sight::Unreadable { client, file: inode, what: &what, promised, lost, last };
        let at = record.now();
        record.judge(|judge| ((), judge.tell(at, sight)));
    }

    async fn seek(&self, inode: InodeId, offset: u64, hole: bool) -> Result<(), Stop> {
        let open = self.opened_file(inode).await?;
        let begun = self.moment().0;
        let what = if hole { Seek::Hole } else { Seek::Data };
        let found = match self.mount.seek(open.handle, offset, what).await {
            Ok(found) => found,
            Err(error) => {
                drop(self.doubt(inode));
                self.give_up(inode).await;
                return Err(self.failed(inode, "seek", &error));
            }
        };
        self.kept(inode, open, begun, "seek");
        self.say(|| format!("{what:?} of {inode:?} from {offset}: {found:?}"));
        let verdict = self.mounts.model(|model| model.sought(self.number, inode, offset, hole, found));
        self.hold(&("seek", inode, offset, what, found), verdict)
    }

    /// All of every file that still is one. False if the cluster did not say.
    pub(super) async fn look_into_all(&self) -> bool {
        let record = &self.mounts.watch.record;
        let files: Vec<InodeId> = record.ledger(|ledger| ledger.files().collect());
        for inode in files {
            match self.mount.getattr(&ROOT, inode).await {
                Ok(_) => {}
                Err(error) if is_silent(&error) => return false,
                Err(_) => continue,
            }
            let Ok(size) = self.getattr(inode).await else { continue };
            let wanted = record.ledger(|ledger| ledger.length_max(inode)).max(size + 1);
            let Ok(open) = self.open_anew(inode).await else { continue };
            let _ = self.get(inode, open, 0, wanted, true).await;
            self.give_up(inode).await;
        }
        true
    }
}
