//! Tests repair with pools. Rack r0 has servers 3 and 6, r1 has 1 and 4, r2 has 2 and 5.

use super::Cluster;
use crate::repair::{Crowding, Reason, suspects};
use mooseng_core::class::{ClassDefinition, ClassId, Classes, FileClass, Since};
use mooseng_core::id::{InodeId, ServerId, SliceId};
use mooseng_core::namespace::{FileExtent, SliceInfo};
use mooseng_core::plant::with_bug;
use mooseng_core::setting::Drain;
use mooseng_meta_state::ServerMode;
use mooseng_meta_state::command::{CommandKind, ModeChange, Reply};
use mooseng_meta_state::fixtures::apply_next;
use std::sync::Arc;

impl Cluster {
    pub(super) fn label(&mut self, servers: &[u64]) {
        for server in servers.iter().copied().map(ServerId) {
            let change = ModeChange::Label("fast".parse().unwrap());
            assert_eq!(apply_next(&mut self.state, CommandKind::ServerMode { server, change }), Reply::Done);
        }
    }

    /// The distinct reasons and targets of the next orders.
    fn moves(&self) -> Vec<(Reason, u64)> {
        let mut moves = Vec::from_iter(self.plan().orders.iter().map(|order| (order.reason, order.target.0)));
        moves.dedup();
        moves
    }
}

/// Twenty slices of 100 bytes that belong into the pool, with these parts. Server 0 stands for a missing one.
fn cluster(pool: &[u64], parts: [u64; 2]) -> Cluster {
    let mut cluster = Cluster::new();
    cluster.label(pool);
    let id = ClassId::new(1).unwrap();
    let definition = ClassDefinition::parse("hot", &["copies=2 on=fast"], Since::Write, None).unwrap();
    cluster.registry.classes = Arc::new(Classes([(id, definition)].into()));
    let format = cluster.registry.classes.target(FileClass::Named(id), 0, false).unwrap().format;
    let parts = parts.map(|server| (server != 0).then_some(ServerId(server)));
    for slice in (1..=20).filter_map(SliceId::from_raw) {
        let info = SliceInfo { format, ..SliceInfo::stored(slice, format.redundancy, 100, parts.into()) };
        cluster.state.make_live(&info);
        let extent = FileExtent { offset: 100 * slice.counter(), length: 9, slice, slice_offset: 0 };
        cluster.state.insert_extent(InodeId::unused_in(slice.slot()), &extent);
    }
    cluster
}

#[test]
fn a_repair_leaves_the_pool_only_while_it_is_full() {
    let mut cluster = cluster(&[1, 2], [1, 0]);
    assert_eq!(cluster.moves(), [(Reason::Missing, 2)]);
    cluster.report_free(2, 0);
    assert_eq!(cluster.complete(&cluster.plan(), &[]).len(), 20);
    cluster.report_free(2, 1 << 30);
    assert_eq!(cluster.moves(), [], "new data need that space");
    cluster.report_free(2, 1 << 39);
    assert_eq!(cluster.moves(), [(Reason::Misplaced, 2)]);
    assert_eq!(with_bug("misplaced-parts-stay", || cluster.moves()), []);
    cluster.complete(&cluster.plan(), &[]);
    assert_eq!(cluster.moves(), []);
}

#[test]
fn parts_crowd_a_rack_only_if_their_pool_has_no_other() {
    let mut cluster = cluster(&[1, 2, 4], [1, 3]);
    cluster.wait(70, &[1, 3, 4, 5, 6]);
    assert_eq!(cluster.moves(), [], "server 2 may return");
    cluster.state.disks.set_mode(ServerId(2), ServerMode { drain: Drain::KeepSpread, ..Default::default() });
    assert_eq!(cluster.moves(), [(Reason::Misplaced, 4)]);
    cluster.complete(&cluster.plan(), &[]);
    assert_eq!(cluster.moves(), [], "no part leaves its pool for another rack");
    cluster.heartbeats(&[2]);
    cluster.state.disks.set_mode(ServerId(2), ServerMode::default());
    assert_eq!(cluster.moves(), [(Reason::Crowded, 2)]);
    cluster.registry.classes = Arc::default();
    assert_eq!(cluster.moves(), [], "a new leader does not know the pool");
}

#[test]
fn a_repair_rather_leaves_the_pool_than_puts_all_copies_on_one_host() {
    let mut cluster = cluster(&[1, 2, 4], [1, 2]);
    let first = cluster.state.disks.get(ServerId(1)).unwrap().clone();
    cluster.state.disks.register(ServerId(4), first);
    cluster.wait(70, &[1, 3, 4]);
    assert_eq!(cluster.moves(), [(Reason::Missing, 3)]);
}

#[test]
fn misplaced_parts_are_counted_in_batches_and_wait_for_space() {
    let mut cluster = cluster(&[1], [2, 3]);
    let mut crowding = Crowding::default();
    let mut found = |Cluster { state, registry, now, .. }: &Cluster| {
        (0..12).for_each(|_| crowding.update(state, &registry.classes, 7));
        let bytes: u64 = crowding.misplaced_bytes().values().sum();
        (bytes, suspects(crate::repair::View { state, registry, now: *now }, &crowding, None).count())
    };
    assert_eq!(found(&cluster), (4_000, 20));
    cluster.report_free(1, 0);
    assert_eq!(found(&cluster), (4_000, 0));
    cluster.label(&[2, 3]);
    assert_eq!(found(&cluster), (0, 0));
}
