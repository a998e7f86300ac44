//! Power cuts while programs write and sync files on a mount. The programs see no error and lose no file.

use super::disk::Interrupted::{self, Lost, TornKeepingFirst, TornLosingFirst};
use super::site::{CHUNKS, METADATA, Site};
use super::writers::Writers;
use super::{Host, ns};
use crate::mount::can_mount;
use crate::support::wait_until;
use std::ops::Range;
use std::time::{Duration, Instant};

/// How long syncs stall before the power cut. A server that replies before its sync ends would do so meanwhile.
const STALL: Duration = Duration::from_millis(100);
/// Files that each writer syncs between two power cuts.
const FILES: usize = 5;

#[test]
fn two_voters_serve_after_power_cuts_while_the_third_is_gone() {
    if !can_mount("two_voters_serve_after_power_cuts_while_the_third_is_gone") {
        return;
    }
    let mut site = Site::start("60s");
    let mount = site.mount();
    let mut writers = Writers::start(mount.point.path());
    writers.wait_for_more(FILES);
    site.hosts[0].stop();
    for (stalled, outcome) in
        [(1..3, Lost), (1..3, TornKeepingFirst), (1..2, TornLosingFirst), (2..3, TornLosingFirst)]
    {
        writers.wait_for_more(FILES);
        cut_power(&mut site, 1..3, stalled, outcome);
    }
    writers.wait_for_more(FILES);
    writers.stop();
    writers.check(site.mount().point.path());
}

#[test]
fn synced_files_survive_power_cuts_of_all_servers() {
    if can_mount("synced_files_survive_power_cuts_of_all_servers") {
        cut_all(Site::start("60s"));
    }
}

#[test]
fn several_groups_survive_power_cuts_of_all_servers() {
    if can_mount("several_groups_survive_power_cuts_of_all_servers") {
        cut_all(Site::with_groups("60s", 4));
    }
}

fn cut_all(mut site: Site) {
    let voters = site.wait_for_voters();
    let mount = site.mount();
    let mut writers = Writers::start(mount.point.path());
    for (stalled, outcome) in
        [(METADATA, Lost), (CHUNKS, Lost), (METADATA, TornLosingFirst), (CHUNKS, TornKeepingFirst)]
    {
        writers.wait_for_more(FILES);
        cut_power(&mut site, METADATA.start..CHUNKS.end, stalled, outcome);
    }
    writers.wait_for_more(FILES);
    writers.stop();
    assert_eq!(site.wait_for_voters(), voters, "a power cut is no reason to replace a replica");
    writers.check(site.mount().point.path());
}

/// Cuts the power of the `victims` while the `stalled` ones among them sync, and restarts them. Prints the time
/// from the restart until a new client has made a change.
fn cut_power(site: &mut Site, victims: Range<usize>, stalled: Range<usize>, outcome: Interrupted) {
    let stalled = &site.hosts[stalled];
    stalled.iter().for_each(|host| host.disk().stall(outcome));
    wait_until("a sync stalls", || stalled.iter().any(|host| host.disk().has_stalled_sync()));
    std::thread::sleep(STALL);
    site.hosts[victims.clone()].iter_mut().for_each(Host::kill);
    for host in &mut site.hosts[victims.clone()] {
        host.disk().power_off();
        host.stop();
        host.disk().power_on();
    }
    let restarted = Instant::now();
    victims.clone().for_each(|index| site.start_host(index));
    ns(&site.addresses(), "mkdir", "/serving");
    eprintln!("power cut of {} servers: serving again after {:.2?}", victims.len(), restarted.elapsed());
    ns(&site.addresses(), "rmdir", "/serving");
}
