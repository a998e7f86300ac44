//! Shared code for long-running subcommands.

pub(super) use mooseng_fs::process::{host_name, raise_open_files_limit};

use super::failure::{CliError, Result};
use crate::settings::RoleSettings;
use clap::{Arg, ArgMatches, value_parser};
use futures::future::{Either, select};
use mooseng_api::http;
use mooseng_core::env::Address;
use mooseng_machine::describe_listen_error;
use rustix::fs::Mode;
use rustix::process::{Pid, Signal, getppid, set_parent_process_death_signal, umask};
use std::fmt::Display;
use std::fs::{DirBuilder, File, Permissions};
use std::io;
use std::num::NonZero;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt, PermissionsExt};
use std::path::Path;
use std::pin::pin;
use std::thread::available_parallelism;
use tokio::net::TcpListener;
use tokio::runtime::{Builder, Runtime};

/// Builds a runtime on half of the CPUs, leaving the rest for disk I/O and the kernel. Requests are cheap, so
/// moving one between threads costs more than queueing it.
pub(super) fn runtime() -> Result<Runtime> {
    let processors = available_parallelism().map_or(1, NonZero::get);
    let runtime = Builder::new_multi_thread().worker_threads(processors.div_ceil(2)).enable_all().build();
    runtime.map_err(|error| CliError::Other(format!("cannot start the runtime: {error}")))
}

/// Runs the main task of a process. Does not wait for other tasks, which may hang in a system call.
pub(super) fn run_main<T>(main: impl Future<Output = Result<T>>) -> Result<T> {
    let runtime = runtime()?;
    let result = runtime.block_on(main);
    runtime.shutdown_background();
    result
}

/// Resolves on SIGINT or SIGTERM.
pub(super) fn stop_signal() -> Result<impl Future<Output = ()>> {
    mooseng_fs::process::stop_signal().map_err(|error| CliError::Other(error.to_string()))
}

/// Runs a server until it exits or a stop signal arrives. Acknowledged writes are already durable, so there
/// is nothing to flush.
pub(super) async fn run_until_signal<X: Display>(work: impl Future<Output = Result<(), X>>) -> Result<()> {
    match select(pin!(work), pin!(stop_signal()?)).await {
        Either::Left((result, _)) => result.map_err(|error| CliError::Other(error.to_string())),
        Either::Right(((), _)) => Ok(()),
    }
}

/// The hidden `--parent` flag: the PID of the process that this one must not outlive.
pub(super) fn parent_argument() -> Arg {
    Arg::new("parent").long("parent").value_name("PID").hide(true).value_parser(value_parser!(i32))
}

/// If `--parent` is given, has the kernel send `signal` to this process when the parent exits.
pub(super) fn exit_with_parent(matches: &ArgMatches, signal: Signal) -> Result<()> {
    let Some(parent) = matches.get_one::<i32>("parent") else { return Ok(()) };
    let failed = |problem: String| CliError::Other(format!("--parent: {problem}"));
    set_parent_process_death_signal(Some(signal)).map_err(|error| failed(error.to_string()))?;
    if getppid() != Pid::from_raw(*parent) {
        return Err(failed(format!("process {parent} is not the parent, or has exited")));
    }
    Ok(())
}

/// Keeps other users from changing anything that this process creates. A stricter umask stays.
pub(super) fn tighten_umask() {
    let writers = Mode::WGRP | Mode::WOTH;
    umask(umask(writers) | writers);
}

/// Opens a log for appending. Only its owner can read a new one, because logs name files.
pub(super) fn open_log(path: &Path) -> io::Result<File> {
    File::options().create(true).append(true).mode(0o600).open(path)
}

/// Creates a server's data directory if it is missing.
pub(super) fn create_data_dir(path: &Path) -> Result<()> {
    create_dir(path, 0o700)
}

/// A server's user can pass through the ancestors that this creates, whatever the umask is.
pub(super) fn create_dir(path: &Path, mode: u32) -> Result<()> {
    let missing = path.ancestors().skip(1).take_while(|above| above.file_name().is_some() && !above.exists());
    let missing = Vec::from_iter(missing);
    let above = path.parent().map_or(Ok(()), std::fs::create_dir_all).and_then(|()| {
        missing.iter().try_for_each(|above| std::fs::set_permissions(above, Permissions::from_mode(0o755)))
    });
    above.and_then(|()| DirBuilder::new().recursive(true).mode(mode).create(path)).map_err(|error| {
        let why = match error.kind() {
            io::ErrorKind::AlreadyExists | io::ErrorKind::NotADirectory => {
                "is not a directory; specify a directory".to_owned()
            }
            _ => format!("{error}; specify a directory that this user can create and write to"),
        };
        CliError::Other(format!("data: {}: {why}", path.display()))
    })
}

/// Listens at the address of this key, if it is set.
pub(super) async fn listen(settings: &RoleSettings, key: &'static str) -> Result<Option<TcpListener>> {
    let Some(address) = settings.find::<Address>(key)? else { return Ok(None) };
    let listener = http::listen(&address).await;
    listener.map(Some).map_err(|error| {
        CliError::Other(format!("{key}: {address}: cannot listen: {}", describe_listen_error(&error)))
    })
}
