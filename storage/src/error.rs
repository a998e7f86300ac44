//! Storage errors, grouped by how the caller must react.

use mooseng_core::env::DiskError;

pub(crate) type Result<T, E = StorageError> = std::result::Result<T, E>;

#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum StorageError {
    /// A disk operation failed. The caller decides how to handle it.
    #[error(transparent)]
    Disk(#[from] DiskError),
    /// Nothing has been formatted here yet.
    #[error("{file}: not found; format the data directory first")]
    Absent { file: String },
    /// This program must not touch the file. Nothing was changed; the operator has to intervene.
    #[error("{file}: {why}; {remedy}")]
    Refused { file: String, why: String, remedy: &'static str },
    /// Stored data is corrupt and must be recovered from another replica.
    #[error("{file}: {why}; recovery needs another replica")]
    Damaged { file: String, why: String },
    /// The request exceeds a size limit. Retrying cannot help.
    #[error("{bytes} bytes in one append, but a segment holds {bytes_max}; split it or raise segment_bytes")]
    TooLarge { bytes: usize, bytes_max: usize },
    /// A setting has an invalid value.
    #[error("{field}: {why}")]
    Config { field: &'static str, why: String },
    /// A write or a sync failed earlier. Nothing is acknowledged any more and the server stops.
    #[error("the journal has stopped: {why}")]
    Stopped { why: String },
}
