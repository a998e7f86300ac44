//! Saved ranges of file data. Their extents belong to the record's *undo file*; the rest of a saved range was a hole.
//!
//! An undo file has no inode, so no client can name it. Only workers reach it, with grants and compactions.

use super::{UndoKey, UndoRecord, Verdict};
use crate::{COUNTER_MAX, State, Undo, fields};
use mooseng_core::extent::total_length;
use mooseng_core::id::{IdKind, InodeId};
use mooseng_core::namespace::{Attr, FileExtent, NewSlice};
use mooseng_core::random::mix;
use mooseng_core::{plant, probe};
use mooseng_meta_store::keyed_records;
use std::ops::Range;

/// No federation has a region with this number.
const UNDO_REGION: u8 = 63;

/// Keyed by its record and its end. The ranges of a record neither overlap nor touch.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct SavedRange {
    pub(super) start: u64,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct UndoFile(pub(super) UndoKey);

fields!(struct SavedRange { start });
fields!(struct UndoFile { 0 });

keyed_records! {
    220 => SavedRange: (UndoKey, u64),
    221 => UndoFile: InodeId,
}

/// A range of an old file, and the file that has its extents now. Without one, it is a hole.
pub(super) struct Piece {
    pub(super) range: Range<u64>,
    pub(super) file: Option<InodeId>,
}

pub fn is_undo_file(file: InodeId) -> bool {
    file.region() == UNDO_REGION
}

impl Undo {
    /// The file whose old data an undo file has. Any other file is its own original.
    pub fn original_of(&self, file: InodeId) -> InodeId {
        self.undo_files.get(&file).map_or(file, |owner| owner.0.inode)
    }

    /// The record's first saved range that ends after this offset.
    pub(super) fn saved_range_after(&self, key: UndoKey, offset: u64) -> Option<Range<u64>> {
        let ((of, end), range) = self.saved_ranges.first_from(&(key, offset.checked_add(1)?))?;
        (*of == key).then_some(range.start..*end)
    }

    /// The first part of the range that the record lacks.
    pub(super) fn first_gap(&self, key: UndoKey, range: Range<u64>) -> Option<Range<u64>> {
        let covering = self.saved_range_after(key, range.start).filter(|saved| saved.start <= range.start);
        let start = covering.map_or(range.start, |saved| saved.end);
        let end = self.saved_range_after(key, start).map_or(range.end, |saved| saved.start.min(range.end));
        (start < end).then_some(start..end)
    }

    /// Divides a range by the first layer that has saved each byte. The live file has the rest.
    pub(super) fn pieces<'a>(
        &'a self,
        inode: InodeId,
        layers: &'a [UndoKey],
        mut range: Range<u64>,
    ) -> impl Iterator<Item = Piece> + 'a {
        let mut next_ranges = vec![Some(0..0); layers.len()];
        std::iter::from_fn(move || {
            if range.is_empty() {
                return None;
            }
            let mut piece = Piece { range: range.clone(), file: Some(inode) };
            for (layer, next) in layers.iter().zip(&mut next_ranges) {
                if next.as_ref().is_some_and(|saved: &Range<u64>| saved.end <= range.start) {
                    *next = self.saved_range_after(*layer, range.start);
                }
                let Some(saved) = next else { continue };
                if saved.start <= range.start {
                    piece.range.end = piece.range.end.min(saved.end);
                    piece.file = self.undo_records.get(layer).and_then(|record| record.file);
                    break;
                }
                piece.range.end = piece.range.end.min(saved.start);
            }
            range.start = piece.range.end;
            Some(piece)
        })
    }

    fn add_saved_range(&mut self, key: UndoKey, range: Range<u64>) {
        assert!(range.start <= range.end, "{range:?} is reversed");
        let start = self.saved_ranges.remove(&(key, range.start)).map_or(range.start, |before| before.start);
        let after = self.saved_range_after(key, range.end).filter(|after| after.start == range.end);
        self.saved_ranges.insert((key, after.map_or(range.end, |after| after.end)), SavedRange { start });
    }

    /// The id comes from a hash, because a counter would have to stay after the last snapshot.
    fn file_of(&mut self, key: UndoKey) -> InodeId {
        if let Some(file) = self.undo_records.get(&key).and_then(|record| record.file) {
            return file;
        }
        let hash = mix(mix(key.inode.raw()) ^ u64::from(key.until.0));
        let counters = (0..=COUNTER_MAX).map(|step| hash.wrapping_add(step) & COUNTER_MAX);
        let mut ids =
            counters.filter_map(|counter| InodeId::new(UNDO_REGION, IdKind::File, key.inode.slot(), counter));
        let file =
            ids.find(|id| !self.undo_files.contains(id)).expect("a slot has more ids than fit into memory");
        self.undo_files.insert(file, UndoFile(key));
        self.undo_records.change(&key, |record| record.file = Some(file));
        file
    }
}

