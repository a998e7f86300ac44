//! The disk of a cache. Its directory may be missing, removed or replaced at any time.
//!
//! `create_dir` opens the directory that is at the path then. All other calls go through that descriptor, so that the
//! owner of a directory above it cannot put another in its place.

use super::{DIRECTORY_MODE, IO_THREADS_MAX, RealDisk, Root, descriptor_path, lock_within};
use crate::pool::ThreadPool;
use mooseng_core::env::{self, Disk, DiskError, DiskSpace, OpenMode, async_trait};
use mooseng_core::sync::Mutex;
use rustix::fs::{Mode, OFlags};
use std::fs::{DirBuilder, File};
use std::io;
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

/// Max processes with one path. The second uses `PATH.2`, and so on.
const PROCESSES_MAX: u32 = 64;
/// The process of an earlier mount exits a little after its unmount.
const FIRST_LOCK_WAIT: Duration = Duration::from_secs(2);

/// Where a cache lies.
#[derive(Clone)]
pub struct CacheLocation {
    pub path: PathBuf,
    /// May refuse the path, each time before it is opened.
    pub check: fn(&Path) -> io::Result<()>,
}

pub(crate) struct CacheDisk {
    location: CacheLocation,
    root: Mutex<Option<Arc<Root>>>,
    pool: ThreadPool,
}

impl CacheDisk {
    pub(crate) fn new(location: CacheLocation) -> Self {
        Self { location, root: Mutex::default(), pool: ThreadPool::new(IO_THREADS_MAX) }
    }

    fn current(&self) -> RealDisk {
        RealDisk { root: self.root.lock().clone(), pool: self.pool.clone() }
    }
}

impl CacheLocation {
    /// Locks the first directory that no other process has. This process has the lock of `earlier`.
    fn open(&self, earlier: Option<&Arc<Root>>) -> io::Result<Arc<Root>> {
        (self.check)(&self.path)?;
        for number in 1..=PROCESSES_MAX {
            let extension = if number == 1 { String::new() } else { number.to_string() };
            let directory = open_private(&self.path.with_extension(extension))?;
            if let Some(root) = earlier
                && identity(&root.directory).ok() == Some(identity(&directory)?)
            {
                return Ok(root.clone());
            }
            let wait = if number == 1 && earlier.is_none() { FIRST_LOCK_WAIT } else { Duration::ZERO };
            match lock_within(&directory, wait) {
                Err(rustix::io::Errno::WOULDBLOCK) => continue,
                locked => locked?,
            }
            let path = descriptor_path(&directory);
            return Ok(Arc::new(Root::new(path, directory, false)));
        }
        Err(io::Error::other("in use by too many processes"))
    }
}

fn identity(directory: &File) -> io::Result<[u64; 2]> {
    directory.metadata().map(|found| [found.dev(), found.ino()])
}

/// Creates or opens a directory that only this user can enter.
fn open_private(path: &Path) -> io::Result<File> {
    DirBuilder::new().recursive(true).mode(DIRECTORY_MODE).create(path)?;
    let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC | OFlags::NOFOLLOW;
    let directory = File::from(rustix::fs::open(path, flags, Mode::empty())?);
    let found = directory.metadata()?;
    if found.uid() != rustix::process::geteuid().as_raw() || found.mode() & 0o077 != 0 {
        return Err(io::Error::other("must belong to this user, with the mode 700"));
    }
    Ok(directory)
}

#[async_trait]
impl Disk for CacheDisk {
    async fn create_dir(&self, path: &str) -> Result<(), DiskError> {
        let location = self.location.clone();
        let earlier = self.current().root;
        let opened = self.pool.run(move || location.open(earlier.as_ref())).await;
        *self.root.lock() = opened.as_ref().ok().cloned();
        opened.map_err(|error| DiskError::Io {
            path: self.location.path.display().to_string(),
            what: error.to_string(),
        })?;
        self.current().create_dir(path).await
    }

    async fn open(&self, path: &str, mode: OpenMode) -> Result<Arc<dyn env::File>, DiskError> {
        self.current().open(path, mode).await
    }

    async fn rename(&self, source: &str, target: &str) -> Result<(), DiskError> {
        self.current().rename(source, target).await
    }

    async fn remove(&self, path: &str) -> Result<(), DiskError> {
        self.current().remove(path).await
    }

    async fn list(&self, path: &str) -> Result<Vec<String>, DiskError> {
        self.current().list(path).await
    }

    async fn sync_dir(&self, path: &str) -> Result<(), DiskError> {
        self.current().sync_dir(path).await
    }

    async fn space(&self) -> Result<DiskSpace, DiskError> {
        self.current().space().await
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{TempDir, runtime};
    use std::fs::{self, Permissions};
    use std::os::unix::fs::PermissionsExt;

    #[test]
    fn each_cache_has_a_private_directory_and_finds_a_new_one() {
        let directory = TempDir::fresh();
        let at = |name: &str| directory.path().join(name);
        let location = CacheLocation { path: at("cache"), check: |_| Ok(()) };
        let first = CacheDisk::new(location.clone());
        runtime().block_on(async {
            first.create_dir("a").await.unwrap();
            first.create_dir("b").await.unwrap();
            CacheDisk::new(location).create_dir("c").await.unwrap();
            fs::rename(at("cache"), at("moved")).unwrap();
            fs::create_dir(at("cache")).unwrap();
            fs::set_permissions(at("cache"), Permissions::from_mode(0o755)).unwrap();
            assert_eq!(first.list("").await.unwrap(), ["a", "b"]);
            assert!(first.create_dir("d").await.is_err(), "it is open to others");
            fs::remove_dir(at("cache")).unwrap();
            first.create_dir("d").await.unwrap();
        });
        assert!(at("cache.2/c").exists() && at("cache/d").exists());
    }
}
