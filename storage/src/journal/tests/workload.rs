//! A workload that tracks acknowledged appends and checks the recovered records against them.

use crate::error::StorageError;
use crate::journal::{Journal, JournalConfig, Position, Recovered, StreamId, Tail};
use crate::testing::{Faults, MachineEnd, TestMachine};
use bytes::Bytes;
use futures::future::join_all;
use mooseng_core::env::{DiskError, Machine};
use mooseng_core::random::{Rng, mix, stream};
use mooseng_core::sync::Mutex;
use std::collections::BTreeMap;
use std::future::pending;
use std::time::Duration;

pub(super) const DIRECTORY: &str = "journal";

pub(super) fn config() -> JournalConfig {
    JournalConfig { segment_bytes: 8_192, batch_bytes_max: 2_048, sector_bytes: 512 }
}

/// Generates record `number` of a stream. It encodes both, so it cannot be confused with another.
pub(super) fn record(stream: StreamId, number: u64) -> Bytes {
    let len = 16 + mix(stream.0 << 32 | number) % 700;
    let mut bytes = Vec::with_capacity(len as usize);
    bytes.extend_from_slice(&stream.0.to_le_bytes());
    bytes.extend_from_slice(&number.to_le_bytes());
    bytes.extend((bytes.len() as u64..len).map(|at| mix(number ^ at << 20) as u8));
    bytes.into()
}

/// The expected journal contents. This is the clients' view, so it survives crashes.
#[derive(Debug, Default, Clone)]
pub(super) struct Expected {
    pub(super) streams: BTreeMap<StreamId, StreamModel>,
}

#[derive(Debug, Default, Clone)]
pub(super) struct StreamModel {
    /// Records below this were submitted. `calls` holds the first record number of each append.
    pub(super) submitted: u64,
    pub(super) calls: Vec<u64>,
    /// Records below this were acknowledged.
    pub(super) acknowledged: u64,
    /// Records below this were released.
    pub(super) released: u64,
    /// The first record number and the position of each acknowledged append.
    pub(super) positions: Vec<(u64, Position)>,
}

impl Expected {
    /// Asserts that all acknowledged, unreleased records were recovered intact and in order, and that all
    /// recovered records were submitted. The streams then continue from the recovered state.
    pub(super) fn check(&mut self, recovered: &Recovered) {
        assert!(recovered.records.is_sorted_by_key(|record| record.position), "positions grow");
        let mut found: BTreeMap<StreamId, Vec<u64>> = BTreeMap::new();
        for entry in &recovered.records {
            let number = u64::from_le_bytes(entry.bytes[8..16].try_into().unwrap());
            assert_eq!(entry.bytes, record(entry.stream, number), "a record that was never written");
            found.entry(entry.stream).or_default().push(number);
        }
        for (stream, numbers) in &found {
            assert!(self.streams.contains_key(stream), "{stream:?} never wrote");
            assert!(numbers.windows(2).all(|pair| pair[0] + 1 == pair[1]), "{stream:?}: {numbers:?}");
        }
        for (stream, model) in &mut self.streams {
            let numbers = found.remove(stream).unwrap_or_default();
            let (start, end) = match (numbers.first(), numbers.last()) {
                (Some(first), Some(last)) => (*first, last + 1),
                _ => (model.released.max(model.acknowledged), model.released.max(model.acknowledged)),
            };
            assert!(
                start <= model.released.max(model.calls.first().copied().unwrap_or(0)),
                "{stream:?} lost its start"
            );
            assert!(end >= model.acknowledged, "{stream:?} lost {end}..{}", model.acknowledged);
            assert!(end <= model.submitted, "{stream:?} never submitted {end}");
            assert!(
                end == model.submitted || model.calls.contains(&end),
                "{stream:?} has a partial append at {end}"
            );
            model.submitted = end;
            model.acknowledged = end;
            model.calls.retain(|call| *call < end);
        }
    }
}

