//! Tests of the rules that the model does not reach.

use super::workload::rename;
use crate::transaction::GroupSizes;
use crate::transaction::placement::Allocator;
use crate::transaction::{Context, Message, Obstacle, Output, TransactionLeader, place};
use mooseng_core::codec::Field;
use mooseng_core::history::View;
use mooseng_core::id::{GroupId, IdKind, InodeId, SLOTS, SessionId, Slot};
use mooseng_core::namespace::{Caller, Op, Query, Refusal, RenameMode};
use mooseng_core::time::{Instant, Stamp};
use mooseng_meta_state::command::{CommandKind, GroupCommand, Plan, Prepare, Reply, Resolution};
use mooseng_meta_state::fixtures::{apply_next, create, mutate, name, unlinking};
use mooseng_meta_state::transaction::footprint::DEPTH_MAX;
use mooseng_meta_state::{Age, Aspect, CallId, IntentId, Item, State, StateConfig, TransactionId, check};
use std::time::Duration;

const SESSION: SessionId = SessionId(1);

/// One of two groups. The root group has a session.
fn group(number: u64) -> State {
    let config = StateConfig::default();
    let mut state = State::of_group(config, GroupId(number), 2);
    apply_next(&mut state, CommandKind::OpenSession { nonce: [1; 16], caches: false });
    state
}

fn request(state: &mut State, op: Op, new_inode: Option<InodeId>) -> Reply {
    let (sequence, slot, caller) = (state.applied() + 1, op.slot(), Caller::ROOT);
    let plan = new_inode.map(|_| Box::new(Plan { new_inode, ..Plan::default() }));
    apply_next(
        state,
        CommandKind::Mutate { session: SESSION, sequence, low_water: sequence, slot, op, caller, plan },
    )
}

fn mkdir(state: &mut State, parent: InodeId, text: &str, id: Option<InodeId>) -> Reply {
    request(state, Op::Mkdir { parent, name: name(text), mode: 0o755, umasked: 0, uid: 0, gid: 0 }, id)
}

/// Creates nested directories below the root, and returns them.
fn chain(state: &mut State, depth: usize) -> Vec<InodeId> {
    let (mut allocator, mut chain) = (Allocator::new(0), vec![InodeId::ROOT]);
    for level in 0..depth {
        let id = allocator.choose(state, None);
        mkdir(state, chain[level], "d", id);
        chain.extend(id);
    }
    chain
}

fn foreign_file(state: &State) -> InodeId {
    let slot = (0..SLOTS).filter_map(Slot::new).find(|slot| !state.layout.owns_slot(*slot)).unwrap();
    InodeId::new(0, IdKind::File, slot, 2).unwrap()
}

#[test]
fn an_ended_session_does_not_return() {
    let mut state = group(2);
    assert_eq!(state.sessions.count(), 0, "only the root group opens sessions");
    let mut apply = |command| apply_next(&mut state, CommandKind::Groups(command));
    let register = |id, map_index| GroupCommand::RegisterSession {
        session: SessionId(id),
        nonce: [7; 16],
        caches: true,
        map_index,
    };
    assert_eq!([apply(register(5, 10)), apply(register(5, 10))], [Reply::Done, Reply::Done]);
    assert_eq!(apply(register(6, 12)), Reply::Refused(Refusal::Conflict), "the nonce is in use");
    apply(GroupCommand::EndSessions { sessions: vec![SessionId(5)], map_index: 11 });
    apply(GroupCommand::EndSessions { sessions: vec![], map_index: 3 });
    assert_ne!(apply(register(5, 10)), Reply::Done);
    assert_eq!(apply(register(6, 12)), Reply::Done);
    assert_eq!((check(&state), state.sessions.caching().count()), (Ok(()), 1));
}

