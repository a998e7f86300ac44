//! The set of quarantined parts, numbered in order of detection so that callers can fetch only new ones. No
//! I/O.

use mooseng_core::id::PartId;
use std::collections::BTreeMap;
use std::ops::Bound;

#[derive(Default, Debug)]
pub(super) struct Quarantine {
    parts: BTreeMap<PartId, u64>,
    by_number: BTreeMap<u64, PartId>,
    last: u64,
}

impl Quarantine {
    /// Adds a part. A part that is already quarantined keeps its number.
    pub(super) fn add(&mut self, part: PartId) {
        if !self.parts.contains_key(&part) {
            self.last += 1;
            self.parts.insert(part, self.last);
            self.by_number.insert(self.last, part);
        }
    }

    pub(super) fn remove(&mut self, part: PartId) {
        if let Some(number) = self.parts.remove(&part) {
            self.by_number.remove(&number);
        }
    }

    pub(super) fn len(&self) -> u64 {
        self.parts.len() as u64
    }

    /// Returns up to `limit` parts numbered above `after`, with their numbers. Numbers start at 1.
    pub(super) fn since(&self, after: u64, limit: usize) -> Vec<(u64, PartId)> {
        let rest = self.by_number.range((Bound::Excluded(after), Bound::Unbounded));
        rest.take(limit).map(|(number, part)| (*number, *part)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use mooseng_core::id::{SliceId, Slot};

    #[test]
    fn parts_are_listed_once_in_order_of_detection() {
        let part =
            |number| PartId { slice: SliceId::new(0, Slot::new(1).unwrap(), number).unwrap(), index: 0 };
        let mut quarantine = Quarantine::default();
        for number in [7, 3, 7, 5] {
            quarantine.add(part(number));
        }
        assert_eq!(quarantine.since(0, 2), [(1, part(7)), (2, part(3))]);
        assert_eq!(quarantine.since(2, 9), [(3, part(5))]);
        quarantine.remove(part(3));
        quarantine.remove(part(4));
        assert_eq!((quarantine.len(), quarantine.since(0, 9)), (2, vec![(1, part(7)), (3, part(5))]));
        quarantine.add(part(3));
        assert_eq!(quarantine.since(3, 9), [(4, part(3))], "a re-added part gets a new number");
    }
}
