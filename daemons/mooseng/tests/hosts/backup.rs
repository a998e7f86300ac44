//! `mooseng backup`, `restore` and `fsck` on real servers.

use super::site::{CHUNKS, METADATA, Site};
use super::{Host, status};
use crate::binary::{mooseng, run, stdout};
use crate::mount::can_mount;
use crate::support::{KillOnDrop, TempDir, runtime, wait_for};
use mooseng::credentials;
use mooseng_core::env::Address;
use mooseng_core::identity::Principal;
use mooseng_machine::RealEnv;
use mooseng_meta_server::{CertificateConfig, Founding};
use mooseng_meta_state::StateConfig;
use mooseng_meta_state::hosts::NewHost;
use mooseng_net::hosts::to_hex;
use mooseng_storage::JournalConfig;
use serde_json::Value;
use std::fs::{self, File};
use std::os::unix::fs::{FileExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

/// Long enough that each part is a file of its own on a chunk server.
const LENGTH: usize = 400_000;

fn contents(seed: u8, length: usize) -> Vec<u8> {
    (0..length).map(|at| seed.wrapping_add((at % 251) as u8)).collect()
}

fn write(path: &Path, bytes: &[u8]) {
    let file = File::options().create(true).write(true).truncate(false).open(path).expect("open");
    file.write_all_at(bytes, 0).and_then(|()| file.sync_all()).expect("write");
}

fn call(site: &Site, arguments: &[&str]) -> Output {
    let mut command = mooseng(&[arguments, &["--metadata", &site.addresses()]].concat());
    command.env("MOOSENG_CLIENT_TIMEOUT", "1m").output().expect("the binary starts")
}

#[track_caller]
fn assert_fails(output: &Output, reason: &str) {
    assert_exits(1, output, reason);
}

#[track_caller]
fn assert_exits(code: i32, output: &Output, reason: &str) {
    let error = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.code() == Some(code) && error.contains(reason), "{output:?}");
}

/// The exit code of `fsck`, and its findings as `kind path: text`.
fn fsck(site: &Site, options: &[&str]) -> (i32, Vec<String>) {
    let output = call(site, &[&["cluster", "fsck", "--json"], options].concat());
    let report: Value = serde_json::from_slice(&output.stdout).unwrap_or_default();
    let findings = report["findings"].as_array().into_iter().flatten().map(|finding| {
        let [kind, path, text] = ["kind", "path", "text"].map(|key| finding[key].as_str().unwrap_or(""));
        format!("{kind} {path}: {text}")
    });
    (output.status.code().expect("an exit code"), findings.collect())
}

/// The files of the large parts on all chunk servers.
fn part_files(site: &Site) -> Vec<PathBuf> {
    let mut paths: Vec<PathBuf> =
        site.hosts[CHUNKS].iter().map(|host| host.data().join("store/parts")).collect();
    while let Some(at) = paths.iter().position(|path| path.is_dir()) {
        let entries = fs::read_dir(paths.swap_remove(at)).expect("readdir");
        paths.extend(entries.flatten().map(|entry| entry.path()));
    }
    paths
}

#[test]
fn a_restored_cluster_serves_the_files_of_its_backup() {
    if can_mount("a_restored_cluster_serves_the_files_of_its_backup") {
        back_up_and_restore(&[], &[]);
    }
}

#[test]
fn three_groups_are_restored_as_two() {
    if can_mount("three_groups_are_restored_as_two") {
        back_up_and_restore(
            &["cluster group create --count 2", "cluster slot move / --to 2"],
            &["cluster slot move / --to 3"],
        );
    }
}

