//! The leader's in-memory wait queues for file locks, FIFO per file. They grant nothing: when a lock becomes
//! free, its first waiter is notified and requests it with an ordinary change. Meanwhile the lock is reserved
//! for that waiter, for at most [`TURN_TIMEOUT`].
//!
//! ```text
//!   wait ──> queued ──> the lock is free: its turn ──> Lock is applied: done
//!              ^  │                         └── no Lock within TURN_TIMEOUT: done
//!              │  └── CALL_TIMEOUT has passed: "not yet"
//!              └───── retried within RETRY_TIMEOUT: the same place in the queue
//! ```
//!
//! A waiter yields only to waiters whose turn it is, never to those that still wait. So two requests in one
//! queue cannot block each other. The reply channel is generic, and time is an argument.

use super::deadlock::{EDGES_MAX, WaitEdge};
use crate::multimap::MultiMap;
use mooseng_core::id::{InodeId, SessionId};
use mooseng_core::namespace::{Answer, FileLock, LockKind, LockOwner, Outcome, Refusal};
use mooseng_core::time::Instant;
use mooseng_core::{plant, probe};
use mooseng_meta_state::{SlotSet, State};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Max waiters across all sessions.
pub const WAITS_MAX: usize = 65_536;
/// How long a call waits before it is answered *not yet*.
const CALL_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a waiter keeps its queue position after a *not yet* reply.
const RETRY_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a lock is reserved for the waiter whose turn it is.
const TURN_TIMEOUT: Duration = Duration::from_secs(1);

/// A request to wait for a lock.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct WaitRequest {
    pub session: SessionId,
    /// Identifies the wait within its session.
    pub number: u64,
    pub inode: InodeId,
    pub lock: FileLock,
}

type Owner = (SessionId, LockOwner);

impl WaitRequest {
    fn owner(&self) -> Owner {
        (self.session, self.lock.owner)
    }
}

struct LockWaiter<R> {
    wait: WaitRequest,
    /// The reply channel of the pending call, if any.
    reply: Option<R>,
    /// The lock is reserved for this waiter.
    is_its_turn: bool,
    /// The wait closes a cycle through other groups, so its next call fails.
    is_deadlocked: bool,
    /// The deadline of the pending call. Without a call, the time at which the waiter is removed.
    until: Instant,
}

pub struct LockWaits<R> {
    is_canceled: fn(&R) -> bool,
    /// Max calls that block. Further waiters get a prompt reply, keep their position and retry, because the
    /// lock holder needs a call slot too.
    calls_max: usize,
    next: u64,
    /// By ticket, which is arrival order.
    waiters: BTreeMap<u64, LockWaiter<R>>,
    by_number: BTreeMap<(SessionId, u64), u64>,
    by_file: MultiMap<InodeId, u64>,
    by_owner: MultiMap<Owner, u64>,
}

impl<R> LockWaits<R> {
    /// `is_canceled` returns whether the caller has stopped waiting for a reply.
    pub fn new(is_canceled: fn(&R) -> bool, calls_max: usize) -> Self {
        let (waiters, by_number, by_file, by_owner) = Default::default();
        Self { is_canceled, calls_max, next: 0, waiters, by_number, by_file, by_owner }
    }

    pub fn is_empty(&self) -> bool {
        self.waiters.is_empty()
    }

    pub fn len(&self) -> usize {
        self.waiters.len()
    }

    /// Does another session wait for a lock on this inode?
    pub(crate) fn has_other(&self, session: SessionId, inode: InodeId) -> bool {
        let mut waiters = self.by_file.get(&inode).filter_map(|ticket| self.waiters.get(&ticket));
        waiters.any(|waiter| waiter.wait.session != session)
    }

    /// Starts or resumes a wait. Returns the replies that are due.
    pub fn wait(&mut self, wait: WaitRequest, reply: R, state: &State, now: Instant) -> Vec<(R, Outcome)> {
        let known = self.by_number.get(&(wait.session, wait.number)).copied();
        let is_deadlocked =
            known.and_then(|ticket| self.waiters.get(&ticket)).is_some_and(|waiter| waiter.is_deadlocked);
        if is_deadlocked || self.closes_cycle(&wait, state) {
            probe!("two owners wait for each other's locks");
            self.forget_number(wait.session, wait.number);
            return vec![(reply, Err(Refusal::Deadlock))];
        }
        let hold = if self.may_block(wait.session, state) { CALL_TIMEOUT } else { Duration::ZERO };
        if let Some(waiter) = known.and_then(|ticket| self.waiters.get_mut(&ticket))
            && waiter.wait == wait
        {
            (waiter.reply, waiter.is_its_turn, waiter.until) = (Some(reply), false, now + hold);
        } else if state.has_share(wait.session, self.len(), WAITS_MAX, self.by_number.keys().map(|key| key.0))
        {
            self.forget_number(wait.session, wait.number);
            self.add(wait, reply, now + hold);
        } else {
            return vec![(reply, Err(Refusal::TooManyLocks))];
        }
        let mut answers = self.wake(wait.inode, state, now);
        if hold.is_zero() {
            answers.extend(self.tick(state, now));
        }
        answers
    }

