//! Registers the root group's sessions in the other groups, and ends them there.
//!
//! Any replica of the root group is a valid source, however far it lags: a session that has ended never returns, and a
//! group refuses a registration from a state older than one by which it has ended sessions.

use crate::Result;
use crate::chunk_servers::leads;
use crate::groups::{Leader, Leaders, Proto, Question, question};
use crate::namespace::{REPLACED, unknown_session};
use mooseng_core::id::{GroupId, SessionId};
use mooseng_core::{plant, probe};
use mooseng_meta_raft::handle::Denied;
use mooseng_meta_service::FileServiceHandle;
use mooseng_meta_state::backup::generation::{SESSIONS_AHEAD_MIN, SessionOrigin};
use mooseng_meta_state::command::{CommandKind, GroupCommand, Reply};
use mooseng_meta_state::{Field, State};
use mooseng_net::convert;
use mooseng_net::proto::admin::{ListSessionsReply, SessionStatus};
use mooseng_net::proto::groups::{FindSessionsReply, FindSessionsRequest, LiveSession};
use mooseng_net::rpc::Status;
use std::sync::Arc;

/// Max sessions in one lookup.
const SESSIONS_MAX: usize = 1_024;

/// Looks up sessions in a state of the root group.
fn find(root: &State, sessions: &[u64]) -> FindSessionsReply {
    let mut reply = FindSessionsReply {
        index: root.applied(),
        generation: root.backups.generation(),
        ..FindSessionsReply::default()
    };
    for &session in sessions {
        if let Some(record) = root.sessions.records().get(&SessionId(session)) {
            let (nonce, caches) = (record.nonce.to_vec().into(), root.sessions.caches(SessionId(session)));
            // A group registers one session at a time.
            let export = (sessions.len() == 1).then(|| root.export_copy(SessionId(session))).flatten();
            let export = export.as_ref().map(Field::to_bytes).unwrap_or_default();
            reply.live.push(LiveSession { session, nonce, caches, export });
        } else if plant!("new-session-taken-for-ended", session < root.next_session(), true) {
            reply.ended.push(session);
        }
    }
    reply
}

#[derive(Clone)]
pub(crate) struct Sessions {
    pub(crate) leaders: Arc<Leaders>,
}

impl Sessions {
    /// Adds the open files, locks and delegations in the other groups to a page of the root group's sessions.
    pub(crate) async fn complete_sessions(&self, mut sessions: Vec<SessionStatus>) -> ListSessionsReply {
        let mut silent_groups = Vec::new();
        let (Some(first), Some(last)) = (sessions.first(), sessions.last()) else {
            return ListSessionsReply::default();
        };
        let range = ListSessions { after: first.session - 1, last: last.session };
        for (group, result) in self.ask_each(range).await {
            let Ok(reply) = result else {
                silent_groups.push(group.0);
                sessions.iter_mut().for_each(|total| total.open_files = None);
                continue;
            };
            for Proto(share) in reply {
                let Ok(index) = sessions.binary_search_by_key(&share.session, |total| total.session) else {
                    continue;
                };
                let total = &mut sessions[index];
                total.open_files =
                    total.open_files.zip(share.open_files).map(|(one, other)| one.saturating_add(other));
                total.locks = total.locks.saturating_add(share.locks);
                total.delegations = total.delegations.saturating_add(share.delegations);
            }
        }
        for total in &mut sessions {
            // The groups also count the files whose close the client has deferred.
            if let Some(reported) = total.client.as_ref().and_then(|client| client.open_files.as_ref()) {
                total.open_files = total.open_files.and(Some(reported.count));
            }
        }
        ListSessionsReply { sessions, silent_groups }
    }

    /// Could any group still serve a session that the root group did not have a moment ago?
    pub(crate) async fn lingers(&self, session: SessionId) -> Result<bool> {
        let (_, _, root) = self.leading().await?;
        if find(&root, &[session.0]).ended.is_empty() {
            return Ok(root.sessions.contains(session));
        }
        Ok(self.ask_all(EndSession { session, map_index: root.applied() }).await?.contains(&true))
    }

    pub(super) async fn find_sessions_here(
        &self,
        request: &FindSessionsRequest,
    ) -> Result<FindSessionsReply> {
        if request.sessions.len() > SESSIONS_MAX {
            return Err(Status::invalid(format!("sessions: more than {SESSIONS_MAX}")));
        }
        let (_, root) = self.group()?.copy().await?;
        Ok(find(&root, &request.sessions))
    }

    /// Looks up sessions of a group in a replica of the root group that knows them all, and whose state the group
    /// accepts. Tries this server's replica first.
    async fn find_sessions(&self, state: &State, sessions: Vec<u64>) -> Option<FindSessionsReply> {
        let index_min = state.layout.map_index();
        let (count, request) = (sessions.len(), &FindSessionsRequest { sessions });
        let is_useful = |reply: &FindSessionsReply| {
            reply.generation == state.backups.generation()
                && reply.index >= index_min
                && reply.live.len() + reply.ended.len() == count
        };
        if let Some(reply) = self.find_sessions_here(request).await.ok().filter(is_useful) {
            return Some(reply);
        }
        probe!("another server is asked for a session");
        let call = |client: mooseng_net::proto::groups::GroupsClient, deadline| async move {
            client.find_sessions(request, deadline).await
        };
        self.ask_any(self.peers(), call, is_useful).await
    }

