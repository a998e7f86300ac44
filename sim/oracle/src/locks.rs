//! G13: two owners never hold conflicting file locks, locks are released when their session ends, and a free
//! lock is granted to a waiter.
//!
//! Replays the locks, unlocks and session ends of the committed log on the model in `sim/model/src/locks.rs`.

use super::slots::SlotsMoved;
use crate::{Fact, FinalState, Observation, Oracle, Promise, Violation, seconds};
use mooseng_core::event::Event;
use mooseng_core::id::{InodeId, SessionId};
use mooseng_core::namespace::{FileLock, Op, Outcome, Refusal};
use mooseng_core::time::Instant;
use mooseng_sim_model::locks::LockModel;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// A session's wait for a lock.
#[derive(Clone, Debug)]
struct Wait {
    session: SessionId,
    inode: InodeId,
    lock: FileLock,
    from: Instant,
    to: Option<Instant>,
    /// Since when no owner has held a conflicting lock.
    free_since: Option<Instant>,
}

#[derive(Default)]
pub struct FileLocks {
    /// How long a session may wait for a free lock after healing.
    free_max: Duration,
    healed: Option<Instant>,
    /// When each index of the log was first applied.
    applied: BTreeMap<u64, Instant>,
    ended: BTreeMap<u64, BTreeSet<SessionId>>,
    waits: BTreeMap<u64, Wait>,
    /// By log index. The oracle `slots` checks that the locks which arrive are those which left.
    moves: BTreeMap<u64, SlotsMoved>,
}

impl FileLocks {
    pub fn new(free_max: Duration) -> Self {
        Self { free_max, ..Self::default() }
    }

    /// Returns a message if, by `until`, the session has waited too long for a free lock.
    fn overdue(&self, wait: &Wait, until: Instant) -> Option<String> {
        let (since, healed) = (wait.free_since?, self.healed?);
        let (from, until) = (since.max(healed).max(wait.from), until.min(wait.to.unwrap_or(until)));
        let (waited, Wait { session, inode, .. }) = (until.since(from), wait);
        let too_long = until > from && waited > self.free_max;
        too_long.then(|| format!("{session} waited {} for a free lock of {inode:?}", seconds(waited)))
    }

    /// Updates `free_since` of each wait after the locks changed. Returns a message if a wait was overdue.
    fn update_waits(&self, waits: &mut [Wait], locks: &LockModel, now: Instant) -> Option<String> {
        for wait in waits {
            let is_free = locks.conflicting_holder(wait.inode, wait.session, &wait.lock).is_none();
            match (is_free, wait.free_since) {
                (true, None) => wait.free_since = Some(now),
                (false, Some(_)) => {
                    if let Some(what) = self.overdue(wait, now) {
                        return Some(what);
                    }
                    wait.free_since = None;
                }
                _ => {}
            }
        }
        None
    }
}

/// Takes the locks of arriving slots, or drops the locks and waits of departing ones.
fn follow_move(locks: &mut LockModel, waits: &mut [Wait], moved: &SlotsMoved, now: Instant) {
    if moved.group == moved.target {
        return moved
            .contents
            .locks
            .iter()
            .for_each(|(inode, session, lock)| locks.lock(*inode, *session, lock));
    }
    locks.forget(|inode| moved.slots.contains(&inode.slot()));
    for wait in waits.iter_mut().filter(|wait| wait.from <= now && moved.slots.contains(&wait.inode.slot())) {
        wait.to = Some(wait.to.map_or(now, |to| to.min(now)));
    }
}

/// Applies a change to the model. Fails if a lock was wrongly granted or refused.
fn apply(
    locks: &mut LockModel,
    session: SessionId,
    op: &Op,
    outcome: Option<&Outcome>,
) -> Result<(), String> {
    match op {
        Op::Lock { inode, lock } => {
            let holder = locks.conflicting_holder(*inode, session, lock);
            match (outcome, holder) {
                (Some(Ok(_)), Some(holder)) => return Err(format!("{holder} holds a conflicting lock")),
                (Some(Err(Refusal::Locked)), None) => {
                    return Err("no owner holds a conflicting lock".to_owned());
                }
                // If the outcome is unknown, assume the correct one.
                (Some(Ok(_)) | None, None) => locks.lock(*inode, session, lock),
                (Some(Err(_)), _) | (None, Some(_)) => {}
            }
        }
        Op::Unlock { inode, owner, range } if outcome.is_none_or(Result::is_ok) => {
            locks.unlock(*inode, session, *owner, *range);
        }
        _ => {}
    }
    Ok(())
}

impl Oracle for FileLocks {
    fn identity(&self) -> (&'static str, Promise) {
        ("locks", Promise(13))
    }

    fn observe(&mut self, seen: &Observation<'_>) -> Result<(), Violation> {
        match seen.fact {
            Fact::Healed => self.healed = Some(seen.at),
            Fact::Event { event: Event::Applied { index, .. }, .. } => {
                self.applied.entry(*index).or_insert(seen.at);
            }
            Fact::Event { event: Event::SessionEnded { index, session, .. }, .. } => {
                self.ended.entry(*index).or_default().insert(*session);
            }
            Fact::LockWaitBegan { number, session, inode, lock } => {
                let wait = Wait { session, inode, lock, from: seen.at, to: None, free_since: None };
                self.waits.insert(number, wait);
            }
            Fact::SlotsMoved(moved) => _ = self.moves.insert(moved.index, moved.clone()),
            Fact::LockWaitEnded { number } => {
                if let Some(wait) = self.waits.get_mut(&number) {
                    wait.to = Some(seen.at);
                }
            }
            _ => {}
        }
        Ok(())
    }