    fn may_block(&self, session: SessionId, state: &State) -> bool {
        let blocked = || self.waiters.values().filter(|one| one.reply.is_some()).map(|one| one.wait.session);
        self.len() < self.calls_max / 2
            || state.has_share(session, blocked().count(), self.calls_max, blocked())
    }

    fn add(&mut self, wait: WaitRequest, reply: R, until: Instant) {
        let ticket = self.next;
        self.next += 1;
        self.waiters.insert(
            ticket,
            LockWaiter { wait, reply: Some(reply), is_its_turn: false, is_deadlocked: false, until },
        );
        self.by_number.insert((wait.session, wait.number), ticket);
        self.by_file.insert(wait.inode, ticket);
        self.by_owner.insert(wait.owner(), ticket);
    }

    fn forget_number(&mut self, session: SessionId, number: u64) {
        if let Some(ticket) = self.by_number.get(&(session, number)).copied() {
            self.remove(ticket);
        }
    }

    fn remove(&mut self, ticket: u64) -> Option<R> {
        let LockWaiter { wait, reply, .. } = self.waiters.remove(&ticket)?;
        self.by_number.remove(&(wait.session, wait.number));
        self.by_file.remove(&wait.inode, ticket);
        self.by_owner.remove(&wait.owner(), ticket);
        reply
    }

    /// Returns the replies for this file's waiters whose locks are now free.
    pub fn wake(&mut self, inode: InodeId, state: &State, now: Instant) -> Vec<(R, Outcome)> {
        let tickets: Vec<u64> = self.by_file.get(&inode).collect();
        let mut answers = Vec::new();
        for ticket in tickets {
            let Some(waiter) = self.waiters.get(&ticket) else { continue };
            let Some(reply) = &waiter.reply else { continue };
            if (self.is_canceled)(reply) {
                probe!("a wait for a lock was given up");
                self.remove(ticket);
                continue;
            }
            let wait = waiter.wait;
            if state.locks.conflicting_lock(inode, wait.session, &wait.lock).is_some()
                || self.is_reserved(inode, wait.session, &wait.lock)
            {
                continue;
            }
            if let Some(waiter) = self.waiters.get_mut(&ticket) {
                (waiter.is_its_turn, waiter.until) = (true, now + TURN_TIMEOUT);
                answers.extend(waiter.reply.take().map(|reply| (reply, Ok(Answer::Done))));
            }
        }
        answers
    }

    /// Calls [`Self::wake`] for every file.
    pub fn wake_all(&mut self, state: &State, now: Instant) -> Vec<(R, Outcome)> {
        let files: Vec<InodeId> = self.by_file.keys().copied().collect();
        files.into_iter().flat_map(|inode| self.wake(inode, state, now)).collect()
    }

    /// Is a conflicting lock reserved for another owner?
    pub fn is_reserved(&self, inode: InodeId, session: SessionId, lock: &FileLock) -> bool {
        let waiters = self.by_file.get(&inode).filter_map(|ticket| self.waiters.get(&ticket));
        let mut turns = waiters.filter(|waiter| waiter.is_its_turn).map(|waiter| &waiter.wait);
        turns.any(|turn| turn.owner() != (session, lock.owner) && turn.lock.conflicts(lock))
    }

    /// Ends a waiter's turn after its `Lock` was applied. If the lock was refused, the waiter keeps its
    /// position for [`RETRY_TIMEOUT`].
    pub fn on_lock_applied(
        &mut self,
        inode: InodeId,
        session: SessionId,
        lock: &FileLock,
        granted: bool,
        now: Instant,
    ) {
        let of_owner: Vec<u64> = self.by_owner.get(&(session, lock.owner)).collect();
        for ticket in of_owner {
            let Some(waiter) = self.waiters.get_mut(&ticket) else { continue };
            if !waiter.is_its_turn || waiter.wait.inode != inode || waiter.wait.lock.held != lock.held {
                continue;
            }
            if granted {
                self.remove(ticket);
            } else {
                (waiter.is_its_turn, waiter.until) = (false, now + RETRY_TIMEOUT);
            }
        }
    }

