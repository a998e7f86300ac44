//! Invariants that must hold under random configurations and random faults.

use super::{LIMIT, frame, millis};
use crate::{Fault, MachineConfig, NodeConfig, ResourceUsage, Sim, Simulated, Spot};
use bytes::Bytes;
use futures::FutureExt;
use mooseng_core::env::{Address, Env, File, NetError, OpenMode, sleep, timeout};
use mooseng_core::random::{Rng, stream};
use mooseng_core::sync::Mutex;
use rand_chacha::ChaCha8Rng;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

const SECTORS: u64 = 40;
const SECTOR: u64 = 512;

/// What one sector of a file may hold after a crash.
#[derive(Clone, Default)]
struct Sector {
    /// The last synced value and all later ones, each with the time of its latest write.
    values: BTreeMap<u8, u64>,
    /// Values of writes that have begun and not returned.
    in_flight: Vec<u8>,
    /// Values of dropped writes, which may land until the next crash.
    dropped: BTreeSet<u8>,
    /// The value that a read returns now, ignoring dropped writes.
    current: u8,
}

#[derive(Default)]
struct Allowed {
    sectors: Vec<Sector>,
    /// Counts events.
    now: u64,
}

impl Allowed {
    fn write_begins(&mut self, range: Range<usize>, value: u8) {
        self.now += 1;
        for sector in &mut self.sectors[range] {
            sector.values.insert(value, self.now);
            sector.in_flight.push(value);
        }
    }

    fn write_returns(&mut self, range: Range<usize>, value: u8) {
        self.now += 1;
        for sector in &mut self.sectors[range] {
            sector.values.insert(value, self.now);
            sector.in_flight.retain(|other| *other != value);
            sector.current = value;
        }
    }

    /// Records a completed sync that started at `begin` in state `before`. Values overwritten by then are no
    /// longer allowed, unless their writes were still in flight.
    fn synced(&mut self, begin: u64, before: &[Sector]) {
        for (sector, before) in self.sectors.iter_mut().zip(before) {
            let was_in_flight = |value: &u8| before.in_flight.contains(value);
            let kept =
                |value: &u8, time: u64| *value == before.current || time > begin || was_in_flight(value);
            sector.values.retain(|value, time| kept(value, *time));
        }
    }
}

/// Writes and drops writes at random in its own part of the file, syncs all of it, and keeps
/// `allowed` up to date.
async fn write_randomly(env: Env, mut rng: ChaCha8Rng, part: Range<u64>, allowed: Arc<Mutex<Allowed>>) {
    let file: Arc<dyn File> = env.disk().open("f", OpenMode::Existing).await.unwrap();
    loop {
        let first = rng.between(part.start, part.end - 1);
        let count = rng.between(1, 12).min(part.end - first);
        let value = rng.between(1, 255) as u8;
        let range = first as usize..(first + count) as usize;
        let write = file.write_at(first * SECTOR, Bytes::from(vec![value; (count * SECTOR) as usize]));
        match rng.below(8) {
            0..=4 => {
                allowed.lock().write_begins(range.clone(), value);
                write.await.unwrap();
                allowed.lock().write_returns(range, value);
            }
            5 => {
                for sector in &mut allowed.lock().sectors[range] {
                    sector.dropped.insert(value);
                }
                assert!(write.now_or_never().is_none());
            }
            _ => {
                let (begin, before) = {
                    let allowed = allowed.lock();
                    (allowed.now, allowed.sectors.clone())
                };
                file.sync().await.unwrap();
                allowed.lock().synced(begin, &before);
            }
        }
    }
}

