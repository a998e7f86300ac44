//! Exhaustive crash test of the chunk store. Runs every short sequence of puts, deletions and compactions on
//! the simulated disk, over three incarnations. Cuts power before, during and after each disk operation, and
//! flips a bit in a segment before each read. A few scenes add faults that last, or that must coincide.

use super::harness::{FaultPoint, Harness, MIDWAY, NODE};
use super::{SearchStats, sequences};
use bytes::Bytes;
use mooseng_core::checksum::leaves;
use mooseng_core::cross_checksum::ContentId;
use mooseng_core::env::{Env, sleep};
use mooseng_core::id::{PartId, SliceId, Slot};
use mooseng_core::sync::Mutex;
use mooseng_sim_machine::{Fault, OperationKind, Spot as DiskSpot, Timing, lock};
use mooseng_storage::store::{DeleteOutcome, OpenedStore};
use mooseng_storage::{Store, StoreConfig, StoreError};
use std::collections::BTreeMap;
use std::sync::Arc;

const DIRECTORY: &str = "store";
const SMALL_BYTES: usize = 2_000;
const LARGE_BYTES: usize = 5_000;
/// Seeds per scene. They vary what a power cut keeps, and which bits flip.
const SCENE_SEEDS: u64 = 32;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum StoreStep {
    /// Three small parts at once, which nearly fill a segment.
    Small,
    /// A part with a file of its own.
    Large,
    /// Deletes the second and third oldest small parts, and the oldest large part.
    Delete,
    /// Compacts all segments that are mostly garbage.
    Compact,
}

const STEPS: [StoreStep; 4] = [StoreStep::Small, StoreStep::Large, StoreStep::Delete, StoreStep::Compact];

fn config() -> StoreConfig {
    StoreConfig {
        segment_bytes: 8 << 10,
        sector_bytes: 512,
        small_bytes_max: 4_000,
        batch_bytes_max: 16 << 10,
        queue_bytes_max: 64 << 10,
        needed_percent_max: 60,
        free_bytes_min: 0,
        files_open_max: 4,
        ..StoreConfig::default()
    }
}

#[derive(Clone, Copy, Default, Debug)]
struct ExpectedPart {
    length: usize,
    /// The put was issued, and no deletion was acknowledged.
    may_exist: bool,
    /// The put was acknowledged, and no deletion was issued.
    must_exist: bool,
}

/// The store's expected contents, tracked across restarts.
#[derive(Default)]
struct StoreExpectations {
    parts: BTreeMap<PartId, ExpectedPart>,
    opens: u32,
    /// Bit rot was injected. Parts may be damaged or missing, but reads must never return wrong data.
    bit_rot: bool,
    failure: Option<String>,
}

/// The fault injected into a run.
#[derive(Clone, Copy, Debug)]
enum Injection {
    Crash(FaultPoint),
    /// Flips a bit in a random sector before the n-th read.
    Rot(u32),
}

/// Steps before and after faults that hit an idle store. Later incarnations only check its contents.
#[derive(Clone, Debug)]
struct StoreScene {
    before: &'static [StoreStep],
    faults: Vec<Fault>,
    after: &'static [StoreStep],
}

fn scenes() -> Vec<StoreScene> {
    use StoreStep::{Compact, Delete, Small};
    let full = Fault::DiskFull { node: NODE.to_owned(), free_bytes: 0, for_ms: Some(3_000) };
    let rot = |suffix: &str, from, to| {
        let spot = DiskSpot { prefix: format!("{DIRECTORY}/{:020}.{suffix}", 1), from, to, newest: false };
        Fault::BitRot { node: NODE.to_owned(), spot, sectors: 1 }
    };
    vec![
        // The first segment's table and its only live part rot, so compaction's scan omits that part.
        StoreScene {
            before: &[Small, Small, Delete],
            faults: vec![rot("table", None, None), rot("segment", Some(1_024), Some(2_048))],
            after: &[Compact],
        },
        // No table fits, so nothing syncs the directory after the writer has moved to a prepared segment.
        StoreScene { before: &[Small], faults: vec![full.clone()], after: &[Small] },
        // The tombstones fit the active segment, but the part that moves needs the reserve.
        StoreScene { before: &[Small], faults: vec![full], after: &[Small, Delete, Compact] },
    ]
}

