//! The production `Env`: tokio, sockets, files, and the kernel's clocks and entropy. The other crates reach
//! the operating system only through it.

#![warn(clippy::print_stderr, reason = "panics if stderr is closed: use `stderr::log`")]
#![allow(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "this module implements `Env` on the operating system"
)]

pub use mooseng_core::calendar;
mod clock;
mod disk;
mod event;
mod log;
mod net;
mod pool;
mod removal;
pub mod stderr;
mod tls;

pub use clock::BootClock;
pub use disk::{CacheLocation, HostDisks, RealDisk, RealExtent, RealFile, is_on_spinning_disk};
pub use event::{LogEvent, LogFormat};
pub use log::{LogLevel, flush_log};
pub use net::describe_listen_error;
pub use net::{Halves, Streams, Tcp, TcpNet, TcpReceiver, TcpSender};
pub use tls::{Authenticated, FOREIGN_SERVER, Handshakes, Keyring, X509};

use futures::future::BoxFuture;
use log::Log;
use mooseng_core::env::{Authority, Clock, Disk, Env, Job, JobOutput, Machine, Net, async_trait};
use mooseng_core::event::Event;
use mooseng_core::id::InodeId;
use mooseng_core::identity::{Credential, IdentityError};
use mooseng_core::random::first_word;
use mooseng_core::telemetry::Recorder;
use mooseng_net::proto::telemetry::ReportedEvent;
use pool::ThreadPool;
use rand_chacha::ChaCha8Rng;
use rand_chacha::rand_core::SeedableRng;
use rustix::rand::{GetRandomFlags, getrandom};
use std::fmt::Display;
use std::io;
use std::ops::Deref;
use std::path::{Path, PathBuf};
use std::sync::{Arc, LazyLock};
use tokio::runtime::{Builder, Handle, Runtime};

/// Exit code of a halted server: EX_SOFTWARE from sysexits.h.
pub const HALTED: u8 = 70;
/// Smaller jobs run inline, which is cheaper than a thread switch.
const COMPUTE_BYTES_MIN: usize = 256 << 10;
/// Jobs from this size on, such as indexing or freeing a whole group, have their own threads. No batch waits for them.
const LONG_JOB_BYTES_MIN: usize = 16 << 20;

/// The measurements of this process. All its `Env`s, files and sockets share them.
pub static RECORDER: LazyLock<Arc<Recorder>> =
    LazyLock::new(|| Arc::new(Recorder::new(first_word(&draw_seed().unwrap_or_default()))));

/// Runs the tasks of disk caches. On a hung disk even `close` can block, which must stop no other task.
static CACHE_RUNTIME: LazyLock<io::Result<Runtime>> = LazyLock::new(|| {
    Builder::new_multi_thread().worker_threads(2).thread_name("disk cache").enable_all().build()
});

/// Why startup failed, as one line for the user.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum StartError {
    #[error("data directory {path}: {what}; {remedy}")]
    Data { path: String, what: String, remedy: &'static str },
    #[error("cannot read system entropy: {what}")]
    Entropy { what: String },
}

/// How long a start waits for the lock of its directory. The previous user keeps it until its last write has returned,
/// even if it was killed or has dropped its `RealEnv`.
const LOCK_WAIT: std::time::Duration = std::time::Duration::from_secs(5);

/// The handler for `halt`. It must not return in production.
type Halt = Arc<dyn Fn(&str) + Send + Sync>;

/// The host's [`Env`], with one directory as its disk, and with the log and the keyring of the process.
#[derive(Clone)]
pub struct RealEnv {
    machine: Arc<RealMachine>,
    env: Env,
}

impl Deref for RealEnv {
    type Target = Env;

    fn deref(&self) -> &Env {
        &self.env
    }
}

#[derive(Clone)]
struct RealMachine {
    disk: Arc<dyn Disk>,
    file_system: u64,
    net: Arc<TcpNet<Tcp>>,
    runtime: Handle,
    compute: ThreadPool,
    long_jobs: ThreadPool,
    log: Arc<Log>,
    halt: Halt,
}

impl RealMachine {
    /// The same machine, on a network without a credential.
    fn with_new_net(&self) -> Self {
        Self { net: Arc::new(TcpNet::new(Tcp)), ..self.clone() }
    }
}

impl RealEnv {
    /// Locks the data directory and starts. Must be called on a tokio runtime that outlives the `RealEnv`.
    pub fn start(data: &Path) -> Result<Self, StartError> {
        Self::start_with(data, log_and_exit)
    }

    /// Like [`Self::start`], but calls `halt` instead of exiting the process.
    pub fn start_with(data: &Path, halt: impl Fn(&str) + Send + Sync + 'static) -> Result<Self, StartError> {
        Self::assemble(RealDisk::open_within(data, LOCK_WAIT)?, Arc::new(halt))
    }

    /// For a command that only reads a data directory, even while its server runs.
    pub fn for_reading(data: &Path) -> Result<Self, StartError> {
        Self::assemble(RealDisk::open_for_reading(data)?, Arc::new(log_and_exit))
    }

    /// For a stateless process: every disk operation fails.
    pub fn without_disk() -> Result<Self, StartError> {
        Self::assemble(RealDisk::absent(), Arc::new(log_and_exit))
    }

    /// An `Env` with another identity. It shares the disk, the threads and the log.
    pub fn acting_as(&self, credential: &Credential) -> Result<Self, IdentityError> {
        let machine = self.machine.with_new_net();
        machine.net.adopt(credential)?;
        machine.net.keyring().log_refusals_to(machine.log.clone());
        Ok(Self::on(machine))
    }

