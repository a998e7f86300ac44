//! `mooseng file du` against GNU du and find, and quotas as programs meet them.

use super::{ExtraMount, Mounted, errno};
use crate::binary::failure;
use crate::support::wait_for;
use serde_json::json;
use std::fmt::Debug;
use std::fs::{self, File};
use std::os::unix::fs::FileExt;

const EDQUOT: Option<i32> = Some(122);

/// Runs a command that must fail with EDQUOT.
const REFUSED: &str = r#"refused() { if out=$(LC_ALL=C "$@" 2>&1); then echo "$* passed" >&2; exit 1; fi
                                     case $out in *"quota exceeded"*) ;; *) echo "$*: $out" >&2; exit 1; esac; }"#;

/// One group shows totals and limits at once, and several after a delay.
#[track_caller]
fn assert_shows<T: PartialEq<U> + Debug, U: Debug>(mounted: &Mounted, read: impl Fn() -> T, expected: U) {
    let first = read();
    if mounted.cluster.json(&["cluster", "group", "ls"])["groups"][1].is_null() {
        return assert_eq!(first, expected);
    }
    wait_for("the groups have exchanged their totals", read, |shown| *shown == expected);
}

pub(super) fn totals_match_du_and_find(mounted: &Mounted) {
    let counted = mounted.shell(
        "mkdir -p tree/a/b moved/c; seq 1 5000 > tree/a/f; ln tree/a/f tree/g; ln -s a/f tree/s; mkfifo tree/p
         truncate -s 1E moved/c/sparse; mv moved tree/a; echo more >> tree/g; seq 9 > tree/gone; rm tree/gone
         sync .
         find tree ! -type d | wc -l; find tree -mindepth 1 -type d | wc -l; du -sbl tree | cut -f 1",
    );
    let counted: Vec<u64> = counted.lines().map(|line| line.parse().expect("a number")).collect();
    let expected =
        json!({ "path": "/tree", "files": counted[0], "directories": counted[1], "bytes": counted[2] });
    assert_shows(mounted, || mounted.cluster.json(&["file", "du", "/tree"]), expected);
    assert_shows(
        mounted,
        || mounted.cluster.run_ok(&["file", "du", "/tree"]),
        "FILES  DIRECTORIES  SIZE     PATH\n5      4            1.0 EiB  /tree\n",
    );
    mounted.shell("rm -r tree");
}

pub(super) fn quotas_are_enforced(mounted: &Mounted) {
    let quota =
        |words: &str| mounted.cluster.run(&["quota"].into_iter().chain(words.split(' ')).collect::<Vec<_>>());
    let set = |words: &str| assert!(quota(&format!("set {words}")).status.success(), "{words}");
    let shell = |script: &str| mounted.shell(&format!("{REFUSED}\n{script}"));
    shell("mkdir -p q/inner big; head -c 600000 /dev/zero > big/f");
    set("/q --bytes 1MiB");
    set("/q --inodes 4");
    set("/q/inner --soft-inodes 0");
    assert!(failure(quota("set /q --soft-inodes 5")).1.contains("above its hard limit"));
    shell("head -c 524288 /dev/zero > q/inner/half");
    let df = || shell("stat -f -c '%b %f %c %d' q; stat -f -c '%b %f' q/inner/half");
    assert_shows(mounted, df, "256 128 4 2\n256 128\n");
    let part = ExtraMount::start_with(&[&format!("{}:/q", mounted.cluster.addresses())]);
    let df =
        shell(&format!("df -k --output=size,avail,itotal {} | tail -1 | xargs", part.point.path().display()));
    assert_eq!(df, "1024 512 4\n", "a mounted subdirectory shows its quota");
    drop(part);
    // Without a count, only an error stops dd.
    shell(
        "refused dd if=/dev/zero of=q/endless bs=1M
         refused dd if=/dev/zero of=q/endless bs=600000 count=1
         refused truncate -s 2M q/endless; refused fallocate -l 2M q/endless
         refused mv big q/; refused ln big/f q/link
         dd if=/dev/urandom of=q/inner/half bs=4096 count=128 conv=notrunc,fsync status=none
         mkdir q/last; refused mkdir q/more; refused touch q/more; mv q/last q/renamed",
    );
    let listed = &mounted.cluster.json(&["quota", "ls"])["quotas"];
    assert_eq!(listed[0]["inodes"], json!({ "used": 4, "soft": null, "hard": 4, "grace_end": null }));
    assert!(listed[1]["path"] == "/q/inner" && listed[1]["inodes"]["grace_end"].is_string(), "{listed}");
    assert!(quota("rm /q").status.success());
    assert!(!quota("set /q --grace 1s").status.success(), "a grace period needs a limit");
    set("/q/inner --grace 0s");
    // The first sync reports the data that dd has lost.
    shell("mv big q/; refused touch q/inner/late; rm -r q; sync . || sync .");
    assert_eq!(mounted.cluster.json(&["quota", "ls"])["quotas"], json!([]));
}

