//! Plans what workers move to new slices: inline slices ([`inline`]), whose bytes are in the state, and in turn with them
//! extents, for three reasons:
//!
//! - most bytes of a slice are dead: it can be deleted when the live ones are elsewhere;
//! - a slice is not stored as the file's storage class asks for;
//! - a file is in very many pieces, and it is idle or the memory for extents runs short.
//!
//! It walks through the extents of one file after the other, on a copy of the state, and knows neither
//! clock nor network. What it remembers is lost with the leader; the next one begins anew. A job that is
//! out of date does no harm: the commit leaves everything that has changed.
//!
//! Of a file that is overwritten at random, every slice has live extents everywhere. One walk remembers all
//! extents of the emptiest slices, as many as fit, and leaves the fuller ones for the next walk. So few bytes are
//! copied for each slice that is freed, and each job frees some.

mod inline;

use crate::map_memory;
use crate::state::{Live, State, Usage};
use mooseng_core::class::StorageClass;
use mooseng_core::extent::{COMMIT_EXTENTS_MAX, CompactionJob, FileExtent, ranges};
use mooseng_core::id::{InodeId, SliceId};
use mooseng_core::namespace::Attr;
use mooseng_core::plant;
use mooseng_core::time::{Instant, WallTime};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

/// How much of a file is looked at together to see whether it is in many pieces.
const REGION_BYTES: u64 = 1 << 20;
/// No more extents of one region are remembered.
const REGION_EXTENTS_MAX: usize = 4_096;
/// The next walk begins at once when so large a share of all data has died since the last one.
const DIED_SHARE: u64 = 64;
/// If a walk finds nothing while more than a third of all data is dead, the next one also takes slices of which less
/// than this share is live, in thousandths. There are some, or less would be dead.
const LIVE_PERMILLE_MOST: u32 = 667;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct CompactionConfig {
    /// A slice is copied when less than this share of it is live, in thousandths; a fuller one only while more than a
    /// third of all data is dead.
    pub live_permille: u32,
    /// A MiB of a file is copied when that makes so many extents fewer...
    pub joins_min: usize,
    /// ...and the file has not changed for this long.
    pub quiet_min: Duration,
    /// Beyond so many extents in all, files that are being written are defragmented, too.
    pub extents_urgent: u64,
    /// The most extents and bytes of one job.
    pub extents_max: usize,
    pub bytes_max: u32,
    /// How long to rest when a walk through all files has found nothing.
    pub pause: Duration,
    /// How many extents are looked at for one question.
    pub looks_max: usize,
    /// How many extents of a file are remembered, of mostly dead slices and of regions in many pieces each.
    pub found_max: usize,
    /// After this time a job may be given to another worker.
    pub job_max: Duration,
    /// Inline slices are stored when they are so old, or at once while they take more memory than this.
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
            looks_max: 65_536,
            found_max: 65_536,
            job_max: Duration::from_secs(60),
            inline_age: Duration::from_secs(5),
            inline_bytes_urgent: 32 << 20,
        }
    }
}

impl CompactionConfig {
    /// One clear line if these limits cannot work.
    pub fn check(&self) -> Result<(), String> {
        if !(1..=COMMIT_EXTENTS_MAX).contains(&self.extents_max) {
            return Err(format!("compaction.extents_max: it must be 1 to {COMMIT_EXTENTS_MAX}"));
        }
        if self.bytes_max == 0 || self.looks_max == 0 || self.found_max == 0 {
            return Err("compaction: bytes_max, looks_max and found_max must be at least 1".into());
        }
        Ok(())
    }
}

/// A job that a worker carries out.
struct Given {
    until: Instant,
    slices: BTreeSet<SliceId>,
    /// Its session; 0 if it did not say.
    worker: u64,
    inode: InodeId,
    class: StorageClass,
    /// None if it stores inline slices.
    extents: Vec<FileExtent>,
}

/// How much of a slice is live, in thousandths, and which slice it is.
type Fill = (u64, SliceId);

/// What decides about the slices of the file that is walked through.
#[derive(Clone, Copy, Default)]
struct File {
    /// The class in which its slices should be stored, if there are enough chunk servers for that.
    class: Option<StorageClass>,
    may_defragment: bool,
}

