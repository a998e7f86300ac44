//! The read-ahead window: it doubles with each sequential read and resets on a random one. Pure.

/// Max bytes per read-ahead request.
const BLOCK_BYTES: u64 = 1 << 20;
const WINDOW_BYTES_FIRST: u64 = 128 << 10;
/// Reads of one stream may come a little out of order.
const SLACK_BYTES: u64 = 512 << 10;

#[derive(Debug, Default)]
pub(super) struct ReadAhead {
    /// The expected offset of the next sequential read.
    next: u64,
    window: u64,
    /// Data before this offset were already requested.
    requested: u64,
}

impl ReadAhead {
    /// Records a read. Returns the blocks to prefetch, as (start, end).
    pub(super) fn read(&mut self, offset: u64, length: u64, size: u64, window_max: u64) -> Vec<(u64, u64)> {
        let end = offset.saturating_add(length);
        let is_sequential =
            offset <= self.next.saturating_add(SLACK_BYTES) && end.saturating_add(SLACK_BYTES) >= self.next;
        if is_sequential && offset >= self.next {
            self.window = (self.window * 2).clamp(WINDOW_BYTES_FIRST, window_max.max(WINDOW_BYTES_FIRST));
        } else if !is_sequential {
            (self.window, self.requested) = (0, 0);
        }
        self.next = if is_sequential { self.next.max(end) } else { end };
        let target = self.next.saturating_add(self.window).min(size);
        let mut start = self.requested.max(self.next);
        let mut blocks = Vec::new();
        // Prefetch at least half a window, or the rest of the file, to avoid many small requests.
        if self.window > 0 && (target.saturating_sub(start) >= self.window / 2 || target == size) {
            while start < target {
                let end = (start + BLOCK_BYTES).min(target);
                blocks.push((start, end));
                start = end;
            }
            self.requested = start;
        }
        blocks
    }

    /// The stream no longer needs data before this offset.
    pub(super) fn keep_from(&self) -> u64 {
        self.next.saturating_sub(SLACK_BYTES)
    }

    /// Records that the prefetched blocks were dropped.
    pub(super) fn clear(&mut self) {
        self.requested = 0;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const WINDOW_MAX: u64 = 4 << 20;

    #[test]
    fn sequential_reads_grow_the_window_and_prefetch_each_block_once() {
        let size = 100 << 20;
        let mut ahead = ReadAhead::default();
        let mut covered = 128 << 10;
        let mut farthest = 0;
        for step in 0..200u64 {
            let offset = step * (128 << 10);
            for (start, end) in ahead.read(offset, 128 << 10, size, WINDOW_MAX) {
                assert_eq!(start, covered, "no overlap and no gap");
                assert!(end - start <= BLOCK_BYTES);
                covered = end;
            }
            farthest = farthest.max(covered - offset);
            assert!(covered >= offset + (128 << 10), "always ahead");
        }
        assert!(farthest <= WINDOW_MAX + (128 << 10) && farthest > WINDOW_MAX / 2, "{farthest}");
    }

    #[test]
    fn random_reads_prefetch_nothing() {
        let mut ahead = ReadAhead::default();
        ahead.read(0, 4_096, 1 << 30, WINDOW_MAX);
        for step in 1..50u64 {
            let offset = (step * 7_919 % 1_000) << 20;
            assert_eq!(ahead.read(offset, 4_096, 1 << 30, WINDOW_MAX), []);
        }
    }

    #[test]
    fn read_ahead_stops_at_end_of_file() {
        let mut ahead = ReadAhead::default();
        assert_eq!(ahead.read(0, 4_096, 6_000, WINDOW_MAX), [(4_096, 6_000)]);
        assert_eq!(ahead.read(4_096, 1_904, 6_000, WINDOW_MAX), []);
    }

    #[test]
    fn slightly_reordered_reads_count_as_sequential() {
        let mut ahead = ReadAhead::default();
        let step = 128 << 10;
        let mut blocks = 0;
        for pair in 0..20u64 {
            blocks += ahead.read((2 * pair + 1) * step, step, 1 << 30, WINDOW_MAX).len();
            blocks += ahead.read(2 * pair * step, step, 1 << 30, WINDOW_MAX).len();
        }
        assert!(blocks > 4 && ahead.window > WINDOW_BYTES_FIRST);
    }
}
