//! A mount's state of one open file: dirty data, the write-back queue, errors and size. Pure; sibling modules
//! do the I/O.
//!
//! ```text
//!   write -> open write set -> set 7 (waits for an upload)
//!                              set 6 \
//!                              set 5  > uploaded concurrently, committed in this order
//!                              set 4 /
//!            a read shows the committed bytes, over them sets 4 to 7, over them the open set
//! ```
//!
//! The open set is sealed before it could exceed the commit limits. A set holds all writes since the previous
//! set, so no reader sees a later write without the earlier ones.

use super::dirty::{Dirty, Run};
use super::error::FileError;
use super::losses::Losses;
use super::map::MapCache;
use super::service::{Delegation, Size};
use super::shared::{WriteKind, WritePiece};
use crate::waiters::Waiters;
use bytes::Bytes;
use futures::channel::oneshot;
use mooseng_core::extent::{COMMIT_BYTES_MAX, COMMIT_EXTENTS_MAX, COMMIT_SLICES_MAX};
use mooseng_core::namespace::{CommitTerms, Refusal};
use mooseng_core::sync::Mutex;
use mooseng_core::time::WallTime;
use mooseng_core::{limit, plant, probe};
use std::collections::VecDeque;
use std::sync::Arc;

/// Max queued sets per file. A byte limit is not enough: tiny writes produce many small sets.
const SETS_MAX: usize = 256;

/// Size limits of one commit.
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
    /// Do this many runs and bytes fit? Each run is an extent, and one more wherever a slice ends within a run.
    fn allows(&self, runs: usize, bytes: usize, slice_bytes_max: usize) -> bool {
        let slices = bytes.div_ceil(slice_bytes_max);
        bytes <= COMMIT_BYTES_MAX
            && slices <= self.slices_max
            && runs + slices.saturating_sub(1) <= self.extents_max
    }
}

/// An entry in a file's queue of changes: a sealed write set, or a size change.
#[derive(Debug)]
struct QueuedChange {
    number: u64,
    /// [`Size::replacements`] when the set was written.
    replacements: u32,
    /// Empty unless this is a write set.
    runs: Vec<Run>,
    bytes: usize,
    clear_set_id: bool,
    keeps_data: bool,
    has_pages: bool,
    /// The delegation under which the set was written, if any.
    delegation: Option<Delegation>,
    /// It is a write set whose writes return only when it is committed. If they fail for space, it is dropped.
    is_write_through: bool,
    /// The set begins with the rest of a write whose previous piece is in this earlier set.
    continues: Option<u64>,
    /// The set will be dropped: it is refused, or that earlier set has failed or will be dropped.
    is_lost: bool,
    /// The mount has lost a lock that may have guarded it.
    is_fenced: bool,
    uploading: bool,
    /// Its writers got this error while an earlier set waited for space, so it must not be committed.
    refused: Option<FileError>,
    /// A truncation's new size. `u64::MAX` for a lengthening or a copy, which remove nothing.
    truncate_to: Option<u64>,
    /// Set for an append, whose offset is the end of the file as of its commit.
    append: Option<Append>,
}

/// The origin of the pages in a page cache. A mapped page is written back whole, so it depends on them.
#[derive(Clone, Copy, Debug)]
struct CachedPages {
    lease: Delegation,
    /// The newest version that is known to have no other client's change since the pages were loaded.
    version: u64,
}

/// Sends the outcome of an append to its caller.
type AppendSender = oneshot::Sender<Result<Size, FileError>>;

#[derive(Debug)]
struct Append {
    /// `None`: the append was refused before its turn, and its caller has the error.
    report: Option<AppendSender>,
    /// The file's count of losses when the append was queued.
    losses: u64,
}

/// The latest committed size and version known to this mount. Outlives the open file.
#[derive(Clone, Debug, Default)]
pub(super) struct CommittedSize(Arc<Mutex<Size>>);

impl CommittedSize {
    fn new(size: Size) -> Self {
        Self(Arc::new(Mutex::new(size)))
    }

    pub(super) fn size(&self) -> Size {
        *self.0.lock()
    }

