//! A `Disk` backed by a directory. Blocking calls run on a dedicated pool, so that a slow disk stalls neither
//! the reactor nor the compute pool.

mod cache;
mod file;
mod host;
mod kind;
mod mapping;
mod path;

pub(crate) use cache::CacheDisk;
pub use cache::CacheLocation;
pub use file::{RealExtent, RealFile};
pub use host::HostDisks;
pub use kind::is_on_spinning_disk;

use super::pool::{DroppedOn, ThreadPool};
use crate::StartError;
use file::FileInner;
use host::{Gate, unless_released};
use mooseng_core::env::{self, Disk, DiskError, DiskSpace, OpenMode, async_trait};
use mooseng_core::random::mix;
use mooseng_core::sync::Mutex;
use rustix::fs::{FlockOperation, Mode, OFlags, fdatasync, flock, fstatvfs, fsync};
use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, DirBuilder, File, OpenOptions, Permissions};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Max concurrent blocking calls.
const IO_THREADS_MAX: usize = 16;
/// Journals and parts hold the data of all users, so only the server's user may read them, whatever the umask is.
const FILE_MODE: u32 = 0o600;
const DIRECTORY_MODE: u32 = 0o700;
const LOCK_POLL: Duration = Duration::from_millis(20);
/// A random id that the kernel generates at boot.
const BOOT_ID_PATH: &str = "/proc/sys/kernel/random/boot_id";

#[derive(Clone)]
pub struct RealDisk {
    root: Option<Arc<Root>>,
    pool: ThreadPool,
}

/// The data directory, locked while in use.
struct Root {
    path: PathBuf,
    directory: File,
    /// Another process may own the directory. Its files are opened only for reading.
    is_read_only: bool,
    gate: Gate,
    failures: SyncFailures,
    /// The entries of the directory that were closed to other users.
    protected: Mutex<BTreeSet<String>>,
}

/// Failed syncs, by inode. The kernel reports a write-back error once and marks the unwritten pages clean, so
/// a later sync would falsely succeed. A new file that reuses an inode number starts without a failure.
#[derive(Default)]
struct SyncFailures(Mutex<BTreeMap<u64, String>>);

impl SyncFailures {
    /// Clears the failure for the inode of a newly created file or directory.
    fn clear(&self, inode: u64) {
        self.0.lock().remove(&inode);
    }

    /// Runs `sync`, unless an earlier sync of this inode failed.
    fn guard(&self, inode: u64, sync: impl FnOnce() -> rustix::io::Result<()>) -> Result<(), String> {
        if let Some(what) = self.0.lock().get(&inode) {
            return Err(format!("an earlier sync failed: {what}"));
        }
        sync().map_err(|error| {
            self.0.lock().insert(inode, error.to_string());
            format!("sync failed: {error}")
        })
    }
}

impl RealDisk {
    /// Opens an existing directory, locks it exclusively and makes its name durable. Must be called on a tokio
    /// runtime.
    pub fn open(path: &Path) -> Result<Self, StartError> {
        Self::open_within(path, Duration::ZERO)
    }

    /// Like [`Self::open`], but blocks for up to `lock_wait` while another process has the lock.
    pub(super) fn open_within(path: &Path, lock_wait: Duration) -> Result<Self, StartError> {
        let refuse = |what, remedy| unusable(path, what, remedy);
        let directory = open_data_directory(path)?;
        lock_within(&directory, lock_wait).map_err(|error| match error {
            rustix::io::Errno::WOULDBLOCK => refuse(
                "in use by another process".to_owned(),
                "stop that process, or give each one a directory of its own",
            ),
            other => refuse(other.to_string(), "use a file system that supports flock"),
        })?;
        sync_ancestors(path).map_err(|error| {
            refuse(format!("cannot sync the directories above it: {error}"), "check the disk")
        })?;
        Ok(Self::on(path, directory, false))
    }

    /// Opens an existing directory without a lock, to read its files.
    pub(super) fn open_for_reading(path: &Path) -> Result<Self, StartError> {
        Ok(Self::on(path, open_data_directory(path)?, true))
    }

