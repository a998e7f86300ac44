//! Runs random file operations alternately on two mounts, and checks every read, size and hole against an
//! in-memory model.
//!
//! `MOOSENG_VERIFY_SECONDS` sets the duration (default 20) and `MOOSENG_VERIFY_SEED` the seed.
//! `MOOSENG_VERIFY_DIRECTORY` uses existing mounts: one directory, or one per mount (`/one:/other`).

use super::{ExtraMount, Mounted};
use crate::support::{KillOnDrop, TempDir};
use mooseng_core::random::{self, Rng, mix};
use rustix::fs::{Advice, FallocateFlags, SeekFrom, copy_file_range, fadvise, fallocate, seek};
use std::collections::VecDeque;
use std::fs;
use std::io::{Read, Write};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::{ChildStdin, ChildStdout, Command, Stdio};
use std::time::{Duration, Instant};

/// Each worker has its own files.
const WORKERS: u64 = 3;
const FILES: u64 = 3;
/// Min operations per worker. A slow machine exceeds the time limit to reach it.
const OPERATIONS_MIN: u64 = 34;
/// Max file length, counted from the file's base offset.
const LENGTH_MAX: usize = 3 << 20;
/// Base offset of each file, chosen so that its data crosses page, leaf and chunk boundaries.
const BASES: [u64; 3] = [0, (64 << 20) - (1 << 20) - 77, (128 << 20) - 5_000];
/// How many recent operations a failure prints.
const HISTORY_MAX: usize = 40;

#[test]
fn random_file_operations_match_the_model() {
    let number = |name: &str| std::env::var(name).ok().map(|text| text.parse::<u64>().expect("a number"));
    let length = Duration::from_secs(number("MOOSENG_VERIFY_SECONDS").unwrap_or(20));
    let seed = number("MOOSENG_VERIFY_SEED").unwrap_or_else(|| u64::from(std::process::id()));
    if let Some(directory) = std::env::var_os("MOOSENG_VERIFY_DIRECTORY") {
        let directories: Vec<PathBuf> = std::env::split_paths(&directory).collect();
        let (first, last) = (directories.first().expect("a path"), directories.last().expect("a path"));
        return verify([first, last], seed, length);
    }
    let Some(mounted) = Mounted::start("random_file_operations_match_the_model") else { return };
    let second = ExtraMount::start(&mounted.cluster, &[]);
    verify([mounted.point.path(), second.point.path()], seed, length);
    drop(second);
    mounted.stop();
}

fn verify(points: [&Path; 2], seed: u64, length: Duration) {
    eprintln!("MOOSENG_VERIFY_SEED={seed}");
    let compiled = Mapper::compile();
    let end = Instant::now() + length;
    let (operations, bytes) = std::thread::scope(|scope| {
        let workers = (0..WORKERS).map(|worker| {
            let mapper = compiled.as_ref().map(|directory| Mapper::start(directory.path()));
            scope.spawn(move || {
                let mut rng = random::stream(seed, "verify", worker, 0);
                let mut files: Vec<File> = (0..FILES)
                    .map(|file| File::new(points, &format!("verified-{worker}-{file}"), BASES[file as usize]))
                    .collect();
                let mut mapper = mapper;
                let mut count = 0;
                while count < OPERATIONS_MIN || Instant::now() < end {
                    let file = rng.below(FILES) as usize;
                    for _ in 0..=rng.below(30) {
                        files[file].step(&mut rng, mapper.as_mut());
                        count += 1;
                    }
                    files[file].check_all();
                }
                let bytes = files.into_iter().map(File::finish).sum::<u64>();
                (count, bytes)
            })
        });
        let workers: Vec<_> = workers.collect();
        let result = workers.into_iter().map(|worker| worker.join().expect("no panic"));
        result.fold((0_u64, 0_u64), |sum, worker| (sum.0 + worker.0, sum.1 + worker.1))
    });
    eprintln!("{operations} operations, {} MB written, in {length:?}", bytes / 1_000_000);
}

/// A helper process that reads and writes files through mmap.
struct Mapper {
    _process: KillOnDrop,
    requests: ChildStdin,
    replies: ChildStdout,
}

impl Mapper {
    fn compile() -> Option<TempDir> {
        super::programs::compiled("mappings", "mapper", include_str!("mapper.c"))
    }

    fn start(directory: &Path) -> Self {
        let mut command = Command::new(directory.join("mapper"));
        let mut process = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().expect("spawn");
        let requests = process.stdin.take().expect("piped");
        let replies = process.stdout.take().expect("piped");
        Self { _process: KillOnDrop(process), requests, replies }
    }

