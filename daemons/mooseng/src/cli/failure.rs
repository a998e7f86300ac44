//! Errors of subcommands. Each prints as one line.

use crate::credentials::CredentialError;
use crate::settings::SettingsError;
use mooseng_client::ClientError;
use mooseng_core::namespace::Refusal;
use mooseng_fuse::MountError;
use mooseng_machine::StartError;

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
    Snapshot(#[from] mooseng_net::history::SnapshotError),
    #[error("{path}: {refusal}")]
    Refused { path: String, refusal: Refusal },
    #[error("{0}")]
    Usage(String),
    #[error("{0}")]
    Spawn(String),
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
            _ => 1,
        }
    }
}
