//! Where a database is, and all that differs between SQLite and PostgreSQL.

use crate::error::one_line;
use crate::{Error, Result};

pub(super) struct Dialect {
    pub(super) serial_key: &'static str,
    /// Returns a row if the database belongs to another program.
    pub(super) find_foreign: Option<&'static str>,
    pub(super) before_schema: &'static str,
    pub(super) for_each_connection: &'static str,
    /// The error codes that mean a lock timeout, and those that mean damage.
    locked: &'static [&'static str],
    damaged: &'static [&'static str],
    remedy: &'static str,
}

/// With these settings, saving the progress of a run does not sync the disk that it measures.
const SQLITE: Dialect = Dialect {
    serial_key: "INTEGER PRIMARY KEY",
    find_foreign: Some(
        "WITH own (name) AS (VALUES ('machine'), ('run'), ('target'), ('benchmark'), ('round'))
         SELECT name FROM sqlite_master WHERE tbl_name NOT IN own
         AND EXISTS (SELECT name FROM own EXCEPT SELECT name FROM sqlite_master)",
    ),
    before_schema: "PRAGMA journal_mode = WAL",
    for_each_connection: "PRAGMA synchronous = NORMAL",
    locked: &["5", "261", "517"],
    damaged: &["11", "26", "779"],
    remedy: "specify a file that this user can write to",
};

/// Without the advisory lock, one of two processes that create the same table fails.
const POSTGRESQL: Dialect = Dialect {
    serial_key: "BIGINT GENERATED ALWAYS AS IDENTITY PRIMARY KEY",
    find_foreign: None,
    before_schema: "SELECT 1 FROM pg_advisory_lock(9421)",
    for_each_connection: "SET lock_timeout = '5s'",
    locked: &["55P03"],
    damaged: &["XX001", "XX002"],
    remedy: "check the URL and the server",
};

const LOCKED: &str = "try again when the other program has finished";
const DAMAGED: &str = "restore it from a backup, or specify another database";

#[derive(Clone)]
pub(super) struct Location {
    pub(super) url: String,
    pub(super) dialect: &'static Dialect,
    /// For messages. It has no password.
    pub(super) name: String,
}

impl Location {
    /// Creates the directory of a file.
    pub(super) fn prepare(text: &str) -> Result<Self> {
        match text.split_once("://") {
            Some(("postgres" | "postgresql", _)) => {
                let url =
                    text.parse::<sqlx::any::AnyConnectOptions>().map_err(|_| Self::invalid())?.database_url;
                let port = url.port().map(|port| format!(":{port}")).unwrap_or_default();
                let name = format!("postgres://{}{port}{}", url.host_str().unwrap_or_default(), url.path());
                Ok(Self { url: text.to_owned(), dialect: &POSTGRESQL, name })
            }
            Some(_) => Err(Self::invalid()),
            None => {
                let path = std::path::absolute(text).map_err(|_| Self::invalid())?;
                let bytes = path.as_os_str().as_encoded_bytes();
                let encoded: String = bytes[1..].iter().map(|byte| format!("%{byte:02x}")).collect();
                let location = Self {
                    url: format!("sqlite:///{encoded}?mode=rwc"),
                    dialect: &SQLITE,
                    name: one_line(text),
                };
                std::fs::create_dir_all(path.parent().unwrap_or(&path))
                    .map_err(|error| location.explain(&error.into()))?;
                Ok(location)
            }
        }
    }

    fn invalid() -> Error {
        Error::Invalid("database: specify a file, or a URL such as postgres://USER@HOST/NAME".to_owned())
    }

    pub(super) fn explain(&self, error: &sqlx::Error) -> Error {
        let why = match error {
            sqlx::Error::Database(error) => one_line(error.message()),
            sqlx::Error::Io(error) => one_line(error),
            sqlx::Error::PoolTimedOut => "no answer".to_owned(),
            other => one_line(other),
        };
        let code = error.as_database_error().and_then(|error| error.code()).unwrap_or_default();
        let is_unreadable = matches!(error, sqlx::Error::Decode(_) | sqlx::Error::ColumnDecode { .. });
        let remedy = if self.dialect.locked.contains(&&*code) {
            LOCKED
        } else if is_unreadable || self.dialect.damaged.contains(&&*code) {
            DAMAGED
        } else {
            self.dialect.remedy
        };
        Error::Database(format!("{}: {why}; {remedy}", self.name))
    }
}
