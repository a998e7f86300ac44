//! What a mount knows of one open file: what is dirty, what is being written back and in which order, what
//! failed, how long the file is. Pure; the drivers beside it carry it out.
//!
//! ```text
//!   write -> open write set -> set 7 (waits for an upload)
//!                              set 6 \
//!                              set 5  > uploaded side by side, committed in this order
//!                              set 4 /
//!            a read shows the committed bytes, over them sets 4 to 7, over them the open set
//! ```
//!
//! The open set is sealed before it could exceed what one commit may hold. A set holds everything that was
//! written after the set before it, so nobody ever sees a later write without the earlier ones.

use super::dirty::{Dirty, Run};
use super::error::FileError;
use super::map::Maps;
use super::service::{Delegation, Size};
use super::shared::Piece;
use bytes::Bytes;
use futures::channel::oneshot;
use mooseng_core::extent::{COMMIT_EXTENTS_MAX, COMMIT_SLICES_MAX};
use mooseng_core::namespace::CommitTerms;
use mooseng_core::time::WallTime;
use mooseng_core::{plant, probe};
use std::collections::VecDeque;
use std::sync::{Arc, Mutex, PoisonError};

/// Sealed sets of one file that wait at most: many tiny writes make sets of few bytes.
const SETS_MAX: usize = 256;

/// What one commit may hold.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct CommitLimits {
    pub extents_max: usize,
    pub slices_max: usize,
}

impl Default for CommitLimits {
    fn default() -> Self {
        Self { extents_max: COMMIT_EXTENTS_MAX, slices_max: COMMIT_SLICES_MAX }
    }
}

impl CommitLimits {
    /// Do so many runs and bytes fit? Each run is an extent, and one more wherever a slice ends within a run.
    fn hold(&self, runs: usize, bytes: usize, slice_bytes_max: usize) -> bool {
        let slices = bytes.div_ceil(slice_bytes_max);
        slices <= self.slices_max && runs + slices.saturating_sub(1) <= self.extents_max
    }
}

/// What takes its turn among the changes of one file: a sealed write set, or a truncation.
#[derive(Debug)]
struct Change {
    number: u64,
    /// Of a write set.
    runs: Vec<Run>,
    bytes: usize,
    clear_set_id: bool,
    /// Of a set that was written while the file was delegated, by calls that did not wait for its commit.
    delegation: Option<Delegation>,
    /// It begins with the rest of a write whose first part is in the set before.
    continues: bool,
    uploading: bool,
    /// Its writers got this error while an earlier set waited for space, so it must not be committed.
    refused: Option<FileError>,
    /// Of a truncation: the new size. Of a lengthening and a copy, which cut nothing off: `u64::MAX`.
    cut: Option<u64>,
    /// Of an append, whose bytes belong wherever the file ends when they are committed.
    append: Option<Append>,
}

impl Change {
    /// Is it a write set whose writes return only when it is committed?
    fn is_write_through(&self) -> bool {
        self.cut.is_none() && self.delegation.is_none()
    }
}

/// Who waits for the outcome of an append.
type Report = oneshot::Sender<Result<Size, FileError>>;

#[derive(Debug)]
struct Append {
    /// `None`: the append was refused before its turn, and its caller has the error.
    report: Option<Report>,
    /// How many failures there were when it was queued.
    errors: u64,
}

/// The size that was committed last, as far as this mount knows, and the version that said so; also when
/// the file is closed.
#[derive(Clone, Debug, Default)]
pub(super) struct Known(Arc<Mutex<Size>>);

impl Known {
    fn new(size: Size) -> Self {
        Self(Arc::new(Mutex::new(size)))
    }

    pub(super) fn size(&self) -> Size {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn set(&self, size: Size) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = size;
    }
}

