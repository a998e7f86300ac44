//! Files and requests that the journal refuses, and the resulting error messages.

use super::workload::{DIRECTORY, Round, config, formatted, open, path, run_round};
use crate::error::StorageError;
use crate::journal::layout::{SEGMENT, SegmentHeader};
use crate::journal::{Journal, JournalConfig, StreamId};
use crate::testing::{Faults, TestMachine};
use bytes::Bytes;
use mooseng_core::checksum::crc32c;
use mooseng_core::env::Machine;
use mooseng_core::sync::Mutex;

fn open_error(machine: &TestMachine, config: JournalConfig) -> StorageError {
    machine.finish(async { Journal::open(&machine.env(), DIRECTORY, config).await.map(|_| ()).unwrap_err() })
}

fn error_message(machine: &TestMachine) -> String {
    let before = machine.dump();
    let error = open_error(machine, config());
    assert_eq!(machine.dump(), before, "nothing was changed");
    error.to_string()
}

#[test]
fn opening_an_empty_directory_fails() {
    let machine = TestMachine::new(1);
    assert_eq!(
        error_message(&machine),
        "journal/00000000000000000001.segment: not found; format the data directory first"
    );
}

#[test]
fn a_foreign_file_is_refused() {
    let machine = formatted(1, &config());
    machine.alter(&path(1), |bytes| bytes[..8].copy_from_slice(b"SQLite f"));
    assert_eq!(
        error_message(&machine),
        "journal/00000000000000000001.segment: not a MooseNG journal segment; move it away, or point the \
         server at its own data directory"
    );
}

/// Reported as damaged, not foreign, so that the server may rejoin as a new replica.
#[test]
fn a_journal_without_any_valid_header_is_damaged() {
    let machine = formatted(1, &config());
    machine.alter(&path(1), |bytes| bytes[20] ^= 1);
    assert_eq!(
        error_message(&machine),
        "journal/00000000000000000001.segment: no segment of this journal has a valid header; recovery \
         needs another replica"
    );
}

#[test]
fn a_newer_version_is_refused() {
    let machine = formatted(1, &config());
    machine.alter(&path(1), |bytes| {
        bytes[8] = 3;
        let checksum = crc32c(&bytes[..80]);
        bytes[80..84].copy_from_slice(&checksum.to_le_bytes());
    });
    assert_eq!(
        error_message(&machine),
        "journal/00000000000000000001.segment: this journal segment has format version 3, and this program knows \
         2; start the version of MooseNG that wrote it"
    );
    assert_eq!(SEGMENT.version, 2);
}

/// The check sees all records before anything is written. Even an uncertain tail is handled only afterwards.
#[test]
fn a_failed_record_check_leaves_the_journal_unchanged() {
    let machine = formatted(1, &config());
    machine.finish(async {
        let (journal, _) = open(&machine, &config()).await;
        for text in ["one", "two"] {
            journal.append(StreamId(1), vec![Bytes::from(text)]).await.unwrap();
        }
    });
    let before = machine.dump();
    machine.finish(async {
        let refused = StorageError::Config { field: "record", why: "of another kind".into() };
        let error = refused.clone();
        let env = machine.env();
        let opened = Journal::open_checked(&env, DIRECTORY, config(), move |records| {
            assert_eq!(records.iter().map(|record| &record.bytes[..]).collect::<Vec<_>>(), [b"one", b"two"]);
            Err(error)
        });
        assert_eq!(opened.await.map(|_| ()), Err(refused));
    });
    assert_eq!(machine.dump(), before, "nothing was changed");
}

#[test]
fn a_segment_of_another_journal_is_refused() {
    let (machine, other) = (formatted(1, &config()), formatted(2, &config()));
    let foreign = other.dump()[&path(1)].clone();
    let mut header = SegmentHeader::decode(&foreign).unwrap();
    header.sequence = 2;
    header.base = header.end();
    let mut bytes = foreign;
    bytes[..84].copy_from_slice(&header.encode());
    machine.with_images(|images| images.put(&path(2), &bytes));
    assert_eq!(
        error_message(&machine),
        "journal/00000000000000000002.segment: this segment belongs to another journal or to another place in this \
         one; move it back to where it was, or empty the data directory and let the server join again"
    );
}

#[test]
fn a_segment_under_another_name_is_refused() {
    let machine = formatted(1, &config());
    let bytes = machine.dump()[&path(1)].clone();
    machine.with_images(|images| images.put(&path(2), &bytes));
    assert!(error_message(&machine).contains("another place in this one"));
}

#[test]
fn formatting_twice_is_refused() {
    let machine = formatted(1, &config());
    let error = machine.finish(Journal::format(&machine.env(), DIRECTORY, &config())).unwrap_err();
    assert_eq!(
        error.to_string(),
        "journal/00000000000000000001.segment: a journal already exists; open it, or empty the data directory if \
         its server is decommissioned"
    );
}

#[test]
fn config_errors_name_their_field() {
    let machine = formatted(1, &config());
    let check = |config, text: &str| assert_eq!(open_error(&machine, config).to_string(), text);
    check(
        JournalConfig { sector_bytes: 513, ..config() },
        "sector_bytes: 513 is not a power of two from 512 to 65536",
    );
    check(
        JournalConfig { segment_bytes: 4_096, ..config() },
        "segment_bytes: 4096 must be 8 KiB to 1 GiB, and two sectors or more",
    );
    check(
        JournalConfig { segment_bytes: 8_193, ..config() },
        "segment_bytes: 8193 is not a multiple of sector_bytes, 512",
    );
}

#[test]
fn only_appends_above_the_size_limit_are_refused() {
    let machine = formatted(1, &config());
    machine.finish(async {
        let (journal, _) = open(&machine, &config()).await;
        let longest = journal.append_bytes_max();
        let append = |len: usize| journal.append(StreamId(1), vec![Bytes::from(vec![7; len - 16])]);
        assert_eq!(
            append(longest + 1).await,
            Err(StorageError::TooLarge { bytes: longest + 1, bytes_max: longest })
        );
        let position = append(longest).await.unwrap();
        assert!(append(longest).await.unwrap() > position);
    });
}

/// A segment overwritten with random bytes gives an error or a tail report, never a panic or a record.
#[test]
fn random_bytes_are_never_recovered_as_records() {
    use mooseng_core::random::{Rng, stream};
    for seed in 0..200 {
        let mut rng = stream(seed, "rubbish", 0, 0);
        let machine = formatted(seed, &config());
        let round = Round { seed, streams: 1, calls: 0, resolve_tail: false, release: false };
        run_round(&machine, &Mutex::default(), &config(), round, Faults::default());
        machine.with_images(|images| {
            let noise: Vec<u8> = (0..8_192).map(|_| rng.word() as u8).collect();
            let from = *rng.pick(&[0, 84, 512, 4_096]);
            images.alter(&path(rng.between(1, 1)), |bytes| bytes[from..].copy_from_slice(&noise[from..]));
        });
        let opened =
            machine.finish(async { Journal::open(&machine.env(), DIRECTORY, config()).await.map(|it| it.1) });
        match opened {
            Ok(recovered) => assert_eq!(recovered.records, []),
            Err(error) => assert!(matches!(error, StorageError::Refused { .. }), "{error}"),
        }
    }
}