    /// Like [`Self::with_session`], for the group that a request names.
    pub(crate) async fn in_group(&self, named: u64, session: SessionId) -> Result<FileServiceHandle> {
        self.with_session(self.named_group(named)?, session).await
    }

    /// Returns the handle of a group that has or had the session. Afterwards, the group's `UnknownSession` is final.
    pub(crate) async fn with_session(
        &self,
        (group, handle): (GroupId, FileServiceHandle),
        session: SessionId,
    ) -> Result<FileServiceHandle> {
        if group != GroupId::ROOT && !self.tables(group).registered.lock().contains(&session) {
            Box::pin(self.register(group, &handle, session)).await?;
        }
        Ok(handle)
    }

    async fn register(&self, group: GroupId, handle: &FileServiceHandle, session: SessionId) -> Result<()> {
        let (view, state) = handle.copy().await?;
        if !leads(&view) {
            return Err(self.redirect(&view));
        }
        if !state.sessions.contains(session) {
            let found = self.find_sessions(&state, vec![session.0]).await.ok_or_else(|| {
                Status::unavailable("no reachable replica of the root group knows the session")
            })?;
            let LiveSession { nonce, caches, export, .. } = found.live.first().ok_or_else(unknown_session)?;
            if let Ok(copy) = Field::from_bytes(export) {
                log_registration(handle, GroupCommand::CopyExport(copy)).await?;
            }
            let (nonce, caches) = (convert::nonce("nonce", nonce)?, *caches);
            let command = GroupCommand::RegisterSession { session, nonce, caches, map_index: found.index };
            log_registration(handle, command).await?;
        }
        let mut registered = self.tables(group).registered.lock();
        if registered.len() as u64 >= state.config().sessions_max {
            registered.clear();
        }
        registered.insert(session);
        Ok(())
    }

    /// Checks one page of a group's sessions, and ends those that the root group has ended.
    pub(super) async fn end_sessions(&self, led: &Leader<'_>, from: &mut SessionId) {
        let records = led.state.sessions.records().iter_from(from);
        let page: Vec<u64> = records.take(SESSIONS_MAX).map(|(session, _)| session.0).collect();
        *from = SessionId(page.get(SESSIONS_MAX - 1).map_or(0, |last| last + 1));
        if let Some(found) = self.find_sessions(&led.state, page).await
            && !found.ended.is_empty()
            && plant!("session-ends-only-in-the-root-group", true, false)
        {
            probe!("a session ends in another group");
            led.handle.end_sessions(found.ended.into_iter().map(SessionId).collect(), found.index);
        }
    }

    /// The reply for a session that a group does not have. Only its own generation, or a later one, may end a session.
    pub(crate) async fn refuse_session(&self, session: SessionId) -> Status {
        if session.0 < SESSIONS_AHEAD_MIN {
            return unknown_session();
        }
        let origin = async { Ok(self.group()?.copy().await?.1.session_origin(session)) };
        match Box::pin(origin).await {
            Ok(SessionOrigin::Later) => Status::unavailable(REPLACED),
            Ok(_) => unknown_session(),
            Err(status) => status,
        }
    }
}

async fn log_registration(handle: &FileServiceHandle, command: GroupCommand) -> Result<()> {
    match handle.propose(CommandKind::Groups(command)).await {
        Ok((Reply::Done, _)) => Ok(()),
        // Other sessions have ended meanwhile, or must end first.
        Ok(_) => Err(Status::overloaded("the group cannot register the session yet")),
        // The client's own request was not executed.
        Err(Denied::Uncertain) => Err(Status::not_leader(None)),
        Err(denied) => Err(denied.into()),
    }
}

question!(80 => ListSessions { after: u64, last: u64 } -> Vec<Proto<SessionStatus>>);

/// Lists a group's sessions in the range of one page of the root group.
impl Question for ListSessions {
    async fn answer(self, leader: Leader<'_>) -> Result<Self::Answer> {
        let (mut sessions, mut after) = (Vec::new(), self.after);
        while after < self.last {
            let page = leader.handle.list_sessions(SessionId(after)).await?;
            after = page.last().map_or(self.last, |status| status.session);
            sessions.extend(page.into_iter().filter(|status| status.session <= self.last).map(Proto));
        }
        Ok(sessions)
    }
}

question!(81 => EndSession { session: SessionId, map_index: u64 } -> bool);

/// Begins to end a session that the root group had ended by `map_index`. False once it is gone and cannot return.
impl Question for EndSession {
    async fn answer(self, leader: Leader<'_>) -> Result<Self::Answer> {
        leader.refuse_root()?;
        let Self { session, map_index } = self;
        let Leader { handle, mut state, .. } = leader;
        // A registration from an older state of the root group may be on its way.
        if !state.sessions.contains(session) && state.layout.map_index() < map_index {
            let command = GroupCommand::EndSessions { sessions: Vec::new(), map_index };
            handle.propose(CommandKind::Groups(command)).await?;
            state = handle.copy().await?.1;
        }
        if state.sessions.contains(session) {
            handle.end_sessions(vec![session], map_index);
        }
        Ok(state.sessions.contains(session))
    }
}
