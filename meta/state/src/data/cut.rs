//! Cuts: ranges of files whose extents are hidden and still have to be deleted.
//!
//! One log entry deletes a limited number of extents. If a removal, truncation, hole punch or overwrite
//! affects more, a cut records the rest for later entries. Reads do not see these extents.
//!
//! ```text
//!   extents, by their ends    5    9    12    20    31    40    55
//!   a cut                          (9 .................. 40)           hides 12, 20 and 31
//! ```
//!
//! Extents that end exactly at a border of the cut are not hidden, so a new extent that covers the whole
//! range is visible. Cuts of a file never overlap. Cuts outlive a removed file.

use super::extent_table::{ExtentTable, Extents};
use crate::{Backups, Data, ExtentKey, ExtentRecord, State, StateTable, fields};
use mooseng_core::id::{InodeId, SliceId};
use mooseng_core::namespace::FileExtent;
use mooseng_core::{plant, probe};
use mooseng_meta_store::by_slot::SlotWalk;
use mooseng_meta_store::keyed_records;
use mooseng_meta_store::tree::Walk;

/// A hidden range, keyed by its inode and its end.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Cut {
    pub(crate) from: u64,
}

impl Cut {
    /// Does this cut, whose key is `border`, hide the extent with this key?
    fn hides(self, border: ExtentKey, extent: ExtentKey) -> bool {
        border.inode == extent.inode && self.from < extent.end && extent.end < border.end
    }
}

fields!(struct Cut { from });
keyed_records! { 20 => Cut: ExtentKey where |key, cut| cut.from < key.end, }

type Cuts<'a> = SlotWalk<'a, StateTable<Cut>, Walk<'a, ExtentKey, Cut>>;

/// Iterates over visible extents, skipping those that cuts hide.
pub(super) struct VisibleExtents<'a> {
    extents: &'a ExtentTable,
    walk: Extents<'a>,
    cuts: Cuts<'a>,
    /// The first cut that ends after the last extent.
    cut: Option<(&'a ExtentKey, &'a Cut)>,
}

impl<'a> VisibleExtents<'a> {
    /// Starts at `first`, or at the first extent of all.
    pub(super) fn new(data: &'a Data, first: Option<&ExtentKey>) -> Self {
        let walk = data.extents.iter_starting(first);
        let mut cuts = data.cuts.iter_starting(first);
        let cut = cuts.next();
        Self { extents: &data.extents, walk, cuts, cut }
    }
}

impl Iterator for VisibleExtents<'_> {
    type Item = (InodeId, FileExtent);

    fn next(&mut self) -> Option<Self::Item> {
        loop {
            let (key, extent) = self.walk.next()?;
            while self
                .cut
                .is_some_and(|(border, _)| (border.inode.slot(), *border) <= (key.inode.slot(), key))
            {
                self.cut = self.cuts.next();
            }
            match self.cut {
                Some((border, cut)) if cut.hides(*border, key) => self.walk = self.extents.iter_from(border),
                _ => return Some((key.inode, extent.ending_at(key.end))),
            }
        }
    }
}

