//! A model of a cluster: real states and leaders, with a log that stands for Raft and an unreliable network.

mod deposed;

use super::oracle::Oracle;
use super::workload::{self, Step, Workload};
use crate::transaction::{Context, Message, Obstacle, Output, RequestId, TransactionLeader, needs_leader};
use bytes::Bytes;
use deposed::Deposed;
use mooseng_core::codec::Field;
use mooseng_core::id::{GroupId, SessionId};
use mooseng_core::namespace::Caller;
use mooseng_core::random::{self, Rng};
use mooseng_core::time::{Instant, Stamp, WallTime};
use mooseng_meta_state::apply::apply_in_term;
use mooseng_meta_state::command::{Command, CommandKind, GroupCommand, Reply};
use mooseng_meta_state::fixtures::apply_next;
use mooseng_meta_state::image::{image, restore};
use mooseng_meta_state::query::{intents_met, query};
use mooseng_meta_state::{State, StateConfig, check};
use rand_chacha::ChaCha8Rng;
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

const CLIENTS: u64 = 4;
const FAULTS_END: Instant = Instant::from_nanos(4_000_000_000);
const RUN_END: Instant = Instant::from_nanos(15_000_000_000);
const RETRY: Duration = Duration::from_millis(150);

#[derive(Clone)]
enum Event {
    /// The client begins its next step, if it is still at this one.
    Done(RequestId),
    /// The client sends its request, if it is still at this one.
    Retry(RequestId),
    Request(RequestId, Caller, Step),
    Message {
        source: GroupId,
        target: GroupId,
        bytes: Bytes,
    },
    Commit(GroupId),
    Election,
    DeposedTick,
}

struct Group {
    state: State,
    term: u64,
    leader: Option<TransactionLeader>,
    /// The entries that are not applied yet, with their terms.
    log: VecDeque<(u64, CommandKind)>,
}

#[derive(Default)]
struct Client {
    sequence: u64,
    step: Option<(Caller, Step)>,
}

pub(super) struct World {
    rng: ChaCha8Rng,
    now: Instant,
    /// Counts events and entries. It is also the wall clock, which therefore follows the order of commits.
    ticks: u64,
    events: BTreeMap<(Instant, u64), Event>,
    groups: Vec<Group>,
    deposed: Vec<Deposed>,
    clients: BTreeMap<SessionId, Client>,
    workload: Workload,
    oracle: Oracle,
    reads: BTreeMap<u64, RequestId>,
    remote_percent: u64,
    /// The share of messages that are lost, and of those that are repeated.
    loss_percent: u64,
    /// Checks the union of all states after every entry, and not only at the end.
    is_thorough: bool,
    pub(super) transactions: u64,
}

impl World {
    pub(super) fn new(seed: u64, workload: Workload, is_thorough: bool) -> Self {
        let mut rng = random::stream(seed, "groups", 0, 0);
        let count = *rng.pick(&[1, 2, 2, 2, 3, 3, 4, 4]);
        let links_max = if workload.is_random() { *rng.pick(&[4, 100]) } else { 100 };
        let config = StateConfig { links_max, ..StateConfig::default() };
        let mut states: Vec<State> =
            (1..=count).map(|id| State::of_group(config, GroupId(id.into()), count)).collect();
        let mut single = State::new(config);
        for session in (1..=CLIENTS).map(SessionId) {
            let (nonce, caches) = ([session.0 as u8; 16], false);
            let open = CommandKind::OpenSession { nonce, caches };
            let register =
                CommandKind::Groups(GroupCommand::RegisterSession { session, nonce, caches, map_index: 9 });
            apply_next(&mut single, open.clone());
            for (at, state) in states.iter_mut().enumerate() {
                apply_next(state, if at == 0 { open.clone() } else { register.clone() });
            }
        }
        let groups =
            states.into_iter().map(|state| Group { state, term: 1, leader: None, log: VecDeque::new() });
        Self {
            remote_percent: *rng.pick(&[0, 30, 30, 60, 60, 60, 100, 100]),
            loss_percent: *rng.pick(&[0, 3, 10]),
            rng,
            now: Instant::ZERO,
            ticks: 100,
            events: BTreeMap::new(),
            groups: groups.collect(),
            deposed: Vec::new(),
            clients: (1..=CLIENTS).map(|session| (SessionId(session), Client::default())).collect(),
            workload,
            oracle: Oracle::new(single),
            reads: BTreeMap::new(),
            is_thorough,
            transactions: 0,
        }
    }

