//! Commits a queue whose tenure has ended, one ordinary change at a time. [`Replay`] decides what to send.
//!
//! The mount's other calls may wait for the queue. So this uses none of their paths, which would flush it first.

use super::lost_and_found::{self, Directories};
use super::sessions::MountSessions;
use crate::cache::Cache;
use crate::data::DataError;
use crate::write_behind::{LateChange, QueueError, QueueEvent, Replay, SavedFile};
use crate::{ClientError, Session};
use mooseng_core::delegation::{LateTerms, LocalAction, LocalAppend};
use mooseng_core::env::sleep;
use mooseng_core::event::Event;
use mooseng_core::extent::FileExtent;
use mooseng_core::id::{GroupId, InodeId};
use mooseng_core::namespace::{Answer, Attr, Caller, CommitTerms, Op, Outcome, Query, Refusal, RequestFate};
use mooseng_core::plant;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

/// The pause after a lack of space or an outage.
const RETRY_PAUSE: Duration = Duration::from_millis(500);

pub(super) struct LateCommit<'a> {
    sessions: &'a Arc<MountSessions>,
    cache: &'a Cache,
    group: GroupId,
    replay: Replay,
    lost_and_found: Directories,
}

impl<'a> LateCommit<'a> {
    pub(super) fn new(sessions: &'a Arc<MountSessions>, cache: &'a Cache, group: GroupId) -> Self {
        Self { sessions, cache, group, replay: Replay::default(), lost_and_found: Directories::default() }
    }

    /// The first `uncertain` changes were in a batch whose outcome no server remembers.
    pub(super) async fn commit_all(&mut self, changes: &[LateChange], uncertain: usize) {
        let mut applied = uncertain.min(changes.len());
        while applied > 0 && !matches!(self.find_effect(&changes[applied - 1]).await, Ok(Some(_))) {
            applied -= 1;
        }
        for late in &changes[applied..] {
            if self.commit(late).await.is_err() {
                let is_closed = self.sessions.with_state(|state| state.is_closed);
                self.replay.on_lost(late, if is_closed { QueueError::Unmounted } else { QueueError::Failed });
            }
        }
    }

    async fn commit(&mut self, late: &LateChange) -> Result<(), ClientError> {
        if let LocalAction::Append(append) = &late.change.action
            && !append.is_inline()
        {
            // They may be incomplete, or belong to a lost session. The bytes are stored again.
            let slices = append.slices.iter().map(|info| info.slice).collect();
            self.sessions.change_late(&Caller::ROOT, &Op::AbandonSlices { slices }, late.terms).await?;
        }
        let Some(mut request) = self.replay.request(late) else { return Ok(()) };
        let outcome = loop {
            let outcome = self.send(&request).await?;
            if request.has_lost_lock(&outcome) && plant!("lost-lock-file-fences-nothing", true, false) {
                self.fence(late);
            }
            match request.next_terms(&outcome) {
                Some(terms) => request.terms = terms,
                None => break outcome,
            }
        };
        let Some(refusal) = self.replay.on_outcome(late, &outcome) else { return Ok(()) };
        for top in lost_and_found::tops(self.sessions, &late.directories) {
            if self.save(late, &request, top).await?.is_some() {
                return Ok(());
            }
        }
        self.replay.on_lost(late, QueueError::Refused(refusal));
        Ok(())
    }

    fn fence(&self, late: &LateChange) {
        let volume = late.new_name().and_then(|(parent, _)| parent.volume());
        let count = self.sessions.holds().fence_writers(volume);
        self.sessions.env.note(Event::Note(format!(
            "another client has taken a name that was created exclusively here; writes to {count} open files fail \
             until they are closed"
        )));
    }

    /// Puts the file of a refused request into the lost+found of `top`. `None` if that is refused, too.
    async fn save(
        &mut self,
        late: &LateChange,
        request: &LateChange,
        top: InodeId,
    ) -> Result<Option<()>, ClientError> {
        let user = late.user();
        let Some((directory, path)) = self.lost_and_found.of(self.sessions, top, &user).await? else {
            return Ok(None);
        };
        let diverted = request.diverted(directory, self.sessions.on_behalf_of(&user));
        let Some(diverted) = diverted else { return Ok(None) };
        let Ok(answer) = self.send(&diverted).await? else { return Ok(None) };
        if let (Some(_), Answer::Attr(copy)) = (late.appended, &answer)
            && self.send(&request.appending_to(copy.inode)).await?.is_err()
        {
            return Ok(None);
        }
        let Some((file, place)) = late.subject().zip(diverted.new_name()) else { return Ok(None) };
        self.replay.on_saved(
            late,
            &answer,
            SavedFile { file, name: late.new_name(), place, directory: path },
        );
        Ok(Some(()))
    }

