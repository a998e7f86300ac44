//! Applies the sweep's verdicts, and deletes dropped records in steps. No change saves into a dropped record, so each
//! step makes it smaller.

use super::{UndoKey, UndoRecord, Verdict};
use crate::{State, Undo};
use mooseng_core::history::SnapshotNumber;
use mooseng_core::id::VolumeId;
use mooseng_core::probe;

impl Undo {
    pub(super) fn judge_record(&mut self, key: UndoKey, needed_by: Option<SnapshotNumber>) {
        let verdict = needed_by.map_or(Verdict::Dropped, Verdict::NeededBy);
        if self.undo_records.get(&key).is_some_and(|record| record.verdict < verdict)
            && let Some(record) = self.remove_record(key)
        {
            self.insert_record(key, UndoRecord { verdict, ..record });
        }
    }

    /// Lets the sweep judge all kept records again, by the catalog of a recovery.
    pub(crate) fn forget_verdicts(&mut self) {
        for (key, _, verdict) in Vec::from_iter(self.all_records()) {
            if matches!(verdict, Verdict::NeededBy(_))
                && let Some(record) = self.remove_record(key)
            {
                self.insert_record(key, UndoRecord { verdict: Verdict::Unjudged, ..record });
            }
        }
    }

    pub fn has_dropped_records(&self) -> bool {
        self.scope_with_dropped_records().is_some()
    }

    fn scope_with_dropped_records(&self) -> Option<Option<VolumeId>> {
        self.undo_totals.first_key_from(&(Verdict::Dropped, None)).map(|(_, scope)| scope)
    }
}

impl State {
    pub(super) fn merge_dropped_records(&mut self, mut work_left: usize) {
        let Some(scope) = self.undo.scope_with_dropped_records() else { return };
        let mut after = None;
        while work_left > 0 {
            let next = self.undo.records(scope, Verdict::Dropped, after).next();
            let Some((key, _)) = next else { return };
            self.merge_record(key, &mut work_left);
            after = Some(key);
        }
    }

    fn merge_record(&mut self, key: UndoKey, work_left: &mut usize) {
        let target = self.undo.kept_record(key).map(|(target, _)| target);
        while *work_left > 0 {
            if self.undo.merge_value(key, target) {
                *work_left -= 1;
            } else if !self.merge_range(key, target, work_left) {
                *work_left -= 1;
                if let Some(file) = self.undo.remove_record(key).and_then(|record| record.file) {
                    self.undo.undo_files.remove(&file);
                }
                return;
            }
        }
        probe!("a dropped record is left for the next entry");
    }
}
