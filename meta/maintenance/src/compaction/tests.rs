//! Tests which data the planner copies, in which jobs, and how it assigns them to workers.

use super::*;
use mooseng_core::id::{IdKind, ServerId};
use mooseng_core::namespace::SliceInfo;
use mooseng_core::visits;
use mooseng_meta_state::StateConfig;
use mooseng_meta_state::fixtures::at_second;

const SMALL: CompactionConfig = CompactionConfig {
    live_permille: 500,
    joins_min: 3,
    quiet_min: Duration::from_secs(600),
    extents_urgent: u64::MAX,
    extents_max: 4,
    bytes_max: 1_000,
    pause: Duration::ZERO,
    scan_max: 100,
    found_max: 100,
    job_max: Duration::from_secs(60),
    inline_age: Duration::from_secs(5),
    inline_bytes_urgent: 10_000,
};

/// The last change time of all files.
const WRITTEN: WallTime = WallTime(1_000_000_000_000_000);

fn file(counter: u64) -> InodeId {
    InodeId::new(0, IdKind::File, Slot::default(), counter).unwrap()
}

fn extent(slice: SliceId, offset: u64, length: u32, slice_offset: u32) -> FileExtent {
    FileExtent { offset, length, slice, slice_offset }
}

struct Files {
    state: State,
    slices: u64,
}

impl Files {
    fn new(files: u64) -> Self {
        let mut state = State::new(StateConfig::default());
        for counter in 1..=files {
            state
                .namespace
                .insert_inode(file(counter), mooseng_meta_state::Inode::file(0o644, 0, 0, WRITTEN));
        }
        Self { state, slices: 0 }
    }

    /// An inline slice of a file, committed at this index.
    fn inline(&mut self, inode: InodeId, index: u64, length: u32, class: &str) -> SliceId {
        self.slices += 1;
        self.state.scalars.applied = index;
        let slice = SliceId::from_raw(self.slices).unwrap();
        let info = SliceInfo::stored(slice, class.parse().unwrap(), length, Vec::new());
        self.state.make_live(&SliceInfo { inline: vec![7; length as usize].into(), ..info });
        self.state.insert_extent(inode, &extent(slice, self.slices * 1_000, length, 0));
        self.state.data.release(&self.state.backups, slice);
        slice
    }

    /// A slice of `length` bytes, of which these (offset in the file, length, offset in the slice) are live.
    fn slice(&mut self, inode: InodeId, length: u32, live: &[(u64, u32, u32)]) -> SliceId {
        self.slices += 1;
        let slice = SliceId::from_raw(self.slices).unwrap();
        let parts = vec![Some(ServerId(1)), Some(ServerId(2))];
        self.state.make_live(&SliceInfo::stored(slice, StorageClass::default(), length, parts));
        for (offset, length, slice_offset) in live {
            self.state.insert_extent(inode, &extent(slice, *offset, *length, *slice_offset));
        }
        self.state.data.release(&self.state.backups, slice);
        slice
    }
}

fn all(planner: &mut Planner, state: &State, now: Instant) -> Vec<(InodeId, Vec<FileExtent>)> {
    let jobs = (0..1_000).filter_map(|_| planner.next(state, now, WRITTEN));
    jobs.map(|job| (job.inode, job.extents)).collect()
}

#[test]
fn slices_of_which_less_than_half_is_live_are_copied_file_by_file() {
    let mut files = Files::new(3);
    let first = files.slice(file(1), 100, &[(0, 10, 0), (50, 10, 50), (500, 10, 70)]);
    files.slice(file(1), 100, &[(100, 50, 0)]);
    let second = files.slice(file(1), 100, &[(10, 10, 0)]);
    files.slice(file(2), 1_000, &[(0, 1_000, 0)]);
    let third = files.slice(file(3), 100, &[(0, 49, 9)]);
    let mut planner = Planner::new(SMALL);
    let of_first = [(first, 0, 0), (second, 10, 0), (first, 50, 50), (first, 500, 70)];
    let of_first = of_first.map(|(slice, offset, slice_offset)| extent(slice, offset, 10, slice_offset));
    let expected = [(file(1), of_first.to_vec()), (file(3), vec![extent(third, 0, 49, 9)])];
    assert_eq!(all(&mut planner, &files.state, at_second(1)), expected);
    assert_eq!(all(&mut planner, &files.state, at_second(2)), [], "the jobs are assigned");
    assert_eq!(all(&mut planner, &files.state, at_second(61)), expected, "the jobs timed out");
}