#[derive(Debug, Default)]
pub(super) struct State {
    open: Dirty,
    /// The delegation under which the open set is written.
    open_delegation: Option<Delegation>,
    /// An unprivileged process wrote some of the open set.
    open_clears_set_id: bool,
    /// It begins in the midst of a write.
    open_continues: bool,
    changes: VecDeque<Change>,
    change_next: u64,
    /// Somebody waits for the changes before this one.
    awaited: u64,
    known: Known,
    /// The version of the file over which unwritten data were written.
    base: u64,
    /// When the newest write was taken in.
    pub(super) written: WallTime,
    /// Grows whenever known maps, and what was read by them, become invalid.
    pub(super) generation: u64,
    /// How often the file was truncated, here or elsewhere, as far as is known here.
    pub(super) cuts: u64,
    pub(super) maps: Maps,
    errors: u64,
    /// How many of the errors an fsync has reported.
    errors_reported: u64,
    error_last: Option<FileError>,
    /// The last write-through set that found no space. Only the writes that wait for it fail.
    pub(super) refused_last: Option<u64>,
    /// The change that failed last.
    failed_last: Option<u64>,
    /// Where the data begin that were discarded because a truncation behind them removes them.
    discarded_from: Option<u64>,
    /// Why write-back waits for free space, while it does.
    no_space: Option<FileError>,
    waiting: Vec<oneshot::Sender<()>>,
}

impl State {
    pub(super) fn new(size: Size) -> Self {
        Self { known: Known::new(size), ..Self::default() }
    }

    /// The known size, which outlives this.
    pub(super) fn known(&self) -> Known {
        self.known.clone()
    }

    /// How long the file is to programs on this mount.
    pub(super) fn size(&self) -> u64 {
        self.known.size().bytes.max(self.unwritten_end())
    }

    /// The same by an answer of the metadata service that is not taken in: others may have truncated the file.
    pub(super) fn size_told(&self, told: Size) -> u64 {
        let known = self.known.size();
        let committed = if told.version >= known.version { told } else { known };
        let bytes = plant!("open-learns-what-is-shown-here", committed.bytes, told.bytes.max(known.bytes));
        bytes.max(self.unwritten_end())
    }

    /// When it was last written to, if not all of that is committed.
    pub(super) fn unwritten_since(&self) -> Option<WallTime> {
        (self.unwritten_bytes() > 0).then_some(self.written)
    }

    fn unwritten_end(&self) -> u64 {
        let sealed = self.sealed().filter_map(<[Run]>::last).map(Run::end).max();
        let open = if self.is_open_set_lost() { 0 } else { self.open.end() };
        open.max(sealed.unwrap_or(0))
    }

    /// The metadata service said how long the file is.
    pub(super) fn learn(&mut self, size: Size) {
        let known = self.known.size();
        if size.version < known.version {
            return;
        }
        if size.version > known.version {
            plant!("open-keeps-old-map", self.void(), ());
        }
        let bytes = plant!("length-never-shrinks", size.bytes, size.bytes.max(known.bytes));
        self.cuts += u64::from(bytes < known.bytes);
        self.known.set(Size { bytes, ..size });
    }

    /// What was known of the file's map is no longer true.
    pub(super) fn void(&mut self) {
        self.generation += 1;
        self.maps.forget();
    }

    /// Would the open set still fit one commit with another write of so many bytes?
    pub(super) fn has_room(&self, bytes: usize, limits: &CommitLimits, slice_bytes_max: usize) -> bool {
        let fits = limits.hold(self.open.runs() + 1, self.open.bytes() + bytes, slice_bytes_max);
        plant!("set-larger-than-a-commit", self.open.is_empty() || fits, true)
    }

    /// Does the open set fill a commit, so that nothing is won by waiting for more?
    pub(super) fn is_set_full(&self, limits: &CommitLimits) -> bool {
        self.open.runs() >= limits.extents_max
    }

    pub(super) fn has_too_many_sets(&self) -> bool {
        self.changes.len() >= SETS_MAX
    }

