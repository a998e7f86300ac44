//! Unit tests of the lease table.

use super::touched::{covering, keys, touched};
use super::{ClientChange, LeaseTable, LeasesConfig, MappedWriter, PollAction, RECALLS_MAX};
use crate::sessions::opens::Opens;
use mooseng_core::history::View;
use mooseng_core::id::{InodeId, SessionId, VolumeId};
use mooseng_core::lease::{CLAIMS_MAX, Poll};
use mooseng_core::namespace::{Answer, Op, Query, Refusal, RenameMode, XattrMode, XattrName};
use mooseng_core::time::Instant;
use mooseng_meta_state::command::CommandKind;
use mooseng_meta_state::fixtures::{apply_next, create, mutate, name};
use mooseng_meta_state::{Aspect, Item, State, StateConfig};
use std::collections::BTreeMap;
use std::time::Duration;

const ONE: SessionId = SessionId(1);
const TWO: SessionId = SessionId(2);

fn at(ms: u64) -> Instant {
    Instant::ZERO + Duration::from_millis(ms)
}

fn inode(raw: u64) -> InodeId {
    InodeId::from_raw(raw).unwrap()
}

/// Leases of 1,000 ms, and a cooldown of 100 ms after a recall.
fn config() -> LeasesConfig {
    LeasesConfig {
        lease: Duration::from_millis(1_000),
        hold: Duration::from_millis(50),
        contended: Duration::from_millis(100),
    }
}

/// A table with two sessions that have confirmed their epochs at time 0.
fn two_sessions() -> LeaseTable {
    let mut leases = LeaseTable::new(config(), 0);
    leases.lead(3, std::iter::empty(), at(0));
    for session in [ONE, TWO] {
        leases.enable_caching(session, true, 0, at(0));
        confirm(&mut leases, session, 0);
    }
    leases
}

fn poll(leases: &mut LeaseTable, session: SessionId, epoch: u64, acknowledged: u64, now: u64) -> PollAction {
    leases.poll(session, &Poll { epoch, acknowledged, ..Poll::default() }, at(now))
}

/// Requests an epoch and confirms it with a second poll.
fn confirm(leases: &mut LeaseTable, session: SessionId, now: u64) -> u64 {
    assert_eq!(poll(leases, session, 0, 0, now), PollAction::Answer);
    let recalls = leases.answer(session, at(now));
    assert_eq!((recalls.inodes.len(), recalls.lease), (0, Duration::from_millis(1_000)));
    assert_eq!(poll(leases, session, recalls.epoch, recalls.number, now), PollAction::Wait);
    recalls.epoch
}

fn grant(leases: &mut LeaseTable, session: SessionId, raw: u64, now: u64) -> bool {
    !leases.grant(session, [inode(raw)], 100, at(now)).inodes.is_empty()
}

/// A state with the directory `d` and the files `d/a` and `d/b`, and their inode ids.
fn state() -> (State, InodeId, InodeId, InodeId) {
    let mut state = State::new(StateConfig::default());
    apply_next(&mut state, CommandKind::OpenSession { nonce: [1; 16], caches: true });
    let mkdir = Op::Mkdir { parent: InodeId::ROOT, name: name("d"), mode: 0o755, umasked: 0, uid: 0, gid: 0 };
    let Ok(Answer::Attr(directory)) = mutate(&mut state, ONE, mkdir) else { panic!("d is not created") };
    let [a, b] = ["a", "b"].map(|file| create(&mut state, directory.inode, file));
    (state, directory.inode, a, b)
}

fn rename(directory: InodeId, source: &str, target: &str) -> Op {
    let (source_name, target_name) = (name(source), name(target));
    let (source_parent, target_parent) = (directory, directory);
    Op::Rename {
        source_parent,
        source_name,
        target_parent,
        target_name,
        mode: RenameMode::Replace,
        expected: None,
    }
}

fn set_xattr(inode: InodeId) -> Op {
    let (name, value) = (XattrName::new(&b"user.a"[..]).unwrap(), bytes::Bytes::new());
    Op::SetXattr { inode, name, value, mode: XattrMode::Set }
}

/// A tracked change whose client has invalidated nothing.
struct Change {
    number: u64,
    session: SessionId,
    op: Op,
}

