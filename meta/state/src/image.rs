//! Images: a state serialized as a stream of chunks, stored in snapshots and sent to lagging replicas. Chunks
//! are produced lazily from a cheap clone of the state, so the original can keep changing.
//!
//! ```text
//!   chunk    magic "mng-img" | format u8 | ordinal u32 | bytes u32 | crc u32 | records
//!              7 bytes          1 byte     from 0        of records  of all else
//!
//!   records  0 | configuration | scalars         once, first
//!            table | record                      tables by number; records by slot and key
//!            254 | edit                          the staged records of an arriving move
//!            255 | hash u128                     once, last
//! ```
//!
//! Records never span chunks. Code that stores or sends chunks can treat them as opaque.

pub mod restore;

#[cfg(test)]
mod tests;

use mooseng_meta_raft::stream::{CHUNK_BYTES, CHUNK_BYTES_MIN};
pub use restore::{ImageError, Restorer, restore};

use crate::{Field, Sink, SlotRecords, State, StateRecord, Table, TableVisitor};
use bytes::Bytes;
use mooseng_core::checksum::crc32c_of;
use mooseng_core::level::Level;
use mooseng_core::namespace::XATTR_VALUE_BYTES_MAX;
use mooseng_core::plant;
use mooseng_meta_raft::machine::ReplicatedState;
use std::borrow::Borrow;
use std::collections::{BTreeMap, VecDeque};

/// The newest image format this build supports.
pub const FORMAT: u8 = format_of(Level::NEWEST);
/// Each level has one format. The numbers up to this one belong to development builds, and are refused.
const FORMAT_OFFSET: u8 = 16;
/// Length of the image prefix that identifies the format.
pub const PREFIX_BYTES: usize = 8;

/// Returns the format if `start` begins an image that this build cannot read.
pub fn unsupported_format(start: &[u8]) -> Option<u8> {
    let format = start.strip_prefix(MAGIC)?.first()?;
    supported_level(*format).is_none().then_some(*format)
}

/// The level of the image that `start` begins, if it begins one.
pub fn level(start: &[u8]) -> Option<Level> {
    start.strip_prefix(MAGIC)?.first().and_then(|format| level_of(*format))
}

const fn format_of(level: Level) -> u8 {
    FORMAT_OFFSET + level.get()
}

/// The level of an image in this format.
fn level_of(format: u8) -> Option<Level> {
    Level::new(format.checked_sub(FORMAT_OFFSET)?.into())
}

fn supported_level(format: u8) -> Option<Level> {
    level_of(format).filter(|level| level.is_known())
}

const MAGIC: &[u8; 7] = b"mng-img";
const HEADER_BYTES: usize = 20;
/// The longest records have all extended attributes of an inode.
const RECORD_BYTES_MAX: usize = 2 * XATTR_VALUE_BYTES_MAX;
/// What a staged record has in addition.
const EDIT_HEADER_BYTES: usize = 8;
const PREAMBLE: u8 = 0;
const STAGED: u8 = 254;
const TRAILER: u8 = 255;
const TRAILER_BYTES: usize = 17;

/// Returns a state's image in chunks of the default size.
pub fn image(state: &State) -> ImageChunks {
    ImageChunks::new(state.clone(), CHUNK_BYTES)
}

/// An iterator that serializes a state chunk by chunk.
pub struct ImageChunks {
    state: State,
    chunk_bytes: usize,
    ordinal: u32,
    /// The tables that are not completely written yet.
    tables: VecDeque<TableWriter>,
    /// The trailer is written.
    finished: bool,
}

/// Continues writing one table into a chunk of a max length. Returns whether the table is complete.
type TableWriter = Box<dyn FnMut(&State, &mut Vec<u8>, usize) -> bool + Send + Sync>;

impl TableVisitor for BTreeMap<u8, TableWriter> {
    fn visit<S: 'static, T: Table>(&mut self, subject: fn(&State) -> &S, table: fn(&S) -> &T) {
        let mut last = None;
        let writer: TableWriter = Box::new(move |state, out, max| {
            let records = table(subject(state)).records(Option::clone(&last));
            put_after::<T::Record>(records, &mut last, out, max)
        });
        self.insert(T::Record::TABLE, writer);
    }
}

/// For the number of each table, whether the state's image has a record of it.
pub fn tables_in_use(state: &State) -> BTreeMap<u8, bool> {
    let mut writers = BTreeMap::<u8, TableWriter>::new();
    State::visit_tables(&mut writers);
    let has_record = |mut writer: TableWriter| {
        let mut out = Vec::new();
        writer(state, &mut out, 0);
        !out.is_empty()
    };
    writers.into_iter().map(|(number, writer)| (number, has_record(writer))).collect()
}