/// The operator runs some commands just before the backup, and others after it.
fn back_up_and_restore(before: &[&str], after: &[&str]) {
    let (mut site, directory) = (Site::start("3s"), TempDir::fresh());
    let (old, file) = (site.mount(), &format!("{}/backup", directory.as_str()));
    let files = [("kept", 1), ("removed", 2), ("overwritten", 3), ("compacted", 4)];
    files.iter().for_each(|(name, seed)| write(&old.point.path().join(name), &contents(*seed, LENGTH)));
    let operate = |line: &&str| drop(stdout(call(&site, &Vec::from_iter(line.split(' ')))));
    operate(&"trash set / 0");
    before.iter().for_each(operate);
    let taken = stdout(call(&site, &["backup", "create", file, "--json"]));
    after.iter().for_each(operate);
    assert_eq!(fs::metadata(file).expect("stat").permissions().mode() & 0o777, 0o600);
    assert_eq!(stdout(run(&["backup", "verify", file, "--json"])), taken);
    let (truncated, bytes) = (&format!("{file}.short"), fs::read(file).expect("read"));
    fs::write(truncated, &bytes[..bytes.len() - 1]).expect("write");
    assert_exits(2, &run(&["backup", "verify", truncated]), "it is truncated");

    fs::remove_file(old.point.path().join("removed")).expect("unlink");
    write(&old.point.path().join("overwritten"), &contents(5, LENGTH));
    write(&old.point.path().join("compacted"), &contents(6, LENGTH * 9 / 10));
    write(&old.point.path().join("later"), &contents(7, LENGTH));
    let is_collected =
        |status: &Value| status["backup"]["held_bytes"] == 3 * LENGTH && status["slices"]["garbage"] == 0;
    wait_for("three slices are held for the backup", || status(&site.addresses()), is_collected);
    assert_eq!(fsck(&site, &["--verify"]), (0, vec![]));

    // The new host takes an old address, so that the chunk servers find it.
    let mut host = Host::new(7);
    host.address.clone_from(&site.hosts[0].address);
    let restore = |host: &Host| {
        host.command("restore", &[file, "--raft-groups", "2"]).output().expect("the binary starts")
    };
    assert_fails(&restore(&host), "may still run");
    site.hosts[METADATA].iter_mut().for_each(Host::stop);
    let foreign = host.data().join("journal");
    fs::create_dir_all(&foreign).expect("mkdir");
    assert_fails(&restore(&host), "is not empty");
    fs::remove_dir(foreign).expect("the directory is still there");
    stdout(restore(&host));
    assert_fails(&restore(&host), "has metadata already");
    for (index, host) in METADATA.zip([host, Host::new(8), Host::new(9)]) {
        site.hosts[index] = host;
    }
    METADATA.for_each(|index| site.start_host(index));
    site.wait_for_voters();
    site.wait_for_chunk_servers(true);

    let new = site.mount();
    assert!(fs::write(old.point.path().join("kept"), "stale").is_err(), "the old mount is fenced");
    assert_eq!(fs::read_dir(new.point.path()).expect("readdir").count(), files.len());
    for (name, seed) in files {
        assert!(fs::read(new.point.path().join(name)).expect("read") == contents(seed, LENGTH), "{name}");
    }
    write(&new.point.path().join("new"), &contents(8, LENGTH));
    let backup = || status(&site.addresses())["backup"].clone();
    assert_eq!(wait_for("a leader reports", backup, Value::is_object)["unconfirmed_restore"], true);
    stdout(call(&site, &["cluster", "confirm", "--yes"]));
    wait_for("later data are deleted", || part_files(&site), |parts| parts.len() == 2 * (files.len() + 1));
    assert_eq!(fsck(&site, &["--verify"]), (0, vec![]));
    fs::remove_file(new.point.path().join("removed")).expect("unlink");
    let held = || status(&site.addresses())["backup"]["held_bytes"].clone();
    wait_for("the restored backup is held", held, |held| *held == LENGTH);
    assert_fails(&call(&site, &["backup", "release"]), "not confirmed");
    stdout(call(&site, &["backup", "release", file, "--yes"]));
    wait_for("the backup is released", held, |held| *held == 0);
    let inside = call(&site, &["backup", "create", &format!("{}/self", new.point.path().display())]);
    assert!(String::from_utf8_lossy(&inside.stderr).contains("is in a MooseNG mount"), "{inside:?}");
}

