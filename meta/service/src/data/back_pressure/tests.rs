//! Writers that overwrite a file at random, and a worker that is twelve times slower, in simulated time.

use super::*;
use mooseng_core::class::StorageClass;
use mooseng_core::extent::CompactionJob;
use mooseng_core::id::{IdKind, InodeId, ServerId, SliceId, Slot};
use mooseng_core::namespace::{CommitTerms, FileExtent, SliceInfo};
use mooseng_core::random::{self, Rng};
use mooseng_core::time::WallTime;
use mooseng_meta_maintenance::compaction::{CompactionConfig, Planner};
use mooseng_meta_state::{Inode, State, StateConfig};
use std::collections::BTreeSet;

const PAGE: u32 = 4 << 10;
const PAGES: u64 = 4_096;
/// Pages per commit and per job.
const SLICE_PAGES: u64 = 64;
/// Durations of a commit without back pressure, and of a job.
const COMMIT: Duration = Duration::from_millis(5);
const JOB: Duration = Duration::from_millis(60);
const WRITTEN: WallTime = WallTime(1_000_000_000_000_000);
const CONFIG: BackPressureConfig = BackPressureConfig {
    dead_bytes_free: 0,
    dead_permille_min: 333,
    dead_permille_max: 450,
    bytes_per_second: 8 << 20,
    pause_max: Duration::from_secs(2),
};

struct File {
    state: State,
    inode: InodeId,
    slices: u64,
}

impl File {
    /// Creates a sequentially written file.
    fn new() -> Self {
        let mut state = State::new(StateConfig::default());
        let inode = InodeId::new(0, IdKind::File, Slot::default(), 1).unwrap();
        state.namespace.insert_inode(inode, Inode::file(0o644, 0, 0, WRITTEN));
        let mut file = Self { state, inode, slices: 0 };
        for first in (0..PAGES).step_by(SLICE_PAGES as usize) {
            file.put(&(first..first + SLICE_PAGES).collect());
        }
        file
    }

    /// Puts these pages into a new slice.
    fn put(&mut self, pages: &BTreeSet<u64>) -> SliceInfo {
        self.slices += 1;
        let slice = SliceId::from_raw(self.slices).unwrap();
        let parts = vec![Some(ServerId(1)), Some(ServerId(2))];
        let info = SliceInfo::stored(slice, StorageClass::default(), pages.len() as u32 * PAGE, parts);
        self.state.make_live(&info);
        for (number, page) in (0..).zip(pages) {
            let offset = page * u64::from(PAGE);
            let new = FileExtent { offset, length: PAGE, slice, slice_offset: number * PAGE };
            let covered: Vec<FileExtent> = self.state.extents_in(self.inode, offset, new.end()).collect();
            covered.iter().for_each(|old| self.state.cut(self.inode, old, offset, new.end()));
            self.state.insert_extent(self.inode, &new);
        }
        self.state.data.release(&self.state.backups, slice);
        info
    }

    fn compact(&mut self, job: &CompactionJob) {
        let unchanged = self.state.unchanged_extents(self.inode, &job.extents);
        let pages: BTreeSet<u64> = unchanged.iter().map(|extent| extent.offset / u64::from(PAGE)).collect();
        if !pages.is_empty() {
            self.put(&pages);
        }
    }

    /// The size of its slices, in percent of the file size.
    fn stored_percent(&self) -> u64 {
        self.state.data.usage().stored * 100 / (PAGES * u64::from(PAGE))
    }
}

/// Overwrites the file six times. Returns each round's peak space, in percent of the file size, and its
/// duration.
fn overwrite(writers: usize) -> Vec<(u64, Duration)> {
    let (mut file, mut back_pressure) = (File::new(), BackPressure::new(CONFIG));
    let extents_max = SLICE_PAGES as usize;
    let (found_max, pause) = (8 * extents_max, Duration::ZERO);
    let config = CompactionConfig { extents_max, found_max, pause, ..CompactionConfig::default() };
    let mut planner = Planner::new(config);
    let mut rng = random::stream(1, "overwrite", 0, 0);
    let (mut ready, mut worker) = (vec![Instant::ZERO; writers], Instant::ZERO);
    let mut job: Option<CompactionJob> = None;
    let mut rounds = Vec::new();
    let mut started = Instant::ZERO;
    for _ in 0..6 {
        let mut peak = 0;
        for _ in 0..PAGES / SLICE_PAGES {
            ready.sort_unstable();
            let now = ready[0];
            while worker <= now {
                if let Some(job) = job.take() {
                    file.compact(&job);
                    planner.finished(job.number);
                    back_pressure.compacted = Some(worker);
                }
                job = planner.next(&file.state, worker, WRITTEN);
                worker = worker + JOB;
            }
            let before = file.state.data.usage();
            let slices = vec![file.put(&(0..SLICE_PAGES).map(|_| rng.below(PAGES)).collect())];
            let (inode, terms) = (file.inode, CommitTerms::default());
            let commit = Op::Commit { inode, slices, extents: Vec::new(), mtime: WRITTEN, terms };
            ready[0] = now
                + COMMIT
                + back_pressure.pause((None, 0), &commit, (before, file.state.data.usage()), 1, now);
            peak = peak.max(file.stored_percent());
        }
        let end = ready.iter().copied().min().unwrap();
        rounds.push((peak, end.since(started)));
        started = end;
    }
    rounds
}

