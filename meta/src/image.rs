//! Images: a state serialized as a stream of chunks, stored in snapshots and sent to lagging replicas. Chunks
//! are produced lazily from a cheap clone of the state, so the original can keep changing.
//!
//! ```text
//!   chunk    magic "mng-img" | format u8 | ordinal u32 | bytes u32 | crc u32 | records
//!              7 bytes          1 byte     from 0        of records  of all else
//!
//!   records  0 | configuration | scalars         once, first
//!            1..21 | record                      tables in the order of `Image::step`, keys ascending
//!            255 | hash u128                     once, last
//! ```
//!
//! Records never span chunks. Code that stores or sends chunks can treat them as opaque.

mod restore;

#[cfg(test)]
mod tests;

pub use crate::group::stream::{CHUNK_BYTES, CHUNK_BYTES_MIN};
pub use restore::{ImageError, Restorer, restore};

use crate::group::machine::ReplicatedState;
use crate::state::{
    AnswerKey, EntryKey, Extent, ExtentKey, LockKey, Sink, State, StateRecord, StateTable, XattrKey,
};
use bytes::Bytes;
use mooseng_core::checksum::crc32c_of;
use mooseng_core::id::{InodeId, ServerId, SessionId, SliceId};
use mooseng_core::namespace::{XATTR_NAME_BYTES_MAX, XATTR_VALUE_BYTES_MAX};
use mooseng_core::plant;
use std::borrow::Borrow;

/// The newest image format this build supports. An image has the oldest format that can express it, so that older
/// builds can read it if possible.
pub const FORMAT: u8 = FORMAT_FLAGS;
const FORMAT_FLAGS: u8 = 4;
const FORMAT_INLINE: u8 = 3;
const FORMAT_OLDEST: u8 = 2;
/// Length of the image prefix that identifies the format.
pub const PREFIX_BYTES: usize = 8;

/// Returns the format if `start` begins an image that this build cannot read.
pub fn unsupported_format(start: &[u8]) -> Option<u8> {
    let format = start.strip_prefix(MAGIC)?.first()?;
    (!is_supported(*format)).then_some(*format)
}

fn is_supported(format: u8) -> bool {
    (FORMAT_OLDEST..=FORMAT).contains(&format)
}

const MAGIC: &[u8; 7] = b"mng-img";
const HEADER_BYTES: usize = 20;
/// The longest record is an extended attribute: table tag, inode, and a length-prefixed name and value of max
/// size.
const RECORD_BYTES_MAX: usize = 1 + 8 + 1 + XATTR_NAME_BYTES_MAX + 4 + XATTR_VALUE_BYTES_MAX;
const PREAMBLE: u8 = 0;
const TRAILER: u8 = 255;
const TRAILER_BYTES: usize = 17;

/// Returns a state's image in chunks of the default size.
pub fn image(state: &State) -> Image {
    Image::new(state.clone(), CHUNK_BYTES)
}

/// An iterator that serializes a state chunk by chunk.
pub struct Image {
    state: State,
    chunk_bytes: usize,
    ordinal: u32,
    at: At,
}

/// The position in an image: the current table and the last key written.
#[derive(Clone)]
enum At {
    Preamble,
    Inodes(Option<InodeId>),
    Entries(Option<EntryKey>),
    Counters(Option<u16>),
    Sessions(Option<SessionId>),
    Answers(Option<AnswerKey>),
    Replicas(Option<ServerId>),
    Extents(Option<ExtentKey>),
    Cuts(Option<ExtentKey>),
    Live(Option<SliceId>),
    Pending(Option<SliceId>),
    Garbage(Option<SliceId>),
    SliceCounters(Option<u16>),
    ChunkServers(Option<ServerId>),
    Caching(Option<SessionId>),
    Targets(Option<InodeId>),
    Orphans(Option<InodeId>),
    Xattrs(Option<XattrKey>),
    Locks(Option<LockKey>),
    Inline(Option<SliceId>),
    Trailer,
    End,
}

impl Image {
    /// Chunks are at most `chunk_bytes` long, except those that hold a single larger record.
    pub fn new(state: State, chunk_bytes: usize) -> Self {
        assert!(chunk_bytes >= CHUNK_BYTES_MIN, "chunk size below the minimum");
        let chunk_bytes = plant!("control-small-chunks", chunk_bytes, CHUNK_BYTES_MIN);
        Self { state: crate::planted::in_image(state), chunk_bytes, ordinal: 0, at: At::Preamble }
    }

