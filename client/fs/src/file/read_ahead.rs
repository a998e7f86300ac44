//! Finds the streams in the reads of one handle, and decides what to prefetch for them. Pure.
//!
//! A stream is sequential, or has a fixed stride, forwards or backwards. Reads that fit none prefetch nothing.

use std::collections::VecDeque;
use std::ops::Range;

/// Max bytes per read-ahead request. Sequential blocks end at its multiples, as the parts of a large file do. A block
/// across two parts would cost a second call and a copy.
const BLOCK_BYTES: u64 = 1 << 20;
const WINDOW_BYTES_FIRST: u64 = 128 << 10;
/// A window grows beyond this only if the reader waits for prefetched blocks.
const LIMIT_BYTES_FIRST: u64 = 2 << 20;
/// Reads of one stream may come a little out of order.
const SLACK_BYTES: u64 = 512 << 10;
const STREAMS_MAX: usize = 4;
/// A stride shows after two earlier reads of its stream.
const HISTORY_READS: usize = 2 * STREAMS_MAX;
/// A stream ends after this many reads that are not its own.
const IDLE_READS_MAX: u64 = 256;
/// Max prefetched records of a stride. Each is a request.
const RECORDS_MAX: u64 = 16;

#[derive(Debug)]
pub(super) struct ReadAhead {
    /// Each with the number of its last read, the oldest first.
    streams: Vec<(u64, Pattern)>,
    /// The latest reads, the newest first.
    history: VecDeque<Range<u64>>,
    reads: u64,
    /// Max window. Waits raise it and waste lowers it, so it approaches throughput times latency.
    limit: u64,
    /// The length of the last sequential stream that was displaced. The kernel splits a large random read into such a stream.
    run_bytes: u64,
}

impl Default for ReadAhead {
    fn default() -> Self {
        Self {
            streams: Vec::new(),
            history: VecDeque::new(),
            reads: 0,
            limit: LIMIT_BYTES_FIRST,
            run_bytes: 0,
        }
    }
}

impl ReadAhead {
    /// Records a read. Returns the blocks to prefetch, as (start, end).
    pub(super) fn read(&mut self, offset: u64, length: u64, size: u64, window_max: u64) -> Vec<(u64, u64)> {
        let read = offset..offset.saturating_add(length);
        self.limit = self.limit.min(window_max).max(WINDOW_BYTES_FIRST);
        self.reads += 1;
        self.streams.retain(|(last, _)| self.reads - last <= IDLE_READS_MAX);
        let mut blocks = Vec::new();
        if let Some(mut pattern) = self.take_stream(&read) {
            blocks = match &mut pattern {
                Pattern::Sequential(stream) => stream.advance(&read, size, self.limit),
                Pattern::Strided(stream) => stream.advance(offset, size, self.limit),
            };
            if self.streams.len() == STREAMS_MAX
                && let (_, Pattern::Sequential(ended)) = self.streams.remove(0)
            {
                self.run_bytes = ended.next - ended.start;
            }
            self.streams.push((self.reads, pattern));
        }
        self.history.truncate(HISTORY_READS - 1);
        self.history.push_front(read);
        blocks
    }

    /// The stream that a read continues or begins.
    fn take_stream(&mut self, read: &Range<u64>) -> Option<Pattern> {
        let length = read.end - read.start;
        let is_sequential = self.history.iter().any(|earlier| follows(read, earlier.end));
        let known = self.streams.iter().rposition(|(_, pattern)| match pattern {
            Pattern::Sequential(stream) => {
                let is_late = read.start < stream.next && read.end.saturating_add(SLACK_BYTES) >= stream.next;
                let has_skipped = is_sequential && pattern.pending().contains(&read.start);
                follows(read, stream.next) || is_late || has_skipped
            }
            Pattern::Strided(stream) => stream.record(1) == Some(read.start) && stream.length == length,
        });
        if let Some(at) = known {
            return Some(self.streams.remove(at).1);
        }
        let is_start = self.history.is_empty() && follows(read, 0);
        if is_start || is_sequential {
            // Random reads are sometimes adjacent, so only the start of a file gets a large window at once.
            let window = if is_start { WINDOW_BYTES_FIRST / 2 } else { length };
            let start = read.start;
            let likely_end = (!is_start).then(|| start.saturating_add(self.run_bytes));
            return Some(Pattern::Sequential(Sequential {
                start,
                likely_end,
                next: start,
                window,
                requested: 0,
            }));
        }
        let step = self.history.iter().enumerate().find_map(|(at, second)| {
            let step = read.start.wrapping_sub(second.start) as i64;
            let first = second.start.wrapping_sub(step as u64);
            let repeats = self.history.range(at + 1..).any(|earlier| earlier.start == first);
            (repeats && step.unsigned_abs() >= length).then_some(step)
        })?;
        let stream = Strided { last: read.start, length, step, depth: 1, requested: 0 };
        (1..=BLOCK_BYTES).contains(&length).then_some(Pattern::Strided(stream))
    }

