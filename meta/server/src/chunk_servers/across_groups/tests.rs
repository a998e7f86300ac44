//! Tests what a group learns from the root group, and when.

use super::*;
use mooseng_core::class::StorageClass;
use mooseng_core::env::Address;
use mooseng_core::id::{ReplicaId, SliceId, Slot};
use mooseng_core::label::Label;
use mooseng_core::namespace::{Refusal, SliceInfo};
use mooseng_core::setting::Drain;
use mooseng_core::slot_table::Ownership;
use mooseng_meta_maintenance::registry::ServerLiveness;
use mooseng_meta_state::fixtures::{apply_next, at_second};
use mooseng_meta_state::image::{image, restore};
use mooseng_meta_state::{LayoutCommand, StateConfig};

const GROUP: GroupId = GroupId(2);
const SERVERS: [ServerId; 3] = [ServerId(1), ServerId(2), ServerId(3)];
const SEAL: ModeChange = ModeChange::Seal { since: 0 };

/// A state with its leader's registry.
struct Leader(State, Registry);

impl Leader {
    fn of(group: GroupId) -> Self {
        let mut registry = Registry::new(RegistryConfig::default());
        registry.lead_group(group, 1, at_second(0));
        Self(State::of_group(StateConfig::default(), group, 2), registry)
    }

    fn change(&mut self, change: ModeChange) -> Reply {
        apply_next(&mut self.0, CommandKind::ServerMode { server: SERVERS[0], change })
    }

    fn report(&mut self, second: u64) -> ListHeartbeatsReply {
        self.report_since(None, second)
    }

    fn report_since(&mut self, receipt: Option<DamageReceipt>, second: u64) -> ListHeartbeatsReply {
        let request = ListHeartbeatsRequest {
            group: GROUP.0,
            receipt,
            known: Some(Default::default()),
            ..Default::default()
        };
        describe(&self.0, &mut self.1, &mut ListedDisks::default(), request, at_second(second))
    }

    fn follow(&mut self, root: &ListHeartbeatsReply) {
        for command in differences(&self.0, root, &lists_in(root)) {
            apply_next(&mut self.0, command);
        }
        adopt(&self.0, &mut self.1, root, &lists_in(root), at_second(0));
    }

    /// Adds a slice with one part, on this server.
    fn store(&mut self, server: ServerId) -> PartId {
        let slice = SliceId::new(0, Slot::default(), server.0).unwrap();
        self.0.make_live(&SliceInfo::stored(slice, StorageClass::copies(1).unwrap(), 9, vec![Some(server)]));
        PartId { slice, index: 0 }
    }
}

fn lists_in(reply: &ListHeartbeatsReply) -> DiskLists {
    DiskLists::default().updated(reply.lists.as_ref()).unwrap()
}

/// The first two servers are registered. At second 100, only the first has sent a heartbeat.
fn leaders() -> (Leader, Leader) {
    let (mut root, mut group) = (Leader::of(GroupId::ROOT), Leader::of(GROUP));
    for server in SERVERS.into_iter().take(2) {
        apply_next(
            &mut root.0,
            CommandKind::RegisterServer {
                server,
                process: server,
                kind: Default::default(),
                address: "a:1".into(),
                rack: "".into(),
            },
        );
    }
    root.1.record_heartbeat(SERVERS[0], 7, ServerSpace::default(), at_second(100));
    group.follow(&root.report(100));
    (root, group)
}

#[test]
fn liveness_changes_only_with_a_report_that_knows_the_server() {
    use ServerLiveness::{Alive, Lost, Silent};
    let liveness = |group: &Leader| SERVERS.map(|server| group.1.liveness(server, at_second(9_000)));
    assert_eq!(liveness(&Leader::of(GROUP)), [Silent; 3]);
    let (mut root, mut group) = leaders();
    group.store(SERVERS[2]);
    assert_eq!(liveness(&group), [Alive, Lost, Silent], "the third may have registered since");
    group.follow(&root.report(101));
    assert_eq!(liveness(&group), [Alive, Lost, Lost]);
}

#[test]
fn a_group_gets_only_the_lists_that_have_changed() {
    let (mut root, group) = leaders();
    let mut disks = ListedDisks::default();
    let mut lists = DiskLists::default();
    let mut second = 100;
    let mut sent_after = |root: &mut Leader, incarnation, total, free| {
        second += 1;
        root.1.record_heartbeat(
            SERVERS[0],
            incarnation,
            ServerSpace { total, free, disk: 0 },
            at_second(second),
        );
        let request = request_of(&group.0, &group.1, &lists);
        let reply = describe(&root.0, &mut root.1, &mut disks, request, at_second(second));
        lists = lists.clone().updated(reply.lists.as_ref()).unwrap();
        let sent = reply.lists.unwrap();
        [sent.table.len(), sent.exceptions.len(), sent.incarnations.len(), reply.free.len()]
            .map(|size| size.min(1))
    };
    assert_eq!(sent_after(&mut root, 7, 1 << 40, 1 << 39), [1, 1, 1, 0]);
    assert_eq!(sent_after(&mut root, 7, (1 << 40) - 9, 1 << 38), [0; 4]);
    assert_eq!(sent_after(&mut root, 7, 1 << 40, 9), [0, 1, 0, 0]);
    assert_eq!(sent_after(&mut root, 8, 1 << 40, 5), [0, 0, 1, 0]);
    root.change(ModeChange::Label("fast".parse().unwrap()));
    apply_next(&mut root.0, CommandKind::Rebalance(RebalanceChange::Start { threshold_percent: 5 }));
    assert_eq!(sent_after(&mut root, 8, 1 << 40, 5), [1, 0, 0, 1]);
}

