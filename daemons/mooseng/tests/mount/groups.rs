//! A cluster of four metadata groups, in which every new directory is in another group than its parent.

use super::{ExtraMount, Mounted};
use crate::binary::{self, failure};
use crate::support::{TempDir, wait_for, wait_until};
use crate::{Cluster, SERVERS, chunk_port, free_port};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use std::fs;
use std::io::Write;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::Path;
use std::sync::atomic::{AtomicUsize, Ordering};

pub(super) const OPTIONS: [&str; 4] = ["--raft-groups", "4", "--remote-directories", "100"];
/// One more than a file has copies, so that one can be drained.
const CHUNKS: u32 = 3;

#[test]
fn several_groups_survive_kills_and_restarts() {
    let case = "several_groups_survive_kills_and_restarts";
    let Some(mounted) = Mounted::start_with(case, CHUNKS, &OPTIONS) else { return };
    mounted.shell("mkdir -p work/done");
    commands_show_the_groups(&mounted.cluster);
    let rounds = change_while_servers_die(&mounted);
    a_drain_covers_all_groups(&mounted.cluster);
    check(&mounted, ExtraMount::start(&mounted.cluster, &[]).point.path(), rounds);
    let port = mounted.cluster.port;
    let data = mounted.cluster.stop();
    // The check waits until this server votes in all groups again.
    fs::remove_dir_all(data.path().join("meta-2")).expect("remove");
    let mounted = Mounted::start_in(data, port, CHUNKS, &[]);
    check(&mounted, mounted.point.path(), rounds);
    mounted.stop();
}

#[test]
fn groups_are_added_while_a_mount_works() {
    let case = "groups_are_added_while_a_mount_works";
    let Some(mounted) = Mounted::start_with(case, CHUNKS, &["--raft-groups", "1"]) else { return };
    let (cluster, add) = (&mounted.cluster, ["cluster", "group", "create"]);
    mounted.shell("mkdir -p work/done");
    cluster.run_ok(&["quota", "set", "/work", "--soft-inodes", "5"]);

    let mut rounds = 0;
    std::thread::scope(|scope| {
        let adding = scope.spawn(|| (2..=4).for_each(|group| assert_eq!(cluster.json(&add)["group"], group)));
        while !adding.is_finished() {
            change(&mounted.path("work"), rounds).unwrap_or_else(|error| panic!("round {rounds}: {error}"));
            rounds += 1;
        }
    });
    let (port, data) = (cluster.port, mounted.cluster.stop());
    fs::remove_dir_all(data.path().join("meta-2")).expect("remove");
    let mounted = Mounted::start_in(data, port, CHUNKS, &[]);
    check(&mounted, mounted.point.path(), rounds);
    mounted.stop();
}

#[test]
fn a_cluster_without_memory_has_warned_and_still_deletes() {
    let case = "a_cluster_without_memory_has_warned_and_still_deletes";
    let Some(mounted) = Mounted::start_with(case, CHUNKS, &["--metadata-budget", "1MiB"]) else { return };
    let warns = || {
        let status = mounted.cluster.run(&["status", "--json"]).stdout;
        String::from_utf8_lossy(&status).contains("of its memory budget")
    };
    mounted.shell("mkdir links && echo kept > file");
    let mut links = (0..1_000).map(|number| {
        std::os::unix::fs::symlink("x".repeat(4_000), mounted.path(&format!("links/{number}")))
    });
    while !warns() {
        (0..10).for_each(|_| links.next().expect("a warning in time").expect("the warning comes first"));
    }
    let refusal = links.find_map(Result::err).expect("the budget ends");
    assert_eq!(refusal.kind(), std::io::ErrorKind::StorageFull);
    assert_eq!(mounted.shell("rm -r links && cat file"), "kept\n");
    wait_for("the warning ends", warns, |warns| !*warns);
    wait_for("files can be written", || fs::write(mounted.path("new"), "data").err(), Option::is_none);
    mounted.stop();
}