/// Parameters of one workload round.
#[derive(Clone, Debug)]
pub(super) struct Round {
    pub(super) seed: u64,
    pub(super) streams: u64,
    pub(super) calls: u64,
    pub(super) resolve_tail: bool,
    pub(super) release: bool,
}

/// Opens the journal, checks the recovered records, and appends from several streams concurrently.
pub(super) async fn work(
    machine: &TestMachine,
    expected: &Mutex<Expected>,
    config: &JournalConfig,
    round: &Round,
) -> Tail {
    let (journal, recovered) = match Journal::open(&machine.env(), DIRECTORY, config.clone()).await {
        Ok(opened) => opened,
        Err(error @ StorageError::Disk(DiskError::Io { .. })) => {
            // As a server does when its journal does not open.
            machine.halt(error.to_string());
            return pending().await;
        }
        Err(error) => panic!("{error}"),
    };
    expected.lock().check(&recovered);
    if round.resolve_tail && recovered.tail != Tail::Clean {
        journal.resolve_tail().await.unwrap();
    }
    join_all((1..=round.streams).map(|id| write(machine, &journal, expected, StreamId(id), round))).await;
    recovered.tail
}

async fn write(
    machine: &TestMachine,
    journal: &Journal,
    expected: &Mutex<Expected>,
    id: StreamId,
    round: &Round,
) {
    let mut rng = stream(round.seed, "workload", id.0, 0);
    let mut waiting = Vec::new();
    for _ in 0..round.calls {
        let count = rng.between(1, 3);
        let first = {
            let mut expected = expected.lock();
            let model = expected.streams.entry(id).or_default();
            let first = model.submitted;
            model.calls.push(first);
            model.submitted += count;
            first
        };
        let append = journal.append(id, (first..first + count).map(|number| record(id, number)).collect());
        waiting.push(async move {
            let position = append.await.unwrap();
            let mut expected = expected.lock();
            let model = expected.streams.get_mut(&id).unwrap();
            assert_eq!(model.acknowledged, first, "acknowledged in order");
            model.acknowledged = first + count;
            model.positions.push((first, position));
        });
        if rng.below(3) > 0 {
            for wait in waiting.drain(..) {
                wait.await;
            }
        }
        if round.release && rng.below(4) == 0 {
            release(journal, expected, id);
        }
        if rng.below(8) == 0 {
            mooseng_core::env::sleep(&machine.env(), Duration::from_millis(rng.below(60))).await;
        }
    }
    for wait in waiting {
        wait.await;
    }
}

fn release(journal: &Journal, expected: &Mutex<Expected>, id: StreamId) {
    let mut expected = expected.lock();
    let model = expected.streams.get_mut(&id).unwrap();
    if let Some((number, position)) = model.positions.last().copied() {
        model.released = number;
        journal.release(id, position);
    }
}

/// A machine with an empty journal.
pub(super) fn formatted(seed: u64, config: &JournalConfig) -> TestMachine {
    let machine = TestMachine::new(seed);
    machine.finish(Journal::format(&machine.env(), DIRECTORY, config)).unwrap();
    machine
}

/// Runs one round. Returns the tail reported at opening, if the round completes.
pub(super) fn run_round(
    machine: &TestMachine,
    expected: &Mutex<Expected>,
    config: &JournalConfig,
    round: Round,
    faults: Faults,
) -> MachineEnd<Tail> {
    machine.run(faults, work(machine, expected, config, &round))
}

pub(super) async fn open(machine: &TestMachine, config: &JournalConfig) -> (Journal, Recovered) {
    Journal::open(&machine.env(), DIRECTORY, config.clone()).await.unwrap()
}

/// Opens the journal, closes it and returns what was recovered.
pub(super) fn reopen(machine: &TestMachine, config: &JournalConfig) -> Recovered {
    machine.finish(async { open(machine, config).await.1 })
}

/// The path of a segment.
pub(super) fn path(sequence: u64) -> String {
    format!("{DIRECTORY}/{sequence:020}.segment")
}
