//! Plans compaction jobs, in which workers move data to new slices. Jobs for inline slices ([`inline`])
//! alternate with the others, and among those, [`rewrites`] alternate with jobs for extents. Extents move for four reasons:
//!
//! - a mount with an export waits to read them from a mixed slice ([`demands`]); these get two of three jobs;
//! - most bytes of a slice are dead: it can be deleted when the live ones are elsewhere;
//! - a slice was written for another class than its file's;
//! - a file is heavily fragmented, and it is idle or the memory for extents runs short.
//!
//! The planner scans the files that have changed ([`scope`]), on a copy of the state, without clock or network. Its own
//! state is not replicated: a new leader scans all once. A stale job is harmless, because its commit skips
//! everything that has changed.
//!
//! In a randomly overwritten file, every slice has live extents all over the file. One scan collects all
//! extents of as many of the emptiest slices as fit, and leaves fuller slices to the next scan. This copies
//! few bytes per freed slice, and every job frees slices.

mod demands;
mod inline;
mod reads;
mod rewrites;
mod scope;
mod stages;

pub use reads::ReadHistory;
pub use rewrites::RewriteReport;

use mooseng_core::class::{FileClass, SliceTarget, StorageClass};
use mooseng_core::extent::{COMMIT_EXTENTS_MAX, CompactionJob, FileExtent, ranges, total_length};
use mooseng_core::id::{InodeId, SliceId, Slot};
use mooseng_core::limit;
use mooseng_core::namespace::Attr;
use mooseng_core::time::{Instant, WallTime};
use mooseng_meta_state::data::map_memory;
use mooseng_meta_state::{SliceUse, State, Usage};
use rewrites::{RewriteSource, Rewrites};
use scope::Scope;
use stages::StageRules;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

/// Size of the file regions for which fragmentation is measured.
pub const REGION_BYTES: u64 = 1 << 20;
/// Max extents per region.
const REGION_EXTENTS_MAX: usize = 4_096;
/// The next scan starts at once when `1 / RESCAN_DIVISOR` of all data has become dead since the last one.
const RESCAN_DIVISOR: u64 = 64;
/// If a scan finds nothing while more than a third of all data is dead, the next one also takes slices whose
/// live share is below this, in thousandths. Such slices must exist, or less would be dead.
const LIVE_PERMILLE_THOROUGH: u32 = 667;
/// An object is copied out of its bucket only if its live share is below this.
const LIVE_PERMILLE_IN_BUCKET: u32 = 100;
/// Max borrowed slices that are remembered as erased.
const ERASED_MAX: usize = 65_536;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct CompactionConfig {
    /// A slice is copied if its live share, in thousandths, is below this whole percent.
    /// See also [`LIVE_PERMILLE_THOROUGH`].
    pub live_permille: u32,
    /// A region is defragmented if that saves at least this many extents...
    pub joins_min: usize,
    /// ...and the file has not changed for this long.
    pub quiet_min: Duration,
    /// Above this total number of extents, files that are being written are defragmented, too.
    pub extents_urgent: u64,
    /// Max extents and bytes per job. A class with larger slices has more bytes, in proportion.
    pub extents_max: usize,
    pub bytes_max: u32,
    /// Pause after a scan that found nothing.
    pub pause: Duration,
    /// Max extents scanned per job request.
    pub scan_max: usize,
    /// Max extents collected per file, for mostly dead slices and for fragmented regions each.
    pub found_max: usize,
    /// After this time a job may be assigned to another worker.
    pub job_max: Duration,
    /// Inline slices are stored at this age, or at once while they use more memory than
    /// `inline_bytes_urgent`.
    pub inline_age: Duration,
    pub inline_bytes_urgent: u64,
}

impl Default for CompactionConfig {
    fn default() -> Self {
        Self {
            live_permille: 500,
            joins_min: 31,
            quiet_min: Duration::from_secs(600),
            extents_urgent: u64::MAX,
            extents_max: COMMIT_EXTENTS_MAX,
            bytes_max: 4 << 20,
            pause: Duration::from_secs(10),
            scan_max: 65_536,
            found_max: 65_536,
            job_max: Duration::from_secs(60),
            inline_age: Duration::from_secs(5),
            inline_bytes_urgent: 32 << 20,
        }
    }
}

