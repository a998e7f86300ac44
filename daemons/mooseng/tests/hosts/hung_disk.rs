//! The leader's disk stops answering while programs write and sync files on a mount. The scenario `hung-disks` times the
//! failover.

use super::disk::Interrupted;
use super::site::{METADATA, Site};
use super::status;
use super::writers::Writers;
use crate::mount::can_mount;
use crate::support::wait_for;

const FILES: usize = 5;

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
    let leads = |index: &usize| {
        let group = site.hosts[*index].group();
        group["leader"].is_u64() && group["leader"] == group["replica"]
    };
    let leader = wait_for("a server leads", || METADATA.into_iter().find(leads), Option::is_some);
    let host = &site.hosts[leader.expect("a leader")];
    let disk = host.disk();
    let report = || status(&site.addresses()).to_string();

    disk.stall(Interrupted::Lost);
    wait_for("status names the disk", report, |report| report.contains("disk that does not answer"));
    writers.wait_for_more(FILES);
    writers.stop();
    assert!(host.log().contains("the disk has not answered"), "{}", host.log());

    disk.resume();
    wait_for("the server is back", report, |report| report.contains(r#""reasons":[]"#));
    assert_eq!(site.wait_for_voters(), voters);
    writers.check(site.mount().point.path());
}
