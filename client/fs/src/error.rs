//! Errors that leave an operation without an outcome. A refusal by the namespace is an outcome, not an error.

pub(crate) const RESTORED: &str = "the cluster was restored to an earlier state; unmount, and mount again";

/// A failed call to the metadata service, classified by how the caller can react.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ClientError {
    /// No server replied in time. A change may still take effect, at most once.
    #[error("the metadata service did not answer in time; the last failure was: {last}")]
    TimedOut { last: String },
    /// No server accepted the request in time. It was not applied and never will be.
    #[error(
        "the metadata service could not be reached in time, and nothing was done; the last failure was: {last}"
    )]
    NotReached { last: String },
    /// The metadata servers lack the space to grow the namespace. The change was not applied and never will
    /// be.
    #[error("no space on the metadata servers: {what}")]
    NoSpace { what: String },
    /// The commit's data must be stored on chunk servers first. It was not applied and never will be.
    #[error("the metadata service refused inline data; store them on chunk servers first")]
    StoreFirst,
    /// The service has ended this session and released its resources. Open a new one.
    #[error("the session was evicted; open another one")]
    SessionLost,
    /// The session has reached its limit of open files.
    #[error("too many files are open under this session")]
    TooManyOpen,
    /// The credential has no export, or it or its export was revoked.
    #[error("{what}")]
    Denied { what: String },
    /// The request needs newer servers, or a higher format level.
    #[error("the metadata service does not support the request: {what}")]
    Unsupported { what: String },
    /// The service rejected the request permanently.
    #[error("the metadata service refused the request: {what}")]
    Refused { what: String },
}

impl ClientError {
    pub(crate) fn queue_lost() -> Self {
        Self::Refused { what: "queued changes were lost; the mount's log names them".to_owned() }
    }

    pub(crate) fn restored() -> Self {
        Self::Refused { what: RESTORED.to_owned() }
    }

    pub(crate) fn queue_stalled() -> Self {
        Self::NotReached { last: "earlier changes are still queued".to_owned() }
    }
}
