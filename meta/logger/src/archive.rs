//! The archive: backups, and the entries of all groups from there on. It does not look into entries.
//!
//! ```text
//! archive/0000000001.backup   as `mooseng backup create` writes it; the logs from this number on continue it
//! archive/0000000001.log      closed, and never changed again
//! archive/0000000002.open     the log that is being written
//! ```

mod backups;
mod frame;
pub(crate) mod prune;
mod reader;
mod record;
#[cfg(test)]
mod tests;
mod writer;

pub use backups::Backup;
pub(crate) use backups::{FreeSpace, TakeError, take_backup};
pub use reader::{Reader, check_log};
pub use record::{Gap, Progress, Record};
pub use writer::Writer;

use mooseng_core::env::{DiskError, Env};

pub const DIRECTORY: &str = "archive";

/// Each error names its file.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ArchiveError {
    #[error(transparent)]
    Disk(#[from] DiskError),
    #[error("{file}: {why}")]
    Damaged { file: String, why: String },
    /// Unlike damage, this refuses the whole archive. Its earlier files would restore an old state.
    #[error("{0}: a later version of MooseNG wrote it; use that version")]
    Newer(String),
}

/// A place in the logs.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Debug)]
pub struct Mark {
    pub log: u64,
    pub offset: u64,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum FileKind {
    Backup,
    ClosedLog,
    OpenLog,
}

impl FileKind {
    fn extension(self) -> &'static str {
        match self {
            Self::Backup => "backup",
            Self::ClosedLog => "log",
            Self::OpenLog => "open",
        }
    }

    /// The path within the data directory.
    pub fn path(self, number: u64) -> String {
        format!("{DIRECTORY}/{number:010}.{}", self.extension())
    }
}

/// The numbers of the archive's files, in ascending order.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Listing {
    pub backups: Vec<u64>,
    pub logs: Vec<u64>,
}

impl Listing {
    pub async fn read(env: &Env) -> Result<Self, ArchiveError> {
        let mut listing = Self::default();
        for name in env.disk().list(DIRECTORY).await? {
            let Some(number) = name.get(..10).and_then(|digits| digits.parse().ok()) else { continue };
            let is = |kind: FileKind| kind.path(number) == format!("{DIRECTORY}/{name}");
            if is(FileKind::Backup) {
                listing.backups.push(number);
            } else if is(FileKind::ClosedLog) || is(FileKind::OpenLog) {
                listing.logs.push(number);
            }
        }
        // A copy by `rsync` may have a log under both names.
        listing.logs.dedup();
        Ok(listing)
    }
}
