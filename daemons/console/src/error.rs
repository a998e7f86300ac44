//! Why a request failed.

use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};

use mooseng_admin::error::{AdminError, ErrorCode, ErrorReply};
use mooseng_client::ClientError;
use mooseng_core::namespace::Refusal;
use mooseng_net::hosts::LeaderError;
use mooseng_net::rpc::Code;

pub(crate) type Result<T, E = ConsoleError> = std::result::Result<T, E>;

#[derive(Debug, thiserror::Error)]
pub enum ConsoleError {
    #[error(transparent)]
    Action(#[from] AdminError),
    #[error("{0}")]
    Invalid(String),
    #[error("{0}; `mooseng token create console` prints a new link")]
    SignedOut(&'static str),
    #[error("{0}")]
    Denied(String),
    #[error("{0}")]
    NotFound(String),
    /// The cluster or a database does not answer. A change may still take effect.
    #[error("{0}")]
    Unavailable(String),
}

impl IntoResponse for ConsoleError {
    fn into_response(self) -> Response {
        let code = match &self {
            Self::Action(error) => error.code(),
            Self::Invalid(_) => ErrorCode::Usage,
            Self::SignedOut(_) => ErrorCode::SignedOut,
            Self::Denied(_) => ErrorCode::Denied,
            Self::NotFound(_) => ErrorCode::NotFound,
            Self::Unavailable(_) => ErrorCode::NoAnswer,
        };
        let status = StatusCode::from_u16(code.http_status()).expect("a valid status");
        let challenge = (code == ErrorCode::SignedOut).then_some([(header::WWW_AUTHENTICATE, "Bearer")]);
        (status, challenge, axum::Json(ErrorReply::of(code, &self))).into_response()
    }
}

impl From<LeaderError> for ConsoleError {
    fn from(error: LeaderError) -> Self {
        match error {
            LeaderError::Refused(status) if status.code == Code::Denied => Self::Denied(status.message),
            LeaderError::Refused(status) => Self::Invalid(status.message),
            other => Self::Unavailable(other.to_string()),
        }
    }
}

impl From<ClientError> for ConsoleError {
    fn from(error: ClientError) -> Self {
        match error {
            ClientError::Refused { .. } => Self::Invalid(error.to_string()),
            _ => Self::Unavailable(error.to_string()),
        }
    }
}

impl From<Refusal> for ConsoleError {
    fn from(refusal: Refusal) -> Self {
        match refusal {
            Refusal::NotFound | Refusal::Stale => Self::NotFound(format!("path: {refusal}")),
            _ => Self::Invalid(format!("path: {refusal}")),
        }
    }
}

impl From<sqlx::Error> for ConsoleError {
    fn from(error: sqlx::Error) -> Self {
        let why = error.as_database_error().map_or(error.to_string(), |error| error.message().to_owned());
        let remedy = match &why {
            why if why.contains("locked") => "end the program that holds it",
            why if why.contains("full") => "free some space on its disk",
            _ => "check its disk, or move the file away to begin a new history",
        };
        Self::Unavailable(format!("history: {why}; {remedy}"))
    }
}

impl From<mooseng_suite::Error> for ConsoleError {
    fn from(error: mooseng_suite::Error) -> Self {
        match error {
            mooseng_suite::Error::Invalid(line) => Self::Invalid(line),
            mooseng_suite::Error::NotFound(line) => Self::NotFound(line),
            other => Self::Unavailable(other.to_string()),
        }
    }
}