#[test]
fn overwritten_file_stays_below_twice_its_size_at_steady_throughput() {
    for writers in [1, 4] {
        let rounds = &overwrite(writers)[2..];
        let times = rounds.iter().map(|(_, time)| *time);
        let (shortest, longest) = (times.clone().min().unwrap(), times.max().unwrap());
        assert!(rounds.iter().all(|(percent, _)| *percent < 185), "{rounds:?}");
        assert!(longest < shortest * 3 / 2, "{rounds:?}");
    }
}

/// The pause after a commit of `bytes`, which either all overwrite old data or all extend the file.
fn pause(
    back_pressure: &mut BackPressure,
    bytes: u32,
    overwrites: bool,
    (stored, dead): (u64, u64),
) -> Duration {
    let after = Usage { stored, dead, ..Usage::default() };
    let gained = if overwrites { 0 } else { u64::from(bytes) };
    let before = Usage { stored: stored - gained, ..after };
    let (inode, slice) = (InodeId::default(), SliceId::from_raw(1).unwrap());
    let slices = vec![SliceInfo::stored(slice, StorageClass::default(), bytes, Vec::new())];
    let (extents, mtime, terms) = (Vec::new(), WRITTEN, CommitTerms::default());
    let commit = Op::Commit { inode, slices, extents, mtime, terms };
    back_pressure.pause((None, 0), &commit, (before, after), 4, Instant::ZERO + COMMIT)
}

#[test]
fn clients_wait_in_proportion_to_what_they_overwrite() {
    const MIB: u32 = 1 << 20;
    let millis = Duration::from_millis;
    let new = |compacted| BackPressure { compacted, ..BackPressure::new(CONFIG) };
    let fresh = || new(Some(Instant::ZERO));
    // 391 thousandths is almost halfway: four servers allow 33 MiB/s.
    let half = (1_000 << 20, 391 << 20);
    assert_eq!(pause(&mut fresh(), 4 * MIB, true, half), millis(122));
    assert_eq!(pause(&mut fresh(), 4 * MIB, false, half), Duration::ZERO, "the file has grown");
    assert_eq!(pause(&mut fresh(), 4 << 10, true, half), Duration::ZERO, "less than a millisecond");
    assert_eq!(pause(&mut fresh(), 4 * MIB, true, (1_000 << 20, 333 << 20)), Duration::ZERO);
    assert_eq!(pause(&mut fresh(), 4 * MIB, true, (1_000 << 20, 900 << 20)), CONFIG.pause_max);
    assert_eq!(pause(&mut new(None), 4 * MIB, true, half), Duration::ZERO, "no worker compacts");
    let mut shared = fresh();
    let pauses = [(); 3].map(|()| pause(&mut shared, 4 * MIB, true, half));
    assert_eq!(pauses, [millis(122), millis(245), millis(368)], "clients share the overwrite rate");
}

#[test]
fn a_user_who_overwrites_little_hardly_waits() {
    let mut back_pressure = BackPressure::new(CONFIG);
    back_pressure.compacted = Some(Instant::ZERO);
    let usage = Usage { stored: 100 << 20, dead: 44 << 20, ..Usage::default() };
    let (inode, terms) = (InodeId::ROOT, CommitTerms::default());
    let slices =
        vec![SliceInfo::stored(SliceId::from_raw(1).unwrap(), StorageClass::default(), 1 << 20, Vec::new())];
    let commit = Op::Commit { inode, slices, extents: Vec::new(), mtime: WRITTEN, terms };
    let mut pause = |uid, second| {
        back_pressure.pause(
            (None, uid),
            &commit,
            (usage, usage),
            1,
            Instant::ZERO + Duration::from_secs(second),
        )
    };
    let greedy = (0..400).map(|_| pause(1, 1)).min().unwrap();
    assert!(greedy > Duration::from_secs(1) && pause(2, 5) < greedy / 50);
}
