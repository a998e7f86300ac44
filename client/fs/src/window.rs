//! A session's window of sequence numbers in one group. Each change has its own number, and the group may
//! discard cached replies below the lowest one in flight. Pure.

use mooseng_core::id::GroupId;
use mooseng_net::convert::SEQUENCE_RANGE_BITS;
use std::collections::BTreeSet;

/// The sequence numbers in flight. All are within `width` of the lowest, which is the range that the server's
/// reply cache covers.
#[derive(Debug)]
pub(crate) struct Window {
    next: u64,
    width: u64,
    in_flight: BTreeSet<u64>,
}

impl Window {
    pub(crate) fn new(group: GroupId, width: u64) -> Self {
        assert!(width > 0, "the session window must be at least 1");
        let next = (group.0.saturating_sub(GroupId::ROOT.0) << SEQUENCE_RANGE_BITS) + 1;
        Self { next, width, in_flight: BTreeSet::new() }
    }

    /// The next number, or `None` while the window is full.
    pub(crate) fn take(&mut self) -> Option<u64> {
        if self.next - self.low_water() >= self.width {
            return None;
        }
        let sequence = self.next;
        self.next += 1;
        self.in_flight.insert(sequence);
        Some(sequence)
    }

    /// Releases a number whose reply is no longer needed.
    pub(crate) fn done(&mut self, sequence: u64) {
        let known = self.in_flight.remove(&sequence);
        assert!(known, "sequence {sequence} was released twice");
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.in_flight.is_empty()
    }

    /// The lowest number that may still be retried.
    pub(crate) fn low_water(&self) -> u64 {
        self.in_flight.first().copied().unwrap_or(self.next)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_oldest_unanswered_request_holds_the_window() {
        let mut window = Window::new(GroupId::ROOT, 3);
        assert_eq!(
            [window.take(), window.take(), window.take(), window.take()],
            [Some(1), Some(2), Some(3), None]
        );
        window.done(2);
        assert_eq!((window.low_water(), window.take()), (1, None));
        window.done(1);
        assert_eq!(
            (window.low_water(), window.take(), window.take(), window.take()),
            (3, Some(4), Some(5), None)
        );
    }
}