    /// Writes the next section, or as much of it as fits. Returns whether the chunk is full.
    fn step(&mut self, out: &mut Vec<u8>) -> bool {
        let state = &self.state;
        let max = self.chunk_bytes;
        let (at, full) = match self.at.clone() {
            At::Preamble => {
                out.u8(PREAMBLE);
                state.config.put(out);
                state.scalars.put(out);
                (At::Inodes(None), false)
            }
            At::Inodes(after) => fill(&state.inodes, after, out, max, At::Inodes, At::Entries(None)),
            At::Entries(after) => fill(&state.entries, after, out, max, At::Entries, At::Counters(None)),
            At::Counters(after) => fill(&state.counters, after, out, max, At::Counters, At::Sessions(None)),
            At::Sessions(after) => fill(&state.sessions, after, out, max, At::Sessions, At::Answers(None)),
            At::Answers(after) => fill(&state.answers, after, out, max, At::Answers, At::Replicas(None)),
            At::Replicas(after) => fill(&state.replicas, after, out, max, At::Replicas, At::Targets(None)),
            At::Targets(after) => fill(&state.targets, after, out, max, At::Targets, At::Orphans(None)),
            At::Orphans(after) => fill(&state.orphans, after, out, max, At::Orphans, At::Xattrs(None)),
            At::Xattrs(after) => fill(&state.xattrs, after, out, max, At::Xattrs, At::Extents(None)),
            At::Extents(after) => {
                let extents = after.map_or_else(|| state.extents.iter(), |key| state.extents.iter_from(&key));
                match put_after::<Extent>(extents, after, out, max) {
                    Ok(()) => (At::Cuts(None), false),
                    Err(last) => (At::Extents(last), true),
                }
            }
            At::Cuts(after) => fill(&state.cuts, after, out, max, At::Cuts, At::Live(None)),
            At::Live(after) => fill(&state.live, after, out, max, At::Live, At::Pending(None)),
            At::Pending(after) => fill(&state.pending, after, out, max, At::Pending, At::Garbage(None)),
            At::Garbage(after) => fill(&state.garbage, after, out, max, At::Garbage, At::SliceCounters(None)),
            At::SliceCounters(after) => {
                fill(&state.slice_counters, after, out, max, At::SliceCounters, At::ChunkServers(None))
            }
            At::ChunkServers(after) => {
                fill(&state.chunk_servers, after, out, max, At::ChunkServers, At::Caching(None))
            }
            At::Caching(after) => fill(&state.caching, after, out, max, At::Caching, At::Locks(None)),
            At::Locks(after) => fill(state.locks.table(), after, out, max, At::Locks, At::Inline(None)),
            At::Inline(after) => fill(&state.inline, after, out, max, At::Inline, At::Trailer),
            At::Trailer if out.len() + TRAILER_BYTES > max && out.len() > HEADER_BYTES => (At::Trailer, true),
            At::Trailer => {
                out.u8(TRAILER);
                out.extend_from_slice(&state.hash().to_le_bytes());
                (At::End, true)
            }
            At::End => (At::End, true),
        };
        self.at = at;
        full
    }
}

/// Continues writing a table. Returns the next position and whether the chunk is full.
fn fill<R: StateRecord>(
    table: &StateTable<R>,
    after: Option<R::Key>,
    out: &mut Vec<u8>,
    max: usize,
    resume: fn(Option<R::Key>) -> At,
    next: At,
) -> (At, bool) {
    let records = after.as_ref().map_or_else(|| table.iter(), |key| table.iter_from(key));
    match put_after::<R>(records, after, out, max) {
        Ok(()) => (next, false),
        Err(last) => (resume(last), true),
    }
}

/// Writes the records after a key, at least one if the chunk is empty. If not all fit, fails with the last
/// key written.
fn put_after<R: StateRecord>(
    records: impl Iterator<Item = (impl Borrow<R::Key>, impl Borrow<R>)>,
    after: Option<R::Key>,
    out: &mut Vec<u8>,
    max: usize,
) -> Result<(), Option<R::Key>> {
    let mut last = after.clone();
    for (key, record) in records.filter(|(key, _)| after.as_ref() != Some(key.borrow())) {
        let (key, record) = (key.borrow(), record.borrow());
        let before = out.len();
        out.u8(R::TABLE);
        record.put(key, out);
        assert!(out.len() - before <= RECORD_BYTES_MAX, "record too long");
        if out.len() > max && before > HEADER_BYTES {
            out.truncate(before);
            return Err(last);
        }
        last = Some(key.clone());
    }
    Ok(())
}

impl ReplicatedState for State {
    type Restorer = Restorer;

    fn hash(&self) -> u128 {
        State::hash(self)
    }

    fn image(self, chunk_bytes: usize) -> impl Iterator<Item = Bytes> {
        Image::new(self, chunk_bytes)
    }

    fn restore_chunk(restorer: &mut Restorer, chunk: &[u8]) -> Result<(), String> {
        restorer.chunk(chunk).map_err(|error| error.to_string())
    }

    fn restored(restorer: Restorer) -> Result<Self, String> {
        restorer.finish().map_err(|error| error.to_string())
    }
}

impl Iterator for Image {
    type Item = Bytes;

    fn next(&mut self) -> Option<Bytes> {
        if matches!(self.at, At::End) {
            return None;
        }
        let mut chunk = Vec::with_capacity(self.chunk_bytes);
        chunk.resize(HEADER_BYTES, 0);
        while !self.step(&mut chunk) {}
        let bytes_max = self.chunk_bytes.max(HEADER_BYTES + RECORD_BYTES_MAX);
        assert!(chunk.len() > HEADER_BYTES && chunk.len() <= bytes_max, "chunk size out of bounds");
        let format = match &self.state {
            state if state.uses_flags => FORMAT_FLAGS,
            state if state.inline.len() > 0 => FORMAT_INLINE,
            _ => FORMAT_OLDEST,
        };
        let header = header(format, self.ordinal, &chunk[HEADER_BYTES..]);
        chunk[..HEADER_BYTES].copy_from_slice(&header);
        self.ordinal += 1;
        Some(Bytes::from(chunk))
    }
}

fn header(format: u8, ordinal: u32, records: &[u8]) -> [u8; HEADER_BYTES] {
    let mut header = [0; HEADER_BYTES];
    header[..7].copy_from_slice(MAGIC);
    header[7] = format;
    header[8..12].copy_from_slice(&ordinal.to_le_bytes());
    header[12..16].copy_from_slice(&(records.len() as u32).to_le_bytes());
    let crc = crc32c_of(&[&header[..16], records]);
    header[16..].copy_from_slice(&crc.to_le_bytes());
    header
}