#[test]
fn finished_job_can_be_planned_again() {
    let mut files = Files::new(1);
    let slice = files.slice(file(1), 100, &[(0, 10, 0)]);
    let mut planner = Planner::new(SMALL);
    let next = |planner: &mut Planner, seconds| planner.next(&files.state, at_second(seconds), WRITTEN);
    planner.lead(3);
    let job = next(&mut planner, 1).unwrap();
    assert_eq!(
        (job.number, job.slices[0].slice, job.target.format.redundancy),
        (3 << 32 | 1, slice, StorageClass::default())
    );
    assert_eq!(next(&mut planner, 2), None);
    planner.finished(job.number);
    assert_eq!(next(&mut planner, 3).unwrap().extents, job.extents);
    planner.lead(4);
    assert_eq!(next(&mut planner, 4).unwrap().extents, job.extents);
}

#[test]
fn worker_gets_its_job_again_after_a_lost_reply() {
    let mut files = Files::new(1);
    let slice = files.slice(file(1), 100, &[(0, 10, 0)]);
    let mut planner = Planner::new(SMALL);
    let mut next = |finished, worker| {
        planner.finished(finished);
        planner.next_for(worker, &files.state, at_second(1), WRITTEN)
    };
    let first = next(0, 7).unwrap();
    let second = next(0, 7).unwrap();
    assert_eq!((&first.extents[..], &second.extents), (&[extent(slice, 0, 10, 0)][..], &first.extents));
    assert_eq!(next(0, 8), None, "the other worker has the job");
    assert!(next(second.number, 8).is_some(), "the slice still needs copying");
}

#[test]
fn job_omits_ranges_changed_since_the_scan() {
    let mut files = Files::new(1);
    let slice = files.slice(file(1), 1_000, &[(0, 10, 0), (20, 10, 20)]);
    let other = files.slice(file(1), 2_000, &[(40, 990, 0)]);
    let mut planner = Planner::new(SMALL);
    let first = planner.next(&files.state, at_second(1), WRITTEN).unwrap();
    assert_eq!(first.extents, [extent(slice, 0, 10, 0), extent(slice, 20, 10, 20)]);
    files.state.cut(file(1), &extent(other, 40, 990, 0), 100, 200);
    let second = planner.next(&files.state, at_second(1), WRITTEN).unwrap();
    assert_eq!(second.extents, [extent(other, 40, 60, 0), extent(other, 200, 830, 160)]);
}

#[test]
fn scan_in_small_steps_finds_the_same_extents() {
    let mut files = Files::new(9);
    for number in 0..60 {
        let offset = number * 100;
        files.slice(file(1 + number % 9), 100, &[(offset, 10, 0), (offset + 20, 10, 20)]);
    }
    let found = |config| {
        let found = all(&mut Planner::new(config), &files.state, at_second(1));
        assert!(found.iter().all(|(_, extents)| extents.len() <= config.extents_max));
        let extents = found.into_iter().flat_map(|(inode, of)| of.into_iter().map(move |one| (inode, one)));
        let mut extents: Vec<_> = extents.collect();
        extents.sort();
        extents
    };
    let expected = found(SMALL);
    assert_eq!(expected.len(), 120);
    assert_eq!(found(CompactionConfig { scan_max: 7, ..SMALL }), expected);
    assert_eq!(found(CompactionConfig { scan_max: 1, extents_max: 1, ..SMALL }).len(), 120);
    assert_eq!(found(CompactionConfig { found_max: 1, scan_max: 3, ..SMALL }).len(), 120);
}

