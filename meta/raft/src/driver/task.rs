//! The loop of a group's task. Every call of a state machine's hook starts here.

use super::proposals::Waiter;
use super::quiescing::{self, Activity};
use super::snapshots::free;
use super::{RaftGroup, WriteKind};
use crate::Members;
use crate::handle::{Denied, GroupView, Input};
use crate::machine::{AppliedEntry, ReplicatedState, StateMachine};
use crate::replica::{CommittedEntry, Notice, Output};
use mooseng_core::env::yield_now;
use mooseng_core::event::Event;
use mooseng_core::id::ReplicaId;
use raft::eraftpb::MessageType;
use std::future::{Future, poll_fn};
use std::pin::{Pin, pin};
use std::task::{Context, Poll};

/// Buggify skips at most one in this many ticks.
const SKIP_ONE_IN: u64 = 5;

/// A quiescent replica checks its disk and its share of the journal once in this many ticks.
const QUIESCENT_TICKS: u32 = 100;

/// Max entries applied without yielding the thread. The log that a restart replays grows with the state.
const STEP_ENTRIES_MAX: usize = 64;

enum WakeCause {
    Tick,
    Alarm,
    Durable(WriteKind, u64),
    Inbox,
}

/// Runs a state machine and its group until the replica is fenced, and returns the reason and the last members.
pub async fn run<M: StateMachine>(mut machine: M) -> (String, Members) {
    let group = machine.group();
    let (env, interval) = (group.env.clone(), group.config.group.tick);
    group.begin();
    let mut timer = pin!(env.clock().sleep_until(env.clock().now() + interval));
    let (mut alarm, mut alarm_at) = (pin!(None), None);
    let mut has_ticked = false;
    loop {
        pump(&mut machine).await;
        let before = machine.group().activity;
        if has_ticked || before != Activity::Busy {
            quiescing::update(&mut machine);
        }
        let is_quiescent = machine.group().activity == Activity::Quiescent;
        if before == Activity::Quiescent && !is_quiescent {
            timer.set(env.clock().sleep_until(env.clock().now() + interval));
        }
        let due = machine.alarm();
        if std::mem::replace(&mut alarm_at, due) != due {
            alarm.set(due.map(|due| env.clock().sleep_until(due)));
        }
        let group = machine.group();
        if group.halted {
            return futures::future::pending().await;
        }
        // The next replica may write a snapshot with the same index, and thus to the same file.
        if group.snapshots.writers == 0
            && let Some(reason) = group.ended.take()
        {
            return (reason, end(machine));
        }
        let cause =
            poll_fn(|context| poll(group, context, timer.as_mut(), alarm.as_mut().as_pin_mut())).await;
        has_ticked = matches!(cause, WakeCause::Tick);
        if is_quiescent {
            group.refresh();
        }
        match cause {
            WakeCause::Tick if is_quiescent => {
                timer.set(env.clock().sleep_until(env.clock().now() + interval * QUIESCENT_TICKS))
            }
            WakeCause::Tick => {
                tick(&mut machine);
                timer.set(env.clock().sleep_until(env.clock().now() + interval));
            }
            WakeCause::Alarm => {
                alarm.set(None);
                alarm_at = None;
                machine.wake();
            }
            WakeCause::Durable(durable, position) => group.durable(durable, position),
            WakeCause::Inbox => {}
        }
        drain(&mut machine);
    }
}

/// Ends a fenced replica, and returns its last members.
fn end<M: StateMachine>(mut machine: M) -> Members {
    let group = machine.group();
    group.inbox.close();
    group.presence.lock().remove(group.replica.group());
    group.retention.lock().remove(group.replica.group());
    let members = group.replica.members().clone();
    let env = group.env.clone();
    let bytes = group.snapshots.state_bytes();
    // The last copy frees the records, so this one must outlive the machine's.
    let state = group.state.clone();
    drop(machine);
    free(&env, state, bytes);
    members
}

fn poll<M: StateMachine>(
    group: &mut RaftGroup<M>,
    context: &mut Context<'_>,
    timer: Pin<&mut impl Future<Output = ()>>,
    alarm: Option<Pin<&mut impl Future<Output = ()>>>,
) -> Poll<WakeCause> {
    match group.persisting.poll(context) {
        Poll::Ready(Ok((durable, position))) => return Poll::Ready(WakeCause::Durable(durable, position)),
        Poll::Ready(Err(why)) => {
            group.halt(why);
            return Poll::Pending;
        }
        Poll::Pending => {}
    }
    if timer.poll(context).is_ready() {
        return Poll::Ready(WakeCause::Tick);
    }
    if alarm.is_some_and(|alarm| alarm.poll(context).is_ready()) {
        return Poll::Ready(WakeCause::Alarm);
    }
    if group.persisting.len() < group.config.persisting_max && group.inbox.poll(context).is_ready() {
        return Poll::Ready(WakeCause::Inbox);
    }
    Poll::Pending
}

