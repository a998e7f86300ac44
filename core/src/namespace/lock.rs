//! flock(2) and fcntl(2) locks, and range arithmetic on one owner's locks. The metadata server detects
//! conflicts between owners.

/// Max locks of one mount in one file.
pub const FILE_LOCKS_MAX: usize = 4_096;
/// Max locks per session.
pub const SESSION_LOCKS_MAX: usize = 65_536;

/// The system call that took a lock. Locks of different kinds never conflict.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum LockKind {
    Flock,
    Fcntl,
}

/// The owner of a lock within its session: an open file description (flock) or a process (fcntl), by
/// the number that the client's kernel gave it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct LockOwner {
    pub kind: LockKind,
    pub number: u64,
}

/// The bytes from `first` to `last`, both included.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct LockRange {
    first: u64,
    last: u64,
}

impl LockRange {
    /// The whole file, however long it becomes.
    pub const ALL: Self = Self { first: 0, last: u64::MAX };

    /// Returns `None` if the range is empty.
    pub fn new(first: u64, last: u64) -> Option<Self> {
        (first <= last).then_some(Self { first, last })
    }

    pub fn first(self) -> u64 {
        self.first
    }

    pub fn last(self) -> u64 {
        self.last
    }

    pub fn overlaps(self, other: Self) -> bool {
        self.first <= other.last && other.first <= self.last
    }

    /// Whether the ranges overlap or are adjacent.
    pub fn touches(self, other: Self) -> bool {
        self.first <= other.last.saturating_add(1) && other.first <= self.last.saturating_add(1)
    }
}

/// A locked range of one owner.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct HeldRange {
    pub range: LockRange,
    /// An exclusive (write) lock, as opposed to a shared one.
    pub exclusive: bool,
    /// The process that took it, for F_GETLK.
    pub pid: u32,
}

/// A requested or conflicting lock.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct FileLock {
    pub owner: LockOwner,
    pub held: HeldRange,
}

impl FileLock {
    /// Would these two conflict if different owners held them?
    pub fn conflicts(&self, other: &Self) -> bool {
        self.owner.kind == other.owner.kind
            && (self.held.exclusive || other.held.exclusive)
            && self.held.range.overlaps(other.held.range)
    }
}

/// Returns an owner's ranges after locking `range` as `to`, or unlocking it (`None`).
///
/// `held` needs to contain only the ranges that touch `range`. Both `held` and the result are sorted and
/// disjoint, with adjacent ranges of the same mode merged. Bytes outside `range` keep their locks.
pub fn set_range(held: &[HeldRange], range: LockRange, to: Option<HeldRange>) -> Vec<HeldRange> {
    let mut merged: Vec<HeldRange> = Vec::with_capacity(held.len() + 2);
    let mut pieces: Vec<HeldRange> = Vec::with_capacity(held.len() + 2);
    let cut = |one: &HeldRange, first: u64, last: u64| {
        let range = LockRange::new(first.max(one.range.first), last.min(one.range.last))?;
        Some(HeldRange { range, ..*one })
    };
    pieces.extend(held.iter().filter_map(|one| cut(one, 0, range.first.checked_sub(1)?)));
    pieces.extend(to.map(|to| HeldRange { range, ..to }));
    pieces.extend(held.iter().filter_map(|one| cut(one, range.last.checked_add(1)?, u64::MAX)));
    for one in pieces {
        match merged.last_mut() {
            Some(before) if before.exclusive == one.exclusive && before.range.touches(one.range) => {
                before.range.last = one.range.last;
            }
            _ => merged.push(one),
        }
    }
    merged
}

