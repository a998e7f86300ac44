//! The operator's commands for the trash and snapshots, and their figures in `status`.

use super::Mounted;
use crate::binary::{failure, stdout};
use crate::support::wait_for;
use serde_json::{Value, json};
use std::process::Output;
use std::time::Duration;

/// A younger file skips the trash.
const FILE_AGE: Duration = Duration::from_secs(6);

fn run(mounted: &Mounted, line: &str) -> Output {
    let line = line.replace("MOUNT", mounted.point.as_str());
    mounted.cluster.run(&Vec::from_iter(line.split(' ')))
}

#[track_caller]
fn ok(mounted: &Mounted, line: &str) -> String {
    stdout(run(mounted, line))
}

/// One field of each row of a list.
#[track_caller]
fn column(mounted: &Mounted, line: &str, field: &str) -> Value {
    let reply: Value = serde_json::from_str(&ok(mounted, &format!("{line} --json"))).expect("JSON");
    let rows = ["entries", "snapshots", "schedules"].iter().find_map(|key| reply.get(key)).expect("rows");
    rows.as_array().expect("a list").iter().map(|row| row[field].clone()).collect()
}

fn wait_for_figure(mounted: &Mounted, subject: &str, field: &str, expected: u64) {
    let read = || mounted.cluster.status()[subject].clone();
    wait_for(&format!("{subject}.{field} is {expected}"), read, |figures| figures[field] == expected);
}

#[test]
fn operators_manage_the_trash_and_snapshots() {
    let Some(mounted) = Mounted::start("operators_manage_the_trash_and_snapshots") else { return };
    mounted.shell(
        "mkdir -p home/anna/src other db one/tree; touch one/key one/1 one/2 one/keys one/tree/a one/tree/b
         for file in home/anna/src/a other/b db/table db/old; do head -c 8192 /dev/urandom >$file; done; sync .",
    );
    ok(&mounted, "snapshot create MOUNT/db monday");
    wrong_input_gets_one_line(&mounted);
    std::thread::sleep(FILE_AGE);
    a_purge_stays_in_its_tree(&mounted);
    one_name_is_purged_alone(&mounted);
    snapshots_are_compared_and_outlive_their_directory(&mounted);
    a_schedule_leaves_its_snapshots(&mounted);
    mounted.stop();
}

fn wrong_input_gets_one_line(mounted: &Mounted) {
    for (line, code, phrase) in [
        ("trash set /home 7", 2, "retention: `7` has no unit"),
        ("trash set /db/table 7d", 1, "/db/table: not a directory"),
        ("trash purge /typo --yes", 1, "/typo: not in the trash"),
        ("trash ls /typo", 1, "/typo: no such"),
        ("snapshot create /db a/b", 2, "without `/`"),
        ("snapshot create /db monday", 1, "name: "),
        ("snapshot create /typo monday", 1, "path: "),
        ("snapshot rm /db typo", 1, "no snapshot \"typo\""),
        ("snapshot diff /db monday typo", 1, "no snapshot \"typo\""),
        ("snapshot schedule /db --keep 1h", 2, "PERIOD=COUNT"),
        ("snapshot schedule --off", 2, "<PATH>"),
    ] {
        let (exit_code, error) = failure(run(mounted, line));
        assert!(
            exit_code == Some(code) && error.contains(phrase) && error.lines().count() == 1,
            "{line}: {error}"
        );
    }
}

fn one_name_is_purged_alone(mounted: &Mounted) {
    mounted.shell("cd one; mv 1 key; mv 2 key; rm -r keys tree; sync .");
    for (path, names) in [("/one/key", "2 names"), ("MOUNT/one/tree/a", "1 name"), ("/one/tree", "2 names")] {
        assert_eq!(ok(mounted, &format!("trash purge {path} --yes")), format!("purged {names}\n"));
    }
    assert_eq!(column(mounted, "trash ls /one", "name"), json!(["keys"]));
    mounted.shell("test -f one/key");
}

fn a_purge_stays_in_its_tree(mounted: &Mounted) {
    let retentions = || ["/home", "/home/anna/src"].map(|path| ok(mounted, &format!("trash show {path}")));
    ok(mounted, "trash set MOUNT/home 0");
    assert_eq!(retentions(), ["0\n", "1d\n"]);
    ok(mounted, "trash set /home 7d -r");
    assert_eq!(retentions(), ["7d\n", "7d\n"]);
    mounted.shell("rm -r home/anna/src other/b; sync .");
    assert!(ok(mounted, "trash ls /home/anna").ends_with("  src/\n"));
    assert_eq!(column(mounted, "trash ls MOUNT/home/anna/src", "name"), json!(["a"]));
    wait_for_figure(mounted, "trash", "bytes", 16_384);
    assert_eq!(ok(mounted, "trash purge /home --yes"), "purged 2 names\n");
    assert_eq!(column(mounted, "trash ls /home/anna", "name"), json!([]));
    assert_eq!(column(mounted, "trash ls /other", "name"), json!(["b"]));
    wait_for_figure(mounted, "trash", "bytes", 8_192);
}

fn snapshots_are_compared_and_outlive_their_directory(mounted: &Mounted) {
    mounted.shell(
        "dd if=/dev/urandom of=db/table bs=4096 seek=1 count=1 conv=notrunc; mv db/old 'db/n\nw'; sync .",
    );
    assert_eq!(ok(mounted, "snapshot create /db tuesday"), "created /db/.mooseng/snapshots/tuesday\n");
    assert_eq!(ok(mounted, "snapshot diff /db monday tuesday"), "M .\n+ n\\x0aw\n- old\nM table\n");
    assert_eq!(ok(mounted, "snapshot diff /db tuesday monday -0"), "M .\0- n\nw\0+ old\0M table\0");
    let objects = ok(mounted, "snapshot diff /db monday tuesday --json");
    let table: Value = serde_json::from_str(objects.lines().last().expect("a line")).expect("JSON");
    assert_eq!(table["ranges"], json!([{ "offset_bytes": 4_096, "length_bytes": 4_096 }]));
    wait_for_figure(mounted, "snapshots", "bytes", 4_096);
    let held = || column(mounted, "snapshot ls /db", "bytes");
    wait_for("all groups answer", held, |bytes| *bytes == json!([4_096, 0]));
    mounted.shell("rm -r db; sync .");
    assert_eq!(column(mounted, "snapshot ls", "path"), json!(["/db", "/db"]));
    ok(mounted, "snapshot rm /db monday --yes");
    assert_eq!(column(mounted, "snapshot ls", "name"), json!(["tuesday"]));
    ok(mounted, "snapshot rm /db tuesday --yes");
    wait_for_figure(mounted, "snapshots", "bytes", 0);
}

fn a_schedule_leaves_its_snapshots(mounted: &Mounted) {
    ok(mounted, "snapshot schedule /home --keep 24h=1");
    assert_eq!(column(mounted, "snapshot schedule", "keep"), json!(["1d=1"]));
    wait_for_figure(mounted, "snapshots", "count", 1);
    wait_for_figure(mounted, "snapshots", "schedules", 1);
    mounted.shell("rm -r home; sync .");
    assert_eq!(ok(mounted, "snapshot schedule /home --off"), "/home has no schedule\n");
    assert_eq!(column(mounted, "snapshot schedule", "keep"), json!([]));
    assert_eq!(column(mounted, "snapshot ls /home", "scheduled"), json!([true]));
}