pub struct Planner {
    config: CompactionConfig,
    /// Of the leader that plans.
    term: u64,
    /// The next walk begins then.
    begins: Instant,
    /// How many bytes were dead when the last one ended.
    dead_before: u64,
    /// Has this walk found anything?
    is_useful: bool,
    /// Does it take slices up to [`LIVE_PERMILLE_MOST`]?
    is_thorough: bool,
    /// Where it goes on.
    inode: InodeId,
    offset: u64,
    file: File,
    /// The extents that begin in the MiB that the walk has reached.
    region: Vec<FileExtent>,
    /// Regions in many pieces.
    pieces: Vec<Vec<FileExtent>>,
    pieces_count: usize,
    /// The extents of slices of this file that are worth copying.
    found: BTreeMap<SliceId, Vec<FileExtent>>,
    found_count: usize,
    /// The same slices, the emptiest first.
    order: BTreeSet<Fill>,
    /// Slices of this file that are as full as this one wait for a later walk.
    too_full: Option<Fill>,
    /// What is to be copied of files that were walked through: the extents of a slice, or those of a region.
    ready: VecDeque<(InodeId, Vec<FileExtent>)>,
    inline: inline::Search,
    given: BTreeMap<u64, Given>,
    given_last: u64,
}

impl Planner {
    pub fn new(config: CompactionConfig) -> Self {
        assert_eq!(config.check(), Ok(()));
        Self {
            config,
            term: 0,
            begins: Instant::ZERO,
            dead_before: 0,
            is_useful: false,
            is_thorough: false,
            inode: InodeId::default(),
            offset: 0,
            file: File::default(),
            region: Vec::new(),
            pieces: Vec::new(),
            pieces_count: 0,
            found: BTreeMap::new(),
            found_count: 0,
            order: BTreeSet::new(),
            too_full: None,
            ready: VecDeque::new(),
            inline: inline::Search::default(),
            given: BTreeMap::new(),
            given_last: 0,
        }
    }

    /// The leader of this term plans. One of another term begins anew.
    pub fn lead(&mut self, term: u64) {
        if term != self.term {
            // No worker takes a job of another leader for one of these.
            *self = Self { term, given_last: term << 32, ..Self::new(self.config) };
        }
    }

    /// The worker is done with this job, however it ended.
    pub fn finished(&mut self, number: u64) {
        if let Some(Given { class, slices, extents, .. }) = self.given.remove(&number)
            && extents.is_empty()
        {
            self.inline.ended(class, slices);
        }
    }

    /// The next job for the worker of this session. If it has not ended its last one, the answer was lost, and it gets
    /// what is left of that.
    pub fn next_for(
        &mut self,
        worker: u64,
        state: &State,
        now: Instant,
        wall: WallTime,
    ) -> Option<CompactionJob> {
        for (_, lost) in self.given.extract_if(.., |_, given| worker != 0 && given.worker == worker) {
            // Inline slices are found again.
            if !lost.extents.is_empty() {
                self.ready.push_front((lost.inode, lost.extents));
            }
        }
        let job = self.next(state, now, wall)?;
        if let Some(given) = self.given.get_mut(&job.number) {
            given.worker = worker;
        }
        Some(job)
    }

    /// The next job, if one is found within the limits of one question.
    pub fn next(&mut self, state: &State, now: Instant, wall: WallTime) -> Option<CompactionJob> {
        self.given.retain(|_, given| given.until > now);
        self.inline.judge(state, now);
        // They take turns: neither has to wait if jobs of the other kind fail.
        let inline_first = self.given_last.is_multiple_of(2);
        if inline_first && let Some(job) = self.inline_job(state, now) {
            return Some(self.give(job, now));
        }
        let Usage { stored, dead, .. } = state.usage();
        if dead > self.dead_before + stored / DIED_SHARE {
            self.begins = self.begins.min(now);
        }
        if self.ready.is_empty() && now >= self.begins && self.look(state, wall) {
            self.is_thorough = !self.is_useful && !self.is_thorough && dead > stored / 3;
            let goes_on = self.is_useful || self.is_thorough;
            let pause = if goes_on { Duration::ZERO } else { self.config.pause };
            (self.begins, self.dead_before, self.is_useful) = (now + pause, dead, false);
        }
        while let Some(&(inode, _)) = self.ready.front() {
            if let Some(job) = self.job(state, inode) {
                return Some(self.give(job, now));
            }
        }
        let job = if inline_first { None } else { self.inline_job(state, now) };
        job.map(|job| self.give(job, now))
    }