    fn set(&self, size: Size) {
        *self.0.lock() = size;
    }
}

#[derive(Debug, Default)]
pub(super) struct FileState {
    open: Dirty,
    /// The delegation under which the open set is written.
    open_delegation: Option<Delegation>,
    open_is_write_through: bool,
    /// An unprivileged process wrote some of the open set.
    open_clears_set_id: bool,
    open_keeps_data: bool,
    open_has_pages: bool,
    open_replacements: u32,
    /// See [`QueuedChange::continues`].
    open_continues: Option<u64>,
    changes: VecDeque<QueuedChange>,
    change_next: u64,
    /// A caller waits for all changes with lower numbers.
    awaited: u64,
    /// A program has called `fsync`, so it will probably do that again.
    pub(super) was_synced: bool,
    committed: CommittedSize,
    /// The file version on which the uncommitted writes under a delegation are based.
    base_version: u64,
    pages: Option<CachedPages>,
    /// The time of the latest write.
    pub(super) written: WallTime,
    /// The mtime that a program has set since that write.
    pub(super) backdated: Option<WallTime>,
    /// Incremented whenever cached maps, and data read through them, become invalid.
    pub(super) generation: u64,
    /// The number of local and remote truncations that this mount has seen.
    pub(super) truncations: u64,
    pub(super) maps: MapCache,
    pub(super) losses: Losses,
    /// Set if this state rests on local changes that are lost. Nothing more is committed.
    pub(super) undone: Option<FileError>,
    /// The write-through sets that found no space, an immutable file or data to keep, as first and last numbers.
    /// Only their own writes fail.
    refused: VecDeque<(u64, u64, FileError)>,
    /// The changes that failed last, and their errors.
    failures: VecDeque<(u64, FileError)>,
    /// The lowest offset of data that were discarded because a queued truncation removes them.
    discarded_from: Option<u64>,
    /// Why write-back waits for free space, while it does.
    no_space: Option<FileError>,
    pub(super) waiting: Waiters,
}

impl FileState {
    pub(super) fn new(size: Size) -> Self {
        Self { committed: CommittedSize::new(size), ..Self::default() }
    }

    pub(super) fn committed(&self) -> CommittedSize {
        self.committed.clone()
    }

    pub(super) fn replacements(&self) -> u32 {
        self.committed.size().replacements
    }

    pub(super) fn replacements_of_next_change(&self) -> Option<u32> {
        self.changes.front().map(|change| change.replacements)
    }

    /// The size that programs on this mount see.
    pub(super) fn size(&self) -> u64 {
        self.committed.size().bytes.max(self.unwritten_end())
    }

    /// Like [`Self::size`], given a reported size, which is not stored. Another client may have truncated the
    /// file.
    pub(super) fn visible_size(&self, reported: Size) -> u64 {
        let known = self.committed.size();
        let committed = if reported.version >= known.version { reported } else { known };
        committed.bytes.max(self.unwritten_end())
    }

    /// The time of the latest write, if any data are uncommitted.
    pub(super) fn unwritten_since(&self) -> Option<WallTime> {
        (self.unwritten_bytes() > 0).then_some(self.written)
    }

    /// Gives the next commits this mtime. Returns false if none is certain to follow.
    pub(super) fn backdate(&mut self, mtime: WallTime) -> bool {
        self.backdated = (!self.open.is_empty()).then_some(mtime);
        self.backdated.is_some()
    }

    fn unwritten_end(&self) -> u64 {
        let sealed = self.sealed().filter_map(<[Run]>::last).map(Run::end).max();
        let open = if self.is_open_set_lost() { 0 } else { self.open.end() };
        open.max(sealed.unwrap_or(0))
    }

    /// Applies a size from the metadata service, unless it is stale.
    pub(super) fn update(&mut self, size: Size) {
        let known = self.committed.size();
        if size.version < known.version {
            return;
        }
        if size.version > known.version {
            self.invalidate_maps();
        }
        let bytes = plant!("length-never-shrinks", size.bytes, size.bytes.max(known.bytes));
        self.truncations += u64::from(bytes < known.bytes);
        self.committed.set(Size { bytes, replacements: size.replacements.max(known.replacements), ..size });
    }