    fn request(&mut self, what: char, offset: u64, length: usize, first: u8, path: &Path) -> Vec<u8> {
        writeln!(self.requests, "{what} {offset} {length} {first} {}", path.display()).expect("send");
        let mut reply = vec![0; if what == 'r' { length } else { 1 }];
        self.replies.read_exact(&mut reply).expect("the helper replies");
        reply
    }
}

/// A file and its model: zeros up to `base`, then `bytes`.
struct File {
    points: [PathBuf; 2],
    /// Index in `points` of the path that is open.
    at: usize,
    base: u64,
    bytes: Vec<u8>,
    open: fs::File,
    history: VecDeque<String>,
    written: u64,
    seed: u64,
}

impl File {
    fn new(points: [&Path; 2], name: &str, base: u64) -> Self {
        let points = points.map(|point| point.join(name));
        let mut options = fs::OpenOptions::new();
        let open = options.read(true).write(true).create(true).truncate(true).open(&points[0]);
        let open = open.expect("create");
        open.set_len(base).expect("extend");
        let (bytes, history) = (Vec::new(), VecDeque::new());
        Self { points, at: 0, base, bytes, open, history, written: 0, seed: mix(base) }
    }

    /// Verifies and removes the file. Returns the number of bytes written.
    fn finish(mut self) -> u64 {
        self.reopen(0);
        self.check_all();
        fs::remove_file(&self.points[self.at]).expect("unlink");
        self.written
    }

    fn path(&self) -> &Path {
        &self.points[self.at]
    }

    fn log(&mut self, what: String) {
        if self.history.len() == HISTORY_MAX {
            self.history.pop_front();
        }
        self.history.push_back(what);
    }

    #[track_caller]
    fn fail(&self, what: &str) -> ! {
        let history = self.history.iter().map(|line| format!("\n  {line}")).collect::<String>();
        panic!("{}: {what}; history, offsets relative to {}:{history}", self.path().display(), self.base);
    }

    #[track_caller]
    fn or_fail<T, E: std::fmt::Display>(&self, what: &str, result: Result<T, E>) -> T {
        result.unwrap_or_else(|error| self.fail(&format!("{what}: {error}")))
    }

    /// Generates new pseudorandom, nonzero bytes.
    fn fresh(&mut self, length: usize) -> Vec<u8> {
        self.seed = mix(self.seed);
        let seed = self.seed;
        self.written += length as u64;
        let words = (0..length.div_ceil(8) as u64).flat_map(|word| mix(seed ^ word).to_le_bytes());
        words.take(length).map(|byte| byte.max(1)).collect()
    }

    /// Writes `new` into the model, filling any gap with zeros.
    fn put(&mut self, at: usize, new: &[u8]) {
        let end = at + new.len();
        if self.bytes.len() < end {
            self.bytes.resize(end, 0);
        }
        self.bytes[at..end].copy_from_slice(new);
    }

    /// A random offset, occasionally well past the end of the file.
    fn offset(&self, rng: &mut impl Rng) -> usize {
        let end = self.bytes.len() as u64 + if rng.chance(200_000) { rng.below(200_000) } else { 1 };
        (rng.below(end) as usize).min(LENGTH_MAX - 1)
    }

    /// A random non-empty range within the file, as offset and length.
    fn range(&self, rng: &mut impl Rng) -> (usize, usize) {
        let at = rng.below(self.bytes.len() as u64) as usize;
        (at, length(rng).min(self.bytes.len() - at))
    }

    fn step(&mut self, rng: &mut impl Rng, mapper: Option<&mut Mapper>) {
        // The first three operations also work on an empty file.
        let weights = [30, 8, 6, 25, 6, 6, 6, 8, 5, 8, 6, 3, 2, 2, 2, 2, 3];
        let choice = if self.bytes.is_empty() { rng.below(3) as usize } else { rng.weighted(&weights) };
        match (choice, mapper) {
            (0, _) => self.write(rng),
            (1, _) => self.append(rng),
            (2, _) => self.truncate(rng),
            (3, _) => self.read(rng),
            (4, _) => self.zero(rng, FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE),
            (5, _) => self.zero(rng, FallocateFlags::ZERO_RANGE | FallocateFlags::KEEP_SIZE),
            (6, _) => self.grow(rng),
            (7, Some(mapper)) => self.read_mapped(rng, mapper),
            (8, Some(mapper)) => self.write_mapped(rng, mapper),
            (9, _) => self.copy(rng),
            (10, _) => self.check_holes(),
            (11, _) => self.reopen(self.at),
            (12, _) => self.reopen(1 - self.at),
            (13, _) => self.recreate(),
            (14, _) => self.drop_cache(),
            (15, _) => self.sync(rng),
            (16, _) => self.copy_all(),
            _ => self.check_size(),
        }
    }