    /// May a stream still read from this block?
    pub(super) fn needs(&self, from: u64, to: u64) -> bool {
        self.streams.iter().any(|(_, pattern)| {
            let pending = pattern.pending();
            let slack = if matches!(pattern, Pattern::Sequential(_)) { SLACK_BYTES } else { 0 };
            from < pending.end && pending.start.saturating_sub(slack) < to
        })
    }

    /// Records that the prefetched blocks of a range were dropped.
    pub(super) fn forget(&mut self, from: u64, to: u64) {
        for (_, pattern) in &mut self.streams {
            let pending = pattern.pending();
            if from < pending.end && pending.start < to {
                match pattern {
                    Pattern::Sequential(stream) => stream.requested = 0,
                    Pattern::Strided(stream) => stream.requested = 0,
                }
            }
        }
    }

    /// Records that a read has to wait for a prefetched block.
    pub(super) fn on_wait(&mut self) {
        self.limit = self.limit.saturating_mul(2);
    }

    /// Records that prefetched blocks were never read.
    pub(super) fn on_waste(&mut self) {
        self.limit /= 2;
    }
}

/// Does a read begin at `end`, or a few reads of its length later?
fn follows(read: &Range<u64>, end: u64) -> bool {
    let gap_max = (read.end - read.start).saturating_mul(3).min(SLACK_BYTES);
    read.start.checked_sub(end).is_some_and(|gap| gap <= gap_max)
}

#[derive(Debug)]
enum Pattern {
    Sequential(Sequential),
    Strided(Strided),
}

impl Pattern {
    /// The range between the reader and the farthest requested byte.
    fn pending(&self) -> Range<u64> {
        match self {
            Self::Sequential(stream) => stream.next..stream.requested.max(stream.next),
            Self::Strided(stream) => {
                let farthest = stream.record(stream.requested).unwrap_or(stream.last);
                stream.last.min(farthest)..stream.last.max(farthest).saturating_add(stream.length)
            }
        }
    }
}

#[derive(Debug)]
struct Sequential {
    start: u64,
    /// Prefetch stops here. Once the reader has passed it, the window is at most the distance to it.
    likely_end: Option<u64>,
    /// The expected offset of the next read.
    next: u64,
    window: u64,
    /// Data before this offset were already requested.
    requested: u64,
}

impl Sequential {
    fn advance(&mut self, read: &Range<u64>, size: u64, limit: u64) -> Vec<(u64, u64)> {
        if read.start >= self.next {
            self.window = self.window.saturating_mul(2).min(limit);
        }
        self.next = self.next.max(read.end);
        let window = self.likely_end.map_or(self.window, |end| self.window.min(end.abs_diff(self.next)));
        let mut target = self.next.saturating_add(window).min(size);
        let mut start = self.requested.max(self.next);
        let mut blocks = Vec::new();
        // Prefetch at least half a window, or the rest of the file, to avoid many small requests.
        if target.saturating_sub(start) >= window / 2 || target == size {
            if window >= 2 * BLOCK_BYTES && target < size {
                // A full window then asks for one slice at a time. Each further one would cost two seeks.
                target -= target % (window / 2 / BLOCK_BYTES * BLOCK_BYTES);
            }
            while start < target {
                let end = (start + 1).next_multiple_of(BLOCK_BYTES).min(target);
                blocks.push((start, end));
                start = end;
            }
            self.requested = start;
        }
        blocks
    }
}

/// Records of `length` bytes, each `step` bytes after the one before.
#[derive(Debug)]
struct Strided {
    /// The offset of the last read.
    last: u64,
    length: u64,
    step: i64,
    /// How many records after it should be requested, and how many were.
    depth: u64,
    requested: u64,
}

impl Strided {
    fn record(&self, ahead: u64) -> Option<u64> {
        self.last.checked_add_signed(self.step.checked_mul(ahead as i64)?)
    }