#[test]
fn a_group_copies_the_labels_and_the_limit_on_workers() {
    let (mut root, mut group) = leaders();
    let label: Label = "trusted".parse().unwrap();
    root.change(ModeChange::Label(label.into()));
    for value in [Some(label.to_raw()), None] {
        apply_next(&mut root.0, CommandKind::set(Setting::WorkersLabel, value));
        group.follow(&root.report(100));
        let restored = restore(image(&group.0)).unwrap();
        assert!(restored.admits_worker(SERVERS[0]));
        assert_eq!(restored.admits_worker(SERVERS[1]), value.is_none());
    }
}

#[test]
fn damage_reaches_the_group_of_its_slot() {
    let (mut root, mut group) = leaders();
    let part = group.store(SERVERS[0]);
    root.1.relay_damage(GroupId(3), PartId { index: 1, ..part }, SERVERS[0]);
    root.1.relay_damage(GROUP, part, SERVERS[0]);
    let _lost = root.report_since(group.1.receipt(&group.0), 100);
    group.follow(&root.report_since(group.1.receipt(&group.0), 100));
    assert!(root.report_since(group.1.receipt(&group.0), 100).damaged.is_empty());
    assert_eq!([0, 1].map(|index| group.1.is_damaged(PartId { index, ..part }, SERVERS[0])), [true, false]);
}

#[test]
fn a_new_leader_and_a_moved_slot_each_begin_one_round_of_damage_reports() {
    let (slot, line) = (Slot::default(), Ownership { group: GROUP, epoch: Ownership::SOLE.epoch + 1 });
    let (mut root, mut group) = leaders();
    let rounds = [0, 1, 2, 3, 4].map(|step| {
        match step {
            1 => group.1.lead_group(GROUP, 2, at_second(0)),
            2 => root.0.layout.set_owner(slot, line),
            3 => group.0.layout.set_owner(slot, line),
            _ => {}
        }
        group.follow(&root.report_since(group.1.receipt(&group.0), 100));
        root.1.damage_round(&root.0)
    });
    assert_eq!(rounds, [1, 2, 3, 4, 4]);
}

#[test]
fn a_seal_keeps_parts_away_until_the_root_group_ends_it() {
    let (mut root, mut group) = leaders();
    let slice = group.store(SERVERS[1]).slice;
    let moves = |group: &Leader| {
        let command =
            CommandKind::MovePart { slice, index: 0, source: Some(SERVERS[1]), target: Some(SERVERS[0]) };
        apply_next(&mut group.0.clone(), command) == Reply::Done
    };
    root.change(ModeChange::Drain(Drain::KeepSpread));
    root.change(SEAL);
    group.follow(&root.report(100));
    assert!(!moves(&group));
    assert_eq!(restore(image(&root.0)).unwrap().disks.mode(SERVERS[0]), root.0.disks.mode(SERVERS[0]));

    let checked = root.0.applied();
    root.change(ModeChange::Unseal { map_index: checked });
    assert_eq!(root.change(ModeChange::Retire { checked }), Reply::Refused(Refusal::Conflict));
    let unsealed = root.report(100);
    root.change(SEAL);
    group.follow(&root.report(100));
    group.follow(&unsealed);
    assert!(!moves(&group), "the late report is older than the seal");
}

#[test]
fn a_server_in_maintenance_is_not_lost_until_the_group_has_logged_that() {
    let (mut root, mut group) = leaders();
    root.change(ModeChange::Maintain { duration_ms: 900_000 });
    let report = root.report(200);
    let liveness = |group: &mut Leader| {
        adopt(&group.0, &mut group.1, &report, &lists_in(&report), at_second(200));
        group.1.liveness(SERVERS[0], at_second(200))
    };
    assert_eq!(liveness(&mut group), ServerLiveness::Silent);
    group.follow(&report);
    assert_eq!(liveness(&mut group), ServerLiveness::Lost);
}

#[test]
fn a_group_copies_each_order_to_rebalance_once() {
    let (mut root, mut group) = leaders();
    let order = |leader: &mut Leader, change| apply_next(&mut leader.0, CommandKind::Rebalance(change));
    for ends_by_itself in [true, false] {
        order(&mut root, RebalanceChange::Start { threshold_percent: 5 });
        let finish = RebalanceChange::Finish { started: root.0.applied(), is_balanced: true };
        order(&mut root, finish);
        let late = root.report(100);
        group.follow(&late);
        assert!(group.0.disks.running_rebalance().is_some(), "only the root group has finished");
        if ends_by_itself {
            order(&mut group, finish);
        } else {
            order(&mut root, RebalanceChange::Stop);
        }
        group.follow(&root.report(100));
        order(&mut group, RebalanceChange::Copy(Field::from_bytes(&late.rebalance).unwrap()));
        assert_eq!(group.0.disks.running_rebalance(), None);
    }
}

#[test]
fn a_late_founder_starts_at_the_old_level_and_copies_the_new_one() {
    let mut root = Leader::of(GroupId::ROOT);
    let group = GroupId(3);
    let founders = Members::genesis(&[(ReplicaId(1), ServerId(1), Address::new("a:1"))]);
    apply_next(&mut root.0, LayoutCommand::CreateGroup { group, founders, nonce: 0 }.into());
    let first_state = |root: &Leader| root.0.first_replica(group, (ServerId(1), ReplicaId(1))).unwrap().2;
    let early = first_state(&root);
    let outdated = root.report(0);
    apply_next(&mut root.0, CommandKind::RaiseLevel { level: Level::TEST });
    let mut late = Leader(first_state(&root), Registry::new(RegistryConfig::default()));
    assert_eq!(late.0.hash(), early.hash());
    late.follow(&root.report(0));
    late.follow(&outdated);
    assert_eq!(late.0.level(), Level::TEST);
}
