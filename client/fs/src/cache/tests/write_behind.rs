//! Tests of local changes and their queue, with the leader's answers written by hand.

use super::*;
use crate::write_behind::{Exclusion, Flight, Loss, MountState, Next, Obstacle, Opens, WriteBehind};
use mooseng_core::delegation::{
    BATCH_BYTES_MAX, BUDGET_MAX, BatchAnswer, BatchLimits, Credit, DirectoryGrant, IdRange, LocalAction,
    TenureStatus,
};
use mooseng_core::export::{ExportRule, Squash};
use mooseng_core::id::SessionId;

const TENURE: u64 = 20;

fn home() -> InodeId {
    directory(5)
}

fn create(text: &'static str) -> Op {
    Op::Create { parent: home(), name: name(text), mode: 0o644, umasked: 0, uid: 0, gid: 0 }
}

fn recalled_home() -> TenureStatus {
    TenureStatus { index: TENURE, tenure: TENURE, recalled: vec![home()], flush: 0 }
}

struct Holder {
    table: CacheTable,
    mount: MountState,
    now: Instant,
    opens: Opens,
    is_confined: bool,
}

impl Holder {
    /// It knows that the names `a` to `d` are free, and wants the directory.
    fn asking() -> Self {
        let mut table = fresh();
        insert(&mut table, &Query::GetAttr { inode: home() }, found(home()), &[home()]);
        for text in ["a", "b", "c", "d"] {
            insert(&mut table, &lookup(home(), text), Err(Refusal::NotFound), &[home()]);
        }
        assert!(table.ask_if_active(&[home()], at(0)).is_empty(), "one change is no reason to ask");
        assert_eq!(table.ask_if_active(&[home()], at(0)).len(), 1);
        Self { table, mount: MountState::default(), now: at(0), opens: Opens::No, is_confined: false }
    }

    fn holding() -> Self {
        let mut holder = Self::asking();
        let flight = holder.send();
        holder.answer(&flight, &[]);
        holder
    }

    fn change(&mut self, op: Op) -> Result<Vec<Attr>, Obstacle> {
        let action = &LocalAction::Op { op, created: None };
        let caller = &user(0);
        let call = LocalCall {
            session: SessionId(1),
            rule: None,
            caller,
            action,
            time: WallTime(i64::MAX),
            opens: self.opens,
            is_confined: self.is_confined,
            is_owned: &|_| true,
        };
        Ok(self.table.change_locally(&call, &self.mount, self.now)?.prediction.attrs)
    }

    /// Returns whether an open of the first new file is local.
    fn open(&mut self, rule: Option<&ExportRule>, access: Access) -> bool {
        let change = AttrChange { size: Some(0), ..AttrChange::default() };
        let action = &LocalAction::Op { op: Op::SetAttr { inode: file(100), change }, created: None };
        let caller = &user(0);
        let call = LocalCall {
            session: SessionId(1),
            rule,
            caller,
            action,
            time: WallTime(9),
            opens: Opens::Any,
            is_confined: false,
            is_owned: &|_| true,
        };
        self.table.open_locally(&call, access, false, &self.mount, self.now).is_some()
    }

    fn step(&mut self) -> Next {
        self.table.queue.next_step(GroupId::ROOT, WriteBehind::On, self.now)
    }

    fn send(&mut self) -> Flight {
        drop(self.table.queue.flush());
        let Next::Send(flight) = self.step() else { panic!("no batch is due") };
        *flight
    }

    /// The leader grants three files in all, and leases `attrs`.
    fn answer(&mut self, flight: &Flight, attrs: &[Attr]) {
        let applied = flight.batch.changes.len() as u32;
        let used = self.table.queue.answered + u64::from(applied);
        let ids = vec![IdRange { first: file(100 + used), count: 64 }];
        let answer = Box::new(BatchAnswer {
            tenure: TENURE,
            applied,
            refusal: None,
            created: Vec::new(),
            spares: Vec::new(),
            grants: vec![DirectoryGrant {
                directory: home(),
                ids,
                credit: Credit { bytes: 0, inodes: 3 - used },
                may_mkdir: true,
            }],
            budget: BUDGET_MAX,
            limits: BatchLimits { bytes_max: BATCH_BYTES_MAX, links_max: 10, inline_copies: 3 },
            near_limit: None,
            time: WallTime(9),
        });
        let inodes: Vec<InodeId> = attrs.iter().map(|attr| attr.inode).collect();
        let reply = BatchReply {
            answer,
            index: TENURE,
            granted: Granted { attrs: attrs.to_vec(), ..granted(&inodes) },
        };
        let ticket = self.table.begin_query();
        self.table.on_batch_reply(ticket, flight, &reply, self.now);
        self.table.cancel_query(ticket);
    }
}

