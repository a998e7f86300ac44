//! Fuzz tests: no message may make a replica panic.

use super::super::*;
use super::group::Group;
use crate::fixtures::newcomer;
use mooseng_core::random::{self, Rng};
use raft::eraftpb::{ConfState, EntryType};

const KINDS: [MessageType; 19] = [
    MessageType::MsgHup,
    MessageType::MsgBeat,
    MessageType::MsgPropose,
    MessageType::MsgAppend,
    MessageType::MsgAppendResponse,
    MessageType::MsgRequestVote,
    MessageType::MsgRequestVoteResponse,
    MessageType::MsgSnapshot,
    MessageType::MsgHeartbeat,
    MessageType::MsgHeartbeatResponse,
    MessageType::MsgUnreachable,
    MessageType::MsgSnapStatus,
    MessageType::MsgCheckQuorum,
    MessageType::MsgTransferLeader,
    MessageType::MsgTimeoutNow,
    MessageType::MsgReadIndex,
    MessageType::MsgReadIndexResp,
    MessageType::MsgRequestPreVote,
    MessageType::MsgRequestPreVoteResponse,
];

/// A random number, biased toward small and boundary values.
fn number(rng: &mut impl Rng) -> u64 {
    match rng.below(120) {
        0 => u64::MAX,
        1 => u64::MAX - 1,
        2 => check::NUMBER_MAX,
        3 => rng.word(),
        _ => rng.below(14),
    }
}

fn conf(rng: &mut impl Rng) -> ConfState {
    let mut list = || (0..rng.below(4)).map(|_| rng.below(5)).collect::<Vec<u64>>();
    let (voters, learners, outgoing, next) = (list(), list(), list(), list());
    let mut conf = ConfState::default();
    conf.set_voters(voters);
    conf.set_learners(learners);
    if rng.below(2) == 0 {
        conf.set_voters_outgoing(outgoing);
        conf.set_learners_next(next);
        conf.set_auto_leave(rng.below(2) == 0);
    }
    conf
}

fn entry(rng: &mut impl Rng, index: u64) -> Entry {
    let mut entry = Entry::default();
    entry.set_index(if rng.below(20) == 0 { number(rng) } else { index });
    entry.set_term(rng.below(9));
    if rng.below(6) == 0 {
        entry.set_entry_type(EntryType::EntryConfChangeV2);
        entry.set_data((0..rng.below(20)).map(|_| rng.below(40) as u8).collect::<Vec<u8>>().into());
    }
    entry
}

fn random_message(rng: &mut impl Rng, to: u64) -> Message {
    let mut message = Message::default();
    message.set_msg_type(*rng.pick(&KINDS));
    message.to = if rng.below(30) == 0 { number(rng) } else { to };
    message.from = rng.below(40).min(3 + rng.below(2));
    message.term = if rng.below(40) == 0 { number(rng) } else { rng.below(9) };
    message.log_term = number(rng).min(9 + rng.below(3));
    message.index = number(rng);
    message.commit = number(rng);
    message.commit_term = number(rng);
    message.reject = rng.below(3) == 0;
    message.reject_hint = number(rng);
    message.request_snapshot = if rng.below(10) == 0 { number(rng) } else { 0 };
    message.priority = rng.word() as i64;
    if rng.below(4) == 0 {
        let context = if rng.below(2) == 0 { raft::CAMPAIGN_TRANSFER } else { b"12345678" };
        message.set_context(Bytes::from_static(context));
    }
    let first = message.index;
    let entries: Vec<Entry> =
        (1..=rng.below(4)).map(|offset| entry(rng, first.wrapping_add(offset))).collect();
    message.set_entries(entries.into());
    if message.get_msg_type() == MessageType::MsgSnapshot || rng.below(20) == 0 {
        let metadata = message.mut_snapshot().mut_metadata();
        metadata.set_index(number(rng));
        metadata.set_term(rng.below(9));
        metadata.set_conf_state(conf(rng));
    }
    message
}