    fn on(path: &Path, directory: File, is_read_only: bool) -> Self {
        // After a lazy unmount, `path` leads to the file system below the disk.
        let pinned = descriptor_path(&directory);
        let root = Root::new(if pinned.is_dir() { pinned } else { path.to_owned() }, directory, is_read_only);
        Self { root: Some(Arc::new(root)), pool: ThreadPool::new(IO_THREADS_MAX) }
    }

    /// A disk on which every operation fails.
    pub(super) fn absent() -> Self {
        Self { root: None, pool: ThreadPool::new(1) }
    }

    /// Identifies the file system of the data directory; 0 if unknown. Device numbers are unique only under
    /// one running kernel, so the boot id is mixed in.
    pub fn file_system(&self) -> u64 {
        let device =
            self.root.as_ref().and_then(|root| root.directory.metadata().ok()).map(|stat| stat.dev());
        let boot_id = fs::read_to_string(BOOT_ID_PATH).ok().and_then(|text| fold_uuid(&text));
        boot_id.zip(device).map_or(0, |(boot_id, device)| mix(boot_id ^ mix(device)).max(1))
    }

    /// Runs `job` with the data directory, off the reactor.
    async fn run<T: Send + 'static>(
        &self,
        path: &str,
        job: impl FnOnce(Arc<Root>, &str) -> Result<T, DiskError> + Send + 'static,
    ) -> Result<T, DiskError> {
        let Some(root) = self.root.clone() else {
            let what = "this process has no data directory".to_owned();
            return Err(DiskError::Io { path: path.to_owned(), what });
        };
        let path = path.to_owned();
        unless_released(
            self.pool.run(move || root.gate.pass(&root.directory, || job(root.clone(), &path))).await,
        )
        .await
    }
}

fn unusable(path: &Path, what: String, remedy: &'static str) -> StartError {
    StartError::Data { path: path.display().to_string(), what, remedy }
}

fn open_data_directory(path: &Path) -> Result<File, StartError> {
    open_directory(path).map_err(|error| match error.kind() {
        io::ErrorKind::NotFound => {
            unusable(path, "does not exist".to_owned(), "create it, or choose another")
        }
        io::ErrorKind::NotADirectory => {
            unusable(path, "is not a directory".to_owned(), "specify a directory")
        }
        _ => unusable(path, error.to_string(), "give this user read and write access"),
    })
}

fn lock_within(directory: &File, wait: Duration) -> rustix::io::Result<()> {
    let started = Instant::now();
    loop {
        match flock(directory, FlockOperation::NonBlockingLockExclusive) {
            Err(rustix::io::Errno::WOULDBLOCK) if started.elapsed() < wait => std::thread::sleep(LOCK_POLL),
            result => return result,
        }
    }
}

impl Root {
    fn new(path: PathBuf, directory: File, is_read_only: bool) -> Self {
        let failures = SyncFailures::default();
        Self { path, directory, is_read_only, gate: Gate::default(), failures, protected: Mutex::default() }
    }

    /// Validates a relative path and joins it to the data directory.
    fn full_path(&self, path: &str) -> Result<PathBuf, DiskError> {
        path::check(path)?;
        self.protect(path.split('/').next().unwrap_or(path));
        Ok(self.path.join(path))
    }

    /// Closes an entry of the directory to other users at its first use: a copy from another disk may have any mode.
    /// The directory itself keeps its mode, because an operator may have named a wrong one, such as /var.
    fn protect(&self, name: &str) {
        if self.is_read_only || !self.protected.lock().insert(name.to_owned()) {
            return;
        }
        let path = self.path.join(name);
        if let Ok(found) = path.metadata()
            && found.mode() & 0o077 != 0
            && let Err(error) = fs::set_permissions(&path, Permissions::from_mode(found.mode() & !0o077))
        {
            let path = path.canonicalize().unwrap_or(path);
            let path = path.display();
            crate::stderr::log(format_args!(
                "warning: {path}: is open to other users ({error}); change its mode"
            ));
        }
    }

    fn full_path_or_root(&self, path: &str) -> Result<PathBuf, DiskError> {
        if path.is_empty() { Ok(self.path.clone()) } else { self.full_path(path) }
    }