    fn write(&mut self, rng: &mut impl Rng) {
        let at = self.offset(rng);
        let new = self.fresh(length(rng).min(LENGTH_MAX - at));
        self.log(format!("write {at} + {}", new.len()));
        self.or_fail("write", self.open.write_all_at(&new, self.base + at as u64));
        self.put(at, &new);
        self.check(at.saturating_sub(1), new.len() + 2);
    }

    fn append(&mut self, rng: &mut impl Rng) {
        let at = self.bytes.len();
        let new = self.fresh(length(rng).min(LENGTH_MAX - at));
        self.log(format!("append {at} + {}", new.len()));
        let appender = fs::OpenOptions::new().append(true).open(self.path());
        let mut appender = self.or_fail("open to append", appender);
        self.or_fail("append", appender.write_all(&new));
        self.put(at, &new);
        self.check_size();
    }

    fn truncate(&mut self, rng: &mut impl Rng) {
        let size = if rng.chance(200_000) { 0 } else { self.offset(rng) };
        self.log(format!("truncate {size} (was {})", self.bytes.len()));
        self.or_fail("truncate", self.open.set_len(self.base + size as u64));
        self.bytes.resize(size, 0);
        self.check_size();
    }

    fn read(&mut self, rng: &mut impl Rng) {
        let (at, length) = self.range(rng);
        self.log(format!("read {at} + {length}"));
        self.check(at, length);
    }

    fn zero(&mut self, rng: &mut impl Rng, how: FallocateFlags) {
        let (at, length) = self.range(rng);
        self.log(format!("{how:?} {at} + {length}"));
        self.or_fail("zero", fallocate(&self.open, how, self.base + at as u64, length as u64));
        self.bytes[at..at + length].fill(0);
        self.check(at.saturating_sub(1), length + 2);
    }

    fn grow(&mut self, rng: &mut impl Rng) {
        let at = self.offset(rng);
        let length = length(rng).min(LENGTH_MAX - at);
        self.log(format!("allocate {at} + {length}"));
        let result = fallocate(&self.open, FallocateFlags::empty(), self.base + at as u64, length as u64);
        self.or_fail("allocate", result);
        self.bytes.resize(self.bytes.len().max(at + length), 0);
        self.check_size();
    }

    fn read_mapped(&mut self, rng: &mut impl Rng, mapper: &mut Mapper) {
        let (at, length) = self.range(rng);
        self.log(format!("read mapped {at} + {length}"));
        let found = mapper.request('r', self.base + at as u64, length, 0, self.path());
        self.compare(at, &found);
    }

    fn write_mapped(&mut self, rng: &mut impl Rng, mapper: &mut Mapper) {
        let (at, length) = self.range(rng);
        let (first, what) = (rng.below(256) as u8, *rng.pick(&['w', 's']));
        self.log(format!("write mapped {at} + {length} ({what})"));
        mapper.request(what, self.base + at as u64, length, first, self.path());
        let new: Vec<u8> = (0..length).map(|byte| first.wrapping_add(byte as u8)).collect();
        self.put(at, &new);
        self.check(at, length);
    }

    /// Copies between two non-overlapping ranges of the file.
    fn copy(&mut self, rng: &mut impl Rng) {
        let (from, length) = self.range(rng);
        let to = self.offset(rng);
        let length = length.min(from.abs_diff(to)).min(LENGTH_MAX - to);
        self.log(format!("copy {from} to {to} + {length}"));
        let (mut source, mut target) = (self.base + from as u64, self.base + to as u64);
        let mut copied = 0;
        while copied < length {
            let result = copy_file_range(
                &self.open,
                Some(&mut source),
                &self.open,
                Some(&mut target),
                length - copied,
            );
            match self.or_fail("copy", result) {
                0 => self.fail("copy: nothing is copied"),
                some => copied += some,
            }
        }
        let new = self.bytes[from..from + length].to_vec();
        if !new.is_empty() {
            self.put(to, &new);
        }
        self.check(to, length);
    }

    /// Copies the file as `cp` does, which moves no data, and renames the copy over the original.
    fn copy_all(&mut self) {
        self.log("copy the whole file".to_owned());
        let copy = self.path().with_extension("copy");
        let mut options = fs::OpenOptions::new();
        let new = options.read(true).write(true).create(true).truncate(true).open(&copy);
        let new = self.or_fail("create", new);
        let (mut source, mut target) = (0, 0);
        loop {
            let result = copy_file_range(&self.open, Some(&mut source), &new, Some(&mut target), 1 << 40);
            if self.or_fail("copy", result) == 0 {
                break;
            }
        }
        self.or_fail("rename", fs::rename(&copy, self.path()));
        self.open = new;
        self.check_size();
        self.check(0, self.bytes.len() + 1);
    }