impl State {
    /// The attributes by which workers store a file's extents. An undo file keeps the class of its time.
    pub fn storage_attr(&self, file: InodeId) -> Option<Attr> {
        let Some(UndoFile(key)) = self.undo.undo_files.get(&file) else { return self.attr(file) };
        Some(Attr { links: 0, ..self.undo.undo_records.get(key)?.inode.record.attr(file) })
    }

    /// Prepares for a worker that stores a range of a file or an undo file anew. Older records read that range, too.
    /// The newest one whose class forbids the new slices gets the old ones.
    pub(crate) fn keep_past_classes(&mut self, file: InodeId, range: Range<u64>, slices: &[NewSlice]) {
        let own = self.undo.undo_files.get(&file).map(|owner| owner.0);
        let inode = self.undo.original_of(file);
        let present = self.storage_attr(file).map(|attr| attr.class);
        let forbids = |record: &UndoRecord| {
            let class = record.inode.record.class();
            Some(class) != present
                && slices.iter().any(|new| !class.may_share(new.format.class, new.plain_length))
        };
        let older = self
            .undo
            .chain_from(own.unwrap_or(UndoKey::first_of(inode)))
            .find(|(key, record)| Some(*key) != own && record.verdict != Verdict::Dropped && forbids(record));
        let older = older.and_then(|(key, _)| self.undo.kept_record(key)).map(|(key, _)| key);
        let Some(older) = plant!("snapshot-follows-live-class", older, None) else { return };
        probe!("a snapshot keeps data in their old class");
        let layers = self.undo.layers(inode, older.until);
        let read = self.undo.pieces(inode, &layers, range).filter(|piece| piece.file == Some(file));
        for piece in Vec::from_iter(read) {
            self.fill_record(older, piece.range, &mut { usize::MAX });
        }
    }

    pub(super) fn extents_of_piece<'a>(
        &'a self,
        piece: &Piece,
    ) -> impl Iterator<Item = FileExtent> + use<'a> {
        let Range { start, end } = piece.range;
        let extents = piece.file.into_iter().flat_map(move |file| self.extents_in(file, start, end));
        extents.filter_map(move |extent| extent.clipped(start, end))
    }

    /// The first extents of a piece, and where they end. It takes at least one step.
    fn take_from_piece(&self, piece: &Piece, work_left: &mut usize) -> (Vec<FileExtent>, u64) {
        let mut rest = self.extents_of_piece(piece);
        let extents = Vec::from_iter(rest.by_ref().take((*work_left).max(1)));
        *work_left = work_left.saturating_sub(extents.len().max(1));
        (extents, rest.next().map_or(piece.range.end, |next| next.offset))
    }

    /// Gives a record what it reads from newer layers in this range, so no read changes. Returns whether it is done.
    pub(super) fn fill_record(&mut self, key: UndoKey, range: Range<u64>, work_left: &mut usize) -> bool {
        let end = self.undo.undo_records.get(&key).map_or(0, |record| record.size().min(range.end));
        let layers = self.undo.layers(key.inode, key.until);
        let mut start = range.start;
        while let Some(gap) = self.undo.first_gap(key, start..end) {
            if *work_left == 0 && start > range.start {
                return false;
            }
            let piece = self.undo.pieces(key.inode, &layers, gap).next().expect("a gap is not empty");
            let (extents, taken_end) = self.take_from_piece(&piece, work_left);
            if !extents.is_empty() {
                let file = self.undo.file_of(key);
                extents.iter().for_each(|extent| self.insert_extent(file, extent));
                self.undo.count_saved_bytes(key, total_length(&extents), 0);
            }
            self.undo.add_saved_range(key, piece.range.start..taken_end);
            start = taken_end;
        }
        true
    }

    /// Moves the first data out of a dropped record. Returns false if it has none.
    pub(super) fn merge_range(
        &mut self,
        dropped: UndoKey,
        target: Option<UndoKey>,
        work_left: &mut usize,
    ) -> bool {
        let Some(range) = self.undo.saved_range_after(dropped, 0) else { return false };
        let file = self.undo.undo_records.get(&dropped).and_then(|record| record.file);
        let mut filling_left = *work_left;
        let (extents, end) = self.take_from_piece(&Piece { range: range.clone(), file }, work_left);
        if let Some(target) = plant!("undo-merge-loses-data", target, None) {
            probe!("saved data move to an older record");
            let is_done = self.fill_record(target, range.start..end, &mut filling_left);
            *work_left = filling_left.min(*work_left);
            if !is_done {
                return true;
            }
        }
        if let Some(file) = file {
            extents.iter().for_each(|extent| self.cut(file, extent, range.start, end));
            self.undo.count_saved_bytes(dropped, 0, total_length(&extents));
        }
        if end == range.end {
            self.undo.saved_ranges.remove(&(dropped, range.end));
        } else {
            self.undo.saved_ranges.insert((dropped, range.end), SavedRange { start: end });
        }
        true
    }
}
