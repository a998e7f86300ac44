//! Writes a backup as `FILE.partial`, and then renames it.

use super::about;
use bytes::Bytes;
use mooseng_meta_server::backup::{BackupError, BackupTarget, file};
use mooseng_net::proto::backup::ImageInfo;
use std::fs::{self, File, TryLockError};
use std::io::{self, ErrorKind, Read, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

/// The first bytes of every backup.
const MAGIC: &[u8] = b"MOOSEBAK";

pub(in crate::cli) struct FileTarget {
    path: PathBuf,
    partial: PathBuf,
    /// Locked, so that two backups cannot write one file.
    file: File,
    is_published: bool,
}

impl FileTarget {
    pub(in crate::cli) fn create(path: &Path) -> Result<Self, BackupError> {
        // The rename would replace a device or a link instead of writing to it.
        if path.file_name().is_none() || fs::symlink_metadata(path).is_ok_and(|found| !found.is_file()) {
            return Err(about(path, "not a regular file; name a file, or a path where none exists"));
        }
        let partial = path.with_added_extension("partial");
        check_replaceable(path)?;
        check_replaceable(&partial)?;
        let file = create_locked(&partial).map_err(|error| match error.kind() {
            ErrorKind::WouldBlock | ErrorKind::AlreadyExists => about(path, "another backup is writing it"),
            _ => about(&partial, error),
        })?;
        // The mount may be that of another cluster, which is a good place.
        if mooseng_fuse::is_in_mount(&partial) {
            let why =
                "is in a MooseNG mount, and is lost with that cluster's metadata; keep a copy elsewhere";
            mooseng_machine::stderr::log(format_args!("warning: {}: {why}", path.display()));
        }
        Ok(Self { path: path.to_owned(), partial, file, is_published: false })
    }
}

/// Refuses a regular file that holds anything but a backup, or the start of one.
fn check_replaceable(path: &Path) -> Result<(), BackupError> {
    if !fs::symlink_metadata(path).is_ok_and(|found| found.is_file()) {
        return Ok(());
    }
    let mut start = Vec::new();
    File::open(path)
        .and_then(|file| file.take(MAGIC.len() as u64).read_to_end(&mut start))
        .map_err(|error| about(path, error))?;
    if !MAGIC.starts_with(&start) {
        return Err(about(path, "exists, and is not a backup; name another file, or move this one away"));
    }
    Ok(())
}

/// Always creates a new file, because others may have a leftover one open, or it may be a link.
fn create_locked(path: &Path) -> io::Result<File> {
    let lock = |file: &File| match file.try_lock() {
        Err(TryLockError::WouldBlock) => Err(io::Error::from(ErrorKind::WouldBlock)),
        // Some file systems have no locks.
        Ok(()) | Err(TryLockError::Error(_)) => Ok(()),
    };
    if let Ok(found) = fs::symlink_metadata(path) {
        let leftover = found.is_file().then(|| File::open(path)).transpose()?;
        leftover.iter().try_for_each(lock)?;
        fs::remove_file(path)?;
    }
    let file = File::options().write(true).create_new(true).mode(0o600).open(path)?;
    lock(&file).map(|()| file)
}

impl BackupTarget for FileTarget {
    fn previous(&self) -> Option<ImageInfo> {
        file::read_info(File::open(&self.path).ok()?).ok()
    }

    async fn append(&mut self, bytes: Bytes) -> Result<(), BackupError> {
        self.file.write_all(&bytes).map_err(|error| about(&self.partial, error))
    }

    async fn sync(&mut self) -> Result<(), BackupError> {
        self.file.sync_all().map_err(|error| about(&self.partial, error))
    }

    async fn publish(&mut self) -> Result<(), BackupError> {
        fs::rename(&self.partial, &self.path).map_err(|error| about(&self.path, error))?;
        self.is_published = true;
        let directory = self.path.parent().filter(|parent| !parent.as_os_str().is_empty());
        let directory = directory.unwrap_or(Path::new("."));
        File::open(directory).and_then(|open| open.sync_all()).map_err(|error| about(directory, error))
    }
}

impl Drop for FileTarget {
    fn drop(&mut self) {
        if !self.is_published {
            // The next backup removes a leftover, too.
            let _ = fs::remove_file(&self.partial);
        }
    }
}