    fn list(&self, path: &str) -> Result<Vec<String>, DiskError> {
        let mut names = Vec::new();
        for entry in fs::read_dir(self.full_path_or_root(path)?).map_err(|error| disk_error(path, &error))? {
            let name = entry.map_err(|error| disk_error(path, &error))?.file_name();
            names.push(name.into_string().map_err(|name| DiskError::Io {
                path: path.to_owned(),
                what: format!("file name {name:?} is not UTF-8"),
            })?);
        }
        names.sort();
        Ok(names)
    }

    fn create_dir(&self, path: &str) -> Result<(), DiskError> {
        let full_path = self.full_path_or_root(path)?;
        let created: Vec<&Path> = full_path.ancestors().take_while(|above| !above.exists()).collect();
        let result = DirBuilder::new().recursive(true).mode(DIRECTORY_MODE).create(&full_path);
        result.map_err(|error| disk_error(path, &error))?;
        for directory in created {
            self.failures.clear(directory.metadata().map_err(|error| disk_error(path, &error))?.ino());
        }
        Ok(())
    }

    fn sync_dir(&self, path: &str) -> Result<(), DiskError> {
        let directory =
            open_directory(&self.full_path_or_root(path)?).map_err(|error| disk_error(path, &error))?;
        let inode = directory.metadata().map_err(|error| disk_error(path, &error))?.ino();
        self.failures
            .guard(inode, || fsync(&directory))
            .map_err(|what| DiskError::Io { path: path.to_owned(), what })
    }
}

/// Leads to an open directory wherever that is, if /proc is mounted.
fn descriptor_path(directory: &File) -> PathBuf {
    format!("/proc/self/fd/{}", directory.as_raw_fd()).into()
}

fn open_directory(path: &Path) -> io::Result<File> {
    let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
    Ok(File::from(rustix::fs::open(path, flags, Mode::empty())?))
}

/// Syncs the directories above `path` on its file system. If `path` is new, a power cut could otherwise remove it
/// with all its synced files. Skips directories that this user may not read.
fn sync_ancestors(path: &Path) -> io::Result<()> {
    let path = path.canonicalize()?;
    let device = path.metadata()?.dev();
    for directory in path.ancestors().skip(1).flat_map(open_directory) {
        if directory.metadata()?.dev() != device {
            break;
        }
        directory.sync_all()?;
    }
    Ok(())
}

/// Folds a UUID like `f399e1c2-18ea-4d8c-828b-470d781ef974` into 64 bits.
fn fold_uuid(name: &str) -> Option<u64> {
    let digits: String = name.trim().chars().filter(|letter| *letter != '-').collect();
    let number = u128::from_str_radix(&digits, 16).ok()?;
    Some((number >> 64) as u64 ^ number as u64)
}

fn disk_error(path: &str, error: &io::Error) -> DiskError {
    let path = path.to_owned();
    match error.kind() {
        io::ErrorKind::NotFound => DiskError::NotFound { path },
        io::ErrorKind::AlreadyExists => DiskError::Exists { path },
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => DiskError::NoSpace { path },
        _ => DiskError::Io { path, what: error.to_string() },
    }
}

#[async_trait]
impl Disk for RealDisk {
    async fn open(&self, path: &str, mode: OpenMode) -> Result<Arc<dyn env::File>, DiskError> {
        let pool = self.pool.clone();
        let opening = self.run(path, move |root, path| {
            let full_path = root.full_path(path)?;
            let mut options = OpenOptions::new();
            options.read(true).write(!root.is_read_only).create_new(mode == OpenMode::New).mode(FILE_MODE);
            let file = options.open(full_path).map_err(|error| disk_error(path, &error))?;
            let inode = file.metadata().map_err(|error| disk_error(path, &error))?.ino();
            if mode == OpenMode::New {
                root.failures.clear(inode);
            }
            let file = DroppedOn::new(file, root.gate.has_neighbours().then(|| pool.clone()));
            Ok(RealFile(Arc::new(FileInner { file, inode, path: path.to_owned(), root, pool })))
        });
        Ok(Arc::new(opening.await?))
    }

    async fn rename(&self, source: &str, target: &str) -> Result<(), DiskError> {
        let target = target.to_owned();
        self.run(source, move |root, source| {
            let (from, to) = (root.full_path(source)?, root.full_path(&target)?);
            fs::rename(from, to).map_err(|error| disk_error(source, &error))
        })
        .await
    }

