//! Saves what a command replaces: file data before they change, and all else at the end of the command.

use super::{UndoKey, UndoRecord, Verdict};
use crate::volumes::is_held_file;
use crate::{Inode, Keyed, Namespace, State, Undo};
use mooseng_core::id::InodeId;
use mooseng_core::namespace::{ContentChange, Op, Subject};
use mooseng_core::{plant, probe};
use std::ops::Range;

/// Besides the command's limit, a change may take this many steps for each range that it writes.
const STEPS_PER_RANGE: usize = 2;

impl Undo {
    fn needs_record(&self, inode: InodeId, record: &Inode) -> bool {
        record.since < self.numbers_of(inode).current && may_be_in_snapshot(inode, record)
    }

    /// The live inode, if its next change makes a record.
    fn unsaved_inode<'a>(&self, namespace: &'a Namespace, inode: InodeId) -> Option<&'a Inode> {
        if !self.numbers_of(inode).is_saving() {
            return None;
        }
        namespace.inodes().get(&inode).filter(|record| self.needs_record(inode, record))
    }

    fn replaced_ranges(&self, op: &Op) -> Option<(InodeId, Vec<Range<u64>>)> {
        if !self.has_saving_scope() {
            return None;
        }
        let Subject::Contents(change) = op.shape().subject else { return None };
        let file = op.written_file()?;
        let range = match change {
            // Any older data beyond the file's end were saved when it shrank.
            ContentChange::Lengthen | ContentChange::Write { append: true, .. } => return None,
            ContentChange::Write { extents, .. } => {
                let ranges =
                    extents.iter().map(|new| new.offset..new.offset.saturating_add(new.length.into()));
                return Some((file, ranges.collect()));
            }
            ContentChange::Copy { offset, length, .. } | ContentChange::Punch { offset, length } => {
                offset..offset.saturating_add(length)
            }
            ContentChange::Resize(size) => size..u64::MAX,
        };
        Some((file, vec![range]))
    }
}

impl State {
    /// Lets the tables list their old values until [`Self::end_saving`].
    pub(crate) fn begin_saving(&mut self) {
        if self.undo.has_saving_scope() {
            self.namespace.begin_tracking();
            self.quotas.begin_tracking();
        }
    }

    pub(crate) fn end_saving(&mut self) {
        if !self.namespace.inodes().is_tracking() {
            return;
        }
        let replaced = self.namespace.end_tracking();
        let further_names = self.quotas.end_tracking();
        for (id, old) in replaced.inodes.iter() {
            let is_unchanged = match (old, self.namespace.inodes().get(id)) {
                (Some(old), Some(new)) => *new == old.with_atime(new.atime),
                _ => false,
            };
            if !is_unchanged {
                self.save_inode(*id, old.clone());
            }
        }
        self.save_values(&replaced.entries);
        self.save_values(&replaced.xattrs);
        self.save_values(&replaced.acls);
        self.save_values(&replaced.targets);
        self.save_values(&further_names);
    }

    /// Saves a range that is about to change, and returns whether it is done. It takes at least one step, and a further
    /// call with the same range continues.
    pub(crate) fn save_first(&mut self, file: InodeId, range: Range<u64>, work_left: &mut usize) -> bool {
        self.open_undo_record(file).is_none_or(|target| self.fill_record(target, range, work_left))
    }

    /// Saves all of a range. The callers have bounded that by [`Self::waits_to_save`] or [`Self::save_first`].
    pub(crate) fn save_range(&mut self, file: InodeId, range: Range<u64>) {
        if plant!("undo-skips-holes", true, self.extents_in(file, range.start, range.end).next().is_some()) {
            let mut work_left = usize::MAX;
            self.save_first(file, range, &mut work_left);
        }
    }

    /// Prepares for a change of the inode. Returns the record that takes what the change replaces.
    pub(super) fn open_undo_record(&mut self, inode: InodeId) -> Option<UndoKey> {
        if !self.undo.numbers_of(inode).is_saving() {
            return None;
        }
        self.save_inode(inode, self.namespace.inodes().old_value(&inode).cloned());
        self.undo.kept_record(UndoKey::first_of(inode)).map(|(key, _)| key)
    }

    fn save_inode(&mut self, inode: InodeId, old: Option<Inode>) {
        let numbers = self.undo.numbers_of(inode);
        if !numbers.is_saving() {
            return;
        }
        let key = UndoKey { inode, until: numbers.current };
        if let Some(record) = old.filter(|old| self.undo.needs_record(inode, old))
            && !self.undo.undo_records.contains(&key)
        {
            probe!("a change makes an undo record");
            let inode = Keyed { key: inode, record };
            self.undo
                .insert_record(key, UndoRecord { inode, verdict: Verdict::Unjudged, file: None, bytes: 0 });
        }
        if self.namespace.inodes().get(&inode).is_some_and(|live| live.since != numbers.current) {
            self.namespace.change_inode(&inode, |live| live.since = numbers.current);
        }
    }

    /// Does only a snapshot make this change take memory? Removals do not count, nor do commits, whose data are written.
    pub fn grows_by_undo_record(&self, op: &Op) -> bool {
        let counts = matches!(
            op.shape().subject,
            Subject::Attributes | Subject::Rename | Subject::Contents(ContentChange::Lengthen)
        );
        let mut changed = op.changed_inodes().into_iter().flatten();
        counts && changed.any(|inode| self.undo.unsaved_inode(&self.namespace, inode).is_some())
    }

    /// Must the leader save in steps before this change? A volume has steps of its own for that.
    pub fn waits_to_save(&self, op: &Op, work_max: u32) -> bool {
        let Some((file, ranges)) = self.undo.replaced_ranges(op).filter(|(file, _)| file.volume().is_none())
        else {
            return false;
        };
        let steps_max = (work_max as usize).saturating_add(STEPS_PER_RANGE * ranges.len());
        let mut steps = 0;
        for range in ranges {
            steps += self.steps_to_save(file, range, steps_max - steps);
            if steps > steps_max {
                return true;
            }
        }
        false
    }

    /// The start and the end of each range that the change replaces and that is not fully saved.
    pub fn unsaved_ranges<'a>(&'a self, op: &Op) -> impl Iterator<Item = (u64, u64)> + use<'a> {
        let (file, ranges) = self.undo.replaced_ranges(op).unwrap_or_default();
        let unsaved = ranges.into_iter().filter(move |range| self.steps_to_save(file, range.clone(), 0) > 0);
        unsaved.map(|range| (range.start, range.end))
    }

    /// Stops counting once the steps exceed `steps_max`.
    fn steps_to_save(&self, file: InodeId, range: Range<u64>, steps_max: usize) -> usize {
        let unsaved = self.undo.unsaved_inode(&self.namespace, file);
        let (layers, size) = match (unsaved, self.undo.kept_record(UndoKey::first_of(file))) {
            (Some(live), _) => (Vec::new(), live.size()),
            (None, Some((key, record))) => (self.undo.layers(file, key.until), record.size()),
            (None, None) => return 0,
        };
        let mut steps = 0;
        for piece in self.undo.pieces(file, &layers, range.start..range.end.min(size)) {
            if layers.first().is_none_or(|target| self.undo.first_gap(*target, piece.range.clone()).is_some())
            {
                steps +=
                    self.extents_of_piece(&piece).take((steps_max - steps).saturating_add(1)).count().max(1);
            }
            if steps > steps_max {
                break;
            }
        }
        steps
    }
}

/// No tree contains an inode without a name.
pub(super) fn may_be_in_snapshot(inode: InodeId, record: &Inode) -> bool {
    record.links > 0 && !is_held_file(inode)
}
