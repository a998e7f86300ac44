//! The leader's queues of lock waiters, beside one list in arrival order. Replies, reservations and deadlocks agree.

use super::support::{
    Action, Draw, collide, create, drive, mkdir, mutate, new_inode, same, state_with_sessions,
};
use crate::{Checked, Trial};
use mooseng_core::id::{InodeId, SessionId};
use mooseng_core::namespace::{Answer, LockKind, LockOwner, Op, Outcome, Refusal};
use mooseng_core::random::Rng;
use mooseng_core::time::Instant;
use mooseng_meta_service::locks::deadlock::WaitEdge;
use mooseng_meta_service::locks::waits::{LockWaits, WaitRequest};
use mooseng_meta_state::State;
use rand_chacha::ChaCha8Rng;
use std::cell::Cell;
use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

/// How long a waiter without a call keeps its position or its turn. A call blocks twice as long.
const GRACE: Duration = Duration::from_secs(1);

type Owner = (SessionId, LockOwner);

#[derive(Clone, PartialEq, Debug)]
struct Call {
    id: u64,
    is_cancelled: Rc<Cell<bool>>,
}

#[derive(Clone, PartialEq)]
enum Phase {
    Calling(Call),
    BetweenCalls,
    Turn,
}

#[derive(Clone)]
struct Waiter {
    wait: WaitRequest,
    phase: Phase,
    until: Instant,
    is_victim: bool,
}

impl Waiter {
    fn call(&self) -> Option<Call> {
        if let Phase::Calling(call) = &self.phase { Some(call.clone()) } else { None }
    }

    fn is_cancelled(&self) -> bool {
        self.call().is_some_and(|call| call.is_cancelled.get())
    }
}

struct Driver {
    table: LockWaits<Call>,
    state: State,
    files: [InodeId; 2],
    calls_max: usize,
    now: Instant,
    queue: Vec<Waiter>,
    /// The replies of this step.
    actual: Vec<(Call, Outcome)>,
    expected: Vec<(Call, Outcome)>,
}

pub(super) fn play(trial: &mut Trial) -> Checked {
    let (mut state, calls_max) = (state_with_sessions(), *trial.rng.pick(&[1, 3, 100, 100]));
    let directory = new_inode(&mut state, mkdir(InodeId::ROOT, 0));
    let files = [InodeId::ROOT, directory].map(|parent| new_inode(&mut state, create(parent, 1)));
    let table = LockWaits::new(|call: &Call| call.is_cancelled.get(), calls_max);
    let (now, queue, actual, expected) = Default::default();
    let actions: &[Action<Driver>] = &[
        ("wait", 12, Driver::wait),
        ("lock", 8, Driver::lock),
        ("unlock", 8, Driver::unlock),
        ("cancel", 4, Driver::cancel),
        ("tick", 4, Driver::tick),
        ("break a deadlock", 1, Driver::fail),
        ("remove waiters", 1, Driver::remove),
    ];
    drive(
        trial,
        Driver { table, state, files, calls_max, now, queue, actual, expected },
        actions,
        Driver::check,
    )
}

fn owner(wait: &WaitRequest) -> Owner {
    (wait.session, wait.lock.owner)
}

impl Driver {
    /// A new request, or that of a waiter.
    fn draw(&self, rng: &mut ChaCha8Rng) -> WaitRequest {
        if !self.queue.is_empty() && rng.one_in(2) {
            return rng.pick(&self.queue).wait;
        }
        let kind = if rng.one_in(4) { LockKind::Flock } else { LockKind::Fcntl };
        let number = rng.one_in(4).into();
        let lock = rng.file_lock(LockOwner { kind, number });
        WaitRequest { session: rng.session(), number: rng.below(3), inode: *rng.pick(&self.files), lock }
    }

    fn position(&self, wait: &WaitRequest) -> Option<usize> {
        self.queue
            .iter()
            .position(|other| (other.wait.session, other.wait.number) == (wait.session, wait.number))
    }