#[test]
fn a_long_extent_is_copied_piece_by_piece() {
    let mut files = Files::new(1);
    files.slice(file(1), 100, &[(0, 25, 0)]);
    files.slice(file(1), 100, &[(90, 3, 40), (80, 3, 50)]);
    let lengths = |bytes_max| -> Vec<Vec<u32>> {
        let mut planner = Planner::new(CompactionConfig { bytes_max, ..SMALL });
        let jobs = all(&mut planner, &files.state, at_second(1)).into_iter();
        jobs.map(|(_, extents)| extents.iter().map(|extent| extent.length).collect()).collect()
    };
    assert_eq!(lengths(10), [vec![3, 3], vec![10], vec![10], vec![5]]);
    assert_eq!(lengths(100), [[25, 3, 3]]);
}

/// Returns the slices that each job copies. Four slices, from 40 to 10 % live, have extents all over a file,
/// and one scan can collect two of them.
fn copied_together() -> Vec<Vec<usize>> {
    let mut files = Files::new(1);
    let slices = [20, 15, 10, 5].map(|length: u32| {
        let offset = 10 * u64::from(length);
        files.slice(file(1), 100, &[(offset, length, 0), (1_000 + offset, length, 50)])
    });
    let mut planner = Planner::new(CompactionConfig { found_max: 4, ..SMALL });
    let jobs = all(&mut planner, &files.state, at_second(1)).into_iter();
    let copies =
        |extents: &[FileExtent], slice| extents.iter().filter(|extent| extent.slice == slice).count();
    jobs.map(|(_, extents)| (0..4).filter(|number| copies(&extents, slices[*number]) == 2).collect())
        .collect()
}

#[test]
fn the_emptiest_slices_of_a_file_are_copied_first() {
    assert_eq!(copied_together(), [[2, 3], [0, 1]]);
}

#[test]
fn fragmented_region_is_copied_once_the_file_is_idle() {
    let mut files = Files::new(1);
    let mib = REGION_BYTES;
    // Adjacent extents, and as many with gaps between them, which copying could not merge.
    for (start, step) in [(0, 10), (mib, 20), (2 * mib, 10)] {
        for number in 0..4 {
            files.slice(file(1), 10, &[(start + number * step, 10, 0)]);
        }
    }
    let found = |seconds: i64| {
        let (mut planner, wall) = (Planner::new(SMALL), WallTime(WRITTEN.0 + seconds * 1_000_000_000));
        let jobs = (0..10).filter_map(|_| planner.next(&files.state, at_second(1), wall));
        jobs.map(|job| (job.extents[0].offset, job.extents.len())).collect::<Vec<_>>()
    };
    assert_eq!((found(599), found(601)), (vec![], vec![(0, 4), (2 * mib, 4)]));
    let mut urgent = Planner::new(CompactionConfig { extents_urgent: 11, ..SMALL });
    assert_eq!(
        all(&mut urgent, &files.state, at_second(1)).len(),
        2,
        "also a busy file, when memory is short"
    );
}

#[test]
fn slices_follow_the_storage_class_of_their_file_when_there_are_enough_servers() {
    let mut files = Files::new(2);
    let slice = files.slice(file(1), 100, &[(0, 100, 0)]);
    files.slice(file(2), 100, &[(0, 100, 0)]);
    files.state.namespace.change_inode(&file(1), |record| record.set_class("copies=3".parse().unwrap()));
    assert_eq!(all(&mut Planner::new(SMALL), &files.state, at_second(1)), []);
    for server in 1..=3 {
        let record = mooseng_meta_state::ChunkServerRecord {
            address: "c:1".into(),
            rack: "".into(),
            ..Default::default()
        };
        files.state.disks.register(ServerId(server), record);
    }
    let expected = [(file(1), vec![extent(slice, 0, 100, 0)])];
    assert_eq!(all(&mut Planner::new(SMALL), &files.state, at_second(1)), expected);
}

#[test]
fn fuller_slices_are_copied_while_more_than_a_third_of_all_data_is_dead() {
    let mut files = Files::new(1);
    let slice = files.slice(file(1), 100, &[(0, 60, 0)]);
    let found = |files: &Files| all(&mut Planner::new(SMALL), &files.state, at_second(1));
    assert_eq!(found(&files), [(file(1), vec![extent(slice, 0, 60, 0)])]);
    files.slice(file(1), 100, &[(100, 100, 0)]);
    assert_eq!(found(&files), []);
}

