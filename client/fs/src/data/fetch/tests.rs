//! Examples of reads with corrupt, slow or unavailable parts. The scenario `slice-reads` draws random ones.

use super::*;
use crate::data::encode::encode;
use crate::data::rectangle::{join, split};
use mooseng_core::class::StorageClass;
use mooseng_core::id::Slot;
use mooseng_core::random::{Rng, stream};

/// A slice as stored on its servers.
struct StoredSlice {
    slice: SliceId,
    layout: Layout,
    bytes: Vec<u8>,
    parts: Vec<Vec<u8>>,
    /// Corrupt leaves, as (part, leaf).
    corrupt: BTreeSet<(u8, u32)>,
    gone: BTreeSet<u8>,
    unavailable: BTreeSet<u8>,
}

impl StoredSlice {
    fn new(class: &str, length: u32, rng: &mut impl Rng) -> Self {
        let class: StorageClass = class.parse().unwrap();
        let layout = Layout::new(class, length);
        let bytes: Vec<u8> = (0..length).map(|_| rng.word() as u8).collect();
        let slice = SliceId::new(0, Slot::default(), 77).unwrap();
        let parts =
            encode(slice, class, &bytes.clone().into()).iter().map(|part| part.bytes.to_vec()).collect();
        let (corrupt, gone, unavailable) = Default::default();
        Self { slice, layout, bytes, parts, corrupt, gone, unavailable }
    }

    fn servers(&self) -> Vec<Option<ServerId>> {
        (0..self.parts.len() as u64).map(|index| Some(ServerId(index + 1))).collect()
    }

    fn reply(&self, read: &PartRead) -> Result<PartData, ReadFailure> {
        let index = read.part.index;
        assert_eq!(read.server, ServerId(u64::from(index) + 1));
        assert_eq!(read.offset % LEAF_BYTES, 0);
        assert!(read.length > 0, "empty read");
        if self.gone.contains(&index) {
            return Err(ReadFailure::Gone);
        }
        if self.unavailable.contains(&index) {
            return Err(ReadFailure::Unavailable);
        }
        let part = &self.parts[usize::from(index)];
        let (from, to) = (read.offset as usize, (read.offset + read.length) as usize);
        let mut bytes = part[from..to].to_vec();
        let first = read.offset / LEAF_BYTES;
        let sums = checksum::leaves(read.part, u64::from(first), &bytes);
        for (at, leaf) in bytes.chunks_mut(LEAF_BYTES as usize).zip(first..) {
            if self.corrupt.contains(&(index, leaf)) {
                at[0] ^= 1;
            }
        }
        Ok(PartData { part_length: part.len() as u32, sums, bytes: bytes.into() })
    }

    fn fetch(&self, rectangle: Rectangle, rng: &mut impl Rng) -> Fetch {
        let mut order: Vec<u8> = (0..self.parts.len() as u8).collect();
        rng.shuffle(&mut order);
        Fetch::new(self.slice, self.layout, rectangle, &self.servers(), order)
    }

    /// Replies in random order, sometimes only after hedged reads were sent.
    fn drive(&self, fetch: &mut Fetch, rng: &mut impl Rng) -> bool {
        let mut in_flight: Vec<PartRead> = Vec::new();
        loop {
            in_flight.extend(fetch.next_reads());
            match fetch.status() {
                FetchStatus::Done => return true,
                FetchStatus::Stuck { .. } => return false,
                FetchStatus::Waiting if rng.chance(200_000) => {
                    fetch.replaceable().into_iter().for_each(|part| fetch.mark_slow(part))
                }
                FetchStatus::Waiting => {
                    let read = in_flight.swap_remove(rng.below(in_flight.len() as u64) as usize);
                    let bad = fetch.on_reply(&read, self.reply(&read));
                    assert!(bad.iter().all(|leaf| self.corrupt.contains(&(read.part.index, *leaf))));
                }
            }
        }
    }
}

fn full_rectangle(stored: &StoredSlice) -> Rectangle {
    split(&stored.layout, 0, u32::MAX).remove(0)
}