    /// Is the open set of another delegation than a write that is made now?
    pub(super) fn differs(&self, delegation: Option<Delegation>) -> bool {
        !self.open.is_empty() && self.open_delegation != delegation
    }

    /// Takes a write into the open set. Returns by how many bytes that grew.
    pub(super) fn write(&mut self, piece: Piece<'_>, delegation: Option<Delegation>) -> usize {
        self.set_base();
        let before = self.open.bytes();
        if before == 0 {
            self.open_delegation = delegation;
        }
        self.open_continues |= before == 0 && piece.continues;
        self.open.write(piece.offset, piece.bytes);
        self.open_clears_set_id |= piece.clear_set_id;
        self.open.bytes() - before
    }

    /// Does the commit of what is unwritten clear the set-user-id and set-group-id bits?
    pub(super) fn clears_set_id(&self) -> bool {
        self.open_clears_set_id || self.changes.iter().any(|change| change.clear_set_id)
    }

    /// Under which terms the first set is committed. Nobody waits any more for what was written while the file was
    /// delegated: if the delegation has ended since, another client may have changed the file, and what that client
    /// wrote stays. Other writes are still under way, so they may come after those of others.
    ///
    /// Only the metadata service knows whether a delegation has ended: it has not while its lease is being recalled. Then
    /// another version of the file means nothing, as this mount may have renamed it.
    pub(super) fn terms(&self, now: Option<Delegation>) -> CommitTerms {
        let first = self.changes.front();
        let delegation = first.and_then(|change| change.delegation);
        let ended = delegation != now;
        let (delegated_since, in_doubt) = match delegation {
            Some(Delegation::Leased(index)) => {
                (plant!("recalled-delegation-not-named", index, if ended { 0 } else { index }), true)
            }
            Some(Delegation::CloseToOpen(_)) => (0, ended),
            None => (0, false),
        };
        CommitTerms {
            version: in_doubt.then_some(self.base),
            delegated_since,
            append: self.first_appends(),
            clear_set_id: first.is_some_and(|change| change.clear_set_id),
        }
    }

    /// Another change of this mount was answered with this. That is no reason to give up unwritten data, unless another
    /// client may have changed the file before.
    pub(super) fn changed_here(&mut self, size: Size, now: Option<Delegation>) {
        if self.base + 1 == size.version || self.is_still_delegated(now) {
            self.base = self.base.max(size.version);
        }
        self.learn(size);
    }

    /// The first set was committed before its session was lost, and the file is so long now. Other clients may have changed
    /// the file since: what was written here while it was delegated lies over what that commit made, not over theirs.
    pub(super) fn found(&mut self, size: Size) -> Size {
        self.learn(size);
        let is_delegated = self.changes.front().is_some_and(|change| change.delegation.is_some());
        let version = if is_delegated { size.version.min(self.base + 1) } else { size.version };
        Size { version, ..size }
    }

    /// Is the file delegated as it was when everything was written that is not committed yet? Then no other client has
    /// changed it since.
    fn is_still_delegated(&self, now: Option<Delegation>) -> bool {
        let sets = self.changes.iter().filter(|change| change.cut.is_none()).map(|change| change.delegation);
        let open = (!self.open.is_empty()).then_some(self.open_delegation);
        matches!(now, Some(Delegation::Leased(_))) && sets.chain(open).all(|written| written == now)
    }

    pub(super) fn dirty_bytes(&self) -> usize {
        self.open.bytes()
    }

    /// Bytes that are not committed yet.
    pub(super) fn unwritten_bytes(&self) -> usize {
        self.open.bytes() + self.changes.iter().map(|change| change.bytes).sum::<usize>()
    }

    /// Sets that are being uploaded or wait for their commit.
    pub(super) fn uploads(&self) -> usize {
        self.changes.iter().filter(|change| change.uploading).count()
    }

