//! Why a request fails, with the code and the status that S3 has for it.

use mooseng_client::mount::FsError;
use mooseng_core::namespace::Refusal;

/// Unless it [is uncertain](Self::is_uncertain), the request has changed no object.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum Error {
    #[error("the bucket does not exist")]
    NoSuchBucket,
    #[error("the key does not exist")]
    NoSuchKey,
    #[error("the upload does not exist; it may be complete, aborted or expired")]
    NoSuchUpload,
    #[error("the bucket exists already")]
    BucketExists,
    #[error("the bucket is not empty; a mount also shows its links, special files and empty directories")]
    BucketNotEmpty,
    #[error("a bucket's name has 3 to 63 small letters, digits, dots and hyphens")]
    InvalidBucketName,
    #[error("a key has at most 1,024 bytes, and at most 255 between two slashes")]
    KeyTooLong,
    #[error("{0}")]
    InvalidArgument(&'static str),
    #[error("an object has at most 10 tags, with keys of 1 to 128 characters and values of at most 256")]
    InvalidTag,
    #[error("the stored headers of an object have at most 16 KiB")]
    MetadataTooLarge,
    #[error("the range has no byte of the object")]
    InvalidRange,
    #[error("a part does not exist, or has another ETag")]
    InvalidPart,
    #[error("the parts must be in ascending order")]
    InvalidPartOrder,
    #[error("a part other than the last is smaller than 5 MiB")]
    PartTooSmall,
    #[error("the object is larger than a file can be")]
    TooLarge,
    #[error("the object has not changed")]
    NotModified,
    #[error("a condition of the request does not hold")]
    PreconditionFailed,
    #[error(
        "keys are paths, and a name in this one is taken by another kind of file; `a` cannot exist beside `a/b`"
    )]
    PathConflict,
    #[error("other clients keep changing the key; try again")]
    Contended,
    #[error("a mount has written to the file while it was read; try again")]
    Changed,
    #[error("the export or the permissions of a file forbid this")]
    AccessDenied,
    /// Like [`Self::AccessDenied`], with the reason.
    #[error("{0}")]
    Forbidden(&'static str),
    /// It has the kind of the quota.
    #[error("{0}; delete objects, or ask an operator to raise it with `mooseng quota set`")]
    QuotaExceeded(Refusal),
    /// It has the cause, which may end with advice of its own.
    #[error("the cluster has no space, so delete objects or ask an operator to add capacity. The cause: {0}")]
    NoSpace(String),
    #[error("{0}")]
    NotImplemented(&'static str),
    #[error("{0}")]
    Unavailable(String),
    #[error("{0}")]
    Internal(String),
}

impl Error {
    /// May a change have taken effect, or still do so?
    pub fn is_uncertain(&self) -> bool {
        matches!(self, Self::Unavailable(_) | Self::Internal(_))
    }

    pub fn code(&self) -> &'static str {
        self.code_and_status().0
    }

    pub fn status(&self) -> u16 {
        self.code_and_status().1
    }

    fn code_and_status(&self) -> (&'static str, u16) {
        match self {
            Self::NoSuchBucket => ("NoSuchBucket", 404),
            Self::NoSuchKey => ("NoSuchKey", 404),
            Self::NoSuchUpload => ("NoSuchUpload", 404),
            Self::BucketExists => ("BucketAlreadyOwnedByYou", 409),
            Self::BucketNotEmpty => ("BucketNotEmpty", 409),
            Self::InvalidBucketName => ("InvalidBucketName", 400),
            Self::KeyTooLong => ("KeyTooLongError", 400),
            Self::InvalidArgument(_) => ("InvalidArgument", 400),
            Self::InvalidTag => ("InvalidTag", 400),
            Self::MetadataTooLarge => ("MetadataTooLarge", 400),
            Self::InvalidRange => ("InvalidRange", 416),
            Self::InvalidPart => ("InvalidPart", 400),
            Self::InvalidPartOrder => ("InvalidPartOrder", 400),
            Self::PartTooSmall => ("EntityTooSmall", 400),
            Self::TooLarge => ("EntityTooLarge", 400),
            Self::NotModified => ("NotModified", 304),
            Self::PreconditionFailed => ("PreconditionFailed", 412),
            Self::PathConflict => ("PathConflict", 409),
            // Clients repeat a request after this code.
            Self::Contended | Self::Changed => ("SlowDown", 503),
            Self::AccessDenied | Self::Forbidden(_) => ("AccessDenied", 403),
            Self::QuotaExceeded(_) => ("QuotaExceeded", 403),
            Self::NoSpace(_) => ("InsufficientStorage", 507),
            Self::NotImplemented(_) => ("NotImplemented", 501),
            Self::Unavailable(_) => ("ServiceUnavailable", 503),
            Self::Internal(_) => ("InternalError", 500),
        }
    }
}

impl From<Refusal> for Error {
    fn from(refusal: Refusal) -> Self {
        match refusal {
            Refusal::AccessDenied | Refusal::NotPermitted | Refusal::ReadOnly | Refusal::VolumeRoot => {
                Self::AccessDenied
            }
            Refusal::QuotaExceeded | Refusal::OwnerQuotaExceeded => Self::QuotaExceeded(refusal),
            Refusal::NoSpace => Self::NoSpace(refusal.to_string()),
            Refusal::CrossesClasses => Self::Contended,
            other => Self::Internal(other.to_string()),
        }
    }
}

impl From<FsError> for Error {
    fn from(error: FsError) -> Self {
        match error {
            FsError::Refused(refusal) => refusal.into(),
            FsError::NoSpace { what } => Self::NoSpace(what),
            FsError::TooLarge => Self::TooLarge,
            FsError::TimedOut { .. } | FsError::TooManyHandles => Self::Unavailable(error.to_string()),
            other => Self::Internal(other.to_string()),
        }
    }
}
