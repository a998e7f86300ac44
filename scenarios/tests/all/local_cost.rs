//! Counts what changes within one group cost, in a cluster of one group and in one of four.

use crate::testbed::Testbed;
use crate::testbed::client::{attr, connect, create, file_name, mkdir};
use mooseng_core::id::{GroupId, InodeId};
use mooseng_core::namespace::{Limit, Op, QuotaLimits};
use mooseng_storage::journal::JournalChange;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

const FILES: u32 = 300;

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
    let (node, session) = connect(&mut testbed, "client", true);
    let change = |testbed: &mut Testbed, op: Op| {
        let session = session.clone();
        let reply = testbed.sim.run(node, Duration::from_secs(9), async move { session.mutate(&op).await });
        reply.expect("in time").expect("a reply")
    };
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
    for op in creates.chain(names.map(|name| Op::Unlink { parent, name: file_name(&name) })) {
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