    pub(super) fn invalidate_maps(&mut self) {
        self.generation += 1;
        self.maps.clear();
    }

    /// Would the open set still fit one commit with another write of `bytes`?
    pub(super) fn fits_commit(&self, bytes: usize, limits: &CommitLimits, slice_bytes_max: usize) -> bool {
        let fits = limits.allows(self.open.runs() + 1, self.open.bytes() + bytes, slice_bytes_max);
        plant!("set-larger-than-a-commit", self.open.is_empty() || fits, true)
    }

    /// Does the open set fill a commit, so that waiting for more gains nothing?
    pub(super) fn is_set_full(&self, limits: &CommitLimits) -> bool {
        self.open.runs() >= limits.extents_max
    }

    pub(super) fn has_too_many_sets(&self) -> bool {
        self.changes.len() >= limit!(SETS_MAX, 3)
    }

    /// Does the open set hold data that are committed on other terms than such a write?
    pub(super) fn terms_differ(&self, kind: WriteKind, delegation: Option<Delegation>) -> bool {
        let is_alike = self.open_delegation == delegation
            && self.open_replacements == self.replacements()
            && self.open_is_write_through == kind.is_write_through(delegation);
        !self.open.is_empty() && !is_alike
    }

    pub(super) fn is_open_set_write_through(&self) -> bool {
        self.open_is_write_through
    }

    /// Records that all pages in the page cache are valid under this current lease.
    pub(super) fn cache_pages(&mut self, lease: Delegation) {
        self.pages = Some(CachedPages { lease, version: self.committed.size().version });
    }

    /// The lease under which a mapped page is written back, even if it has ended. Fails if the commit of newer data
    /// would lift the fence that protects other clients' changes from that page.
    pub(super) fn lease_of_pages(&self) -> Result<Option<Delegation>, FileError> {
        let Some(pages) = self.pages else { return Ok(None) };
        if self.base_version > pages.version && self.delegations().any(|other| other != pages.lease) {
            return Err(FileError::Fenced);
        }
        Ok(Some(pages.lease))
    }

    /// The delegations of the uncommitted sets.
    fn delegations(&self) -> impl Iterator<Item = Delegation> {
        self.open_delegation.into_iter().chain(self.changes.iter().filter_map(|change| change.delegation))
    }

    /// Must this piece begin a set? It must if its previous piece is in a sealed set. A piece that may be refused
    /// for the data in its way shares its set with no other.
    pub(super) fn needs_own_set(&self, piece: WritePiece<'_>) -> bool {
        piece.continues.is_some_and(|set| set != self.change_next) || piece.keeps_data || self.open_keeps_data
    }

    /// Adds a write to the open set. Returns how many bytes the set grew by.
    pub(super) fn write(&mut self, piece: WritePiece<'_>, delegation: Option<Delegation>) -> usize {
        self.set_base(piece.kind, delegation);
        self.backdated = None;
        let before = self.open.bytes();
        if before == 0 {
            self.open_delegation = delegation;
            self.open_replacements = self.replacements();
            self.open_continues = piece.continues;
            self.open_keeps_data = piece.keeps_data;
            self.open_is_write_through = piece.kind.is_write_through(delegation);
            if let Some(previous) = self.changes.back().and_then(|change| change.runs.last())
                && previous.end() == piece.offset
            {
                self.open.expect_run(previous.bytes.len());
            }
        }
        self.open.write(piece.offset, piece.bytes);
        self.open_has_pages |= piece.kind == WriteKind::Mapped;
        let clears_set_id = self.open_clears_set_id || piece.clear_set_id;
        self.open_clears_set_id = plant!("last-writer-decides-set-id", clears_set_id, piece.clear_set_id);
        self.open.bytes() - before
    }

    /// Will committing the buffered writes clear the set-user-id and set-group-id bits?
    pub(super) fn clears_set_id(&self) -> bool {
        self.open_clears_set_id || self.changes.iter().any(|change| change.clear_set_id)
    }

