//! Counts what changes within one group cost, in a cluster of one group and in one of four. Also times
//! changes across groups.

use crate::testbed::Testbed;
use crate::testbed::client::{Client, attr, connect, create, file_name, mkdir};
use mooseng_client::Answered;
use mooseng_core::id::{GroupId, InodeId};
use mooseng_core::namespace::{Limit, Op, QuotaLimits, RenameMode};
use mooseng_storage::journal::JournalChange;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

const FILES: u32 = 300;

fn mutate(testbed: &mut Testbed, (node, session): &Client, op: Op) -> Answered {
    let session = session.clone();
    let reply = testbed.sim.run(*node, Duration::from_secs(9), async move { session.mutate(&op).await });
    reply.expect("in time").expect("a reply")
}

/// The messages, syncs and log bytes of all nodes per create or unlink, including all work in the background.
fn cost(groups: u16, has_quota: bool) -> [f64; 3] {
    let (mut testbed, log_bytes) = (Testbed::with_groups(0, 3, None, groups), Arc::new(AtomicU64::new(0)));
    for server in 1..=3 {
        let log_bytes = log_bytes.clone();
        let count = move |change: JournalChange<'_>| {
            if let JournalChange::Appended { records, .. } = change {
                log_bytes.fetch_add(records.iter().map(|record| record.len() as u64).sum(), Relaxed);
            }
        };
        testbed.start_with(server, |config| {
            config.tap.on_journal = Some(Arc::new(count));
            config.files.remote_directories_percent = Some(100);
        });
    }
    testbed.wait(3);
    let client = connect(&mut testbed, "client", true);
    let change = |testbed: &mut Testbed, op| mutate(testbed, &client, op);
    let parent = attr(change(&mut testbed, mkdir(InodeId::ROOT)).outcome).inode;
    let limits = QuotaLimits {
        inodes: Limit { soft: None, hard: has_quota.then_some(1 << 20) },
        ..QuotaLimits::default()
    };
    change(&mut testbed, Op::SetQuota { directory: InodeId::ROOT, limits }).outcome.expect("a quota");
    assert_eq!(change(&mut testbed, create(parent, "first")).group == GroupId::ROOT, groups == 1);
    testbed.wait(5);
    let totals = |testbed: &Testbed| {
        let stats = testbed.sim.control().stats();
        [stats.frames, stats.syncs, log_bytes.load(Relaxed)]
    };
    let (before, names) = (totals(&testbed), (0..FILES).map(|number| number.to_string()));
    let creates = names.clone().map(|name| create(parent, &name));
    for op in creates.chain(names.map(|name| Op::Unlink { parent, name: file_name(&name), expected: None })) {
        change(&mut testbed, op).outcome.expect("a change");
    }
    std::array::from_fn(|kind| (totals(&testbed)[kind] - before[kind]) as f64 / f64::from(2 * FILES))
}

/// The margin is for the heartbeats of further groups, and for their exchange of totals. One more message or sync for
/// each change would exceed it.
#[test]
fn a_change_within_one_group_costs_no_more_beside_other_groups() {
    for has_quota in [false, true] {
        let [one, four] = [1, 4].map(|groups| cost(groups, has_quota));
        println!("quota: {has_quota}; one group: {one:.2?}; four groups: {four:.2?}");
        assert!(one.iter().zip(four).all(|(one, four)| four < one * 1.05));
    }
}

/// The median time of a rename from a new directory into the root directory. Two servers lead the two groups.
fn rename_time(remote_percent: u8, caches: bool) -> Duration {
    let mut testbed = Testbed::with_groups(0, 3, None, 2);
    for server in 1..=3 {
        testbed.start_with(server, |config| config.files.remote_directories_percent = Some(remote_percent));
    }
    testbed.wait(30);
    let leaders = testbed.seen().leaders.clone();
    assert_ne!(leaders[&1], leaders[&2]);
    let client = connect(&mut testbed, "client", caches);
    let source_parent = attr(mutate(&mut testbed, &client, mkdir(InodeId::ROOT)).outcome).inode;
    let mut times = Vec::from_iter((0..FILES).map(|number| {
        let name = number.to_string();
        mutate(&mut testbed, &client, create(source_parent, &name)).outcome.expect("a file");
        let (source_name, target_name, began) = (file_name(&name), file_name(&name), testbed.sim.now());
        let (target_parent, mode) = (InodeId::ROOT, RenameMode::Replace);
        let rename =
            Op::Rename { source_parent, source_name, target_parent, target_name, mode, expected: None };
        mutate(&mut testbed, &client, rename).outcome.expect("a rename");
        testbed.sim.now().since(began)
    }));
    times.sort();
    times[times.len() / 2]
}

/// It takes two commits instead of one, and may first recall the client's leases.
#[test]
fn a_rename_across_groups_waits_for_no_timer() {
    for caches in [true, false] {
        let [within, across] = [0, 100].map(|percent| rename_time(percent, caches));
        println!("caching: {caches}; within a group: {within:?}; across groups: {across:?}");
        assert!(within < across && across < within * 4);
    }
}