    /// What lies over the committed bytes in a range, the oldest first.
    pub(super) fn over(&self, from: u64, to: u64) -> Vec<Run> {
        let sealed = self.sealed().flatten();
        let mut runs: Vec<Run> = sealed.filter_map(|run| run.clipped(from, to)).collect();
        if !self.is_open_set_lost() {
            runs.extend(self.open.look(from, to));
        }
        runs
    }

    /// Seals the open set: later writes go into the next one. Returns its number and bytes.
    pub(super) fn seal(&mut self) -> Option<(u64, usize)> {
        if self.open.is_empty() {
            return None;
        }
        let runs = self.open.take();
        Some(self.queue(runs, None))
    }

    /// Queues a truncation behind everything that was written before.
    pub(super) fn queue_cut(&mut self, size: u64) -> u64 {
        assert!(self.open.is_empty() || plant!("cut-leaves-what-is-dirty", false, true), "sealed before");
        self.cuts += 1;
        self.queue(Vec::new(), Some(size)).0
    }

    /// Queues a lengthening, or a copy to this file, behind everything that was written before.
    pub(super) fn queue_lengthening(&mut self) -> u64 {
        assert!(self.open.is_empty(), "sealed before");
        self.queue(Vec::new(), Some(u64::MAX)).0
    }

    fn queue(&mut self, runs: Vec<Run>, cut: Option<u64>) -> (u64, usize) {
        let number = self.change_next;
        self.change_next += 1;
        let bytes = runs.iter().map(|run| run.bytes.len()).sum();
        let of_set = cut.is_none();
        self.changes.push_back(Change {
            number,
            runs,
            bytes,
            clear_set_id: of_set && std::mem::take(&mut self.open_clears_set_id),
            delegation: if of_set { self.open_delegation.take() } else { None },
            continues: of_set && std::mem::take(&mut self.open_continues),
            uploading: false,
            refused: None,
            cut,
            append: None,
        });
        (number, bytes)
    }

    /// Queues bytes that belong behind the end of the file, behind everything that was written before.
    pub(super) fn queue_append(&mut self, piece: Piece<'_>, report: Report) {
        assert!(self.open.is_empty(), "sealed before");
        self.set_base();
        self.open_clears_set_id |= piece.clear_set_id;
        self.queue(vec![Run { offset: 0, bytes: Bytes::copy_from_slice(piece.bytes) }], None);
        if let Some(change) = self.changes.back_mut() {
            change.append = Some(Append { report: Some(report), errors: self.errors });
        }
    }

    pub(super) fn has_queued_append(&self) -> bool {
        self.changes.iter().any(|change| change.append.is_some())
    }

    /// Is the first change an append?
    pub(super) fn first_appends(&self) -> bool {
        self.changes.front().is_some_and(|change| change.append.is_some())
    }

    /// The runs of write sets that will be committed, and whose places in the file are known.
    fn sealed(&self) -> impl Iterator<Item = &[Run]> {
        let there = self.changes.iter().skip(plant!("reads-show-rest-of-failed-write", self.sets_lost(), 0));
        there.filter(|change| change.append.is_none()).map(|change| &change.runs[..])
    }

    /// How many sets at the beginning of the queue go on with a write whose first part failed. None of them will be
    /// committed: see [`Self::reason_to_drop`].
    fn sets_lost(&self) -> usize {
        let next = self.changes.front().map_or(self.change_next, |first| first.number);
        let failed = self.failed_last.is_some_and(|failed| failed + 1 == next);
        self.changes.iter().take_while(|change| failed && change.continues).count()
    }

    fn is_open_set_lost(&self) -> bool {
        let failed = self.failed_last.is_some_and(|failed| failed + 1 == self.change_next);
        let lost = if self.changes.is_empty() { failed } else { self.sets_lost() == self.changes.len() };
        plant!("reads-show-rest-of-failed-write", self.open_continues && lost, false)
    }