#[test]
fn a_mistyped_subcommand_takes_no_backup() {
    for word in ["relase", "lst"] {
        let output = run(&["backup", word, "--metadata", "127.0.0.1:1"]);
        assert_eq!(output.status.code(), Some(2));
        assert!(
            String::from_utf8_lossy(&output.stderr).contains(&format!("unrecognized subcommand '{word}'")),
            "{output:?}"
        );
    }
}

#[test]
fn a_backup_replaces_no_other_file() {
    let directory = TempDir::fresh();
    for (existing, target) in [("key", "key"), ("other.partial", "other")] {
        let existing = directory.path().join(existing);
        fs::write(&existing, "secret").expect("write");
        let target = format!("{}/{target}", directory.as_str());
        assert_fails(&run(&["backup", "create", &target, "--metadata", "127.0.0.1:1"]), "is not a backup");
        assert_eq!(fs::read_to_string(&existing).expect("read"), "secret");
    }
}

/// Creates a cluster that keeps its CA, with `host` as host 1 and its credentials in `keys`. Returns the master key.
fn found(host: &Host, keys: &TempDir) -> String {
    fs::create_dir_all(host.data()).expect("mkdir");
    runtime().block_on(async {
        let env = RealEnv::start(&host.data()).expect("an Env");
        let mut founding =
            Founding::new(&env, StateConfig::default(), CertificateConfig::default(), 1).expect("a cluster");
        let address = host.address.as_str();
        let new = NewHost { name: "first".into(), rack: "".into(), address: address.into(), number: None };
        let (number, own) = founding.add_host(&new, Some(Address::new(address))).expect("a host");
        for (name, principal) in [("meta-1.pem", Principal::meta(number)), ("operator.pem", own)] {
            credentials::save(&keys.path().join(name), &founding.issue(principal).expect("issue"))
                .expect("save");
        }
        let journal = JournalConfig { segment_bytes: 1 << 20, ..JournalConfig::default() };
        founding.write(env.handle(), number, journal).await.expect("format");
        to_hex(&founding.master_key.0)
    })
}

#[test]
fn a_bare_host_needs_only_the_backup_and_the_master_key() {
    let with = |keys: &TempDir, mut command: Command| {
        command.env("MOOSENG_CREDENTIALS", keys.path());
        command
    };
    let start = |keys, host: &Host| KillOnDrop(with(keys, host.command("meta", &[])).spawn().expect("spawn"));
    let call = |keys, host: &Host, arguments: &[&str]| {
        let arguments = [arguments, &["--metadata", &host.address]].concat();
        stdout(with(keys, mooseng(&arguments)).output().expect("the binary starts"))
    };
    let (old, old_keys, new, new_keys) = (Host::new(1), TempDir::fresh(), Host::new(1), TempDir::fresh());
    let (master_key, file) = (found(&old, &old_keys), &format!("{}/backup", old_keys.as_str()));
    let key_file = format!("{}/master.key", old_keys.as_str());
    fs::write(&key_file, &master_key).expect("write");
    let mut command = with(&old_keys, old.command("meta", &["--master-key", &key_file]));
    let server = KillOnDrop(command.spawn().expect("spawn"));
    call(&old_keys, &old, &["debug", "ns", "mkdir", "/kept"]);
    assert_eq!(fs::metadata(&key_file).expect("stat").permissions().mode() & 0o006, 0);
    call(&old_keys, &old, &["export", "create", "laptop", "/kept"]);
    let releases =
        [(); 4].map(|()| call(&old_keys, &old, &["backup", "create", file]).contains("\nreleased "));
    assert_eq!(releases, [false, false, false, true]);
    let replace = |keys, host: &Host, flag| {
        with(keys, mooseng(&["backup", "create", file, flag, "--metadata", &host.address]))
            .output()
            .expect("it starts")
    };
    assert_fails(&replace(&old_keys, &old, "--no-hold"), "a backup that holds its data");
    drop(server);
    let other = Host::new(1);
    let other_keys = TempDir::fresh();
    let other_key = found(&other, &other_keys);
    let server = start(&other_keys, &other);
    assert_fails(&replace(&other_keys, &other, "--json"), &format!("{file}: is a backup of another cluster"));
    drop(server);
    let verify = || with(&new_keys, mooseng(&["backup", "verify", file])).output().expect("it starts");
    assert!(stdout(verify()).contains("also needs the master key"));

    let restore =
        |host: &Host| with(&new_keys, host.command("restore", &[file])).output().expect("the binary starts");
    assert_fails(&restore(&Host::new(2)), "use one of 1 (first)");
    assert_fails(&restore(&new), "copy the cluster's master key here");
    fs::write(new_keys.path().join("master.key"), "0".repeat(64)).expect("write");
    assert_fails(&restore(&new), "does not open the backup's CA");
    assert_exits(2, &verify(), "does not open the backup's CA");
    // As after a rotation, the key of the backup is not the newest.
    fs::write(new_keys.path().join("master.key"), format!("{other_key}\n{master_key}\n")).expect("write");
    assert!(stdout(verify()).contains("the master key opens it"));
    assert!(stdout(verify()).contains("\ndata      not checked"));
    let settings = format!("{}/host.toml", new_keys.as_str());
    assert!(!Path::new(&settings).exists());
    let printed = stdout(restore(&new));
    assert!(printed.contains("\n  laptop /kept\n"), "{printed}");
    assert!(printed.contains(&format!("`mooseng server meta --config {settings}`")));
    assert!(printed.contains("the printed command with `--keep-data`"), "{printed}");
    // The usual members file belongs to this computer, not to the test.
    let members = format!("{}/members", new_keys.as_str());
    let configured =
        |arguments: &[&str]| with(&new_keys, mooseng(&[arguments, &["--members-file", &members]].concat()));
    let _server = KillOnDrop(configured(&["server", "meta", "--config", &settings]).spawn().expect("spawn"));
    assert!(call(&old_keys, &new, &["debug", "ns", "ls", "/"]).contains("kept"));
    // A token needs the master key.
    let token = stdout(configured(&["token", "create", "host"]).output().expect("the binary starts"));
    assert!(token.contains(&format!("@{} | mooseng host join -", new.address)), "{token}");
}

