//! Tests of totals and quotas.

use super::Shard;
use super::script::{run, run_with, walk};
use crate::image::{image, restore};
use crate::query::space;
use crate::state::{StateConfig, StateRecord, check};
use mooseng_core::id::InodeId;
use mooseng_core::level::Level;
use mooseng_core::namespace::{Allowance, Answer, Limit, Name, Op, Quota, QuotaLimits, Refusal, Totals};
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
         rename /out/f /q/in/f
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
fn an_unlinked_file_may_grow_only_by_what_was_free() {
    let mut shard =
        run_with(StateConfig::default(), "quota / bytes=10\ncreate /f\nsymlink /s abc\nopen /f\nunlink /f");
    shard.state = restore(image(&shard.state)).unwrap();
    let inode = shard.opened.unwrap();
    let results = [8, 7].map(|size| shard.run(9, Op::Lengthen { inode, size }).err());
    assert_eq!(results, [Some(Refusal::QuotaExceeded), None]);
    shard.collect();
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
    assert_eq!(shard.state.quota(InodeId::ROOT).unwrap().inodes_grace_end, Some(WallTime(27_000_000_000)));
}

#[test]
fn space_shows_the_tightest_quota_within_the_top() {
    let script = "mkdir /a\ncreate /a/f\nsymlink /s abc\nquota / bytes=10\nquota /a soft-bytes=8 bytes=9";
    let shard = run_with(StateConfig::default(), script);
    let [directory, file] = ["/a", "/a/f"].map(|path| walk(&shard, path).unwrap().inode);
    let shown = |limit, used| Ok(Answer::Space { bytes: Some(Allowance { limit, used }), inodes: None });
    assert_eq!(space(&shard.state, file, InodeId::ROOT), shown(10, 3));
    assert_eq!(space(&shard.state, file, directory), shown(8, 0));
}

#[test]
fn totals_are_exact_while_a_deep_tree_is_partly_propagated() {
    let mut shard = Shard::new(StateConfig::default());
    let mut chain = vec![InodeId::ROOT];
    for depth in 0..1_500 {
        shard.run_unchecked(0, mkdir(chain[depth], 0));
        chain.push(shard.state.find(chain[depth], &Name::new("0").unwrap()).unwrap().1);
    }
    assert!(!shard.state.propagated.is_empty() && !shard.state.unpropagated.is_empty());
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
fn quotas_need_their_level_and_their_bytes_are_pinned() {
    let limits = limits(&["soft-bytes=1", "inodes=2", "grace=3"]);
    let mut older = Shard::new(StateConfig { level: Level::ACLS, ..StateConfig::default() });
    older.run_unchecked(0, Op::SetQuota { directory: InodeId::ROOT, limits });
    assert_eq!(older.state.quota(InodeId::ROOT), None);
    let mut bytes = Vec::new();
    Quota { limits, bytes_grace_end: Some(WallTime(4)), inodes_grace_end: None }
        .put(&InodeId::ROOT, &mut bytes);
    let hex: String = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
    let fields =
        "0100000000000001 03000000 010100000000000000 00 010400000000000000 00 010200000000000000 00";
    assert_eq!(hex, fields.replace(' ', ""));
}