impl CompactionConfig {
    /// Do the slot's files refer to some of the slice, but so little that it is worth copying?
    fn is_sparse(&self, state: &State, slot: Slot, slice: SliceId) -> bool {
        let used = state.data.slice_use(InodeId::unused_in(slot), slice);
        used.is_some_and(|used| used.referred > 0 && is_mostly_dead(used, self.live_permille))
    }

    fn bytes_max_for(&self, target: &SliceTarget) -> u64 {
        let usual = SliceTarget::from(StorageClass::default()).slice_bytes;
        u64::from(self.bytes_max) * u64::from(target.slice_bytes) / u64::from(usual)
    }

    /// Validates the limits.
    pub fn check(&self) -> Result<(), String> {
        if !(1..=COMMIT_EXTENTS_MAX).contains(&self.extents_max) {
            return Err(format!("compaction.extents_max: it must be 1 to {COMMIT_EXTENTS_MAX}"));
        }
        if self.bytes_max == 0 || self.scan_max == 0 || self.found_max == 0 {
            return Err("compaction: bytes_max, scan_max and found_max must be at least 1".into());
        }
        Ok(())
    }
}

/// A job that is assigned to a worker.
struct Assignment {
    until: Instant,
    slices: BTreeSet<SliceId>,
    /// The worker's session; 0 if unknown.
    worker: u64,
    inode: InodeId,
    class: FileClass,
    rewritten: Option<RewriteSource>,
    /// Empty if the job stores inline slices, or rewrites slices.
    extents: Vec<FileExtent>,
}

/// A slice's live share, in thousandths, and its id.
type Fill = (u64, SliceId);

/// The compaction policy for the file being scanned.
#[derive(Clone, Copy, Default)]
struct FilePolicy {
    /// The class in which its slices should be stored, if there are enough chunk servers for that.
    class: Option<FileClass>,
    may_defragment: bool,
}

#[derive(Default)]
pub struct Planner {
    config: CompactionConfig,
    /// The leader's term.
    term: u64,
    /// When the next scan starts.
    next_scan: Instant,
    /// Dead bytes at the end of the last scan.
    dead_before: u64,
    /// Has this scan found anything?
    found_work: bool,
    /// Does this scan take slices up to [`LIVE_PERMILLE_THOROUGH`]?
    is_thorough: bool,
    /// The last change of a file that was read.
    seen: Option<u64>,
    /// The files of this scan, and of the next.
    scope: Scope,
    next_scope: Scope,
    /// Fragmented files that were still being written, and when a scan visits them again.
    unquiet: Scope,
    unquiet_due: Instant,
    /// The fewest chunk servers with which a scanned file could get its class, if there were too few.
    servers_needed: Option<u8>,
    /// The scan position.
    inode: InodeId,
    offset: u64,
    policy: FilePolicy,
    /// The extents that begin in the current region.
    region: Vec<FileExtent>,
    /// Fragmented regions.
    fragmented: Vec<Vec<FileExtent>>,
    fragmented_count: usize,
    /// The extents of slices of this file that are worth copying.
    found: BTreeMap<SliceId, Vec<FileExtent>>,
    found_count: usize,
    /// The same slices, the emptiest first.
    order: BTreeSet<Fill>,
    /// Slices of this file that are at least this full wait for a later scan.
    too_full: Option<Fill>,
    /// Work found by the scan: each item has the extents of one slice or one region.
    ready: VecDeque<(InodeId, Vec<FileExtent>)>,
    inline: inline::InlinePlanner,
    demands: demands::Demands,
    rules: StageRules,
    /// Borrowed slices whose key is destroyed. Only their lenders know their key versions.
    erased: BTreeSet<SliceId>,
    rewrites: Rewrites,
    /// Does a rewrite go before the next job for extents?
    is_turn_of_rewrites: bool,
    assigned: BTreeMap<u64, Assignment>,
    last_job: u64,
}

impl Planner {
    pub fn new(config: CompactionConfig) -> Self {
        assert_eq!(config.check(), Ok(()));
        Self { config, ..Self::default() }
    }