#[test]
fn fsck_names_the_files_whose_parts_are_damaged_or_missing() {
    if !can_mount("fsck_names_the_files_whose_parts_are_damaged_or_missing") {
        return;
    }
    let mut site = Site::start("1h");
    let mount = site.mount();
    let [rotten, gone] = ["rotten", "gone"].map(|name| {
        let before = part_files(&site);
        write(&mount.point.path().join(name), &contents(1, LENGTH));
        part_files(&site).into_iter().filter(|part| !before.contains(part)).collect::<Vec<_>>()
    });
    assert_eq!((fsck(&site, &["--verify"]), rotten.len(), gone.len()), ((0, vec![]), 2, 2));

    site.hosts[CHUNKS.start].stop();
    let (code, found) = fsck(&site, &["--timeout", "3s"]);
    let silent = "server : chunk server 101 does not answer; parts not checked: 2";
    assert!(code == 1 && found == [silent], "{found:?}");

    site.hosts[CHUNKS].iter_mut().for_each(Host::stop);
    gone.iter().for_each(|part| fs::remove_file(part).expect("unlink"));
    for part in rotten {
        File::options()
            .write(true)
            .open(part)
            .and_then(|file| file.write_all_at(b"rot", 200_000))
            .expect("write");
    }
    CHUNKS.for_each(|index| site.start_host(index));
    let has = |found: &[String], start: &str, fault: &str| {
        found.iter().any(|line| line.starts_with(start) && line.matches(fault).count() == 2)
    };
    wait_for(
        "fsck reports both files",
        || fsck(&site, &["--verify"]),
        |(code, found)| {
            *code == 2
                && has(found, "unreadable /gone: ", "is missing")
                && has(found, "unreadable /rotten: ", "is damaged")
        },
    );
    let text = String::from_utf8(call(&site, &["cluster", "fsck"]).stdout).expect("UTF-8");
    assert!(
        text.starts_with("ERROR\n") && text.contains("\n  remedy: bring the disks or the bucket back"),
        "{text}"
    );
    assert_eq!(run(&["cluster", "fsck", "--fast"]).status.code(), Some(3));
}
