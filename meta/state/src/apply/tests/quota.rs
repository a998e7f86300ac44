//! Tests of totals and quotas.

use super::Shard;
use super::data::stored;
use super::script::{run, run_with, walk};
use crate::image::{image, restore};
use crate::query::space;
use crate::{STEPS, SliceState, State, StateConfig, StateRecord, check};
use mooseng_core::id::{IdKind, InodeId};
use mooseng_core::namespace::{
    AclKind, Answer, AttrChange, FileExtent, Limit, LimitUse, Name, Op, Quota, QuotaLimits, Refusal,
    RenameMode, Totals, XattrMode,
};
use mooseng_core::random::{self, Rng};
use mooseng_core::time::WallTime;

/// Parses words such as `bytes=5` and `soft-inodes=3`.
pub(super) fn limits(words: &[&str]) -> QuotaLimits {
    let value =
        |key: &str| words.iter().find_map(|word| word.strip_prefix(key)?.strip_prefix('=')?.parse().ok());
    QuotaLimits {
        bytes: Limit { soft: value("soft-bytes"), hard: value("bytes") },
        inodes: Limit { soft: value("soft-inodes"), hard: value("inodes") },
        grace_seconds: value("grace").unwrap_or(0) as u32,
    }
}

fn mkdir(parent: InodeId, number: usize) -> Op {
    let name = Name::new(number.to_string().into_bytes()).unwrap();
    Op::Mkdir { parent, name, mode: 0o755, umasked: 0, uid: 0, gid: 0 }
}

/// Creates a directory without checking the invariants.
fn add_directory(shard: &mut Shard, parent: InodeId, number: usize) -> InodeId {
    shard.run_unchecked(0, mkdir(parent, number));
    shard.state.find(parent, &Name::new(number.to_string()).unwrap()).unwrap().1
}

fn link(inode: InodeId, parent: InodeId) -> Op {
    Op::Link { inode, parent, name: Name::new("l").unwrap() }
}

fn unlink(parent: InodeId) -> Op {
    Op::Unlink { parent, name: Name::new("l").unwrap(), expected: None }
}

/// How many parent links and further names an operation visits.
fn steps(shard: &mut Shard, op: Op) -> usize {
    let before = STEPS.get();
    shard.run_unchecked(0, op);
    STEPS.get() - before
}

#[test]
fn large_acls_count_where_they_are_set_and_where_they_are_inherited() {
    let entry = |tag: u16, id: u32| [&tag.to_le_bytes()[..], &[7, 0], &id.to_le_bytes()].concat();
    let mut value = [vec![2, 0, 0, 0], entry(1, u32::MAX)].concat();
    value.extend((0..200).flat_map(|user| entry(2, user)));
    value.extend([4, 16, 32].into_iter().flat_map(|tag| entry(tag, u32::MAX)));
    let (mut shard, _) = Shard::with_file();
    let top = add_directory(&mut shard, InodeId::ROOT, 0);
    shard.run(0, Op::SetQuota { directory: top, limits: limits(&["bytes=7000"]) }).unwrap();
    let set = |kind: AclKind| Op::SetXattr {
        inode: top,
        name: kind.into(),
        value: value.clone().into(),
        mode: XattrMode::Set,
    };
    shard.run(0, set(AclKind::Default)).unwrap();
    shard.run(0, mkdir(top, 1)).unwrap();
    assert_eq!(shard.state.totals(top).bytes, 3 * 2_048);
    assert_eq!(shard.run(0, mkdir(top, 2)), Err(Refusal::QuotaExceeded));
    assert_eq!(shard.run(0, set(AclKind::Access)), Err(Refusal::QuotaExceeded));
    shard.run(0, Op::Rmdir { parent: top, name: Name::new("1").unwrap() }).unwrap();
    assert_eq!(shard.state.totals(top).bytes, 2_048);
}

