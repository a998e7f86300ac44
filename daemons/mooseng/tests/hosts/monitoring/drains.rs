//! `mooseng disk drain`, `maintenance` and `rm`, and disks that refuse writes or lose parts.

use super::{CONTENTS, Watched};
use crate::binary::{failure, mooseng, stdout};
use crate::mount::can_mount;
use crate::support::wait_for;
use std::ffi::OsStr;
use std::fs;
use std::os::unix::ffi::OsStrExt;

impl Watched {
    #[track_caller]
    pub(super) fn expect_refusal(&self, arguments: &[&str], phrase: &str) {
        let (code, line) = failure(self.run(arguments));
        assert!(code == Some(1) && line.contains(phrase) && line.lines().count() == 1, "{code:?} {line}");
    }

    #[track_caller]
    pub(super) fn expect_metric(&self, sample: &str) {
        wait_for(sample, || self.metrics(), |text| text.lines().any(|line| line == sample));
    }
}

#[test]
fn a_chunk_server_is_drained_and_retired() {
    if !can_mount("a_chunk_server_is_drained_and_retired") {
        return;
    }
    let mut cluster = Watched::start(&[1, 101, 102, 103], "1d");
    let mount = cluster.mount(&[]);
    let leaving = cluster.write(&mount, "/single", "copies=1")[0];
    cluster.write(&mount, "/triple", "copies=3,strict");
    let number = &cluster.hosts[leaving].number.clone();
    cluster.expect_refusal(&["disk", "drain", "777"], "777");
    cluster.expect_refusal(&["disk", "rm", number, "--yes"], "still holds parts (2)");

    cluster
        .expect_refusal(&["disk", "drain", number, "--wait"], "1 cannot move, because too few other servers");
    cluster.expect(1, &["is draining: 1 part (97.7 KiB) left", "0 slices under-replicated"]);
    cluster.expect_metric("mooseng_cluster_drain_parts_blocked 1");
    stdout(cluster.run(&["disk", "drain", number, "--cancel"]));
    cluster.expect(0, &[]);
    cluster.expect_log(&format!("chunk server {number} is no longer draining"));

    cluster.hosts.push(super::Host::new(104));
    cluster.http.push(crate::support::address().to_string());
    cluster.start_host(4);
    cluster.expect(0, &["4 of 4 alive"]);
    assert!(stdout(cluster.run(&["disk", "drain", number, "--wait"])).contains("is drained"));
    cluster.expect(0, &[&format!("server {number} is drained")]);
    stdout(cluster.run(&["disk", "rm", number, "--yes"]));
    cluster.hosts[leaving].stop();
    cluster.start_host(leaving);
    cluster.expect_log("was removed; to use its disk again");
    cluster.expect(0, &["3 of 3 alive"]);
    cluster.hosts[leaving].stop();
    let fresh = cluster.mount(&[]);
    for name in ["single", "triple"] {
        assert!(fs::read(fresh.point.path().join(name)).expect("read") == CONTENTS, "{name}");
    }
}

#[test]
fn maintenance_delays_the_repair_of_slices_that_can_bear_another_loss() {
    if !can_mount("maintenance_delays_the_repair_of_slices_that_can_bear_another_loss") {
        return;
    }
    let mut cluster = Watched::start(&[1, 101, 102, 103, 104], "3s");
    let mount = cluster.mount(&[]);
    let triple = cluster.write(&mount, "/triple", "copies=3,strict");
    // Two of four servers and three of four always have one in common.
    let double = cluster.write(&mount, "/double", "copies=2,strict");
    let away = *double.iter().find(|host| triple.contains(host)).expect("a common server");
    let number = &cluster.hosts[away].number.clone();
    stdout(cluster.run(&["disk", "maintenance", number, "1d"]));
    cluster.expect(0, &[&format!("server {number} is in maintenance for another 2")]);
    cluster.expect_metric("mooseng_cluster_chunk_servers_in_maintenance 1");
    cluster.stop(away);
    wait_for("the slice at risk is repaired", || cluster.hosts_of("/double"), |hosts| !hosts.contains(&away));
    cluster.expect(1, &["has been silent", "1 slice under-replicated, 0 at risk"]);
    assert_eq!(cluster.hosts_of("/triple"), triple);

    stdout(cluster.run(&["disk", "maintenance", number, "1s"]));
    cluster.expect(1, &["is lost", "0 slices under-replicated"]);
    stdout(cluster.run(&["disk", "rm", number, "--yes"]));
    cluster.expect(0, &["3 of 3 alive"]);
}

#[test]
fn a_disk_that_refuses_writes_and_its_lost_parts_are_reported() {
    if !can_mount("a_disk_that_refuses_writes_and_its_lost_parts_are_reported") {
        return;
    }
    let mut cluster = Watched::start(&[1, 101, 102, 103], "1d");
    let mount = cluster.mount(&[]);
    let broken = cluster.write(&mount, "/single", "copies=1")[0];
    // Creating a file fails without this directory, as it does on a read-only disk.
    let parts = cluster.hosts[broken].data().join("store/parts");
    wait_for("the directory is removed", || fs::remove_dir_all(&parts).is_ok(), |is_gone| *is_gone);
    cluster.expect(1, &["takes no new parts, because its disk refuses writes"]);
    let free = |status: &serde_json::Value| status["chunk_servers"][broken - 1]["disk_free_bytes"] == 0;
    wait_for("the leader knows", || cluster.json(&["status"]), free);
    let fresh = cluster.mount(&[]);
    for number in 0..8 {
        assert!(!cluster.write(&fresh, &format!("/new-{number}"), "copies=2,strict").contains(&broken));
    }
    fs::create_dir(&parts).expect("mkdir");
    cluster.expect(0, &[]);

    let name = OsStr::from_bytes(b"/caf\xe9");
    fs::rename(mount.point.path().join("single"), mount.point.path().join(OsStr::from_bytes(b"caf\xe9")))
        .expect("rename");
    cluster.hosts[broken].stop();
    fs::remove_dir_all(cluster.hosts[broken].data().join("store")).expect("remove");
    cluster.start_host(broken);
    let info = || {
        let mut command =
            mooseng(&["file", "show", "-v", "--metadata", &cluster.metadata, "--timeout", "2m"]);
        stdout(command.arg(name).output().expect("the binary starts"))
    };
    let text =
        wait_for("`file show` shows the loss", info, |text| text.contains("part 0 is damaged or missing on"));
    assert!(text.contains("0 parts alive, 1 needed"), "{text}");
}
