//! Lists what has changed between two snapshots, without a visit to what has not.

use super::{UndoKey, Verdict};
use crate::volumes::joined;
use crate::{State, Undo, fields};
use mooseng_core::history::SnapshotNumber;
use mooseng_core::id::{InodeId, Slot};
use std::ops::Range;

/// Where a listing continues. A verdict only moves a record towards the end, so none is missed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct DiffCursor {
    verdict: Verdict,
    key: UndoKey,
}

fields!(struct DiffCursor { verdict, key });

impl Undo {
    /// A slot's inodes of the snapshot `old` that changed before `new`, and perhaps some outside its tree. It visits `limit`
    /// records, so a page may be empty. An inode may appear on two pages.
    pub fn changed_inodes(
        &self,
        slot: Slot,
        old: SnapshotNumber,
        new: SnapshotNumber,
        from: Option<DiffCursor>,
        limit: usize,
    ) -> (Vec<InodeId>, Option<DiffCursor>) {
        let start = (Verdict::Unjudged, UndoKey::first_in(slot));
        let Some(index) = self.undo_index.partition(slot) else { return (Vec::new(), None) };
        let records_from = |start| {
            let records =
                index.iter_from(&(slot, start)).map(|((_, (verdict, key)), since)| (*verdict, *key, *since));
            records.take_while(move |(verdict, ..)| *verdict <= Verdict::NeededBy(old))
        };
        let mut records = records_from(from.map_or(start, |from| (from.verdict, from.key)));
        let mut inodes = Vec::new();
        for _ in 0..limit.max(1) {
            let Some((verdict, key, since)) = records.next() else { return (inodes, None) };
            if old < new && matches!(verdict, Verdict::NeededBy(number) if number >= new) {
                let before_new = Verdict::NeededBy(SnapshotNumber(new.0 - 1));
                records = records_from((before_new, start.1));
            } else if since < old && (old..new).contains(&key.until) {
                inodes.push(key.inode);
            }
        }
        (inodes, records.next().map(|(verdict, key, _)| DiffCursor { verdict, key }))
    }
}

impl State {
    /// Ranges of the file at `new`, outside which it has the bytes that it had at `old`. The last one covers all that
    /// exceeds the limit.
    pub fn changed_ranges(
        &self,
        inode: InodeId,
        old: SnapshotNumber,
        new: SnapshotNumber,
        limit: usize,
    ) -> Vec<Range<u64>> {
        let size_at = |number| self.attr_at(number, inode).map_or(0, |attr| attr.size);
        let size = size_at(new);
        let common = size.min(size_at(old));
        let mut layers = self.undo.layers(inode, old);
        layers.retain(|key| key.until < new);
        let saved = self.undo.pieces(inode, &layers, 0..common).filter(|piece| piece.file != Some(inode));
        let mut changed = saved.map(|piece| piece.range).chain((common < size).then_some(common..size));
        let mut ranges = joined(changed.by_ref().take(limit.max(1)));
        if let (Some(last), Some(_)) = (ranges.last_mut(), changed.next()) {
            last.end = size;
        }
        ranges
    }
}
