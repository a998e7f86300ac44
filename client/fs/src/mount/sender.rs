//! The task that sends a group's queue, one batch at a time. It runs while its session holds or wants delegations there.
//!
//! While changes are queued, it waits only for the leader and for uploads. So any other task may wait for a flush. If the tenure ends
//! before the queue is empty, the same task commits the rest late.

use super::late_commit::LateCommit;
use super::sessions::MountSessions;
use crate::cache::{BatchReply, Cache, Granted, Invalidation};
use crate::write_behind::{Chores, Flight, Next, Queue, QueueError, QueueEvent};
use crate::{Answered, ClientError, Session};
use futures::channel::oneshot;
use futures::future::{BoxFuture, join_all};
use mooseng_core::delegation::LocalBatch;
use mooseng_core::env::{sleep, timeout};
use mooseng_core::event::Event;
use mooseng_core::id::{GroupId, InodeId};
use mooseng_core::namespace::{Answer, Caller, Op, Refusal, RequestFate};
use mooseng_core::probe;
use mooseng_core::time::Instant;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

/// Max time that a return waits for the kernel and for write-back. At twice that, the leader stops renewing the lease.
const CHORES_WAIT_MAX: Duration = Duration::from_secs(5);
const RETRY_PAUSE: Duration = Duration::from_millis(200);

#[derive(Clone)]
pub(super) struct Sender {
    pub(super) sessions: Arc<MountSessions>,
    pub(super) session: Session,
    pub(super) cache: Cache,
    pub(super) group: GroupId,
}

/// Why a batch has no answer.
enum Failure {
    /// It has followed its slot to another group.
    Moved,
    NotApplied(QueueError),
    /// It may be applied.
    Unknown(ClientError),
}

/// The end of a tenure that the mount has not returned.
struct Ending {
    cause: QueueError,
    /// The batch that has failed.
    batch: Option<LocalBatch>,
    /// Set if that batch may be applied: the number of its changes.
    uncertain: Option<usize>,
}

impl Failure {
    fn cause(&self) -> QueueError {
        match self {
            Self::Moved => QueueError::Revoked,
            Self::NotApplied(cause) => *cause,
            Self::Unknown(ClientError::SessionLost) => QueueError::SessionLost,
            Self::Unknown(_) => QueueError::Failed,
        }
    }
}

impl Sender {
    pub(super) async fn run(self) {
        while !self.session.is_lost() {
            let now = self.now();
            match self
                .cache
                .with_table(self.group, |table, mount| table.queue.next_step(self.group, mount.mode, now))
            {
                Next::Start(chores) => self.start(chores),
                Next::Send(flight) => {
                    if let Some(ending) = self.send(*flight).await {
                        Box::pin(self.recover(ending)).await;
                    }
                }
                Next::GiveUp(flight) => {
                    probe!("a failed upload ends a tenure");
                    let ending =
                        Ending { cause: QueueError::NotStored, batch: Some(flight.batch), uncertain: None };
                    Box::pin(self.recover(ending)).await;
                }
                Next::Wait(until, woken) => {
                    let _ = timeout(&self.sessions.env, until.since(now), woken).await;
                }
                Next::End => return,
            }
        }
        Box::pin(self.recover(Ending { cause: QueueError::SessionLost, batch: None, uncertain: None })).await;
        self.cache.with_queue(self.group, Queue::end);
    }

    fn now(&self) -> Instant {
        self.sessions.env.clock().now()
    }

    async fn send(&self, flight: Flight) -> Option<Ending> {
        let ticket = self.cache.with_table(self.group, |table, _| table.begin_query());
        let result = self.execute(flight.batch.clone()).await;
        let committed = self.cache.with_table(self.group, |table, _| {
            let before = table.queue.answered;
            match &result {
                Ok(reply) => table.on_batch_reply(ticket, &flight, reply, self.now()),
                Err(_) => table.queue.end_requests(&flight.batch, self.now()),
            }
            table.cancel_query(ticket);
            (table.queue.answered > before).then_some(table.queue.answered)
        });
        if let Some(through) = committed {
            self.cache.notify(&QueueEvent::Committed { group: self.group, through });
        }
        let is_stranded = self.cache.with_queue(self.group, |queue| queue.is_stranded());
        let cause = match &result {
            Ok(reply) => match reply.answer.refusal {
                Some(refusal) if refusal.asks_to_store_again() => Some(QueueError::NotStored),
                Some(refusal) => Some(QueueError::Refused(refusal)),
                None => is_stranded.then_some(QueueError::Failed),
            },
            Err(_) if flight.batch.tenure == 0 => None,
            Err(Failure::Moved) if !flight.has_fixed_slot => None,
            Err(failure) => Some(failure.cause()),
        };
        let uncertain = matches!(result, Err(Failure::Unknown(_))).then_some(flight.batch.changes.len());
        Some(Ending { cause: cause?, batch: Some(flight.batch), uncertain })
    }

