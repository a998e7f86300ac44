//! Kills processes while workers write, read and rename: the metadata leader, a chunk server, both, all
//! servers, or the mount. No synced data may be lost, and a worker may see errors only if its own mount died.
//! Prints each round's longest stall. Runs one round per kind of victim; set `MOOSENG_KILL_ROUNDS=20` for
//! more.

use super::{ExtraMount, Mounted};
use crate::support::wait_until;
use crate::{Cluster, process_with};
use mooseng_core::random::{self, Rng, mix};
use mooseng_core::sync::Mutex;
use rustix::process::{Pid, Signal, kill_process};
use std::fs;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

const CHUNK_SERVERS: u64 = 5;
/// Workers that create files on the mount that gets killed.
const WRITERS: usize = 2;
/// The writers, one renamer, and one reader on a second mount.
const WORKERS: usize = WRITERS + 2;

/// Minimum time between two kills.
const KILL_INTERVAL: Duration = Duration::from_millis(1_200);
/// With at least this many rounds, the median leader failover must take less than a second.
const ROUNDS_MANY: usize = 20;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Victim {
    Leader,
    ChunkServer,
    LeaderAndChunkServer,
    AllServers,
    Mount,
}

const VICTIMS: [Victim; 5] =
    [Victim::Leader, Victim::ChunkServer, Victim::LeaderAndChunkServer, Victim::AllServers, Victim::Mount];

#[test]
fn nothing_synced_is_lost_when_servers_are_killed() {
    let case = "nothing_synced_is_lost_when_servers_are_killed";
    let Some(mounted) = Mounted::start_with(case, CHUNK_SERVERS as u32, &[]) else { return };
    let rounds =
        std::env::var("MOOSENG_KILL_ROUNDS").map_or(VICTIMS.len(), |text| text.parse().expect("a number"));

    let second = ExtraMount::start(&mounted.cluster, &[]);
    wait_until("all chunk servers are alive", || chunks_alive(&mounted.cluster) == CHUNK_SERVERS as usize);
    let progress = Progress::default();
    for worker in 0..WORKERS {
        fs::create_dir(mounted.path(&format!("worker-{worker}"))).expect("mkdir");
    }
    let stalls = std::thread::scope(|scope| {
        let (here, there) = (mounted.point.path(), second.point.path());
        for worker in 0..WRITERS {
            scope.spawn({
                let progress = &progress;
                move || write_files(progress, worker, &here.join(format!("worker-{worker}")))
            });
        }
        scope.spawn(|| rename_directories(&progress, WRITERS, &here.join(format!("worker-{WRITERS}"))));
        scope.spawn(|| read_files(&progress, WRITERS + 1, there));
        let _stop = StopGuard(&progress);
        let mut rng = random::stream(u64::from(std::process::id()), "kills", 0, 0);
        let stalls = (0..rounds)
            .map(|round| kill(&mounted, &progress, &mut rng, VICTIMS[round % VICTIMS.len()]))
            .collect::<Vec<_>>();
        // A slow machine continues after the last kill until it has synced enough files.
        for count in 0..=20 * rounds {
            wait_until("another file is synced", || {
                progress.synced.lock().len() > count || !progress.errors.lock().is_empty()
            });
        }
        stalls
    });
    let errors = progress.errors.into_inner();
    assert!(errors.is_empty(), "workers saw errors: {errors:#?}");
    let synced = progress.synced.into_inner();
    // Verify all synced files through a new mount, which has nothing cached.
    let witness = ExtraMount::start(&mounted.cluster, &[]);
    for file in &synced {
        file.check(witness.point.path()).unwrap_or_else(|error| panic!("{}: {error}", file.path.display()));
    }
    drop((witness, second));
    summarize(&stalls, synced.len());
    mounted.stop();
}

fn summarize(stalls: &[(Victim, Duration)], synced: usize) {
    for victim in VICTIMS {
        let mut times =
            stalls.iter().filter(|(kind, _)| *kind == victim).map(|(_, stall)| *stall).collect::<Vec<_>>();
        times.sort();
        let Some(median) = times.get(times.len() / 2) else { continue };
        eprintln!(
            "{victim:?}: {} kills, stalls: median {median:?}, longest {:?}",
            times.len(),
            times[times.len() - 1]
        );
        let on_target = victim != Victim::Leader || *median < Duration::from_secs(1);
        assert!(on_target || stalls.len() < ROUNDS_MANY, "a leader is replaced within a second");
    }
    eprintln!("{} rounds, {synced} synced files, none of them lost", stalls.len());
}

