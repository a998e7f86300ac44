//! Loans: a file may refer to a slice of another slot, whichever group has that slot.
//!
//! The *borrower* counts its own extents of the slice. The *lender*, which is the slice's slot, counts one reference for
//! each borrower, and alone knows where the parts are. So every slot can move by itself.
//!
//! ```text
//!   borrower                                      lender
//!                                                 Prepare: the loan is reserved
//!   the copy: borrowed, with a new serial ──────> Resolve: the loan has that serial
//!   the last extent goes: a return ─────────────> EndLoans: the loan ends
//!   ForgetReturns <──────────────────────────────
//! ```
//!
//! A return may arrive late or twice, and the borrower may have copied the slice again. So a return ends a loan only if
//! it has the loan's serial, and no transaction has reserved the loan. The lender then knows of every copy.

mod borrower;
mod check;
mod lender;
mod recount;
#[cfg(test)]
mod tests;

pub use borrower::SliceUse;
pub(crate) use check::LoanCheck;
pub use check::loan_defects;
pub use recount::recount_loans;

use crate::{Layout, Live, Scalars, SliceTime, State, fields};
use mooseng_core::class::{SliceFormat, StorageClass};
use mooseng_core::cross_checksum::SliceDigest;
use mooseng_core::id::{SliceId, Slot};
use mooseng_core::key::WrappedKey;
use mooseng_meta_store::keyed_records;

/// Orders the copies into one slot: its ownership epoch, and the log index of the copy in its group.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub(crate) struct LoanSerial {
    epoch: u64,
    index: u64,
}

impl LoanSerial {
    /// The serial of the copy that is being applied.
    pub(crate) fn now(layout: &Layout, scalars: &Scalars, borrower: Slot) -> Self {
        Self { epoch: layout.ownership(borrower).epoch, index: scalars.applied }
    }
}

/// The lender's record. It counts as one extent that covers the whole slice.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct Loan {
    /// That of the latest copy. `None` until one has committed.
    serial: Option<LoanSerial>,
    /// How many intents have reserved the loan.
    reservations: u32,
}

/// The borrower's record.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Borrowed {
    serial: LoanSerial,
    shared: SharedSlice,
    /// How many extents of this slot refer to the slice, and their total length.
    extents: u32,
    referred: u64,
    /// A file of this slot has received only some of the slice's bytes.
    pub(super) is_mixed: bool,
}

/// A stored slice, as it was at a copy. Its plain length and the class of its format never change.
///
/// A rewrite makes the rest outdated. That serves a recovery in which the lender has lost its record.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct SharedSlice {
    pub(crate) plain_length: u32,
    pub(crate) format: SliceFormat,
    time: SliceTime,
    stored_id: SliceId,
    class: StorageClass,
    length: u32,
    digest: Option<SliceDigest>,
    key: Option<WrappedKey>,
}

/// Says that a slot had no extent of a slice at some time after the copy with this serial.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LoanReturn {
    pub borrower: Slot,
    pub slice: SliceId,
    serial: LoanSerial,
}

fields!(closed struct LoanSerial { epoch, index });
fields!(struct Loan { serial, reservations });
fields!(struct Borrowed { serial, shared, extents, referred, is_mixed });
fields!(struct SharedSlice { plain_length, format, time, stored_id, class, length, digest, key });
fields!(struct LoanReturn { borrower, slice, serial });

keyed_records! {
    152 => Loan: (SliceId, Slot),
    153 => Borrowed: (Slot, SliceId),
    154 => LoanSerial: (Slot, SliceId),
}

impl SharedSlice {
    /// `None` unless the state has the slice on chunk servers.
    fn of(state: &State, slice: SliceId) -> Option<Self> {
        let stored_id = state.data.stored_id(slice);
        let live = state.data.live.get(&stored_id).filter(|live| !live.is_inline())?;
        let Live { plain_length, time, class, length, digest, .. } = *live;
        let key = state.data.slice_keys.get(&stored_id).copied();
        Some(Self { plain_length, format: live.format(), time, stored_id, class, length, digest, key })
    }

    /// Can both describe one slice, at different times?
    fn agrees_with(&self, other: &Self) -> bool {
        if self.stored_id == other.stored_id {
            return *self == Self { time: self.time, ..*other };
        }
        self.plain_length == other.plain_length && self.format.class == other.format.class
    }
}