    fn set_base(&mut self) {
        if self.unwritten_bytes() == 0 {
            self.base = self.known.size().version;
        }
    }

    /// The next set to upload, if fewer than so many are being uploaded.
    pub(super) fn next_upload(&mut self, uploads_max: usize) -> Option<(u64, Vec<Run>)> {
        if self.uploads() >= uploads_max {
            return None;
        }
        let next = self.changes.iter_mut().find(|change| !change.uploading && change.cut.is_none())?;
        next.uploading = true;
        Some((next.number, next.runs.clone()))
    }

    /// Somebody waits for everything that is sealed.
    pub(super) fn await_sealed(&mut self) {
        self.awaited = self.change_next;
    }

    /// A caller waits for the open set, too. Returns the number that it will have.
    pub(super) fn await_open(&mut self) -> u64 {
        self.awaited = self.change_next + 1;
        self.change_next
    }

    /// Does somebody wait for this set, and has it at most so many bytes? Not an append: if the session is lost, its
    /// place in the file is not known, so it has to be found by its slice.
    pub(super) fn is_awaited(&self, number: u64, bytes_max: usize) -> bool {
        let set = self.changes.iter().find(|change| change.number == number);
        number < self.awaited && set.is_some_and(|set| set.append.is_none() && set.bytes <= bytes_max)
    }

    /// Why a set whose turn it is must not be committed. No write is committed without its first part, which may be in
    /// the set before. No append is committed if something before it has failed: its caller gets that error, and its
    /// bytes would be where the lost ones belong.
    pub(super) fn reason_to_drop(&self, number: u64) -> Option<FileError> {
        let first = self.changes.front().filter(|first| first.number == number)?;
        if first.refused.is_some() {
            return first.refused.clone();
        }
        if let Some(append) = &first.append {
            return self.error_since(append.errors).err();
        }
        let first = Some(first).filter(|first| first.continues)?;
        let failed = self.failed_last.is_some_and(|failed| failed + 1 == first.number);
        self.error_last.clone().filter(|_| failed)
    }

    pub(super) fn is_write_through(&self, number: u64) -> bool {
        self.changes.iter().any(|change| change.number == number && change.is_write_through())
    }

    /// Do unwritten data begin below this offset?
    pub(super) fn has_unwritten_below(&self, offset: u64) -> bool {
        let sealed = self.sealed().filter_map(<[Run]>::first).map(|run| run.offset);
        sealed.chain(self.open.start()).any(|start| start < offset)
    }

    /// Is it this one's turn to be committed?
    pub(super) fn is_first(&self, number: u64) -> bool {
        self.changes.front().is_some_and(|first| first.number == number)
    }

    /// Has everything before this one been committed, or failed?
    pub(super) fn is_over(&self, number: u64) -> bool {
        self.changes.front().is_none_or(|first| first.number >= number)
    }

    /// The last sealed set that was written while the file was delegated.
    pub(super) fn delegated_last(&self) -> Option<u64> {
        self.changes.iter().rfind(|change| change.delegation.is_some()).map(|change| change.number)
    }

    /// The number that the next change will have.
    pub(super) fn number_next(&self) -> u64 {
        self.change_next
    }

    /// Discards a set if a truncation that waits behind it removes all of it. Returns whether it did.
    pub(super) fn discard_cut_off(&mut self, number: u64) -> bool {
        let set = self.changes.iter().find(|change| change.number == number);
        let Some(start) = set.and_then(|set| set.runs.first()).map(|run| run.offset) else { return false };
        let later = self.changes.iter().filter(|change| change.number > number);
        let cut_off = later.filter_map(|change| change.cut).any(|size| size <= start);
        if cut_off {
            self.discarded_from = Some(self.discarded_from.map_or(start, |from| from.min(start)));
        }
        cut_off
    }

