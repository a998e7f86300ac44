//! Checks the invariants of undo records. The checks of all extents cover those of undo files.

use super::{UndoFile, UndoKey, UndoRecord, Verdict, is_undo_file};
use crate::State;

impl State {
    pub(crate) fn check_undo(&self) -> Result<(), String> {
        let mut newer: Option<(UndoKey, &UndoRecord)> = None;
        for (key, record) in self.undo.undo_records.iter() {
            let next_since = match newer.filter(|(newer, _)| newer.inode == key.inode) {
                Some((_, newer)) => Some(newer.since()),
                None => self.namespace.inodes().get(&key.inode).map(|live| live.since),
            };
            // While nothing is saved, a returning inode gets no `since`.
            let numbers = self.undo.numbers_of(key.inode);
            let is_read = numbers.ended < key.until && key.until <= numbers.current;
            if is_read && next_since.is_some_and(|since| since < key.until) {
                return Err(defect(*key, "overlaps the next version"));
            }
            self.check_undo_record(*key, record).map_err(|what| defect(*key, what))?;
            newer = Some((*key, record));
        }
        for ((key, value_key), value) in self.undo.saved_values.iter() {
            if !self.undo.undo_records.contains(key) || !value.fits(key.inode, value_key) {
                return Err(defect(*key, "is missing, or has a malformed value"));
            }
        }
        let mut before = None;
        for (&(key, end), range) in self.undo.saved_ranges.iter() {
            let record = self.undo.undo_records.get(&key);
            let fits = record.is_some_and(|record| range.start < end && end <= record.size());
            if !fits || before.is_some_and(|(of, end)| of == key && end >= range.start) {
                return Err(defect(key, "is missing, or has a malformed range"));
            }
            before = Some((key, end));
        }
        let files = self.undo.undo_records.iter().filter_map(|(_, record)| record.file);
        if self.undo.undo_files.len() != files.count() {
            return Err("an undo file has no undo record".into());
        }
        let mut rebuilt = self.undo.clone();
        rebuilt.rebuild_indexes();
        if !rebuilt.undo_index.iter().eq(self.undo.undo_index.iter())
            || rebuilt.undo_totals != self.undo.undo_totals
        {
            return Err("the index or the totals of undo records differ from the records".into());
        }
        Ok(())
    }

    fn check_undo_record(&self, key: UndoKey, record: &UndoRecord) -> Result<(), &'static str> {
        if record.inode.key != key.inode || record.since() >= key.until {
            return Err("has another inode, or serves no number");
        }
        if key.inode.volume().is_none() && key.until > self.undo.numbers_of(key.inode).current {
            return Err("is ahead of its group");
        }
        if matches!(record.verdict, Verdict::NeededBy(number) if number <= record.since() || number > key.until)
        {
            return Err("is kept for a snapshot that it does not serve");
        }
        let mut bytes = 0;
        if let Some(file) = record.file {
            if self.undo.undo_files.get(&file) != Some(&UndoFile(key)) || !is_undo_file(file) {
                return Err("has no valid undo file");
            }
            for extent in self.extents_in(file, 0, u64::MAX) {
                if self.undo.first_gap(key, extent.offset..extent.end()).is_some() {
                    return Err("has an extent outside its saved ranges");
                }
                bytes += u64::from(extent.length);
            }
        }
        if bytes == record.bytes { Ok(()) } else { Err("miscounts its bytes") }
    }
}

fn defect(key: UndoKey, what: &str) -> String {
    format!("{}: its undo record for snapshot {} {what}", key.inode, key.until.0)
}