#[test]
fn a_group_does_not_judge_the_inodes_of_another() {
    let mut state = group(1);
    let (own, foreign) = (create(&mut state, InodeId::ROOT, "f"), foreign_file(&state));
    let wrong = Reply::WrongGroup { slot: foreign.slot() };
    assert_eq!(request(&mut state, Op::Lengthen { inode: foreign, size: 1 }, None), wrong);
    let link = Op::Link { inode: foreign, parent: InodeId::ROOT, name: name("l") };
    assert_eq!(request(&mut state, link, None), Reply::Again, "there is no evidence");
    let copy = Op::CopyRange {
        source: foreign,
        source_view: View::Live,
        source_offset: 0,
        inode: own,
        offset: 0,
        length: 1,
    };
    assert_eq!(request(&mut state, copy, None), Reply::Again);
}

#[test]
fn a_directory_needs_an_unused_id() {
    let mut state = group(1);
    let used = chain(&mut state, 1)[1];
    for id in [None, Some(used), Some(foreign_file(&state))] {
        assert_eq!(mkdir(&mut state, InodeId::ROOT, "e", id), Reply::Again, "{id:?}");
    }
    assert_eq!((state.inodes_count(), check(&state)), (2, Ok(())));
}

#[test]
fn a_move_spans_a_limited_number_of_levels() {
    let mut state = group(1);
    let chain = chain(&mut state, DEPTH_MAX + 2);
    let op = |parent| rename((chain[DEPTH_MAX + 1], name("d")), (parent, name("e")), RenameMode::Keep);
    assert_eq!(mutate(&mut state, SESSION, op(chain[0])), Err(Refusal::NameTooLong));
    assert!(mutate(&mut state, SESSION, op(chain[1])).is_ok());
}

#[test]
fn only_the_top_levels_and_overfull_groups_place_directories_elsewhere() {
    let mut state = group(1);
    let chain = chain(&mut state, 2);
    let placed = |level: usize, records: [usize; 2], drawn: [u64; 2]| {
        let sizes =
            GroupSizes { records: (1..).map(GroupId).zip(records).collect(), ..GroupSizes::default() };
        place(&state, chain[level], &sizes, drawn.map(GroupId)).0
    };
    assert_eq!([0, 1, 2].map(|level| placed(level, [125, 75], [2, 1])), [2, 2, 1]);
    assert_eq!((placed(2, [126, 74], [1, 2]), placed(0, [74, 126], [2, 1])), (2, 1));
}

#[test]
fn a_prepare_waits_for_an_older_intent_only_if_its_outcome_is_known() {
    let mut state = group(1);
    let sender = GroupId(2);
    let [older, younger] = [1, 2].map(|number| {
        let transaction = TransactionId { group: sender, term: 1, number };
        Prepare {
            call: CallId { transaction, number: 1 },
            age: Age { stamp: Stamp(number), first: transaction },
            session: SessionId(1),
            items: vec![Item { inode: InodeId::ROOT, aspect: Aspect::Name(name("a")) }],
            new_inode: None,
        }
    });
    let transaction = older.call.transaction;
    apply_next(&mut state, CommandKind::Groups(GroupCommand::Prepare(older)));
    let intent = IntentId { group: state.layout.group(), index: state.applied() };
    let abort = Resolution { transaction, intent, commit: None };
    let resolve = CommandKind::Groups(GroupCommand::Resolve(abort.clone()));

    let mut outputs = Vec::new();
    let mut cx = Context { state: &state, now: Instant::ZERO, outputs: &mut outputs };
    let mut leader = TransactionLeader::elected(&mut cx, 1, 0, true).unwrap();
    let prepare = Message::Prepare { prepare: younger.clone(), allocates: false };
    for message in [prepare.clone(), Message::Resolve(abort), prepare] {
        leader.receive(&mut cx, sender, message);
    }
    let reply = apply_next(&mut state, resolve.clone());
    let mut cx = Context { state: &state, now: Instant::ZERO, outputs: &mut outputs };
    leader.applied(&mut cx, &resolve, &reply);

    let message = Message::Declined { call: younger.call, obstacle: Obstacle::Busy };
    let expected = [
        Output::Send { group: sender, message },
        Output::Propose(resolve),
        Output::Propose(CommandKind::Groups(GroupCommand::Prepare(younger))),
    ];
    assert_eq!(outputs, expected);
}

