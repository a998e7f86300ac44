//! Grants, conflicts, revocations and credit.

pub(crate) mod histories;

use crate::command::{Command, CommandKind, GroupCommand, Prepare, Reply, SlotCommand};
use crate::fixtures::batches::{batch, delegate, local, request, send, spare, with_mounts};
use crate::fixtures::{apply_next, create, mutate, name, slots};
use crate::image::{image, restore};
use crate::quota::{BorderCommand, Restrictions, check_sums};
use crate::{Age, CallId, Item, Shortage, State, TransactionId, check};
use mooseng_core::delegation::{BUDGET_MAX, BatchAnswer, Budget, LateTerms, LocalBatch, LocalChange};
use mooseng_core::id::{GroupId, InodeId, SessionId};
use mooseng_core::namespace::{Answer, AttrChange, Limit, Op, Outcome, QuotaLimits, Refusal, RenameMode};
use mooseng_core::plant::with_bug;
use mooseng_core::time::{Stamp, WallTime};

const HOLDER: SessionId = SessionId(1);
const RIVAL: SessionId = SessionId(2);

fn mkdir(parent: InodeId, text: &str) -> Op {
    Op::Mkdir { parent, name: name(text), mode: 0o777, umasked: 0, uid: 0, gid: 0 }
}

fn new_file(parent: InodeId, id: InodeId) -> LocalChange {
    let name = name(&id.raw().to_string());
    local(Op::Create { parent, name, mode: 0o644, umasked: 0, uid: 0, gid: 0 }, Some(id))
}

fn set_quota(directory: InodeId, inodes: Limit) -> Op {
    Op::SetQuota { directory, limits: QuotaLimits { inodes, grace_seconds: 60, ..QuotaLimits::default() } }
}

/// A state with the directory `/d`.
fn with_directory() -> (State, InodeId) {
    let mut state = with_mounts();
    let Ok(Answer::Attr(attr)) = mutate(&mut state, HOLDER, mkdir(InodeId::ROOT, "d")) else {
        panic!("no mkdir")
    };
    (state, attr.inode)
}

fn reply(state: &mut State, session: SessionId, op: Op) -> Reply {
    let request = request(state, session, op);
    apply_next(state, request)
}

fn commit(state: &mut State, changes: Vec<LocalChange>) -> BatchAnswer {
    let batch = batch(state, HOLDER, changes);
    let answer = send(state, HOLDER, batch).unwrap();
    assert_eq!(check(state), Ok(()));
    answer
}

fn return_all(state: &mut State) {
    let empty = batch(state, HOLDER, Vec::new());
    let answer = send(state, HOLDER, LocalBatch { returned: empty.used.clone(), ..empty }).unwrap();
    assert_eq!((answer.tenure, state.delegations.budgets(), check(state)), (0, Budget::default(), Ok(())));
}

#[test]
fn a_batch_takes_effect_once_also_after_a_restart() {
    let (mut state, directory) = with_directory();
    let ids = delegate(&mut state, HOLDER, directory).grants[0].ids[0];
    let mut changes = Vec::from_iter(ids.ids().take(32).map(|id| new_file(directory, id)));
    let made = spare(&mut state, HOLDER).directory;
    changes.push(local(mkdir(directory, "sub"), Some(made)));
    let kind = request(&state, HOLDER, Op::Batch(Box::new(batch(&state, HOLDER, changes))));
    let command = Command {
        time: WallTime(1),
        elapsed: Default::default(),
        stamp: Stamp(1),
        region: 0,
        deleted_max: 1,
        kind,
    };
    assert_eq!(Command::decode(command.encode()).as_ref(), Ok(&command));

    let first = apply_next(&mut state, command.kind.clone());
    let Reply::Outcome { outcome: Ok(Answer::Batch(answer)), .. } = &first else { panic!("{first:?}") };
    assert_eq!((answer.applied, answer.created[0].count, state.last_batch().len()), (33, 32, 33));
    assert_eq!((state.delegations.holder(made), state.delegations.is_spare(made)), (Some(HOLDER), false));
    let grant = answer.grants.iter().find(|grant| grant.directory == directory).unwrap();
    assert_eq!(Vec::from_iter(grant.ids.iter().map(|range| range.count)), [32, 128]);

    for mut state in [restore(image(&state)).unwrap(), state] {
        assert_eq!(apply_next(&mut state, command.kind.clone()), first);
        assert_eq!(
            (state.last_batch().len(), state.delegations.budgets(), check(&state)),
            (0, BUDGET_MAX, Ok(()))
        );
    }
}

