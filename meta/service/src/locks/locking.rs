//! Connects calls that wait for file locks to the leader's wait queues.

use super::deadlock::WaitEdge;
use super::waits::WaitRequest;
use crate::FileStateMachine;
use crate::leases::Grant;
use crate::request::ReadReply;
use mooseng_core::namespace::{Op, Outcome};
use mooseng_meta_raft::handle::Responder;
use mooseng_meta_state::command::{CommandKind, Effect, Reply};

impl FileStateMachine {
    pub(crate) fn wait_for_lock(&mut self, wait: WaitRequest, reply: Responder<ReadReply>) {
        let now = self.group.now();
        let answers = self.lock_waits.wait(wait, reply, &self.group.state, now);
        self.answer_lock_waits(answers);
    }

    /// Wakes the waiters for locks that an applied command may have released.
    pub(crate) fn wake_lock_waiters(&mut self, kind: &CommandKind, reply: &Reply, effects: &[Effect]) {
        if self.lock_waits.is_empty() || matches!(reply, Reply::Forwarded) {
            return;
        }
        let now = self.group.now();
        let answers = match kind {
            CommandKind::Mutate { session, op: Op::Lock { inode, lock }, .. } => {
                let granted = matches!(reply, Reply::Outcome { outcome: Ok(_), .. });
                self.lock_waits.on_lock_applied(*inode, *session, lock, granted, now);
                // Parked changes may have waited for this waiter's turn to end.
                self.leasing.table.request_retry();
                self.lock_waits.wake(*inode, &self.group.state, now)
            }
            CommandKind::Mutate { op: Op::Unlock { inode, .. }, .. } => {
                self.lock_waits.wake(*inode, &self.group.state, now)
            }
            CommandKind::Collect { .. } | CommandKind::Volume(_) => {
                self.lock_waits.wake_all(&self.group.state, now)
            }
            _ if effects.iter().any(|effect| matches!(effect, Effect::SessionEnded(_))) => {
                self.lock_waits.wake_all(&self.group.state, now)
            }
            _ => return,
        };
        self.answer_lock_waits(answers);
    }

    pub(crate) fn break_deadlocks(&mut self, victims: &[WaitEdge]) {
        let answers = victims.iter().filter_map(|victim| self.lock_waits.fail(victim)).collect();
        self.answer_lock_waits(answers);
    }

    pub(crate) fn tick_lock_waits(&mut self) {
        let now = self.group.now();
        let answers = self.lock_waits.tick(&self.group.state, now);
        self.answer_lock_waits(answers);
    }

    fn answer_lock_waits(&self, answers: Vec<(Responder<ReadReply>, Outcome)>) {
        let applied = self.group.replica().applied();
        for (reply, outcome) in answers {
            let _ = reply.send(Ok(ReadReply::Outcome(outcome, applied, Grant::default())));
        }
    }
}