fn play_scene(scene: &StoreScene, seed: u64) -> Result<(), String> {
    let format = |env| async move { Store::format(&env, DIRECTORY, &config()).await };
    let mut harness = Harness::begin(seed, format)?;
    harness.midway.clone_from(&scene.faults);
    let bit_rot = scene.faults.iter().any(|fault| matches!(fault, Fault::BitRot { .. }));
    let expected = Arc::new(Mutex::new(StoreExpectations { bit_rot, ..StoreExpectations::default() }));
    let (shared, before, after) = (expected.clone(), scene.before, scene.after);
    let program = move |env| {
        let is_first = lock(&shared).opens == 0;
        let phases = if is_first { vec![before.to_vec(), after.to_vec()] } else { Vec::new() };
        run_once(env, shared.clone(), phases)
    };
    mooseng_sim_machine::panic::catch(|| harness.run(program, || lock(&expected).failure.take()))?
}

/// Tests all workloads of up to `longest` steps. An error describes the failure and how to reproduce it.
pub fn store(longest: usize) -> Result<SearchStats, String> {
    for scene in scenes() {
        for seed in 0..SCENE_SEEDS {
            play_scene(&scene, seed).map_err(|what| format!("{scene:?}, seed {seed}: {what}"))?;
        }
    }
    let mut stats = SearchStats::default();
    for steps in sequences(&STEPS, longest) {
        stats.workloads += 1;
        let harness = play(&steps, None).map_err(|what| format!("{steps:?}: {what}"))?;
        let reads = 1..=harness.count(OperationKind::Read);
        for injection in
            harness.fault_points().into_iter().map(Injection::Crash).chain(reads.map(Injection::Rot))
        {
            stats.crashes += 1;
            play(&steps, Some(injection)).map_err(|what| format!("{steps:?}, {injection:?}: {what}"))?;
        }
    }
    Ok(stats)
}

/// Runs the workload in each incarnation of the node, with an optional injected fault.
fn play(steps: &[StoreStep], injection: Option<Injection>) -> Result<Harness, String> {
    let expected = Arc::<Mutex<StoreExpectations>>::default();
    let seed = match injection {
        None => 0,
        Some(Injection::Crash(FaultPoint { count, .. }) | Injection::Rot(count)) => u64::from(count),
    };
    let format = |env| async move { Store::format(&env, DIRECTORY, &config()).await };
    let mut harness = Harness::begin(seed, format)?;
    match injection {
        None => {}
        Some(Injection::Crash(point)) => harness.inject_at(point, Harness::power_cut())?,
        Some(Injection::Rot(count)) => {
            lock(&expected).bit_rot = true;
            let spot = DiskSpot { prefix: format!("{DIRECTORY}/0"), from: Some(512), ..DiskSpot::default() };
            let rot = Fault::BitRot { node: NODE.to_owned(), spot, sectors: 1 };
            harness
                .inject_at(FaultPoint { kind: OperationKind::Read, count, timing: Timing::Before }, rot)?;
        }
    }
    let (shared, steps) = (expected.clone(), steps.to_vec());
    harness.run(
        move |env| run_once(env, shared.clone(), vec![steps.clone()]),
        || lock(&expected).failure.take(),
    )?;
    // The injected crash can keep one incarnation from opening the store.
    assert!(lock(&expected).opens >= 2, "the store was opened {} times", lock(&expected).opens);
    Ok(harness)
}

/// Opens the store and runs the steps of each phase. The pause between two phases lasts beyond `MIDWAY`.
async fn run_once(env: Env, expected: Arc<Mutex<StoreExpectations>>, phases: Vec<Vec<StoreStep>>) {
    let workload = async {
        let (store, opened) =
            Store::open(&env, DIRECTORY, config()).await.map_err(|error| error.to_string())?;
        lock(&expected).opens += 1;
        check_opened(&expected, &opened)?;
        check(&store, &expected).await?;
        for (number, steps) in phases.into_iter().enumerate() {
            if number > 0 {
                sleep(&env, MIDWAY * 2).await;
            }
            for step in steps {
                run_step(&store, &expected, step).await?;
                check(&store, &expected).await?;
            }
        }
        Ok::<(), String>(())
    };
    if let Err(failure) = workload.await {
        lock(&expected).failure = Some(failure);
    }
}