/// State shared by the workers.
#[derive(Default)]
struct Progress {
    /// Duration of the slowest operation since the last reset.
    longest_micros: AtomicU64,
    /// Completed operations per worker.
    done: [AtomicU64; WORKERS],
    /// The first mount is down, so its workers may see errors.
    unmounted: AtomicBool,
    stop: AtomicBool,
    errors: Mutex<Vec<String>>,
    synced: Mutex<Vec<SyncedFile>>,
}

/// Stops the workers on drop, including on a panic.
struct StopGuard<'a>(&'a Progress);

impl Drop for StopGuard<'_> {
    fn drop(&mut self) {
        self.0.stop.store(true, Ordering::Relaxed);
    }
}

impl Progress {
    fn is_running(&self) -> bool {
        !self.stop.load(Ordering::Relaxed)
    }

    /// Runs an operation and records its duration. Returns `None` if it failed.
    fn timed<T>(&self, worker: usize, what: &str, mut work: impl FnMut() -> io::Result<T>) -> Option<T> {
        let unmounted = || worker <= WRITERS && self.unmounted.load(Ordering::Relaxed);
        let (before, started) = (unmounted(), Instant::now());
        let done = work();
        self.longest_micros.fetch_max(started.elapsed().as_micros() as u64, Ordering::Relaxed);
        match done {
            Ok(done) => {
                self.done[worker].fetch_add(1, Ordering::Relaxed);
                Some(done)
            }
            Err(_) if before || unmounted() => {
                std::thread::sleep(Duration::from_millis(20));
                None
            }
            Err(error) => {
                let line = format!("worker {worker}: {what}: {error} after {:?}", started.elapsed());
                self.errors.lock().push(line);
                None
            }
        }
    }
}

/// A file that was synced.
#[derive(Clone)]
struct SyncedFile {
    /// Relative to the mount point.
    path: PathBuf,
    seed: u64,
    length: usize,
}

impl SyncedFile {
    fn bytes(&self) -> Vec<u8> {
        let words = (0..self.length.div_ceil(8) as u64).flat_map(|word| mix(self.seed ^ word).to_le_bytes());
        words.take(self.length).collect()
    }

    fn check(&self, point: &Path) -> io::Result<()> {
        let found = fs::read(point.join(&self.path))?;
        if found == self.bytes() { Ok(()) } else { Err(io::Error::other("wrong contents")) }
    }
}

fn write_files(progress: &Progress, worker: usize, directory: &Path) {
    let mut rng = random::stream(u64::from(std::process::id()), "writer", worker as u64, 0);
    for number in 0.. {
        if !progress.is_running() {
            return;
        }
        let name = format!("file-{number}");
        let length = rng.below(*rng.clone().pick(&[1_000, 20_000, 300_000])) as usize;
        let expected =
            SyncedFile { path: Path::new(&format!("worker-{worker}")).join(&name), seed: rng.word(), length };
        let bytes = expected.bytes();
        let path = directory.join(&name);
        let Some(mut file) = progress.timed(worker, "create", || fs::File::create_new(&path)) else {
            continue;
        };
        let synced = progress.timed(worker, "write", || file.write_all(&bytes)).is_some()
            && progress.timed(worker, "fsync", || file.sync_all()).is_some();
        if synced {
            progress.synced.lock().push(expected);
        }
    }
}

/// Creates, renames and removes directories. Each operation must take effect exactly once.
fn rename_directories(progress: &Progress, worker: usize, directory: &Path) {
    for number in 0.. {
        if !progress.is_running() {
            return;
        }
        let (created, moved) =
            (directory.join(format!("made-{number}")), directory.join(format!("moved-{number}")));
        let _ = progress.timed(worker, "mkdir", || fs::create_dir(&created)).is_some()
            && progress.timed(worker, "rename", || fs::rename(&created, &moved)).is_some()
            && progress.timed(worker, "stat", || fs::metadata(&moved)).is_some()
            && progress.timed(worker, "rmdir", || fs::remove_dir(&moved)).is_some();
    }
}

