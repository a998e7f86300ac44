//! Tests the counts of slices, and the walk that finds their files.

use super::walk::PATH_BYTES_MAX;
use super::{FoundFiles, HealthCounter, HealthView, SliceHealth, TreePosition, find_files};
use crate::repair::tests::Cluster;
use mooseng_core::class::StorageClass;
use mooseng_core::id::{InodeId, PartId, ServerId, SessionId, SliceId};
use mooseng_core::namespace::{Answer, FileExtent, Op, RenameMode};
use mooseng_core::setting::Drain;
use mooseng_meta_state::command::CommandKind;
use mooseng_meta_state::fixtures::slots::{groups, move_slots, write};
use mooseng_meta_state::fixtures::{apply_next, create, mutate, name, share};
use mooseng_meta_state::{Field, ServerMode};
use mooseng_net::proto::admin::SliceHealthCounts;

const ALL: [u64; 6] = [1, 2, 3, 4, 5, 6];

fn view(cluster: &Cluster) -> Option<HealthView> {
    HealthView::new(&cluster.state, cluster.registry.clone(), cluster.now)
}

fn advance(counter: &mut HealthCounter, cluster: &Cluster, slices_max: usize) -> Option<SliceHealthCounts> {
    counter.advance(&cluster.state, &view(cluster)?, slices_max).map(|pass| pass.counts)
}

fn counts(cluster: &Cluster) -> Option<SliceHealthCounts> {
    advance(&mut HealthCounter::default(), cluster, usize::MAX)
}

#[test]
fn parts_on_silent_servers_count_as_missing_at_once() {
    let mut cluster = Cluster::new();
    cluster.slice(1, "copies=1", &[3]);
    cluster.slice(2, "copies=3", &[1, 3, 4]);
    cluster.slice(3, "copies=2", &[1, 3]);
    cluster.slice(4, "ec=3+2", &[1, 2, 3, 4, 5]);
    cluster.slice(5, "ec=2+1", &[1, 2, 3]);
    let complete = SliceHealthCounts { live: 5, ..SliceHealthCounts::default() };
    assert_eq!(counts(&cluster), Some(complete));
    cluster.wait(3, &[3, 4, 5, 6]);
    let reduced = SliceHealthCounts { under_replicated: 3, at_risk: 2, ..complete };
    assert_eq!(counts(&cluster), Some(SliceHealthCounts { unavailable: 1, ..reduced }));
    cluster.wait(60, &[3, 4, 5, 6]);
    assert_eq!(
        counts(&cluster),
        Some(SliceHealthCounts { lost: 1, repairing: 3, short_of_servers: 1, ..reduced })
    );
    cluster.wait(0, &ALL);
    assert_eq!(counts(&cluster), Some(complete));
}

#[test]
fn slices_are_counted_by_class_and_bearable_losses() {
    let mut cluster = Cluster::new();
    cluster.slice(1, "copies=3", &[3, 4, 5]);
    cluster.slice(2, "copies=3", &[1, 3, 4]);
    cluster.slice(3, "copies=3", &[2, 3, 4]);
    cluster.slice(4, "ec=3+2", &[1, 2, 3, 4, 5]);
    cluster.slice(5, "ec=2+1", &[1, 2, 0]);
    cluster.wait(3, &[3, 4, 5, 6]);
    let pass = HealthCounter::default().advance(&cluster.state, &view(&cluster).unwrap(), 9).unwrap();
    let mut lines = Vec::new();
    for count in pass.kinds.into_sorted() {
        let kind = count.kind.unwrap();
        let class = StorageClass::from_raw(kind.class).unwrap();
        lines.push(format!("{class} bears {}: {}", kind.bearable_losses, count.slices));
    }
    lines.sort();
    assert_eq!(
        lines,
        ["copies=3 bears 1: 2", "copies=3 bears 2: 1", "ec=2+1 bears -1: 1", "ec=3+2 bears 0: 1"]
    );
}