    /// Checks that reported holes contain only zeros, and that SEEK_HOLE stops at the end of the file.
    fn check_holes(&mut self) {
        self.log("look for holes".to_owned());
        let size = self.base + self.bytes.len() as u64;
        let mut at = self.base;
        while at < size {
            let data = match seek(&self.open, SeekFrom::Data(at)) {
                Ok(data) => data,
                Err(rustix::io::Errno::NXIO) => size,
                Err(error) => self.fail(&format!("SEEK_DATA: {error}")),
            };
            let hole = (at - self.base) as usize..(data.min(size) - self.base) as usize;
            if let Some(wrong) = self.bytes[hole].iter().position(|byte| *byte != 0) {
                self.fail(&format!("a hole is found from {at} to {data}, with data at +{wrong}"));
            }
            if data >= size {
                return;
            }
            at = self.or_fail("SEEK_HOLE", seek(&self.open, SeekFrom::Hole(data)));
            if at <= data || at > size {
                self.fail(&format!("SEEK_HOLE from {data} finds {at}"));
            }
        }
    }

    fn reopen(&mut self, at: usize) {
        self.log(format!("open at mount {at}"));
        // Close before reopening, as close-to-open consistency requires.
        self.open = self.or_fail("open", fs::File::open("/dev/null"));
        self.at = at;
        let mut options = fs::OpenOptions::new();
        self.open = self.or_fail("open", options.read(true).write(true).open(self.path()));
        self.check_size();
    }

    /// Replaces the file with a new one of the same name.
    fn recreate(&mut self) {
        self.log("recreate".to_owned());
        let old = self.path().with_extension("kept");
        self.or_fail("rename", fs::rename(self.path(), &old));
        let mut options = fs::OpenOptions::new();
        let new = options.read(true).write(true).create_new(true).open(self.path());
        let new = self.or_fail("create", new);
        self.check(0, self.bytes.len());
        self.or_fail("unlink", fs::remove_file(&old));
        self.check(0, self.bytes.len());
        self.open = new;
        self.or_fail("grow", self.open.set_len(self.base));
        self.bytes.clear();
        self.check_size();
    }

    fn drop_cache(&mut self) {
        self.log("drop the page cache".to_owned());
        self.or_fail("fadvise", fadvise(&self.open, 0, None, Advice::DontNeed));
    }

    fn sync(&mut self, rng: &mut impl Rng) {
        self.log("sync".to_owned());
        if rng.chance(100_000) {
            // Long enough for background write-back to flush the dirty data.
            std::thread::sleep(Duration::from_millis(1_200));
        }
        self.or_fail("fsync", if rng.chance(500_000) { self.open.sync_all() } else { self.open.sync_data() });
    }

    #[track_caller]
    fn check_size(&self) {
        let found = self.or_fail("stat", fs::metadata(self.path())).len();
        let expected = self.base + self.bytes.len() as u64;
        if found != expected {
            self.fail(&format!("size is {found}, expected {expected}"));
        }
    }

    /// Reads a range, clipped to the end of the file, and compares it with the model.
    #[track_caller]
    fn check(&self, at: usize, length: usize) {
        let mut found = vec![0; length];
        let mut filled = 0;
        while filled < length {
            let read = self.open.read_at(&mut found[filled..], self.base + (at + filled) as u64);
            match self.or_fail("read", read) {
                0 => break,
                some => filled += some,
            }
        }
        let expected = length.min(self.bytes.len().saturating_sub(at));
        if filled != expected {
            self.fail(&format!("read {filled} bytes at {at}, expected {expected}"));
        }
        self.compare(at, &found[..filled]);
    }

    #[track_caller]
    fn compare(&self, at: usize, found: &[u8]) {
        let expected = &self.bytes[at..at + found.len()];
        if let Some(wrong) = found.iter().zip(expected).position(|(found, expected)| found != expected) {
            let same =
                found[wrong..].iter().zip(&expected[wrong..]).position(|(found, expected)| found == expected);
            let (length, zero) = (same.unwrap_or(found.len() - wrong), found[wrong] == 0);
            let first = at + wrong;
            self.fail(&format!("{length} bytes are wrong at {first} (zero: {zero})"));
        }
    }

    /// Checks the whole file on both mounts.
    fn check_all(&mut self) {
        self.log("check the whole file".to_owned());
        self.check_size();
        self.check(0, self.bytes.len() + 1);
        self.or_fail("fsync", self.open.sync_all());
        let other = self.or_fail("open elsewhere", fs::File::open(&self.points[1 - self.at]));
        let own = std::mem::replace(&mut self.open, other);
        self.check(0, self.bytes.len() + 1);
        self.open = own;
    }
}

/// Mostly short.
fn length(rng: &mut impl Rng) -> usize {
    let max = *rng.pick(&[100, 5_000, 5_000, 70_000, 400_000]);
    rng.between(1, max) as usize
}
