//! Corruption of synced data: every loss is reported, and nothing else is lost with it.

use super::workload::{DIRECTORY, Round, config, formatted, open, path, reopen, run_round};
use crate::error::StorageError;
use crate::journal::layout::{BatchEncoder, SegmentHeader};
use crate::journal::opening::tail;
use crate::journal::recovery::{Scan, WalkEnd, analyze};
use crate::journal::{Journal, JournalConfig, JournalRecord, Position, Recovered, StreamId, Tail};
use crate::testing::{Faults, TestMachine};
use bytes::Bytes;
use mooseng_core::env::Machine;
use mooseng_core::random::{Rng, stream};
use mooseng_core::sync::Mutex;

/// A machine with a few segments of records, and their expected contents.
struct Fixture {
    machine: TestMachine,
    config: JournalConfig,
    records: Vec<JournalRecord>,
    /// The start and exclusive end of every batch that recovery needs.
    batches: Vec<(Position, Position)>,
    proven: Position,
}

fn fixture() -> Fixture {
    let config = config();
    let machine = formatted(3, &config);
    let round = Round { seed: 5, streams: 2, calls: 12, resolve_tail: false, release: false };
    run_round(&machine, &Mutex::default(), &config, round, Faults::default());
    let recovered = reopen(&machine, &config);
    assert_eq!(recovered.tail, Tail::Clean);
    let mut batches = Vec::new();
    let mut proven = Position(0);
    let dump = machine.dump();
    for (_, image) in dump.iter().filter(|(name, _)| name.ends_with(".segment")) {
        let header = SegmentHeader::decode(image).unwrap();
        for batch in Scan::new(header, &Bytes::copy_from_slice(image)).batches {
            proven = proven.max(batch.proven);
            let is_marker = batch.records.is_empty() && batch.state.is_none();
            batches.push((batch.position, batch.end, is_marker));
        }
    }
    // The loss of an idle marker loses nothing, if the next batch is intact.
    let needed =
        batches.iter().filter(|(_, end, is_marker)| !is_marker || !batches.iter().any(|next| next.0 == *end));
    let batches = needed.map(|(start, end, _)| (*start, *end)).collect();
    assert!(dump.len() >= 4, "several segments: {:?}", dump.keys());
    Fixture { machine, config, records: recovered.records, batches, proven }
}

impl Fixture {
    /// Opens the journal on a copy of the machine, after applying `change` to it.
    fn open_after(&self, change: impl FnOnce(&TestMachine)) -> Result<Recovered, StorageError> {
        let machine = self.machine.copy(7);
        change(&machine);
        machine.finish(async { Ok(Journal::open(&machine.env(), DIRECTORY, self.config.clone()).await?.1) })
    }

    fn open_altered(&self, sequence: u64, alter: impl Fn(&mut Vec<u8>)) -> Result<Recovered, StorageError> {
        self.open_after(|machine| machine.alter(&path(sequence), alter))
    }

    /// Asserts that no wrong record is returned and no loss goes unreported.
    fn check(&self, recovered: &Recovered, what: &str) {
        let found = recovered.records.len();
        assert!(self.records.starts_with(&recovered.records), "{what}: wrong records recovered");
        let missing = found < self.records.len();
        assert!(!missing || recovered.tail != Tail::Clean, "{what}: records are silently missing");
        if let Tail::Damaged { at, proven, .. } = recovered.tail {
            assert!(at <= proven && proven <= self.proven.max(at), "{what}: {:?}", recovered.tail);
        }
    }

    /// The bytes of the segments, in order.
    fn images(&self) -> Vec<Vec<u8>> {
        let dump = self.machine.dump();
        dump.into_iter().filter(|(name, _)| name.ends_with(".segment")).map(|(_, image)| image).collect()
    }
}

