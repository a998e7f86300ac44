//! Errors of commands, and their exit codes. Each prints as one line.
//!
//! | code | a command | a check |
//! |---|---|---|
//! | 0 | done | good |
//! | 1 | refused or failed | warning |
//! | 2 | wrong usage | error |
//! | 3 | no answer; the outcome is unknown | the check itself failed |

use super::output::escaped;
use crate::credentials::CredentialError;
use crate::settings::SettingsError;
use std::fmt::Display;
use std::io;
use std::path::Path;

use mooseng_admin::error::{AdminError, ErrorCode};
use mooseng_client::ClientError;
use mooseng_fuse::MountError;
use mooseng_machine::StartError;
use mooseng_net::hosts::LeaderError;
use std::ffi::OsString;

const CHECKS: [&str; 7] = [
    "status",
    "cluster fsck",
    "host ok-to-stop",
    "disk ok-to-stop",
    "backup verify",
    "volume verify",
    "security audit verify",
];

/// Whether a command line runs a check. It need not be valid.
pub(super) fn is_check(arguments: &[OsString]) -> bool {
    // Only `security audit` takes flags before its last word.
    let has_word = |(index, word): (usize, &str)| match arguments.get(index + 1..) {
        Some([next, later @ ..]) => next == word || (index == 2 && later.iter().any(|given| given == word)),
        _ => false,
    };
    CHECKS.iter().any(|check| check.split(' ').enumerate().all(has_word))
}

pub(super) type Result<T, E = CliError> = std::result::Result<T, E>;

#[derive(Debug, thiserror::Error)]
pub(super) enum CliError {
    #[error(transparent)]
    Admin(#[from] AdminError),
    #[error(transparent)]
    Settings(#[from] SettingsError),
    #[error(transparent)]
    Start(#[from] StartError),
    #[error(transparent)]
    Credential(#[from] CredentialError),
    #[error(transparent)]
    Mount(#[from] MountError),
    #[error(transparent)]
    Backup(#[from] mooseng_meta_server::backup::BackupError),
    #[error("{0}")]
    Usage(String),
    #[error("{0}")]
    Spawn(String),
    /// A check has found this error.
    #[error("{0}")]
    Found(String),
    /// The output or a child process has said what is wrong. Nothing more is printed.
    #[error("exit code {exit_code}")]
    Reported { exit_code: u8 },
    #[error("{0}")]
    Other(String),
}

impl CliError {
    pub(super) fn code(&self) -> ErrorCode {
        match self {
            CliError::Admin(error) => error.code(),
            CliError::Settings(_) | CliError::Usage(_) => ErrorCode::Usage,
            // This error has no kinds.
            CliError::Backup(error) if error.0.starts_with("no leader answered") => ErrorCode::NoAnswer,
            CliError::Backup(error) if error.0.contains(": Denied: ") => ErrorCode::Denied,
            _ => ErrorCode::Failed,
        }
    }
}

impl From<ClientError> for CliError {
    fn from(error: ClientError) -> Self {
        Self::Admin(error.into())
    }
}

impl From<LeaderError> for CliError {
    fn from(error: LeaderError) -> Self {
        Self::Admin(error.into())
    }
}

pub(super) fn problem(path: &Path, what: impl Display) -> CliError {
    CliError::Other(escaped(&format!("{}: {what}", path.display())))
}

/// `None` if the file does not exist.
pub(super) fn unless_missing<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}