impl Data {
    /// The slice and the length of each extent that is hidden and not deleted yet, unless the slice is borrowed.
    pub fn hidden_extents(&self) -> impl Iterator<Item = (SliceId, u32)> + '_ {
        let cuts = self.cuts.iter();
        cuts.flat_map(|(border, cut)| self.hidden(*border, *cut))
            .filter(|(key, extent)| key.inode.slot() == extent.slice.slot())
            .map(|(_, extent)| (extent.slice, extent.length))
    }

    /// The extents that a cut hides, in order.
    fn hidden(&self, border: ExtentKey, cut: Cut) -> impl Iterator<Item = (ExtentKey, ExtentRecord)> + '_ {
        let first = ExtentKey { end: cut.from.saturating_add(1), ..border };
        self.extents
            .iter_from(&first)
            .take_while(move |(key, _)| key.inode == border.inode && key.end < border.end)
    }

    /// The cuts of a file that overlap a range, in order.
    pub(crate) fn cuts_in(
        &self,
        inode: InodeId,
        from: u64,
        to: u64,
    ) -> impl Iterator<Item = (ExtentKey, Cut)> + '_ {
        let walk = self.cuts.iter_from(&ExtentKey { inode, end: from.saturating_add(1) });
        let walk = walk.map(|(border, cut)| (*border, *cut));
        walk.take_while(move |(border, cut)| border.inode == inode && cut.from < to)
    }

    /// The total length of the visible extents that end after `from`, up to `to`. Does not read each of them.
    fn visible_length(&self, inode: InodeId, from: u64, to: u64) -> u64 {
        let length = |from: u64, to| self.extents.length_between(inode, from.saturating_add(1), to);
        let cuts = self.cuts_in(inode, from, to);
        let hidden: u64 = cuts.map(|(border, cut)| length(cut.from.max(from), to.min(border.end - 1))).sum();
        length(from, to) - hidden
    }

    /// Hides every extent that ends within the range. Merges overlapping cuts.
    pub(crate) fn hide(&mut self, inode: InodeId, from: u64, to: u64) {
        let overlapping: Vec<(ExtentKey, Cut)> = self.cuts_in(inode, from, to).collect();
        let (mut start, mut end) = (from, to);
        for (border, cut) in overlapping {
            (start, end) = (start.min(cut.from), end.max(border.end));
            self.cuts.remove(&border);
            self.deletable = self.deletable.saturating_sub(1);
        }
        self.cuts.insert(ExtentKey { inode, end }, Cut { from: start });
    }

    /// Lets a new extent end at `end`: deletes a hidden extent with that key, and splits the cut there.
    pub(super) fn split_cut_at(&mut self, backups: &Backups, inode: InodeId, end: u64) {
        let key = ExtentKey { inode, end };
        let Some((border, cut)) = self.cuts.first_from(&key).map(|(border, cut)| (*border, *cut)) else {
            return;
        };
        if !cut.hides(border, key) {
            return;
        }
        probe!("a write lies in a range that is still being cut out");
        if let Some(extent) = self.extents.remove(&key) {
            self.delete_hidden_extent(backups, key, extent);
        }
        self.cuts.insert(key, cut);
        self.cuts.insert(border, Cut { from: end });
    }

    /// Deletes hidden extents from the start of each cut, up to the command's deletion limit.
    pub(crate) fn delete_hidden(&mut self, backups: &Backups) {
        while self.deletable > 0
            && let Some((border, cut)) = self.cuts.iter().next().map(|(border, cut)| (*border, *cut))
        {
            self.delete_in(backups, border, cut);
        }
    }

    /// Like [`Self::delete_hidden`], for one file.
    pub(crate) fn delete_hidden_of(&mut self, backups: &Backups, inode: InodeId) {
        while self.deletable > 0 {
            let next = self.cuts_in(inode, 0, u64::MAX).next();
            let Some((border, cut)) = next else { return };
            self.delete_in(backups, border, cut);
        }
    }

    fn delete_in(&mut self, backups: &Backups, border: ExtentKey, cut: Cut) {
        let mut from = cut.from;
        while self.deletable > 0 {
            self.deletable -= 1;
            let next = self.hidden(border, Cut { from }).next();
            let Some((key, extent)) = next else {
                self.cuts.remove(&border);
                return;
            };
            let removed = self.extents.remove(&key);
            assert!(removed.is_some(), "it was just found");
            self.delete_hidden_extent(backups, key, extent);
            from = key.end;
        }
        probe!("the rest of a cut is left for the next entry");
        self.cuts.change(&border, |cut| cut.from = from);
    }

    fn delete_hidden_extent(&mut self, backups: &Backups, key: ExtentKey, extent: ExtentRecord) {
        self.unindex_inline(extent.slice, key);
        self.count_bytes(key.inode, extent.slice, 0, extent.length);
        self.uncount_extent(backups, key.inode, extent.slice);
    }

    /// How many extents there are, hidden ones included.
    pub fn extents_count(&self) -> usize {
        self.extents.len()
    }

    /// All extents, including hidden ones.
    pub(crate) fn all_extents(&self) -> impl Iterator<Item = (InodeId, FileExtent)> + '_ {
        self.extents.iter().map(|(key, extent)| (key.inode, extent.ending_at(key.end)))
    }
}

impl State {
    /// Are any cuts left to delete?
    pub fn has_cuts(&self) -> bool {
        plant!(
            "collection-stops-halfway",
            !self.data.cuts.is_empty(),
            crate::planted::has_cuts_in_files(self)
        )
    }

    /// Removes a range from a file, but only hides most of its extents for later deletion. No extent may
    /// cross the start of the range. Returns how many bytes extents covered in the range.
    pub(crate) fn cut_later(&mut self, inode: InodeId, from: u64, to: u64) -> u64 {
        let mut covered = 0;
        // An extent that reaches to the end or beyond it would not be hidden.
        let last = self.extents_in(inode, to.saturating_sub(1), to).next();
        if let Some(last) = last {
            assert!(last.offset >= from, "{last:?} reaches into {from}..{to}");
            covered += last.clipped(from, to).map_or(0, |inside| u64::from(inside.length));
            self.cut(inode, &last, from, to);
        }
        let hidden = self.data.visible_length(inode, from, to);
        if hidden > 0 {
            probe!("extents are left for later entries to delete");
            self.data.hide(inode, from, to);
        }
        covered + hidden
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Reader, StateConfig, StateRecord};

    #[test]
    fn a_merged_cut_covers_both_ranges() {
        let inode = InodeId::from_raw(0x0452_5000_0000_0002).expect("a file");
        let merged = |(from, to): (u64, u64)| {
            let mut state = State::new(StateConfig::default());
            state.data.hide(inode, 20, 50);
            state.data.hide(inode, from, to);
            let cuts = state.data.cuts_in(inode, 0, u64::MAX);
            cuts.map(|(border, cut)| (cut.from, border.end)).collect::<Vec<_>>()
        };
        let ranges = [(10, 30), (30, 40), (30, 70), (10, 70)];
        assert_eq!(ranges.map(merged), [[(10, 50)], [(20, 50)], [(20, 70)], [(10, 70)]]);
    }

    #[test]
    fn the_bytes_of_a_cut_are_pinned() {
        let inode = InodeId::from_raw(0x0452_5000_0000_0002).expect("file 2 of region 1, slot 1317");
        let (key, cut) = (ExtentKey { inode, end: u64::MAX }, Cut { from: 4_096 });
        let mut bytes = Vec::new();
        cut.put(&key, &mut bytes);
        let hex: String = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
        assert_eq!((Cut::TABLE, hex.as_str()), (0x14, "0200000000505204ffffffffffffffff001000000000000000"));
        assert_eq!(Cut::take(&mut Reader::new(&bytes)), Ok((key, cut)));
        bytes[8..24].fill(9);
        assert_eq!(Cut::take(&mut Reader::new(&bytes)), Err("Cut"));
    }
}