    /// Sets the leader's term. A new term resets the planner.
    pub fn lead(&mut self, term: u64) {
        if term != self.term {
            // Job numbers include the term, so they never collide with another leader's.
            *self = Self { term, last_job: term << 32, ..Self::new(self.config) };
        }
    }

    /// Marks a job as finished, whether or not it succeeded.
    pub fn finished(&mut self, number: u64) {
        let Some(Assignment { class, slices, extents, rewritten, .. }) = self.assigned.remove(&number) else {
            return;
        };
        if let Some(source) = rewritten {
            self.rewrites.ended.push((source, slices));
        } else if extents.is_empty() {
            self.inline.ended.push((class, slices));
        }
    }

    /// Removes the erased slices from a job, once their lenders have described them. A job with nothing else would fail
    /// for ever, and each failure pauses a worker. So that one ends here.
    pub fn omit_erased(&mut self, mut job: CompactionJob) -> Option<CompactionJob> {
        if job.extents.is_empty() {
            return Some(job);
        }
        for info in job.slices.extract_if(.., |info| self.rules.is_erased(info.format)) {
            job.extents.retain(|extent| extent.slice != info.slice);
            if self.erased.len() == ERASED_MAX {
                self.erased.pop_first();
            }
            self.erased.insert(info.slice);
        }
        if job.extents.is_empty() {
            self.finished(job.number);
            return None;
        }
        Some(job)
    }

    /// Returns the next job for the worker with this session. If its last job is unfinished, the reply was
    /// lost, and the worker gets the remainder of that job.
    pub fn next_for(
        &mut self,
        worker: u64,
        state: &State,
        now: Instant,
        wall: WallTime,
    ) -> Option<CompactionJob> {
        for (_, lost) in self.assigned.extract_if(.., |_, assigned| worker != 0 && assigned.worker == worker)
        {
            // Inline and due slices are found again.
            if !lost.extents.is_empty() {
                self.ready.push_front((lost.inode, lost.extents));
            }
        }
        let job = self.next(state, now, wall)?;
        if let Some(assigned) = self.assigned.get_mut(&job.number) {
            assigned.worker = worker;
        }
        Some(job)
    }

    /// Returns the next job, if one is found within the scan limit of one request.
    pub fn next(&mut self, state: &State, now: Instant, wall: WallTime) -> Option<CompactionJob> {
        self.assigned.retain(|_, assigned| assigned.until > now);
        self.inline.check_results(state, now);
        self.rewrites.check_results(state, now);
        self.next_scope
            .add_changes(state, &mut self.seen, |slot, slice| self.config.is_sparse(state, slot, slice));
        // Other work goes first in every third job, so a demand that keeps failing cannot starve it.
        let job = if self.last_job.is_multiple_of(3) {
            self.undemanded_job(state, now, wall).or_else(|| self.demanded_job(state, now))
        } else {
            self.demanded_job(state, now).or_else(|| self.undemanded_job(state, now, wall))
        };
        job.map(|job| self.assign(job, now))
    }

    fn undemanded_job(&mut self, state: &State, now: Instant, wall: WallTime) -> Option<CompactionJob> {
        // The kinds of job alternate, so failing jobs of one kind cannot starve the other.
        let inline_first = self.last_job.is_multiple_of(2);
        if inline_first && let Some(job) = self.inline_job(state, now) {
            return Some(job);
        }
        self.is_turn_of_rewrites = !self.is_turn_of_rewrites;
        let job = if self.is_turn_of_rewrites {
            self.rewrite_job(state, now).or_else(|| self.extent_job(state, now, wall))
        } else {
            self.extent_job(state, now, wall).or_else(|| self.rewrite_job(state, now))
        };
        if inline_first { job } else { job.or_else(|| self.inline_job(state, now)) }
    }