#[test]
fn a_crash_leaves_only_allowed_sector_values() {
    let (mut lost, mut kept, mut late) = (0, 0, 0);
    for seed in 0..30 {
        let mut config = MachineConfig::draw(&mut stream(seed, "machine", 0, 0));
        config.disk.stall_ppm = 0;
        let mut sim = Sim::new(seed, config);
        let node = sim.add_node("a", NodeConfig::default());
        sim.boot_idle(node);
        let env = sim.env(node);
        sim.run(node, LIMIT, async move {
            let file = env.disk().open("f", OpenMode::New).await.unwrap();
            file.write_at(0, Bytes::from(vec![0; (SECTORS * SECTOR) as usize])).await.unwrap();
            file.sync().await.unwrap();
            env.disk().sync_dir("").await.unwrap();
        })
        .unwrap();
        let fresh = Sector { values: BTreeMap::from([(0, 0)]), ..Sector::default() };
        let sectors = vec![fresh; SECTORS as usize];
        let allowed = Arc::new(Mutex::new(Allowed { sectors, now: 0 }));
        for round in 0..12 {
            for (key, part) in [0..SECTORS / 3, SECTORS / 3..SECTORS].into_iter().enumerate() {
                let rng = stream(seed, "scribble", round, key as u64);
                sim.spawn(node, "scribble", write_randomly(sim.env(node), rng, part, allowed.clone()));
            }
            sim.run_for(millis(stream(seed, "round", round, 0).between(1, 40)));
            sim.apply(&Fault::Crash { node: "a".into(), restart_ms: Some(1) }).unwrap();
            sim.run_for(millis(2));
            let env = sim.env(node);
            let bytes = sim.run(node, LIMIT, async move {
                let file = env.disk().open("f", OpenMode::Existing).await.unwrap();
                file.read_at(0, 1 << 20).await.unwrap()
            });
            let bytes = bytes.unwrap();
            assert_eq!(bytes.len(), (SECTORS * SECTOR) as usize, "seed {seed}, round {round}");
            let mut allowed = allowed.lock();
            for (index, found) in bytes.chunks(SECTOR as usize).enumerate() {
                assert!(
                    found.iter().all(|byte| *byte == found[0]),
                    "seed {seed}, round {round}: torn sector"
                );
                let (value, sector) = (found[0], &mut allowed.sectors[index]);
                let (regular, from_dropped) =
                    (sector.values.contains_key(&value), sector.dropped.contains(&value));
                assert!(regular || from_dropped, "seed {seed}, round {round}, sector {index}: {value}");
                lost += usize::from(regular && value != sector.current);
                kept += usize::from(value == sector.current && sector.values.len() > 1);
                late += usize::from(from_dropped && !regular);
                *sector = Sector { values: BTreeMap::from([(value, 0)]), ..Sector::default() };
                sector.current = value;
            }
        }
    }
    assert!(lost > 100 && kept > 100 && late > 20, "lost {lost}, kept {kept}, late {late}");
}

/// Accepts connections and checks that each delivers 0, 1, 2, … until it ends.
async fn check(env: Env, arrived: Arc<Mutex<u64>>) {
    let address = Address::new(format!("{}:1", env.name()));
    let Ok(mut listener) = env.net().listen(&address).await else { return };
    while let Ok(accepted) = listener.accept().await {
        let (inner, arrived) = (env.clone(), arrived.clone());
        env.spawn("check one", async move {
            let (mut sender, mut receiver) = accepted.conn.split();
            let mut next = 0_u64;
            while let Ok(Ok(Some(found))) = timeout(&inner, 5 * millis(1_000), receiver.recv()).await {
                let number = u64::from_le_bytes(found.head[..8].try_into().unwrap());
                assert_eq!(number, next, "each frame once and in order");
                next += 1;
                *arrived.lock() += 1;
                if number % 3 == 0 && sender.send(frame("go on")).await.is_err() {
                    return;
                }
            }
        });
    }
}

async fn count_to(env: &Env, target: &Address, rng: &mut ChaCha8Rng) -> Result<(), NetError> {
    let (mut sender, mut receiver) = env.net().connect(target).await?.split();
    for number in 0..rng.below(40) {
        let mut head = number.to_le_bytes().to_vec();
        head.resize(8 + rng.below(2_000) as usize, 0);
        sender.send(super::Frame { head: head.into(), body: super::Body::Empty }).await?;
        if number % 3 == 0 {
            receiver.recv().await?;
        }
    }
    Ok(())
}