fn tick<M: StateMachine>(machine: &mut M) {
    let group = machine.group();
    group.ticks += 1;
    if group.ticks.is_multiple_of(SKIP_ONE_IN) && group.env.buggify("tick left out") {
        return;
    }
    let now = group.now();
    let paused = now > group.last_tick + group.config.group.pause_threshold() || group.is_disputed();
    if paused {
        group.peers.on_pause(group.replica.members(), group.last_tick, now);
    }
    group.last_tick = now;
    // A leader must notice that it hears no quorum. A campaign would only wait for the disk.
    if group.leads() || !(group.is_disk_stalled() || group.is_journal_full()) {
        group.replica.tick(now);
    }
    group.inquire();
    group.update_space();
    group.watch_disk(now);
    group.watch_links(now);
    group.report_lease();
    machine.tick(paused);
    let group = machine.group();
    if !group.leads() {
        return;
    }
    if group.ticks.is_multiple_of(group.config.housekeeping_ticks) {
        // Also before the leader can commit: a majority may be waiting for a snapshot.
        group.offer_again();
        if !group.is_disputed() {
            machine.housekeeping();
            let roster = machine.roster();
            machine.group().advance_membership(roster.as_ref(), None);
        }
    }
    let (queued, is_idle, group) = (machine.queued(), machine.is_idle(), machine.group());
    let is_due =
        group.ticks.is_multiple_of(group.config.compare_ticks) || (is_idle && group.replica.is_idle());
    let compares = is_due && !group.is_full(queued);
    if compares && group.compared < group.replica.applied() {
        let noop = machine.noop();
        machine.group().propose_comparison(noop);
    }
    machine.group().buggify_handover(now);
}

/// Handles one batch of inputs from the inbox.
fn drain<M: StateMachine>(machine: &mut M) {
    let group = machine.group();
    let tiny = group.env.buggify("group takes one input at a time");
    let count_max = if tiny { 1 } else { group.config.batch_inputs_max };
    for _ in 0..count_max {
        let Some(next) = machine.group().inbox.take() else { break };
        input(machine, next);
    }
}

fn input<M: StateMachine>(machine: &mut M, input: Input<M::State, M::Request>) {
    let group = machine.group();
    let now = group.now();
    if matches!(input, Input::SnapshotTaken(_) | Input::Fetched { .. }) {
        group.snapshots.writers -= 1;
    }
    match input {
        // No record may follow the fence record in the journal.
        Input::Step { .. }
        | Input::Answered { .. }
        | Input::SnapshotTaken(_)
        | Input::Fetched { .. }
        | Input::HashReported(_)
            if group.is_fenced() => {}
        Input::Membership { reply, .. } if group.is_fenced() => drop(reply.send(Err(group.not_leader()))),
        Input::Step { sender, message, .. } if group.peers.is_forged(ReplicaId(message.from), sender) => {}
        Input::Inquire { sender, asker, reply } if group.peers.is_forged(asker, sender) => {
            drop(reply.send(Err(FORGED)))
        }
        Input::CompareHash { sender, theirs, reply } if group.peers.is_forged(theirs.replica, sender) => {
            drop(reply.send(Err(FORGED)))
        }
        Input::Step { .. } if group.is_disk_stalled() => {}
        Input::Step { message, sent, echo, full, .. } => {
            group.peers.on_message(ReplicaId(message.from), full, now);
            if !group.is_journal_full() || message.get_msg_type() != MessageType::MsgAppend {
                group.step(message, sent, echo, now);
            }
        }
        Input::Fence { replica, .. } if group.is_fenced() || replica != group.replica.id() => {}
        Input::Fence { reason, .. } => group.fence(reason),
        Input::Inquire { asker, reply, .. } => {
            let _ = reply.send(Ok(group.replica.answer()));
            group.peers.on_contact(asker, now);
            group.replica.reset_progress(asker, now);
        }
        Input::CompareHash { theirs, reply, .. } => drop(reply.send(Ok(group.compare_hash(theirs)))),
        Input::HashReported(report) => group.hash_reported(report),
        Input::Request(request) if group.leads() && group.is_disputed() => M::refuse(request, disputed()),
        Input::Copy(reply) if group.is_disputed() => drop(reply.send(Err(disputed()))),
        Input::Request(request) => machine.request(request),
        Input::Membership { request, reply } => super::leading::change_members(machine, request, reply),
        Input::Wake => {}
        Input::Addresses(members) => group.peers.learn(&members),
        Input::Follow(_) if group.is_fenced() || group.is_disputed() || !group.leads() => {}
        Input::Follow(template) => group.advance_membership(None, Some(&template)),
        Input::Transfer { target, reply } => {
            let _ = reply.send(group.hand_over_to(target, now).map_err(|refusal| group.denied(refusal)));
        }
        Input::View(reply) => drop(reply.send(Ok(view(machine)))),
        Input::Copy(reply) => drop(reply.send(Ok(Box::new((view(machine), machine.group().state.clone()))))),
        Input::ReadLog { after, bytes_max, reply } => drop(reply.send(Ok(group.read_log(after, bytes_max)))),
        Input::Announced { server, address } => group.on_announcement(server, address),
        Input::Serving { index } => group.snapshots.served = Some((index, now)),
        Input::SnapshotDamaged { index } => group.snapshots.mark_damaged(index),
        Input::Answered { peer, answer } => group.answered(peer, answer),
        Input::SnapshotTaken(result) => group.snapshot_taken(result),
        Input::Fetched { index, result } => group.snapshot_fetched(index, *result),
    }
}