#[test]
fn a_revocation_needs_disabled_caching_and_makes_late_batches_stale() {
    let (mut state, directory) = with_directory();
    let id = delegate(&mut state, HOLDER, directory).grants[0].ids[0].first;
    let late = batch(&state, HOLDER, vec![new_file(directory, id)]);
    let revoke = CommandKind::Revoke { sessions: vec![HOLDER] };
    apply_next(&mut state, revoke.clone());
    apply_next(&mut state, CommandKind::SetCaching { sessions: vec![HOLDER], caches: false });
    assert_eq!(send(&mut state.clone(), HOLDER, late.clone()).unwrap().applied, 1);
    apply_next(&mut state, revoke);
    assert_eq!(delegate(&mut state, HOLDER, directory).tenure, 0);
    apply_next(&mut state, CommandKind::SetCaching { sessions: vec![HOLDER], caches: true });
    assert!(delegate(&mut state, HOLDER, directory).tenure > late.tenure);
    assert_eq!(send(&mut state, HOLDER, late), Err(Refusal::Stale));
    apply_next(&mut state, CommandKind::CloseSession { session: HOLDER });
    assert_eq!((state.delegations.has_any(), check(&state)), (false, Ok(())));
}

fn late(state: &mut State, op: Op, terms: LateTerms) -> Outcome {
    let mut command = request(state, RIVAL, op);
    let CommandKind::Mutate { plan: Some(plan), .. } = &mut command else { panic!("no plan") };
    plan.late = Some(terms);
    let Reply::Outcome { outcome, .. } = apply_next(state, command) else { panic!("no outcome") };
    assert_eq!(check(state), Ok(()));
    outcome
}

#[test]
fn a_late_file_gets_its_reserved_id_once() {
    let (mut state, parent) = with_directory();
    let BatchAnswer { tenure, grants, .. } = delegate(&mut state, HOLDER, parent);
    let id = grants[0].ids[0].first;
    apply_next(&mut state, CommandKind::CloseSession { session: HOLDER });
    let mut state = restore(image(&state)).unwrap();
    let mut gets_id = |text: &str, tenure| {
        let create = Op::Create { parent, name: name(text), mode: 0o644, umasked: 0, uid: 0, gid: 0 };
        let terms = LateTerms { tenure, created: Some(id), ..LateTerms::default() };
        let Ok(Answer::Attr(attr)) = late(&mut state, create, terms) else { panic!("{text} is refused") };
        mutate(&mut state, RIVAL, Op::Unlink { parent, name: name(text), expected: None }).unwrap();
        attr.inode == id
    };
    assert!(!gets_id("of-another-tenure", tenure + 1));
    assert!(gets_id("first", tenure));
    assert!(!gets_id("second", tenure));
}

#[test]
fn a_spare_serves_one_mkdir_and_the_files_in_its_directory() {
    let (mut state, parent) = with_directory();
    delegate(&mut state, HOLDER, parent);
    let grant = spare(&mut state, HOLDER);
    let [made, file] = [grant.directory, grant.ids[0].first];
    assert_eq!(file.slot(), made.slot());
    assert_eq!(commit(&mut state, vec![new_file(made, file)]).applied, 0, "the directory does not exist");
    let [first, second] = ["first", "second"].map(|text| local(mkdir(parent, text), Some(made)));
    let answer = commit(&mut state, vec![first, new_file(made, file), second]);
    assert_eq!((answer.applied, answer.refusal), (2, Some(Refusal::Invalid)));
    return_all(&mut state);
}

#[test]
fn a_late_directory_gets_the_id_of_its_spare_once() {
    let (mut state, parent) = with_directory();
    let tenure = delegate(&mut state, HOLDER, parent).tenure;
    let id = spare(&mut state, HOLDER).directory;
    apply_next(&mut state, CommandKind::CloseSession { session: HOLDER });
    let terms = LateTerms { tenure, created: Some(id), ..LateTerms::default() };
    let file = Op::Create { parent, name: name("file"), mode: 0o644, umasked: 0, uid: 0, gid: 0 };
    let gets_id = |op| {
        let Ok(Answer::Attr(attr)) = late(&mut state, op, terms) else { panic!("it is refused") };
        attr.inode == id
    };
    assert_eq!([file, mkdir(parent, "first"), mkdir(parent, "second")].map(gets_id), [false, true, false]);
}