#[test]
fn writers_in_several_groups_share_exactly_a_hard_limit() {
    let case = "writers_in_several_groups_share_exactly_a_hard_limit";
    let Some(mounted) = Mounted::start_with(case, CHUNKS, &OPTIONS) else { return };
    mounted.shell("mkdir top");
    mounted.cluster.run_ok(&["quota", "set", "/top", "--inodes", "300"]);
    let count = mounted.shell(
        "cd top; mkdir -p a/b/c d/e
         for directory in $(find .); do (n=0; while mkfifo $directory/$n; do n=$((n + 1)); done) & done; wait
         find . -mindepth 1 | wc -l",
    );
    assert_eq!(count, "300\n");
    mounted.stop();
}

#[test]
fn one_server_runs_several_groups_and_keeps_their_number() {
    let start = |data, port, groups: &[&str]| {
        let options = [&["--servers", "1", "--chunks", "0", "--mount", "none"], groups].concat();
        Cluster::start_with(data, port, &options, "ready: ")
    };
    let port = free_port();
    let cluster = start(TempDir::fresh(), port, &OPTIONS);
    cluster.run_ok(&["debug", "ns", "mkdir", "-p", "/a/b/c"]);
    let data = cluster.stop();
    let (first, chunks) = (port.to_string(), chunk_port(port).to_string());
    let up = ["up", "--servers", "1", "--mount", "none", "--port", &first, "--chunk-port", &chunks];
    let (_, line) =
        failure(binary::run(&[&up[..], &["--data", data.as_str(), "--raft-groups", "2"]].concat()));
    assert!(
        line.ends_with("was created with --raft-groups 4; omit the option, or choose another --data\n"),
        "{line}"
    );
    let cluster = start(data, port, &["--raft-groups", "4"]);
    assert_eq!(cluster.run_ok(&["debug", "ns", "ls", "/a/b"]), "c\n");
    cluster.stop();
}

#[test]
fn one_group_is_split_and_its_slots_move_while_programs_work() {
    let case = "one_group_is_split_and_its_slots_move_while_programs_work";
    let Some(mounted) = Mounted::start_with(case, CHUNKS, &["--raft-groups", "1"]) else { return };
    let (cluster, other) = (&mounted.cluster, ExtraMount::start(&mounted.cluster, &[]));
    mounted.shell("mkdir -p work/done");
    let [locked, mut orphan] =
        ["locked", "orphan"].map(|name| fs::File::create_new(mounted.path(name)).expect("create"));
    locked.lock().expect("lock");
    orphan
        .write_all(b"kept")
        .and_then(|()| fs::remove_file(mounted.path("orphan")))
        .expect("write and unlink");
    let rounds = change_during(&mounted, |wait_for_changes| {
        for (group, count) in [("1", 2_048), ("1", 1_024), ("2", 1_024)] {
            wait_for_changes();
            assert_eq!(
                cluster.json(&["cluster", "group", "split", group])["moved"].as_array().map(Vec::len),
                Some(count)
            );
        }
        for group in ["4", "1", "3"] {
            cluster.run_ok(&["cluster", "slot", "move", "/", "/work", "/work/done", "--to", group]);
            assert_eq!(
                cluster.json(&["cluster", "slot", "ls", "/work"])["slots"][0]["group"].to_string(),
                group
            );
            wait_for_changes();
        }
        assert_eq!(cluster.json(&["cluster", "group", "rm", "3"])["removed"], true);
        wait_for_changes();
        assert!(
            failure(cluster.run(&["cluster", "slot", "move", "7", "--to", "3"]))
                .1
                .contains("there is no group 3")
        );
        assert_eq!(cluster.json(&["cluster", "group", "create"])["group"], 5);
    });
    assert!(
        failure(cluster.run(&["cluster", "slot", "move", "7", "--to", "9"]))
            .1
            .contains("to: there is no group 9")
    );
    assert_eq!(cluster.json(&["cluster", "slot", "balance", "off"])["on"], false);
    assert!(fs::File::open(other.point.path().join("locked")).expect("open").try_lock().is_err());
    orphan.write_all(b" open").and_then(|()| orphan.sync_all()).expect("write");
    assert_eq!(orphan.metadata().expect("stat").len(), 9);
    drop((locked, orphan));
    mounted.shell("rm locked");
    check(&mounted, other.point.path(), rounds);
    drop(other);
    mounted.stop();
}