#[test]
fn damaged_and_unassigned_parts_count_as_missing() {
    let mut cluster = Cluster::new();
    cluster.slice(1, "copies=3", &[1, 0, 2]);
    let slice = cluster.slice(2, "copies=2", &[1, 2]);
    cluster.registry.mark_damaged(PartId { slice, index: 1 }, ServerId(2));
    let expected =
        SliceHealthCounts { live: 2, under_replicated: 2, at_risk: 1, repairing: 2, ..Default::default() };
    let pass = HealthCounter::default().advance(&cluster.state, &view(&cluster).unwrap(), 9).unwrap();
    assert_eq!((pass.counts, pass.parts), (expected, [(ServerId(1), 2), (ServerId(2), 1)].into()));
}

#[test]
fn a_new_leader_counts_when_all_servers_have_reported_or_are_silent() {
    let mut cluster = Cluster::new();
    cluster.slice(1, "copies=2", &[1, 2]);
    cluster.registry.lead(2, cluster.now);
    cluster.wait(2, &ALL[1..]);
    assert_eq!(counts(&cluster), None);
    cluster.wait(1, &ALL[1..]);
    assert_eq!(counts(&cluster).map(|counts| counts.at_risk), Some(1));
    cluster.registry.lead(3, cluster.now);
    cluster.wait(0, &ALL);
    assert_eq!(counts(&cluster).map(|counts| counts.at_risk), Some(0));
}

#[test]
fn counts_from_before_a_failure_or_an_election_are_never_returned() {
    let (mut cluster, mut counter) = (Cluster::new(), HealthCounter::default());
    (1..=5).for_each(|slice| _ = cluster.slice(slice, "copies=2", &[1, 2]));
    let mut four_batches = |cluster: &Cluster| {
        [(); 4].map(|()| advance(&mut counter, cluster, 2).map(|counts| (counts.live, counts.at_risk)))
    };
    assert_eq!(four_batches(&cluster), [Some((5, 0)); 4], "complete slices need no visit");
    cluster.wait(3, &ALL[1..]);
    assert_eq!(four_batches(&cluster), [None, None, Some((5, 5)), Some((5, 5))]);
    cluster.registry.lead(2, cluster.now);
    cluster.wait(3, &ALL[1..]);
    assert_eq!(four_batches(&cluster), [None, None, Some((5, 5)), Some((5, 5))]);
}

#[test]
fn a_server_that_gets_a_part_behind_the_count_is_not_drained() {
    let mut cluster = Cluster::new();
    let mut counter = HealthCounter::default();
    cluster.state.disks.set_mode(ServerId(1), ServerMode { drain: Drain::KeepSpread, ..Default::default() });
    (2..=3).for_each(|slice| _ = cluster.slice(slice, "copies=3", &[2, 3, 0]));
    assert_eq!(advance(&mut counter, &cluster, 1), None);
    cluster.slice(1, "copies=2", &[1, 2]);
    let pass = counter.advance(&cluster.state, &view(&cluster).unwrap(), 1).unwrap();
    assert_eq!(pass.drains.get(&ServerId(1)).map(|left| left.parts), Some(1));
}

/// A cluster whose servers 1 and 2 are silent, and one complete, one at-risk and one unavailable slice.
fn degraded() -> (Cluster, [SliceId; 3]) {
    let mut cluster = Cluster::new();
    apply_next(&mut cluster.state, CommandKind::OpenSession { nonce: [1; 16], caches: false });
    let slices = [(1, [3, 4]), (2, [1, 3]), (3, [1, 2])];
    let slices = slices.map(|(counter, parts)| cluster.slice(counter, "copies=2", &parts));
    cluster.wait(3, &ALL[2..]);
    (cluster, slices)
}

fn mkdir(cluster: &mut Cluster, parent: InodeId, text: &str) -> InodeId {
    let op = Op::Mkdir { parent, name: name(text), mode: 0o755, umasked: 0, uid: 0, gid: 0 };
    let Ok(Answer::Attr(attr)) = mutate(&mut cluster.state, SessionId(1), op) else { panic!("{text}") };
    attr.inode
}