#[test]
fn a_late_change_spares_files_that_its_program_has_not_seen() {
    let (mut state, parent) = with_directory();
    let [seen, own, other] = ["seen", "own", "other"].map(|text| Some(create(&mut state, parent, text)));
    let terms = |source, target| LateTerms { source, target, version: 1, ..LateTerms::default() };
    let unlink = Op::Unlink { parent, name: name("other"), expected: None };
    assert_eq!(late(&mut state, unlink, terms(seen, None)), Err(Refusal::NotFound));
    let rename = Op::Rename {
        source_parent: parent,
        source_name: name("own"),
        target_parent: parent,
        target_name: name("other"),
        mode: RenameMode::Replace,
        expected: None,
    };
    assert_eq!(late(&mut state, rename.clone(), terms(own, seen)), Err(Refusal::Exists));
    assert_eq!(late(&mut state, rename.clone(), terms(own, None)), Err(Refusal::Exists));
    assert!(late(&mut state, rename, terms(own, other)).is_ok());
}

fn chmod(inode: InodeId, mode: u16) -> Op {
    Op::SetAttr { inode, change: AttrChange { mode: Some(mode), ..AttrChange::default() } }
}

fn create_op(parent: InodeId, text: &str) -> Op {
    Op::Create { parent, name: name(text), mode: 0o644, umasked: 0, uid: 0, gid: 0 }
}

#[test]
fn a_late_change_neither_destroys_nor_exposes_a_changed_file() {
    let (mut state, parent) = with_directory();
    let [own, file] = ["own", "file"].map(|text| create(&mut state, parent, text));
    mutate(&mut state, HOLDER, chmod(file, 0o600)).unwrap();
    let rename = Op::Rename {
        source_parent: parent,
        source_name: name("own"),
        target_parent: parent,
        target_name: name("file"),
        mode: RenameMode::Replace,
        expected: None,
    };
    let chown = Op::SetAttr { inode: file, change: AttrChange { uid: Some(7), ..AttrChange::default() } };
    let seen = LateTerms { version: 1, ..LateTerms::default() };
    for (op, terms) in [
        (Op::Unlink { parent, name: name("file"), expected: None }, LateTerms { source: Some(file), ..seen }),
        (rename, LateTerms { source: Some(own), target: Some(file), ..seen }),
        (chmod(file, 0o664), seen),
        (chown, seen),
    ] {
        assert_eq!(late(&mut state, op.clone(), terms), Err(Refusal::Conflict), "{op:?}");
        assert!(
            with_bug("late-change-ignores-versions", || late(&mut state.clone(), op.clone(), terms)).is_ok()
        );
        assert!(late(&mut state.clone(), op, LateTerms { version: 2, ..terms }).is_ok());
    }
    assert!(late(&mut state, chmod(file, 0o400), seen).is_ok(), "it only takes permissions away");
}

#[test]
fn a_late_truncation_keeps_the_data_of_another_mount() {
    let (mut state, parent) = with_directory();
    let inode = create(&mut state, parent, "file");
    let resize =
        |size| Op::SetAttr { inode, change: AttrChange { size: Some(size), ..AttrChange::default() } };
    mutate(&mut state, HOLDER, resize(7)).unwrap();
    let seen = LateTerms { version: 1, ..LateTerms::default() };
    assert_eq!(late(&mut state, resize(0), seen), Err(Refusal::Conflict));
    assert!(with_bug("late-truncation-ignores-writes", || late(&mut state.clone(), resize(0), seen)).is_ok());
    assert!(late(&mut state, resize(0), LateTerms { version: 2, ..seen }).is_ok());
    assert!(late(&mut state, resize(0), seen).is_ok(), "the file is empty already");
}

#[test]
fn an_exclusive_late_name_conflicts_only_if_another_mount_has_had_it() {
    let (mut state, parent) = with_directory();
    let tenure = delegate(&mut state, HOLDER, parent).tenure;
    apply_next(&mut state, CommandKind::CloseSession { session: HOLDER });
    let mut state = restore(image(&state)).unwrap();
    mutate(&mut state, RIVAL, create_op(parent, "lock")).unwrap();
    mutate(&mut state, RIVAL, Op::Unlink { parent, name: name("lock"), expected: None }).unwrap();
    let plain = LateTerms { tenure, version: 1, ..LateTerms::default() };
    let exclusive = LateTerms { is_exclusive: true, ..plain };
    assert_eq!(late(&mut state, create_op(parent, "lock"), exclusive), Err(Refusal::Conflict));
    assert!(late(&mut state, create_op(parent, "lock"), plain).is_ok());
    for _ in 0..2 {
        let Ok(Answer::Attr(own)) = late(&mut state, create_op(parent, "own"), exclusive) else {
            panic!("refused")
        };
        let terms = LateTerms { source: Some(own.inode), ..plain };
        late(&mut state, Op::Unlink { parent, name: name("own"), expected: None }, terms).unwrap();
    }
}