    /// Replies to calls that have timed out, and removes waiters that have not retried.
    pub fn tick(&mut self, state: &State, now: Instant) -> Vec<(R, Outcome)> {
        let due = self.waiters.iter().filter(|(_, waiter)| waiter.until <= now);
        let due: Vec<u64> = due.map(|(ticket, _)| *ticket).collect();
        let mut answers = Vec::new();
        for ticket in due {
            let Some(waiter) = self.waiters.get_mut(&ticket) else { continue };
            // The end of an earlier turn in this loop may have begun this waiter's turn.
            if now < waiter.until {
                continue;
            }
            // A canceled call gets no grace period: if its client still wanted the lock, it would have retried.
            if let Some(reply) = waiter.reply.take_if(|reply| !(self.is_canceled)(reply)) {
                waiter.until = now + RETRY_TIMEOUT;
                answers.push((reply, Err(Refusal::Locked)));
                continue;
            }
            let (was_its_turn, inode) = (waiter.is_its_turn, waiter.wait.inode);
            if plant!("unused-lock-turn-never-ends", true, !was_its_turn) {
                self.remove(ticket);
            }
            if was_its_turn {
                probe!("a lock was free for a waiter that did not take it");
                answers.extend(self.wake(inode, state, now));
            }
        }
        answers
    }

    /// Removes the waiters of an ended session, and returns their pending calls.
    pub fn ended(&mut self, session: SessionId) -> Vec<R> {
        let of_session = self.by_number.range((session, 0)..=(session, u64::MAX));
        let tickets: Vec<u64> = of_session.map(|(_, ticket)| *ticket).collect();
        tickets.into_iter().filter_map(|ticket| self.remove(ticket)).collect()
    }

    /// Removes the waiters for files that have left the group, and returns their pending calls.
    pub fn remove_slots(&mut self, slots: &SlotSet) -> Vec<R> {
        let moved = self.waiters.iter().filter(|(_, waiter)| slots.contains(&waiter.wait.inode.slot()));
        let tickets: Vec<u64> = moved.map(|(ticket, _)| *ticket).collect();
        tickets.into_iter().filter_map(|ticket| self.remove(ticket)).collect()
    }

    /// Removes all waiters when leadership ends, and returns their pending calls.
    pub fn clear(&mut self) -> Vec<R> {
        let waiters = std::mem::replace(self, Self::new(self.is_canceled, self.calls_max)).waiters;
        waiters.into_values().filter_map(|waiter| waiter.reply).collect()
    }

    fn is_waiting(&self, waiter: &LockWaiter<R>) -> bool {
        !waiter.reply.as_ref().is_some_and(self.is_canceled)
    }

    /// All waits, in the order of their arrival.
    pub(crate) fn waiting(&self) -> impl Iterator<Item = WaitRequest> {
        self.waiters.values().filter(|waiter| self.is_waiting(waiter)).map(|waiter| waiter.wait)
    }

    /// This group's part of the wait-for graph.
    pub fn edges(&self, state: &State) -> Vec<WaitEdge> {
        let waits = self.waiting().filter(|wait| wait.lock.owner.kind == LockKind::Fcntl);
        let edges = waits.take(EDGES_MAX).flat_map(|WaitRequest { session, number, inode, lock }| {
            state.locks.conflicting_locks(inode, session, lock).map(move |(holder, held)| WaitEdge {
                waiter: (session, lock.owner.number),
                number,
                holder: (holder, held.owner.number),
            })
        });
        edges.take(EDGES_MAX).collect()
    }

    /// Fails a wait that closes a cycle through other groups. Returns the reply, if a call is pending.
    pub fn fail(&mut self, victim: &WaitEdge) -> Option<(R, Outcome)> {
        let ticket = *self.by_number.get(&(victim.waiter.0, victim.number))?;
        let waiter = self.waiters.get_mut(&ticket).filter(|waiter| !waiter.is_its_turn)?;
        waiter.is_deadlocked = true;
        let reply = waiter.reply.take()?;
        self.remove(ticket);
        Some((reply, Err(Refusal::Deadlock)))
    }

    /// Would this wait close a cycle in the wait-for graph? As on Linux, only fcntl locks are checked.
    /// Canceled waits do not count. They stay queued because a client whose connection broke will retry.
    fn closes_cycle(&self, wait: &WaitRequest, state: &State) -> bool {
        if wait.lock.owner.kind != LockKind::Fcntl {
            return false;
        }
        let mut seen = BTreeSet::new();
        let mut open = vec![*wait];
        while let Some(next) = open.pop() {
            for (session, held) in state.locks.conflicting_locks(next.inode, next.session, next.lock) {
                let holder = (session, held.owner);
                if holder == wait.owner() {
                    return true;
                }
                if seen.insert(holder) {
                    let waiters = self.by_owner.get(&holder).filter_map(|ticket| self.waiters.get(&ticket));
                    let waiting = waiters.filter(|waiter| {
                        plant!("cancelled-wait-closes-cycle", self.is_waiting(waiter), true)
                    });
                    open.extend(waiting.map(|waiter| waiter.wait));
                }
            }
        }
        false
    }
}

#[cfg(test)]
mod tests;
