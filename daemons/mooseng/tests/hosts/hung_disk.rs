//! The leader's disk hangs or is slow while programs write and sync files on a mount. The scenarios `hung-disks` and
//! `impairments` time the failover.

use super::disk::Interrupted;
use super::site::{METADATA, Site};
use super::writers::Writers;
use super::{Host, status};
use crate::mount::can_mount;
use crate::support::{wait_for, wait_until};
use std::time::Duration;

const FILES: usize = 5;

fn leads(host: &Host) -> bool {
    let group = host.group();
    group["leader"].is_u64() && group["leader"] == group["replica"]
}

fn leader(site: &Site) -> &Host {
    let find = || METADATA.into_iter().find(|index| leads(&site.hosts[*index]));
    &site.hosts[wait_for("a server leads", find, Option::is_some).expect("a leader")]
}

#[test]
fn programs_continue_while_the_disk_of_the_leader_hangs() {
    if !can_mount("programs_continue_while_the_disk_of_the_leader_hangs") {
        return;
    }
    let site = Site::start("10m");
    let voters = site.wait_for_voters();
    let mount = site.mount();
    let mut writers = Writers::start(mount.point.path());
    writers.wait_for_more(FILES);
    let host = leader(&site);
    let disk = host.disk();
    let report = || status(&site.addresses()).to_string();

    disk.stall(Interrupted::Lost);
    wait_for("status names the disk", report, |report| report.contains("disk that does not answer"));
    writers.wait_for_more(FILES);
    writers.stop();
    wait_for("the server logs it", || host.log(), |log| log.contains("the disk has not answered"));

    disk.resume();
    wait_for("the server is back", report, |report| report.contains(r#""reasons":[]"#));
    assert_eq!(site.wait_for_voters(), voters);
    writers.check(site.mount().point.path());
}

#[test]
fn a_leader_with_a_very_slow_disk_hands_over() {
    if !can_mount("a_leader_with_a_very_slow_disk_hands_over") {
        return;
    }
    let site = Site::start("10m");
    site.wait_for_voters();
    let mount = site.mount();
    let mut writers = Writers::start(mount.point.path());
    writers.wait_for_more(FILES);
    let host = leader(&site);

    host.disk().delay_syncs(Duration::from_millis(400));
    let report = || status(&site.addresses()).to_string();
    wait_for("status names the disk", report, |report| report.contains("lets others lead"));
    wait_until("another server leads", || !leads(host));
    writers.wait_for_more(FILES);
    writers.stop();
    writers.check(site.mount().point.path());
}