#[test]
fn late_files_exceed_a_quota_by_at_most_their_credit() {
    let (mut state, parent) = with_directory();
    mutate(&mut state, RIVAL, set_quota(parent, Limit { soft: None, hard: Some(64) })).unwrap();
    let BatchAnswer { tenure, grants, .. } = delegate(&mut state, HOLDER, parent);
    apply_next(&mut state, CommandKind::CloseSession { session: HOLDER });
    let mut fill = |uses_credit| {
        let terms = LateTerms { tenure, uses_credit, ..LateTerms::default() };
        let ops = (0..70).map(|number| create_op(parent, &format!("{uses_credit}-{number}")));
        ops.filter_map(|op| late(&mut state, op, terms).ok()).count() as u64
    };
    assert_eq!(fill(false), 64);
    assert!(grants[0].credit.inodes > 0);
    assert_eq!(fill(true), grants[0].credit.inodes);
}

#[test]
fn forged_changes_are_refused() {
    let (mut state, directory) = with_directory();
    let foreign = delegate(&mut state, RIVAL, InodeId::ROOT).grants[0].ids[0].first;
    let ids = Vec::from_iter(delegate(&mut state, HOLDER, directory).grants[0].ids[0].ids());
    for (used, change) in [
        (vec![directory], new_file(directory, ids[1])),
        (vec![InodeId::ROOT], new_file(InodeId::ROOT, foreign)),
        (vec![directory], local(set_quota(directory, Limit::default()), None)),
    ] {
        let forged = LocalBatch { used, returned: vec![directory], ..batch(&state, HOLDER, vec![change]) };
        let answer = send(&mut state, HOLDER, forged).unwrap();
        assert_eq!((answer.applied, answer.refusal), (0, Some(Refusal::Invalid)));
    }
    let times = [i64::MIN, i64::MAX].map(WallTime);
    let changes =
        times.into_iter().zip(&ids).map(|(time, id)| LocalChange { time, ..new_file(directory, *id) });
    commit(&mut state, changes.collect());
    assert!(ids[..2].iter().all(|id| state.attr(*id).unwrap().ctime == WallTime(1)));
}

#[test]
fn a_batch_is_refused_from_a_directory_that_it_hides_from_the_gate() {
    let (mut state, directory) = with_directory();
    let changes = [directory, InodeId::ROOT]
        .map(|parent| new_file(parent, delegate(&mut state, HOLDER, parent).grants[0].ids[0].first));
    let shortened = LocalBatch { used: vec![directory], ..batch(&state, HOLDER, changes.to_vec()) };
    let answer = send(&mut state, HOLDER, shortened).unwrap();
    assert_eq!((answer.applied, answer.refusal), (1, Some(Refusal::Stale)));
}

#[test]
fn rivals_wait_and_so_does_a_holder_that_would_break_the_invariant() {
    let (mut state, directory) = with_directory();
    let inode = create(&mut state, directory, "f");
    delegate(&mut state, HOLDER, directory);
    let link = Op::Link { inode, parent: InodeId::ROOT, name: name("g") };
    for (session, op) in [
        (RIVAL, Op::Lengthen { inode, size: 1 }),
        (RIVAL, mkdir(directory, "x")),
        (HOLDER, link.clone()),
        (HOLDER, Op::Rmdir { parent: InodeId::ROOT, name: name("d") }),
        (HOLDER, set_quota(InodeId::ROOT, Limit { soft: None, hard: Some(9) })),
    ] {
        assert_eq!(state.delegations_against(Some(session), &op), [directory], "{op:?}");
        assert_eq!(reply(&mut state, session, op), Reply::HasToWait);
    }
    mutate(&mut state, HOLDER, Op::Lengthen { inode, size: 1 }).unwrap();
    mutate(&mut state, RIVAL, Op::GrantSlices { inode, count: 1 }).unwrap();
    assert_eq!(delegate(&mut state, RIVAL, directory).tenure, 0);
    return_all(&mut state);
    mutate(&mut state, HOLDER, link).unwrap();
    assert_eq!(delegate(&mut state, HOLDER, directory).tenure, 0);
}