#[test]
fn a_cached_reader_sees_each_append_while_the_slot_moves() {
    let case = "a_cached_reader_sees_each_append_while_the_slot_moves";
    let Some(mounted) = Mounted::start_with(case, CHUNKS, &OPTIONS) else { return };
    let (cluster, other) = (&mounted.cluster, ExtraMount::start(&mounted.cluster, &[]));
    mounted.shell("touch log");
    // The move waits for the lease of a hung mount.
    let hung = ExtraMount::start(cluster, &[]);
    fs::metadata(hung.point.path()).expect("stat");
    let signal = |signal| kill_process(Pid::from_child(&hung.process), signal).expect("kill");
    // A reader that opens first uses the page cache.
    let reader = fs::File::open(other.point.path().join("log")).expect("open");
    let writer = fs::File::options().write(true).open(mounted.path("log")).expect("open");
    std::thread::scope(|scope| {
        let moving = scope.spawn(|| {
            signal(Signal::STOP);
            let moved = cluster.run(&["cluster", "slot", "move", "/", "--to", "2"]);
            signal(Signal::CONT);
            assert!(moved.status.success(), "{moved:?}");
        });
        for number in (0_u64..).take_while(|_| !moving.is_finished()) {
            let (offsets, mut seen) = ([0, 8 * number], [0; 8]);
            offsets.into_iter().for_each(|at| writer.write_all_at(&number.to_le_bytes(), at).expect("write"));
            for at in offsets {
                assert_eq!(
                    (reader.read_at(&mut seen, at).expect("read"), u64::from_le_bytes(seen)),
                    (8, number)
                );
            }
        }
    });
    drop((reader, writer, other, hung));
    mounted.stop();
}

/// Waits until each group has a leader that all voters follow, and returns the groups.
fn healthy_groups(cluster: &Cluster) -> Vec<Value> {
    let list = || crate::binary::list_in(cluster.run(&["cluster", "group", "ls", "--json"]).stdout, "groups");
    let are_healthy = |groups: &Vec<Value>| {
        let is_healthy = |group: &Value| {
            group["state"] == "healthy" && group["voters"] == SERVERS && group["runs_on"][0]["voter"] == true
        };
        groups.len() == 4 && groups.iter().all(is_healthy)
    };
    wait_for("all groups are healthy", list, are_healthy)
}

fn commands_show_the_groups(cluster: &Cluster) {
    assert!(healthy_groups(cluster).iter().all(|group| group["slots"] == 1_024));
    let owned = &cluster.json(&["cluster", "slot", "ls"])["groups"];
    let found = &cluster.json(&["cluster", "slot", "ls", "/", "/work", "/work/done"])["slots"];
    assert_eq!(
        cluster.json(&["cluster", "slot", "ls", &found[1]["slot"].to_string()])["slots"][0]["group"],
        found[1]["group"]
    );
    let groups = [0, 1, 2].map(|index| {
        let group = found[index]["group"].as_u64().expect("a number");
        assert!(
            owned[group as usize - 1]["slots"].as_array().expect("a list").contains(&found[index]["slot"])
        );
        group
    });
    assert!(groups[0] == 1 && groups[1] != 1 && groups[2] != groups[1], "{found}");
    // The balancer may be moving a leader.
    wait_for(
        "`status` shows all leaders",
        || cluster.status_text(),
        |text| text.contains("4 of 4 have a leader"),
    );
    assert_eq!(cluster.json(&["cluster", "upgrade", "show"])["level"], 1);
}

fn a_drain_covers_all_groups(cluster: &Cluster) {
    let status =
        wait_for("the cluster is healthy", || cluster.status(), |status| status["health"] == "HEALTHY");
    let number = status["chunk_servers"][0]["server"].to_string();
    assert!(cluster.run_ok(&["host", "ls"]).contains(&number));
    assert!(cluster.run_ok(&["disk", "drain", &number, "--wait"]).contains("is drained"));
    cluster.run_ok(&["disk", "drain", &number, "--cancel"]);
    wait_for(
        "fsck is clean",
        || cluster.run(&["cluster", "fsck", "--verify"]),
        |output| output.status.success(),
    );
}

