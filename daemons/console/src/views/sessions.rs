//! The sessions of mounts and other clients, with their load. Pure.

use crate::cluster::ClusterView;
use crate::processes::Process;
use mooseng_admin::actions::session::ListedSession;
use serde::Serialize;
use std::collections::BTreeMap;

#[derive(Clone, Serialize)]
pub(crate) struct ClientSession {
    #[serde(flatten)]
    pub(crate) listed: ListedSession,
    /// Null if it does not report.
    pub(crate) process: Option<Process>,
}

/// The busiest come first.
pub(crate) fn list(view: &ClusterView, processes: &BTreeMap<String, Process>) -> Vec<ClientSession> {
    // A mount cannot put its load on the session of another principal.
    let owners = BTreeMap::from_iter(processes.values().map(|one| ((one.session, &one.principal), one)));
    let sessions = view.sessions.iter().map(|status| ClientSession {
        listed: ListedSession::of(status),
        process: owners.get(&(status.session, &status.principal)).map(|process| (*process).clone()),
    });
    let weight =
        |session: &ClientSession| session.process.as_ref().map_or(-1.0, |process| process.load.weight());
    let mut sessions = Vec::from_iter(sessions);
    sessions.sort_by(|one, other| weight(other).total_cmp(&weight(one)));
    sessions
}
