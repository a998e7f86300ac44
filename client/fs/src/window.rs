//! A session's window of sequence numbers in one group or volume. Each change has its own number, and the group may
//! discard cached replies below the lowest one in flight. Pure.

use mooseng_core::id::GroupId;
use mooseng_net::convert::FailureDomain;
use std::collections::BTreeMap;

/// The sequence numbers in flight. All are within `width` of the lowest, which is the range that the server's
/// reply cache covers.
#[derive(Debug)]
pub(crate) struct Window {
    next: u64,
    width: u64,
    /// Each with the group to which its change goes.
    in_flight: BTreeMap<u64, GroupId>,
}

impl Window {
    pub(crate) fn new(domain: FailureDomain, width: u64) -> Self {
        assert!(width > 0, "the session window must be at least 1");
        let next = domain.range_start() + 1;
        Self { next, width, in_flight: BTreeMap::new() }
    }

    /// The next number, or `None` while the window is full. If `leaves_reserve`, the last quarter is left to others.
    pub(crate) fn take(&mut self, group: GroupId, leaves_reserve: bool) -> Option<u64> {
        let reserve = if leaves_reserve { self.width.div_ceil(4).min(self.width - 1) } else { 0 };
        if self.next - self.low_water() >= self.width - reserve {
            return None;
        }
        let sequence = self.next;
        self.next += 1;
        self.in_flight.insert(sequence, group);
        Some(sequence)
    }

    /// Releases a number whose reply is no longer needed.
    pub(crate) fn done(&mut self, sequence: u64) {
        let known = self.in_flight.remove(&sequence).is_some();
        assert!(known, "sequence {sequence} was released twice");
    }

    pub(crate) fn waits_for(&self, group: GroupId) -> bool {
        self.in_flight.values().any(|asked| *asked == group)
    }

    /// The lowest number that may still be retried.
    pub(crate) fn low_water(&self) -> u64 {
        self.in_flight.keys().next().copied().unwrap_or(self.next)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_oldest_unanswered_request_holds_the_window() {
        let group = GroupId::ROOT;
        let mut window = Window::new(FailureDomain::Group(group), 3);
        assert_eq!([(); 4].map(|()| window.take(group, false)), [Some(1), Some(2), Some(3), None]);
        window.done(2);
        assert_eq!((window.low_water(), window.take(group, false)), (1, None));
        window.done(1);
        assert_eq!(window.low_water(), 3);
        assert_eq!([(); 3].map(|()| window.take(group, false)), [Some(4), Some(5), None]);
    }

    #[test]
    fn waiting_changes_leave_numbers_for_the_batch_that_they_wait_for() {
        let group = GroupId::ROOT;
        let mut window = Window::new(FailureDomain::Group(group), 8);
        assert_eq!(std::iter::from_fn(|| window.take(group, true)).count(), 6);
        assert_eq!(std::iter::from_fn(|| window.take(group, false)).count(), 2);
    }
}