    async fn remove(&self, path: &str) -> Result<(), DiskError> {
        self.run(path, |root, path| {
            fs::remove_file(root.full_path(path)?).map_err(|error| disk_error(path, &error))
        })
        .await
    }

    async fn create_dir(&self, path: &str) -> Result<(), DiskError> {
        self.run(path, |root, path| root.create_dir(path)).await
    }

    async fn list(&self, path: &str) -> Result<Vec<String>, DiskError> {
        self.run(path, |root, path| root.list(path)).await
    }

    async fn sync_dir(&self, path: &str) -> Result<(), DiskError> {
        self.run(path, |root, path| root.sync_dir(path)).await
    }

    async fn space(&self) -> Result<DiskSpace, DiskError> {
        self.run("", |root, path| {
            let stat = fstatvfs(&root.directory).map_err(|error| disk_error(path, &error.into()))?;
            let bytes = |blocks: u64| blocks.saturating_mul(stat.f_frsize);
            Ok(DiskSpace { total: bytes(stat.f_blocks), free: bytes(stat.f_bavail) })
        })
        .await
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{TempDir, runtime};

    #[test]
    fn parses_boot_ids() {
        assert_eq!(fold_uuid("00000000-0000-0005-0000-000000000003\n"), Some(6));
        assert_eq!((fold_uuid("\n"), fold_uuid("a kernel")), (None, None));
    }

    #[test]
    fn nothing_is_written_to_another_directory_at_the_same_path() {
        let directory = TempDir::fresh();
        let [data, moved] = ["data", "moved"].map(|name| directory.path().join(name));
        fs::create_dir(&data).unwrap();
        runtime().block_on(async {
            let disk = RealDisk::open(&data).unwrap();
            fs::rename(&data, &moved).unwrap();
            fs::create_dir(&data).unwrap();
            disk.open("file", OpenMode::New).await.unwrap();
        });
        assert!(moved.join("file").exists() && !data.join("file").exists());
    }

    #[test]
    fn other_users_cannot_read_new_files() {
        let directory = TempDir::fresh();
        runtime().block_on(async {
            let disk = RealDisk::open(directory.path()).unwrap();
            disk.create_dir("store/parts").await.unwrap();
            disk.open("identity", OpenMode::New).await.unwrap();
        });
        for path in ["store", "store/parts", "identity"] {
            assert_eq!(directory.path().join(path).metadata().unwrap().mode() & 0o077, 0, "{path}");
        }
    }

    #[test]
    fn sync_failures_are_sticky() {
        let failures = SyncFailures::default();
        assert_eq!(failures.guard(1, || Ok(())), Ok(()));
        let first = failures.guard(1, || Err(rustix::io::Errno::IO));
        assert!(first.is_err_and(|what| what.starts_with("sync failed: ")));
        let second = failures.guard(1, || Ok(()));
        assert!(second.is_err_and(|what| what.starts_with("an earlier sync failed: ")));
        assert_eq!(failures.guard(2, || Ok(())), Ok(()), "other files are unaffected");
    }

    /// Some file systems reuse a deleted file's inode number, others allocate the next one.
    #[test]
    fn a_new_file_does_not_inherit_a_failed_sync() {
        let directory = TempDir::fresh();
        let inode = |name: &str| fs::metadata(directory.path().join(name)).unwrap().ino();
        runtime().block_on(async {
            let disk = RealDisk::open(directory.path()).unwrap();
            let root = disk.root.clone().unwrap();
            drop(disk.open("old", OpenMode::New).await.unwrap());
            let first = inode("old");
            disk.remove("old").await.unwrap();
            root.failures.0.lock().extend((first..first + 100_000).map(|inode| (inode, "once".to_owned())));
            let file = disk.open("new", OpenMode::New).await.unwrap();
            assert_eq!(file.sync().await, Ok(()));
            disk.create_dir("made/within").await.unwrap();
            assert_eq!(disk.sync_dir("made").await, Ok(()));
            assert_eq!(disk.sync_dir("made/within").await, Ok(()));
            root.failures.0.lock().insert(inode("new"), "once".to_owned());
            let again = disk.open("new", OpenMode::Existing).await.unwrap();
            assert!(again.sync().await.is_err(), "reopening does not clear the failure");
        });
    }
}