    fn extent_job(&mut self, state: &State, now: Instant, wall: WallTime) -> Option<CompactionJob> {
        let Usage { stored, dead, .. } = state.data.usage();
        if dead > self.dead_before + stored / RESCAN_DIVISOR {
            self.next_scan = self.next_scan.min(now);
        }
        if self.ready.is_empty() && now >= self.next_scan && self.scan(state, now, wall) {
            self.is_thorough = !self.found_work && !self.is_thorough && dead > stored / 3;
            let rescan = self.found_work || self.is_thorough;
            let pause = if rescan { Duration::ZERO } else { self.config.pause };
            (self.next_scan, self.dead_before, self.found_work) = (now + pause, dead, false);
        }
        while let Some(&(inode, _)) = self.ready.front() {
            if let Some(job) = self.job(state, inode) {
                return Some(job);
            }
        }
        None
    }

    fn assign(&mut self, job: CompactionJob, now: Instant) -> CompactionJob {
        self.last_job += 1;
        // The job does not describe the slices of other groups yet.
        let of_extents = job.extents.iter().map(|extent| extent.slice);
        let slices = job.slices.iter().map(|info| info.slice).chain(of_extents).collect();
        let (until, extents) = (now + self.config.job_max, job.extents.clone());
        let class = job.target.format.class;
        let rewritten = RewriteSource::of(&job);
        let assigned = Assignment { until, slices, worker: 0, inode: job.inode, class, rewritten, extents };
        self.assigned.insert(self.last_job, assigned);
        CompactionJob { number: self.last_job, ..job }
    }

    /// Is a scan in progress? Then the next request may find a job.
    pub fn is_scanning(&self, now: Instant) -> bool {
        now >= self.next_scan
    }

    /// Builds a job from this file's ready extents that are still unchanged. It takes whole slices where they
    /// fit, so that each job frees some.
    fn job(&mut self, state: &State, inode: InodeId) -> Option<CompactionJob> {
        let extents_max = self.config.extents_max;
        let target = state.storage_attr(inode).and_then(|attr| self.rules.target(attr.class, 0));
        let bytes_max =
            target.map_or(self.config.bytes_max.into(), |target| self.config.bytes_max_for(&target));
        let (mut extents, mut bytes) = (Vec::new(), 0);
        while self.ready.front().is_some_and(|(of, _)| *of == inode)
            && let Some((_, found)) = self.ready.pop_front()
        {
            // An extent may have been split in two since the scan.
            let found = state.unchanged_extents(inode, &found);
            let fits =
                extents.len() + found.len() <= extents_max && bytes + total_length(&found) <= bytes_max;
            if !fits && !extents.is_empty() {
                self.ready.push_front((inode, found));
                break;
            }
            let (first, rest) = split(found, extents_max, bytes_max);
            bytes += total_length(&first);
            extents.extend(first);
            if !rest.is_empty() {
                self.ready.push_front((inode, rest));
                break;
            }
        }
        self.job_of(state, inode, extents)
    }

    /// A job for these extents, not yet numbered. `None` while the class of their file is unknown.
    fn job_of(&self, state: &State, inode: InodeId, mut extents: Vec<FileExtent>) -> Option<CompactionJob> {
        extents.retain(|extent| self.can_read(state, extent.slice));
        if extents.is_empty() {
            return None;
        }
        let class = state.storage_attr(inode)?.class;
        extents.sort_unstable_by_key(|extent| extent.offset);
        let slices: BTreeSet<SliceId> = extents.iter().map(|extent| extent.slice).collect();
        let sources = slices.iter().filter_map(|slice| state.data.slice_use(inode, *slice));
        let target = self.rules.compaction_target(class, sources, state.disks.chunk_servers().len())?;
        let slices = slices.into_iter().filter_map(|slice| state.data.resolve_slice(slice)).collect();
        Some(CompactionJob { number: 0, inode, target, rewrites: false, extents, slices, splits: Vec::new() })
    }