    fn inline_job(&mut self, state: &State, now: Instant) -> Option<CompactionJob> {
        let given = &self.given;
        let is_given = |slice: SliceId| given.values().any(|given| given.slices.contains(&slice));
        self.inline.job(&self.config, state, now, is_given)
    }

    fn give(&mut self, job: CompactionJob, now: Instant) -> CompactionJob {
        self.given_last += 1;
        let slices = job.slices.iter().map(|info| info.slice).collect();
        let (until, extents) = (now + self.config.job_max, job.extents.clone());
        let given = Given { until, slices, worker: 0, inode: job.inode, class: job.class, extents };
        self.given.insert(self.given_last, given);
        CompactionJob { number: self.given_last, ..job }
    }

    /// Did the last question end before all files were looked at? Then the next one may find a job.
    pub fn is_looking(&self, now: Instant) -> bool {
        now >= self.begins
    }

    /// A job of what was found in this file, as far as it is still there. It takes whole slices where they fit, so
    /// that each job frees some.
    fn job(&mut self, state: &State, inode: InodeId) -> Option<CompactionJob> {
        let (extents_max, bytes_max) = (self.config.extents_max, u64::from(self.config.bytes_max));
        let (mut extents, mut bytes) = (Vec::new(), 0);
        while self.ready.front().is_some_and(|(of, _)| *of == inode)
            && let Some((_, found)) = self.ready.pop_front()
        {
            // An extent that was cut may have become two.
            let found = state.still_there(inode, &found);
            let fits = extents.len() + found.len() <= extents_max && bytes + length(&found) <= bytes_max;
            if !fits && !extents.is_empty() {
                self.ready.push_front((inode, found));
                break;
            }
            let (first, rest) = split(found, extents_max, bytes_max);
            bytes += length(&first);
            extents.extend(first);
            if !rest.is_empty() {
                self.ready.push_front((inode, rest));
                break;
            }
        }
        if extents.is_empty() {
            return None;
        }
        let class = state.attr(inode)?.class;
        extents.sort_unstable_by_key(|extent: &FileExtent| extent.offset);
        let slices: BTreeSet<SliceId> = extents.iter().map(|extent| extent.slice).collect();
        let slices = slices.into_iter().filter_map(|slice| state.slice(slice)).collect();
        Some(CompactionJob { number: 0, inode, class, extents, slices })
    }

    /// Looks at the next extents. Ends at a file with jobs, or when it has looked at enough. Says whether
    /// that were the last ones.
    fn look(&mut self, state: &State, wall: WallTime) -> bool {
        let mut looks = 0;
        for (inode, extent) in state.extents_from(self.inode, self.offset).take(self.config.looks_max) {
            if inode != self.inode {
                self.end_file(state);
                (self.inode, self.offset) = (inode, 0);
                self.file = state.attr(inode).map_or(File::default(), |attr| self.judge(state, &attr, wall));
                if !self.ready.is_empty() {
                    return false;
                }
            }
            let region = |extent: &FileExtent| extent.offset / REGION_BYTES;
            if self.region.last().is_some_and(|last| region(last) != region(&extent))
                || self.region.len() >= REGION_EXTENTS_MAX
            {
                self.end_region(state);
            }
            self.offset = extent.end();
            self.region.push(extent);
            looks += 1;
        }
        let is_last = looks < self.config.looks_max;
        if is_last {
            self.end_file(state);
            (self.inode, self.offset) = (InodeId::default(), 0);
        }
        is_last
    }