    fn finish(&mut self, end: &FinalState<'_>) -> Result<(), Violation> {
        if end.log.hole().is_some() {
            return Ok(()); // The order is unknown, which `linearizable` reports.
        }
        let mut locks = LockModel::default();
        let mut waits: Vec<Wait> = self.waits.values().cloned().collect();
        // A wait that ends before the healing cannot be overdue.
        waits.retain(|wait| wait.to.is_none() || wait.to > self.healed);
        let mut now = Instant::ZERO;
        let overdue = |oracle: &Self, what| Err(oracle.violation(end.at, what));
        if let Some(what) = self.update_waits(&mut waits, &locks, now) {
            return overdue(self, what);
        }
        for (index, entry) in end.log.iter() {
            now = self.applied.get(&index).copied().unwrap_or(now);
            let ended = self.ended.get(&index).into_iter().flatten();
            let ended = ended.map(|session| locks.end(*session)).count() > 0;
            let moved =
                self.moves.get(&index).inspect(|moved| follow_move(&mut locks, &mut waits, moved, now));
            let operation = entry.request.and_then(|request| end.history.of_request(request));
            let change = operation.and_then(|one| Some((one, one.change()?, one.request?.session)));
            let change = change.filter(|(_, op, _)| matches!(op, Op::Lock { .. } | Op::Unlock { .. }));
            if let Some((operation, op, session)) = change {
                let reply = operation.outcome().or(entry.outcome.as_ref());
                if let Err(why) = apply(&mut locks, session, op, reply) {
                    let answer = reply.map_or("nothing".to_owned(), |reply| format!("{reply:?}"));
                    let what = format!("{operation} got {answer}, but {why}");
                    return Err(self.violation(end.at, what).of_operation(operation.number));
                }
            }
            if (ended || moved.is_some() || change.is_some())
                && let Some(what) = self.update_waits(&mut waits, &locks, now)
            {
                return overdue(self, what);
            }
        }
        match waits.iter().find_map(|wait| self.overdue(wait, end.at)) {
            Some(what) => overdue(self, what),
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::testing::{GROUP, Script, feed, verdict};
    use super::*;
    use mooseng_core::id::ReplicaId;
    use mooseng_core::namespace::{Answer, HeldRange, LockKind, LockOwner, LockRange};
    use mooseng_sim_model::testing::{attr_reply, file};
    use mooseng_sim_plan::NodeName;

    const MAX: Duration = Duration::from_secs(5);

    fn lock() -> FileLock {
        let held = HeldRange { range: LockRange::ALL, exclusive: true, pid: 0 };
        FileLock { owner: LockOwner { kind: LockKind::Flock, number: 1 }, held }
    }

    /// Records a lock request with this outcome and returns its log index.
    fn request_lock(script: &mut Script, client: usize, outcome: Outcome) -> u64 {
        script.change(client, Op::Lock { inode: file(2), lock: lock() }, outcome);
        script.log.last()
    }

    #[test]
    fn conflicting_lock_holders_are_found() {
        let mut script = Script::new();
        request_lock(&mut script, 0, attr_reply(file(2), 1, 1));
        request_lock(&mut script, 1, Err(Refusal::Locked));
        assert_eq!(verdict(FileLocks::new(MAX), &script, &[]), None);
        request_lock(&mut script, 1, attr_reply(file(2), 1, 1));
        let violation = verdict(FileLocks::new(MAX), &script, &[]).unwrap();
        assert_eq!((violation.oracle, violation.promise), ("locks", Promise(13)));
        assert!(violation.what.contains("holds a conflicting lock"), "{violation}");
    }

    #[test]
    fn a_lock_that_outlives_its_session_is_found() {
        let mut script = Script::new();
        let index = request_lock(&mut script, 0, attr_reply(file(2), 1, 1));
        request_lock(&mut script, 1, Err(Refusal::Locked));
        let mut oracle = FileLocks::new(MAX);
        let (session, replica) = (SessionId(1), ReplicaId(1));
        let event = Event::SessionEnded { group: GROUP, replica, index: index + 1, session };
        let fact = Fact::Event { node: NodeName::Server(1), event: &event };
        assert_eq!(feed(&mut oracle, &script, fact), Ok(()));
        let violation = verdict(oracle, &script, &[]).unwrap();
        assert!(violation.what.contains("no owner holds"), "{violation}");
    }

    #[test]
    fn a_long_wait_for_a_free_lock_is_found() {
        let mut script = Script::new();
        let mut oracle = FileLocks::new(MAX);
        assert_eq!(feed(&mut oracle, &script, Fact::Healed), Ok(()));
        let wait = Fact::LockWaitBegan { number: 1, session: SessionId(1), inode: file(2), lock: lock() };
        assert_eq!(feed(&mut oracle, &script, wait), Ok(()));
        script.wait(MAX * 2);
        let number = script.call_mkdir(0, "a");
        let index = script.commit(number);
        script.answer(number, Ok(Answer::Done), index);
        let violation = verdict(oracle, &script, &[]).unwrap();
        assert!(violation.what.contains("for a free lock"), "{violation}");
    }
}
