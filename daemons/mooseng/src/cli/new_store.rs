//! Marks a metadata store that a command is still writing, so that a repeated command can start over.
//!
//! The marker lies in the store, because the same path may later lead to another disk. Only an empty directory gets one,
//! and a server removes it before it serves.

use super::failure::Result;
use super::host::{check_empty, failure_at};
use super::process::create_data_dir;
use super::restore::old_cluster;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::Path;

const MARKER: &str = "unfinished-store";
/// What a command writes, apart from the directories of the groups.
const NAMES: [&str; 5] = ["identity", "journal", "next-journal", "next-journal.new", old_cluster::FILE];

/// Creates and marks the directory. Fails if it has anything but an unfinished store.
pub(super) fn begin(data: &Path) -> Result<()> {
    discard(data)?;
    check_empty(data)?;
    create_data_dir(data)?;
    let marker = File::options().write(true).create_new(true).mode(0o600).open(data.join(MARKER));
    marker.and_then(|file| file.sync_all()).map_err(failure_at(data))?;
    sync(data)
}

/// Deletes an unfinished store, and nothing else.
pub(super) fn discard(data: &Path) -> Result<()> {
    if data.join(MARKER).exists() {
        remove_store(data).map_err(failure_at(data))?;
        sync(data)?;
    }
    finish(data)
}

/// From now on, no command deletes the store.
pub(super) fn finish(data: &Path) -> Result<()> {
    let marker = data.join(MARKER);
    if !marker.exists() {
        return Ok(());
    }
    fs::remove_file(marker).map_err(failure_at(data))?;
    sync(data)
}

fn remove_store(data: &Path) -> io::Result<()> {
    let device = data.metadata()?.dev();
    for entry in fs::read_dir(data)? {
        let entry = entry?;
        if !entry.file_name().to_str().is_some_and(is_of_store) {
            continue;
        }
        let found = entry.metadata()?;
        if found.is_file() {
            fs::remove_file(entry.path())?;
        } else if found.is_dir() && found.dev() == device {
            fs::remove_dir_all(entry.path())?;
        }
    }
    Ok(())
}

fn is_of_store(name: &str) -> bool {
    NAMES.contains(&name) || name.strip_prefix("group-").is_some_and(|number| number.parse::<u16>().is_ok())
}

/// Makes a file, or the names in a directory, durable.
pub(super) fn sync(path: &Path) -> Result<()> {
    File::open(path).and_then(|file| file.sync_all()).map_err(failure_at(path))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_files_of_an_unfinished_store_are_deleted() {
        let directory = crate::testing::TempDir::fresh();
        let data = directory.path();
        let [group, thesis] = ["group-1", "thesis"].map(|name| data.join(name));
        assert!(begin(data).is_ok());
        fs::create_dir(&group).unwrap();
        fs::write(&thesis, "").unwrap();
        assert!(begin(data).is_err() && thesis.exists() && !group.exists());

        fs::remove_file(thesis).unwrap();
        assert!(begin(data).is_ok());
        fs::create_dir(&group).unwrap();
        assert!(finish(data).is_ok());
        assert!(begin(data).is_err() && group.exists());
    }
}
