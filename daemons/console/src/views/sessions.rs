//! The sessions of mounts and other clients, with their load. Pure.

use crate::cluster::ClusterView;
use crate::processes::Process;
use serde::Serialize;
use std::collections::BTreeMap;
use utoipa::ToSchema;

#[derive(Clone, Serialize, ToSchema)]
pub(crate) struct ClientSession {
    /// In decimal.
    pub(crate) session: String,
    principal: String,
    program: String,
    pub(crate) host: String,
    pub(crate) mount_point: String,
    address: String,
    build: String,
    open_files: Option<u64>,
    locks: u64,
    /// The directories in which it writes behind.
    delegations: u64,
    evicting: bool,
    /// Null if it does not report.
    pub(crate) process: Option<Process>,
}

/// The busiest come first.
pub(crate) fn list(view: &ClusterView, processes: &BTreeMap<String, Process>) -> Vec<ClientSession> {
    // A mount cannot put its load on the session of another principal.
    let owners = BTreeMap::from_iter(processes.values().map(|one| ((one.session, &one.principal), one)));
    let sessions = view.sessions.iter().map(|status| {
        let client = status.client.clone().unwrap_or_default();
        ClientSession {
            session: status.session.to_string(),
            principal: status.principal.clone(),
            program: client.program,
            host: client.host,
            mount_point: client.mount_point,
            address: status.peer.clone(),
            build: client.build,
            open_files: status.open_files,
            locks: status.locks,
            delegations: status.delegations,
            evicting: status.evicting,
            process: owners.get(&(status.session, &status.principal)).map(|process| (*process).clone()),
        }
    });
    let weight =
        |session: &ClientSession| session.process.as_ref().map_or(-1.0, |process| process.load.weight());
    let mut sessions = Vec::from_iter(sessions);
    sessions.sort_by(|one, other| weight(other).total_cmp(&weight(one)));
    sessions
}