async fn count(env: Env) {
    let mut rng = env.rng("count", 0);
    loop {
        let target = Address::new(format!("n{}:1", rng.below(4)));
        let wait = millis(rng.between(1, 3_000));
        // Errors and timeouts are expected under faults.
        let _ = timeout(&env, wait, count_to(&env, &target, &mut rng)).await;
        sleep(&env, millis(rng.below(150))).await;
    }
}

fn draw_fault(rng: &mut ChaCha8Rng) -> Fault {
    let mut name = || format!("n{}", rng.below(4));
    let (node, other) = (name(), name());
    let for_ms = Some(rng.between(1, 4_000));
    let restart_ms = Some(rng.between(1, 2_000));
    let spot = Spot { prefix: String::new(), ..Spot::default() };
    match rng.below(23) {
        0 => Fault::Crash { node, restart_ms },
        1 => Fault::Kill { node, restart_ms },
        2 => Fault::Pause { node, for_ms },
        3 => Fault::Suspend { node, for_ms },
        4 => Fault::Cut { source: node, target: other, for_ms },
        5 => Fault::Partition { left: vec![node], right: vec![other], for_ms },
        6 => Fault::Isolate { node, for_ms },
        7 => Fault::Clog { source: node, target: other, for_ms },
        8 => {
            let bytes_per_second = Some(rng.between(1_000, 100_000));
            Fault::SlowLink { source: node, target: other, extra_us: 50_000, bytes_per_second, for_ms }
        }
        9 => Fault::Reset { left: node, right: other },
        10 => Fault::Corrupt { source: node, target: other, frames: 2 },
        11 => Fault::Drift { node, ppm: rng.below(400_000) as i32 - 200_000 },
        12 => Fault::ClockJump { node, by_ms: rng.below(5_000) },
        13 => Fault::WallStep { node, by_ms: -7 },
        14 => Fault::DiskSlow { node, factor: 20, for_ms },
        15 => Fault::DiskStall { node, for_ms: 300 },
        16 => Fault::SwapDisks {
            left: node,
            right: other,
            restart_ms,
            for_ms: for_ms.filter(|_| rng.chance(500_000)),
        },
        17 => Fault::Empty { node, restart_ms },
        18 => Fault::Rollback { node, restart_ms },
        19 => Fault::BitRot { node, spot, sectors: 3 },
        20 => Fault::SlowCpu { node, factor: 10, for_ms },
        21 => Fault::HalfOpen { source: node, target: other, silent: rng.chance(500_000) },
        _ => Fault::Restart { node },
    }
}

/// Under any faults, connections deliver frames in order and at most once. After healing they work again, and
/// stopped processes leak no resources.
#[test]
fn connections_stay_fifo_and_leak_nothing() {
    for seed in 0..6 {
        let mut sim = Sim::new(seed, MachineConfig::draw(&mut stream(seed, "machine", 0, 0)));
        let arrived = Arc::new(Mutex::new(0));
        for index in 0..4 {
            let node = sim.add_node(&format!("n{index}"), NodeConfig::default());
            let arrived = arrived.clone();
            sim.boot(node, move |env| {
                let arrived = arrived.clone();
                async move {
                    env.spawn("check", check(env.clone(), arrived));
                    (0..3).for_each(|_| env.spawn("count", count(env.clone())));
                }
            });
        }
        let mut rng = stream(seed, "faults", 0, 0);
        for _ in 0..40 {
            sim.run_for(millis(rng.below(600)));
            sim.apply(&draw_fault(&mut rng)).unwrap();
        }
        sim.run_for(millis(5_000));
        sim.heal();
        sim.run_for(millis(30_000));
        let before = *arrived.lock();
        assert!(before > 100, "seed {seed}: {before} frames arrived");
        sim.run_for(millis(10_000));
        let after = *arrived.lock();
        assert!(after > before + 20, "seed {seed}: after healing {} frames arrived", after - before);
        for index in 0..4 {
            sim.apply(&Fault::Kill { node: format!("n{index}"), restart_ms: None }).unwrap();
        }
        sim.run_for(millis(1));
        assert_eq!(sim.load(), ResourceUsage::default(), "seed {seed}");
    }
}
