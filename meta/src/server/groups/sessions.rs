//! Registers the root group's sessions in the other groups, and ends them there.
//!
//! Any replica of the root group is a valid source, however far it lags: a session that has ended never returns, and a
//! group refuses a registration from a state older than one by which it has ended sessions.

use super::LedGroup;
use crate::command::{CommandKind, GroupCommand, Reply};
use crate::files::FileServiceHandle;
use crate::group::handle::Denied;
use crate::server::MetaServer;
use crate::server::chunk_servers::leads;
use crate::server::metadata::unknown_session;
use crate::state::State;
use mooseng_core::env::Env;
use mooseng_core::id::{GroupId, SessionId};
use mooseng_core::{plant, probe};
use mooseng_net::convert;
use mooseng_net::proto::groups::{FindSessionsReply, FindSessionsRequest, LiveSession};
use mooseng_net::rpc::{Code, Status};

/// Max sessions in one lookup.
const SESSIONS_MAX: usize = 1_024;

/// Looks up sessions in a state of the root group.
fn find(root: &State, sessions: &[u64]) -> FindSessionsReply {
    let mut reply = FindSessionsReply { index: root.applied(), ..FindSessionsReply::default() };
    for &session in sessions {
        if let Some(record) = root.sessions.get(&SessionId(session)) {
            let (nonce, caches) = (record.nonce.to_vec().into(), root.caches(SessionId(session)));
            reply.live.push(LiveSession { session, nonce, caches });
        } else if plant!("new-session-taken-for-ended", session < root.scalars.next_session, true) {
            reply.ended.push(session);
        }
    }
    reply
}

impl<E: Env> MetaServer<E> {
    pub(super) async fn find_sessions_here(
        &self,
        request: &FindSessionsRequest,
    ) -> Result<FindSessionsReply, Status> {
        if request.sessions.len() > SESSIONS_MAX {
            return Err(Status::new(Code::Invalid, format!("sessions: more than {SESSIONS_MAX}")));
        }
        let (_, root) = self.group()?.copy().await?;
        Ok(find(&root, &request.sessions))
    }

    /// Looks up sessions of a group in a replica of the root group that knows them all, and whose state the group
    /// accepts. Tries this server's replica first.
    async fn find_sessions(&self, state: &State, sessions: Vec<u64>) -> Option<FindSessionsReply> {
        let index_min = state.membership.get(&()).map_or(0, |record| record.map_index);
        let (count, request) = (sessions.len(), &FindSessionsRequest { sessions });
        let is_useful = |reply: &FindSessionsReply| {
            reply.index >= index_min && reply.live.len() + reply.ended.len() == count
        };
        if let Some(reply) = self.find_sessions_here(request).await.ok().filter(is_useful) {
            return Some(reply);
        }
        probe!("another server is asked for a session");
        let call = |client: super::GroupsClient<E>, deadline| async move {
            client.find_sessions(request, deadline).await
        };
        self.ask_any(self.peers(), call, is_useful).await
    }

    /// Returns the handle of a group that has or had the session. Afterwards, the group's `UnknownSession` is final.
    pub(in crate::server) async fn with_session(
        &self,
        (group, handle): (GroupId, FileServiceHandle),
        session: SessionId,
    ) -> Result<FileServiceHandle, Status> {
        if group != GroupId::ROOT && !self.tables(group).registered().contains(&session) {
            Box::pin(self.register(group, &handle, session)).await?;
        }
        Ok(handle)
    }

    async fn register(
        &self,
        group: GroupId,
        handle: &FileServiceHandle,
        session: SessionId,
    ) -> Result<(), Status> {
        let (view, state) = handle.copy().await?;
        if !leads(&view) {
            return Err(self.redirect(&view));
        }
        if !state.has_session(session) {
            let found = self.find_sessions(&state, vec![session.0]).await.ok_or_else(|| {
                Status::new(Code::Unavailable, "no reachable replica of the root group knows the session")
            })?;
            let LiveSession { nonce, caches, .. } = found.live.first().ok_or_else(unknown_session)?;
            let (nonce, caches) = (convert::nonce("nonce", nonce)?, *caches);
            let command = GroupCommand::RegisterSession { session, nonce, caches, map_index: found.index };
            match handle.propose(CommandKind::Groups(command)).await {
                Ok((Reply::Done, _)) => {}
                // Other sessions have ended meanwhile, or must end first.
                Ok(_) => return Err(Status::overloaded("the group cannot register the session yet")),
                // The client's own request was not executed.
                Err(Denied::Uncertain) => return Err(Status::not_leader(None)),
                Err(denied) => return Err(denied.into()),
            }
        }
        let mut registered = self.tables(group).registered();
        if registered.len() as u64 >= state.config().sessions_max {
            registered.clear();
        }
        registered.insert(session);
        Ok(())
    }

    /// Checks one page of a group's sessions, and ends those that the root group has ended.
    pub(super) async fn end_sessions(&self, led: &LedGroup, from: &mut SessionId) {
        let page: Vec<u64> =
            led.state.sessions.iter_from(from).take(SESSIONS_MAX).map(|(session, _)| session.0).collect();
        *from = SessionId(page.get(SESSIONS_MAX - 1).map_or(0, |last| last + 1));
        if let Some(found) = self.find_sessions(&led.state, page).await
            && !found.ended.is_empty()
            && plant!("session-ends-only-in-the-root-group", true, false)
        {
            probe!("a session ends in another group");
            led.handle.end_sessions(found.ended.into_iter().map(SessionId).collect(), found.index);
        }
    }
}
