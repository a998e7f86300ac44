//! Benchmarks the metadata state machine: operations per second, memory per empty file, and `apply` latency
//! while an image of a million files is written.

#![allow(clippy::disallowed_methods, reason = "benchmarks use the real clock and files")]

use criterion::{BatchSize, Criterion, Throughput};
use mooseng_core::id::{InodeId, SessionId};
use mooseng_core::namespace::{Answer, Caller, Name, Op, Query, RenameMode};
use mooseng_core::random::mix;
use mooseng_core::time::{Stamp, WallTime};
use mooseng_meta_state::apply::apply;
use mooseng_meta_state::command::{Command, CommandKind, Reply, SlotCommand};
use mooseng_meta_state::fixtures::slots;
use mooseng_meta_state::image::{image, restore};
use mooseng_meta_state::query::query;
use mooseng_meta_state::{State, StateConfig};
use std::hint::black_box;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

const FILES: u64 = 1_000_000;
const FILES_PER_DIRECTORY: u64 = 1_000;

/// A state with one client that sends requests sequentially.
#[derive(Clone)]
struct BusyState {
    state: State,
    session: SessionId,
    sequence: u64,
    directories: Vec<InodeId>,
    /// Whether each file currently has its alternate name.
    renamed: Vec<bool>,
}

impl BusyState {
    fn new(directories: u64, files: u64) -> Self {
        let state = State::new(StateConfig::default());
        let renamed = vec![false; files as usize];
        let mut busy = Self { state, session: SessionId(0), sequence: 0, directories: Vec::new(), renamed };
        let Reply::Session { session } =
            busy.apply(CommandKind::OpenSession { nonce: [1; 16], caches: false })
        else {
            panic!("OpenSession failed");
        };
        busy.session = session;
        for number in 0..directories {
            let name = name(&format!("directory-{number}"));
            let created = busy.mutate(Op::Mkdir {
                parent: InodeId::ROOT,
                name,
                mode: 0o755,
                umasked: 0,
                uid: 1,
                gid: 1,
            });
            busy.directories.push(created.expect("mkdir returns an inode"));
        }
        busy
    }

    fn apply(&mut self, kind: CommandKind) -> Reply {
        let index = self.state.applied() + 1;
        let (time, stamp) = (WallTime(index as i64), Stamp(index));
        let command =
            Command { time, elapsed: Default::default(), stamp, region: 0, deleted_max: u32::MAX, kind };
        apply(&mut self.state, index, &command).reply
    }

    /// Applies `op` and returns the inode in the reply, if any.
    fn mutate(&mut self, op: Op) -> Option<InodeId> {
        self.sequence += 1;
        let (session, sequence, slot, caller) = (self.session, self.sequence, op.slot(), Caller::ROOT);
        match self.apply(CommandKind::Mutate {
            session,
            sequence,
            low_water: sequence,
            slot,
            op,
            caller,
            plan: None,
        }) {
            Reply::Outcome { outcome: Ok(Answer::Attr(attr)), .. } => Some(attr.inode),
            Reply::Outcome { outcome: Ok(Answer::Done), .. } => None,
            other => panic!("unexpected reply: {other:?}"),
        }
    }

    fn directory(&self, number: u64) -> InodeId {
        self.directories[(number / FILES_PER_DIRECTORY) as usize % self.directories.len()]
    }

    fn create(&mut self, number: u64) {
        let parent = self.directory(number);
        self.mutate(Op::Create { parent, name: file_name(number), mode: 0o644, umasked: 0, uid: 1, gid: 1 });
    }

    /// Toggles the file between its two names.
    fn rename(&mut self, number: u64) {
        let mut names = [file_name(number), name(&format!("renamed-{number:07}"))];
        let renamed = &mut self.renamed[number as usize];
        if *renamed {
            names.reverse();
        }
        *renamed = !*renamed;
        let [source_name, target_name] = names;
        let (source_parent, target_parent) = (self.directory(number), self.directory(number));
        let mode = RenameMode::Replace;
        self.mutate(Op::Rename {
            source_parent,
            source_name,
            target_parent,
            target_name,
            mode,
            expected: None,
        });
    }
}

fn name(text: &str) -> Name {
    Name::new(text.as_bytes().to_vec()).expect("valid name")
}

fn file_name(number: u64) -> Name {
    name(&format!("file-{number:07}"))
}

/// The resident memory of this process.
fn resident_bytes() -> u64 {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:"));
    let kilobytes = line.and_then(|line| line.split_whitespace().next()).and_then(|word| word.parse().ok());
    kilobytes.unwrap_or(0_u64) * 1024
}

fn report_memory() -> BusyState {
    let mut busy = BusyState::new(FILES / FILES_PER_DIRECTORY, FILES);
    let before = resident_bytes();
    let start = Instant::now();
    (0..FILES).for_each(|number| busy.create(number));
    let rate = FILES as f64 / start.elapsed().as_secs_f64();
    let resident = (resident_bytes() - before) as f64 / FILES as f64;
    let counted = busy.state.footprint() as f64 / FILES as f64;
    println!("a million empty files in a thousand directories, created at {rate:.0} a second");
    println!("  bytes per file: {resident:.1} resident, {counted:.1} counted by the trees");
    busy
}

/// CPU time of this thread, which excludes other load on the machine.
fn cpu_time() -> Duration {
    let time = rustix::time::clock_gettime(rustix::time::ClockId::ThreadCPUTime);
    Duration::new(time.tv_sec.cast_unsigned(), time.tv_nsec as u32)
}

