//! `file holders`, `cluster session show` and `file find`, and what keeps a file open.

use super::{ExtraMount, Mounted, pause, resume};
use crate::binary::{failure, run};
use crate::support::{KillOnDrop, wait_for, wait_until};
use serde_json::{Value, json};
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::process::{Command, Stdio};

/// Holds files in another process: each child of this one would flush them, and hang with a stopped mount.
fn start(directory: &Path, script: &str) -> KillOnDrop {
    let mut shell = Command::new("sh");
    shell.args(["-euc", script]).env("M", directory).stdout(Stdio::null());
    KillOnDrop(shell.spawn().expect("a shell"))
}

fn session(mounted: &Mounted, point: &str) -> Value {
    let find = || {
        let all = mounted.cluster.json(&["cluster", "session", "ls"]);
        all["sessions"].as_array()?.iter().find(|one| one["mount_point"] == point).cloned()
    };
    wait_for("the mount is listed", find, Option::is_some).expect("a session")
}

/// Does the list have a row for this mount point, state and path?
fn has(list: &Value, point: &str, state: &str, path: &str) -> bool {
    let starts = |text: &Value, start: &str| text.as_str().is_some_and(|text| text.starts_with(start));
    let mut rows = list["holdings"].as_array().expect("a list").iter();
    rows.any(|row| {
        starts(&row["client"], &format!("mount {point} "))
            && starts(&row["state"], state)
            && row["path"] == path
    })
}

#[test]
fn holders_and_paths_are_found_in_all_groups() {
    let options = ["--remote-directories", "100"];
    let Some(mounted) = Mounted::start_with("holders_and_paths_are_found_in_all_groups", 2, &options) else {
        return;
    };
    mounted.shell("mkdir -p a/b; touch a/lock a/b/lock");
    closed_files_are_not_counted(&mounted);
    for path in ["/a/lock", "/a/b/lock"] {
        locks_and_their_waiters_are_listed(&mounted, path);
    }
    a_mount_that_hangs_is_named(&mounted);
    a_path_below_a_mount_recalls_nothing(&mounted);
    ids_lead_to_paths(&mounted);
    mounted.stop();
}

fn closed_files_are_not_counted(mounted: &Mounted) {
    mounted.shell("seq 40 | split -l1 - a/x; sync a/x*");
    let reader = ExtraMount::start(&mounted.cluster, &[]);
    let point = reader.point.as_str();
    // The leader grants no lease for a second after a recall, and only a lease defers a close.
    mounted.shell(&format!("cat {point}/a/x*; sleep 2; cat {point}/a/x*"));
    let expect = |count: u64| {
        wait_for("the count is right", || session(mounted, point), |one| one["open_files"] == count)
    };
    expect(0);
    let holders = || mounted.cluster.json(&["file", "holders", "/a/xaa"]);
    let program = start(reader.point.path(), "exec sleep 1d < $M/a/xaa");
    let number = expect(1)["session"].as_str().expect("an ID").to_owned();
    wait_for("the file is open", holders, |list| has(list, point, "open for reading", "/a/xaa"));
    let show = || mounted.cluster.run_ok(&["cluster", "session", "show", &number]);
    wait_for("only that file is listed", show, |text| {
        text.contains(" /a/xaa\n") && text.matches(" /a/x").count() == 1
    });
    drop(program);
    expect(0);
    wait_for("the file is closed", holders, |list| !has(list, point, "open", "/a/xaa"));
}

fn locks_and_their_waiters_are_listed(mounted: &Mounted, path: &str) {
    let other = ExtraMount::start(&mounted.cluster, &[]);
    let script = format!("exec flock --no-fork $M{path} sleep 1d");
    let holders = || mounted.cluster.json(&["file", "holders", path]);
    let holder = start(mounted.point.path(), &script);
    let holds = |list: &Value| has(list, mounted.point.as_str(), "holds an exclusive flock lock", path);
    wait_for("the lock is listed", holders, holds);
    let _waiter = start(other.point.path(), &script);
    let has_both =
        |list: &Value| holds(list) && has(list, other.point.as_str(), "waits for an exclusive", path);
    wait_for("the waiter is listed", holders, has_both);
    let number = session(mounted, mounted.point.as_str())["session"].as_str().expect("an ID").to_owned();
    wait_for(
        "the session shows both",
        || mounted.cluster.json(&["cluster", "session", "show", &number]),
        has_both,
    );
    drop(holder);
    wait_for("the lock moves on", holders, |list| {
        !holds(list) && has(list, other.point.as_str(), "holds", path)
    });
}

