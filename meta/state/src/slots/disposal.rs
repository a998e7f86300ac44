//! Hands the records of departed slots to the caller of `apply`. Freeing a million files would hold up the group.

use crate::{SlotRecords, State};
use mooseng_core::limit;
use std::sync::Arc;

/// `apply` frees up to this many records itself.
const FREED_RECORDS_MAX: usize = 4_096;

#[derive(Clone, Default)]
pub(crate) struct Disposal {
    /// Counts the copies of the state since records were last discarded.
    copies: Arc<()>,
    discarded: Option<Arc<Discarded>>,
}

/// Records that a state no longer has.
pub struct Discarded {
    records: SlotRecords,
    copies: Arc<()>,
}

impl Discarded {
    pub fn bytes(&self) -> usize {
        self.records.summary().bytes
    }

    /// Does an earlier copy of the state have them, too? The task that drops the last reference frees them.
    pub fn is_shared(&self) -> bool {
        Arc::strong_count(&self.copies) > 1
    }
}

impl State {
    pub(crate) fn discard(&mut self, records: SlotRecords) {
        if records.summary().records > limit!(FREED_RECORDS_MAX, 8) {
            let copies = std::mem::take(&mut self.disposal.copies);
            self.disposal.discarded = Some(Arc::new(Discarded { records, copies }));
        }
    }

    /// What the last command has discarded.
    pub fn take_discarded(&mut self) -> Option<Arc<Discarded>> {
        self.disposal.discarded.take()
    }
}
