//! A disk's replicated record: its chunk server, rack and kind. Liveness and free space come from heartbeats and
//! are only in the leader's memory.

use crate::State;
use crate::hosts::chunk_process;
use crate::store::record::{Reader, Sink, StateRecord};
use mooseng_core::codec::Field;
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

fn take_text(reader: &mut Reader<'_>, field: &'static str) -> Result<Box<str>, &'static str> {
    let bytes = reader.bytes(field)?;
    if bytes.len() > LOCATION_BYTES_MAX {
        return Err(field);
    }
    std::str::from_utf8(bytes).map(Into::into).map_err(|_| field)
}

impl StateRecord for ChunkServerRecord {
    type Key = ServerId;
    const TABLE: u8 = 15;

    fn put<S: Sink>(&self, key: &ServerId, sink: &mut S) {
        sink.u64(key.0);
        sink.bytes(self.address.as_bytes());
        sink.bytes(self.rack.as_bytes());
        sink.u64(self.process.0);
        self.kind.write(sink);
        self.labels.write(sink);
    }

    fn take(reader: &mut Reader<'_>) -> Result<(ServerId, Self), &'static str> {
        let server = ServerId(reader.u64("chunk server")?);
        if server == ServerId(0) {
            return Err("chunk server");
        }
        let address = take_text(reader, "address of a chunk server")?;
        let rack = take_text(reader, "rack of a chunk server")?;
        let process = ServerId(reader.u64("process of a disk")?);
        let kind = DiskKind::read(reader)?;
        Ok((server, Self { process, kind, labels: Labels::read(reader)?, address, rack }))
    }
}