impl Change {
    fn track(leases: &mut LeaseTable, session: SessionId, op: Op) -> Self {
        Self { number: leases.track(&op), session, op }
    }

    fn may_propose(&self, leases: &mut LeaseTable, state: &State, now: u64) -> bool {
        let request = ClientChange { session: self.session, op: &self.op, given_up: 0, dropped: &[] };
        leases.may_propose(self.number, &request, state, at(now))
    }
}

#[test]
fn a_change_waits_until_the_lease_is_returned() {
    let (state, directory, a, _) = state();
    let mut leases = two_sessions();
    assert_eq!(leases.grant(TWO, [directory, a], 100, at(10)).inodes, [directory, a]);
    let change =
        Change::track(&mut leases, ONE, Op::Unlink { parent: directory, name: name("a"), expected: None });
    assert!(!change.may_propose(&mut leases, &state, 20));
    assert_eq!(leases.take_unnotified().into_iter().collect::<Vec<_>>(), [TWO]);
    let recalls = leases.answer(TWO, at(20));
    assert_eq!((recalls.inodes, recalls.number), (sorted(&[directory, a]), 2));
    assert_eq!(poll(&mut leases, TWO, recalls.epoch, 1, 30), PollAction::Answer, "one recall is left");
    assert!(!change.may_propose(&mut leases, &state, 30));
    assert_eq!(poll(&mut leases, TWO, recalls.epoch, 2, 40), PollAction::Wait);
    assert!(leases.take_retry_due());
    assert!(change.may_propose(&mut leases, &state, 40));
    assert_eq!(leases.finish(change.number), sorted(&[directory, a]));
}

#[test]
fn a_change_waits_no_longer_than_the_leases_last() {
    let (state, _, a, _) = state();
    let mut leases = two_sessions();
    assert!(grant(&mut leases, TWO, a.raw(), 10));
    let epoch = leases.epoch(TWO);
    let change = Change::track(&mut leases, ONE, set_xattr(a));
    assert!(!change.may_propose(&mut leases, &state, 999));
    assert!(leases.is_alive(TWO, at(999)) && !leases.is_alive(TWO, at(1_000)));
    assert!(change.may_propose(&mut leases, &state, 1_000));
    leases.finish(change.number);
    assert_eq!(poll(&mut leases, TWO, epoch, 9, 1_001), PollAction::Answer);
    assert_ne!(leases.answer(TWO, at(1_001)).epoch, epoch, "an expired epoch is not reused");
}

#[test]
fn every_answer_renews_the_leases_and_the_drift_is_added() {
    let mut leases = LeaseTable::new(config(), 10_000);
    leases.lead(3, std::iter::empty(), at(0));
    leases.enable_caching(ONE, true, 0, at(0));
    let epoch = confirm(&mut leases, ONE, 0);
    assert_eq!(poll(&mut leases, ONE, epoch, 0, 900), PollAction::Wait);
    leases.answer(ONE, at(950));
    assert!(leases.is_alive(ONE, at(950 + 1_020)), "1,000 ms of a client whose clock is slow");
    assert!(!leases.is_alive(ONE, at(950 + 1_021)));
}

#[test]
fn inodes_are_not_leased_while_a_change_is_in_flight() {
    let (state, directory, a, b) = state();
    let mut leases = two_sessions();
    let change = Change::track(&mut leases, ONE, rename(directory, "a", "b"));
    assert!(change.may_propose(&mut leases, &state, 10));
    for inode in [directory, a, b] {
        assert!(!grant(&mut leases, TWO, inode.raw(), 10));
    }
    assert!(grant(&mut leases, TWO, 77, 10), "other inodes are unaffected");
    assert_eq!(leases.finish(change.number).len(), 3);
    assert!(grant(&mut leases, TWO, b.raw(), 10));
}

#[test]
fn a_recalled_inode_is_not_leased_during_the_cooldown() {
    let (state, _, a, _) = state();
    let mut leases = two_sessions();
    assert!(grant(&mut leases, TWO, a.raw(), 0));
    let change = Change::track(&mut leases, ONE, set_xattr(a));
    assert!(!change.may_propose(&mut leases, &state, 10));
    let recalls = leases.answer(TWO, at(10));
    poll(&mut leases, TWO, recalls.epoch, recalls.number, 20);
    assert!(change.may_propose(&mut leases, &state, 20));
    leases.finish(change.number);
    assert!(!grant(&mut leases, ONE, a.raw(), 109));
    assert!(grant(&mut leases, ONE, a.raw(), 110));
}

