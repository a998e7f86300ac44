//! The borrower's side of a loan. An extent is counted in its file's slot, whether the slice is its own or borrowed.

use super::{Borrowed, LoanReturn, LoanSerial, SharedSlice};
use crate::data::recent::{FileChange, is_thinned};
use crate::{Backups, Data, Layout, Moves, Scalars, SliceTime, State};
use mooseng_core::class::SliceFormat;
use mooseng_core::id::{InodeId, SliceId, Slot};
use mooseng_core::plant;

/// A slice, as the files of one slot use it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SliceUse {
    /// Of a borrowed slice, these two are as of the copy, and without a key version.
    pub format: SliceFormat,
    pub time: SliceTime,
    /// Its plain bytes.
    pub length: u32,
    /// The bytes that the slot refers to. A lender refers to all.
    pub referred: u64,
    pub is_inline: bool,
}

impl Data {
    /// Describes a slice that this file refers to.
    pub fn slice_use(&self, inode: InodeId, slice: SliceId) -> Option<SliceUse> {
        if inode.slot() != slice.slot() {
            let Borrowed { shared, referred, .. } = self.borrowed.get(&(inode.slot(), slice))?;
            return Some(SliceUse {
                format: SliceFormat { key: None, ..shared.format },
                time: shared.time,
                length: shared.plain_length,
                referred: *referred,
                is_inline: false,
            });
        }
        let live = self.resolve_record(slice)?;
        Some(SliceUse {
            format: live.format(),
            time: live.time,
            length: live.plain_length,
            referred: live.referred.into(),
            is_inline: live.is_inline(),
        })
    }

    /// Begins or renews a loan. The caller must add an extent, and pass the serial to the lender.
    pub(crate) fn borrow_slice(
        &mut self,
        layout: &Layout,
        scalars: &Scalars,
        borrower: Slot,
        slice: SliceId,
        shared: SharedSlice,
    ) {
        let key = (borrower, slice);
        let serial = LoanSerial::now(layout, scalars, borrower);
        self.returns.remove(&key);
        if self.borrowed.change(&key, |borrowed| borrowed.serial = serial).is_none() {
            self.borrowed.insert(key, Borrowed { serial, shared, extents: 0, referred: 0, is_mixed: false });
        }
    }

    /// Counts one more extent of a file.
    pub(crate) fn count_extent(&mut self, inode: InodeId, slice: SliceId) {
        if inode.slot() == slice.slot() {
            return self.add_ref(slice);
        }
        let record = self.borrowed.change(&(inode.slot(), slice), |borrowed| borrowed.extents += 1);
        assert!(record.is_some(), "{inode:?} refers to {slice:?}, which its slot has not borrowed");
    }

    /// Counts one extent less. The slot's last one frees or returns the slice.
    pub(crate) fn uncount_extent(&mut self, backups: &Backups, inode: InodeId, slice: SliceId) {
        if inode.slot() == slice.slot() {
            return self.release(backups, slice);
        }
        let key = (inode.slot(), slice);
        let record = self.borrowed.change(&key, |borrowed| borrowed.extents -= 1).copied();
        assert!(record.is_some(), "{inode:?} releases {slice:?}, which its slot has not borrowed");
        if let Some(Borrowed { extents: 0, serial, .. }) = record {
            self.borrowed.remove(&key);
            plant!("loan-never-returned", _ = self.returns.insert(key, serial), ());
        }
    }

    /// Adjusts the bytes of a slice that a file's slot refers to.
    pub(crate) fn count_bytes(&mut self, inode: InodeId, slice: SliceId, gained: u32, lost: u32) {
        if inode.slot() == slice.slot() {
            return self.adjust_referred(slice, gained, lost);
        }
        self.borrowed.change(&(inode.slot(), slice), |borrowed| {
            borrowed.referred = (borrowed.referred + u64::from(gained)).saturating_sub(lost.into());
            if is_thinned(borrowed.shared.plain_length, borrowed.referred, lost) {
                self.recent_files.push(FileChange::Thinned(inode.slot(), slice));
            }
        });
    }

    pub fn has_returns(&self) -> bool {
        !self.returns.is_empty()
    }

    /// The returns that their lenders have not accepted yet, from `first` on.
    pub fn returns_from(&self, first: Option<LoanReturn>) -> impl Iterator<Item = LoanReturn> {
        let returns = self.returns.iter_starting(first.map(|first| (first.borrower, first.slice)).as_ref());
        returns.map(|(&(borrower, slice), &serial)| LoanReturn { borrower, slice, serial })
    }

    /// False also if the slot has borrowed the slice again since.
    pub fn has_return(&self, returned: &LoanReturn) -> bool {
        self.returns.get(&(returned.borrower, returned.slice)) == Some(&returned.serial)
    }

    pub(crate) fn forget_return(&mut self, layout: &Layout, moves: &Moves, returned: &LoanReturn) {
        if self.has_return(returned) && !moves.is_frozen(layout, returned.borrower) {
            self.returns.remove(&(returned.borrower, returned.slice));
        }
    }
}

impl State {
    /// What a copy must know of a slice that this file refers to. `None` if it is inline.
    pub(crate) fn shared_slice(&self, inode: InodeId, slice: SliceId) -> Option<SharedSlice> {
        if inode.slot() != slice.slot() {
            return self.data.borrowed.get(&(inode.slot(), slice)).map(|borrowed| borrowed.shared);
        }
        SharedSlice::of(self, slice)
    }
}
