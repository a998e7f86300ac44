//! A mount's log file. It takes the place of standard error.

use super::super::failure::{CliError, Result};
use crate::cli::process::open_log;
use std::fmt::Display;
use std::fs::File;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

#[derive(Clone)]
pub(super) struct LogFile {
    path: PathBuf,
    in_use: Arc<AtomicBool>,
}

impl LogFile {
    /// Creates the file, so that a wrong path fails before anything is mounted.
    pub(super) fn create(path: &Path, mount_point: &Path) -> Result<Self> {
        let log_file = Self { path: path.to_owned(), in_use: Arc::default() };
        let directory = path.parent().and_then(|parent| parent.canonicalize().ok());
        if directory.is_some_and(|directory| directory.starts_with(mount_point)) {
            let line =
                format!("log-file: {}: is below the mount point; specify a local file", path.display());
            return Err(CliError::Other(line));
        }
        log_file.open()?;
        Ok(log_file)
    }

    /// Appends standard error to the file that has this path now.
    pub(super) fn redirect(&self) -> Result<()> {
        self.in_use.store(true, Ordering::Relaxed);
        rustix::stdio::dup2_stderr(self.open()?).map_err(|error| self.failed(error))
    }

    /// Follows a rotation of the file. Before the first `redirect`, errors still belong on the terminal.
    pub(super) fn reopen(&self) -> Result<()> {
        if self.in_use.load(Ordering::Relaxed) { self.redirect() } else { Ok(()) }
    }

    fn open(&self) -> Result<File> {
        open_log(&self.path).map_err(|error| self.failed(error))
    }

    fn failed(&self, error: impl Display) -> CliError {
        CliError::Other(format!("log-file: {}: {error}; specify a writable file", self.path.display()))
    }
}
