//! A random workload of puts and deletes that tracks the store's expected contents.

use crate::error::StorageError;
use crate::store::{DeleteOutcome, Health, Store, StoreConfig, StoreError};
use crate::testing::{Faults, MachineEnd, TestMachine};
use bytes::Bytes;
use mooseng_core::checksum::leaves;
use mooseng_core::cross_checksum::ContentId;
use mooseng_core::env::{DiskError, Machine};
use mooseng_core::id::{PartId, SliceId, Slot};
use mooseng_core::random::{Rng, mix, stream};
use mooseng_core::sync::Mutex;
use std::collections::BTreeMap;
use std::future::pending;
use std::sync::Arc;

pub(super) const DIRECTORY: &str = "store";

pub(super) fn config() -> StoreConfig {
    StoreConfig {
        segment_bytes: 16_384,
        sector_bytes: 512,
        small_bytes_max: 6_000,
        batch_bytes_max: 8_192,
        queue_bytes_max: 64 << 10,
        needed_percent_max: 50,
        directory_parts_max: 3,
        free_bytes_min: 0,
        files_open_max: 3,
        ..StoreConfig::default()
    }
}

pub(super) fn spinning_config() -> StoreConfig {
    StoreConfig { writes_zeros: false, punch_above_bytes: Some(600), caches_tables: true, ..config() }
}

pub(super) fn part(number: u64) -> PartId {
    let slice = SliceId::new(0, Slot::new(7).unwrap(), number / 4 + 1).unwrap();
    PartId { slice, index: (number % 4) as u8 }
}

/// Test data derived from the part's ID, so that another part's data never matches.
pub(super) fn bytes(part: PartId, length: usize) -> Bytes {
    let seed = mix(part.slice.raw() << 8 | u64::from(part.index));
    (0..length).map(|at| mix(seed ^ (at as u64 / 8)).to_le_bytes()[at % 8]).collect()
}

pub(super) fn formatted(seed: u64, config: &StoreConfig) -> TestMachine {
    let machine = TestMachine::new(seed);
    machine.finish(Store::format(&machine.env(), DIRECTORY, config)).unwrap();
    machine
}

pub(super) async fn opened(machine: &TestMachine, config: &StoreConfig) -> Store {
    Store::open(&machine.env(), DIRECTORY, config.clone()).await.unwrap().0
}

/// Opens the store with the usual settings and runs `body` on it.
pub(super) fn with_store<T>(machine: &TestMachine, body: impl AsyncFnOnce(Store) -> T) -> T {
    machine.finish(async { body(opened(machine, &config()).await).await })
}

pub(super) async fn put(store: &Store, part: PartId, length: usize) -> Result<u64, StoreError> {
    let data = bytes(part, length);
    let sums = leaves(part, 0, &data);
    Ok(store.put(part, ContentId::TRUSTED, sums, data).await?.incarnation)
}

/// The expected state of a part, across restarts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct ExpectedPart {
    /// Fixed by the first put, because parts are immutable.
    pub(super) length: Option<usize>,
    pub(super) may_exist: bool,
    pub(super) must_exist: bool,
}

pub(super) type Expected = Arc<Mutex<BTreeMap<PartId, ExpectedPart>>>;

/// Opens the store, checks it against the expected contents, and runs `steps` random operations.
pub(super) async fn work(
    machine: TestMachine,
    expected: Expected,
    config: StoreConfig,
    seed: u64,
    steps: u64,
) {
    let store = match Store::open(&machine.env(), DIRECTORY, config).await {
        Ok((store, opened)) => {
            // Torn writes are the only damage expected after a crash.
            let torn = |what: &str| what.contains("a torn write") || what.contains("torn or damaged");
            assert!(opened.damage.iter().all(|damage| torn(&damage.what)), "{:?}", opened.damage);
            store
        }
        Err(error @ StorageError::Disk(DiskError::Io { .. })) => {
            machine.halt(error.to_string());
            return pending().await;
        }
        Err(error) => panic!("{error}"),
    };
    check(&store, &expected).await;
    let mut rng = stream(seed, "workload", 0, 0);
    for _ in 0..steps {
        let target = part(rng.below(12));
        match rng.below(10) {
            0..5 => {
                let length = *rng.pick(&[0, 1, 700, 4_096, 5_000, 9_000, 12_288]);
                let other = part(12 + rng.below(12));
                let both = futures::future::join(
                    tracked_put(&store, &expected, target, length),
                    tracked_put(&store, &expected, other, 300),
                );
                both.await;
            }
            5..8 => {
                expected.lock().entry(target).or_default().must_exist = false;
                if store.delete(&[(target, 0)]).await.unwrap() != [DeleteOutcome::Conflict] {
                    expected.lock().entry(target).or_default().may_exist = false;
                }
            }
            8 if store.compact().await.is_err() => {
                // The failure has halted the server.
                return pending().await;
            }
            8 => {}
            _ => check(&store, &expected).await,
        }
    }
    check(&store, &expected).await;
}

async fn tracked_put(store: &Store, expected: &Expected, part: PartId, length: usize) {
    let length = {
        let mut expected = expected.lock();
        let entry = expected.entry(part).or_default();
        entry.may_exist = true;
        *entry.length.get_or_insert(length)
    };
    put(store, part, length).await.unwrap();
    expected.lock().entry(part).or_default().must_exist = true;
}

pub(super) async fn check(store: &Store, expected: &Expected) {
    let expected = expected.lock().clone();
    let (stored, complete) = store.inventory(None, usize::MAX);
    assert!(complete && stored.is_sorted_by_key(|stored| stored.part));
    for stored in &stored {
        let entry = expected.get(&stored.part).copied().unwrap_or_default();
        assert!(entry.may_exist, "{} was deleted or never stored", stored.part);
        assert!(!stored.damaged, "{} is damaged", stored.part);
    }
    for (part, entry) in &expected {
        match store.read_whole(*part).await {
            Ok((data, _)) => {
                assert!(entry.may_exist, "deleted part {part} reappeared");
                assert_eq!(data, bytes(*part, entry.length.unwrap_or(0)), "{part} has wrong contents");
                assert_eq!(store.verify(*part).await, Ok(Health::Good));
            }
            Err(StoreError::Absent) => assert!(!entry.must_exist, "{part} was lost"),
            Err(error) => panic!("{part}: {error}"),
        }
    }
}

pub(super) fn run_round(
    machine: &TestMachine,
    expected: &Expected,
    config: &StoreConfig,
    seed: u64,
    steps: u64,
    faults: Faults,
) -> MachineEnd<()> {
    machine.run(faults, work(machine.clone(), expected.clone(), config.clone(), seed, steps))
}