#[test]
fn own_lease_is_not_recalled_if_the_client_invalidated_the_inode() {
    let (state, _, a, _) = state();
    let mut leases = two_sessions();
    assert!(grant(&mut leases, ONE, a.raw(), 0));
    let (op, dropped) = (set_xattr(a), [a]);
    let epoch = leases.epoch(ONE);
    let change = leases.track(&op);
    let request = ClientChange { session: ONE, op: &op, given_up: 0, dropped: &dropped };
    assert!(leases.may_propose(change, &request, &state, at(10)));
    leases.finish(change);
    let change = Change::track(&mut leases, TWO, op.clone());
    assert!(!change.may_propose(&mut leases, &state, 15), "ONE still holds the lease");
    leases.finish(change.number);
    let number = leases.answer(ONE, at(15)).number;
    poll(&mut leases, ONE, epoch, number, 15);
    assert!(grant(&mut leases, ONE, a.raw(), 200));

    // The client has abandoned a change, possibly this one.
    leases.poll(ONE, &Poll { epoch, acknowledged: number, given_up: 1, ..Poll::default() }, at(200));
    for (given_up, dropped) in [(1, &[][..]), (0, &dropped[..])] {
        let change = leases.track(&op);
        let request = ClientChange { session: ONE, op: &op, given_up, dropped };
        assert!(!leases.may_propose(change, &request, &state, at(200)), "{given_up} {dropped:?}");
        leases.finish(change);
    }
    assert_eq!(leases.answer(ONE, at(200)).inodes, [a], "recalled only once");
}

#[test]
fn old_leases_end_when_the_new_epoch_is_confirmed() {
    let (state, _, a, b) = state();
    let mut leases = two_sessions();
    assert!(grant(&mut leases, TWO, a.raw(), 0));
    assert_eq!(poll(&mut leases, TWO, 0, 0, 10), PollAction::Answer);
    let fresh = leases.answer(TWO, at(10)).epoch;
    assert!(grant(&mut leases, TWO, b.raw(), 10), "under the new epoch");
    let [first, second] = [set_xattr(a), set_xattr(b)].map(|op| Change::track(&mut leases, ONE, op));
    assert!(!first.may_propose(&mut leases, &state, 20), "the reply may be in flight");
    assert!(!second.may_propose(&mut leases, &state, 20));
    assert_eq!(poll(&mut leases, TWO, fresh, 0, 30), PollAction::Answer);
    assert_eq!(leases.answer(TWO, at(30)).inodes, [b], "the old epoch's lease is gone");
    assert!(first.may_propose(&mut leases, &state, 30));
    assert!(!second.may_propose(&mut leases, &state, 30));
}

#[test]
fn a_new_leader_waits_for_unconfirmed_sessions() {
    let (state, _, a, _) = state();
    let mut leases = two_sessions();
    let before = leases.epoch(TWO);
    leases.lead(4, [ONE, TWO].into_iter(), at(2_000));
    leases.enable_caching(SessionId(3), true, 0, at(0));
    let change = Change::track(&mut leases, SessionId(3), set_xattr(a));
    assert!(!change.may_propose(&mut leases, &state, 2_010));
    leases.ended(ONE);
    assert!(!change.may_propose(&mut leases, &state, 2_010));
    assert_eq!(poll(&mut leases, TWO, before, 0, 2_020), PollAction::Answer);
    let epoch = leases.answer(TWO, at(2_020)).epoch;
    assert_ne!(epoch, before);
    assert!(!change.may_propose(&mut leases, &state, 2_030), "epoch unconfirmed");
    assert!(leases.is_alive(TWO, at(2_030)));
    poll(&mut leases, TWO, epoch, 0, 2_040);
    assert!(leases.take_retry_due());
    assert!(change.may_propose(&mut leases, &state, 2_040));
}