#[test]
fn intents_and_slot_moves_exclude_delegations() {
    let (mut state, directory) = with_directory();
    let items = vec![Item::whole(create(&mut state, directory, "f"))];
    delegate(&mut state, HOLDER, directory);

    let mut source = state.clone();
    let id = slots::begin(&mut source, &slots::second_group(&state), &[directory.slot()].into());
    assert_eq!(slots::log(&mut source, SlotCommand::Freeze(id)), Reply::Refused(Refusal::Conflict));
    return_all(&mut source);
    assert_eq!(delegate(&mut source, HOLDER, directory).tenure, 0);
    assert_eq!(slots::log(&mut source, SlotCommand::Freeze(id)), Reply::Done);

    let transaction = TransactionId { group: GroupId(2), term: 1, number: 1 };
    let age = Age { stamp: Stamp(1), first: transaction };
    let prepare =
        Prepare { call: CallId { transaction, number: 1 }, age, session: HOLDER, items, new_inode: None };
    let prepare = CommandKind::Groups(GroupCommand::Prepare(prepare));
    assert_eq!(apply_next(&mut state, prepare.clone()), Reply::Again);
    return_all(&mut state);
    assert!(matches!(apply_next(&mut state, prepare), Reply::Prepared(_)));
    assert_eq!(delegate(&mut state, HOLDER, directory).tenure, 0);
}

#[test]
fn credit_keeps_its_part_of_a_quota() {
    let (mut state, directory) = with_directory();
    mutate(&mut state, RIVAL, set_quota(InodeId::ROOT, Limit { soft: None, hard: Some(33) })).unwrap();
    let grant = delegate(&mut state, HOLDER, directory).grants.remove(0);
    assert_eq!(grant.credit.inodes, 2);
    for number in 0..30 {
        mutate(&mut state, RIVAL, mkdir(InodeId::ROOT, &number.to_string())).unwrap();
    }
    let waits = Reply::NeedsAllowance(Shortage::Reserved(InodeId::ROOT));
    assert_eq!(reply(&mut state, RIVAL, mkdir(InodeId::ROOT, "x")), waits);
    for restrictions in [
        Restrictions { scarce: [InodeId::ROOT].into(), ..Restrictions::default() },
        Restrictions { moving: [InodeId::ROOT].into(), ..Restrictions::default() },
    ] {
        assert_eq!(state.delegations_against_quotas(&restrictions), [directory]);
    }
    let answer = commit(&mut state, grant.ids[0].ids().take(3).map(|id| new_file(directory, id)).collect());
    assert_eq!((answer.applied, answer.refusal), (2, Some(Refusal::NoSpace)));
    assert_eq!(state.totals(InodeId::ROOT).inodes(), 33);
    return_all(&mut state);
}

#[test]
fn a_soft_limit_bounds_credit_and_a_new_quota_outdates_it() {
    let (mut state, directory) = with_directory();
    let limit = Limit { soft: Some(16), hard: None };
    mutate(&mut state, RIVAL, set_quota(directory, limit)).unwrap();
    assert_eq!(delegate(&mut state, HOLDER, directory).grants[0].credit.inodes, 1);
    assert!(state.outdated_delegations().is_empty());
    state.quotas.learn_quota_version(9);
    assert_eq!(state.outdated_delegations(), [directory]);
}

#[test]
fn credit_below_a_border_comes_from_the_allowance() {
    let (mut first, directory) = with_directory();
    mutate(&mut first, RIVAL, set_quota(InodeId::ROOT, Limit { soft: None, hard: Some(1_000) })).unwrap();
    let mut second = slots::second_group(&first);
    slots::move_slots(&mut first, &mut second, &[directory.slot()].into());
    apply_next(&mut second, CommandKind::SetCaching { sessions: vec![HOLDER], caches: true });
    assert_eq!(delegate(&mut second, HOLDER, directory).grants[0].credit.inodes, 0);

    let claims = second.claims_for_limits(directory);
    apply_next(&mut second, BorderCommand::Claim(claims).into());
    let (_, delivery) = second.deliveries(second.quotas.batch_slots(), usize::MAX).remove(0);
    let restrictions = Restrictions::default();
    apply_next(&mut first, BorderCommand::Deliver { delivery: delivery.clone(), restrictions }.into());
    apply_next(&mut second, BorderCommand::Confirm(first.quotas.receipts_for(&delivery, usize::MAX)).into());

    let grant = delegate(&mut second, HOLDER, directory).grants.remove(0);
    assert_eq!(grant.credit.inodes, 999 / 16 / 2);
    assert_eq!(commit(&mut second, vec![new_file(directory, grant.ids[0].first)]).applied, 1);
    assert_eq!(check_sums(&[&first, &second]), Ok(()));
    return_all(&mut second);
    assert_eq!(check_sums(&[&first, &second]), Ok(()));
}
