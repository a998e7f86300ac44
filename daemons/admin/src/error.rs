//! Why an action has failed. Each error is one line, and has a code that later releases keep.

use crate::conflicts::ConflictError;
use crate::words::escaped;
use mooseng_client::ClientError;
use mooseng_core::namespace::Refusal;
use mooseng_gateway::operator::UNFINISHED;
use mooseng_net::history::{SnapshotError, SnapshotRefusal};
use mooseng_net::hosts::LeaderError;
use mooseng_net::rpc::Code;
use serde::Serialize;
use std::fmt::Display;
use utoipa::ToSchema;

pub const EXIT_WARNING: u8 = 1;
pub const EXIT_ERROR: u8 = 2;
pub const EXIT_UNKNOWN: u8 = 3;

pub type Result<T, E = AdminError> = std::result::Result<T, E>;

#[derive(Debug, thiserror::Error)]
pub enum AdminError {
    #[error(transparent)]
    Client(#[from] ClientError),
    #[error("{path}: {refusal}")]
    Refused { path: String, refusal: Refusal },
    #[error("{0}")]
    Usage(String),
    #[error("{0}")]
    Unconfirmed(String),
    #[error("{0}")]
    Denied(String),
    #[error("{0}")]
    NotFound(String),
    #[error("{0}")]
    Unanswered(String),
    /// No failure: the action has stopped before this effect.
    #[error("{0}")]
    DryRun(String),
    #[error("standard output is closed")]
    BrokenPipe,
    #[error("{0}")]
    Other(String),
}

#[derive(Clone, Copy, PartialEq, Eq, Serialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum ErrorCode {
    Usage,
    Unconfirmed,
    SignedOut,
    Denied,
    NotFound,
    Failed,
    NoAnswer,
}

impl ErrorCode {
    pub fn exit_code(self) -> u8 {
        match self {
            Self::Usage => 2,
            Self::NoAnswer => EXIT_UNKNOWN,
            _ => 1,
        }
    }

    pub fn http_status(self) -> u16 {
        match self {
            Self::Usage | Self::Failed => 400,
            Self::SignedOut => 401,
            Self::Denied => 403,
            Self::NotFound => 404,
            Self::Unconfirmed => 409,
            Self::NoAnswer => 503,
        }
    }
}

#[derive(Clone, Serialize, ToSchema)]
pub struct ErrorReply {
    error: ErrorDetail,
}

impl ErrorReply {
    pub fn of(code: ErrorCode, message: impl Display) -> Self {
        Self { error: ErrorDetail { code, message: escaped(&message.to_string()) } }
    }
}

#[derive(Clone, Serialize, ToSchema)]
pub struct ErrorDetail {
    code: ErrorCode,
    /// One line, which says what helps. It may change in any release.
    message: String,
}

impl AdminError {
    pub fn code(&self) -> ErrorCode {
        match self {
            Self::Usage(_) => ErrorCode::Usage,
            Self::Unconfirmed(_) => ErrorCode::Unconfirmed,
            Self::Denied(_) | Self::Client(ClientError::Denied { .. }) => ErrorCode::Denied,
            Self::NotFound(_) | Self::Refused { refusal: Refusal::NotFound | Refusal::Stale, .. } => {
                ErrorCode::NotFound
            }
            Self::Unanswered(_)
            | Self::Client(ClientError::TimedOut { .. } | ClientError::NotReached { .. }) => {
                ErrorCode::NoAnswer
            }
            // The refusals of servers have no kind for a wrong name. They all use these words.
            Self::Other(line) | Self::Client(ClientError::Refused { what: line })
                if line.contains(": there is no ") =>
            {
                ErrorCode::NotFound
            }
            _ => ErrorCode::Failed,
        }
    }
}

/// The line may quote a peer.
pub fn failed(line: String) -> AdminError {
    let line = escaped(&line);
    if line.ends_with(UNFINISHED) { AdminError::Unanswered(line) } else { AdminError::Other(line) }
}

impl From<LeaderError> for AdminError {
    fn from(error: LeaderError) -> Self {
        let line = escaped(&error.to_string());
        match error {
            LeaderError::TimedOut { .. } => Self::Unanswered(line),
            LeaderError::Refused(status) if status.code == Code::Denied => Self::Denied(line),
            _ => Self::Other(line),
        }
    }
}

impl From<SnapshotError> for AdminError {
    fn from(error: SnapshotError) -> Self {
        match error {
            SnapshotError::Refused(SnapshotRefusal::NoDirectory | SnapshotRefusal::NoSnapshot, _) => {
                Self::NotFound(error.to_string())
            }
            SnapshotError::Leader(error) => error.into(),
            _ => Self::Other(error.to_string()),
        }
    }
}

impl From<ConflictError> for AdminError {
    fn from(error: ConflictError) -> Self {
        match error {
            ConflictError::Client(error) => error.into(),
            _ => failed(error.to_string()),
        }
    }
}