    /// An `Env` for a disk cache, with a private directory and other threads.
    pub fn for_cache(&self, location: CacheLocation) -> io::Result<Env> {
        let runtime = CACHE_RUNTIME.as_ref().map_err(|error| io::Error::other(error.to_string()))?;
        let machine = RealMachine {
            disk: Arc::new(disk::CacheDisk::new(location)),
            file_system: 0,
            runtime: runtime.handle().clone(),
            ..self.machine.with_new_net()
        };
        Ok(Self::on(machine).handle())
    }

    /// The handle that the logic takes.
    pub fn handle(&self) -> Env {
        self.env.clone()
    }

    pub fn net(&self) -> &TcpNet<Tcp> {
        &self.machine.net
    }

    /// Identifies the file system of the data directory. Processes that share it get the same id. 0 if
    /// unknown.
    pub fn file_system(&self) -> u64 {
        self.machine.file_system
    }

    pub fn set_log_level(&self, level: LogLevel) {
        self.machine.log.set_level(level);
    }

    /// Logs a line with its time, without blocking.
    pub fn log(&self, level: LogLevel, line: impl Display) {
        self.machine.log.write_line(level, line);
    }

    /// Logs a state change, and reports it to the consoles. It must name no path.
    pub fn log_event(&self, event: &LogEvent) {
        self.machine.log.write_event(event);
    }

    /// The latest events that have not been reported yet.
    pub fn take_events(&self) -> Vec<ReportedEvent> {
        self.machine.log.take_events()
    }

    /// Lets log lines name paths. `find` must not wait for a server. Only the first call has an effect.
    pub fn name_files_with(&self, find: impl Fn(InodeId) -> Option<PathBuf> + Send + Sync + 'static) {
        let _ = self.machine.log.files.0.set(Box::new(find));
    }

    /// A line about a file, which begins with its path if that is known.
    pub fn file_line(&self, file: InodeId, what: impl Display) -> String {
        self.machine.log.files.line(file, what)
    }

    fn assemble(disk: RealDisk, halt: Halt) -> Result<Self, StartError> {
        draw_seed().map_err(|error| StartError::Entropy { what: error.to_string() })?;
        let threads = std::thread::available_parallelism().map_or(1, |count| count.get());
        let (net, log) = (Arc::new(TcpNet::new(Tcp)), Arc::new(Log::start()));
        net.keyring().log_refusals_to(log.clone());
        Ok(Self::on(RealMachine {
            file_system: disk.file_system(),
            disk: Arc::new(disk),
            net,
            runtime: Handle::current(),
            compute: ThreadPool::new(threads),
            long_jobs: ThreadPool::new(threads),
            log,
            halt,
        }))
    }

    fn on(machine: RealMachine) -> Self {
        let machine = Arc::new(machine);
        Self { env: Env::new(machine.clone()).recording(RECORDER.clone()), machine }
    }
}

/// Ends the process without running exit handlers or flushing standard output.
///
/// Other threads still run, because they may hang in a system call. After the TLS library's exit handler, a thread that
/// starts its first handshake would abort the process.
pub fn exit(code: u8) -> ! {
    signal_hook::low_level::exit(code.into())
}

fn log_and_exit(reason: &str) {
    flush_log();
    stderr::log_error(format_args!("stopped: {reason}"));
    exit(HALTED)
}

fn draw_seed() -> rustix::io::Result<[u8; 32]> {
    let mut seed = [0; 32];
    let mut drawn = 0;
    while drawn < seed.len() {
        drawn += getrandom(&mut seed[drawn..], GetRandomFlags::empty())?;
    }
    Ok(seed)
}

#[async_trait]
impl Machine for RealMachine {
    fn authority(&self) -> &dyn Authority {
        &X509
    }

    fn clock(&self) -> &dyn Clock {
        &BootClock
    }

    fn disk(&self) -> &dyn Disk {
        &*self.disk
    }

    fn net(&self) -> &dyn Net {
        &*self.net
    }

    fn rng(&self, _purpose: &'static str, _key: u64) -> ChaCha8Rng {
        // getrandom succeeded at startup and cannot fail after that.
        ChaCha8Rng::from_seed(draw_seed().expect("getrandom succeeded at startup"))
    }

    fn entropy(&self) -> Option<u64> {
        Some(first_word(&draw_seed().expect("getrandom succeeded at startup")))
    }

    fn spawn(&self, name: &'static str, task: BoxFuture<'static, ()>) {
        let guard = PanicGuard { halt: self.halt.clone(), name };
        self.runtime.spawn(async move {
            let _guard = guard;
            task.await;
        });
    }

    async fn compute(&self, bytes: usize, job: Job) -> JobOutput {
        if bytes < COMPUTE_BYTES_MIN {
            return job();
        }
        let pool = if bytes < LONG_JOB_BYTES_MIN { &self.compute } else { &self.long_jobs };
        pool.run(job).await
    }

    fn buggify(&self, _point: &'static str) -> bool {
        false
    }

    fn note(&self, event: Event) {
        self.log.write(&event);
    }

    fn halt(&self, reason: String) {
        (self.halt)(&reason);
    }
}

/// Halts the server if a task panics: a partly running server is worse than a stopped one.
struct PanicGuard {
    halt: Halt,
    name: &'static str,
}

impl Drop for PanicGuard {
    fn drop(&mut self) {
        if std::thread::panicking() {
            (self.halt)(&format!("the task `{}` panicked: this is a bug", self.name));
        }
    }
}

#[cfg(test)]
#[path = "../../mooseng/tests/support/mod.rs"]
mod testing;
#[cfg(test)]
mod tests;