    fn blockers(&self, wait: &WaitRequest) -> BTreeSet<Owner> {
        let held = self
            .state
            .locks
            .all()
            .filter(|(inode, _, lock)| *inode == wait.inode && collide(lock, &wait.lock));
        held.map(|(_, session, lock)| (session, lock.owner)).filter(|holder| *holder != owner(wait)).collect()
    }

    fn is_reserved(&self, wait: &WaitRequest) -> bool {
        let mut turns = self.queue.iter().filter(|other| other.phase == Phase::Turn).map(|other| other.wait);
        turns.any(|turn| {
            turn.inode == wait.inode && owner(&turn) != owner(wait) && collide(&turn.lock, &wait.lock)
        })
    }

    /// The waits that count for deadlocks.
    fn graph(&self) -> impl Iterator<Item = WaitRequest> {
        let waits = self.queue.iter().filter(|waiter| !waiter.is_cancelled()).map(|waiter| waiter.wait);
        waits.filter(|wait| wait.lock.owner.kind == LockKind::Fcntl)
    }

    fn waits_for_itself(&self, wait: &WaitRequest) -> bool {
        let (mut awaited, mut count) = (self.blockers(wait), 0);
        while std::mem::replace(&mut count, awaited.len()) < awaited.len() {
            let next = Vec::from_iter(self.graph().filter(|other| awaited.contains(&owner(other))));
            awaited.extend(next.iter().flat_map(|other| self.blockers(other)));
        }
        awaited.contains(&owner(wait))
    }

    fn reply(&mut self, at: usize, outcome: Outcome, phase: Phase) {
        let waiter = &mut self.queue[at];
        self.expected.extend(waiter.call().map(|call| (call, outcome)));
        (waiter.phase, waiter.until) = (phase, self.now + GRACE);
    }

    fn give_turns(&mut self, inode: InodeId) {
        self.queue.retain(|waiter| waiter.wait.inode != inode || !waiter.is_cancelled());
        for at in 0..self.queue.len() {
            let Waiter { wait, phase: Phase::Calling(_), .. } = &self.queue[at] else { continue };
            if wait.inode == inode && self.blockers(wait).is_empty() && !self.is_reserved(wait) {
                self.reply(at, Ok(Answer::Done), Phase::Turn);
            }
        }
    }

    fn time_out(&mut self) {
        while let Some(at) = self.queue.iter().position(|waiter| waiter.until <= self.now) {
            if self.queue[at].call().is_some() && !self.queue[at].is_cancelled() {
                self.reply(at, Err(Refusal::Locked), Phase::BetweenCalls);
            } else if let Waiter { phase: Phase::Turn, wait, .. } = self.queue.remove(at) {
                self.give_turns(wait.inode);
            }
        }
    }

    fn wait(&mut self, rng: &mut ChaCha8Rng) -> Checked {
        let (wait, call) = (self.draw(rng), Call { id: rng.word(), is_cancelled: Rc::default() });
        self.actual = self.table.wait(wait, call.clone(), &self.state, self.now);
        let calls = || self.queue.iter().filter(|waiter| waiter.call().is_some());
        let own = calls().filter(|waiter| waiter.wait.session == wait.session).count();
        let blocks = own < 8 * self.calls_max.saturating_sub(calls().count());
        let closes_cycle = self.waits_for_itself(&wait);
        let earlier = self.position(&wait).map(|at| (at, self.queue.remove(at)));
        if closes_cycle || earlier.as_ref().is_some_and(|(_, waiter)| waiter.is_victim) {
            self.expected.push((call, Err(Refusal::Deadlock)));
            return Ok(());
        }
        let at = earlier.filter(|(_, waiter)| waiter.wait == wait).map_or(self.queue.len(), |(at, _)| at);
        let until = if blocks { self.now + 2 * GRACE } else { self.now };
        self.queue.insert(at, Waiter { wait, phase: Phase::Calling(call), until, is_victim: false });
        self.give_turns(wait.inode);
        self.time_out();
        Ok(())
    }