const FORGED: Denied = Denied::Refused(mooseng_net::rpc::Code::Denied, "replica: belongs to another server");

fn disputed() -> Denied {
    Denied::Unavailable("the states of the replicas differ, and no majority has confirmed this one".into())
}

fn view<M: StateMachine>(machine: &mut M) -> GroupView {
    let (mut loads, queued, exempt) = (machine.loads(), machine.queued(), machine.exempt());
    let group = machine.group();
    loads.extend(group.loads(group.in_flight(queued).saturating_sub(exempt)));
    group.view(loads)
}

/// Executes the replica's outputs until none is left.
async fn pump<M: StateMachine>(machine: &mut M) {
    if !machine.group().is_fenced() {
        machine.flush();
    }
    let mut applied = 0;
    loop {
        let group = machine.group();
        if group.halted {
            return;
        }
        if group.is_fenced() {
            machine.fenced(&Denied::Unavailable("this replica is fenced".into()));
            return fail_in_flight(machine);
        }
        if let Some(output) = group.replica.take(group.now()) {
            execute(machine, output, &mut applied).await;
        } else if !machine.resume() {
            break;
        }
    }
    machine.group().publish_progress();
    machine.group().report_unreachable();
    machine.group().snapshot_if_due();
}

async fn execute<M: StateMachine>(machine: &mut M, output: Output, applied: &mut usize) {
    if !output.records.is_empty() {
        machine.group().write(output.records, WriteKind::Output);
    }
    machine.group().send(output.send);
    for next in output.notices {
        notice(machine, next);
    }
    if let Some(index) = output.installed {
        machine.group().installed(index);
        machine.installed();
        fail_in_flight(machine);
    }
    for committed in output.committed {
        apply(machine, committed);
        *applied += 1;
        if applied.is_multiple_of(STEP_ENTRIES_MAX) {
            // The group takes no input meanwhile.
            yield_now().await;
        }
    }
    machine.reads_confirmed(&output.reads);
}

fn notice<M: StateMachine>(machine: &mut M, notice: Notice) {
    let own = machine.group();
    let (group, replica) = (own.replica.group(), own.replica.id());
    match notice {
        Notice::Elected { term } => {
            own.env.note(Event::Elected { group, replica, term });
            own.peers.on_election(own.now());
            machine.elected(term);
        }
        Notice::SteppedDown { term } => {
            own.env.note(Event::SteppedDown { group, replica, term });
            let denied = own.not_leader();
            fail_in_flight(machine);
            machine.stepped_down(&denied);
        }
        Notice::Committed { term, index, counted } => {
            own.env.note(Event::Committed { group, replica, term, index, counted });
        }
        Notice::Cleared { end, vouched } => {
            own.env.note(Event::Cleared { group, replica, end, vouched });
            own.resolve_tail();
        }
        Notice::Members => {
            own.peers.learn(own.replica.members());
            own.note_members();
        }
    }
}

fn apply<M: StateMachine>(machine: &mut M, committed: CommittedEntry) {
    let CommittedEntry { index, term, context, data } = committed;
    let own = machine.group();
    if own.is_fenced() || own.halted {
        return;
    }
    if let Some(at) = own.recent_hashes.diverges_at(&context) {
        own.dispute(at);
    }
    let AppliedEntry { output, request, stamp } = match machine.apply(index, term, data) {
        Ok(applied) => applied,
        // Halt instead of guessing: a newer version may be able to decode the entry.
        Err(why) => return machine.group().halt(format!("entry {index}: {why}")),
    };
    let own = machine.group();
    let (group, replica, hash) = (own.replica.group(), own.replica.id(), own.state.hash());
    own.recent_hashes.step(index, hash);
    own.env.note(Event::Applied { group, replica, index, term, hash, request, stamp });
    // A later leader has overwritten all other proposals up to this index.
    while let Some((at, proposed, waiter)) = machine.group().waiting.pop_front_if(|(at, ..)| *at <= index) {
        if (at, proposed) == (index, term) {
            return reply(machine, waiter, Ok((output, index)));
        }
        let denied = machine.group().not_leader();
        reply(machine, waiter, Err(denied));
    }
}

/// Fails all proposals in the log as uncertain: after a loss of leadership they may or may not commit.
fn fail_in_flight<M: StateMachine>(machine: &mut M) {
    for (.., waiter) in std::mem::take(&mut machine.group().waiting) {
        reply(machine, waiter, Err(Denied::Uncertain));
    }
}

fn reply<M: StateMachine>(
    machine: &mut M,
    waiter: Waiter<M::Proposer>,
    result: Result<(M::Output, u64), Denied>,
) {
    match waiter {
        Waiter::Command(proposer) => machine.reply(proposer, result),
        Waiter::Membership(reply) => drop(reply.send(result.map(|(_, index)| index))),
    }
}