    /// The conditions for committing the first set.
    ///
    /// Writes under a delegation have already returned. If the delegation has ended since, they must not
    /// overwrite another client's changes. Other writes are still in flight, so they may be ordered after
    /// those changes.
    ///
    /// Only the metadata service knows whether a delegation has ended: it is still valid during a recall.
    pub(super) fn terms(&self, current: Option<Delegation>) -> CommitTerms {
        let first = self.changes.front();
        let delegation = first.and_then(|change| change.delegation);
        let ended = delegation != current;
        let (delegated_since, check_version) = match delegation {
            Some(Delegation::Leased(index)) => (index, true),
            Some(Delegation::CloseToOpen(_)) => (0, ended),
            None => (0, false),
        };
        CommitTerms {
            version: check_version.then_some(self.base_version),
            delegated_since,
            append: self.first_appends(),
            clear_set_id: first.is_some_and(|change| change.clear_set_id),
            keeps_data: first.is_some_and(|change| change.keeps_data),
            has_pages: first.is_some_and(|change| change.has_pages),
        }
    }

    /// Records the result of a change by this mount. Advances the base version so that buffered writes
    /// stay valid, unless another client may have changed the file first.
    pub(super) fn on_local_change(&mut self, size: Size, current: Option<Delegation>) {
        if self.base_version + 1 == size.version || self.is_still_delegated(current) {
            self.base_version = self.base_version.max(size.version);
        }
        if let Some(pages) = &mut self.pages
            && (pages.version + 1 == size.version || current == Some(pages.lease))
        {
            pages.version = pages.version.max(size.version);
        }
        self.update(size);
    }

    /// Records that the first set was committed before its session was lost. `size` is current and may
    /// include other clients' later changes. For a delegated set, returns the version of that commit, since
    /// later sets are based on it.
    pub(super) fn commit_recovered(&mut self, size: Size) -> Size {
        self.update(size);
        let is_delegated = self.changes.front().is_some_and(|change| change.delegation.is_some());
        let version = if is_delegated { size.version.min(self.base_version + 1) } else { size.version };
        Size { version, ..size }
    }