/// Flips one bit in each byte of the journal in turn and checks the analysis.
#[test]
fn a_flipped_bit_never_causes_silent_loss() {
    let fixture = fixture();
    let mut rng = stream(1, "flips", 0, 0);
    let images: Vec<Vec<u8>> = fixture.images();
    let scan = |image: &[u8]| {
        let header = SegmentHeader::decode(image).ok()?;
        Some(Scan::new(header, &Bytes::copy_from_slice(image)))
    };
    let scans: Vec<Option<Scan>> = images.iter().map(|image| scan(image)).collect();
    let (mut damaged, mut ambiguous) = (0, 0);
    for (index, image) in images.iter().enumerate() {
        let mut image = image.clone();
        for offset in 0..image.len() {
            let bit = 1 << rng.below(8);
            image[offset] ^= bit;
            let mut found = scans.clone();
            found[index] = scan(&image);
            image[offset] ^= bit;
            let analysis = analyze((1..).zip(found).collect());
            let tail = tail(&analysis.end, analysis.state.issue.as_ref());
            let what = format!("segment {}, byte {offset}, bits {bit:#x}: {tail:?}", index + 1);
            fixture.check(&Recovered { records: analysis.records, tail: tail.clone() }, &what);
            let position = Position(index as u64 * fixture.config.segment_bytes + offset as u64);
            match fixture.batches.iter().find(|(start, end)| (*start..*end).contains(&position)) {
                Some((start, _)) if *start < fixture.proven => {
                    assert!(matches!(tail, Tail::Damaged { at, .. } if at <= *start), "{what}");
                    damaged += 1;
                }
                Some(_) => {
                    let Tail::Ambiguous { after, why } = &tail else { panic!("{what}") };
                    assert!(!why.ends_with(&format!("between {after} and {after}")), "{what}");
                    ambiguous += 1;
                }
                None => {}
            }
        }
    }
    assert!(damaged > 5_000 && ambiguous > 100, "{damaged} damaged, {ambiguous} ambiguous");
}

/// Bit flips tested through `Journal::open`: every segment header byte and a sample of the rest.
#[test]
fn a_journal_opens_with_any_bit_flipped() {
    let fixture = fixture();
    for sequence in 1..=fixture.images().len() as u64 {
        for offset in (0..84).chain((84..fixture.config.segment_bytes as usize).step_by(211)) {
            let what = format!("segment {sequence}, byte {offset}");
            let recovered = fixture.open_altered(sequence, |bytes| bytes[offset] ^= 4).unwrap();
            fixture.check(&recovered, &what);
        }
    }
}

#[test]
fn a_lost_segment_is_damage() {
    let fixture = fixture();
    let used = fixture.images().len() as u64 - 1;
    for sequence in 1..=used {
        let recovered =
            fixture.open_after(|machine| machine.with_images(|images| images.lose(&path(sequence)))).unwrap();
        fixture.check(&recovered, "lost");
        assert!(matches!(recovered.tail, Tail::Damaged { .. }), "{sequence}: {:?}", recovered.tail);
    }
}

/// The chain skips an unreadable idle marker, and zeros after the last batch look like a clean end.
#[test]
fn a_last_batch_that_lands_on_an_idle_marker_is_reported() {
    let mut image = fixture().images().swap_remove(0);
    let header = SegmentHeader::decode(&image).unwrap();
    let scan =
        |image: &[u8]| Scan::new(SegmentHeader::decode(image).unwrap(), &Bytes::copy_from_slice(image));
    let marker = scan(&image).batches[0].end;
    let batch = |sectors: u64, proven| {
        let mut batch = BatchEncoder::new(&header, Position(marker.0 + 512 * sectors), proven, 0);
        batch.record(StreamId(1), b"acknowledged");
        batch.finish(512)
    };
    image.truncate(marker.0 as usize);
    image.extend(batch(2, Position(marker.0 + 1024)));
    image.extend(batch(1, marker));
    let analysis = analyze([(1, Some(scan(&image)))].into());
    assert_eq!(analysis.position, Position(marker.0 + 1024));
    assert!(matches!(analysis.end, WalkEnd::Uncertain(_)), "{:?}", analysis.end);
}

/// A file may be truncated, or extended by a misdirected write. The journal must still open.
#[test]
fn a_truncated_or_extended_segment_still_opens() {
    let fixture = fixture();
    let shorter = fixture.open_altered(1, |bytes| bytes.truncate(1_000)).unwrap();
    fixture.check(&shorter, "a segment was truncated");
    assert!(matches!(shorter.tail, Tail::Damaged { .. }), "{:?}", shorter.tail);
    let longer = fixture.open_altered(1, |bytes| bytes.resize(bytes.len() + 9_000, 7)).unwrap();
    assert_eq!((longer.records, longer.tail), (fixture.records.clone(), Tail::Clean));
    let last = fixture.machine.dump().into_keys().rfind(|name| name.ends_with(".segment")).unwrap();
    let truncated =
        fixture.open_after(|machine| machine.alter(&last, |bytes| bytes.truncate(bytes.len() - 512)));
    assert_ne!(truncated.unwrap().tail, Tail::Clean, "the truncated range may have held records");
}