    /// Runs until the clients have finished and the groups are idle.
    pub(super) fn run(&mut self) -> Result<(), String> {
        (1..=self.groups.len() as u64).for_each(|id| self.take_over(GroupId(id)));
        self.schedule(Duration::ZERO, Event::Done((SessionId(1), 0)));
        if self.rng.below(2) == 0 {
            self.schedule(RETRY, Event::Election);
        }
        while self.now < RUN_END {
            let timers = self
                .groups
                .iter()
                .filter_map(|group| Some((group.leader.as_ref()?.due()?, group.state.layout.group())));
            let (timer, next) = (timers.min(), self.events.first_key_value().map(|((at, _), _)| *at));
            if let Some((due, group)) = timer.filter(|(due, _)| next.is_none_or(|next| *due < next)) {
                self.now = self.now.max(due);
                self.drive(group, |leader, cx| leader.tick(cx))?;
            } else if let Some(((at, _), event)) = self.events.pop_first() {
                self.now = at;
                self.handle(event)?;
            } else {
                return self.check_end();
            }
        }
        Err("no progress".into())
    }

    fn check_end(&self) -> Result<(), String> {
        for Group { state, .. } in &self.groups {
            check(state)?;
            if state.transactions.intents().count() + state.transactions.commit_records().count() > 0 {
                return Err(format!("{} keeps an intent or a commit record", state.layout.group()));
            }
        }
        self.check_union()
    }

    fn check_union(&self) -> Result<(), String> {
        self.oracle.compare(&Vec::from_iter(self.groups.iter().map(|group| &group.state)))
    }

    fn group(&mut self, id: GroupId) -> &mut Group {
        &mut self.groups[id.0 as usize - 1]
    }

    fn fault(&mut self, percent: u64) -> bool {
        self.now < FAULTS_END && self.rng.below(100) < percent
    }

    fn delay(&mut self) -> Duration {
        let micros_max = if self.fault(20) { 60_000 } else { 1_000 };
        Duration::from_micros(self.rng.between(100, micros_max))
    }

    fn schedule(&mut self, delay: Duration, event: Event) {
        self.ticks += 1;
        self.events.insert((self.now + delay, self.ticks), event);
    }

    fn transmit(&mut self, event: Event) {
        if self.fault(self.loss_percent) {
            let late = self.delay() * 10;
            self.schedule(late, event.clone());
        }
        if !self.fault(self.loss_percent) {
            let delay = self.delay();
            self.schedule(delay, event);
        }
    }

    fn handle(&mut self, event: Event) -> Result<(), String> {
        match event {
            Event::Done((session, sequence)) if self.clients[&session].sequence == sequence => {
                self.next_step(session)
            }
            Event::Retry(request @ (session, sequence)) if self.clients[&session].sequence == sequence => {
                if let Some((caller, step)) = self.clients[&session].step.clone() {
                    self.transmit(Event::Request(request, caller, step));
                    self.schedule(RETRY, Event::Retry(request));
                }
            }
            Event::Done(_) | Event::Retry(_) => {}
            Event::Request(request, caller, step) => return self.serve(request, caller, step),
            Event::Message { source, target, bytes } => {
                let message = Message::from_bytes(&bytes).unwrap();
                self.deliver_to_deposed(source, target, &message)?;
                return self.drive(target, |leader, cx| leader.receive(cx, source, message));
            }
            Event::Commit(group) => return self.commit(group),
            Event::Election => return self.elect(),
            Event::DeposedTick => return self.tick_deposed(),
        }
        Ok(())
    }

