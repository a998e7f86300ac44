//! The flushes that holders make for other sessions' queries, without returning a directory. Pure.
//!
//! ```text
//!   a query is held ──> a poll's reply has a new number ──> the holder commits its queue ──> its next poll has that number
//! ```
//!
//! The query then sees every local change that had returned when it began. Its reply has no lease, so the holder goes on.

use mooseng_core::id::SessionId;
use mooseng_core::limit;
use mooseng_core::time::Instant;
use std::collections::BTreeMap;
use std::time::Duration;

/// After this many flushes without a pause, queries recall their directories. Such a reader needs leases.
const IN_A_ROW_MAX: u32 = 64;
/// The same, if the holder sends no batch meanwhile. A plain `ls` needs fewer.
const IDLE_IN_A_ROW_MAX: u32 = 8;
const PAUSE: Duration = Duration::from_millis(50);
/// How long a holder is remembered after its last reader. It outlasts a held query.
const REMEMBERED_FOR: Duration = Duration::from_secs(1);
/// The bits of a number below its term. So no leader mistakes the answer to an earlier one.
const COUNTER_BITS: u32 = 40;

#[derive(Default)]
pub(super) struct FlushTable {
    /// The last number that was sent to any holder.
    last: u64,
    holders: BTreeMap<SessionId, HolderFlushes>,
}

#[derive(Default)]
struct HolderFlushes {
    wanted: u64,
    sent: u64,
    done: u64,
    in_a_row: u32,
    /// Those of them that followed the holder's last batch.
    idle_in_a_row: u32,
    /// When a query last needed a flush, or one ended.
    used_at: Instant,
}

impl FlushTable {
    /// The lowest number that no holder has got yet.
    pub(super) fn next_number(&mut self, term: u64) -> u64 {
        self.last = self.last.max(term << COUNTER_BITS);
        self.last + 1
    }

    pub(super) fn is_done(&self, holder: SessionId, number: u64) -> bool {
        number != 0 && self.holders.get(&holder).is_some_and(|flushes| flushes.done >= number)
    }

    /// Asks for a flush with this number or a higher one. Returns false if the holder has made too many in a row.
    pub(super) fn request(&mut self, holder: SessionId, number: u64, now: Instant) -> bool {
        let flushes = self.holders.entry(holder).or_default();
        if now >= flushes.used_at + PAUSE && flushes.done >= flushes.wanted {
            flushes.in_a_row = 0;
            flushes.idle_in_a_row = 0;
        }
        flushes.used_at = now;
        let is_allowed =
            flushes.in_a_row < limit!(IN_A_ROW_MAX, 2) && flushes.idle_in_a_row < IDLE_IN_A_ROW_MAX;
        if is_allowed {
            flushes.wanted = flushes.wanted.max(number);
        }
        is_allowed
    }

    pub(super) fn on_batch(&mut self, holder: SessionId) {
        if let Some(flushes) = self.holders.get_mut(&holder) {
            flushes.idle_in_a_row = 0;
        }
    }

    pub(super) fn is_awaited(&self, holder: SessionId) -> bool {
        self.holders.get(&holder).is_some_and(|flushes| flushes.done < flushes.wanted)
    }

    /// The number for a reply to the holder's poll, or 0.
    pub(super) fn send(&mut self, holder: SessionId) -> u64 {
        let Some(flushes) = self.holders.get_mut(&holder).filter(|flushes| flushes.done < flushes.wanted)
        else {
            return 0;
        };
        if flushes.sent < flushes.wanted {
            self.last += 1;
            flushes.sent = self.last;
            flushes.in_a_row += 1;
            flushes.idle_in_a_row += 1;
        }
        flushes.sent
    }

    /// Takes the number in a poll. Returns whether it is news.
    pub(super) fn finish(&mut self, holder: SessionId, number: u64, now: Instant) -> bool {
        let Some(flushes) = self.holders.get_mut(&holder) else { return false };
        let is_news = flushes.done < number && number <= flushes.sent;
        if is_news {
            flushes.done = number;
            flushes.used_at = now;
        }
        is_news
    }

    pub(super) fn expire(&mut self, now: Instant) {
        self.holders.retain(|_, flushes| now < flushes.used_at + REMEMBERED_FOR);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOLDER: SessionId = SessionId(1);
    const START: Instant = Instant::ZERO;

    /// Returns the number of a new query, if it gets its flush.
    fn query(table: &mut FlushTable, now: Instant) -> Option<u64> {
        let number = table.next_number(2);
        table.request(HOLDER, number, now).then_some(number)
    }

    #[test]
    fn a_query_waits_for_a_flush_that_was_asked_for_after_it() {
        let mut table = FlushTable::default();
        let first = query(&mut table, START).unwrap();
        assert!(!table.finish(HOLDER, first, START), "it was not sent yet");
        let sent = table.send(HOLDER);
        assert_eq!(table.send(HOLDER), sent, "the reply may be lost");
        let second = query(&mut table, START).unwrap();
        table.finish(HOLDER, (1 << COUNTER_BITS) + 9, START);
        assert!(!table.is_done(HOLDER, first), "an earlier leader has asked for that one");
        assert!(table.finish(HOLDER, sent, START));
        assert!(table.is_done(HOLDER, first) && !table.is_done(HOLDER, second) && table.is_awaited(HOLDER));
    }

    #[test]
    fn only_a_reader_without_a_pause_takes_the_directory() {
        for (is_busy, flushes) in [(true, IN_A_ROW_MAX), (false, IDLE_IN_A_ROW_MAX)] {
            let mut table = FlushTable::default();
            for _ in 0..flushes {
                assert!(query(&mut table, START).is_some());
                let sent = table.send(HOLDER);
                if is_busy {
                    table.on_batch(HOLDER);
                }
                table.finish(HOLDER, sent, START);
            }
            assert_eq!(query(&mut table, START), None);
            assert_eq!(table.send(HOLDER), 0);
            assert!(query(&mut table, START + PAUSE).is_some());
        }
    }
}