#[test]
fn a_healthy_stripe_is_read_without_parity() {
    let mut rng = stream(1, "", 0, 0);
    let stored = StoredSlice::new("ec=4+2", 65_536, &mut rng);
    let mut fetch = stored.fetch(full_rectangle(&stored), &mut rng);
    let reads = fetch.next_reads();
    assert_eq!(reads.iter().map(|read| read.part.index).collect::<Vec<_>>(), [0, 1, 2, 3]);
    assert_eq!(fetch.next_reads(), []);
    // Part 0 is slow: a hedged read of a parity part completes the fetch.
    for read in &reads[1..] {
        fetch.on_reply(read, stored.reply(read));
    }
    fetch.mark_slow(reads[0].part.index);
    let more = fetch.next_reads();
    assert!(matches!(more[..], [PartRead { part: PartId { index: 4 | 5, .. }, .. }]));
    fetch.on_reply(&more[0], stored.reply(&more[0]));
    assert_eq!((fetch.status(), fetch.needs_rebuild()), (FetchStatus::Done, true));
    assert_eq!(join(&stored.layout, 0, 65_536, &fetch.finish()), stored.bytes);
}

#[test]
fn only_corrupt_leaves_are_read_from_another_copy() {
    let mut rng = stream(2, "", 0, 0);
    let mut stored = StoredSlice::new("copies=2", 40_960, &mut rng);
    stored.corrupt.extend([(0, 3), (0, 4), (1, 9)]);
    let mut fetch =
        Fetch::new(stored.slice, stored.layout, full_rectangle(&stored), &stored.servers(), vec![0, 1]);
    let [first] = fetch.next_reads()[..] else { panic!("one copy is enough") };
    assert_eq!(fetch.on_reply(&first, stored.reply(&first)), [3, 4]);
    let [second] = fetch.next_reads()[..] else { panic!("the other copy has the rest") };
    assert_eq!((second.offset, second.length), (3 * LEAF_BYTES, 2 * LEAF_BYTES));
    fetch.on_reply(&second, stored.reply(&second));
    assert_eq!(fetch.status(), FetchStatus::Done);
    assert_eq!(fetch.finish()[0].bytes, stored.bytes);
}

#[test]
fn data_corrupted_in_transit_are_read_again() {
    let mut rng = stream(3, "", 0, 0);
    let mut stored = StoredSlice::new("copies=2", 10_000, &mut rng);
    stored.corrupt.insert((0, 1));
    stored.unavailable.insert(1);
    let mut fetch = stored.fetch(full_rectangle(&stored), &mut rng);
    assert!(!stored.drive(&mut fetch, &mut rng));
    let FetchStatus::Stuck { retry: RetryReason::Unavailable, what } = fetch.status() else {
        panic!("expected a retry")
    };
    let described = what.contains("part 0 on server 1 has 1 bad leaves")
        && what.contains("part 1 on server 2 is unavailable");
    assert!(described, "{what}");
    stored.unavailable.clear();
    stored.gone.insert(1);
    for _ in 0..=CORRUPT_RETRIES_MAX {
        fetch.retry();
        assert!(!stored.drive(&mut fetch, &mut rng));
    }
    assert!(matches!(fetch.status(), FetchStatus::Stuck { retry: RetryReason::None, .. }));
    stored.corrupt.clear();
    fetch.retry();
    assert!(stored.drive(&mut fetch, &mut rng));
    assert_eq!(fetch.finish()[0].bytes, stored.bytes);
}

/// Cases: wrong part length, truncated data, missing checksums, another part's data.
#[test]
fn altered_replies_fail_verification() {
    let mut rng = stream(4, "", 0, 0);
    let stored = StoredSlice::new("ec=2+1", 16_384, &mut rng);
    let changes: [fn(&StoredSlice, PartData) -> PartData; 4] = [
        |_, data| PartData { part_length: data.part_length + 1, ..data },
        |_, data| PartData { bytes: data.bytes.slice(..4_095), ..data },
        |_, data| PartData { sums: Vec::new(), ..data },
        |stored, data| PartData { bytes: stored.parts[1].clone().into(), ..data },
    ];
    for change in changes {
        let mut fetch = stored.fetch(full_rectangle(&stored), &mut rng);
        let read = fetch.next_reads()[0];
        let data = change(&stored, stored.reply(&read).unwrap());
        assert!(fetch.on_reply(&read, Ok(data)).contains(&0));
    }
}