/// Checks that a power cut damages nothing except an unacknowledged batch.
fn check_opened(expected: &Mutex<StoreExpectations>, opened: &OpenedStore) -> Result<(), String> {
    let torn = |what: &str| what.contains("a torn write") || what.contains("torn or damaged");
    match opened.damage.iter().find(|damage| !torn(&damage.what)) {
        Some(damage) if !lock(expected).bit_rot => {
            Err(format!("a power cut was reported as damage: {}: {}", damage.file, damage.what))
        }
        _ => Ok(()),
    }
}

async fn run_step(store: &Store, expected: &Mutex<StoreExpectations>, step: StoreStep) -> Result<(), String> {
    match step {
        StoreStep::Small => {
            let puts = [(); 3].map(|()| put(store, expected, SMALL_BYTES));
            futures::future::join_all(puts).await.into_iter().collect()
        }
        StoreStep::Large => put(store, expected, LARGE_BYTES).await,
        StoreStep::Delete => {
            let gone: Vec<PartId> = {
                let mut expected = lock(expected);
                let stored = |length| {
                    let of_length = move |(_, known): &(&PartId, &ExpectedPart)| {
                        known.must_exist && known.length == length
                    };
                    expected.parts.iter().filter(of_length).map(|(part, _)| *part)
                };
                let gone: Vec<_> =
                    stored(SMALL_BYTES).skip(1).take(2).chain(stored(LARGE_BYTES).take(1)).collect();
                gone.iter().for_each(|part| expected.parts.entry(*part).or_default().must_exist = false);
                gone
            };
            let deletions: Vec<_> = gone.iter().map(|part| (*part, 0)).collect();
            let given = store.delete(&deletions).await.map_err(|error| error.to_string())?;
            for (part, given) in gone.iter().zip(given) {
                if given == DeleteOutcome::Conflict {
                    return Err(format!("{part} has a different incarnation"));
                }
                lock(expected).parts.entry(*part).or_default().may_exist = false;
            }
            Ok(())
        }
        StoreStep::Compact => loop {
            match store.compact().await {
                Ok(done) if done.segments == 0 => return Ok(()),
                // A part that is corrupted during compaction stays in place and is moved later.
                Err(StoreError::Busy(_)) if lock(expected).bit_rot => return Ok(()),
                Ok(_) => {}
                Err(error) => return Err(error.to_string()),
            }
        },
    }
}

fn bytes(part: PartId, length: usize) -> Bytes {
    let mut bytes = vec![part.slice.counter() as u8; length];
    bytes[..8].copy_from_slice(&part.slice.raw().to_le_bytes());
    bytes.into()
}

async fn put(store: &Store, expected: &Mutex<StoreExpectations>, length: usize) -> Result<(), String> {
    let part = {
        let mut expected = lock(expected);
        let counter = expected.parts.len() as u64 + 1;
        let slice = Slot::new(1).and_then(|slot| SliceId::new(0, slot, counter)).ok_or("no slice")?;
        let part = PartId { slice, index: 0 };
        expected.parts.insert(part, ExpectedPart { length, may_exist: true, must_exist: false });
        part
    };
    let data = bytes(part, length);
    let checksums = leaves(part, 0, &data);
    store.put(part, ContentId::TRUSTED, checksums, data).await.map_err(|error| format!("{part}: {error}"))?;
    lock(expected).parts.entry(part).or_default().must_exist = true;
    Ok(())
}

/// Checks the store against its expected contents.
async fn check(store: &Store, expected: &Mutex<StoreExpectations>) -> Result<(), String> {
    let (parts, bit_rot) = {
        let expected = lock(expected);
        (expected.parts.clone(), expected.bit_rot)
    };
    let (stored, _) = store.inventory(None, usize::MAX);
    for stored in stored {
        if !parts.get(&stored.part).is_some_and(|known| known.may_exist) && !bit_rot {
            return Err(format!("{} exists, but was deleted or never written", stored.part));
        }
    }
    for (part, known) in parts {
        match store.read_whole(part).await {
            Ok((data, _)) if data != bytes(part, known.length) => {
                return Err(format!("{part} differs from the written data"));
            }
            Ok(_) if !known.may_exist && !bit_rot => return Err(format!("{part} reappeared after deletion")),
            Ok(_) => {}
            Err(StoreError::Absent) if known.must_exist && !bit_rot => {
                return Err(format!("{part} is missing"));
            }
            Err(StoreError::Damaged) if !bit_rot => return Err(format!("{part} is damaged")),
            Err(StoreError::Absent | StoreError::Damaged) => {}
            Err(error) => return Err(format!("{part}: {error}")),
        }
    }
    Ok(())
}
