//! Errors of mount operations. The FUSE layer maps them to errno values.

use crate::ClientError;
use crate::file::FileError;
use mooseng_core::namespace::Refusal;

#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum FsError {
    /// Nothing changed. A retry gives the same result until the file system changes.
    #[error(transparent)]
    Refused(#[from] Refusal),
    /// No server replied in time. A change may still take effect, at most once.
    #[error("the cluster did not answer in time; the last failure was: {last}")]
    TimedOut { last: String },
    /// The session and its resources are gone. The mount continues under a new one.
    #[error("the session that this change or file depended on was lost")]
    SessionLost,
    #[error("the file handle is closed or has the wrong access mode")]
    BadHandle,
    #[error("too many open files on this mount")]
    TooManyHandles,
    #[error("not supported")]
    Unsupported,
    #[error(
        "another client changed the file while this one was disconnected; uncommitted writes were discarded"
    )]
    Fenced,
    #[error("no space: {what}")]
    NoSpace { what: String },
    #[error("file too large")]
    TooLarge,
    #[error("{what}")]
    Io { what: String },
}

impl From<ClientError> for FsError {
    fn from(error: ClientError) -> Self {
        match error {
            ClientError::TooManyOpen => FsError::TooManyHandles,
            // Not expected here: the commit path handles this error.
            refused @ ClientError::StoreFirst => FsError::Io { what: refused.to_string() },
            ClientError::Unsupported { .. } => FsError::Unsupported,
            other => FileError::from(other).into(),
        }
    }
}

impl From<FileError> for FsError {
    fn from(error: FileError) -> Self {
        match error {
            FileError::Refused(refusal) => FsError::Refused(refusal),
            FileError::TimedOut { what } => FsError::TimedOut { last: what },
            FileError::SessionLost => FsError::SessionLost,
            FileError::Fenced => FsError::Fenced,
            FileError::NoSpace { what } => FsError::NoSpace { what },
            FileError::TooLarge => FsError::TooLarge,
            refused @ FileError::StoreFirst => FsError::Io { what: refused.to_string() },
            FileError::Io { what } => FsError::Io { what },
        }
    }
}
