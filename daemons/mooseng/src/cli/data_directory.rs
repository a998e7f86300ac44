//! What a server's process checks and notes in its data directory.
//!
//! A directory without a store may be the mount point of a missing disk. A new store there would take data that vanish
//! when the disk is mounted. So a server creates none by itself.

use super::actions::flag;
use super::failure::{CliError, Result};
use super::host::failure_at;
use super::process::{create_data_dir, run_until_signal};
use clap::{Arg, ArgMatches};
use mooseng_machine::{LogEvent, LogLevel, RealEnv};
use mooseng_meta_state::hosts::DATA_PATH_BYTES_MAX;
use std::fmt::Display;
use std::fs::{self, File};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

pub(super) const CREATE: &str = "create";
/// Exists while a server runs, and after it has crashed.
pub(super) const RUNNING: &str = "running";

/// It is no setting, so that it cannot stay in a file.
pub(super) fn create_argument() -> Arg {
    let help =
        "Create a store if the data directory has none; only for the first start of a server without a host";
    flag(CREATE, help)
}

pub(super) fn has_store(data: &Path) -> Result<bool> {
    match fs::metadata(data) {
        Ok(found) if !found.is_dir() => Ok(false),
        _ => data.join("identity").try_exists().map_err(failure_at(data)),
    }
}

/// Refuses a directory without a store, unless the command line allows a new one.
pub(super) fn check(data: &Path, matches: &ArgMatches) -> Result<()> {
    if matches.get_flag(CREATE) {
        return create_data_dir(data);
    }
    if has_store(data)? {
        return Ok(());
    }
    let data = data.display();
    Err(CliError::Other(format!(
        "data: {data} has no store; mount its disk. If its data are lost for good, run `mooseng disk add {data}`, \
         or without a host pass --create"
    )))
}

/// The path as `status` shows it.
pub(super) fn reported_path(data: &Path) -> String {
    let mut path = std::path::absolute(data).as_deref().unwrap_or(data).display().to_string();
    path.truncate(path.floor_char_boundary(DATA_PATH_BYTES_MAX));
    path
}

/// Removes the file on a stop signal or a restart in place. A halt or a kill runs no destructor.
struct RunningMarker(Option<PathBuf>);

impl Drop for RunningMarker {
    fn drop(&mut self) {
        if let Some(path) = &self.0
            && !std::thread::panicking()
        {
            let _ = fs::remove_file(path);
        }
    }
}

/// Runs a server until a stop signal, and warns if its last run has ended without one. The file at `path` shows that.
pub(super) async fn serve<X: Display>(
    env: &RealEnv,
    path: PathBuf,
    server: impl Future<Output = Result<(), X>>,
) -> Result<()> {
    let has_crashed = path.exists();
    // A server must also start on a full disk.
    let _ = File::options().create(true).append(true).mode(0o600).open(&path);
    let mut marker = RunningMarker(Some(path));
    if has_crashed {
        let line =
            "restarted after a crash, a kill or a power cut; its log or that of the kernel may say why";
        env.log_event(&LogEvent::new(LogLevel::Warning, "crashed", line));
    }
    let result = run_until_signal(server).await;
    if has_crashed && result.is_err() {
        // The event has reached no console, so the next start repeats it.
        marker.0.take();
    }
    result
}
