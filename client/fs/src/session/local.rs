//! A session's part in write-behind: it queues local changes, and orders its queries after them.

use super::caching::CacheMode;
use super::{Answered, Hold, Session, SessionShared};
use crate::cache::{Accepted, Granted, LocalCall};
use crate::error::ClientError;
use crate::write_behind::{Obstacle, Opens, Queue, QueueEvent};
use futures::channel::oneshot;
use mooseng_core::delegation::LocalAction;
use mooseng_core::env::timeout_if_idle;
use mooseng_core::export::Operation;
use mooseng_core::id::{GroupId, InodeId};
use mooseng_core::namespace::{Access, Answer, Attr, AttrChange, Caller, Op, Outcome, Query};
use mooseng_core::plant;

impl Session {
    /// Answers a change without a request.
    pub(crate) fn change_locally(
        &self,
        group: GroupId,
        caller: &Caller,
        action: &LocalAction,
        opens: Opens,
    ) -> Result<(Answer, Option<Hold>), Obstacle> {
        let shared = &self.shared;
        let cache = self.cache().ok_or(Obstacle::Synchronous)?;
        let is_owned = shared.slots.owned_by(group);
        let call = shared.local_call(caller, action, opens, &is_owned);
        // Under this lock, no other open of the new file can come first.
        let mut holds = shared.holds();
        if opens != Opens::No && (shared.denies_writes() || holds.is_full()) {
            return Err(Obstacle::Synchronous);
        }
        let Accepted { number, change, prediction, outdated } = cache
            .with_table(group, |table, mount| table.change_locally(&call, mount, shared.env.clock().now()))?;
        let hold = match change.action {
            LocalAction::Op { created: Some(file), .. } if opens != Opens::No => {
                holds.open_locally(file);
                Some(Hold::new(shared, file))
            }
            _ => None,
        };
        drop(holds);
        if let Some(inode) = outdated {
            cache.invalidate_kernel_attr(inode);
        }
        let answer = prediction.answer.clone();
        cache.notify(&QueueEvent::Queued {
            session: shared.id,
            group,
            number,
            change: Box::new(change),
            prediction: Box::new(prediction),
        });
        Ok((answer, hold))
    }

    /// Opens a small file in a delegated directory for writing, without a request. It may then be truncated locally.
    pub(crate) fn open_locally(
        &self,
        caller: &Caller,
        inode: InodeId,
        access: Access,
    ) -> Option<(Attr, Hold)> {
        let shared = &self.shared;
        let cache = self.cache()?;
        let group = shared.slots.owner_of(inode);
        let is_owned = shared.slots.owned_by(group);
        let caller = shared.squashed(caller);
        let change = AttrChange { size: Some(0), ..AttrChange::default() };
        let truncation = LocalAction::Op { op: Op::SetAttr { inode, change }, created: None };
        let call = shared.local_call(&caller, &truncation, Opens::Any, &is_owned);
        let mut holds = shared.holds();
        if shared.denies_writes() || !holds.may_open_locally(inode) {
            return None;
        }
        let is_open = holds.is_open(inode);
        let now = shared.env.clock().now();
        let attr =
            cache.with_table(group, |table, mount| table.open_locally(&call, access, is_open, mount, now))?;
        holds.open_locally(inode);
        Some((attr, Hold::new(shared, inode)))
    }

    /// Asks the leader without a flush, for the task that commits a queue.
    pub(crate) async fn query_committed(
        &self,
        caller: &Caller,
        query: &Query,
    ) -> Result<Outcome, ClientError> {
        let outcome = self.shared.send_query(caller, query, CacheMode::Nothing).await?.0.outcome;
        let Ok(Answer::Elsewhere { inode, .. }) = outcome else { return Ok(outcome) };
        Ok(self.shared.send_query(caller, &Query::GetAttr { inode }, CacheMode::Nothing).await?.0.outcome)
    }
}