    /// Repeats a change until it has an outcome.
    async fn send(&mut self, request: &LateChange) -> Result<Outcome, ClientError> {
        let outcome = loop {
            let outcome = match (&request.change.action, request.appended) {
                (LocalAction::Op { op, .. }, _) => {
                    self.sessions.change_late(&request.change.caller, op, request.terms).await?
                }
                (LocalAction::Append(append), Some(file)) => self.append(append, file, request.terms).await?,
                (LocalAction::Append(_), None) => Some(Err(Refusal::Invalid)),
            };
            if let Some(outcome) = outcome {
                break outcome;
            }
            if let Some(attr) = self.find_effect(request).await? {
                break Ok(Answer::Attr(attr));
            }
        };
        if let Ok(answer) = &outcome {
            self.replay.count_versions(request, answer);
        }
        Ok(outcome)
    }

    /// Commits the bytes, unless the file has others there. `None` if the outcome is unknown.
    async fn append(
        &self,
        append: &LocalAppend,
        file: Attr,
        late: LateTerms,
    ) -> Result<Option<Outcome>, ClientError> {
        let LocalAppend { inode, offset, ref bytes, mtime, clear_set_id, .. } = *append;
        let send = async |op| self.sessions.change_late(&Caller::ROOT, &op, late).await;
        let length = bytes.len() as u32;
        let mut is_inline = append.is_inline();
        let mut class = file.class;
        loop {
            let slice = match send(Op::GrantSlices { inode, count: 1 }).await? {
                Some(Ok(Answer::Slices { first, .. })) => first,
                Some(Err(Refusal::TooManyPending)) | None => {
                    sleep(&self.sessions.env, RETRY_PAUSE).await;
                    continue;
                }
                refused => return Ok(refused),
            };
            let files = self.sessions.open_files().ok_or_else(ClientError::queue_lost)?;
            let store = files.store();
            let stored = if is_inline {
                store.inline_slice(slice, class, bytes.clone()).await
            } else {
                files.watch_write_back(inode, pin!(store.write_slice(slice, class, bytes.clone()))).await
            };
            let extents = FileExtent { offset, length, slice, slice_offset: 0 }.moved(offset).collect();
            let terms = CommitTerms { clear_set_id, keeps_data: true, ..CommitTerms::default() };
            let result = match stored {
                Ok(stored) => send(Op::Commit { inode, slices: vec![stored], extents, mtime, terms }).await,
                Err(DataError::Refused { refusal, .. }) => Ok(Some(Err(refusal))),
                Err(_) => Err(ClientError::StoreFirst),
            };
            if !matches!(result, Ok(Some(Ok(_)))) {
                send(Op::AbandonSlices { slices: vec![slice] }).await?;
            }
            match result {
                Err(ClientError::StoreFirst) | Ok(Some(Err(Refusal::Invalid))) if is_inline => {
                    is_inline = false
                }
                Err(ClientError::StoreFirst) => sleep(&self.sessions.env, RETRY_PAUSE).await,
                Ok(Some(Err(refusal))) if refusal.asks_to_store_again() => {
                    sleep(&self.sessions.env, RETRY_PAUSE).await;
                    class = files.refresh_class(inode).await.unwrap_or(class);
                }
                result => return result,
            }
        }
    }

    /// The change's file, if that shows it as applied. Without such evidence the change is repeated, which replaces no
    /// other file and no data.
    async fn find_effect(&self, late: &LateChange) -> Result<Option<Attr>, ClientError> {
        let query = match (late.new_name(), &late.change.action) {
            (Some((parent, name)), _) => Query::Lookup { parent, name },
            (None, LocalAction::Append(append)) => Query::GetAttr { inode: append.inode },
            (None, LocalAction::Op { op, .. }) => match op.written_file() {
                Some(inode) => Query::GetAttr { inode },
                None => return Ok(None),
            },
        };
        let caller = self.sessions.on_behalf_of(&late.user());
        let Ok(Answer::Attr(found)) = self.sessions.query_late(&caller, &query).await? else {
            return Ok(None);
        };
        // The contents before a truncation may have had the same size and time.
        let is_newer =
            late.versions.iter().all(|(inode, before)| *inode != found.inode || found.version > *before);
        let is_applied = match &late.change.action {
            LocalAction::Op { op, .. } if op.written_file().is_some() => {
                found.size == 0 && found.mtime == late.change.time
            }
            LocalAction::Op { .. } => late.subject() == Some(found.inode),
            LocalAction::Append(append) => {
                found.size >= append.offset + append.bytes.len() as u64
                    && is_newer
                    && (found.mtime == append.mtime
                        || late.appended.is_some_and(|last| last.mtime == found.mtime))
            }
        };
        Ok(is_applied.then_some(found))
    }