#[test]
fn empty_scan_is_repeated_only_after_a_pause_or_more_dead_data() {
    let mut files = Files::new(1);
    files.slice(file(1), 10_000, &[(0, 10_000, 0)]);
    let mut planner = Planner::new(CompactionConfig { pause: Duration::from_secs(10), ..SMALL });
    let mut next = |files: &Files, seconds| planner.next(&files.state, at_second(seconds), WRITTEN);
    assert_eq!(next(&files, 1), None);
    files.slice(file(1), 100, &[(10_000, 10, 0)]);
    assert_eq!(next(&files, 10), None);
    assert!(next(&files, 11).is_some());
    assert_eq!(next(&files, 12), None, "a worker has it");
    files.slice(file(1), 1_000, &[(20_000, 10, 0)]);
    assert!(next(&files, 13).is_some());
}

/// A planner that has found no work in these files.
fn idle_planner(files: &Files) -> Planner {
    let mut planner = Planner::new(SMALL);
    assert_eq!(all(&mut planner, &files.state, at_second(1)), []);
    planner
}

#[test]
fn a_scan_visits_only_the_files_that_have_changed() {
    let [small, large] = [200, 2_000].map(|count| {
        let mut files = Files::new(count);
        let slices = Vec::from_iter((1..=count).map(|number| files.slice(file(number), 100, &[(0, 100, 0)])));
        let mut planner = idle_planner(&files);
        files.state.cut(file(150), &extent(slices[149], 0, 100, 0), 10, 100);
        visits::take();
        assert_eq!(planner.next(&files.state, at_second(2), WRITTEN).map(|job| job.inode), Some(file(150)));
        visits::take()
    });
    assert!(small < 100 && large < 100, "{small}, {large}");
}

#[test]
fn an_unchanged_file_is_compacted_when_another_drops_their_slice() {
    let mut files = Files::new(3);
    files.slice(file(3), 1_000, &[(0, 1_000, 0)]);
    let slice = files.slice(file(1), 100, &[(0, 90, 0)]);
    files.state.insert_extent(file(2), &extent(slice, 0, 10, 90));
    let mut planner = idle_planner(&files);
    files.state.cut(file(1), &extent(slice, 0, 90, 0), 0, 90);
    assert_eq!(all(&mut planner, &files.state, at_second(2)), [(file(2), vec![extent(slice, 0, 10, 90)])]);
}

#[test]
fn an_unchanged_file_is_visited_again_when_it_is_idle_or_servers_join() {
    let mut files = Files::new(2);
    (0..4).for_each(|number| _ = files.slice(file(1), 10, &[(number * 10, 10, 0)]));
    files.slice(file(2), 100, &[(0, 100, 0)]);
    files.state.namespace.change_inode(&file(2), |record| record.set_class("copies=3".parse().unwrap()));
    let mut planner = idle_planner(&files);
    let later = WallTime(WRITTEN.0 + 601_000_000_000);
    let mut next = |files: &Files| planner.next(&files.state, at_second(602), later).map(|job| job.inode);
    assert_eq!([next(&files), next(&files)], [Some(file(1)), None]);
    for server in 1..=3 {
        let record = mooseng_meta_state::ChunkServerRecord {
            address: "c:1".into(),
            rack: "".into(),
            ..Default::default()
        };
        files.state.disks.register(ServerId(server), record);
    }
    assert_eq!(next(&files), Some(file(2)));
}

/// The slices of each inline job, in job order.
fn inline_jobs(planner: &mut Planner, files: &Files, seconds: u64) -> Vec<Vec<SliceId>> {
    let jobs = std::iter::from_fn(|| planner.next(&files.state, at_second(seconds), WRITTEN));
    let slices = |job: CompactionJob| job.slices.iter().map(|info| info.slice).collect();
    jobs.filter(CompactionJob::stores_inline).map(slices).collect()
}

