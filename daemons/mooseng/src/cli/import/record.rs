//! What one pass leaves for the next, in a local directory. Nothing of it is in the target, which must equal the source.

use super::tree::{Trees, hash, is_empty, unless_gone, walk};
use crate::cli::failure::{Result, problem};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fs::{self, DirBuilder, File, TryLockError};
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

const FILE: &str = "record-1.json";

#[derive(Default, Serialize, Deserialize)]
pub(super) struct Saved {
    /// The target has all changes of the source whose ctime is before this second. `None`: it has no files yet.
    pub(super) complete_until: Option<i64>,
    /// No pass has given anything in the target a later ctime. `None`: a pass is running, or was killed.
    pub(super) ended: Option<i64>,
    /// The source's inode that each directory of the target is a copy of, by the hash of its path.
    pub(super) directories: BTreeMap<u64, u64>,
    /// The arguments of `--map-class`.
    pub(super) choices: BTreeMap<String, String>,
}

/// While it exists on disk, the target belongs to the import.
pub(super) struct Record {
    pub(super) saved: Saved,
    directory: PathBuf,
    _lock: File,
}

impl Record {
    /// Creates the target if it is missing.
    pub(super) fn open(state: &Path, trees: &Trees, overwrites: bool) -> Result<Self> {
        let Trees { source, target, .. } = trees;
        let private = |path: &Path| DirBuilder::new().recursive(true).mode(0o700).create(path);
        let found = private(target).and_then(|()| fs::metadata(target));
        let inode = found.map_err(|error| problem(target, error))?.ino();
        let directory = state.join(format!("{:016x}-{:016x}-{inode:x}", hash(source), hash(target)));
        let lock = private(&directory).and_then(|()| File::open(&directory));
        let lock = lock.map_err(|error| problem(&directory, error))?;
        lock.try_lock().map_err(|error| match error {
            TryLockError::WouldBlock => problem(target, "another import is running; wait for its end"),
            TryLockError::Error(error) => problem(&directory, error),
        })?;
        let file = directory.join(FILE);
        let saved = unless_gone(&file, fs::read(&file))?.and_then(|text| serde_json::from_slice(&text).ok());
        if saved.is_none() && !overwrites && !is_empty(target)? {
            return Err(problem(
                target,
                "is not empty, and has no unfinished import of this source; choose a new directory, or let --overwrite delete all that the source lacks",
            ));
        }
        let mut saved: Saved = saved.unwrap_or_default();
        if overwrites {
            saved.complete_until = Some(i64::MIN);
        }
        Ok(Self { saved, directory, _lock: lock })
    }

    /// Fails if others have changed the target since the last pass, because the next one would undo that.
    pub(super) fn check_untouched(&self, target: &Path) -> Result<()> {
        let Some(ended) = self.saved.ended else { return Ok(()) };
        walk("entries of the target checked", target, (), |path, found, ()| {
            if found.ctime() > ended {
                let remedy = "if users work in the target, run no further pass; --discard deletes their work";
                let what = format!("has changed since the last pass; {remedy}");
                return Err(problem(&target.join(path), what));
            }
            Ok(Some(()))
        })
    }

    /// `margin` is how far the clock of the cluster may be ahead.
    pub(super) fn end_pass(&mut self, margin: Duration) -> Result<()> {
        let time = UNIX_EPOCH.elapsed().unwrap_or_default().saturating_add(margin);
        self.saved.ended = time.as_secs().try_into().ok();
        self.save()
    }

    pub(super) fn save(&self) -> Result<()> {
        let file = self.directory.join(FILE);
        let text = serde_json::to_vec(&self.saved).map_err(|error| problem(&file, error))?;
        mooseng_fs::credentials::write_secret(&file, &text).map_err(|error| problem(&file, error))
    }

    /// An empty directory for the lists of this pass.
    pub(super) fn new_lists(&self) -> Result<PathBuf> {
        let lists = self.directory.join("lists");
        unless_gone(&lists, fs::remove_dir_all(&lists))?;
        fs::create_dir(&lists).map_err(|error| problem(&lists, error))?;
        Ok(lists)
    }

    /// Ends the import, so that a forgotten pass cannot delete what users then write.
    pub(super) fn remove(self) -> Result<()> {
        let removed = fs::remove_dir_all(&self.directory);
        let synced = removed.and_then(|()| File::open(self.directory.with_file_name(""))?.sync_all());
        synced.map_err(|error| problem(&self.directory, error))
    }
}