/// The first call of another group's transaction, which locks a file.
fn prepare_of(file: InodeId) -> Prepare {
    let transaction = TransactionId { group: GroupId(2), term: 1, number: 1 };
    Prepare {
        call: CallId { transaction, number: 1 },
        age: Age { stamp: Stamp(1), first: transaction },
        session: SESSION,
        items: vec![Item { inode: file, aspect: Aspect::Whole }],
        new_inode: None,
    }
}

#[test]
fn a_prepare_waits_briefly_for_leases() {
    let mut state = group(1);
    let prepare = prepare_of(create(&mut state, InodeId::ROOT, "file"));
    let call = prepare.call;
    let kind = CommandKind::Groups(GroupCommand::Prepare(prepare.clone()));
    let mut outputs = Vec::new();
    let mut cx = Context { state: &state, now: Instant::ZERO, outputs: &mut outputs };
    let mut leader = TransactionLeader::elected(&mut cx, 1, 0, true).unwrap();

    leader.receive(&mut cx, GroupId(2), Message::Prepare { prepare, allocates: false });
    leader.declined(&mut cx, &kind, Obstacle::Recalling);
    assert!(leader.awaits_leases());
    // Another lease returns.
    leader.review_prepares(&mut cx);
    leader.declined(&mut cx, &kind, Obstacle::Recalling);
    cx.now = leader.due().unwrap();
    assert_eq!(cx.now, Instant::ZERO + Duration::from_millis(5));
    leader.tick(&mut cx);
    leader.declined(&mut cx, &kind, Obstacle::Recalling);

    assert!(!leader.awaits_leases() && leader.due().is_none());
    let message = Message::Declined { call, obstacle: Obstacle::Recalling };
    assert_eq!(outputs.pop(), Some(Output::Send { group: GroupId(2), message }));
    assert_eq!(outputs, vec![Output::Propose(kind); 3]);
}

/// A participant whose file has lost its name in the other group, and the resolution that it has yet to log.
fn committed_removal() -> (State, InodeId, Resolution) {
    let mut participant = group(1);
    let file = create(&mut participant, InodeId::ROOT, "file");
    let prepare = prepare_of(file);
    let transaction = prepare.call.transaction;
    apply_next(&mut participant, CommandKind::Groups(GroupCommand::Prepare(prepare)));
    let intent = IntentId { group: participant.layout.group(), index: participant.applied() };
    let commit = Some(unlinking(transaction, file));
    (participant, file, Resolution { transaction, intent, commit })
}

#[test]
fn the_resolve_of_a_removal_waits_for_an_entry_a_reader_or_its_time() {
    let (state, inode, resolution) = committed_removal();
    let resolve = Output::Propose(CommandKind::Groups(GroupCommand::Resolve(resolution.clone())));
    for cause in ["entry", "reader", "time"] {
        let mut outputs = Vec::new();
        let mut cx = Context { state: &state, now: Instant::ZERO, outputs: &mut outputs };
        let mut leader = TransactionLeader::elected(&mut cx, 1, 0, true).unwrap();
        leader.receive(&mut cx, GroupId(2), Message::Resolve(resolution.clone()));
        leader.tick(&mut cx);
        assert!(cx.outputs.is_empty());
        match cause {
            "entry" => leader.propose_removals(&mut cx),
            "reader" => leader.read(&mut cx, 1, Caller::ROOT, Query::GetAttr { inode }),
            _ => cx.now = leader.due().unwrap(),
        }
        leader.tick(&mut cx);
        assert!(cx.now <= Instant::ZERO + Duration::from_millis(2));
        assert_eq!(outputs, std::slice::from_ref(&resolve), "{cause}");
    }
}

#[test]
fn a_malformed_message_is_refused() {
    let bytes = Message::Resolved(Default::default()).to_bytes();
    assert!((0..bytes.len()).all(|length| Message::from_bytes(&bytes[..length]).is_err()));
    assert!(
        Message::from_bytes(&[&bytes[..], &[0]].concat()).is_err() && Message::from_bytes(&[99]).is_err()
    );
}