    /// Scans the next extents. Stops after a file with work, or at the scan limit. Returns true if the scan
    /// is complete.
    fn scan(&mut self, state: &State, now: Instant, wall: WallTime) -> bool {
        if self.inode == InodeId::default() {
            self.begin_scan(state, now);
        }
        let mut extents = state.extents_from(self.inode, self.offset);
        for _ in 0..self.config.scan_max {
            let next = extents
                .next()
                .and_then(|(inode, extent)| Some((inode, extent, self.scope.first_from(inode)?)));
            let Some((inode, extent, wanted)) = next else {
                self.end_scan(state);
                return true;
            };
            if wanted != self.inode {
                self.end_file(state);
                self.inode = wanted;
                self.offset = 0;
                let policy = state.storage_attr(wanted).map(|attr| self.policy_for(state, &attr, wall));
                self.policy = policy.unwrap_or_default();
                if !self.ready.is_empty() {
                    return false;
                }
            }
            if wanted != inode {
                extents = state.extents_from(wanted, 0);
                continue;
            }
            self.scope.meet(inode, extent.slice);
            let region = |extent: &FileExtent| extent.offset / limit!(REGION_BYTES, 16 << 10);
            if self.region.last().is_some_and(|last| region(last) != region(&extent))
                || self.region.len() >= limit!(REGION_EXTENTS_MAX, 4)
            {
                self.end_region(state);
            }
            self.offset = extent.end();
            self.region.push(extent);
        }
        false
    }

    fn begin_scan(&mut self, state: &State, now: Instant) {
        self.scope = std::mem::take(&mut self.next_scope);
        let has_enough = |needed: &mut u8| usize::from(*needed) <= state.disks.chunk_servers().len();
        let has_grown = self.servers_needed.take_if(has_enough).is_some();
        self.scope.has_all |= self.is_thorough || has_grown;
        if now >= self.unquiet_due || self.is_urgent(state) {
            self.scope.add_files_of(std::mem::take(&mut self.unquiet));
            self.unquiet_due = now + self.config.quiet_min / 4;
        }
    }

    fn end_scan(&mut self, state: &State) {
        self.end_file(state);
        self.inode = InodeId::default();
        self.offset = 0;
        let finished = std::mem::take(&mut self.scope);
        self.next_scope.follow_up(finished, |slot, slice| self.config.is_sparse(state, slot, slice));
    }

    fn is_urgent(&self, state: &State) -> bool {
        map_memory::used(state) > self.config.extents_urgent
    }

    fn policy_for(&mut self, state: &State, attr: &Attr, wall: WallTime) -> FilePolicy {
        let parts = self.rules.target(attr.class, 0).map_or(0, |target| target.format.redundancy.parts());
        let enough = state.disks.chunk_servers().len() >= usize::from(parts);
        let quiet = i64::try_from(self.config.quiet_min.as_nanos()).unwrap_or(i64::MAX);
        let is_quiet = attr.ctime.0 < wall.0.saturating_sub(quiet);
        if !enough {
            self.servers_needed = Some(self.servers_needed.unwrap_or(u8::MAX).min(parts));
        }
        FilePolicy { class: enough.then_some(attr.class), may_defragment: is_quiet || self.is_urgent(state) }
    }

    fn end_region(&mut self, state: &State) {
        let mut region = std::mem::take(&mut self.region);
        // The data that a change log holds are freed soon.
        let is_held = self.inode.volume().is_some_and(|volume| volume.held_file() == self.inode);
        region.retain(|extent| !is_held && !state.is_remote(extent.slice));
        // A job with too few extents could not reduce fragmentation.
        let can_join = self.policy.may_defragment && self.config.extents_max > self.config.joins_min;
        if region.len() > self.config.joins_min {
            // The other extents would be joined again in each scan.
            region.retain(|extent| self.can_read(state, extent.slice));
        }
        let joined = ranges(&region).map_or(0, |ranges| region.len() - ranges.len());
        if joined >= self.config.joins_min {
            let scope = if can_join { &mut self.next_scope } else { &mut self.unquiet };
            scope.add_file(self.inode);
        }
        let has_worker = can_join && region.iter().any(|extent| is_assigned(&self.assigned, extent.slice));
        let is_fragmented = can_join && joined >= self.config.joins_min;
        if is_fragmented && self.fragmented_count < self.config.found_max && !has_worker {
            self.fragmented_count += region.len();
            self.fragmented.push(region);
        } else {
            region.into_iter().for_each(|extent| self.consider(state, extent));
        }
    }