    fn next_step(&mut self, session: SessionId) {
        if self.workload.ends_set_up() {
            for other in 2..=CLIENTS {
                let delay = self.delay();
                self.schedule(delay, Event::Done((SessionId(other), 0)));
            }
        }
        let others = self.clients.values().filter_map(|client| client.step.as_ref()).map(|(_, step)| step);
        let step = self.workload.next(session, &self.oracle.state, &Vec::from_iter(others), &mut self.rng);
        let sequence = self.clients[&session].sequence + 1;
        self.clients.insert(session, Client { sequence, step });
        self.schedule(Duration::ZERO, Event::Retry((session, sequence)));
    }

    /// Does what a server does with a client's request.
    fn serve(&mut self, (session, sequence): RequestId, caller: Caller, step: Step) -> Result<(), String> {
        let slot = match &step {
            Step::Change(op) => op.slot(),
            Step::Read(query) => query.slot(),
            Step::Collect(orphan) => orphan.slot(),
        };
        let Some(group) =
            self.groups.iter().find(|group| group.state.layout.owns_slot(slot) && group.leader.is_some())
        else {
            return Ok(());
        };
        let (id, state) = (group.state.layout.group(), &group.state);
        match step {
            Step::Change(op) => {
                let is_planned = needs_leader(state, &op);
                let kind = CommandKind::Mutate {
                    session,
                    sequence,
                    low_water: sequence,
                    slot,
                    op,
                    caller,
                    plan: None,
                };
                if is_planned {
                    return self.plan(id, kind);
                }
                self.append(id, kind);
            }
            Step::Read(read) => {
                self.ticks += 1;
                let number = self.ticks;
                self.reads.insert(number, (session, sequence));
                self.oracle.begin_read(number, &caller, &read);
                if !intents_met(state, &read).is_empty() {
                    return self.drive(id, |leader, cx| leader.read(cx, number, caller, read));
                }
                let result = Ok((query(state, &caller, &read), state.applied()));
                return self.execute(id, Output::Read { id: number, result });
            }
            Step::Collect(orphan) => {
                self.append(id, CommandKind::Collect { orphans: vec![orphan] });
                self.transmit(Event::Done((session, sequence)));
            }
        }
        Ok(())
    }

    fn plan(&mut self, id: GroupId, kind: CommandKind) -> Result<(), String> {
        let count = self.groups.len() as u64;
        let is_remote = count > 1 && self.rng.below(100) < self.remote_percent;
        let placement = if is_remote { GroupId((id.0 + self.rng.below(count - 1)) % count + 1) } else { id };
        let placement = workload::placement(&kind).filter(|group| group.0 <= count).unwrap_or(placement);
        // Coarse, so that equal stamps occur.
        let stamp = Stamp(self.ticks / 16);
        self.drive(id, |leader, cx| leader.change(cx, kind, stamp, placement))
    }