/// Writes the staged records with their derived values, which cannot be rebuilt from a part of a slot.
fn staged_writer(staged: &SlotRecords) -> TableWriter {
    let mut edits = staged.edits_since(&SlotRecords::default()).peekable();
    Box::new(move |_, out, max| {
        while let Some(edit) = edits.peek() {
            let before = out.len();
            out.u8(STAGED);
            edit.write(out);
            if out.len() > max && before > HEADER_BYTES {
                out.truncate(before);
                return false;
            }
            edits.next();
        }
        true
    })
}

impl ImageChunks {
    /// Chunks are at most `chunk_bytes` long, except those that hold a single larger record.
    pub fn new(state: State, chunk_bytes: usize) -> Self {
        assert!(chunk_bytes >= CHUNK_BYTES_MIN, "chunk size below the minimum");
        let chunk_bytes = plant!("control-small-chunks", chunk_bytes, CHUNK_BYTES_MIN);
        let mut by_number = BTreeMap::new();
        State::visit_tables(&mut by_number);
        let mut tables = VecDeque::from_iter(by_number.into_values());
        tables.push_back(staged_writer(&state.staged));
        Self { state, chunk_bytes, ordinal: 0, tables, finished: false }
    }

    /// Was the last chunk produced?
    pub fn is_finished(&self) -> bool {
        self.finished
    }

    /// Writes as many of the remaining records as fit into the chunk.
    fn fill(&mut self, out: &mut Vec<u8>) {
        if self.ordinal == 0 {
            out.u8(PREAMBLE);
            self.state.config.put(out);
            self.state.scalars.write(out);
        }
        while let Some(write) = self.tables.front_mut() {
            if !write(&self.state, out, self.chunk_bytes) {
                return;
            }
            self.tables.pop_front();
        }
        if out.len() + TRAILER_BYTES <= self.chunk_bytes || out.len() == HEADER_BYTES {
            out.u8(TRAILER);
            out.extend_from_slice(&self.state.hash().to_le_bytes());
            self.finished = true;
        }
    }
}

/// Writes the records after the key `last`, at least one if the chunk is empty, and advances `last`. Returns
/// whether all of them fit.
fn put_after<R: StateRecord>(
    records: impl Iterator<Item = (impl Borrow<R::Key>, impl Borrow<R>)>,
    last: &mut Option<R::Key>,
    out: &mut Vec<u8>,
    max: usize,
) -> bool {
    let after = last.clone();
    for (key, record) in records.filter(|(key, _)| after.as_ref() != Some(key.borrow())) {
        let (key, record) = (key.borrow(), record.borrow());
        let before = out.len();
        out.u8(R::TABLE);
        record.put(key, out);
        assert!(out.len() - before <= RECORD_BYTES_MAX, "record too long");
        if out.len() > max && before > HEADER_BYTES {
            out.truncate(before);
            return false;
        }
        *last = Some(key.clone());
    }
    true
}

impl ReplicatedState for State {
    type Restorer = Restorer;

    fn hash(&self) -> u128 {
        State::hash(self)
    }

    fn image(self, chunk_bytes: usize) -> impl Iterator<Item = Bytes> {
        ImageChunks::new(self, chunk_bytes)
    }

    fn level_of(chunk: &[u8]) -> Option<Level> {
        level(chunk)
    }

    fn restore_chunk(restorer: &mut Restorer, chunk: &[u8]) -> Result<(), String> {
        restorer.chunk(chunk).map_err(|error| error.to_string())
    }

    fn restored(restorer: Restorer) -> Result<Self, String> {
        restorer.finish().map_err(|error| error.to_string())
    }
}

impl Iterator for ImageChunks {
    type Item = Bytes;

    fn next(&mut self) -> Option<Bytes> {
        if self.finished {
            return None;
        }
        let mut chunk = Vec::with_capacity(self.chunk_bytes);
        chunk.resize(HEADER_BYTES, 0);
        self.fill(&mut chunk);
        let bytes_max = self.chunk_bytes.max(HEADER_BYTES + EDIT_HEADER_BYTES + RECORD_BYTES_MAX);
        assert!(chunk.len() > HEADER_BYTES && chunk.len() <= bytes_max, "chunk size out of bounds");
        let header = header(format_of(self.state.level()), self.ordinal, &chunk[HEADER_BYTES..]);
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