    fn lock(&mut self, rng: &mut ChaCha8Rng) -> Checked {
        let WaitRequest { session, inode, lock, .. } = self.draw(rng);
        let granted = mutate(&mut self.state, session, Op::Lock { inode, lock }).is_ok();
        self.table.on_lock_applied(inode, session, &lock, granted, self.now);
        self.queue.retain_mut(|Waiter { wait, phase, until, .. }| {
            let ends_turn =
                *phase == Phase::Turn && (wait.session, wait.inode, wait.lock) == (session, inode, lock);
            if ends_turn {
                (*phase, *until) = (Phase::BetweenCalls, self.now + GRACE);
            }
            !(ends_turn && granted)
        });
        self.actual = self.table.wake(inode, &self.state, self.now);
        self.give_turns(inode);
        Ok(())
    }

    fn unlock(&mut self, rng: &mut ChaCha8Rng) -> Checked {
        let WaitRequest { session, lock, .. } = self.draw(rng);
        for inode in rng.subset(self.files) {
            let op = Op::Unlock { inode, owner: lock.owner, range: lock.held.range };
            same("unlock", mutate(&mut self.state, session, op), Ok(Answer::Done))?;
        }
        self.actual = self.table.wake_all(&self.state, self.now);
        self.files.into_iter().for_each(|inode| self.give_turns(inode));
        Ok(())
    }

    fn cancel(&mut self, rng: &mut ChaCha8Rng) -> Checked {
        if let Some(call) = self.position(&self.draw(rng)).and_then(|at| self.queue[at].call()) {
            call.is_cancelled.set(true);
        }
        Ok(())
    }

    fn tick(&mut self, rng: &mut ChaCha8Rng) -> Checked {
        self.now = self.now + rng.millis(&[50, 250, 500, 1_000]);
        self.actual = self.table.tick(&self.state, self.now);
        self.time_out();
        Ok(())
    }

    fn fail(&mut self, rng: &mut ChaCha8Rng) -> Checked {
        let wait = self.draw(rng);
        self.actual.extend(self.table.fail(&edge(&wait, (rng.session(), wait.lock.owner))));
        let Some(at) = self.position(&wait) else { return Ok(()) };
        self.queue[at].is_victim = self.queue[at].phase == Phase::BetweenCalls;
        if let Some(call) = self.queue[at].call() {
            self.expected.push((call, Err(Refusal::Deadlock)));
            self.queue.remove(at);
        }
        Ok(())
    }

    fn remove(&mut self, rng: &mut ChaCha8Rng) -> Checked {
        let (session, slot) = (rng.session(), rng.pick(&self.files).slot());
        let (calls, removed): (_, Vec<_>) = match rng.below(3) {
            0 => (
                self.table.ended(session),
                self.queue.extract_if(.., |waiter| waiter.wait.session == session).collect(),
            ),
            1 => (
                self.table.remove_slots(&[slot].into()),
                self.queue.extract_if(.., |waiter| waiter.wait.inode.slot() == slot).collect(),
            ),
            _ => (self.table.clear(), std::mem::take(&mut self.queue)),
        };
        let expected = removed.iter().filter_map(|waiter| Some(waiter.call()?.id));
        same("ended calls", calls.iter().map(|call| call.id).collect(), BTreeSet::from_iter(expected))
    }

    fn check(&mut self, rng: &mut ChaCha8Rng) -> Checked {
        self.actual.sort_by_key(|(call, _)| call.id);
        self.expected.sort_by_key(|(call, _)| call.id);
        same("replies", std::mem::take(&mut self.actual), std::mem::take(&mut self.expected))?;
        same(
            "waiters",
            (self.table.len(), self.table.is_empty()),
            (self.queue.len(), self.queue.is_empty()),
        )?;
        let wait = self.draw(rng);
        same(
            "is reserved",
            self.table.is_reserved(wait.inode, wait.session, &wait.lock),
            self.is_reserved(&wait),
        )?;
        let edges = self
            .graph()
            .flat_map(|wait| self.blockers(&wait).into_iter().map(move |holder| edge(&wait, holder)));
        same("edges", BTreeSet::from_iter(self.table.edges(&self.state)), edges.collect())
    }
}

fn edge(wait: &WaitRequest, (session, holder): Owner) -> WaitEdge {
    WaitEdge {
        waiter: (wait.session, wait.lock.owner.number),
        number: wait.number,
        holder: (session, holder.number),
    }
}