    /// Gives the group's leader an input, if there is a leader, and executes its outputs.
    fn drive(
        &mut self,
        id: GroupId,
        input: impl FnOnce(&mut TransactionLeader, &mut Context<'_>),
    ) -> Result<(), String> {
        let (now, mut outputs) = (self.now, Vec::new());
        if let Group { state, leader: Some(leader), .. } = self.group(id) {
            input(leader, &mut Context { state, now, outputs: &mut outputs });
        }
        outputs.into_iter().try_for_each(|output| self.execute(id, output))
    }

    fn execute(&mut self, id: GroupId, output: Output) -> Result<(), String> {
        match output {
            Output::Propose(kind) if self.fault(self.loss_percent / 2) => {
                let obstacle = *self.rng.pick(&[Obstacle::Busy, Obstacle::Recalling, Obstacle::NoSpace]);
                return self.drive(id, |leader, cx| leader.declined(cx, &kind, obstacle));
            }
            Output::Propose(kind) => self.append(id, kind),
            Output::Claim(_) => return Err("a claim without a quota".into()),
            Output::Send { group, .. } if group == id => return Err("a group calls itself".into()),
            Output::Send { group, message } => {
                self.transmit(Event::Message { source: id, target: group, bytes: message.to_bytes() });
            }
            Output::Answer { request, result: Ok(Reply::Outcome { outcome, .. }) } => {
                self.oracle.answered(request, &outcome)?;
                self.transmit(Event::Done(request));
            }
            Output::Answer { result: Ok(Reply::AnswerGone) | Err(_), .. }
            | Output::Read { result: Err(_), .. } => {}
            Output::Answer { result: Ok(reply), .. } => {
                return Err(format!("a change is answered with {reply:?}"));
            }
            Output::Read { id, result: Ok((outcome, _)) } => {
                self.oracle.end_read(id, &outcome)?;
                let request = self.reads.remove(&id).unwrap();
                self.transmit(Event::Done(request));
            }
        }
        Ok(())
    }

    fn append(&mut self, id: GroupId, kind: CommandKind) {
        let group = self.group(id);
        group.log.push_back((group.term, kind));
        let delay = self.delay();
        self.schedule(delay, Event::Commit(id));
    }

    fn commit(&mut self, id: GroupId) -> Result<(), String> {
        let Some((term, kind)) = self.group(id).log.pop_front() else { return Ok(()) };
        self.ticks += 1;
        let (time, stamp) = (WallTime(self.ticks as i64), Stamp(self.ticks));
        let command = Command::decode(
            Command { time, elapsed: Default::default(), stamp, region: 0, deleted_max: 9, kind }.encode(),
        )
        .unwrap();
        let state = &mut self.groups[id.0 as usize - 1].state;
        let (index, records) = (state.applied() + 1, state.transactions.commit_records_table().len());
        let reply = apply_in_term(state, (index, term), &command).reply;
        self.transactions += u64::from(state.transactions.commit_records_table().len() > records);
        self.oracle.applied(state, &command, &reply)?;
        if self.is_thorough {
            check(state)?;
            self.check_union()?;
        }
        let mut is_own = false;
        self.drive(id, |leader, cx| is_own = leader.applied(cx, &command.kind, &reply))?;
        self.take_over(id);
        match command.kind {
            CommandKind::Mutate { plan: None, .. } if !is_own && reply == Reply::Again => {
                self.plan(id, command.kind)
            }
            CommandKind::Mutate { session, sequence, plan: None, .. } if !is_own => {
                self.execute(id, Output::Answer { request: (session, sequence), result: Ok(reply) })
            }
            _ => Ok(()),
        }
    }

    /// Replaces a leader with a replica that starts from a snapshot and has some of the uncommitted entries.
    fn elect(&mut self) -> Result<(), String> {
        let id = GroupId(self.rng.between(1, self.groups.len() as u64));
        let entries = self.group(id).log.len() as u64;
        let (kept, is_same_server) = (self.rng.between(0, entries), self.rng.below(2) == 0);
        self.depose(id);
        let group = self.group(id);
        group.state = restore(image(&group.state)).map_err(|error| error.to_string())?;
        group.term += 1;
        let lost = group.log.split_off(kept as usize);
        // A server that is elected again may still have proposals of its earlier term in a queue.
        lost.into_iter().filter(|_| is_same_server).for_each(|(_, kind)| self.append(id, kind));
        self.take_over(id);
        if self.now < FAULTS_END && self.clients.values().any(|client| client.step.is_some()) {
            let delay = Duration::from_millis(self.rng.below(120));
            self.schedule(delay, Event::Election);
        }
        Ok(())
    }

    fn take_over(&mut self, id: GroupId) {
        let now = self.now;
        if let Group { state, term, leader: leader @ None, log } = self.group(id) {
            let knows_all = log.iter().all(|(of_entry, _)| of_entry == term);
            *leader = TransactionLeader::elected(
                &mut Context { state, now, outputs: &mut Vec::new() },
                *term,
                0,
                knows_all,
            );
        }
    }
}