    /// Reports the loss, fails the handles of files that are not as predicted, and only then ends the flushes.
    pub(super) async fn finish(self) {
        let Self { sessions, cache, group, replay, .. } = self;
        let mut outdated = Vec::new();
        for (inode, version) in cache.with_queue(group, |queue| queue.predicted_versions()) {
            // Other contents may have got the versions that were predicted.
            sessions.pages().invalidate(inode);
            if sessions.open_files().is_some_and(|files| !files.forget_closed(inode)) {
                let found = sessions.query_late(&Caller::ROOT, &Query::GetAttr { inode }).await;
                if !matches!(found, Ok(Ok(Answer::Attr(attr))) if attr.version == version) {
                    outdated.push(inode);
                }
            }
        }
        let mut loss = replay.finish();
        loss.inodes.extend(outdated);
        if !loss.inodes.is_empty() {
            cache.with_mount_state(|state| state.record(&loss));
            if let Some(files) = sessions.open_files() {
                files.undo(loss.inodes.iter().copied(), &ClientError::queue_lost().into());
            }
        }
        if !loss.is_empty() {
            let (lost, saved) = (loss.changes.len(), loss.saved.len());
            let line =
                format!("of the late changes in {group}, {lost} are lost; {saved} files are in lost+found");
            sessions.env.note(Event::Note(line));
            cache.notify(&QueueEvent::Lost { group, loss: Box::new(loss.clone()) });
        }
        let (before, through) = cache.with_queue(group, |queue| {
            let before = queue.answered;
            queue.end_late(&loss);
            (before, queue.answered)
        });
        if through > before {
            cache.notify(&QueueEvent::Committed { group, through });
        }
        self.lost_and_found.report(sessions);
    }
}

impl MountSessions {
    /// The current session, after any outage.
    async fn session_for_late(&self) -> Result<Session, ClientError> {
        loop {
            if self.with_state(|state| state.is_closed) {
                return Err(ClientError::queue_lost());
            }
            match self.current().await {
                Err(
                    ClientError::TimedOut { .. }
                    | ClientError::NotReached { .. }
                    | ClientError::NoSpace { .. },
                ) => {
                    sleep(&self.env, RETRY_PAUSE).await;
                }
                result => return result,
            }
        }
    }

    /// Runs an idempotent call until it has a reply.
    async fn retry_late<T, F>(&self, call: impl Fn(Session) -> F) -> Result<T, ClientError>
    where
        F: Future<Output = Result<T, ClientError>>,
    {
        loop {
            match call(self.session_for_late().await?).await {
                Err(
                    ClientError::SessionLost | ClientError::TimedOut { .. } | ClientError::NotReached { .. },
                ) => {}
                result => return result,
            }
        }
    }

    pub(super) async fn query_late(&self, caller: &Caller, query: &Query) -> Result<Outcome, ClientError> {
        self.retry_late(|session| async move { session.query_committed(caller, query).await }).await
    }

    /// Applies a change once, and waits for space. `None` if its session has ended, and no server remembers its outcome.
    pub(super) async fn change_late(
        &self,
        caller: &Caller,
        op: &Op,
        terms: LateTerms,
    ) -> Result<Option<Outcome>, ClientError> {
        loop {
            let Ok(change) = self.session_for_late().await?.begin(op).await else { continue };
            let mut change = change.without_limit();
            change.late = Some(terms);
            let result = change.execute_as(caller, op).await.map(|answered| answered.outcome);
            match (result, change.unanswered()) {
                (Err(ClientError::SessionLost), Some(request)) => {
                    match self.retry_late(|session| async move { session.find_answer(request).await }).await?
                    {
                        RequestFate::Applied { outcome, .. } => return Ok(Some(outcome)),
                        RequestFate::NeverApplied => {}
                        RequestFate::Unknown => return Ok(None),
                    }
                }
                (Err(ClientError::SessionLost), None) => {}
                (Err(ClientError::NoSpace { .. }), _) => sleep(&self.env, RETRY_PAUSE).await,
                (Ok(Err(Refusal::NoSpace)), _) if op.shared_volume().is_some() => {
                    sleep(&self.env, RETRY_PAUSE).await
                }
                (result, _) => return result.map(Some),
            }
        }
    }
}