/// A slow write-back of one file does not delay the return of other leases.
#[test]
fn a_lease_is_returned_before_one_that_was_recalled_earlier() {
    let (state, directory, a, _) = state();
    let mut leases = two_sessions();
    let epoch = leases.epoch(TWO);
    leases.grant(TWO, [directory, a], 100, at(0));
    let [slow, quick] = [set_xattr(directory), set_xattr(a)].map(|op| Change::track(&mut leases, ONE, op));
    assert!(!slow.may_propose(&mut leases, &state, 10));
    assert!(!quick.may_propose(&mut leases, &state, 10));
    let last = leases.answer(TWO, at(20)).number;
    let returning = |received| Poll { epoch, received, returned: vec![a], ..Poll::default() };
    leases.poll(TWO, &returning(last - 1), at(30));
    assert!(!quick.may_propose(&mut leases, &state, 30), "it was recalled again since");
    assert_eq!(leases.poll(TWO, &returning(last), at(40)), PollAction::Answer, "one is left");
    assert!(quick.may_propose(&mut leases, &state, 40));
    assert!(!slow.may_propose(&mut leases, &state, 40));
    assert_eq!(leases.answer(TWO, at(40)).inodes, [directory]);
}

/// Claims of leases that are held since a log index.
fn claims(inodes: &[InodeId], since: u64) -> Option<BTreeMap<InodeId, u64>> {
    Some(inodes.iter().map(|inode| (*inode, since)).collect())
}

#[test]
fn a_lease_is_held_since_it_was_granted_first() {
    let (_, _, a, b) = state();
    let mut leases = two_sessions();
    leases.grant(TWO, [a], 100, at(0));
    leases.grant(TWO, [a], 200, at(0));
    let held = |leases: &LeaseTable, inode, index, now| leases.is_held_since(TWO, inode, index, at(now));
    assert!(held(&leases, a, 100, 900) && held(&leases, a, 101, 900));
    assert!(!held(&leases, b, 200, 900), "no lease on this inode");
    assert!(!held(&leases, a, 99, 900), "others may have had it before");
    assert!(!held(&leases, a, 100, 2_000), "the leases have expired");
    // The next leader trusts claims.
    let epoch = leases.epoch(TWO);
    leases.lead(4, [TWO].into_iter(), at(900));
    poll(&mut leases, TWO, epoch, 0, 910);
    let epoch = leases.answer(TWO, at(910)).epoch;
    leases.grant(TWO, [a], 300, at(910));
    leases.poll(TWO, &Poll { epoch, claims: claims(&[a], 100), ..Poll::default() }, at(920));
    assert!(held(&leases, a, 100, 930) && !held(&leases, a, 99, 930));
}

/// A client has dirty data in a file that another client waits for. Its commit may arrive during the recall,
/// or after the other client has changed the file and the lease was granted again.
#[test]
fn a_lease_that_was_returned_proves_nothing_when_it_is_granted_again() {
    let (state, _, a, _) = state();
    let mut leases = two_sessions();
    let epoch = leases.epoch(TWO);
    leases.grant(TWO, [a], 100, at(0));
    let change = Change::track(&mut leases, ONE, set_xattr(a));
    assert!(!change.may_propose(&mut leases, &state, 10));
    let number = leases.answer(TWO, at(10)).number;
    assert!(leases.is_held_since(TWO, a, 100, at(20)), "it is recalled, and not returned");
    poll(&mut leases, TWO, epoch, number, 30);
    assert!(change.may_propose(&mut leases, &state, 30));
    assert!(!leases.is_held_since(TWO, a, 100, at(30)));
    leases.finish(change.number);
    leases.grant(TWO, [a], 101, at(200));
    assert!(leases.is_held_since(TWO, a, 101, at(210)) && !leases.is_held_since(TWO, a, 100, at(210)));
}