impl SessionShared {
    fn local_call<'a>(
        &'a self,
        caller: &'a Caller,
        action: &'a LocalAction,
        opens: Opens,
        is_owned: &'a dyn Fn(InodeId) -> bool,
    ) -> LocalCall<'a> {
        LocalCall {
            session: self.id,
            rule: self.export.as_ref().map(|export| &export.rule),
            caller,
            action,
            time: self.env.clock().wall(),
            opens,
            is_confined: self.export.as_ref().is_some_and(|export| !export.shows_everything()),
            is_owned,
        }
    }

    /// Would the leader refuse to register a file as open for writing?
    fn denies_writes(&self) -> bool {
        self.export.as_ref().is_some_and(|export| export.rule.denied.contains(Operation::Write))
    }

    /// Asks the leader. The answer reflects all local changes that have returned, unless they are lost.
    pub(super) async fn query(
        &self,
        caller: &Caller,
        query: &Query,
        cache_mode: CacheMode<'_>,
    ) -> Result<(Answered, Granted), ClientError> {
        self.flush_before(query).await?;
        let cache = self.cache_owner.as_ref().map(|owner| owner.cache());
        let mut positions = cache.map(|cache| cache.queue_positions()).unwrap_or_default();
        let known = self.with_queue(query.inode(), |queue| queue.answered);
        positions.entry(self.slots.owner_of(query.inode())).or_insert(known);
        let reply = self.send_query(caller, query, cache_mode).await?;
        // Only the answer shows which inode a lookup describes.
        if let (Query::Lookup { .. }, Ok(Answer::Attr(found))) = (query, &reply.0.outcome)
            && let Some(cache) = cache
            && positions.iter().any(|(group, known)| {
                cache.with_queue(*group, |queue| queue.dirty.has_changed(found.inode, *known))
            })
        {
            self.flush_before(&Query::GetAttr { inode: found.inode }).await?;
            return Box::pin(self.send_query(caller, query, cache_mode)).await;
        }
        Ok(reply)
    }

    pub(super) async fn flush_before(&self, query: &Query) -> Result<(), ClientError> {
        let Some(owner) = &self.cache_owner else { return Ok(()) };
        let flush_of = |queue: &mut Queue| if queue.precedes(query) { queue.flush() } else { None };
        if matches!(query, Query::Usage { .. } | Query::Space { .. }) {
            return self.wait_for_flush(self.with_queue(query.inode(), flush_of)).await;
        }
        // After a revocation, the inode's slot may have left the group of its queue.
        let mut flushes = Vec::new();
        owner.cache().for_each_queue(|queue| flushes.extend(flush_of(queue)));
        for flush in flushes {
            self.wait_for_flush(Some(flush)).await?;
        }
        Ok(())
    }

    /// A loss is no error here: the leader then has the truth.
    async fn wait_for_flush(&self, flush: Option<oneshot::Receiver<()>>) -> Result<(), ClientError> {
        let Some(flush) = plant!("miss-skips-flush", flush, None) else { return Ok(()) };
        let mut stored_at = Some(self.env.clock().now());
        let has_progressed = || {
            let latest = self.cache_owner.as_ref().and_then(|owner| owner.cache().stored_at());
            std::mem::replace(&mut stored_at, latest) < latest
        };
        timeout_if_idle(&self.env, self.config.operation_timeout, has_progressed, flush)
            .await
            .map(drop)
            .map_err(|_| ClientError::queue_stalled())
    }

    fn with_queue<R: Default>(&self, inode: InodeId, work: impl FnOnce(&mut Queue) -> R) -> R {
        self.cache_owner.as_ref().map(|owner| owner.cache().with_queue_of(inode, work)).unwrap_or_default()
    }

    /// Does the mount hold or want delegations in the group? It then has to poll for their recalls.
    pub(super) fn has_sender(&self, group: GroupId) -> bool {
        self.cache_owner
            .as_ref()
            .is_some_and(|owner| owner.cache().with_queue(group, |queue| queue.session.is_some()))
    }
}
