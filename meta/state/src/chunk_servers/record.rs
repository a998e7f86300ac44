//! A chunk server's replicated record: its address and rack. Liveness and free space come from heartbeats and
//! are only in the leader's memory.

use crate::store::record::{Reader, Sink, StateRecord};
use mooseng_core::id::ServerId;

/// Max length of an address or a rack name, in bytes.
pub const LOCATION_BYTES_MAX: usize = 200;

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ChunkServerRecord {
    pub address: Box<str>,
    pub rack: Box<str>,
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
    }

    fn take(reader: &mut Reader<'_>) -> Result<(ServerId, Self), &'static str> {
        let server = ServerId(reader.u64("chunk server")?);
        if server == ServerId(0) {
            return Err("chunk server");
        }
        let address = take_text(reader, "address of a chunk server")?;
        Ok((server, Self { address, rack: take_text(reader, "rack of a chunk server")? }))
    }
}