/// Reads synced files through the second mount.
fn read_files(progress: &Progress, worker: usize, point: &Path) {
    let mut rng = random::stream(u64::from(std::process::id()), "reader", 0, 0);
    while progress.is_running() {
        let file = {
            let all = progress.synced.lock();
            // Prefer recent files.
            let from = if rng.chance(700_000) { all.len().saturating_sub(20) } else { 0 };
            all.get(from + rng.below((all.len() - from).max(1) as u64) as usize).cloned()
        };
        match file {
            Some(file) => {
                let what = format!("read {}", file.path.display());
                progress.timed(worker, &what, || file.check(point));
            }
            None => std::thread::sleep(Duration::from_millis(10)),
        }
    }
}

fn chunks_alive(cluster: &Cluster) -> usize {
    let status = cluster.status();
    let servers = status["chunk_servers"].as_array().map_or(&[][..], Vec::as_slice);
    servers.iter().filter(|server| server["liveness"] == "alive" && server["parts"].is_u64()).count()
}

/// Whether all servers are up and all slices are fully replicated.
fn is_healthy(cluster: &Cluster) -> bool {
    let status = cluster.status();
    let slices = &status["slices"];
    let with_leader = cluster.groups().values().filter(|group| group["leader"].as_u64() > Some(0)).count();
    with_leader == crate::SERVERS as usize
        && chunks_alive(cluster) == CHUNK_SERVERS as usize
        && ["under_replicated", "unavailable", "lost"].iter().all(|key| slices[key] == 0)
}

/// Kills the victim and waits until all workers make progress. Returns the longest stall.
fn kill(mounted: &Mounted, progress: &Progress, rng: &mut impl Rng, victim: Victim) -> (Victim, Duration) {
    let cluster = &mounted.cluster;
    std::thread::sleep(KILL_INTERVAL + Duration::from_millis(rng.below(300)));
    // Let repair finish before the next kill.
    wait_until("the cluster is healthy", || is_healthy(cluster));

    let chunk = |number: u64| cluster.chunk_process(101 + number);
    let one = rng.below(CHUNK_SERVERS);
    let victims: Vec<Pid> = match victim {
        Victim::Leader => vec![mounted.wait_for_leader()],
        Victim::ChunkServer => chunk(one).into_iter().collect(),
        Victim::LeaderAndChunkServer => chunk(one).into_iter().chain([mounted.wait_for_leader()]).collect(),
        Victim::AllServers => {
            cluster.processes().into_iter().chain((0..CHUNK_SERVERS).filter_map(chunk)).collect()
        }
        Victim::Mount => process_with("mount", mounted.point.path()).into_iter().collect(),
    };
    assert!(!victims.is_empty(), "{victim:?}: no such process");
    progress.unmounted.store(victim == Victim::Mount, Ordering::Relaxed);
    progress.longest_micros.store(0, Ordering::Relaxed);
    victims.iter().for_each(|process| kill_process(*process, Signal::KILL).expect("kill"));
    let started = Instant::now();
    if victim == Victim::Mount {
        wait_until("the mount is back", || mounted.path("worker-0").is_dir());
    }
    // Wait until every worker completes an operation started after the kill. Do it twice, to catch delayed
    // effects.
    for _ in 0..2 {
        std::thread::sleep(Duration::from_millis(750));
        let before: Vec<u64> = progress.done.iter().map(|done| done.load(Ordering::Relaxed)).collect();
        wait_until("all workers make progress", || {
            progress.done.iter().zip(&before).all(|(done, before)| done.load(Ordering::Relaxed) > before + 1)
        });
    }
    let stall = match victim {
        // Workers on a dead mount get errors instead of stalling.
        Victim::Mount => started.elapsed().saturating_sub(Duration::from_millis(1_500)),
        _ => Duration::from_micros(progress.longest_micros.load(Ordering::Relaxed)),
    };
    progress.unmounted.store(false, Ordering::Relaxed);
    eprintln!("{victim:?} killed: longest stall {stall:?}");
    (victim, stall)
}