/// A delayed poll starts a new epoch under the same leader, which trusts its own records over the claims.
#[test]
fn a_leader_grants_claims_to_leases_that_it_knows_of() {
    let (_, _, a, b) = state();
    for (claimed, granted) in [(vec![a], true), (vec![a, b], false)] {
        let mut leases = two_sessions();
        let epoch = leases.epoch(TWO);
        leases.grant(TWO, [a], 100, at(0));
        poll(&mut leases, TWO, epoch - 1, 0, 10);
        let epoch = leases.answer(TWO, at(10)).epoch;
        leases.poll(TWO, &Poll { epoch, claims: claims(&claimed, 50), ..Poll::default() }, at(20));
        assert_eq!(leases.answer(TWO, at(20)).claims_granted, granted);
        assert_eq!(leases.is_held_since(TWO, a, 100, at(30)), granted);
        assert!(!leases.is_held_since(TWO, a, 99, at(30)));
    }
}

/// Claims leases from a leader elected at 2,000 ms. Returns the table, the poll result, and whether the
/// claims were granted.
fn claiming(claimed: &[InodeId], now: u64) -> (LeaseTable, PollAction, bool) {
    let mut leases = two_sessions();
    leases.lead(4, [ONE].into_iter(), at(2_000));
    poll(&mut leases, ONE, 7, 0, 2_010);
    let epoch = leases.answer(ONE, at(2_010)).epoch;
    let polled = leases.poll(ONE, &Poll { epoch, claims: claims(claimed, 5), ..Poll::default() }, at(now));
    let granted = leases.answer(ONE, at(now)).claims_granted;
    (leases, polled, granted)
}

#[test]
fn a_session_keeps_its_leases_after_a_change_of_leader() {
    let (state, _, a, b) = state();
    let (mut leases, polled, granted) = claiming(&[a], 2_020);
    assert_eq!((polled, granted), (PollAction::Answer, true));
    let mut opens = Opens::default();
    opens.lead(4, [ONE, TWO].into_iter());
    assert!(!leases.recall_for_open(&opens, TWO, a, at(2_020)), "ONE may have dirty data");
    assert!(leases.recall_for_open(&opens, ONE, a, at(2_020)), "its own lease");
    let [first, second] = [set_xattr(a), set_xattr(b)].map(|op| Change::track(&mut leases, TWO, op));
    assert!(!first.may_propose(&mut leases, &state, 2_030), "it is recalled first");
    assert!(second.may_propose(&mut leases, &state, 2_030), "nothing is left to wait for");
    let many: Vec<InodeId> = (1..=CLAIMS_MAX as u64 + 1).map(inode).collect();
    assert!(!claiming(&many, 2_020).2);
}

#[test]
fn late_claims_are_refused() {
    assert!(!claiming(&[inode(50)], 3_001).2);
}

/// Does a new leader answer an open while an earlier one's delegations may last, and when they have run out?
fn opens_are_answered() -> [bool; 2] {
    let mut leases = two_sessions();
    assert!(grant(&mut leases, ONE, 50, 0));
    leases.lead(4, [ONE].into_iter(), at(2_000));
    [2_999, 3_000].map(|now| leases.recall_for_open(&Opens::default(), TWO, inode(50), at(now)))
}

#[test]
fn an_open_waits_for_delegations_of_an_earlier_leader() {
    assert_eq!(opens_are_answered(), [false, true]);
}

#[test]
fn a_new_leader_waits_no_longer_than_a_lease() {
    let (state, _, a, _) = state();
    let mut leases = two_sessions();
    leases.lead(4, [TWO].into_iter(), at(2_000));
    leases.enable_caching(SessionId(9), false, 0, at(0));
    let change = Change::track(&mut leases, ONE, set_xattr(a));
    assert!(!change.may_propose(&mut leases, &state, 2_999));
    assert!(leases.is_alive(SessionId(9), at(2_999)), "the session must not expire yet");
    assert!(!leases.is_free(a, at(2_999)));
    assert!(leases.is_free(a, at(3_000)));
    assert!(change.may_propose(&mut leases, &state, 3_000));
}

#[test]
fn changes_of_one_name_keep_their_order() {
    let (mut state, directory, a, b) = state();
    let mut leases = two_sessions();
    let first = Change::track(&mut leases, ONE, rename(directory, "a", "b"));
    let second =
        Change::track(&mut leases, TWO, Op::Unlink { parent: directory, name: name("b"), expected: None });
    assert!(!second.may_propose(&mut leases, &state, 0));
    assert!(first.may_propose(&mut leases, &state, 0));
    assert!(!second.may_propose(&mut leases, &state, 0));
    mutate(&mut state, ONE, first.op).unwrap();
    assert_eq!(leases.finish(first.number), sorted(&[directory, a, b]));
    assert!(leases.take_retry_due());
    assert!(second.may_propose(&mut leases, &state, 0));
    assert_eq!(leases.finish(second.number), sorted(&[directory, a]), "resolved after the rename");
}