    fn advance(&mut self, offset: u64, size: u64, limit: u64) -> Vec<(u64, u64)> {
        self.last = offset;
        self.requested = self.requested.saturating_sub(1);
        self.depth = (self.depth * 2).min(limit / self.length).clamp(1, RECORDS_MAX);
        let mut blocks = Vec::new();
        while self.requested < self.depth {
            let Some(start) = self.record(self.requested + 1).filter(|start| *start < size) else { break };
            blocks.push((start, start.saturating_add(self.length).min(size)));
            self.requested += 1;
        }
        blocks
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
            ahead.on_wait();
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
    fn a_long_stream_is_prefetched_in_whole_blocks() {
        let mut ahead = ReadAhead::default();
        let size = 20 * BLOCK_BYTES;
        let blocks = (0..size).step_by(100_000).flat_map(|at| ahead.read(at, 100_000, size, WINDOW_MAX));
        let late: Vec<_> = blocks.filter(|(_, to)| *to > 2 * BLOCK_BYTES).collect();
        assert_eq!(late, (2..20).map(|at| (at * BLOCK_BYTES, (at + 1) * BLOCK_BYTES)).collect::<Vec<_>>());
    }

    #[test]
    fn a_full_window_asks_for_whole_slices() {
        let mut ahead = ReadAhead::default();
        for at in 0..40 {
            ahead.on_wait();
            let blocks = ahead.read(at * BLOCK_BYTES, BLOCK_BYTES, 1 << 30, 8 * BLOCK_BYTES);
            if let Some((from, _)) = blocks.first().filter(|_| at >= 20) {
                assert_eq!((from % (4 * BLOCK_BYTES), blocks.len()), (0, 4));
            }
        }
    }

    /// Reads a page at each of these numbers, of 16,384. Returns the misses, and the prefetched pages.
    fn play(pages: impl Iterator<Item = u64>) -> (u64, u64) {
        let mut ahead = ReadAhead::default();
        let mut blocks: Vec<(u64, u64)> = Vec::new();
        let mut misses = 0;
        let mut prefetched = 0;
        for offset in pages.map(|page| page * 4_096) {
            blocks.retain(|(from, to)| ahead.needs(*from, *to));
            misses += u64::from(!blocks.iter().any(|(from, to)| (*from..*to).contains(&offset)));
            for (from, to) in ahead.read(offset, 4_096, 64 << 20, WINDOW_MAX) {
                prefetched += (to - from) / 4_096;
                blocks.push((from, to));
            }
        }
        (misses, prefetched)
    }

    #[test]
    fn random_reads_fetch_at_most_a_tenth_more() {
        let (_, prefetched) = play((1..=10_000).map(|read| mooseng_core::random::mix(read) % 16_384));
        assert!(prefetched < 1_000, "{prefetched} pages");
    }

    #[test]
    fn split_records_are_prefetched_only_to_their_end() {
        let records = (1..=300).map(|record| record * 37 % 64 * 256);
        let (misses, prefetched) = play(records.flat_map(|first| first..first + 8));
        assert!(misses <= 2 * 300 && misses + prefetched < 8 * 330, "{misses} and {prefetched} pages");
    }

    #[test]
    fn four_interleaved_streams_miss_only_at_their_start() {
        let pages = (0..1_000).flat_map(|at| [at, 3_000 + at, 7_000 + at, 12_000 + at]);
        assert_eq!(play(pages).0, 7);
    }

    #[test]
    fn strides_and_backward_reads_prefetch_only_their_records() {
        assert_eq!(play((100..16_384).step_by(100)), (3, 160));
        assert_eq!(play((0..1_000).rev()), (3, 997));
    }

    #[test]
    fn waits_widen_the_window_and_waste_narrows_it() {
        let lead = |feedback: fn(&mut ReadAhead)| {
            let mut ahead = ReadAhead::default();
            feedback(&mut ahead);
            let blocks = (0..8).flat_map(|at| ahead.read(at, 1, 1 << 30, WINDOW_MAX));
            blocks.map(|(_, to)| to >> 20).max().unwrap()
        };
        assert_eq!([lead(ReadAhead::on_waste), lead(|_| {}), lead(ReadAhead::on_wait)], [1, 2, 4]);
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
        assert!(blocks > 4 && ahead.streams.len() == 1);
    }
}
