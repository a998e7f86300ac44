//! Why a step of the gateway has failed.

use mooseng_client::ClientError;
use mooseng_client::data::DataError;
use mooseng_client::file::FileError;
use mooseng_net::rpc::{CallError, Code, Status};
use mooseng_volume::VolumeError;

const TEXT_CHARS_MAX: usize = 300;

pub(crate) type Result<T, E = Failure> = std::result::Result<T, E>;

#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub(crate) enum Failure {
    /// A leader or a peer has decided this.
    #[error(transparent)]
    Volume(#[from] VolumeError),
    /// No decision has arrived. The step may be repeated.
    #[error("{0}")]
    Unavailable(String),
}

impl Failure {
    pub(crate) fn refused(why: impl Into<String>) -> Self {
        Self::Volume(VolumeError::Refused(why.into()))
    }

    pub(crate) fn unavailable(why: impl std::fmt::Display) -> Self {
        Self::Unavailable(printable(&why.to_string()))
    }

    pub(crate) fn unexpected() -> Self {
        Self::unavailable("the reply does not match the request")
    }

    pub(crate) fn of_peer(error: VolumeError) -> Self {
        Self::Volume(match error {
            VolumeError::Malformed(text) => VolumeError::Malformed(printable(&text)),
            VolumeError::Refused(text) => VolumeError::Refused(printable(&text)),
            other => other,
        })
    }

    /// A decision travels in the reply, and anything else as a status.
    pub(crate) fn into_decision(self) -> Result<VolumeError, Status> {
        match self {
            Self::Volume(error) => Ok(error),
            Self::Unavailable(why) => Err(Status::new(Code::Unavailable, why)),
        }
    }
}

/// The text of another region ends up in logs and on terminals.
fn printable(text: &str) -> String {
    text.chars().filter(|letter| !letter.is_control()).take(TEXT_CHARS_MAX).collect()
}

impl From<ClientError> for Failure {
    fn from(error: ClientError) -> Self {
        Self::unavailable(error)
    }
}

impl From<CallError> for Failure {
    fn from(error: CallError) -> Self {
        Self::unavailable(error)
    }
}

impl From<FileError> for Failure {
    fn from(error: FileError) -> Self {
        match error {
            FileError::NoSpace { .. } => VolumeError::NoSpace.into(),
            other => Self::unavailable(other),
        }
    }
}

impl From<DataError> for Failure {
    fn from(error: DataError) -> Self {
        match error {
            DataError::NoSpace { .. } => VolumeError::NoSpace.into(),
            other => Self::unavailable(other),
        }
    }
}