fn sorted(inodes: &[InodeId]) -> Vec<InodeId> {
    let mut inodes = inodes.to_vec();
    inodes.sort_unstable();
    inodes
}

#[test]
fn no_lease_is_granted_before_untracked_changes_are_applied() {
    let mut leases = LeaseTable::new(config(), 0);
    leases.lead(3, std::iter::empty(), at(0));
    assert!(leases.is_idle());
    leases.enable_caching(ONE, true, 40, at(0));
    leases.enable_caching(TWO, true, 50, at(0));
    confirm(&mut leases, ONE, 0);
    assert_eq!(leases.grant(ONE, [inode(7)], 39, at(1)).inodes, []);
    assert_eq!(leases.grant(ONE, [inode(7)], 40, at(1)).inodes, [inode(7)]);
}

#[test]
fn a_grant_requires_a_caching_session_with_a_valid_epoch() {
    let mut leases = LeaseTable::new(config(), 0);
    leases.lead(3, std::iter::empty(), at(0));
    leases.enable_caching(ONE, true, 0, at(0));
    assert!(!grant(&mut leases, ONE, 7, 0), "it has no epoch");
    assert!(!grant(&mut leases, TWO, 7, 0));
    assert_eq!(poll(&mut leases, TWO, 0, 0, 0), PollAction::Defer);
    confirm(&mut leases, ONE, 0);
    assert!(grant(&mut leases, ONE, 7, 999));
    assert!(!grant(&mut leases, ONE, 8, 1_000), "the leases have expired");
}

#[test]
fn caching_is_disabled_once_after_leases_expire() {
    let mut leases = two_sessions();
    leases.enable_caching(SessionId(3), true, 0, at(600));
    assert_eq!(leases.begin_disable(at(999), 9), [], "no lease has expired");
    let epoch = leases.epoch(ONE);
    assert_eq!(poll(&mut leases, ONE, epoch, 0, 999), PollAction::Wait);
    leases.answer(ONE, at(999));
    assert_eq!(leases.begin_disable(at(1_000), 9), [TWO], "ONE polls, and session 3 is new");
    assert_eq!(leases.begin_disable(at(1_000), 9), [], "it is proposed already");
    assert!(!leases.is_caching(TWO) && leases.is_caching(ONE));
    let epoch = leases.epoch(TWO);
    assert_eq!(poll(&mut leases, TWO, epoch, 0, 1_001), PollAction::Defer, "must be enabled again");
    assert_eq!(leases.begin_disable(at(2_000), 9), [ONE, SessionId(3)], "TWO is not proposed twice");
    leases.cancel_disable(&[ONE]);
    assert_eq!(leases.begin_disable(at(2_000), 9), [ONE], "the proposal was refused");
    leases.ended(TWO);
    leases.enable_caching(TWO, true, 0, at(2_001));
    confirm(&mut leases, TWO, 2_001);
    assert!(grant(&mut leases, TWO, 7, 2_001));
    leases.lead(4, [ONE].into_iter(), at(2_002));
    assert_eq!(leases.begin_disable(at(2_500), 9), [], "it may hold leases of an earlier leader");
    assert_eq!(leases.begin_disable(at(3_002), 9), [ONE]);
}

/// Several polls may each have proposed to enable caching.
#[test]
fn enabling_caching_twice_keeps_existing_leases() {
    let (state, _, a, _) = state();
    let mut leases = two_sessions();
    assert!(grant(&mut leases, TWO, a.raw(), 10));
    let epoch = leases.epoch(TWO);
    leases.enable_caching(TWO, true, 0, at(20));
    let change = Change::track(&mut leases, ONE, set_xattr(a));
    assert!(!change.may_propose(&mut leases, &state, 30), "the lease is still held");
    let recalls = leases.answer(TWO, at(30));
    assert_eq!((recalls.epoch, &recalls.inodes[..]), (epoch, &[a][..]));
    assert_eq!(poll(&mut leases, TWO, epoch, recalls.number, 40), PollAction::Wait);
    assert!(change.may_propose(&mut leases, &state, 40));
}