/// Splits `range` into locked and unlocked pieces. `held` is one owner's sorted ranges.
pub fn held_in(held: &[HeldRange], range: LockRange) -> Vec<(LockRange, Option<HeldRange>)> {
    let mut pieces = Vec::new();
    let mut next = Some(range.first);
    for one in held.iter().filter(|one| one.range.overlaps(range)) {
        let (first, last) = (one.range.first.max(range.first), one.range.last.min(range.last));
        let gap = next.zip(first.checked_sub(1)).and_then(|(from, to)| LockRange::new(from, to));
        pieces.extend(gap.map(|gap| (gap, None)));
        pieces.push((LockRange { first, last }, Some(*one)));
        next = last.checked_add(1);
    }
    let rest = next.and_then(|from| LockRange::new(from, range.last));
    pieces.extend(rest.map(|rest| (rest, None)));
    pieces
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::random::{self, Rng};

    /// File size of the reference model, which tracks each byte separately.
    const BYTES: usize = 24;

    fn held(first: u64, last: u64, exclusive: bool) -> HeldRange {
        HeldRange { range: LockRange::new(first, last).unwrap(), exclusive, pid: 7 }
    }

    fn by_bytes(all: &[HeldRange]) -> [Option<bool>; BYTES] {
        let mut bytes = [None; BYTES];
        for one in all {
            for byte in &mut bytes[one.range.first as usize..=one.range.last as usize] {
                assert_eq!(*byte, None, "two ranges overlap: {all:?}");
                *byte = Some(one.exclusive);
            }
        }
        bytes
    }

    fn is_normalized(all: &[HeldRange]) -> bool {
        all.windows(2).all(|pair| {
            let (one, next) = (&pair[0], &pair[1]);
            one.range.last < next.range.first
                && !(one.exclusive == next.exclusive && one.range.touches(next.range))
        })
    }

    #[test]
    fn ranges_match_a_per_byte_model() {
        let mut rng = random::stream(1, "lock ranges", 0, 0);
        for _ in 0..300 {
            let (mut all, mut bytes) = (Vec::new(), [None; BYTES]);
            for _ in 0..60 {
                let first = rng.below(BYTES as u64);
                let last = rng.between(first, BYTES as u64 - 1);
                let mode = *rng.pick(&[None, Some(false), Some(true)]);
                let to = mode.map(|exclusive| held(first, last, exclusive));
                let range = LockRange::new(first, last).unwrap();
                bytes[first as usize..=last as usize].fill(mode);
                // Pass only the touching ranges, as the metadata state does.
                let touched = |one: &HeldRange| one.range.touches(range);
                let (near, far): (Vec<HeldRange>, Vec<HeldRange>) = all.iter().copied().partition(touched);
                let (before, whole) = (all.clone(), set_range(&all, range, to));
                all = [set_range(&near, range, to), far].concat();
                all.sort_unstable();
                assert_eq!(all, whole, "neighbours are enough");
                let undone = held_in(&before, range).into_iter();
                assert_eq!(undone.fold(whole, |all, (piece, to)| set_range(&all, piece, to)), before);
                assert_eq!(by_bytes(&all), bytes);
                assert!(is_normalized(&all), "{all:?}");
            }
        }
    }

    #[test]
    fn ranges_work_at_offset_zero_and_max() {
        let all = [held(0, u64::MAX, true)];
        assert_eq!(set_range(&all, LockRange::ALL, None), []);
        let range = LockRange::new(5, u64::MAX).unwrap();
        assert_eq!(set_range(&all, range, None), [held(0, 4, true)]);
        let range = LockRange::new(0, 5).unwrap();
        assert_eq!(
            set_range(&all, range, Some(held(0, 5, false))),
            [held(0, 5, false), held(6, u64::MAX, true)]
        );
        assert_eq!(set_range(&[], LockRange::ALL, Some(held(0, 0, true))), all);
        assert_eq!(LockRange::new(6, 5), None);
    }

    #[test]
    fn only_exclusive_locks_of_one_kind_conflict() {
        let lock = |kind, first, last, exclusive| FileLock {
            owner: LockOwner { kind, number: 1 },
            held: held(first, last, exclusive),
        };
        let one = lock(LockKind::Fcntl, 5, 9, true);
        assert!(one.conflicts(&lock(LockKind::Fcntl, 9, 12, false)));
        assert!(!one.conflicts(&lock(LockKind::Fcntl, 10, 12, true)));
        assert!(!one.conflicts(&lock(LockKind::Flock, 0, 100, true)));
        let shared = lock(LockKind::Fcntl, 5, 9, false);
        assert!(!shared.conflicts(&shared) && shared.conflicts(&one));
    }
}