/// A previously delivered message with one field changed.
fn mutant(rng: &mut impl Rng, t: &Group, to: u64) -> Message {
    let real: Vec<&Message> =
        t.delivered.iter().map(|(_, envelope)| &envelope.message).filter(|m| m.to == to).collect();
    if real.is_empty() {
        return random_message(rng, to);
    }
    let mut message = (*rng.pick(&real)).clone();
    match rng.below(8) {
        0 => message.term = number(rng),
        1 => message.log_term = number(rng),
        2 => message.index = number(rng),
        3 => message.commit = number(rng),
        4 => message.reject = !message.reject,
        5 => message.from = rng.below(5),
        6 => message.set_msg_type(*rng.pick(&KINDS)),
        _ => message.term += rng.below(3),
    }
    message
}

/// Completes a fetch with the configuration that the peer claimed, for replicas 0 to 4.
fn inject_snapshot(t: &mut Group, own: u64, fetch: &SnapshotFetch, conf: &ConfState) {
    let known: Vec<_> = (1..5).map(|id| newcomer(id, id)).collect();
    match Members::default().after(conf, &known) {
        Some(members) => t.inject_snapshot(own, fetch, members),
        None => t.replica(own).snapshot_failed(fetch.index),
    }
}

/// Feeds one replica random messages between ticks and returns how many it accepted. Its outputs are
/// executed, its disk stalls at random, and the snapshots it fetches arrive as advertised.
fn feed(seed: u64, rounds: usize) -> usize {
    let mut rng = random::stream(seed, "rubbish", 0, 0);
    let mut t = Group::new(1 + seed % 3);
    if seed.is_multiple_of(2) {
        let leader = t.elect();
        t.put(leader, "a");
    }
    let own = 1;
    let mut accepted = 0;
    for _ in 0..rounds {
        let message =
            if rng.below(2) == 0 { random_message(&mut rng, own) } else { mutant(&mut rng, &t, own) };
        let conf = message.get_snapshot().get_metadata().get_conf_state().clone();
        let (now, sent, echo) = (t.now, number(&mut rng), number(&mut rng));
        match t.replica(own).step(message, sent, echo, now) {
            Ok(Stepped::Accepted) => accepted += 1,
            Ok(Stepped::Fetch(fetch)) => inject_snapshot(&mut t, own, &fetch, &conf),
            Err(_) => {}
        }
        t.node(own).stalled = rng.below(3) == 0;
        match rng.below(8) {
            0 => t.ticks(1 + rng.below(12) as usize),
            1..4 => t.run_until_idle(),
            _ => {}
        }
    }
    accepted
}

#[test]
fn malformed_messages_never_cause_a_panic() {
    let accepted: usize = (0..400).map(|seed| feed(seed, 120)).sum();
    assert!(accepted > 5_000, "only {accepted} messages were accepted: the input is too easy to reject");
}

/// Snapshots that pass the check must be ones raft-rs can install.
#[test]
fn configurations_that_pass_the_check_can_be_installed() {
    let mut rng = random::stream(1, "configurations", 0, 0);
    let mut installed = 0;
    for round in 0..4_000 {
        let mut t = Group::new(3);
        let mut message = random_message(&mut rng, 1);
        message.set_msg_type(MessageType::MsgSnapshot);
        (message.to, message.from, message.term) = (1, 2, 5);
        (message.index, message.commit, message.commit_term, message.log_term) = (0, 0, 0, 0);
        (message.reject_hint, message.request_snapshot) = (0, 0);
        let conf_state = conf(&mut rng);
        let metadata = message.mut_snapshot().mut_metadata();
        (metadata.index, metadata.term) = (20 + round, 4);
        metadata.set_conf_state(conf_state.clone());
        let now = t.now;
        let Ok(Stepped::Fetch(fetch)) = t.replica(1).step(message, 1, 0, now) else { continue };
        let known: Vec<_> = (1..5).map(|id| newcomer(id, id)).collect();
        let members = Members::default().after(&conf_state, &known).expect("all four are known");
        assert!(t.replica(1).snapshot_ready(fetch.index, members, now));
        let output = t.replica(1).take(now).expect("it is installed");
        assert_eq!(output.installed, Some(20 + round));
        installed += 1;
    }
    assert!(installed > 20, "only {installed} configurations passed");
}