#[test]
fn leases_and_recalls_are_bounded() {
    let mut leases = two_sessions();
    leases.set_limit(8_000);
    assert_eq!(leases.grant(TWO, (1..9_000).map(inode), 100, at(0)).inodes.len(), 7_000);
    let reserved = leases.grant(ONE, (9_000..10_000).map(inode), 100, at(0));
    assert_eq!(reserved.inodes.len(), 500, "each session has its part of the last eighth");
    assert!(grant(&mut leases, TWO, 1, 0), "a renewal does not count against the limit");
    for raw in 1..=RECALLS_MAX as u64 + 5 {
        assert!(!leases.is_free(inode(raw), at(0)));
        assert!(!leases.is_free(inode(raw), at(0)));
    }
    let recalls = leases.answer(TWO, at(0));
    assert_eq!((recalls.inodes.len(), recalls.number), (RECALLS_MAX, RECALLS_MAX as u64));
    assert_eq!(poll(&mut leases, TWO, recalls.epoch, recalls.number, 0), PollAction::Answer);
    let recalls = leases.answer(TWO, at(0));
    assert_eq!((recalls.inodes.len(), recalls.number), (5, RECALLS_MAX as u64 + 5));
    assert!(leases.is_free(inode(1), at(0)) && !leases.is_free(inode(RECALLS_MAX as u64 + 1), at(0)));
    assert_eq!(poll(&mut leases, TWO, recalls.epoch, u64::MAX, 0), PollAction::Wait, "the number is clamped");
}

#[test]
fn a_nearly_full_table_recalls_from_the_largest_holder() {
    let mut leases = two_sessions();
    leases.set_limit(32);
    leases.grant(ONE, (1..=2).map(inode), 100, at(0));
    leases.grant(TWO, (1..=24).map(inode), 100, at(0));
    for _ in 0..3 {
        leases.reclaim(|_, spared| spared == inode(1), at(0));
    }
    assert_eq!(leases.answer(ONE, at(0)).inodes, []);
    assert_eq!(leases.answer(TWO, at(0)).inodes, [inode(2), inode(3)]);
    assert!(!leases.is_contended(inode(2)));
}

#[test]
fn ending_a_session_releases_its_leases() {
    let (state, _, a, _) = state();
    let mut leases = two_sessions();
    assert!(grant(&mut leases, TWO, a.raw(), 0));
    let change = Change::track(&mut leases, ONE, set_xattr(a));
    assert!(!change.may_propose(&mut leases, &state, 0));
    leases.ended(TWO);
    assert!(leases.take_retry_due() && leases.take_unnotified().is_empty());
    assert!(change.may_propose(&mut leases, &state, 0));
    leases.ended(ONE);
    assert!(leases.is_idle());
}

#[test]
fn a_change_touches_its_inodes_and_the_targets_of_its_names() {
    let (state, directory, a, b) = state();
    let unlink = |text: &str| Op::Unlink { parent: directory, name: name(text), expected: None };
    assert_eq!(touched(&state, &unlink("a")), sorted(&[directory, a]));
    assert_eq!(touched(&state, &unlink("none")), [directory]);
    let rmdir = Op::Rmdir { parent: InodeId::ROOT, name: name("d") };
    assert_eq!(touched(&state, &rmdir), sorted(&[InodeId::ROOT, directory]));
    assert_eq!(touched(&state, &rename(directory, "a", "b")), sorted(&[directory, a, b]));
    assert_eq!(touched(&state, &rename(directory, "a", "c")), sorted(&[directory, a]));
    let link = Op::Link { inode: a, parent: InodeId::ROOT, name: name("l") };
    assert_eq!(touched(&state, &link), sorted(&[InodeId::ROOT, a]));
    assert_eq!(touched(&state, &Op::GrantSlices { inode: a, count: 1 }), []);
    let copy = Op::CopyRange {
        source: a,
        source_view: View::Live,
        source_offset: 0,
        inode: b,
        offset: 0,
        length: 1,
    };
    assert_eq!(touched(&state, &copy), [b], "the source does not change");
    assert_eq!(keys(&rename(directory, "a", "a")).len(), 1);
    assert_eq!(keys(&rename(directory, "a", "b")).len(), 2);
    assert_eq!(keys(&set_xattr(a)), []);
}

