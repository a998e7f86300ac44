//! File system benchmark: metadata operations, large-file I/O and trees of small files. Prints
//! `name value unit` lines.
//!
//! `measure DIRECTORY [--quick | --bytes]` works in a temporary subdirectory. `--bytes` measures only
//! large-file I/O. `benches/mount.sh` uses it to compare file systems. With `MEASURE_IN_TURNS` set, it prints `waiting`
//! between workloads and reads a line, so that `benches/builds.py` can alternate between clusters.

#![allow(clippy::disallowed_methods, reason = "a benchmark measures the real world")]

mod bytes;
mod names;
mod trees;

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::{Duration, Instant};

/// Workload sizes.
pub(crate) struct Scale {
    pub(crate) files: usize,
    /// Size of the large file.
    pub(crate) bytes: u64,
    /// Base number of random reads or writes per measurement.
    pub(crate) random: usize,
    pub(crate) tree_files: usize,
}

const DEFAULT: Scale = Scale { files: 10_000, bytes: 1 << 30, random: 4_000, tree_files: 5_000 };
const QUICK: Scale = Scale { files: 1_000, bytes: 64 << 20, random: 500, tree_files: 500 };

fn main() -> ExitCode {
    let mut arguments = std::env::args_os().skip(1);
    let Some(directory) = arguments.next().map(PathBuf::from) else {
        eprintln!("usage: measure DIRECTORY [--quick | --bytes]");
        return ExitCode::from(2);
    };
    let (scale, all) = match arguments.next() {
        None => (DEFAULT, true),
        Some(option) if option == "--quick" => (QUICK, true),
        Some(option) if option == "--bytes" => (DEFAULT, false),
        Some(other) => {
            eprintln!("measure: {}: only --quick or --bytes may follow the directory", other.display());
            return ExitCode::from(2);
        }
    };
    match measure(&directory, &scale, all) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("measure: {}: {error}", directory.display());
            ExitCode::FAILURE
        }
    }
}

fn measure(directory: &Path, scale: &Scale, all: bool) -> io::Result<()> {
    let base = directory.join(format!("measure-{}", std::process::id()));
    fs::create_dir(&base)?;
    let measured = match all {
        true => names::measure(&base, scale)
            .and_then(|()| bytes::measure(&base, scale))
            .and_then(|()| trees::measure(&base, scale)),
        false => bytes::measure(&base, scale),
    };
    // Clean up even after a failure, and report the first error.
    let removed = fs::remove_dir_all(&base);
    measured.and(removed)
}

/// Latencies of individual operations.
pub(crate) struct Latencies(Vec<Duration>);

impl Latencies {
    /// Times `count` sequential operations.
    pub(crate) fn of(count: usize, mut operation: impl FnMut(usize) -> io::Result<()>) -> io::Result<Self> {
        let mut times = Vec::with_capacity(count);
        for number in 0..count {
            let start = Instant::now();
            operation(number)?;
            times.push(start.elapsed());
        }
        Ok(Self(times))
    }

    /// Runs `operation(thread, number)` `count` times on each thread. Returns the total time.
    pub(crate) fn parallel(
        threads: usize,
        count: usize,
        operation: impl Fn(usize, usize) -> io::Result<()> + Sync,
    ) -> io::Result<Duration> {
        let start = Instant::now();
        std::thread::scope(|scope| {
            let operation = &operation;
            let work = |thread| move || (0..count).try_for_each(|number| operation(thread, number));
            let running: Vec<_> = (0..threads).map(|thread| scope.spawn(work(thread))).collect();
            running.into_iter().try_for_each(|thread| thread.join().expect("an operation does not panic"))
        })?;
        Ok(start.elapsed())
    }

    pub(crate) fn total(&self) -> Duration {
        self.0.iter().sum()
    }

    pub(crate) fn print_rate(&self, name: &str) {
        print_rate(name, self.0.len(), self.total());
    }

    pub(crate) fn print_median(mut self, name: &str) {
        self.0.sort_unstable();
        if let Some(median) = self.0.get(self.0.len() / 2) {
            println!("{name} {:.1} us", median.as_secs_f64() * 1e6);
        }
    }
}

pub(crate) fn print_rate(name: &str, count: usize, time: Duration) {
    println!("{name} {:.0} ops/s", count as f64 / time.as_secs_f64());
}

pub(crate) fn print_seconds(name: &str, time: Duration) {
    println!("{name} {:.3} s", time.as_secs_f64());
}

pub(crate) fn wait_for_turn() -> io::Result<()> {
    if std::env::var_os("MEASURE_IN_TURNS").is_some() {
        println!("waiting");
        io::stdin().read_line(&mut String::new())?;
    }
    Ok(())
}

/// Syncs and drops the kernel's caches, including those used by local servers. Needs root.
pub(crate) fn drop_caches() -> io::Result<()> {
    wait_for_turn()?;
    rustix::fs::sync();
    fs::write("/proc/sys/vm/drop_caches", "3")
}

/// Deterministic, incompressible bytes.
pub(crate) fn random_bytes(bytes: usize, seed: u64) -> Vec<u8> {
    let mut state = seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1;
    let mut word = || {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        state.to_le_bytes()
    };
    (0..bytes.div_ceil(8)).flat_map(|_| word()).take(bytes).collect()
}
