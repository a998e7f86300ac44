//! A disk's replicated record: its chunk server, rack and kind. Liveness and free space come from heartbeats and
//! are only in the leader's memory.

use crate::State;
use crate::fields;
use crate::hosts::chunk_process;
use crate::store::field::keyed_records;
use mooseng_core::id::ServerId;
use mooseng_core::label::{DiskKind, Labels};

/// Max length of an address or a rack name, in bytes.
pub const LOCATION_BYTES_MAX: usize = 200;

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ChunkServerRecord {
    /// The number in the certificate of the chunk server that serves this disk.
    pub process: ServerId,
    pub kind: DiskKind,
    /// Those that the operator has set.
    pub labels: Labels,
    pub address: Box<str>,
    pub rack: Box<str>,
}

fields!(struct ChunkServerRecord { address, rack, process, kind, labels }
    where |disk| disk.address.len().max(disk.rack.len()) <= LOCATION_BYTES_MAX);
keyed_records! { 15 => ChunkServerRecord: ServerId where |server, _| *server != ServerId(0), }

impl State {
    /// Does this chunk server have a registered disk?
    pub fn has_disks(&self, process: ServerId) -> bool {
        self.chunk_server(process).is_some() || self.chunk_servers().any(|(_, disk)| disk.process == process)
    }

    /// May this chunk server register this disk?
    pub fn may_serve(&self, process: ServerId, disk: ServerId) -> bool {
        if disk == process {
            return true;
        }
        if let Some((host, _)) = self.hosts().find(|(_, host)| host.chunk_servers().any(|own| own == disk)) {
            return chunk_process(host) == process;
        }
        match self.chunk_server(disk) {
            Some(known) => known.process == process,
            // A restore forgets the disks that were added after the backup.
            None => self.hosts().next().is_none() || self.generation() > 0,
        }
    }
}