#[test]
fn an_unreadable_sector_is_reported_as_damage() {
    let fixture = fixture();
    let last =
        fixture.batches.iter().map(|(_, end)| end.0).filter(|end| *end <= fixture.config.segment_bytes).max();
    for sector in 0..last.unwrap() as usize / 512 {
        let recovered = fixture
            .open_after(|machine| {
                machine.with_images(|images| _ = images.unreadable.insert((path(1), sector)))
            })
            .unwrap();
        fixture.check(&recovered, "unreadable");
        assert!(matches!(recovered.tail, Tail::Damaged { .. }), "{sector}: {:?}", recovered.tail);
    }
}

#[test]
fn a_sector_of_zeros_below_the_proven_point_is_damage() {
    let fixture = fixture();
    for (start, end) in fixture.batches.iter().filter(|(_, end)| *end <= fixture.proven) {
        let sequence = start.0 / fixture.config.segment_bytes + 1;
        let base = (sequence - 1) * fixture.config.segment_bytes;
        let range = (start.0 - base) as usize..(end.0 - base) as usize;
        let recovered = fixture.open_altered(sequence, |bytes| bytes[range.clone()].fill(0)).unwrap();
        fixture.check(&recovered, "zeros");
        assert!(matches!(recovered.tail, Tail::Damaged { at, .. } if at <= *start), "{:?}", recovered.tail);
    }
}

/// Records appended after the damage are recovered, and the report persists until it is resolved.
#[test]
fn damage_is_reported_until_resolved() {
    let fixture = fixture();
    let machine = fixture.machine.copy(9);
    machine.alter(&path(1), |bytes| bytes[5_000] ^= 1);
    let first = reopen(&machine, &fixture.config);
    assert!(matches!(first.tail, Tail::Damaged { .. }), "{:?}", first.tail);
    let before = machine.dump()[&path(2)].clone();

    let appended = machine.finish(async {
        let (journal, again) = open(&machine, &fixture.config).await;
        assert_eq!(again, first, "the same report and the same records");
        journal.append(super::StreamId(9), vec![Bytes::from_static(b"after the damage")]).await.unwrap();
        first.records.len()
    });
    let third = reopen(&machine, &fixture.config);
    assert!(matches!(third.tail, Tail::Damaged { .. }), "{:?}", third.tail);
    assert_eq!(third.records.len(), appended + 1);
    assert_eq!(&third.records[appended].bytes[..], b"after the damage");
    assert_eq!(machine.dump()[&path(2)], before, "the evidence stays");

    machine.finish(async {
        open(&machine, &fixture.config).await.0.resolve_tail().await.unwrap();
    });
    let resolved = reopen(&machine, &fixture.config);
    assert_eq!((resolved.tail, resolved.records), (Tail::Clean, third.records));
}

/// Seed 0x25b4 of `swarm`: new damage destroyed the record that the old one was resolved, and was reported as the old one.
#[test]
fn new_damage_is_not_reported_as_resolved_damage() {
    let Fixture { machine, config, .. } = fixture();
    machine.alter(&path(1), |bytes| bytes[5_000] ^= 1);
    machine.finish(async {
        let (journal, _) = open(&machine, &config).await;
        journal.append(super::StreamId(9), vec![Bytes::from_static(b"second victim")]).await.unwrap();
        journal.resolve_tail().await.unwrap();
    });
    for (name, image) in machine.dump() {
        if let Some(offset) = image.windows(6).position(|bytes| bytes == b"victim") {
            machine.alter(&name, |bytes| bytes[offset] ^= 1);
        }
    }
    let tail = reopen(&machine, &config).tail;
    assert!(matches!(tail, Tail::Damaged { at, .. } if at.0 > config.segment_bytes), "{tail:?}");
}

#[test]
fn a_running_journal_finds_damage_and_leaves_it_behind() {
    let config = config();
    let machine = formatted(3, &config);
    let (env, stream) = (machine.env(), StreamId(1));
    let record = |text| vec![Bytes::from_static(text)];
    machine.finish(async {
        let (journal, _) = Journal::open(&env, DIRECTORY, config.clone()).await.unwrap();
        let first = journal.append(stream, record(b"first")).await.unwrap();
        journal.append(stream, record(b"later")).await.unwrap();
        assert!(journal.verify(&env).await && !journal.has_damage());
        machine.alter(&path(1), |bytes| bytes[first.0 as usize + 1] ^= 1);
        assert!(!journal.verify(&env).await && journal.has_damage());
        while journal.has_damage() {
            journal.release(stream, journal.append(stream, record(b"check")).await.unwrap());
        }
        assert!(journal.verify(&env).await && !journal.pins_damage(stream));
    });
    assert_eq!(reopen(&machine, &config).tail, Tail::Clean);
}
