//! What a program needs from its process: a runtime, signals, and its own description.

use futures::future::select;
use mooseng_core::level::{Level, LevelRange};
use mooseng_core::namespace::{CALLER_GROUPS_MAX, Caller};
use mooseng_machine::{RealEnv, exit, flush_log, stderr};
use mooseng_net::proto::metadata::ClientInfo;
use rustix::process::{Resource, Rlimit, getegid, geteuid, getgroups, getrlimit, setrlimit};
use std::error::Error;
use std::io;
use std::pin::pin;
use tokio::runtime::Runtime;
use tokio::signal::unix::{SignalKind, signal};

/// Runs the main task of a program without a disk on all processors, and exits. An error is one line, and exit code 1.
/// It does not wait for other tasks, which may hang in a system call.
pub fn run(main: impl AsyncFnOnce(RealEnv) -> Result<(), Box<dyn Error>>) -> ! {
    stderr::explain_panics();
    raise_open_files_limit();
    let runtime = Runtime::new().unwrap_or_else(|error| {
        stderr::log_error(format_args!("cannot start the runtime: {error}"));
        exit(1)
    });
    let result = runtime.block_on(async { main(RealEnv::without_disk()?).await });
    flush_log();
    if let Err(error) = result {
        stderr::log_error(error);
        exit(1)
    }
    exit(0)
}

/// Resolves on SIGINT or SIGTERM.
pub fn stop_signal() -> io::Result<impl Future<Output = ()>> {
    let listen = |kind| signal(kind).map_err(|error| io::Error::other(format!("signal handler: {error}")));
    let mut interrupt = listen(SignalKind::interrupt())?;
    let mut terminate = listen(SignalKind::terminate())?;
    Ok(async move {
        select(pin!(interrupt.recv()), pin!(terminate.recv())).await;
    })
}

/// Raises the soft limit of open files to the hard limit. The usual 1,024 are too few for the connections of many
/// clients, and a server stops when it cannot open a directory to sync it.
pub fn raise_open_files_limit() {
    let limit = getrlimit(Resource::Nofile);
    // A small cluster also works with the old limit.
    let _ = setrlimit(Resource::Nofile, Rlimit { current: limit.maximum, ..limit });
}

pub fn host_name() -> String {
    std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default().trim().to_owned()
}

/// Describes this process for `mooseng cluster session ls`.
pub fn client_info(program: &str) -> ClientInfo {
    ClientInfo {
        program: program.to_owned(),
        build: env!("CARGO_PKG_VERSION").to_owned(),
        levels: Some(LevelRange::up_to(Level::NEWEST).into()),
        host: host_name(),
        process: std::process::id(),
        ..ClientInfo::default()
    }
}

/// The effective user and the groups of this process.
pub fn own_caller() -> Caller {
    let gid = getegid().as_raw();
    if geteuid().is_root() {
        return Caller { gid, ..Caller::ROOT };
    }
    let others = getgroups().unwrap_or_default().into_iter().map(|group| group.as_raw());
    let mut groups = Vec::from_iter(others.take(CALLER_GROUPS_MAX));
    // An empty list would mean that the groups are unknown.
    if groups.is_empty() {
        groups.push(gid);
    }
    Caller { uid: geteuid().as_raw(), gid, groups }
}
