//! What the operator has ordered for a chunk server: a drain, maintenance, or its retirement. A server in normal
//! service has no record. A retired server keeps its record for good, so that its number is never used again.

use crate::State;
use crate::store::record::{Reader, Sink, StateRecord};
use mooseng_core::id::ServerId;
use mooseng_core::setting::Drain;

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

impl ServerMode {
    pub fn is_draining(&self) -> bool {
        self.drain != Drain::Off
    }

    pub fn refuses_parts(&self) -> bool {
        self.is_retired || self.sealed != 0
    }
}

impl State {
    pub fn server_mode(&self, server: ServerId) -> ServerMode {
        self.server_modes.get(&server).copied().unwrap_or_default()
    }

    /// The servers that are not in normal service, including the retired ones.
    pub fn server_modes(&self) -> impl Iterator<Item = (ServerId, ServerMode)> + '_ {
        self.server_modes.iter().map(|(server, mode)| (*server, *mode))
    }

    pub fn set_server_mode(&mut self, server: ServerId, mode: ServerMode) {
        if mode == ServerMode::default() {
            self.server_modes.remove(&server);
        } else {
            self.server_modes.insert(server, mode);
        }
    }

    /// Records that a server gets a part. That invalidates the check before its retirement.
    pub(crate) fn note_new_part(&mut self, server: ServerId) {
        let mode = self.server_mode(server);
        if mode.is_draining() {
            self.set_server_mode(server, ServerMode { changed: self.applied(), ..mode });
        }
    }
}

const RETIRED: u8 = 3;
/// A flag beside the mode. The index of the seal then ends the record.
const SEALED: u8 = 0x80;

impl StateRecord for ServerMode {
    type Key = ServerId;
    const TABLE: u8 = 70;

    fn put<S: Sink>(&self, key: &ServerId, sink: &mut S) {
        sink.u64(key.0);
        let flag = if self.sealed == 0 { 0 } else { SEALED };
        sink.u8(flag | if self.is_retired { RETIRED } else { self.drain as u8 });
        sink.u64(self.changed);
        sink.u64(self.maintenance.map_or(0, |maintenance| maintenance.since));
        sink.u64(self.maintenance.map_or(0, |maintenance| maintenance.left_ms));
        if self.sealed != 0 {
            sink.u64(self.sealed);
        }
    }

    fn take(reader: &mut Reader<'_>) -> Result<(ServerId, Self), &'static str> {
        let server = ServerId(reader.u64("chunk server")?);
        let mode = reader.u8("mode of a chunk server")?;
        let (drain, is_retired) = match mode & !SEALED {
            0 => (Drain::Off, false),
            1 => (Drain::KeepSpread, false),
            2 => (Drain::IgnoreRacks, false),
            RETIRED => (Drain::Off, true),
            _ => return Err("mode of a chunk server"),
        };
        let changed = reader.count("last change of a chunk server")?;
        let (since, left_ms) = (reader.count("start of maintenance")?, reader.u64("rest of maintenance")?);
        let maintenance = (left_ms > 0).then_some(Maintenance { since, left_ms });
        let sealed = if mode & SEALED == 0 { 0 } else { reader.u64("seal of a chunk server")? };
        Ok((server, Self { drain, maintenance, is_retired, sealed, changed }))
    }
}