    /// The outcome of a truncation. Only its caller gets the error, unless written data were discarded for it.
    fn truncated(
        &mut self,
        size: u64,
        outcome: Result<Option<Size>, FileError>,
    ) -> Result<Option<Size>, FileError> {
        let discarded = self.discarded_from.take_if(|from| size <= *from).is_some();
        if plant!("failed-truncate-drops-tail", discarded, false) { outcome } else { outcome.or(Ok(None)) }
    }

    /// The first change is committed, or has failed for good. `Ok(None)`: nothing was changed.
    pub(super) fn finished(&mut self, number: u64, mut outcome: Result<Option<Size>, FileError>) {
        let first = self.changes.pop_front();
        assert_eq!(first.as_ref().map(|first| first.number), Some(number), "changes end in their order");
        let is_write_through = first.as_ref().is_some_and(Change::is_write_through);
        let (cut, append) = first.map_or((None, None), |first| (first.cut, first.append));
        if let Some(size) = cut {
            outcome = self.truncated(size, outcome);
        }
        if let Some(Append { report, .. }) = append {
            let appended = outcome.clone().map(|size| size.unwrap_or(self.known.size()));
            // Only the call that appended gets the error, unless it was interrupted.
            if report.is_none_or(|report| report.send(appended).is_ok()) && outcome.is_err() {
                outcome = Ok(None);
            }
        }
        match outcome {
            Ok(Some(size)) => {
                self.base = self.base.max(size.version);
                self.learn(size);
            }
            Ok(None) => {}
            Err(error @ FileError::NoSpace { .. }) if is_write_through => {
                self.refused_last = Some(number);
                (self.failed_last, self.error_last) = (Some(number), Some(error));
            }
            Err(error) => {
                self.failed_last = Some(number);
                plant!("fsync-forgets-failed-flush", self.failed(error), drop(error));
            }
        }
        self.no_space = None;
        // Between here and there the map has changed, whatever the answer said.
        self.void();
        self.wake();
    }

    fn failed(&mut self, error: FileError) {
        probe!("write-back failed");
        self.errors += 1;
        self.error_last = Some(error);
    }

    /// How many failures there were: a handle that is opened now does not report them.
    pub(super) fn errors(&self) -> u64 {
        self.errors
    }

    /// What failed since `seen`, if anything did.
    pub(super) fn error_since(&self, seen: u64) -> Result<(), FileError> {
        match &self.error_last {
            Some(error) if self.errors > seen => Err(error.clone()),
            _ => Ok(()),
        }
    }

    /// Returns a failure that no fsync has reported yet, once.
    pub(super) fn report_error(&mut self) -> Result<(), FileError> {
        let reported = std::mem::replace(&mut self.errors_reported, self.errors);
        self.error_since(reported)
    }

    /// This set waits until there is free space. Writers are refused meanwhile; what was accepted stays.
    pub(super) fn wait_for_space(&mut self, number: u64, why: FileError) {
        probe!("write-back waits for free space");
        for change in self.changes.iter_mut().filter(|change| change.is_write_through()) {
            change.refused = Some(why.clone());
            // An append before this set does not wait for it, and its commit may be in flight.
            if change.number > number
                && let Some(report) = change.append.as_mut().and_then(|append| append.report.take())
            {
                let _ = report.send(Err(why.clone()));
            }
        }
        self.no_space = Some(why);
        self.wake();
    }

    pub(super) fn has_space(&self) -> Result<(), FileError> {
        self.no_space.clone().map_or(Ok(()), Err)
    }

    /// Something changed that a task may wait for.
    pub(super) fn wake(&mut self) {
        for waiting in self.waiting.drain(..) {
            let _ = waiting.send(());
        }
    }

    pub(super) fn wait(&mut self) -> oneshot::Receiver<()> {
        let (wake, turn) = oneshot::channel();
        self.waiting.retain(|waiting| !waiting.is_canceled());
        self.waiting.push(wake);
        turn
    }
}

#[cfg(test)]
mod tests;