    /// Were all buffered data written under the current lease? Then no other client has changed the file
    /// since.
    fn is_still_delegated(&self, current: Option<Delegation>) -> bool {
        matches!(current, Some(Delegation::Leased(_)))
            && self.delegations().all(|written| Some(written) == current)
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

    /// The uncommitted runs in a range, oldest first.
    pub(super) fn overlay(&self, from: u64, to: u64) -> Vec<Run> {
        let sealed = self.sealed().flatten();
        let mut runs: Vec<Run> = sealed.filter_map(|run| run.clipped(from, to)).collect();
        if !self.is_open_set_lost() {
            runs.extend(self.open.read(from, to));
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

    /// Queues a truncation after all earlier writes.
    pub(super) fn queue_truncation(&mut self, size: u64) -> u64 {
        assert!(self.open.is_empty(), "seal the open set first");
        self.truncations += 1;
        self.queue(Vec::new(), Some(size)).0
    }

    /// Queues a lengthening, or a copy to this file, after all earlier writes.
    pub(super) fn queue_lengthening(&mut self) -> u64 {
        assert!(self.open.is_empty(), "seal the open set first");
        self.queue(Vec::new(), Some(u64::MAX)).0
    }

    fn queue(&mut self, runs: Vec<Run>, truncate_to: Option<u64>) -> (u64, usize) {
        let number = self.change_next;
        self.change_next += 1;
        let bytes = runs.iter().map(|run| run.bytes.len()).sum();
        let is_set = truncate_to.is_none();
        let is_lost = is_set && self.is_open_set_lost();
        self.changes.push_back(QueuedChange {
            number,
            replacements: self.open_replacements,
            runs,
            bytes,
            clear_set_id: is_set && std::mem::take(&mut self.open_clears_set_id),
            keeps_data: std::mem::take(&mut self.open_keeps_data),
            has_pages: std::mem::take(&mut self.open_has_pages),
            delegation: if is_set { self.open_delegation.take() } else { None },
            is_write_through: std::mem::take(&mut self.open_is_write_through),
            is_lost,
            is_fenced: false,
            continues: self.open_continues.take_if(|_| is_set),
            uploading: false,
            refused: None,
            truncate_to,
            append: None,
        });
        (number, bytes)
    }

    /// Queues an append after all earlier writes.
    pub(super) fn queue_append(&mut self, piece: WritePiece<'_>, report: AppendSender) {
        assert!(self.open.is_empty(), "seal the open set first");
        self.backdated = None;
        self.open_is_write_through = true;
        self.open_replacements = self.replacements();
        self.open_clears_set_id |= piece.clear_set_id;
        self.queue(vec![Run { offset: 0, bytes: Bytes::copy_from_slice(piece.bytes) }], None);
        if let Some(change) = self.changes.back_mut() {
            change.append = Some(Append { report: Some(report), losses: self.losses.count() });
        }
    }

    /// Is [`Self::size`] the offset for this piece of an append? A write that may still be refused would leave a hole,
    /// unless the piece continues it and is dropped with it.
    pub(super) fn is_end_known(&self, piece: WritePiece<'_>) -> bool {
        if piece.continues.is_some() {
            return self.changes.iter().all(|change| change.append.is_none());
        }
        !self.open_is_write_through && !self.changes.iter().any(|change| change.is_write_through)
    }

    /// Were all uncommitted changes made under a delegation?
    pub(super) fn is_all_delegated(&self) -> bool {
        (self.open.is_empty() || self.open_delegation.is_some())
            && self.changes.iter().all(|change| change.delegation.is_some())
    }

    /// Is the first change an append?
    pub(super) fn first_appends(&self) -> bool {
        self.changes.front().is_some_and(|change| change.append.is_some())
    }

    /// The runs of write sets that will be committed, and whose offsets are known.
    fn sealed(&self) -> impl Iterator<Item = &[Run]> {
        let live = self.changes.iter().filter(|change| !change.is_lost);
        live.filter(|change| change.append.is_none()).map(|change| &change.runs[..])
    }

    /// Does the open set continue a write whose earlier part will not be committed? See [`Self::reason_to_drop`].
    fn is_open_set_lost(&self) -> bool {
        let is_lost = |set| self.changes.iter().any(|change| change.number == set && change.is_lost);
        self.open_continues.is_some_and(|set| self.error_of(set).is_some() || is_lost(set))
    }

    fn set_base(&mut self, kind: WriteKind, delegation: Option<Delegation>) {
        let mut version = self.committed.size().version;
        match &mut self.pages {
            Some(pages) if kind == WriteKind::Mapped => {
                version = plant!("mapped-page-takes-the-newest-version", pages.version, version);
            }
            Some(pages) if delegation == Some(pages.lease) => pages.version = version,
            _ => {}
        }
        if self.delegations().next().is_none() {
            self.base_version = version;
        }
    }

    /// Bases the later writes on a commit or truncation of this mount.
    fn rebase(&mut self, version: u64, named_version: bool) {
        if let Some(pages) = &mut self.pages
            && named_version
            && pages.version >= self.base_version
        {
            pages.version = pages.version.max(version);
        }
        self.base_version = self.base_version.max(version);
    }

    /// The next set to upload, if fewer than `uploads_max` are being uploaded.
    pub(super) fn next_upload(&mut self, uploads_max: usize) -> Option<(u64, Vec<Run>)> {
        if self.uploads() >= uploads_max {
            return None;
        }
        let next =
            self.changes.iter_mut().find(|change| !change.uploading && change.truncate_to.is_none())?;
        next.uploading = true;
        Some((next.number, next.runs.clone()))
    }

    /// Records that a caller waits for all sealed sets.
    pub(super) fn await_sealed(&mut self) {
        self.awaited = self.change_next;
    }

    /// A caller waits for the open set, too. Returns the number that it will have.
    pub(super) fn await_open(&mut self) -> u64 {
        self.awaited = self.change_next + 1;
        self.change_next
    }

    /// Does a caller wait for this set, and is it at most `bytes_max`? False for an append: after a session
    /// loss its offset is unknown, so it must be found by its slice id.
    pub(super) fn is_awaited(&self, number: u64, bytes_max: usize) -> bool {
        let set = self.changes.iter().find(|change| change.number == number);
        number < self.awaited && set.is_some_and(|set| set.append.is_none() && set.bytes <= bytes_max)
    }

    /// Why the first set must not be committed, if so. A write is never committed without its first part,
    /// which may be in an earlier set. An append is never committed after an earlier change failed: its
    /// caller gets that error, and its bytes would take the place of the lost ones.
    pub(super) fn reason_to_drop(&self, number: u64) -> Option<FileError> {
        let first = self.changes.front().filter(|first| first.number == number)?;
        if let Some(error) = first.refused.as_ref().or(self.undone.as_ref()) {
            return Some(error.clone());
        }
        if let Some(append) = &first.append {
            return self.losses.check_since(append.losses).err();
        }
        self.error_of(first.continues?).cloned()
    }

    pub(super) fn fence_queued(&mut self) {
        self.changes.iter_mut().for_each(|change| change.is_fenced = true);
    }

    pub(super) fn is_next_change_fenced(&self) -> bool {
        self.changes.front().is_some_and(|change| change.is_fenced)
    }

    pub(super) fn check_not_undone(&self) -> Result<(), FileError> {
        self.undone.clone().map_or(Ok(()), Err)
    }

    /// The error of this change, if it has failed lately.
    fn error_of(&self, number: u64) -> Option<&FileError> {
        self.failures.iter().rfind(|(failed, _)| *failed == number).map(|(_, error)| error)
    }

    pub(super) fn is_write_through(&self, number: u64) -> bool {
        self.changes.iter().any(|change| change.number == number && change.is_write_through)
    }

    pub(super) fn is_delegated(&self, number: u64) -> bool {
        self.changes.iter().any(|change| change.number == number && change.delegation.is_some())
    }

    /// Do unwritten data begin below this offset?
    pub(super) fn has_unwritten_below(&self, offset: u64) -> bool {
        let sealed = self.sealed().filter_map(<[Run]>::first).map(|run| run.offset);
        sealed.chain(self.open.start()).any(|start| start < offset)
    }

    /// Is this change the next to be committed?
    pub(super) fn is_first(&self, number: u64) -> bool {
        self.changes.front().is_some_and(|first| first.number == number)
    }

    /// Have all changes before `number` been committed or failed?
    pub(super) fn is_done_before(&self, number: u64) -> bool {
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

    /// Discards a set if a later queued truncation removes all of it. Returns whether it did.
    pub(super) fn discard_if_truncated(&mut self, number: u64) -> bool {
        let set = self.changes.iter().find(|change| change.number == number);
        let Some(start) = set.and_then(|set| set.runs.first()).map(|run| run.offset) else { return false };
        let later = self.changes.iter().filter(|change| change.number > number);
        let is_removed = later.filter_map(|change| change.truncate_to).any(|size| size <= start);
        if is_removed {
            self.discarded_from = Some(self.discarded_from.map_or(start, |from| from.min(start)));
        }
        is_removed
    }

    /// The outcome of a truncation. Only its caller gets the error, unless written data were discarded for it.
    fn truncated(
        &mut self,
        size: u64,
        outcome: Result<Option<Size>, FileError>,
    ) -> Result<Option<Size>, FileError> {
        if matches!(outcome, Ok(Some(_))) {
            self.losses.on_truncated(size);
        }
        let discarded = self.discarded_from.take_if(|from| size <= *from).is_some();
        if discarded { outcome } else { outcome.or(Ok(None)) }
    }

    /// Records that the first change was committed or failed permanently. `Ok(None)`: nothing changed.
    pub(super) fn finished(&mut self, number: u64, mut outcome: Result<Option<Size>, FileError>) {
        let first = self.changes.pop_front().expect("a change that finishes is queued");
        assert_eq!(first.number, number, "changes finish in order");
        let QueuedChange { is_write_through, delegation, truncate_to, append, runs, .. } = first;
        let is_delegated = delegation.is_some();
        if let Some(size) = truncate_to {
            outcome = self.truncated(size, outcome);
        }
        if let Some(Append { report, .. }) = append {
            let appended = outcome.clone().map(|size| size.unwrap_or(self.committed.size()));
            // Only the call that appended gets the error, unless it was interrupted.
            if report.is_none_or(|report| report.send(appended).is_ok()) && outcome.is_err() {
                outcome = Ok(None);
            }
        }
        match outcome {
            Ok(Some(size)) => {
                // Another client's change may have preceded a commit that names no version.
                if is_delegated || truncate_to.is_some() {
                    self.rebase(size.version, is_delegated);
                }
                self.update(size);
            }
            Ok(None) => {}
            Err(
                error @ (FileError::NoSpace { .. }
                | FileError::Refused(Refusal::QuotaExceeded | Refusal::OwnerQuotaExceeded)
                | FileError::Refused(Refusal::NotPermitted | Refusal::Exists)),
            ) if is_write_through => {
                self.record_refusal(number, error.clone());
                self.record_failure(number, error);
            }
            Err(error) => {
                self.record_failure(number, error.clone());
                probe!("write-back failed");
                self.losses.record(error, runs.first().map_or(0, |run| run.offset));
            }
        }
        self.no_space = None;
        // The map may have changed, whatever the outcome.
        self.invalidate_maps();
        self.waiting.wake();
    }

    fn record_failure(&mut self, number: u64, error: FileError) {
        self.failures.push_back((number, error));
        if self.failures.len() > SETS_MAX {
            self.failures.pop_front();
        }
        let mut lost = vec![number];
        for change in &mut self.changes {
            if change.continues.is_some_and(|set| lost.contains(&set)) {
                change.is_lost = true;
                lost.push(change.number);
            }
        }
    }

    /// Merges the oldest ranges instead of forgetting them, so that a refused write never appears to succeed.
    fn record_refusal(&mut self, number: u64, error: FileError) {
        const RANGES_MAX: usize = 64;
        self.refused.push_back((number, number, error));
        if self.refused.len() > RANGES_MAX {
            self.refused[1].0 = self.refused[0].0;
            self.refused.pop_front();
        }
    }

    /// Fails if any of the sets from `first` to `last` was refused.
    fn check_refusals(&self, first: u64, last: u64) -> Result<(), FileError> {
        let refused = self.refused.iter().find(|(from, to, _)| *from <= last && first <= *to);
        refused.map_or(Ok(()), |(.., error)| Err(error.clone()))
    }

    /// The outcome of the write-through sets from `first` to `last`, once it is final.
    pub(super) fn outcome(&self, first: u64, last: u64) -> Option<Result<(), FileError>> {
        let mut queued = self.changes.iter().filter(|change| (first..=last).contains(&change.number));
        match queued.find_map(|change| change.refused.clone()) {
            Some(error) => Some(Err(error)),
            None => self.is_done_before(last + 1).then(|| self.check_refusals(first, last)),
        }
    }

    /// Records that this set waits for free space. New writes fail meanwhile; accepted ones stay buffered.
    pub(super) fn wait_for_space(&mut self, number: u64, error: FileError) {
        probe!("write-back waits for free space");
        // An earlier set does not wait for this one, and its commit may be in flight.
        for change in
            self.changes.iter_mut().filter(|change| change.is_write_through && change.number > number)
        {
            change.refused = Some(error.clone());
            change.is_lost = true;
            if let Some(report) = change.append.as_mut().and_then(|append| append.report.take()) {
                let _ = report.send(Err(error.clone()));
            }
        }
        self.no_space = Some(error);
        self.waiting.wake();
    }

    pub(super) fn has_space(&self) -> Result<(), FileError> {
        self.no_space.clone().map_or(Ok(()), Err)
    }
}

#[cfg(test)]
mod tests;