fn file(cluster: &mut Cluster, parent: InodeId, text: &str, slices: &[SliceId]) -> InodeId {
    let inode = create(&mut cluster.state, parent, text);
    for (index, slice) in (0..).zip(slices) {
        let extent = FileExtent { offset: 10 * index, length: 10, slice: *slice, slice_offset: 0 };
        share(&mut cluster.state, inode, &extent);
    }
    inode
}

fn find(cluster: &Cluster, wanted: SliceHealth, from: &TreePosition, steps_max: usize) -> FoundFiles {
    let view = view(cluster).unwrap();
    find_files(&cluster.state, |info| view.health(info) == wanted, from, steps_max)
}

/// Walks to the end. Returns the sorted paths and the number of calls.
fn find_all(
    cluster: &Cluster,
    wanted: SliceHealth,
    from: TreePosition,
    steps_max: usize,
) -> (Vec<String>, usize) {
    let (mut paths, mut calls, mut next) = (Vec::new(), 0, Some(from));
    while let Some(from) = next {
        let found = find(cluster, wanted, &from, steps_max);
        paths.extend(found.paths.into_iter().map(|path| String::from_utf8(path).unwrap()));
        (next, calls) = (found.next, calls + 1);
    }
    paths.sort();
    (paths, calls)
}

#[test]
fn the_walk_finds_each_path_once_whatever_the_size_of_its_steps() {
    let (mut cluster, [complete, at_risk, unavailable]) = degraded();
    let a = mkdir(&mut cluster, InodeId::ROOT, "a");
    let b = mkdir(&mut cluster, a, "b");
    mkdir(&mut cluster, a, "empty");
    file(&mut cluster, InodeId::ROOT, "good", &[complete]);
    file(&mut cluster, a, "no data", &[]);
    file(&mut cluster, a, "both", &[unavailable, at_risk, unavailable]);
    let inode = file(&mut cluster, b, "long", &[&[complete; 100][..], &[unavailable]].concat());
    let link = Op::Link { inode, parent: InodeId::ROOT, name: name("link") };
    assert!(mutate(&mut cluster.state, SessionId(1), link).is_ok());
    for steps_max in (1..20).chain([1_000]) {
        let find = |wanted| find_all(&cluster, wanted, TreePosition::default(), steps_max);
        let (paths, calls) = find(SliceHealth::Unavailable);
        assert_eq!(paths, ["/a/b/long", "/a/both", "/link"]);
        assert!(calls >= 200 / steps_max, "{calls} calls of {steps_max} steps visit 200 extents");
        assert_eq!(find(SliceHealth::AtRisk).0, ["/a/both"]);
    }
}

#[test]
fn the_walk_continues_when_its_directory_is_removed() {
    let (mut cluster, [_, at_risk, _]) = degraded();
    let names = ["a", "b", "c"];
    let directories = names.map(|text| mkdir(&mut cluster, InodeId::ROOT, text));
    directories.iter().for_each(|directory| _ = file(&mut cluster, *directory, "f", &[at_risk]));
    let first = find(&cluster, SliceHealth::AtRisk, &TreePosition::default(), 2);
    let index = usize::from(first.paths[0][1] - b'a');
    let unlink = Op::Unlink { parent: directories[index], name: name("f"), expected: None };
    for op in [unlink, Op::Rmdir { parent: InodeId::ROOT, name: name(names[index]) }] {
        assert!(mutate(&mut cluster.state, SessionId(1), op).is_ok());
    }
    let others = names.iter().filter(|text| **text != names[index]).map(|text| format!("/{text}/f"));
    assert_eq!(find_all(&cluster, SliceHealth::AtRisk, first.next.unwrap(), 2).0, others.collect::<Vec<_>>());
    // This directory is its own parent, and has no borrowed slices.
    let invalid = vec![(InodeId::ROOT, (Some((0_u32, name("loop"))), (Some(u64::MAX), 0_u32)))];
    let invalid = TreePosition::from_bytes(&invalid.to_bytes()).unwrap();
    assert_eq!(find(&cluster, SliceHealth::AtRisk, &invalid, 9), FoundFiles::default());
}