#[test]
fn inline_slices_are_stored_together_when_they_are_old() {
    let mut files = Files::new(3);
    let early = [(1, "copies=2"), (2, "copies=3"), (1, "copies=2"), (3, "copies=2")];
    let early = early.map(|(number, class)| files.inline(file(number), 10, 40, class));
    let mut planner = Planner::new(CompactionConfig { live_permille: 0, ..SMALL });
    assert_eq!(inline_jobs(&mut planner, &files, 1), Vec::<Vec<SliceId>>::new());
    let late = files.inline(file(1), 11, 40, "copies=2");
    assert_eq!(inline_jobs(&mut planner, &files, 5), Vec::<Vec<SliceId>>::new());
    let expected = [vec![early[0], early[2], early[3]], vec![early[1]]];
    assert_eq!(inline_jobs(&mut planner, &files, 6), expected, "slices of one class, of several files");
    assert_eq!(inline_jobs(&mut planner, &files, 11), [[late]], "a worker has the others");
    assert_eq!(inline_jobs(&mut planner, &files, 80).concat().len(), 5, "the jobs timed out");
}

#[test]
fn with_exports_an_inline_job_has_a_new_slice_for_each_file() {
    use mooseng_core::capability::Key;
    use mooseng_core::export::{Export, ExportRule};
    use mooseng_meta_state::command::CommandKind;
    use mooseng_meta_state::exports::ExportCommand;
    use mooseng_meta_state::fixtures::apply_next;

    let mut files = Files::new(2);
    let principal = "mount/anna.5f1c09ab".parse().unwrap();
    let export = Export {
        principal,
        root: InodeId::ROOT,
        path: "/".into(),
        rule: ExportRule::default(),
        classes: Vec::new(),
        broker: None,
    };
    for command in [ExportCommand::RotateKeys { epoch: 1, key: Key([1; 32]) }, ExportCommand::Grant(export)] {
        apply_next(&mut files.state, CommandKind::Export(command));
    }
    let slices = [1, 2, 1].map(|number| files.inline(file(number), 10, 40, "copies=2"));
    let mut planner = Planner::new(CompactionConfig { inline_bytes_urgent: 0, ..SMALL });
    let job = planner.next(&files.state, at_second(1), WRITTEN).unwrap();
    let runs = job.inline_runs().into_iter().map(|run| Vec::from_iter(run.iter().map(|info| info.slice)));
    assert_eq!(Vec::from_iter(runs), [vec![slices[0], slices[2]], vec![slices[1]]]);
}

#[test]
fn inline_slices_are_stored_at_once_when_they_take_much_memory() {
    let mut files = Files::new(1);
    let mut planner = Planner::new(CompactionConfig { inline_bytes_urgent: 2_000, bytes_max: 700, ..SMALL });
    let slices: Vec<SliceId> = (0..3).map(|_| files.inline(file(1), 10, 350, "copies=2")).collect();
    assert_eq!(inline_jobs(&mut planner, &files, 1), Vec::<Vec<SliceId>>::new());
    let next = files.inline(file(1), 11, 701, "copies=2");
    let expected = [vec![slices[0], slices[1]], vec![slices[2]], vec![next]];
    assert_eq!(inline_jobs(&mut planner, &files, 1), expected, "as many as fit a job, and one at least");
}

/// Disks are full, or there are too few chunk servers for the storage class.
#[test]
fn failed_inline_jobs_are_retried_by_one_worker_with_backoff() {
    let mut files = Files::new(1);
    let slices = ["copies=2", "copies=2", "copies=3"].map(|class| files.inline(file(1), 10, 350, class));
    let mut planner = Planner::new(CompactionConfig { live_permille: 0, bytes_max: 400, ..SMALL });
    let next = |planner: &mut Planner, files: &Files, seconds| {
        let job = planner.next(&files.state, at_second(seconds), WRITTEN)?;
        Some((job.number, job.slices[0].slice))
    };
    assert_eq!(next(&mut planner, &files, 1), None);
    let (failed, first) = next(&mut planner, &files, 6).unwrap();
    planner.finished(failed);
    let (failed, second) = next(&mut planner, &files, 7).unwrap();
    let (_, other_class) = next(&mut planner, &files, 8).unwrap();
    assert_eq!([first, second, other_class], slices);
    assert_eq!(next(&mut planner, &files, 9), None, "one worker tries");
    planner.finished(failed);
    assert_eq!([10, 19].map(|seconds| next(&mut planner, &files, seconds)), [None; 2]);
    let (stored, first) = next(&mut planner, &files, 20).unwrap();
    assert_eq!((first, next(&mut planner, &files, 21)), (slices[0], None));
    files.state.cut(file(1), &extent(first, 1_000, 350, 0), 0, u64::MAX);
    planner.finished(stored);
    assert_eq!(next(&mut planner, &files, 22).map(|(_, slice)| slice), Some(slices[1]));
}

