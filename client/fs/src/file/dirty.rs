//! The open write set of a file: non-overlapping runs of bytes, by offset. Pure. A write that continues a run
//! extends it, but a run crosses a chunk boundary only if a write does.

use bytes::Bytes;
use mooseng_core::class::CHUNK_BYTES;
use std::collections::BTreeMap;

/// Contiguous bytes of a file.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Run {
    pub(super) offset: u64,
    pub(super) bytes: Bytes,
}

impl Run {
    pub(super) fn end(&self) -> u64 {
        self.offset + self.bytes.len() as u64
    }

    /// The intersection with `from..to`, if any.
    pub(super) fn clipped(&self, from: u64, to: u64) -> Option<Self> {
        let (start, end) = (self.offset.max(from), self.end().min(to));
        let inside = |at: u64| (at - self.offset) as usize;
        (start < end).then(|| Run { offset: start, bytes: self.bytes.slice(inside(start)..inside(end)) })
    }
}

/// The bytes of these runs, one after the other.
pub(super) fn concatenated(runs: &[Run]) -> Bytes {
    match runs {
        [run] => run.bytes.clone(),
        _ => Vec::from_iter(runs.iter().map(|run| &run.bytes[..])).concat().into(),
    }
}

#[derive(Debug, Default)]
pub(super) struct Dirty {
    runs: BTreeMap<u64, Vec<u8>>,
    bytes: usize,
    /// The capacity of the next new run.
    expected_bytes: usize,
}

impl Dirty {
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn runs(&self) -> usize {
        self.runs.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.runs.is_empty()
    }

    /// Where the first run begins.
    pub(super) fn start(&self) -> Option<u64> {
        self.runs.keys().next().copied()
    }

    /// Where the last run ends.
    pub(super) fn end(&self) -> u64 {
        self.runs.last_key_value().map_or(0, |(offset, run)| offset + run.len() as u64)
    }

    /// Allocates the next new run at this length. A run that grows by doubling copies its bytes once more.
    pub(super) fn expect_run(&mut self, bytes: usize) {
        self.expected_bytes = bytes;
    }

    /// Writes bytes, replacing any that they overlap.
    pub(super) fn write(&mut self, offset: u64, bytes: &[u8]) {
        let end = offset + bytes.len() as u64;
        if bytes.is_empty() {
            return;
        }
        if let Some((start, run)) = self.runs.range_mut(..=offset).next_back() {
            let inside = (offset - start) as usize;
            let next_chunk = inside == run.len() && offset.is_multiple_of(CHUNK_BYTES);
            if inside <= run.len() && !next_chunk {
                let overlap = bytes.len().min(run.len() - inside);
                run[inside..inside + overlap].copy_from_slice(&bytes[..overlap]);
                if overlap < bytes.len() {
                    let start = *start;
                    self.remove(offset + overlap as u64, end);
                    self.grow(start, &bytes[overlap..]);
                }
                return;
            }
        }
        self.remove(offset, end);
        self.bytes += bytes.len();
        let mut run = Vec::with_capacity(bytes.len().max(std::mem::take(&mut self.expected_bytes)));
        run.extend_from_slice(bytes);
        self.runs.insert(offset, run);
    }

    fn grow(&mut self, start: u64, bytes: &[u8]) {
        if let Some(run) = self.runs.get_mut(&start) {
            run.extend_from_slice(bytes);
            self.bytes += bytes.len();
        }
    }

    /// Removes the bytes in `from..to`.
    fn remove(&mut self, from: u64, to: u64) {
        if let Some((start, run)) = self.runs.range_mut(..from).next_back() {
            let (start, end) = (*start, *start + run.len() as u64);
            if end > from {
                let tail = run.split_off((from - start) as usize);
                self.bytes -= tail.len();
                if end > to {
                    let rest = tail[(to - from) as usize..].to_vec();
                    self.bytes += rest.len();
                    self.runs.insert(to, rest);
                }
            }
        }
        while let Some((start, _)) = self.runs.range(from..to).next() {
            let start = *start;
            let Some(mut run) = self.runs.remove(&start) else { return };
            self.bytes -= run.len();
            if start + run.len() as u64 > to {
                let rest = run.split_off((to - start) as usize);
                self.bytes += rest.len();
                self.runs.insert(to, rest);
            }
        }
    }