    fn judge(&self, state: &State, attr: &Attr, wall: WallTime) -> File {
        let enough = state.chunk_servers.len() >= usize::from(attr.class.parts());
        let quiet = i64::try_from(self.config.quiet_min.as_nanos()).unwrap_or(i64::MAX);
        let is_quiet = attr.ctime.0 < wall.0.saturating_sub(quiet);
        let is_urgent = map_memory::used(state) > self.config.extents_urgent;
        File { class: enough.then_some(attr.class), may_defragment: is_quiet || is_urgent }
    }

    fn end_region(&mut self, state: &State) {
        let region = std::mem::take(&mut self.region);
        // A job that is too small for it would leave as many pieces as there were.
        let can_join = self.file.may_defragment && self.config.extents_max > self.config.joins_min;
        let joined = ranges(&region).map_or(0, |ranges| region.len() - ranges.len());
        let is_given = can_join && region.iter().any(|extent| self.is_given(extent.slice));
        if can_join
            && joined >= self.config.joins_min
            && self.pieces_count < self.config.found_max
            && !is_given
        {
            self.pieces_count += region.len();
            self.pieces.push(region);
        } else {
            region.into_iter().for_each(|extent| self.consider(state, extent));
        }
    }

    fn consider(&mut self, state: &State, extent: FileExtent) {
        let slice = extent.slice;
        if let Some(extents) = self.found.get_mut(&slice) {
            extents.push(extent);
        } else if let Some(live) = state.live.get(&slice)
            && self.is_worth_copying(live)
            && self.too_full.is_none_or(|limit| (fill_permille(live), slice) < limit)
            && !self.is_given(slice)
        {
            self.order.insert((fill_permille(live), slice));
            self.found.insert(slice, vec![extent]);
        } else {
            return;
        }
        self.found_count += 1;
        while self.found_count > self.config.found_max && self.found.len() > 1 {
            self.leave_fullest();
        }
        if self.found_count >= 2 * self.config.found_max {
            // A slice of very many extents: the rest of them comes next time.
            self.close_jobs();
        }
    }

    /// Makes room for the extents of emptier slices.
    fn leave_fullest(&mut self) {
        let fullest = plant!("emptiest-slices-left-alone", self.order.pop_last(), self.order.pop_first());
        let Some((permille, slice)) = fullest else { return };
        self.found_count -= self.found.remove(&slice).map_or(0, |extents| extents.len());
        self.too_full = plant!("emptiest-slices-left-alone", Some((permille, slice)), None);
    }

    fn is_given(&self, slice: SliceId) -> bool {
        self.given.values().any(|given| given.slices.contains(&slice))
    }

    fn is_worth_copying(&self, live: &Live) -> bool {
        if live.is_inline() {
            return false;
        }
        let (referred, length) = (u64::from(live.referred), u64::from(live.length));
        let is_stored = |class: StorageClass| class.is_met_by(live.class, live.length);
        let usual = self.config.live_permille;
        let live_permille = if self.is_thorough { usual.max(LIVE_PERMILLE_MOST) } else { usual };
        referred * 1_000 < length * u64::from(live_permille) || !self.file.class.is_none_or(is_stored)
    }

    fn end_file(&mut self, state: &State) {
        self.end_region(state);
        self.close_jobs();
        self.too_full = None;
    }

    fn close_jobs(&mut self) {
        (self.found_count, self.pieces_count) = (0, 0);
        let mut found = std::mem::take(&mut self.found);
        let emptiest_first = std::mem::take(&mut self.order).into_iter();
        let slices = emptiest_first.filter_map(|(_, slice)| found.remove(&slice));
        let all = slices.chain(std::mem::take(&mut self.pieces));
        self.ready.extend(all.map(|extents| (self.inode, extents)));
        self.is_useful |= !self.ready.is_empty();
    }
}

fn fill_permille(live: &Live) -> u64 {
    u64::from(live.referred) * 1_000 / u64::from(live.length.max(1))
}

fn length(extents: &[FileExtent]) -> u64 {
    extents.iter().map(|extent| u64::from(extent.length)).sum()
}

/// The first extents, at most so many and of so many bytes, and the rest. One that exceeds the limit is split.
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