/// A lease lasts 5 s, so a busy machine may need several rounds.
fn a_mount_that_hangs_is_named(mounted: &Mounted) {
    for (option, waiter) in [("on", "ls $M"), ("off", "cat $M/log"), ("off", "chmod 600 $M/log")] {
        let other = ExtraMount::start_stoppable(&mounted.cluster, &[&format!("--write-behind={option}")]);
        let point = other.point.as_str();
        let process = [rustix::process::Pid::from_child(&other.process)];
        wait_until("the holder and its waiter are listed", || {
            let name = mounted.shell("mktemp -u | tail -c 9").trim().to_owned();
            let file = format!("/{name}/log");
            let script = "mkdir $M; exec 3> $M/log; while true; do touch $M/$(date +%N); sleep 0.1; done";
            let _writer = start(&other.point.path().join(&name), script);
            let holders = || {
                let output = mounted.cluster.run(&["file", "holders", &file, "--json"]);
                let list = serde_json::from_slice(&output.stdout).ok().filter(|_| output.status.success());
                list.unwrap_or(json!({ "holdings": [] }))
            };
            wait_for("the file is open", holders, |list| has(list, point, "open for writing", &file));
            let (state, path) = match option {
                "on" => ("delegated for write-behind", format!("/{name}")),
                _ => ("delegated", file.clone()),
            };
            if !(0..20).any(|_| has(&holders(), point, state, &path)) {
                return false;
            }
            pause(&process);
            let mut waiter = start(&mounted.path(&name), waiter);
            let mut is_listed = false;
            while !is_listed && waiter.0.try_wait().expect("wait").is_none() {
                let list = holders();
                is_listed = has(&list, point, &format!("{state}, being recalled"), &path)
                    && has(&list, mounted.point.as_str(), "waits for a recall", &path);
            }
            resume(&process);
            waiter.wait_for_exit();
            is_listed
        });
    }
}

fn a_path_below_a_mount_recalls_nothing(mounted: &Mounted) {
    let other = ExtraMount::start_stoppable(&mounted.cluster, &["--write-behind=on"]);
    let process = [rustix::process::Pid::from_child(&other.process)];
    let _writer = start(other.point.path(), "while true; do touch $M/$(date +%N); sleep 0.02; done");
    let is_delegated = |path: &str| {
        let list = mounted.cluster.json(&["file", "holders", path]);
        has(&list, other.point.as_str(), "delegated for write-behind", "/")
    };
    wait_until("the holder that hangs is listed", || {
        wait_until("the root is delegated", || is_delegated("/"));
        pause(&process);
        let is_listed = is_delegated(mounted.point.as_str());
        resume(&process);
        is_listed
    });
}

fn ids_lead_to_paths(mounted: &Mounted) {
    let cluster = &mounted.cluster;
    mounted.shell(
        "dd if=/dev/urandom of=a/b/data bs=1M count=1 conv=fsync; ln a/b/data a/link; ln a/link a/second",
    );
    // The standard library uses copy_file_range(2), so the copy shares the slice.
    fs::copy(mounted.path("a/b/data"), mounted.path("a/copy")).expect("copy");
    mounted.shell("sync a/copy a");
    let which = |id: &str| {
        let mut paths = Vec::from_iter(cluster.run_ok(&["file", "find", id]).lines().map(str::to_owned));
        paths.sort();
        paths.join(" ")
    };
    let inode = |name: &str| fs::metadata(mounted.path(name)).expect("stat").ino().to_string();
    assert_eq!(which(&inode("a/link")), "/a/b/data /a/link /a/second");
    assert_eq!(which(&inode("a/b")), "/a/b");
    let info = cluster.json(&["file", "show", "/a/link"]);
    let slice = info["slices"][0]["slice"].as_str().expect("a slice");
    let find = format!("find {} -name '{slice}-*.part' | head -1", cluster.directory().display());
    for id in [slice, mounted.shell(&find).trim()] {
        assert_eq!(which(id), "/a/b/data /a/copy /a/link /a/second");
    }
    cluster.run_ok(&["trash", "set", "-r", "/", "0"]);
    mounted.shell("rm a/b/data a/copy a/link a/second");
    let error = || String::from_utf8_lossy(&cluster.run(&["file", "find", slice]).stderr).into_owned();
    wait_for("the slice is unused", error, |line| line.contains("its data were removed"));
}

#[test]
fn only_a_live_program_keeps_an_unreadable_file_and_its_mount_is_named() {
    let Some(mounted) = Mounted::start("only_a_live_program_keeps_an_unreadable_file") else { return };
    let cluster = &mounted.cluster;
    cluster.run_ok(&["trash", "set", "/", "0"]);
    mounted.shell("dd if=/dev/urandom of=data bs=1M count=4 conv=fsync");
    let inode = fs::metadata(mounted.path("data")).expect("stat").ino().to_string();
    let reader = ExtraMount::start(cluster, &[]);
    let point = reader.point.as_str();
    let servers = [101, 102].map(|server| cluster.chunk_process(server).expect("a live process"));
    pause(&servers);
    let cat = start(reader.point.path(), "exec cat $M/data");
    let is_reading =
        || fs::read_to_string(format!("/proc/{}/stat", cat.0.id())).expect("read").contains("(cat) D");
    wait_until("cat waits for its pages", || session(&mounted, point)["open_files"] == 1 && is_reading());
    mounted.shell("rm data; sync .");
    let confirm =
        || run(&["cluster", "confirm", "--yes", "--timeout", "5s", "--metadata", &cluster.addresses()]);
    let refusal = wait_for("it refuses", || failure(confirm()).1, |line| line.contains("reports errors"));
    let which = cluster.run(&["file", "find", &inode]);
    drop(cat);
    wait_for("the file is closed", || session(&mounted, point), |one| one["open_files"] == 0);
    wait_until("the cluster is confirmed", || confirm().status.success());
    resume(&servers);
    for text in [refusal, String::from_utf8_lossy(&which.stdout).into_owned()] {
        assert!(
            text.contains(&format!("inode {inode}")) && text.contains(&format!("mount {point} on ")),
            "{text}"
        );
    }
    drop(reader);
    mounted.stop();
}
