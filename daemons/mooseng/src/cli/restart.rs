//! SIGUSR2 makes a server ask the leader for permission to restart. The server keeps serving until it has that, and
//! then executes the installed binary in place, with the same process ID and arguments.

use super::failure::{CliError, Result};
use super::process::runtime;
use super::version::installed_levels;
use futures::future::{Either, select};
use mooseng_machine::{flush_log, stderr};
use mooseng_net::process::Restart;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::process::Command;
use std::time::Duration;
use tokio::signal::unix::{Signal, SignalKind};
use tokio::task::spawn_blocking;

/// Max time for the tasks to close their sockets. `exec` and `exit` do that only after every disk write has ended.
const CLOSING_MAX: Duration = Duration::from_millis(100);

/// Runs the main task of a server. Does not return if a restart succeeds.
pub(super) fn run_server(restart: Restart, main: impl Future<Output = Result<()>>) -> Result<()> {
    let (runtime, program) = (runtime()?, program()?);
    let is_permitted = runtime.block_on(async {
        let signals = super::reload::listen(SignalKind::user_defined2())?;
        tokio::spawn(request_on_signal(signals, restart.clone(), program.clone()));
        match select(pin!(main), pin!(restart.permitted())).await {
            Either::Left((result, _)) => result.map(|()| false),
            Either::Right(_) => Ok(true),
        }
    });
    runtime.shutdown_timeout(CLOSING_MAX);
    if !is_permitted? {
        return Ok(());
    }
    flush_log();
    stderr::log(format_args!("restarting as {}", program.display()));
    let error = Command::new(&program).args(std::env::args_os().skip(1)).exec();
    Err(CliError::Other(format!("{}: cannot restart: {error}", program.display())))
}

/// The path under which this program was started. Links are not resolved, because an upgrade may redirect them.
fn program() -> Result<PathBuf> {
    let called = std::env::args_os().next().filter(|name| name.as_encoded_bytes().contains(&b'/'));
    let path = called.map_or_else(std::env::current_exe, std::path::absolute);
    path.map_err(|error| CliError::Other(format!("cannot find the path of this program: {error}")))
}

async fn request_on_signal(mut signals: Signal, restart: Restart, program: PathBuf) {
    while signals.recv().await.is_some() {
        let (restart, program) = (restart.clone(), program.clone());
        let _ = spawn_blocking(move || request(&restart, &program)).await;
    }
}

fn request(restart: &Restart, program: &Path) {
    let levels = installed_levels(program);
    restart.request(levels.as_ref().ok().copied());
    match levels {
        Ok(_) => stderr::log("waiting for permission to restart; see `mooseng cluster upgrade show`"),
        Err(why) => stderr::log(format_args!("not restarting: {}: {why}", program.display())),
    }
}
