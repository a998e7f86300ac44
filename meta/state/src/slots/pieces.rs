//! Cuts the edits of a slot move into pieces that fit into log entries. A piece may end within an edit.

use crate::{Field, SlotRecords};
use bytes::Bytes;
use mooseng_meta_store::edits::RecordEdits;

/// Encodes each piece on demand, so its memory does not grow with the slots.
pub struct EditPieces {
    edits: RecordEdits,
    buffer: Vec<u8>,
}

impl EditPieces {
    pub fn new(older: &SlotRecords, newer: &SlotRecords) -> Self {
        Self { edits: newer.edits_since(older), buffer: Vec::new() }
    }

    /// Returns the next piece. Only the last one is shorter than `bytes`; it may be empty.
    pub fn take(&mut self, bytes: usize) -> Bytes {
        while self.buffer.len() < bytes
            && let Some(edit) = self.edits.next()
        {
            edit.write(&mut self.buffer);
        }
        let rest = self.buffer.split_off(self.buffer.len().min(bytes));
        std::mem::replace(&mut self.buffer, rest).into()
    }
}