#[test]
fn an_answer_does_not_refund_the_changes_that_are_still_queued() {
    let mut holder = Holder::holding();
    let attrs = holder.change(create("a")).unwrap();
    let flight = holder.send();
    holder.change(create("b")).unwrap();
    holder.answer(&flight, &attrs);
    holder.change(create("c")).unwrap();
    assert_eq!(holder.table.resolve((home(), &name("c"))), Some(file(102)));
    assert_eq!(holder.change(create("d")), Err(Obstacle::Shortage(home())));
}

#[test]
fn a_change_is_local_only_under_a_lease_that_protects_the_tenure() {
    let mut holder = Holder::holding();
    holder.now = at(0) + LEASE;
    assert_eq!(holder.change(create("a")), Err(Obstacle::Synchronous));
    holder.now = at(0);
    holder.table.queue.on_status(TenureStatus { index: TENURE + 1, ..TenureStatus::default() }, at(0));
    assert_eq!(holder.change(create("a")), Err(Obstacle::NotHeld(vec![home()])));
}

#[test]
fn a_recall_or_a_revocation_may_overtake_the_grant() {
    for status in [recalled_home(), TenureStatus { index: TENURE + 1, ..TenureStatus::default() }] {
        let mut holder = Holder::asking();
        let flight = holder.send();
        holder.table.queue.on_status(status, at(0));
        holder.answer(&flight, &[]);
        assert_eq!(holder.change(create("a")), Err(Obstacle::NotHeld(vec![home()])));
        assert_eq!(holder.send().batch.returned, [home()]);
    }
}

#[test]
fn a_return_waits_for_the_queue_and_for_the_kernel() {
    let mut holder = Holder::holding();
    let mut attrs = holder.change(create("a")).unwrap();
    holder.table.queue.on_status(recalled_home(), at(0));
    let flight = holder.send();
    assert!(flight.batch.returned.is_empty());
    attrs.iter_mut().find(|attr| attr.inode == file(100)).unwrap().ctime = WallTime(1);
    holder.answer(&flight, &attrs);
    assert!(holder.table.attr(home()).is_some());
    assert_eq!(holder.table.attr(file(100)), None, "the prediction was wrong");
    assert!(matches!(holder.step(), Next::Start(chores) if chores.stale[&home()] == [file(100)]));
    assert!(matches!(holder.step(), Next::Wait(..)));
    holder.table.queue.end_invalidation(home());
    assert_eq!(holder.send().batch.returned, [home()]);
}

#[test]
fn an_open_file_is_registered_before_its_removal_or_a_return() {
    let mut holder = Holder { opens: Opens::New, ..Holder::holding() };
    let attrs = holder.change(create("a")).unwrap();
    let unlink = Op::Unlink { parent: home(), name: name("a"), expected: None };
    assert_eq!(holder.table.files_to_register(&unlink), [file(100)]);
    assert_eq!(holder.change(unlink), Err(Obstacle::Synchronous));
    let flight = holder.send();
    holder.answer(&flight, &attrs);
    holder.table.queue.on_status(recalled_home(), at(0));
    assert!(matches!(holder.step(), Next::Start(chores) if chores.unregistered == [file(100)]));
    assert!(matches!(holder.step(), Next::Wait(..)));
    holder.table.closed(file(100), false);
    assert_eq!(holder.send().batch.returned, [home()]);
}

#[test]
fn a_local_open_is_registered_unless_a_truncation_follows() {
    for truncates in [false, true] {
        let mut holder = Holder::holding();
        holder.change(create("a")).unwrap();
        assert!(!holder.open(None, Access::READ.and(Access::WRITE)));
        assert!(holder.open(None, Access::WRITE));
        assert!(holder.table.queue.take_chores(at(0)).unregistered.is_empty());
        if truncates {
            holder.table.queue.on_emptied(file(100));
        }
        assert_eq!(holder.table.queue.take_chores(at(0) + LEASE).unregistered.is_empty(), truncates);
    }
}

#[test]
fn an_audited_open_is_not_local() {
    for audit in [false, true] {
        let mut holder = Holder::holding();
        holder.change(create("a")).unwrap();
        let rule = ExportRule { writable: true, squash: Squash::None, audit, ..ExportRule::default() };
        assert_eq!(holder.open(Some(&rule), Access::WRITE), !audit);
    }
}

