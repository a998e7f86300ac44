//! The errors of the suite. Each prints as one line.

use std::fmt::Display;

pub type Result<T, E = Error> = std::result::Result<T, E>;

#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The request or the imported file is wrong.
    #[error("{0}")]
    Invalid(String),
    #[error("{0}")]
    NotFound(String),
    /// The database is damaged, locked or unreachable.
    #[error("database: {0}")]
    Database(String),
    /// A target or a benchmark has failed.
    #[error("{0}")]
    Failed(String),
    #[error("interrupted")]
    Interrupted,
}

impl From<std::io::Error> for Error {
    fn from(error: std::io::Error) -> Self {
        Self::Failed(error.to_string())
    }
}

pub(crate) trait Context<T> {
    /// Names the subject of a failure.
    fn context(self, subject: impl Display) -> Result<T>;
}

impl<T, E: Into<Error>> Context<T> for Result<T, E> {
    fn context(self, subject: impl Display) -> Result<T> {
        self.map_err(|error| match error.into() {
            Error::Failed(why) => Error::Failed(format!("{subject}: {why}")),
            other => other,
        })
    }
}

pub(crate) fn ensure(holds: bool, otherwise: impl Display) -> Result<()> {
    if holds { Ok(()) } else { Err(Error::Failed(otherwise.to_string())) }
}

/// Makes the text of another program safe for a terminal.
pub(crate) fn one_line(text: impl Display) -> String {
    text.to_string().trim().replace(char::is_control, " ").chars().take(400).collect()
}