pub(super) fn a_removed_file_counts_while_it_is_open(mounted: &Mounted) {
    mounted.shell("mkdir claim");
    mounted.cluster.run_ok(&["quota", "set", "/claim", "--bytes", "1M"]);
    // A read lets the mount defer its close, which must not keep the space.
    mounted.shell(
        "for name in a b c; do
             dd if=/dev/zero of=claim/$name bs=1M count=1 conv=fsync status=none; cat claim/$name >/dev/null
             rm claim/$name
         done
         mkdir claim/gone",
    );
    let held = File::create(mounted.path("claim/gone/held")).expect("create");
    mounted.shell("rm -r claim/gone");
    held.write_all_at(&vec![1; 600_000], 0).expect("write");
    held.sync_all().expect("fsync");
    let other = File::create(mounted.path("claim/other")).expect("create");
    assert_eq!(errno(other.set_len(600_000)), EDQUOT);
    other.set_len(400_000).expect("ftruncate");
    assert_eq!(errno(held.set_len(700_000)), EDQUOT);
    drop(held);
    wait_for("the closed file no longer counts", || errno(other.set_len(1 << 20)), Option::is_none);
    drop(other);
    mounted.shell("rm -r claim");
}

pub(super) fn a_program_recovers_from_dropped_data(mounted: &Mounted) {
    mounted.shell("mkdir small");
    mounted.cluster.run_ok(&["quota", "set", "/small", "--bytes", "0.5M"]);
    let path = mounted.path("small/file");
    let file = File::create(&path).expect("create");
    let fill = || (0..1 << 16).find_map(|block: u64| errno(file.write_all_at(&[1; 1 << 16], block << 16)));
    assert_eq!(fill(), EDQUOT);
    file.set_len(0).expect("ftruncate");
    file.write_all_at(b"fits", 0).expect("write");
    let sync_later = || errno(File::open(&path).expect("open").sync_all());
    assert_eq!(sync_later(), None, "the truncation has removed all dropped data");
    // Only without a delegation, this call gets the error itself.
    if file.write_all_at(b"far", 1 << 20).is_ok() {
        assert_eq!([sync_later(), sync_later()], [EDQUOT, None]);
        assert_eq!([errno(file.sync_all()), errno(file.sync_all())], [EDQUOT, None]);
    }
    drop(file);
    assert_eq!(mounted.shell("cat small/file"), "fits");
    let rewrite =
        "head -c 2M /dev/zero >small/big 2>/dev/null || sleep 2; echo fits >small/big; sync small/big";
    assert_eq!(mounted.shell(&format!("{rewrite} && cat small/big; rm -r small")), "fits\n");
}

pub(super) fn a_moved_directory_counts_with_its_buffered_data(mounted: &Mounted) {
    // At this depth, a directory is in the group of its parent.
    mounted.shell("mkdir -p tight outside/moved/below");
    mounted.cluster.run_ok(&["quota", "set", "/tight", "--bytes", "1K"]);
    let file = File::create(mounted.path("outside/moved/below/file")).expect("create");
    file.write_all_at(&[1; 2_000], 0).expect("write");
    // Starting `mv` would close a copy of the descriptor, and so commit the data.
    assert_eq!(errno(fs::rename(mounted.path("outside/moved"), mounted.path("tight/inside"))), EDQUOT);
    file.sync_all().expect("fsync");
    drop(file);
    mounted.shell("rm -r tight outside");
}