/// Applies renames and creates while `running` returns true. Returns a latency summary.
fn apply_while(busy: &mut BusyState, first: u64, running: impl Fn() -> bool) -> String {
    let (mut wall, mut cpu) = (Vec::with_capacity(4 << 20), Vec::with_capacity(4 << 20));
    let mut number = first;
    while running() {
        let (start, start_cpu) = (Instant::now(), cpu_time());
        if number.is_multiple_of(2) {
            busy.rename(mix(number) % FILES);
        } else {
            busy.create(number);
        }
        cpu.push(cpu_time() - start_cpu);
        wall.push(start.elapsed());
        number += 1;
    }
    let summarize = |times: &mut Vec<Duration>| {
        times.sort_unstable();
        let at = |share: usize| times[(times.len() - 1) * share / 100_000];
        format!("median {:?}, p99.9 {:?}, max {:?}", at(50_000), at(99_900), at(100_000))
    };
    let (cpu, wall, count) = (summarize(&mut cpu), summarize(&mut wall), number - first);
    format!("{count} applied\n    CPU time:  {cpu}\n    wall time: {wall}")
}

fn report_pause(busy: &mut BusyState) {
    let alone = Instant::now();
    let summary = apply_while(busy, 2 * FILES, || alone.elapsed() < Duration::from_secs(1));
    println!("apply alone, for a second: {summary}");

    let start = Instant::now();
    let frozen = busy.state.clone();
    let cloned = start.elapsed();
    let hash = frozen.hash();
    let done = AtomicBool::new(false);
    let mut chunks = Vec::new();
    let summary = std::thread::scope(|scope| {
        scope.spawn(|| {
            chunks.extend(image(&frozen));
            done.store(true, Ordering::Release);
        });
        apply_while(busy, 20 * FILES, || !done.load(Ordering::Acquire))
    });
    let took = start.elapsed();
    let bytes: usize = chunks.iter().map(|chunk| chunk.len()).sum();
    println!("image: clone {cloned:?}, {} MB written in {took:?}", bytes >> 20);
    println!("  meanwhile: {summary}");
    let start = Instant::now();
    let restored = restore(chunks).expect("valid image");
    println!("  restored in {:?}", start.elapsed());
    assert_eq!(restored.hash(), hash, "the restored state matches the original");
    let counted = restored.footprint() as f64 / restored.inodes_count() as f64;
    println!("  bytes per file when restored: {counted:.1} counted by the trees");
}

/// Moves the slots of all files, with 100 changes left for the pause.
fn report_move() {
    let mut busy = BusyState::new(1, FILES);
    (0..FILES).for_each(|number| busy.create(number));
    let slots = busy.state.used_slots();
    let mut target = slots::second_group(&busy.state);
    let id = slots::begin(&mut busy.state, &target, &slots);
    let level = target.level();
    let mut numbers = 0..;
    let mut stage = |edits: Vec<u8>| {
        for (piece, number) in edits.chunks(256 << 10).zip(&mut numbers) {
            slots::log(&mut target, SlotCommand::Stage { id, level, number, edits: piece.to_vec().into() });
        }
    };
    let start = Instant::now();
    let older = busy.state.clone();
    stage(slots::edits(None, &older, &slots));
    println!("a directory of a million files is staged in {:?}", start.elapsed());
    (0..100).for_each(|number| busy.rename(mix(number) % FILES));
    let start = Instant::now();
    slots::log(&mut busy.state, SlotCommand::Freeze(id));
    stage(slots::edits(Some(&older), &busy.state, &slots));
    let hash = busy.state.hash_of(&slots);
    slots::log(&mut busy.state, SlotCommand::Release { id, hash, sessions: None });
    slots::conclude(&mut busy.state, &mut target);
    println!(
        "  the pause of its {} slots takes {:?}, without disks and network",
        slots.len(),
        start.elapsed()
    );
    assert!(target.inodes_count() as u64 > FILES, "the slots have arrived");
}

fn measure(criterion: &mut Criterion) {
    let mut group = criterion.benchmark_group("apply");
    group.throughput(Throughput::Elements(1_000));
    let mut base = BusyState::new(100, 100_000);
    (0..100_000).for_each(|number| base.create(number));
    group.bench_function("create", |bencher| {
        let create = |mut busy: BusyState| {
            (0..1_000).for_each(|number| busy.create(200_000 + mix(number) % 100_000_000));
            busy
        };
        bencher.iter_batched(|| base.clone(), create, BatchSize::PerIteration);
    });
    group.bench_function("rename", |bencher| {
        let rename = |mut busy: BusyState| {
            (0..1_000).for_each(|number| busy.rename(number * 97 % 100_000));
            busy
        };
        bencher.iter_batched(|| base.clone(), rename, BatchSize::PerIteration);
    });
    group.bench_function("lookup", |bencher| {
        let look_up = |number: u64| {
            let number = mix(number) % 100_000;
            let lookup = Query::Lookup { parent: base.directory(number), name: file_name(number) };
            assert!(query(&base.state, &Caller::ROOT, &lookup).is_ok());
        };
        bencher.iter(|| (0..1_000).for_each(look_up));
    });
    group.bench_function("list", |bencher| {
        let listing = Query::ReadDir { directory: base.directories[0], cookie: 0, limit: 1_000 };
        bencher.iter(|| black_box(query(&base.state, &Caller::ROOT, &listing)));
    });
    group.finish();
}

fn main() {
    // Only a plain `cargo bench` prints the slow reports.
    if std::env::args().skip(1).eq(["--bench"]) {
        let mut busy = report_memory();
        report_pause(&mut busy);
        report_move();
    }
    let mut criterion = Criterion::default().configure_from_args();
    measure(&mut criterion);
    criterion.final_summary();
}
