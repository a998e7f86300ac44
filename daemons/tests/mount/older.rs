//! A cluster starts from a data directory that an older build wrote.
//!
//! `daemons/tests/older/make` creates these fixtures. There is one for each format that was released or that
//! may hold user data, all below the newest format level.

use super::{Mounted, can_mount};
use crate::binary::{failure, stdout};
use crate::support::{TempDir, wait_for};
use crate::{CHUNKS, chunk_port};
use mooseng_core::level::Level;
use rustix::fs::getxattr;
use serde_json::{Value, json};
use std::path::Path;
use std::process::Command;

/// The servers' addresses are part of their data, so the ports are always these. No other test uses them.
const PORT: u32 = 9_521;

#[test]
fn data_directories_of_older_builds_are_read() {
    if !can_mount("data_directories_of_older_builds_are_read") {
        return;
    }
    let fixtures = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/older");
    let mut names: Vec<_> = std::fs::read_dir(&fixtures)
        .expect("readdir")
        .filter_map(|entry| entry.expect("readdir").file_name().into_string().ok())
        .filter_map(|name| name.strip_suffix(".tar.gz").map(str::to_owned))
        .collect();
    names.sort();
    assert!(!names.is_empty(), "no data directory in {}", fixtures.display());
    for name in names {
        eprintln!("{name}");
        check_fixture(&fixtures, &name);
    }
}

fn check_fixture(fixtures: &Path, name: &str) {
    let unpacked = TempDir::fresh();
    let archive = fixtures.join(format!("{name}.tar.gz"));
    let tar = Command::new("tar")
        .args(["--strip-components=1", "-xzf"])
        .arg(&archive)
        .arg("-C")
        .arg(unpacked.path())
        .status();
    assert!(tar.expect("tar starts").success(), "{} is unpacked", archive.display());
    let expected = std::fs::read_to_string(fixtures.join(format!("{name}.manifest"))).expect("read");
    let mounted = start(unpacked);
    assert_same(&manifest(fixtures, &mounted), &expected);
    let mut value = [0; 16];
    let length = getxattr(mounted.path("tree/small"), "user.colour", &mut value[..]).expect("getxattr");
    assert_eq!(&value[..length], b"green");
    let level = mounted.cluster.json(&["upgrade", "status"])["level"].as_u64().expect("a level");
    if level < Level::ACLS.get().into() {
        super::acls::acls_are_refused(&mounted);
    } else {
        assert_eq!(
            mounted.cluster.json(&["set"]),
            json!({ "repair.rate": 64 << 20, "scrub.rate": 64 << 20, "repair.share": null })
        );
        for directory in ["snapshot", "journal"] {
            // A header and five entries.
            assert_eq!(
                getxattr(mounted.path(directory), "system.posix_acl_default", &mut [0; 64][..]),
                Ok(44)
            );
        }
    }
    let files = mounted.shell("find . ! -type d | wc -l");
    assert_eq!(mounted.cluster.json(&["du", "/"])["files"].to_string(), files.trim());
    if level < Level::QUOTAS.get().into() {
        let (_, line) = failure(mounted.cluster.run(&["quota", "set", "/", "--inodes", "1"]));
        assert!(line.contains("run `mooseng upgrade finish`"), "{line}");
    }
    let has_records = level > Level::BASE.get().into();
    if has_records {
        check_records(&mounted);
    }

    // Modify the tree. Both old and new data must survive a restart.
    mounted.shell("echo new >> tree/numbers && tail -n 2 tree/deep/second-name > tree/new && sync tree/new");
    mounted.shell("rm -r 'tree/a name with spaces' tree/sparse && truncate -s 10 tree/overwritten");
    let written = manifest(fixtures, &mounted);
    let Mounted { point, cluster } = mounted;
    let mounted = start(cluster.stop());
    drop(point);
    assert_same(&manifest(fixtures, &mounted), &written);
    assert_eq!(mounted.shell("cat tree/new"), "20000\nnew\n");

    // The directory has kept its level so far. Its data must also survive the rise.
    let finish = || mounted.cluster.run(&["upgrade", "finish"]);
    let finished = stdout(wait_for("all servers answer", finish, |output| output.status.success()));
    assert!(finished.starts_with("servers now write the formats of "), "{finished}");
    let Mounted { point, cluster } = mounted;
    let mounted = start(cluster.stop());
    drop(point);
    assert_same(&manifest(fixtures, &mounted), &written);
    assert_eq!(mounted.cluster.json(&["upgrade", "status"])["level"], Level::NEWEST.get());
    if has_records {
        check_records(&mounted);
    }

    // It also becomes a cluster of several groups, without a restart.
    let add = || mounted.cluster.run(&["group", "add", "--preview"]);
    wait_for("all servers answer", add, |output| output.status.success());
    let move_half = || mounted.cluster.run(&["slot", "move", "0-2047", "--to", "2"]);
    wait_for("the slots have moved", move_half, |output| output.status.success());
    assert_same(&manifest(fixtures, &mounted), &written);
    mounted.stop();
}

/// `make` has written each kind of record twice: before the last snapshot, and after it.
fn check_records(Mounted { cluster, .. }: &Mounted) {
    let columns = |list: &Value, keys: &[&str]| -> Vec<Value> {
        let rows = list.as_array().expect("a list").iter();
        rows.map(|row| keys.iter().map(|key| row[*key].clone()).collect()).collect()
    };
    let hosts = columns(&cluster.json(&["node", "ls", "--all"]), &["name", "rack", "state"]);
    assert_eq!(hosts[3..], [json!(["local4", "a", "removed"]), json!(["local5", "b", "removed"])]);
    let mut exports = columns(&cluster.json(&["access", "ls"]), &["path", "writable", "squash", "gid"]);
    exports.sort_by_key(Value::to_string);
    assert_eq!(exports, ["/journal", "/snapshot"].map(|path| json!([path, true, "all", 1_001])));

    let status =
        wait_for("the cluster is healthy", || cluster.status(), |status| status["health"] == "HEALTHY");
    let servers = columns(&status["chunk_servers"], &["server", "maintenance_ms_left"]);
    assert!(servers.len() == 2 && servers.iter().all(|server| server[1].is_u64()), "{servers:?}");
    // Without `--force`, this succeeds only for a server that is known to be retired.
    cluster.run_ok(&["node", "retire", "103"]);
    let file = cluster.directory().join("backup");
    let backup = cluster.json(&["backup", "--verify", file.to_str().expect("UTF-8")]);
    assert_eq!(status["backup"]["index"], backup["index"]);
    assert!(status["backup"]["held_bytes"].as_u64() >= Some(100_000), "{}", status["backup"]);
}

fn start(data: TempDir) -> Mounted {
    assert_eq!(chunk_port(PORT), 9_524, "the fixtures' chunk server port");
    Mounted::start_in(data, PORT, CHUNKS, &["--groups", "1"])
}

fn manifest(fixtures: &Path, mounted: &Mounted) -> String {
    stdout(Command::new(fixtures.join("manifest")).arg(mounted.point.path()).output().expect("a shell"))
}

/// Reports only the first differing line, because a manifest has hundreds.
fn assert_same(found: &str, expected: &str) {
    let differs = found.lines().zip(expected.lines()).find(|(found, expected)| found != expected);
    assert_eq!(differs, None, "the first line that differs: found, and expected");
    assert_eq!(found.lines().count(), expected.lines().count(), "entries");
}