fn contents(round: usize) -> String {
    format!("round {round}\n").repeat(1 + round % 3 * 10_000)
}

/// All but the write involve several groups. A change that is lost or applied twice makes a call fail.
fn change(work: &Path, round: usize) -> std::io::Result<()> {
    let (outer, inner) = (work.join("outer"), work.join("outer/inner"));
    fs::create_dir(&outer)?;
    fs::create_dir(&inner)?;
    let mut file = fs::File::create_new(outer.join("file"))?;
    file.write_all(contents(round).as_bytes())?;
    file.sync_all()?;
    fs::hard_link(outer.join("file"), work.join(format!("link-{round}")))?;
    fs::rename(outer.join("file"), inner.join("file"))?;
    fs::rename(inner, work.join(format!("done/{round}")))?;
    fs::remove_dir(outer)
}

/// Kills the leader of each group in turn, then all servers. Returns the number of rounds that were made meanwhile.
fn change_while_servers_die(mounted: &Mounted) -> usize {
    let cluster = &mounted.cluster;
    change_during(mounted, |wait_for_changes| {
        for group in [Some(0), Some(1), Some(2), Some(3), None] {
            let groups = healthy_groups(cluster);
            let leader = group.and_then(|group: usize| cluster.process(groups[group]["leader"].as_u64()?));
            for process in leader.map_or_else(|| cluster.processes(), |leader| vec![leader]) {
                kill_process(process, Signal::KILL).expect("kill");
            }
            wait_for_changes();
        }
    })
}

/// Makes rounds of changes until `operator` returns, and returns their number. The operator can wait for a whole round.
fn change_during(mounted: &Mounted, operator: impl FnOnce(&dyn Fn()) + Send) -> usize {
    let rounds = &AtomicUsize::new(0);
    let wait_for_changes = || {
        let before = rounds.load(Ordering::Relaxed);
        wait_until("the changes continue", || rounds.load(Ordering::Relaxed) > before + 1);
    };
    std::thread::scope(|scope| {
        let operator = scope.spawn(|| operator(&wait_for_changes));
        while !operator.is_finished() {
            let round = rounds.load(Ordering::Relaxed);
            change(&mounted.path("work"), round).unwrap_or_else(|error| panic!("round {round}: {error}"));
            rounds.store(round + 1, Ordering::Relaxed);
        }
    });
    rounds.load(Ordering::Relaxed)
}

/// Checks the tree through a mount that has nothing cached.
fn check(mounted: &Mounted, point: &Path, rounds: usize) {
    let stat = |name: String| fs::metadata(point.join("work").join(name)).expect("stat");
    for round in 0..rounds {
        let (file, link) = (stat(format!("done/{round}/file")), stat(format!("link-{round}")));
        assert_eq!((file.ino(), file.nlink()), (link.ino(), 2), "round {round}");
        let read = fs::read_to_string(point.join(format!("work/link-{round}"))).expect("read");
        assert!(read == contents(round), "round {round} has other contents");
    }
    assert_eq!(fs::read_dir(point.join("work")).expect("readdir").count(), 1 + rounds);
    assert_eq!(stat("done".to_owned()).nlink(), 2 + rounds as u64);
    // No aborted transaction has left an inode.
    let inodes = || {
        let space = rustix::fs::statvfs(point).expect("statfs");
        let listed =
            healthy_groups(&mounted.cluster).iter().filter_map(|group| group["inodes"].as_u64()).sum();
        [space.f_files - space.f_ffree, listed]
    };
    wait_for("`df` and `cluster group ls` count all inodes", inodes, |counts| {
        *counts == [3 + 2 * rounds as u64; 2]
    });
    let bytes: usize = (0..rounds).map(|round| 2 * contents(round).len()).sum();
    let expected = serde_json::json!({ "path": "/work", "files": 2 * rounds, "directories": 1 + rounds, "bytes": bytes });
    wait_for(
        "`du` counts all groups",
        || mounted.cluster.json(&["file", "du", "/work"]),
        |shown| *shown == expected,
    );
}
