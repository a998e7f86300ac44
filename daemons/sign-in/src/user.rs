//! The result of each method: a user with groups, or the reason why there is none.

use serde::Deserialize;
use std::fmt::Display;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct User {
    pub(crate) name: String,
    pub(crate) groups: Vec<String>,
}

/// The text is for the log. The page shows only the kind, so that it does not reveal which names exist.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Failure {
    #[error("is refused: {0}")]
    Refused(String),
    /// The user is known, but gets nothing.
    #[error("gets no access: {0}")]
    NoAccess(String),
    #[error("fails: {0}")]
    Unavailable(String),
}

impl Failure {
    pub(crate) fn refused(why: impl Display) -> Self {
        Self::Refused(why.to_string())
    }

    /// Describes an error with all of its causes.
    pub(crate) fn unavailable(error: impl std::error::Error) -> Self {
        let causes = std::iter::successors(Some(&error as &dyn std::error::Error), |error| error.source());
        Self::Unavailable(causes.map(ToString::to_string).collect::<Vec<_>>().join(": "))
    }
}