#[test]
fn a_nested_directory_costs_few_steps_at_any_depth() {
    let (mut shard, _) = Shard::with_file();
    let before = STEPS.get();
    (0..5_000).fold(InodeId::ROOT, |parent, _| add_directory(&mut shard, parent, 0));
    let steps = STEPS.get() - before;
    assert!(steps < 5 * 5_000, "{steps}");
    assert_eq!(shard.state.totals(InodeId::ROOT).directories, 5_000);
}

#[test]
fn changes_far_below_a_quota_do_not_walk_up_to_it() {
    let (mut shard, inode) = Shard::with_file();
    let bottom = (0..400).fold(InodeId::ROOT, |parent, _| add_directory(&mut shard, parent, 0));
    shard.run(0, link(inode, bottom)).unwrap();
    shard.run(0, Op::SetQuota { directory: InodeId::ROOT, limits: limits(&["bytes=10"]) }).unwrap();
    let restored = Shard { state: restore(image(&shard.state)).unwrap(), ..shard.clone() };
    let hashes = [shard, restored].map(|mut shard| {
        let lengthen = |size| Op::Lengthen { inode, size };
        assert!(steps(&mut shard, lengthen(6)) >= 400, "even a refused change fills the cache");
        for op in [lengthen(6), lengthen(5), mkdir(bottom, 0), unlink(bottom), link(inode, bottom)] {
            assert!(steps(&mut shard, op.clone()) < 10, "{op:?}");
        }
        assert_eq!(shard.run(0, lengthen(6)), Err(Refusal::QuotaExceeded));
        assert_eq!(shard.state.totals(InodeId::ROOT), Totals { files: 2, directories: 401, bytes: 10 });
        shard.state.hash()
    });
    assert_eq!(hashes[0], hashes[1]);
}

#[test]
fn a_file_with_many_links_is_recounted_in_bounded_steps() {
    for quota in [&[][..], &["bytes=1000000"]] {
        let (mut shard, inode) = Shard::with_file();
        shard.run(0, Op::SetQuota { directory: InodeId::ROOT, limits: limits(quota) }).unwrap();
        let parents: Vec<_> =
            (0..300).map(|number| add_directory(&mut shard, InodeId::ROOT, number)).collect();
        // The first name moves into the middle of a pass.
        shard.run_unchecked(0, Op::Link { inode, parent: parents[100], name: Name::new("first").unwrap() });
        shard.run_unchecked(
            0,
            Op::Unlink { parent: InodeId::ROOT, name: Name::new("f").unwrap(), expected: None },
        );
        parents.iter().for_each(|parent| shard.run_unchecked(0, link(inode, *parent)));
        shard.run_unchecked(0, Op::Lengthen { inode, size: 1 });
        for size in 2..8 {
            let parent = parents[size as usize * 40];
            for (op, names) in
                [(Op::Lengthen { inode, size }, 301), (unlink(parent), 300), (link(inode, parent), 301)]
            {
                assert!(steps(&mut shard, op) < 80);
                assert_eq!(
                    (shard.state.totals(InodeId::ROOT).bytes, check(&shard.state)),
                    (names * size, Ok(()))
                );
            }
        }
        assert!(!shard.state.quotas.recounts.is_empty());
        (0..10).for_each(|_| shard.run_unchecked(0, unlink(InodeId::ROOT)));
        assert!(shard.state.quotas.recounts.is_empty());
        assert_eq!((shard.state.totals(parents[100]).bytes, check(&shard.state)), (14, Ok(())));
    }
}

