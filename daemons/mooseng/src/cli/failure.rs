//! Errors of commands, and their exit codes. Each prints as one line.
//!
//! | code | a command | a check |
//! |---|---|---|
//! | 0 | done | good |
//! | 1 | refused or failed | warning |
//! | 2 | wrong usage | error |
//! | 3 | no answer; the outcome is unknown | the check itself failed |

use crate::credentials::CredentialError;
use crate::settings::SettingsError;
use mooseng_client::ClientError;
use mooseng_core::namespace::Refusal;
use mooseng_fuse::MountError;
use mooseng_machine::StartError;
use mooseng_net::history::SnapshotError;
use mooseng_net::hosts::LeaderError;
use std::ffi::OsString;

pub(super) const EXIT_WARNING: u8 = 1;
pub(super) const EXIT_ERROR: u8 = 2;
pub(super) const EXIT_UNKNOWN: u8 = 3;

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
    let has_word = |(index, word): (usize, &str)| arguments.get(index + 1).is_some_and(|given| given == word);
    CHECKS.iter().any(|check| check.split(' ').enumerate().all(has_word))
}

#[derive(Debug, thiserror::Error)]
pub(super) enum CliError {
    #[error(transparent)]
    Settings(#[from] SettingsError),
    #[error(transparent)]
    Start(#[from] StartError),
    #[error(transparent)]
    Credential(#[from] CredentialError),
    #[error(transparent)]
    Client(#[from] ClientError),
    #[error(transparent)]
    Mount(#[from] MountError),
    #[error(transparent)]
    Backup(#[from] mooseng_meta_server::backup::BackupError),
    #[error(transparent)]
    Snapshot(#[from] SnapshotError),
    #[error("{path}: {refusal}")]
    Refused { path: String, refusal: Refusal },
    #[error("{0}")]
    Usage(String),
    #[error("{0}")]
    Spawn(String),
    #[error("{0}")]
    Unanswered(String),
    /// A check has found this error.
    #[error("{0}")]
    Found(String),
    #[error("standard output is closed")]
    BrokenPipe,
    /// The output or a child process has said what is wrong. Nothing more is printed.
    #[error("exit code {exit_code}")]
    Reported { exit_code: u8 },
    #[error("{0}")]
    Other(String),
}

impl CliError {
    pub(super) fn exit_code(&self) -> u8 {
        match self {
            CliError::Settings(_) | CliError::Usage(_) => 2,
            _ if self.is_unanswered() => EXIT_UNKNOWN,
            _ => 1,
        }
    }

    pub(super) fn is_unanswered(&self) -> bool {
        match self {
            CliError::Unanswered(_)
            | CliError::Client(ClientError::TimedOut { .. } | ClientError::NotReached { .. })
            | CliError::Snapshot(SnapshotError::Leader(LeaderError::TimedOut { .. })) => true,
            // This error has no kinds.
            CliError::Backup(error) => error.0.starts_with("no leader answered"),
            _ => false,
        }
    }
}
