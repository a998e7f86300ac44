//! Errors from reading or writing an open file. The FUSE layer maps them to errno.

use crate::data::DataError;
use crate::error::ClientError;
use mooseng_core::namespace::Refusal;

#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum FileError {
    #[error(transparent)]
    Refused(#[from] Refusal),
    /// No reply arrived in time. The request may still take effect, at most once.
    #[error("the request to the cluster timed out: {what}")]
    TimedOut { what: String },
    #[error("the session was lost; uncommitted writes were discarded")]
    SessionLost,
    #[error("another client wrote to the file while this one was disconnected; buffered writes are lost")]
    Fenced,
    #[error("no space: {what}")]
    NoSpace { what: String },
    #[error("the file would exceed the maximum size")]
    TooLarge,
    /// The metadata service refused an inline write.
    #[error("inline write refused: store the data on chunk servers first")]
    StoreFirst,
    /// The data are lost or invalid.
    #[error("{what}")]
    Io { what: String },
}

impl FileError {
    /// May a write-back that has met this error succeed later?
    pub(super) fn is_transient(&self) -> bool {
        match self {
            Self::TimedOut { .. } | Self::NoSpace { .. } | Self::SessionLost | Self::StoreFirst => true,
            Self::Refused(refusal) => refusal.asks_to_store_again() || *refusal == Refusal::TooManyPending,
            Self::Fenced | Self::TooLarge | Self::Io { .. } => false,
        }
    }

    /// The task that should have replied ended with the mount.
    pub(crate) fn shutting_down() -> Self {
        Self::Io { what: "the mount is shutting down".to_owned() }
    }
}

impl From<ClientError> for FileError {
    fn from(error: ClientError) -> Self {
        match error {
            ClientError::TimedOut { last } | ClientError::NotReached { last } => {
                FileError::TimedOut { what: last }
            }
            ClientError::NoSpace { what } => FileError::NoSpace { what },
            ClientError::StoreFirst => FileError::StoreFirst,
            ClientError::SessionLost => FileError::SessionLost,
            ClientError::Denied { .. } => FileError::Refused(Refusal::AccessDenied),
            refused @ ClientError::TooManyOpen => FileError::Io { what: refused.to_string() },
            ClientError::Refused { what } | ClientError::Unsupported { what } => FileError::Io { what },
        }
    }
}

impl From<DataError> for FileError {
    fn from(error: DataError) -> Self {
        let what = error.to_string();
        match error {
            DataError::Refused { refusal, .. } => FileError::Refused(refusal),
            DataError::Lost { .. } => FileError::Io { what },
            DataError::NoSpace { .. } => FileError::NoSpace { what },
            DataError::TimedOut { .. } => FileError::TimedOut { what },
        }
    }
}
