//! Lists sessions with the descriptions of their clients, and evicts sessions.
//!
//! To its client, an eviction looks like a partition: the leader stops renewing the session and its leases. When the
//! leases have expired, housekeeping expires the session as it does any other.

use crate::FileStateMachine;
use mooseng_core::capability::is_restricted;
use mooseng_core::env::Address;
use mooseng_core::event::Event;
use mooseng_core::id::{GroupId, SessionId};
use mooseng_core::identity::Principal;
use mooseng_core::plant;
use mooseng_meta_raft::handle::Denied;
use mooseng_net::holdings::REPORTED_MAX;
use mooseng_net::proto::admin::{LeaderReport, SessionStatus};
use mooseng_net::proto::metadata::{ClientInfo, OpenFiles};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// Max sessions in one reply.
const PAGE_SESSIONS_MAX: usize = 256;
/// Max bytes of each text in a description.
const TEXT_BYTES_MAX: usize = 255;
/// Max directories of lost+found in a description, and max entries in each list of a report.
const LISTED_MAX: usize = 8;

/// A client's description of itself. It is not replicated and not verified.
pub struct ClientRecord {
    peer: Address,
    principal: Option<Principal>,
    /// It has only the count of the open files.
    pub info: ClientInfo,
    pub open_files: Option<OpenFiles>,
}

pub type ClientRecords = BTreeMap<SessionId, Arc<ClientRecord>>;

impl ClientRecord {
    /// Only the report of an operator's mount may change the verdict of `status`, or put text there.
    fn is_operator(&self) -> bool {
        plant!("export-speaks-for-the-operator", !self.principal.as_ref().is_some_and(is_restricted), true)
    }

    pub fn new(peer: Address, principal: Option<Principal>, info: &ClientInfo) -> Self {
        let cut = |text: &str| text[..text.floor_char_boundary(TEXT_BYTES_MAX)].to_owned();
        let ClientInfo { program, build, host, mount_point, lost_and_found, open_files, .. } = info;
        let lost_and_found = lost_and_found.iter().take(LISTED_MAX).map(|path| cut(path)).collect();
        // Commands show these within their own sentences.
        let word =
            |text: &str| cut(text).replace(|c: char| !c.is_ascii_alphanumeric() && !"+-._".contains(c), "_");
        let (program, build, host, mount_point) = (word(program), word(build), word(host), cut(mount_point));
        Self {
            peer,
            principal,
            info: ClientInfo {
                program,
                build,
                host,
                process: info.process,
                mount_point,
                levels: info.levels,
                is_stalled: info.is_stalled,
                lost_and_found,
                open_files: open_files.as_ref().map(OpenFiles::without_lists),
                ..ClientInfo::default()
            },
            open_files: open_files
                .clone()
                .filter(|open| open.read.len().max(open.created.len()) <= REPORTED_MAX),
        }
    }
}

/// The reply to a renewal of a session that is being evicted.
pub(crate) fn being_evicted() -> Denied {
    Denied::Unavailable("the session is being evicted".into())
}

impl FileStateMachine {
    pub(crate) fn describe_client(&mut self, session: SessionId, client: ClientRecord) {
        if self.group.state.sessions.contains(session) {
            self.clients.insert(session, Arc::new(client));
        }
    }

    pub(super) fn check_ready_leader(&self) -> Result<(), Denied> {
        if self.group.is_ready_leader() { Ok(()) } else { Err(self.group.not_leader()) }
    }

    pub(crate) fn list_sessions(&self, after: SessionId) -> Result<Vec<SessionStatus>, Denied> {
        self.check_ready_leader()?;
        let (state, now) = (&self.group.state, self.group.now());
        let sessions = state.sessions.records().iter_from(&after).map(|(session, _)| *session);
        let page = sessions.filter(|session| *session != after).take(PAGE_SESSIONS_MAX).map(|session| {
            let client = self.clients.get(&session);
            let export = state.sessions.owner(session).and_then(|owner| state.exports.records().get(&owner));
            let principal = export
                .map(|record| &record.export.principal)
                .or(client.and_then(|client| client.principal.as_ref()));
            SessionStatus {
                session: session.0,
                principal: principal.map(ToString::to_string).unwrap_or_default(),
                client: client.map(|client| client.info.clone()),
                peer: client.map(|client| client.peer.to_string()).unwrap_or_default(),
                idle_ms: self.contacts.idle(session, now).as_millis() as u64,
                open_files: self.opens.count(session).map(|count| count as u64),
                locks: state.locks.table().count(session) as u64,
                delegations: state
                    .delegations
                    .of_session(session)
                    .filter(|held| !state.delegations.is_spare(*held))
                    .count() as u64,
                evicting: self.contacts.is_evicted(session),
            }
        });
        Ok(page.collect())
    }

    /// A report that has only some of the problems of running mounts.
    pub(crate) fn client_problems(&self) -> LeaderReport {
        let with = |is_operator: bool, has_problem: fn(&ClientInfo) -> bool| {
            let is_listed =
                move |client: &ClientRecord| client.is_operator() == is_operator && has_problem(&client.info);
            self.clients.iter().filter(move |(_, client)| is_listed(client))
        };
        let sessions = |is_operator, has_problem| {
            with(is_operator, has_problem).take(LISTED_MAX).map(|(id, _)| id.0).collect()
        };
        let paths =
            BTreeSet::from_iter(with(true, |_| true).flat_map(|(_, client)| &client.info.lost_and_found));
        LeaderReport {
            lost_and_found: paths.into_iter().take(LISTED_MAX).cloned().collect(),
            stalled_sessions: sessions(true, |info| info.is_stalled),
            stalled_export_sessions: sessions(false, |info| info.is_stalled),
            lost_and_found_sessions: sessions(false, |info| !info.lost_and_found.is_empty()),
            ..LeaderReport::default()
        }
    }

    /// Starts an eviction. Returns whether the session exists.
    pub(crate) fn evict(&mut self, session: SessionId) -> Result<bool, Denied> {
        self.check_ready_leader()?;
        let exists = self.group.state.sessions.contains(session);
        if exists && self.contacts.evict(session) {
            // A later reply to a waiting poll would renew the leases, possibly after the session's end is proposed.
            self.leasing.refuse_polls(session, &being_evicted());
            let line = format!("evicting session {}: it ends when its leases have expired", session.0);
            self.group.env.note(Event::Note(line));
        }
        Ok(exists)
    }

    /// Evicts registered sessions that have ended at the root group.
    pub(crate) fn end_sessions(&mut self, sessions: Vec<SessionId>, map_index: u64) {
        if !self.group.is_ready_leader() || self.group.state.layout.group() == GroupId::ROOT {
            return;
        }
        self.map_index = self.map_index.max(map_index);
        for session in sessions {
            if self.group.state.sessions.contains(session) && self.contacts.evict(session) {
                self.leasing.refuse_polls(session, &being_evicted());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_texts_are_cut_between_characters() {
        let info =
            ClientInfo { program: "mount".into(), mount_point: "é".repeat(999), ..ClientInfo::default() };
        let kept = ClientRecord::new(Address::new("a:1"), None, &info).info;
        assert_eq!(kept, ClientInfo { mount_point: "é".repeat(127), ..info });
    }
}
