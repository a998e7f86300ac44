//! What the operator has ordered for a chunk server: a drain, maintenance, or its retirement. A server in normal
//! service has no record. A retired server keeps its record for good, so that its number is never used again.

use crate::hosts::HostRecord;
use crate::{Disks, Scalars, fields};
use mooseng_core::codec::COUNT_MAX;
use mooseng_core::id::ServerId;
use mooseng_core::setting::Drain;
use mooseng_meta_store::keyed_records;

/// The rest of a maintenance period. It holds no time of day: each leader counts it down on its monotonic clock.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Maintenance {
    /// The log index from which `left_ms` counts.
    pub since: u64,
    pub left_ms: u64,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct ServerMode {
    pub drain: Drain,
    pub maintenance: Option<Maintenance>,
    pub is_retired: bool,
    /// The root group's log index from which the server gets no parts, or 0. A seal lasts while
    /// the groups are checked for the server's retirement.
    pub sealed: u64,
    /// The log index at which the server was retired or began to drain, or last got a part or was unsealed since.
    pub changed: u64,
}

fields!(struct Maintenance { since, left_ms } where |period| period.since <= COUNT_MAX);
fields!(struct ServerMode { drain, maintenance, is_retired, sealed, changed } where |mode| mode.changed <= COUNT_MAX);
keyed_records! { 70 => ServerMode: ServerId, }

impl ServerMode {
    pub fn is_draining(&self) -> bool {
        self.drain != Drain::Off
    }

    pub fn refuses_parts(&self) -> bool {
        self.is_retired || self.sealed != 0
    }
}

impl Disks {
    pub fn mode(&self, server: ServerId) -> ServerMode {
        self.server_modes.get(&server).copied().unwrap_or_default()
    }

    /// The servers that are not in normal service, including the retired ones.
    pub fn modes(&self) -> impl Iterator<Item = (ServerId, ServerMode)> + '_ {
        self.server_modes.iter().map(|(server, mode)| (*server, *mode))
    }

    pub fn set_mode(&mut self, server: ServerId, mode: ServerMode) {
        if mode == ServerMode::default() {
            self.server_modes.remove(&server);
        } else {
            self.server_modes.insert(server, mode);
        }
    }

    /// Records that a server gets a part. That invalidates the check before its retirement.
    pub(crate) fn note_new_part(&mut self, scalars: &Scalars, server: ServerId) {
        let mode = self.mode(server);
        if mode.is_draining() {
            self.set_mode(server, ServerMode { changed: scalars.applied, ..mode });
        }
    }

    /// A host is in maintenance while all its chunk servers are.
    pub(crate) fn is_in_maintenance(&self, host: &HostRecord) -> bool {
        let mut servers = host.chunk_servers().filter(|server| self.get(*server).is_some()).peekable();
        servers.peek().is_some() && servers.all(|server| self.mode(server).maintenance.is_some())
    }
}
