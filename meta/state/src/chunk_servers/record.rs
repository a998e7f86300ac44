//! A disk's replicated record: its chunk server, rack and kind. Liveness and free space come from heartbeats and
//! are only in the leader's memory.

use crate::hosts::chunk_process;
use crate::{Disks, SmallTable, State, fields};
use mooseng_core::id::ServerId;
use mooseng_core::label::{DiskKind, Labels};
use mooseng_meta_store::keyed_records;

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

impl Disks {
    /// Does this chunk server have a registered disk?
    pub fn has_disks(&self, process: ServerId) -> bool {
        self.get(process).is_some() || self.all().any(|(_, disk)| disk.process == process)
    }

    pub fn all(&self) -> impl Iterator<Item = (ServerId, &ChunkServerRecord)> + '_ {
        self.chunk_servers.iter().map(|(server, record)| (*server, record))
    }

    pub fn get(&self, server: ServerId) -> Option<&ChunkServerRecord> {
        self.chunk_servers.get(&server)
    }

    pub fn register(&mut self, server: ServerId, record: ChunkServerRecord) {
        assert_ne!(server, ServerId(0), "0 marks a missing part");
        self.chunk_servers.insert(server, record);
    }

    /// What a further group of a restored cluster begins with. Without the last rebalance, it would take an ended one for
    /// a new order.
    pub(crate) fn for_further_group(&self) -> Self {
        Self { buckets: SmallTable::default(), ..self.clone() }
    }

    pub fn unregister(&mut self, server: ServerId) {
        self.chunk_servers.remove(&server);
    }
}

impl State {
    /// May this chunk server register this disk?
    pub fn may_serve(&self, process: ServerId, disk: ServerId) -> bool {
        if disk == process {
            return true;
        }
        if let Some((host, _)) =
            self.hosts.all().find(|(_, host)| host.chunk_servers().any(|own| own == disk))
        {
            return chunk_process(host) == process;
        }
        match self.disks.get(disk) {
            Some(known) => known.process == process,
            // A restore forgets the disks that were added after the backup.
            None => self.hosts.all().next().is_none() || self.backups.generation() > 0,
        }
    }
}
