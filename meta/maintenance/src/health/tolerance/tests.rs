//! Tests the tolerance of the data, and the check before a stop.

use super::ToleranceTracker;
use crate::health::{HealthCounter, HealthView, StopCheck, TrashScan};
use crate::repair::tests::Cluster;
use mooseng_core::class::StorageClass;
use mooseng_core::id::{InodeId, ServerId, SessionId};
use mooseng_core::namespace::{FileExtent, Op};
use mooseng_meta_state::command::CommandKind;
use mooseng_meta_state::fixtures::{apply_next, create, mutate, name, overwrite, share};
use mooseng_meta_state::{ChunkServerRecord, State, StateConfig};
use mooseng_net::proto::admin::DataTolerance;
use mooseng_net::proto::drain::CheckStopRequest;

/// Each letter is the host, or the rack, of one server.
fn arrange(cluster: &mut Cluster, hosts: &str, racks: &str) {
    for (server, (host, rack)) in (1..).zip(hosts.chars().zip(racks.chars())) {
        let record = ChunkServerRecord {
            address: format!("{host}:{server}").into(),
            rack: rack.to_string().into(),
            ..Default::default()
        };
        cluster.state.disks.register(ServerId(server), record);
    }
}

fn three_hosts() -> Cluster {
    let mut cluster = Cluster::new();
    arrange(&mut cluster, "aabbcc", "xxxxxx");
    cluster
}

fn view(cluster: &Cluster) -> HealthView {
    HealthView::new(&cluster.state, cluster.registry.clone(), cluster.now).unwrap()
}

/// The disks, hosts and racks that may fail, and what the classes depend on.
fn text(tolerance: Option<DataTolerance>) -> String {
    let Some(tolerance) = tolerance else { return "unknown".to_owned() };
    let Some(least) = tolerance.least else { return "no data".to_owned() };
    let mut text = format!("{} {} {}", least.disks, least.hosts, least.racks);
    for (domain, classes) in
        [("host", tolerance.classes_needing_a_host), ("rack", tolerance.classes_needing_a_rack)]
    {
        for class in classes {
            text += &format!(", {} needs a {domain}", StorageClass::from_raw(class).unwrap());
        }
    }
    text
}

fn advance(tracker: &mut ToleranceTracker, cluster: &Cluster) -> String {
    text(tracker.advance(&cluster.state, &view(cluster), 10))
}

#[test]
fn the_tolerance_follows_new_moved_and_deleted_slices() {
    let mut cluster = three_hosts();
    let tracker = &mut ToleranceTracker::default();
    assert_eq!(advance(tracker, &cluster), "no data");
    cluster.slice(1, "ec=4+2", &[1, 2, 3, 4, 5, 6]);
    assert_eq!(advance(tracker, &cluster), "2 1 0");
    let wide = cluster.slice(2, "ec=5+1", &[1, 2, 3, 4, 5, 6]);
    assert_eq!(advance(tracker, &cluster), "1 0 0, ec=5+1 needs a host");
    cluster.mark_garbage(wide);
    let crowded = cluster.slice(3, "copies=2", &[1, 2]);
    assert_eq!(advance(tracker, &cluster), "1 0 0, copies=2 needs a host");
    cluster.state.data.assign_part(crowded, 1, Some(ServerId(5)));
    cluster.slice(4, "copies=3", &[1, 3, 5]);
    assert_eq!(advance(tracker, &cluster), "1 1 0");
    arrange(&mut cluster, "aabbcc", "xxxxyy");
    assert_eq!(advance(tracker, &cluster), "1 1 0, ec=4+2 needs a rack");
    arrange(&mut cluster, "aaaaaa", "xxyyzz");
    assert_eq!(advance(tracker, &cluster), "1 0 0", "one host offers nothing better");
    arrange(&mut cluster, "aabbcc", "xxyyzz");
    assert_eq!(advance(tracker, &cluster), "1 1 1");
    cluster.slice(5, "copies=1", &[1]);
    assert_eq!(advance(tracker, &cluster), "0 0 0", "the class asks for no more");
}