#[test]
fn a_late_reply_is_cached_only_for_an_unchanged_name() {
    let mut holder = Holder::holding();
    let tickets = ["a", "z"].map(|text| (text, holder.table.begin_query()));
    let attrs = holder.change(create("a")).unwrap();
    assert!(holder.table.queue.precedes(&lookup(home(), "a")));
    assert!(!holder.table.queue.precedes(&lookup(home(), "z")));
    let flight = holder.send();
    holder.answer(&flight, &attrs);
    let leases = Granted { attrs: vec![attr(home())], ..granted(&[home()]) };
    for (text, ticket) in tickets {
        holder.table.insert(
            ticket,
            &Caller::ROOT,
            &lookup(home(), text),
            &answered(Err(Refusal::NotFound), 10),
            &leases,
        );
    }
    assert_eq!(holder.table.resolve((home(), &name("a"))), Some(file(100)));
    assert_eq!(holder.table.attr(home()).unwrap().version, 2);
    assert_eq!(cached(&mut holder.table, &lookup(home(), "z")), Some(Err(Refusal::NotFound)));
}

#[test]
fn a_synchronous_change_of_a_name_excludes_all_files_of_its_directory() {
    let mut holder = Holder::holding();
    holder.change(create("a")).unwrap();
    let chmod =
        Op::SetAttr { inode: file(100), change: AttrChange { mode: Some(0o600), ..AttrChange::default() } };
    holder.mount.exclude(Exclusion::Covered(home()));
    assert_eq!(holder.change(chmod.clone()), Err(Obstacle::Synchronous));
    holder.mount.end_exclusion(Exclusion::Covered(home()));
    assert_eq!(holder.change(chmod).unwrap()[0].mode, 0o600);
}

#[test]
fn an_old_queue_takes_no_change_and_a_late_one_holds_up_only_its_own_inodes() {
    let mut holder = Holder::holding();
    holder.change(create("a")).unwrap();
    holder.now = at(1_000);
    assert_eq!(holder.change(create("b")), Err(Obstacle::QueueFull));
    let queue = &mut holder.table.queue;
    assert_eq!(queue.begin_late()[0].terms.created, Some(file(100)));
    let mut flushes = [home(), directory(6)].map(|inode| queue.flush_for(inode).unwrap());
    queue.allow_overtaking();
    assert_eq!(flushes.each_mut().map(|flush| flush.try_recv()), [Ok(None), Ok(Some(()))]);
    queue.end_late(&Loss::default());
    assert_eq!(flushes[0].try_recv(), Ok(Some(())));
    assert!(matches!(holder.step(), Next::End));
}

#[test]
fn writes_wait_once_for_a_queued_lock_file_without_a_lease() {
    for (opens, waits) in [(Opens::Any, false), (Opens::New, true)] {
        let mut holder = Holder { opens, ..Holder::holding() };
        holder.change(create("a")).unwrap();
        let mut waits_at = |has_lease, ms| holder.table.queue.flush_before_write(has_lease, at(ms)).is_some();
        assert_eq!(
            [waits_at(true, 0), waits_at(false, 9_000), waits_at(false, 10_000)],
            [false, waits, false]
        );
    }
}

#[test]
fn an_export_asks_again_for_a_directory_after_a_second() {
    let mut holder = Holder { is_confined: true, ..Holder::holding() };
    holder.change(create("a")).unwrap();
    let flight = holder.send();
    holder.answer(&flight, &[]);
    holder.now = at(1_000);
    assert_eq!(holder.change(create("b")), Err(Obstacle::Shortage(home())));
}

#[test]
fn a_loss_stops_a_rename_although_its_directory_has_reported_it() {
    let mut holder = Holder::holding();
    holder.change(create("a")).unwrap();
    holder.mount.record(&Loss {
        names: vec![(home(), name("a"))],
        inodes: [file(100)].into(),
        directories: [home()].into(),
        sizes: [(file(100), 5)].into(),
        ..Loss::default()
    });
    let save = Op::Rename {
        source_parent: home(),
        source_name: name("a"),
        target_parent: home(),
        target_name: name("b"),
        mode: mooseng_core::namespace::RenameMode::Replace,
        expected: None,
    };
    let reports = [&create("c"), &create("c"), &save, &save].map(|op| holder.mount.take_name_loss(op));
    assert_eq!(reports, [true, false, true, false]);
    assert_eq!(holder.change(save.clone()), Err(Obstacle::Synchronous));
    holder.mount.on_truncated(file(100));
    holder.change(save).unwrap();
}

#[test]
fn each_change_has_a_later_ctime_although_the_estimate_stands_still() {
    let mut holder = Holder::holding();
    let [first, second] = ["a", "b"].map(|name| holder.change(create(name)).unwrap()[0].ctime);
    assert!(first < second && second < WallTime(i64::MAX), "{first:?} {second:?}");
}