    /// Retries until the batch has an outcome. It is never repeated in another session.
    async fn execute(&self, batch: LocalBatch) -> Result<BatchReply, Failure> {
        let has_changes = !batch.changes.is_empty();
        let op = Op::Batch(Box::new(batch));
        let mut change = loop {
            match self.session.begin(&op).await {
                Ok(change) => break change.without_limit(),
                Err(ClientError::NotReached { .. }) => {}
                Err(error) => return Err(Failure::Unknown(error)),
            }
        };
        let result = change.execute_as(&Caller::ROOT, &op).await;
        let granted: Granted = std::mem::take(&mut change.batch_leases);
        let fate = match (result, change.unanswered()) {
            (Ok(answered), _) if answered.group != self.group => return Err(Failure::Moved),
            (Ok(Answered { outcome, index, .. }), _) => RequestFate::Applied { outcome, index },
            (Err(ClientError::SessionLost), Some(request)) if has_changes && !self.is_closed() => {
                let found = self.sessions.retry(|session| async move { session.find_answer(request).await });
                found.await.unwrap_or(RequestFate::Unknown)
            }
            (Err(ClientError::SessionLost), None) => RequestFate::NeverApplied,
            (Err(error), _) => return Err(Failure::Unknown(error)),
        };
        match fate {
            RequestFate::Applied { outcome, index } => match outcome {
                Ok(Answer::Batch(answer)) => Ok(BatchReply { answer, index, granted }),
                Ok(_) => Err(Failure::Unknown(ClientError::Refused {
                    what: "malformed reply to a batch".to_owned(),
                })),
                Err(Refusal::Stale) => Err(Failure::NotApplied(QueueError::Revoked)),
                Err(refusal) => Err(Failure::NotApplied(QueueError::Refused(refusal))),
            },
            RequestFate::NeverApplied => Err(Failure::NotApplied(QueueError::SessionLost)),
            RequestFate::Unknown => Err(Failure::Unknown(ClientError::SessionLost)),
        }
    }

    fn is_closed(&self) -> bool {
        self.cache.with_mount_state(|state| state.is_closed)
    }

    /// Drops all that relies on the tenure, and commits the queue late.
    async fn recover(&self, Ending { cause, batch, uncertain }: Ending) {
        let group = self.group;
        let (changes, invalidated) = self.cache.end_tenure(group);
        let count = changes.len();
        if count > 0 {
            self.sessions
                .env
                .note(Event::Note(format!("committing {count} queued changes in {group} late: {cause}")));
            self.cache.notify(&QueueEvent::Late { group, count, cause });
        }
        let mut late = LateCommit::new(&self.sessions, &self.cache, group);
        let commit = async {
            self.return_all(invalidated, batch).await;
            if uncertain.is_some() {
                // The batch may have arrived meanwhile, and it recalls none of its own session's leases.
                drop(self.spawn(self.cache.end_tenure(group).1));
            }
            late.commit_all(&changes, uncertain.unwrap_or(0)).await;
        };
        {
            let mut commit = pin!(commit);
            if timeout(&self.sessions.env, Queue::LATE_WAIT_MAX, &mut commit).await.is_err() {
                self.cache.with_queue(group, Queue::allow_overtaking);
                commit.await;
            }
        }
        late.finish().await;
    }

    /// Returns all delegations after a failed batch. If this fails too, the leader revokes them when it needs one.
    async fn return_all(&self, invalidated: BoxFuture<'static, ()>, failed: Option<LocalBatch>) {
        if self.is_closed() {
            return;
        }
        let mut tasks = vec![self.spawn(invalidated)];
        let now = self.now();
        for file in self.cache.with_queue(self.group, |queue| queue.take_chores(now)).unregistered {
            let registered = self.spawn(self.clone().register(file));
            if !self.sessions.is_late(file) {
                tasks.push(registered);
            }
        }
        let _ = timeout(&self.sessions.env, CHORES_WAIT_MAX, join_all(tasks)).await;
        let Some(failed) = failed else { return };
        let batch = LocalBatch {
            tenure: 0,
            used: Vec::new(),
            changes: Vec::new(),
            returned: Vec::new(),
            wanted: Vec::new(),
            spares: 0,
            spares_for: None,
            ..failed
        };
        if !self.session.is_lost() {
            let _ = self.execute(batch).await;
        }
    }

    fn start(&self, chores: Chores) {
        for (directory, inodes) in chores.stale {
            drop(self.spawn(self.clone().invalidate(directory, inodes)));
        }
        for file in chores.unregistered {
            drop(self.spawn(self.clone().register(file)));
        }
    }

    /// Returns a receiver for the end of the task.
    fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) -> oneshot::Receiver<()> {
        let (sender, ended) = oneshot::channel();
        self.sessions.env.spawn("write-behind catches up", async move {
            task.await;
            let _ = sender.send(());
        });
        ended
    }

    async fn invalidate(self, directory: InodeId, inodes: Vec<InodeId>) {
        let invalidated = self.cache.invalidate_listeners(Invalidation::Inodes(inodes));
        let _ = timeout(&self.sessions.env, CHORES_WAIT_MAX, invalidated).await;
        self.cache.with_queue(self.group, |queue| queue.end_invalidation(directory));
    }

    async fn register(self, file: InodeId) {
        let is_due = || {
            let is_open = self.sessions.holds().is_open(file);
            is_open
                && !self.is_closed()
                && self.cache.with_queue(self.group, |queue| queue.is_unregistered(file))
        };
        while is_due() && self.sessions.register(file).await.is_err() {
            sleep(&self.sessions.env, RETRY_PAUSE).await;
        }
        self.sessions.for_each_queue(|queue| {
            // A program may have closed the file, and opened it locally again.
            if !queue.is_open_locally(file) {
                queue.remove_unregistered(file);
            }
        });
    }
}