/// So compaction of dead space always frees more than it writes.
#[test]
fn a_shared_slice_is_copied_only_if_all_copies_together_use_less_than_half() {
    for (copies, jobs) in [(2, 2), (3, 0)] {
        let mut files = Files::new(copies);
        let slice = files.slice(file(1), 100, &[(0, 20, 0)]);
        for copy in 2..=copies {
            files.state.insert_extent(file(copy), &extent(slice, 0, 20, 0));
        }
        let (mut planner, mut copied) = (Planner::new(SMALL), BTreeSet::new());
        // Enough live data that dead space is not urgent.
        files.slice(file(1), 1_000, &[(5_000, 1_000, 0)]);
        for _ in 0..10 {
            if let Some(job) = planner.next(&files.state, at_second(1), WRITTEN) {
                copied.insert(job.inode);
                planner.finished(job.number);
            }
        }
        assert_eq!(copied.len(), jobs, "{copies} copies");
    }
}

/// No job changes the state, as if all of them failed.
#[test]
fn a_demand_that_keeps_failing_leaves_every_third_job_to_other_work() {
    let mut files = Files::new(3);
    let copied = extent(files.slice(file(1), 100, &[(0, 100, 0)]), 0, 10, 0);
    files.state.insert_extent(file(2), &copied);
    files.state.data.mark_copied(file(1), file(2), &[copied]);
    files.slice(file(3), 100, &[(0, 10, 0)]);
    let mut planner = Planner::new(SMALL);
    let served = [1, 2, 3, 4, 5, 6].map(|seconds| {
        planner.demand(file(2), 0, at_second(seconds));
        let job = planner.next(&files.state, at_second(seconds), WRITTEN).unwrap();
        planner.finished(job.number);
        job.inode
    });
    assert_eq!(served, [3, 2, 2, 3, 2, 2].map(file));
}

#[test]
fn a_job_omits_erased_slices_of_other_groups_and_no_later_one_takes_them() {
    use mooseng_core::key::{KeyName, KeyVersion};
    use mooseng_meta_state::keys::{KeyCommand, SealedKey};
    let mut state = Files::new(1).state;
    let version = KeyVersion::from_raw(1).unwrap();
    let secret = SealedKey { master: 0, bytes: Default::default() };
    state.apply_keys(WRITTEN, &KeyCommand::Add { name: KeyName::default(), previous: None, secret });
    state.apply_keys(WRITTEN, &KeyCommand::Destroy { versions: [version].into(), changes: 1 });
    let mut planner = Planner::new(SMALL);
    planner.follow(Default::default(), &state.class_keys());
    let [erased, readable] = [1, 2].map(|raw| SliceId::from_raw(raw).unwrap());
    let extents = [extent(erased, 0, 10, 0), extent(readable, 10, 10, 0)];
    let mut job = planner.job_of(&state, file(1), extents.into()).unwrap();
    job.slices = [erased, readable]
        .map(|slice| SliceInfo::stored(slice, StorageClass::default(), 100, Vec::new()))
        .into();
    job.slices[0].format.key = Some(version);

    let rest = planner.omit_erased(job.clone()).unwrap();
    assert_eq!((&rest.extents[..], &rest.slices[..]), (&extents[1..], &job.slices[1..]));
    job.extents.truncate(1);
    assert_eq!(planner.omit_erased(job), None);
    assert_eq!(planner.job_of(&state, file(1), vec![extents[0]]), None);
}
