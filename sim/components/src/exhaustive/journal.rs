//! Exhaustive crash test of the journal. Runs every short sequence of appends and releases on the simulated
//! disk. Cuts power before, during and after each disk operation, and again after recovery.

use super::harness::{FaultPoint, Harness};
use super::{SearchStats, sequences};
use bytes::Bytes;
use mooseng_core::env::Env;
use mooseng_core::sync::Mutex;
use mooseng_sim_machine::lock;
use mooseng_storage::{Journal, JournalConfig, Position, Recovered, StreamId, Tail};
use std::sync::Arc;

const DIRECTORY: &str = "journal";

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum JournalStep {
    /// Two small records, which are recovered together or not at all.
    Pair,
    /// A record that nearly fills a segment.
    Large,
    /// Concurrent appends to two streams, which form one or two batches.
    Both,
    /// Releases all earlier records.
    Release,
}

const STEPS: [JournalStep; 4] =
    [JournalStep::Pair, JournalStep::Large, JournalStep::Both, JournalStep::Release];

fn config() -> JournalConfig {
    JournalConfig { segment_bytes: 8 << 10, batch_bytes_max: 4 << 10, sector_bytes: 512 }
}

/// One record, as it was appended.
struct Appended {
    stream: StreamId,
    bytes: Bytes,
    /// Serial number of the first record in the same append. An append is recovered atomically.
    first: usize,
    acknowledged: Option<Position>,
}

/// The journal's expected contents, tracked across restarts.
#[derive(Default)]
struct JournalExpectations {
    /// By serial number.
    appended: Vec<Appended>,
    /// Per stream, the position below which records are released.
    released: [Position; 2],
    opens: u32,
    failure: Option<String>,
}

/// Tests all workloads of up to `longest` steps. An error describes the failure and how to reproduce it.
pub fn journal(longest: usize) -> Result<SearchStats, String> {
    let mut stats = SearchStats::default();
    for steps in sequences(&STEPS, longest) {
        stats.workloads += 1;
        for point in play(&steps, None)?.fault_points() {
            stats.crashes += 1;
            play(&steps, Some(point)).map_err(|what| format!("{steps:?}, crash {point:?}: {what}"))?;
        }
    }
    Ok(stats)
}

/// Runs the workload in each incarnation of the node, with an optional injected crash.
fn play(steps: &[JournalStep], crash: Option<FaultPoint>) -> Result<Harness, String> {
    let expected = Arc::<Mutex<JournalExpectations>>::default();
    let seed = crash.map_or(0, |point| u64::from(point.count));
    let format = |env| async move { Journal::format(&env, DIRECTORY, &config()).await };
    let mut harness = Harness::begin(seed, format)?;
    if let Some(point) = crash {
        harness.inject_at(point, Harness::power_cut())?;
    }
    let (shared, steps) = (expected.clone(), steps.to_vec());
    harness
        .run(move |env| run_once(env, shared.clone(), steps.clone()), || lock(&expected).failure.take())?;
    // The injected crash can keep one incarnation from opening the journal.
    assert!(lock(&expected).opens >= 2, "the journal was opened {} times", lock(&expected).opens);
    Ok(harness)
}

async fn run_once(env: Env, expected: Arc<Mutex<JournalExpectations>>, steps: Vec<JournalStep>) {
    let opened = Journal::open(&env, DIRECTORY, config()).await;
    let journal = {
        let mut expected = lock(&expected);
        match opened {
            Ok((journal, recovered)) => {
                expected.opens += 1;
                expected.failure = verify(&expected, &recovered).err();
                journal
            }
            Err(error) => {
                expected.failure = Some(format!("the journal cannot be opened: {error}"));
                return;
            }
        }
    };
    if journal.resolve_tail().await.is_err() {
        return;
    }
    for step in steps {
        let done = match step {
            JournalStep::Pair => append(&journal, &expected, 0, &[100, 200]).await,
            JournalStep::Large => append(&journal, &expected, 0, &[3_000]).await,
            JournalStep::Both => {
                let one = append(&journal, &expected, 0, &[300]);
                let other = append(&journal, &expected, 1, &[600]);
                let (one, other) = futures::future::join(one, other).await;
                one.and(other)
            }
            JournalStep::Release => {
                let mut expected = lock(&expected);
                for stream in 0..2 {
                    let own = expected.appended.iter().filter(|record| record.stream.0 == stream as u64);
                    if let Some(last) = own.filter_map(|record| record.acknowledged).max() {
                        expected.released[stream] = last;
                        journal.release(StreamId(stream as u64), last);
                    }
                }
                Ok(())
            }
        };
        if done.is_err() {
            return;
        }
    }
}

async fn append(
    journal: &Journal,
    expected: &Mutex<JournalExpectations>,
    stream: u64,
    sizes: &[usize],
) -> Result<(), ()> {
    let (records, serials): (Vec<Bytes>, Vec<usize>) = {
        let mut expected = lock(expected);
        let first = expected.appended.len();
        let make = |size: &usize| {
            let serial = expected.appended.len();
            let mut bytes = vec![serial as u8; *size];
            bytes[..8].copy_from_slice(&(serial as u64).to_le_bytes());
            let bytes = Bytes::from(bytes);
            let (stream, acknowledged) = (StreamId(stream), None);
            expected.appended.push(Appended { stream, bytes: bytes.clone(), first, acknowledged });
            (bytes, serial)
        };
        sizes.iter().map(make).unzip()
    };
    let position = journal.append(StreamId(stream), records).await.map_err(drop)?;
    let mut expected = lock(expected);
    serials.iter().for_each(|serial| expected.appended[*serial].acknowledged = Some(position));
    Ok(())
}

/// Checks the recovered records against the expected contents.
fn verify(expected: &JournalExpectations, recovered: &Recovered) -> Result<(), String> {
    if let Tail::Damaged { why, .. } = &recovered.tail {
        return Err(format!("a power cut was reported as damage: {why}"));
    }
    let mut found = vec![false; expected.appended.len()];
    let mut before = None;
    for record in &recovered.records {
        let serial = u64::from_le_bytes(std::array::from_fn(|index| record.bytes[index])) as usize;
        let Some(appended) = expected.appended.get(serial) else {
            return Err(format!("record {serial} was never appended"));
        };
        if appended.stream != record.stream || appended.bytes != record.bytes {
            return Err(format!("record {serial} differs from the appended record"));
        }
        if before.is_some_and(|before| before > record.position) || found[serial] {
            return Err(format!("record {serial} is out of order or duplicated"));
        }
        before = Some(record.position);
        found[serial] = true;
    }
    for (serial, record) in expected.appended.iter().enumerate() {
        let released = expected.released[record.stream.0 as usize];
        let required = record.acknowledged.is_some_and(|position| position >= released);
        if required && !found[serial] {
            return Err(format!("record {serial}, acknowledged at {:?}, is missing", record.acknowledged));
        }
        if found[serial] != found[record.first] {
            return Err(format!("record {serial} was recovered without all of its append"));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use mooseng_core::plant;

    #[test]
    fn every_crash_of_every_small_workload_is_survived() {
        let stats = journal(2).unwrap();
        assert_eq!(stats.workloads, 4 + 16);
        assert!(stats.crashes > 300, "{stats:?}");
    }

    /// The bug loses data, so the search must fail.
    #[test]
    fn a_planted_bug_of_the_journal_is_found() {
        assert!(plant::with_bug("journal-ack-before-sync", || journal(2)).is_err());
    }
}