    fn consider(&mut self, state: &State, extent: FileExtent) {
        let slice = extent.slice;
        if let Some(extents) = self.found.get_mut(&slice) {
            extents.push(extent);
        } else if let Some(live) = state.data.slice_use(self.inode, slice)
            && self.is_worth_copying(live)
            && self.too_full.is_none_or(|limit| (fill_permille(live), slice) < limit)
        {
            // The job may fail, or leave other slices to a later scan.
            self.next_scope.add_file(self.inode);
            if is_assigned(&self.assigned, slice) || !self.can_read(state, slice) {
                return;
            }
            self.order.insert((fill_permille(live), slice));
            self.found.insert(slice, vec![extent]);
        } else {
            return;
        }
        self.found_count += 1;
        while self.found_count > self.config.found_max && self.found.len() > 1 {
            self.drop_fullest();
        }
        if self.found_count >= 2 * self.config.found_max {
            // One slice has very many extents: the rest of them follows later.
            self.queue_found();
        }
    }

    /// Drops the fullest candidate, to free capacity for the extents of emptier slices.
    fn drop_fullest(&mut self) {
        let Some((permille, slice)) = self.order.pop_last() else { return };
        self.found_count -= self.found.remove(&slice).map_or(0, |extents| extents.len());
        self.too_full = Some((permille, slice));
    }

    /// Not if its key is destroyed, or its bucket has an outage.
    fn can_read(&self, state: &State, slice: SliceId) -> bool {
        match state.data.resolve_record(slice) {
            Some(live) => !self.rewrites.is_in_silent_bucket(live) && !self.rules.is_erased(live.format()),
            None => !self.erased.contains(&slice),
        }
    }

    fn is_worth_copying(&self, live: SliceUse) -> bool {
        if live.is_inline || self.rules.is_erased(live.format) {
            return false;
        }
        // A comparison of redundancies would undo stages.
        let is_stored = |class: FileClass| class.may_share(live.format.class, live.length);
        let configured = self.config.live_permille;
        let live_permille =
            if self.is_thorough { configured.max(LIVE_PERMILLE_THOROUGH) } else { configured };
        is_mostly_dead(live, live_permille) || !self.policy.class.is_none_or(is_stored)
    }

    fn end_file(&mut self, state: &State) {
        self.end_region(state);
        self.queue_found();
        self.too_full = None;
    }

    fn queue_found(&mut self) {
        (self.found_count, self.fragmented_count) = (0, 0);
        let mut found = std::mem::take(&mut self.found);
        let emptiest_first = std::mem::take(&mut self.order).into_iter();
        let slices = emptiest_first.filter_map(|(_, slice)| found.remove(&slice));
        let all = slices.chain(std::mem::take(&mut self.fragmented));
        self.ready.extend(all.map(|extents| (self.inode, extents)));
        self.found_work |= !self.ready.is_empty();
    }
}

fn is_assigned(assigned: &BTreeMap<u64, Assignment>, slice: SliceId) -> bool {
    assigned.values().any(|assigned| assigned.slices.contains(&slice))
}

fn is_mostly_dead(live: SliceUse, live_permille: u32) -> bool {
    let limit =
        if live.format.in_bucket { live_permille.min(LIVE_PERMILLE_IN_BUCKET) } else { live_permille };
    fill_permille(live) < u64::from(limit)
}

fn fill_permille(live: SliceUse) -> u64 {
    live.referred * 1_000 / u64::from(live.length.max(1))
}

/// Splits extents into a prefix within both limits, and the rest. An extent that crosses the byte limit is
/// split.
fn split(extents: Vec<FileExtent>, extents_max: usize, bytes_max: u64) -> (Vec<FileExtent>, Vec<FileExtent>) {
    let (mut first, mut rest, mut bytes) = (Vec::new(), Vec::new(), 0);
    for extent in extents {
        let free = if first.len() < extents_max { bytes_max - bytes } else { 0 };
        let at = extent.end().min(extent.offset + free);
        first.extend(extent.clipped(extent.offset, at));
        rest.extend(extent.clipped(at, extent.end()));
        bytes += at - extent.offset;
    }
    (first, rest)
}

#[cfg(test)]
mod tests;
