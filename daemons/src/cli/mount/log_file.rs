//! A mount's log file. It takes the place of standard error.

use super::super::failure::CliError;
use std::fmt::Display;
use std::fs::File;
use std::path::{Path, PathBuf};

#[derive(Clone)]
pub(super) struct LogFile(PathBuf);

impl LogFile {
    /// Creates the file, so that a wrong path fails before anything is mounted.
    pub(super) fn create(path: &Path) -> Result<Self, CliError> {
        let log_file = Self(path.to_owned());
        log_file.open()?;
        Ok(log_file)
    }

    /// Appends standard error to the file that has this path now.
    pub(super) fn redirect(&self) -> Result<(), CliError> {
        rustix::stdio::dup2_stderr(self.open()?).map_err(|error| self.failed(error))
    }

    fn open(&self) -> Result<File, CliError> {
        File::options().create(true).append(true).open(&self.0).map_err(|error| self.failed(error))
    }

    fn failed(&self, error: impl Display) -> CliError {
        CliError::Other(format!("log-file: {}: {error}; specify a writable file", self.0.display()))
    }
}
