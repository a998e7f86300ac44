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

use crate::store::field::keyed_records;
use crate::{Live, fields};
use mooseng_core::class::StorageClass;
use mooseng_core::cross_checksum::SliceDigest;
use mooseng_core::id::{SliceId, Slot};

/// Orders the copies into one slot: its ownership epoch, and the log index of the copy in its group.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub(crate) struct LoanSerial {
    epoch: u64,
    index: u64,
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
    format: SliceFormat,
    /// How many extents of this slot refer to the slice, and their total length.
    extents: u32,
    referred: u64,
    /// A file of this slot has received only some of the slice's bytes.
    pub(super) is_mixed: bool,
}

/// The properties of a stored slice that never change.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct SliceFormat {
    pub(crate) class: StorageClass,
    pub(crate) length: u32,
    digest: Option<SliceDigest>,
}

/// Says that a slot had no extent of a slice at some time after the copy with this serial.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LoanReturn {
    pub borrower: Slot,
    pub slice: SliceId,
    serial: LoanSerial,
}

fields!(struct LoanSerial { epoch, index });
fields!(struct Loan { serial, reservations });
fields!(struct Borrowed { serial, format, extents, referred, is_mixed });
fields!(struct SliceFormat { class, length, digest });
fields!(struct LoanReturn { borrower, slice, serial });

keyed_records! {
    152 => Loan: (SliceId, Slot),
    153 => Borrowed: (Slot, SliceId),
    154 => LoanSerial: (Slot, SliceId),
}

impl SliceFormat {
    fn of(live: &Live) -> Self {
        Self { class: live.class, length: live.length, digest: live.digest }
    }
}