#[test]
fn a_reply_needs_leases_on_all_inodes_that_it_depends_on() {
    let (state, directory, a, _) = state();
    let attr = state.attr(a).unwrap();
    let lookup = Query::Lookup { parent: directory, name: name("a") };
    assert_eq!(covering(&lookup, &Ok(Answer::Attr(attr))), [Some(directory), Some(a)]);
    assert_eq!(covering(&lookup, &Err(Refusal::NotFound)), [Some(directory), None]);
    assert_eq!(covering(&lookup, &Err(Refusal::Stale)), [None, None]);
    let parent = Query::Parent { directory };
    assert_eq!(covering(&parent, &Ok(Answer::Parent(InodeId::ROOT))), [Some(directory), None]);
    let map = Query::Map { inode: a, offset: 0, length: 1 };
    assert_eq!(covering(&map, &Ok(Answer::Done)), [None, None]);
}

#[test]
fn a_file_is_withheld_only_until_its_transaction_commits() {
    let (_, _, file, _) = state();
    let mut leases = two_sessions();
    assert!(grant(&mut leases, ONE, file.raw(), 0));
    assert_eq!(leases.track_prepare(vec![file], at(0)), None);
    leases.ended(ONE);
    let is_leased_after_prepare = |leases: &mut LeaseTable| {
        let number = leases.track_prepare(vec![file], at(200)).unwrap();
        leases.finish(number);
        grant(leases, TWO, file.raw(), 200)
    };
    assert!(!is_leased_after_prepare(&mut leases));
    leases.end_withholding(&[Item { inode: file, aspect: Aspect::Whole }]);
    assert!(is_leased_after_prepare(&mut leases));
}

#[test]
fn transactions_do_not_keep_the_lease_from_a_reader() {
    let (_, _, file, _) = state();
    let mut leases = two_sessions();
    assert!(grant(&mut leases, ONE, file.raw(), 0));
    assert_eq!(leases.track_prepare(vec![file], at(0)), None);
    leases.ended(ONE);
    for now in (0..=500).step_by(100) {
        let number = leases.track_prepare(vec![file], at(now)).unwrap();
        leases.finish(number);
        leases.record_busy_open(TWO, file, at(now));
        leases.yield_after_abort(&[Item { inode: file, aspect: Aspect::Whole }], at(now));
    }
    assert_eq!(leases.track_prepare(vec![file], at(510)), None);
    assert!(grant(&mut leases, TWO, file.raw(), 510));
}

#[test]
fn a_merge_passes_only_the_recall_that_waits_for_it() {
    let mut leases = two_sessions();
    let volume = VolumeId::new(1).unwrap();
    let file = volume.held_file();
    assert!(grant(&mut leases, ONE, file.raw(), 0) && grant(&mut leases, TWO, file.raw(), 0));
    let number = leases.track_merge();
    let may_merge = |leases: &mut LeaseTable, has_old_pages| {
        leases.may_merge(
            number,
            &[(file, None)],
            &[MappedWriter { session: ONE, file, has_old_pages }],
            at(1),
        )
    };
    let report = |leases: &mut LeaseTable, session, received| {
        let epoch = leases.epoch(session);
        leases.poll(session, &Poll { epoch, received, flushing: vec![file], ..Poll::default() }, at(1));
    };
    assert!(!may_merge(&mut leases, false));
    let recalls = leases.answer(TWO, at(1));
    report(&mut leases, TWO, recalls.number);
    assert!(!may_merge(&mut leases, false), "this write-back does not wait for the merge");
    poll(&mut leases, TWO, recalls.epoch, recalls.number, 1);
    assert!(may_merge(&mut leases, false));

    let received = leases.answer(ONE, at(1)).number;
    report(&mut leases, ONE, received - 1);
    assert!(!may_merge(&mut leases, true), "the report is older than the recall");
    report(&mut leases, ONE, received);
    assert!(may_merge(&mut leases, true));
}