#[test]
fn use_follows_moved_directories_and_changed_quotas() {
    run("mkdir /a
         mkdir /a/d
         mkdir /a/d/in
         mkdir /b
         mkdir /b/e
         create /a/d/in/f
         link /a/d/in/f /a/d/g
         link /a/d/in/f /b/e/h
         quota /a bytes=10
         quota /b bytes=6
         truncate /a/d/g 4
         rename /a/d /b/e exchange => QuotaExceeded
         truncate /a/d/g 3
         rename /a/d /b/e exchange
         truncate /b/e/g 4 => QuotaExceeded
         quota /b/e/in bytes=4
         rename /b/e/in /a/d/in
         truncate /b/e/g 5 => QuotaExceeded
         quota /a/d/in
         truncate /b/e/g 5
         unlink /b/e/g
         rmdir /b/e
         rename /a/d /b
         truncate /b/h 50
         du / 2 3 100");
}

fn random_op(rng: &mut impl Rng, state: &State) -> Op {
    let mut pick = |kind| {
        let all: Vec<_> =
            state.namespace.attrs().map(|attr| attr.inode).filter(|inode| inode.kind() == kind).collect();
        all.get(rng.below(all.len().max(1) as u64) as usize).copied().unwrap_or(InodeId::ROOT)
    };
    let (parent, target_parent, inode) =
        (pick(IdKind::Directory), pick(IdKind::Directory), pick(IdKind::File));
    let [name, target_name] = [(); 2].map(|()| Name::new(rng.below(2).to_string()).unwrap());
    match rng.below(16) {
        0 | 1 => Op::Mkdir { parent, name, mode: 0o755, umasked: 0, uid: 0, gid: 0 },
        2 => Op::Create { parent, name, mode: 0o644, umasked: 0, uid: 0, gid: 0 },
        3 | 4 => Op::Link { inode, parent, name },
        5 => Op::Unlink { parent, name, expected: None },
        6 => Op::Rmdir { parent, name },
        7 => {
            let words = [&[][..], &["bytes=60"], &["soft-bytes=20", "grace=9", "inodes=12"]];
            Op::SetQuota { directory: parent, limits: limits(words[rng.below(3) as usize]) }
        }
        8..=10 => {
            Op::SetAttr { inode, change: AttrChange { size: Some(rng.below(30)), ..AttrChange::default() } }
        }
        number => {
            let mode = if number < 13 { RenameMode::Exchange } else { RenameMode::Replace };
            Op::Rename {
                source_parent: parent,
                source_name: name,
                target_parent,
                target_name,
                mode,
                expected: None,
            }
        }
    }
}

#[test]
fn a_replica_with_empty_caches_agrees_on_every_change() {
    let mut refused = 0;
    for seed in 0..6 {
        let (mut rng, mut shard) = (random::stream(seed, "quotas", 0, 0), Shard::new(StateConfig::default()));
        for second in 0..300 {
            if second % 10 == 0 {
                shard.collect();
            }
            let (op, time) = (random_op(&mut rng, &shard.state), second * 1_000_000_000);
            let mut restored = Shard { state: restore(image(&shard.state)).unwrap(), ..shard.clone() };
            restored.run_unchecked(time, op.clone());
            refused += usize::from(shard.run(time, op) == Err(Refusal::QuotaExceeded));
            assert_eq!(shard.state.hash(), restored.state.hash(), "seed {seed}, second {second}");
        }
    }
    assert!(refused > 0);
}

#[test]
fn the_slices_of_a_refused_commit_can_be_freed() {
    let (mut shard, file) = Shard::with_file();
    shard.run(0, Op::SetQuota { directory: InodeId::ROOT, limits: limits(&["bytes=10"]) }).unwrap();
    let slice = shard.grant(file, 1);
    let extent = FileExtent { offset: 0, length: 11, slice, slice_offset: 0 };
    assert_eq!(shard.commit(file, vec![stored(slice, 11)], vec![extent]), Err(Refusal::QuotaExceeded));
    assert_eq!(shard.state.slice_state(slice), SliceState::Pending(shard.session));
    shard.run(3, Op::AbandonSlices { slices: vec![slice] }).unwrap();
    assert_eq!((shard.state.slice_state(slice), shard.state.data.usage().stored), (SliceState::Forgotten, 0));
}

#[test]
fn each_name_counts_and_huge_files_do_not_overflow() {
    run("mkdir /a
         mkdir /a/b
         create /a/b/f
         link /a/b/f /a/g
         link /a/b/f /a/h
         symlink /s abc
         truncate /a/g 10
         du /a 3 1 30
         unlink /a/b/f
         rename /a/b /b
         du / 3 2 23
         link /a/g /b/f
         truncate /a/g 9223372036854775807
         du / 4 2 18446744073709551615
         truncate /a/g 1
         du / 4 2 6");
}

#[test]
fn a_hard_limit_refuses_only_net_growth() {
    run("mkdir /q
         mkdir /q/in
         mkdir /out
         create /out/f
         truncate /out/f 8
         as 7 quota /q inodes=3 => NotPermitted
         quota /q inodes=3 soft-inodes=4 => Invalid
         quota /q inodes=3 bytes=10
         quota /q/in bytes=100
         create /q/in/f
         truncate /q/in/f 11 => QuotaExceeded
         truncate /q/in/f 3
         link /out/f /q/g => QuotaExceeded
         rename /out /q/out => QuotaExceeded
         rename /out/f /q/in/f exchange
         rename /q/in/f /out/f exchange
         rename /out/f /q/in/f => QuotaExceeded
         truncate /q/in/f 2
         rename /out/f /q/in/f
         collect
         link /q/in/f /out/f
         truncate /out/f 11 => QuotaExceeded
         mkdir /q/d
         mkdir /q/e => QuotaExceeded
         quota /q inodes=0 bytes=0
         rename /q/in /q/d/in
         truncate /out/f 7
         rename /q/d/in /in
         quota /q
         mkdir /q/e");
}

#[test]
fn an_unlinked_file_grows_only_within_its_quota() {
    let mut shard =
        run_with(StateConfig::default(), "quota / bytes=10\ncreate /f\nsymlink /s abc\nopen /f\nunlink /f");
    shard.state = restore(image(&shard.state)).unwrap();
    let inode = shard.opened.unwrap();
    let results = [8, 7].map(|size| shard.run(9, Op::Lengthen { inode, size }).err());
    assert_eq!(results, [Some(Refusal::QuotaExceeded), None]);
    shard.collect();
}

#[test]
fn orphans_count_until_they_are_collected() {
    run("quota / bytes=10 inodes=3
         create /a
         truncate /a 6
         link /a /b => QuotaExceeded
         unlink /a
         du / 0 0 0
         create /b
         truncate /b 5 => QuotaExceeded
         truncate /b 4
         create /c
         rename /c /b
         create /d => QuotaExceeded
         truncate /b 1 => QuotaExceeded
         collect
         create /d
         truncate /b 10");
}

#[test]
fn an_orphan_outlives_its_directories_and_their_quotas() {
    let script = "mkdir /q
                  mkdir /q/a
                  mkdir /q/a/b
                  mkdir /q/new
                  quota /q bytes=10
                  quota /q/a bytes=5
                  create /q/a/b/f
                  truncate /q/a/b/f 5
                  open /q/a/b/f
                  unlink /q/a/b/f
                  rmdir /q/a/b
                  rename /q/new /q/a
                  rename /q /moved
                  create /moved/g
                  truncate /moved/g 6 => QuotaExceeded
                  truncate /moved/g 2
                  du /moved 1 1 2";
    let mut shard = run_with(StateConfig::default(), script);
    shard.state = restore(image(&shard.state)).unwrap();
    let inode = shard.opened.unwrap();
    let results = [9, 8].map(|size| shard.run(99, Op::Lengthen { inode, size }).err());
    assert_eq!(results, [Some(Refusal::QuotaExceeded), None]);
    assert_eq!(shard.state.quotas.removed_directories.len(), 2);
    shard.collect();
    assert!(shard.state.quotas.removed_directories.is_empty());
    let inode = walk(&shard, "/moved/g").unwrap().inode;
    shard.run(99, Op::Lengthen { inode, size: 10 }).unwrap();
}

#[test]
fn a_soft_limit_holds_when_its_grace_period_has_ended() {
    let mut shard = run_with(StateConfig::default(), "quota / soft-inodes=1 grace=10");
    let allows = |shard: &mut Shard, seconds: i64, op| shard.run(seconds * 1_000_000_000, op).is_ok();
    assert!([0, 5, 14].into_iter().all(|at| allows(&mut shard, at, mkdir(InodeId::ROOT, at as usize))));
    shard.state = restore(image(&shard.state)).unwrap();
    assert!(!allows(&mut shard, 15, mkdir(InodeId::ROOT, 15)));
    for name in ["0", "5"] {
        assert!(allows(&mut shard, 16, Op::Rmdir { parent: InodeId::ROOT, name: Name::new(name).unwrap() }));
    }
    assert!(allows(&mut shard, 17, mkdir(InodeId::ROOT, 17)));
    assert_eq!(
        shard.state.quotas.get(InodeId::ROOT).unwrap().inodes_grace_end,
        Some(WallTime(27_000_000_000))
    );
}

#[test]
fn space_shows_the_tightest_quota_within_the_top() {
    let script = "mkdir /a\ncreate /a/f\nsymlink /s abc\nquota / bytes=10\nquota /a soft-bytes=8 bytes=9";
    let shard = run_with(StateConfig::default(), script);
    let [directory, file] = ["/a", "/a/f"].map(|path| walk(&shard, path).unwrap().inode);
    let shown = |limit, used| Ok(Answer::Space { bytes: Some(LimitUse { limit, used }), inodes: None });
    assert_eq!(space(&shard.state, file, &|_| true), shown(10, 3));
    assert_eq!(space(&shard.state, file, &|quota| quota == directory), shown(8, 0));
}

#[test]
fn totals_are_exact_while_a_deep_tree_is_partly_propagated() {
    let mut shard = Shard::new(StateConfig::default());
    let mut chain = vec![InodeId::ROOT];
    for depth in 0..1_500 {
        chain.push(add_directory(&mut shard, chain[depth], 0));
    }
    assert!(!shard.state.quotas.totals.is_empty() && !shard.state.quotas.unpropagated.is_empty());
    for state in [&shard.state, &restore(image(&shard.state)).unwrap()] {
        assert_eq!(check(state), Ok(()));
        for depth in [0, 700, 1_499] {
            assert_eq!(
                state.totals(chain[depth]),
                Totals { directories: 1_500 - depth as u64, ..Totals::default() }
            );
        }
    }
}

#[test]
fn the_bytes_of_a_quota_are_pinned() {
    let limits = limits(&["soft-bytes=1", "inodes=2", "grace=3"]);
    let mut bytes = Vec::new();
    Quota { limits, bytes_grace_end: Some(WallTime(4)), inodes_grace_end: None }
        .put(&InodeId::ROOT, &mut bytes);
    let hex: String = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
    let fields =
        "0100000000000001 010100000000000000 00 00 010200000000000000 03000000 00 010400000000000000 00 00";
    assert_eq!(hex, fields.replace(' ', ""));
}

#[test]
fn an_unnamed_file_is_limited_like_an_orphan_until_its_only_link() {
    let mut shard = run_with(StateConfig::default(), "quota / bytes=10 inodes=1");
    let parent = InodeId::ROOT;
    let create = Op::CreateUnnamed { parent, mode: 0o600, umasked: 0, uid: 0, gid: 0 };
    shard.run(9, create.clone()).unwrap();
    assert_eq!(shard.run(9, create), Err(Refusal::QuotaExceeded));
    shard.state = restore(image(&shard.state)).unwrap();
    let inode = shard.state.namespace.orphans_from(None).next().unwrap();
    let results = [11, 7].map(|size| shard.run(9, Op::Lengthen { inode, size }).err());
    assert_eq!(results, [Some(Refusal::QuotaExceeded), None]);
    shard.run(9, link(inode, parent)).unwrap();
    shard.collect();
    assert_eq!(shard.state.totals(parent).bytes, 7);
    shard.run(9, unlink(parent)).unwrap();
    assert_eq!(shard.run(9, link(inode, parent)), Err(Refusal::NotFound));
}

#[test]
fn a_whiteout_counts_as_a_file() {
    run("quota / inodes=2
         create /a
         rename /a /b whiteout
         du / 2 0 0
         rename /b /c whiteout => QuotaExceeded
         rename /b /a whiteout => QuotaExceeded
         quota / inodes=3
         rename /b /a whiteout
         du / 2 0 0");
}