#[test]
fn long_paths_are_bounded_and_reported() {
    let (mut cluster, [_, at_risk, _]) = degraded();
    let (mut directory, long) = (InodeId::ROOT, "d".repeat(255));
    for _ in 0..PATH_BYTES_MAX / 256 {
        directory = mkdir(&mut cluster, directory, &long);
    }
    mkdir(&mut cluster, directory, "too deep");
    let found = find(&cluster, SliceHealth::AtRisk, &TreePosition::default(), 1_000);
    assert_eq!(found, FoundFiles { skipped: 1, ..FoundFiles::default() });
    (0..20).for_each(|number| _ = file(&mut cluster, directory, &number.to_string(), &[at_risk]));
    let (paths, calls) = find_all(&cluster, SliceHealth::AtRisk, TreePosition::default(), 1_000);
    assert_eq!((paths.len(), calls), (20, 3));
}

#[test]
fn thousands_of_inodes_in_another_group_take_a_few_calls() {
    let (mut source, mut target, files) = groups(500);
    let source_parent = source.find(InodeId::ROOT, &name("0")).unwrap().1;
    for text in (0..4_000).map(|number| format!("upload-{number}")) {
        let file = create(&mut source, source_parent, &text);
        if text.ends_with('0') {
            write(&mut source, file);
        }
        let rename = Op::Rename {
            source_parent,
            source_name: name(&text),
            target_parent: InodeId::ROOT,
            target_name: name(&text),
            mode: RenameMode::Keep,
            expected: None,
        };
        mutate(&mut source, SessionId(1), rename).unwrap();
    }
    let mut expected = find_files(&source, |_| true, &TreePosition::default(), 20_000).paths;
    let slots = files.iter().map(|file| file.slot()).filter(|slot| *slot != InodeId::ROOT.slot());
    move_slots(&mut source, &mut target, &slots.collect());
    assert!(target.inodes_count() > 4_900);

    let mut paths = Vec::new();
    let mut calls = 0;
    let mut next = Some(TreePosition::default());
    while let Some(from) = next {
        let found = find_files(
            if source.layout.owns(from.inode()) { &source } else { &target },
            |_| true,
            &from,
            20_000,
        );
        paths.extend(found.paths);
        next = found.next;
        calls += 1;
    }
    paths.sort();
    expected.sort();
    assert_eq!((paths.len(), paths), (900, expected));
    assert!(calls <= 8, "{calls} calls");
}

#[test]
fn the_walk_finds_the_copies_of_a_slice_in_other_groups() {
    let (mut lender, mut borrower, files) = groups(4);
    let [wanted, other] = [0, 3].map(|file| lender.extents_in(files[file], 0, 1).next().unwrap());
    share(&mut lender, files[1], &FileExtent { offset: 100, ..other });
    share(&mut lender, files[1], &FileExtent { offset: 200, ..wanted });
    share(&mut lender, files[1], &FileExtent { offset: 300, ..wanted });
    share(&mut lender, files[2], &FileExtent { offset: 100, ..other });
    move_slots(&mut lender, &mut borrower, &[files[1].slot(), files[2].slot()].into());
    for steps_max in [1, 2, 1_000] {
        let mut paths = Vec::new();
        let mut next = Some(TreePosition::default());
        while let Some(from) = next {
            let state = if lender.layout.owns(from.inode()) { &lender } else { &borrower };
            let found = find_files(state, |info| info.slice == wanted.slice, &from, steps_max);
            paths.extend(found.paths);
            next = found.next;
        }
        paths.sort();
        assert_eq!(paths, [b"/0/file", b"/1/file"]);
    }
}
