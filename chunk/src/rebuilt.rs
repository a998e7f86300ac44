//! Records which parts this server reported as rebuilt, in order, so that a delete based on an older
//! inventory cannot remove them. No I/O.
//!
//! A rebuild may succeed with a part that was already stored here. The part's incarnation then stays the
//! same, so only the mark (the count of rebuilds) shows that the inventory is stale.

use mooseng_core::id::PartId;
use mooseng_core::limit;
use std::collections::BTreeMap;

/// Max parts remembered. A mark older than an evicted entry cannot delete any part.
const REMEMBERED_MAX: usize = 65_536;

#[derive(Default, Debug)]
pub(crate) struct RecentRebuilds {
    /// Number of successful rebuilds so far.
    count: u64,
    /// Rebuilds up to this number have been evicted.
    evicted: u64,
    last: BTreeMap<PartId, u64>,
    order: BTreeMap<u64, PartId>,
}

impl RecentRebuilds {
    pub(crate) fn mark(&self) -> u64 {
        self.count
    }

    /// Records a successful rebuild. Call it before sending the reply.
    pub(crate) fn record(&mut self, part: PartId) {
        self.count += 1;
        if let Some(before) = self.last.insert(part, self.count) {
            self.order.remove(&before);
        }
        self.order.insert(self.count, part);
        if self.last.len() > limit!(REMEMBERED_MAX, 1)
            && let Some((oldest, part)) = self.order.pop_first()
        {
            self.last.remove(&part);
            self.evicted = oldest;
        }
    }

    /// Whether a request based on the inventory at `mark` may delete `part`.
    pub(crate) fn may_delete(&self, part: PartId, mark: u64) -> bool {
        let stale = mark < self.evicted || self.last.get(&part).is_some_and(|rebuilt_at| *rebuilt_at > mark);
        !stale
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use mooseng_core::id::{SliceId, Slot};

    fn part(number: u64) -> PartId {
        PartId { slice: SliceId::new(0, Slot::new(1).unwrap(), number).unwrap(), index: 0 }
    }

    #[test]
    fn a_part_rebuilt_after_the_mark_is_not_deletable() {
        let mut rebuilt = RecentRebuilds::default();
        rebuilt.record(part(1));
        let before = rebuilt.mark();
        rebuilt.record(part(2));
        assert!(rebuilt.may_delete(part(1), before) && !rebuilt.may_delete(part(2), before));
        rebuilt.record(part(1));
        assert!(!rebuilt.may_delete(part(1), before) && rebuilt.may_delete(part(1), rebuilt.mark()));
        assert!(rebuilt.may_delete(part(3), before));
    }

    #[test]
    fn a_mark_older_than_an_evicted_entry_cannot_delete() {
        let mut rebuilt = RecentRebuilds::default();
        (0..REMEMBERED_MAX as u64 + 10).for_each(|number| rebuilt.record(part(number + 1)));
        assert!(!rebuilt.may_delete(part(1), 9) && rebuilt.may_delete(part(1), 10));
        assert_eq!((rebuilt.last.len(), rebuilt.order.len()), (REMEMBERED_MAX, REMEMBERED_MAX));
    }
}