#[test]
fn old_slices_are_visited_once_and_an_old_state_changes_nothing() {
    let mut cluster = three_hosts();
    let tracker = &mut ToleranceTracker::default();
    (1..=25).for_each(|counter| _ = cluster.slice(counter, "copies=3", &[1, 3, 5]));
    assert_eq!([(); 4].map(|()| advance(tracker, &cluster)), ["unknown", "unknown", "2 2 0", "2 2 0"]);
    let old = cluster.state.clone();
    apply_next(&mut cluster.state, CommandKind::OpenSession { nonce: [1; 16], caches: false });
    cluster.slice(26, "copies=2", &[1, 3]);
    assert_eq!(advance(tracker, &cluster), "1 1 0");
    assert_eq!(text(tracker.advance(&old, &view(&cluster), 10)), "1 1 0");
}

#[test]
fn silent_servers_lower_the_tolerance() {
    let mut cluster = three_hosts();
    cluster.slice(1, "ec=4+2", &[1, 2, 3, 4, 5, 6]);
    cluster.wait(3, &[2, 3, 4, 5, 6]);
    let pass = HealthCounter::default().advance(&cluster.state, &view(&cluster), 9).unwrap();
    let complete = ToleranceTracker::default().advance(&cluster.state, &view(&cluster), 9).unwrap();
    assert_eq!(text(Some(pass.tolerance(&complete))), "1 0 0");
}

/// Whether the servers may stop, and in how many steps of one slice the check finds that.
fn may_stop(cluster: &Cluster, servers: &[u64], absent: &[u64]) -> (bool, usize) {
    let complete = ToleranceTracker::default().advance(&cluster.state, &view(cluster), 99);
    let request =
        CheckStopRequest { servers: servers.to_vec(), absent: absent.to_vec(), ..Default::default() };
    let mut check = StopCheck::new(cluster.state.clone(), view(cluster), &request, complete);
    (1..99).find_map(|steps| Some((check.advance(1)?.is_empty(), steps))).unwrap()
}

#[test]
fn a_stop_is_judged_by_the_parts_that_would_remain() {
    let mut cluster = three_hosts();
    (1..=9).for_each(|counter| _ = cluster.slice(counter, "copies=3", &[1, 3, 5]));
    cluster.slice(10, "copies=2", &[1, 3]);
    assert_eq!(may_stop(&cluster, &[1, 2], &[]), (true, 1), "all slices survive one host");
    assert_eq!(may_stop(&cluster, &[1, 2], &[5]), (true, 10));
    assert_eq!(may_stop(&cluster, &[1, 2], &[3]), (false, 10));
    assert!(may_stop(&cluster, &[2], &[1, 3]).0, "it adds no harm");
    cluster.wait(3, &[1, 2, 4, 5, 6]);
    assert!(!may_stop(&cluster, &[1], &[]).0 && may_stop(&cluster, &[3], &[]).0);
}

#[test]
fn data_that_only_the_trash_needs_hold_up_no_stop_and_no_restart() {
    let mut cluster = three_hosts();
    let mut state = State::new(StateConfig { trash_age_min: 0, ..StateConfig::default() });
    state.disks = cluster.state.disks.clone();
    apply_next(&mut state, CommandKind::OpenSession { nonce: [1; 16], caches: false });
    let [file, clone] = ["file", "clone"].map(|text| create(&mut state, InodeId::ROOT, text));
    let slice = overwrite(&mut state, file);
    for offset in [0, 500] {
        share(&mut state, clone, &FileExtent { offset, length: 100, slice, slice_offset: 0 });
    }
    cluster.state = state;
    for (text, inode, is_last) in [("file", file, false), ("clone", clone, true)] {
        mutate(
            &mut cluster.state,
            SessionId(1),
            Op::Unlink { parent: InodeId::ROOT, name: name(text), expected: None },
        )
        .unwrap();
        assert!(!may_stop(&cluster, &[1, 2], &[]).0, "it may be open");
        apply_next(&mut cluster.state, CommandKind::Collect { orphans: vec![inode] });
        assert_eq!(may_stop(&cluster, &[1, 2], &[]).0, is_last);
    }
    // Repair can complete it, lacks a server, or has no source.
    for (alive, count) in [(&[2, 3][..], 0), (&[2], 1), (&[3, 4], 1)] {
        cluster.wait(99, alive);
        let view = view(&cluster);
        let mut scan = TrashScan::default();
        assert!(scan.advance(&cluster.state, |info| view.is_beyond_repair(info), 99));
        assert_eq!(scan.count(), count);
    }
}
