//! The computer that runs a benchmark: scratch directories, child processes, and waits that Ctrl-C can end.

mod link;
mod namespace;
mod postgres;
mod process;
mod scratch;
pub(crate) mod usage;
mod watchdog;

pub(crate) use link::Link;
pub(crate) use namespace::Namespace;
pub(crate) use postgres::Postgres;
pub(crate) use process::{Paused, Process, command};
pub(crate) use scratch::Scratch;
pub(crate) use watchdog::Watchdog;

use crate::error::{ensure, one_line};
use crate::{Error, Machine, Result};
use procfs::{CpuInfo, Current, Meminfo};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant, SystemTime};

const POLL_INTERVAL: Duration = Duration::from_millis(20);
pub(crate) const WAIT_MAX: Duration = Duration::from_secs(300);

/// Asks a run to clean up and end.
#[derive(Clone, Default)]
pub struct Stop(Arc<AtomicBool>);

impl Stop {
    pub fn request(&self) {
        self.0.store(true, Ordering::Relaxed);
    }

    pub(crate) fn check(&self) -> Result<()> {
        if self.0.load(Ordering::Relaxed) { Err(Error::Interrupted) } else { Ok(()) }
    }
}

/// A directory on the local disk, which goes with the last clone, and the means to run programs.
#[derive(Clone)]
pub(crate) struct Host {
    scratch: Arc<Scratch>,
    pub(crate) stop: Stop,
}

impl Host {
    pub(crate) fn new(parent: &Path, stop: Stop) -> Result<Self> {
        Ok(Self { scratch: Arc::new(Scratch::create(parent)?), stop })
    }

    pub(crate) fn path(&self, name: impl AsRef<Path>) -> PathBuf {
        self.scratch.path().join(name)
    }

    /// Runs a program that must succeed, and returns its standard output.
    pub(crate) fn run(&self, command: &mut Command) -> Result<String> {
        let mut process = Process::spawn(command)?;
        let status = process.wait(&self.stop)?;
        if status.success() { process.output() } else { Err(process.failure(status)) }
    }

    pub(crate) fn wait_until(&self, condition: &str, mut holds: impl FnMut() -> Result<bool>) -> Result<()> {
        let start = Instant::now();
        while !holds()? {
            ensure(start.elapsed() < WAIT_MAX, format_args!("timed out waiting until {condition}"))?;
            self.sleep(POLL_INTERVAL)?;
        }
        Ok(())
    }

    pub(crate) fn sleep(&self, time: Duration) -> Result<()> {
        let start = Instant::now();
        while let Some(left) = time.checked_sub(start.elapsed()) {
            self.stop.check()?;
            std::thread::sleep(left.min(POLL_INTERVAL));
        }
        Ok(())
    }
}

pub(crate) fn is_root() -> bool {
    rustix::process::geteuid().is_root()
}

pub(crate) fn can_mount() -> bool {
    is_root() && Path::new("/dev/fuse").exists()
}

pub(crate) fn is_installed(program: &str) -> bool {
    let paths = std::env::var_os("PATH").unwrap_or_default();
    std::env::split_paths(&paths).any(|directory| directory.join(program).is_file())
}

pub(crate) fn now_ms() -> i64 {
    SystemTime::UNIX_EPOCH.elapsed().map_or(0, |time| time.as_millis() as i64)
}

pub(crate) fn machine(name: Option<&str>) -> Machine {
    let host_name = std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
    let processors = CpuInfo::current().ok();
    let processor = processors.as_ref().and_then(|processors| processors.model_name(0));
    Machine {
        name: one_line(name.unwrap_or(&host_name)),
        processor: one_line(processor.unwrap_or(std::env::consts::ARCH)),
        cores: std::thread::available_parallelism().map_or(1, |cores| cores.get() as u32),
        memory_gib: Meminfo::current().map_or(0, |memory| memory.mem_total.div_ceil(1 << 30) as u32),
    }
}

/// The commit of the checkout that holds this binary, if it is in one.
pub(crate) fn commit() -> Option<String> {
    let mut git = Command::new("git");
    git.args(["rev-parse", "--short", "HEAD"]).current_dir(std::env::current_exe().ok()?.parent()?);
    let output = git.output().ok()?;
    output.status.success().then(|| one_line(String::from_utf8_lossy(&output.stdout)))
}