    /// Copies the runs in `from..to`, clipped to that range.
    pub(super) fn read(&self, from: u64, to: u64) -> Vec<Run> {
        let before = self.runs.range(..from).next_back();
        let copy = |(start, run): (&u64, &Vec<u8>)| {
            let end = start + run.len() as u64;
            let (first, last) = ((*start).max(from), end.min(to));
            let inside = |at: u64| (at - start) as usize;
            (first < last).then(|| Run {
                offset: first,
                bytes: Bytes::copy_from_slice(&run[inside(first)..inside(last)]),
            })
        };
        before.into_iter().chain(self.runs.range(from..to)).filter_map(copy).collect()
    }

    /// Removes and returns all runs, sorted by offset.
    pub(super) fn take(&mut self) -> Vec<Run> {
        self.bytes = 0;
        let mut runs = std::mem::take(&mut self.runs);
        // The memory budget counts only the lengths.
        runs.values_mut().filter(|run| run.capacity() > 2 * run.len()).for_each(Vec::shrink_to_fit);
        runs.into_iter().map(|(offset, bytes)| Run { offset, bytes: bytes.into() }).collect()
    }
}

/// The parts of `from..to` that no run covers, in order.
pub(super) fn gaps(from: u64, to: u64, runs: &[Run]) -> Vec<(u64, u64)> {
    let mut covered: Vec<(u64, u64)> = runs.iter().map(|run| (run.offset, run.end())).collect();
    covered.sort_unstable();
    let mut gaps = Vec::new();
    let mut at = from;
    for (start, end) in covered {
        if start.min(to) > at {
            gaps.push((at, start.min(to)));
        }
        at = at.max(end);
    }
    if at < to {
        gaps.push((at, to));
    }
    gaps
}

#[cfg(test)]
mod tests {
    use super::*;
    use mooseng_core::random::{Rng, stream};

    /// Compares with a model: an array of optional bytes.
    #[test]
    fn the_last_write_wins() {
        for seed in 0..200 {
            let mut rng = stream(seed, "dirty", 0, 0);
            let mut dirty = Dirty::default();
            let mut model: [Option<u8>; 200] = [None; 200];
            for step in 0..60 {
                let offset = rng.below(190) as usize;
                let length = rng.between(0, 40).min(200 - offset as u64) as usize;
                match rng.below(12) {
                    0 => {
                        dirty.remove(offset as u64, u64::MAX);
                        model[offset..].fill(None);
                    }
                    _ => {
                        dirty.write(offset as u64, &vec![step; length]);
                        model[offset..offset + length].fill(Some(step));
                    }
                }
                assert_eq!(dirty.bytes(), model.iter().flatten().count());
                let end = model.iter().rposition(Option::is_some).map_or(0, |last| last as u64 + 1);
                assert_eq!(dirty.end(), end);
                let (from, to) = (rng.below(100), rng.between(100, 200));
                let mut seen = [None; 200];
                let runs = dirty.read(from, to);
                for run in &runs {
                    for (at, byte) in (run.offset as usize..).zip(run.bytes.iter()) {
                        assert_eq!(seen[at], None, "runs must not overlap");
                        seen[at] = Some(*byte);
                    }
                }
                let (from, to) = (from as usize, to as usize);
                assert_eq!(seen[from..to], model[from..to]);
                let holes = gaps(from as u64, to as u64, &runs);
                let in_holes: u64 = holes.iter().map(|(from, to)| to - from).sum();
                assert_eq!(in_holes as usize, model[from..to].iter().filter(|byte| byte.is_none()).count());
            }
            let taken: usize = dirty.take().iter().map(|run| run.bytes.len()).sum();
            assert_eq!(taken, model.iter().flatten().count());
            assert!(dirty.is_empty() && dirty.bytes() == 0);
        }
    }

    #[test]
    fn only_the_expected_run_gets_spare_memory_and_only_until_it_is_taken() {
        let mut dirty = Dirty::default();
        dirty.expect_run(1_000);
        dirty.write(0, &[7; 10]);
        dirty.write(50, &[7; 10]);
        assert_eq!(dirty.runs.values().map(Vec::capacity).collect::<Vec<_>>(), [1_000, 10]);
        assert_eq!(Vec::from(dirty.take().remove(0).bytes).capacity(), 10);
    }

    #[test]
    fn sequential_writes_form_one_run_per_chunk() {
        let mut dirty = Dirty::default();
        let start = CHUNK_BYTES - 50 * 4_096;
        (0..100u64).for_each(|step| dirty.write(start + step * 4_096, &[7; 4_096]));
        assert_eq!((dirty.runs(), dirty.bytes()), (2, 409_600));
    }
}
