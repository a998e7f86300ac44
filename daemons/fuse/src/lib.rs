//! A thin FUSE adapter between the kernel and [`mooseng_client::mount`], without file system logic.
//!
//! It converts types and moves each request that has to wait to its own task, so that it blocks no others.
//! Only this module uses errno.

#![warn(clippy::print_stderr, reason = "panics if stderr is closed: use `stderr::log`")]
#![allow(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "uses the operating system directly: /dev/fuse, /proc, mount points"
)]

mod acl;
mod adapter;
mod append_order;
mod appends;
mod attributes;
mod block_mount;
mod cache_control;
mod contention;
mod contents;
mod convert;
mod details;
mod errno;
mod filesystem;
mod growth;
mod holes;
mod inodes;
mod isolated_writer;
mod kernel;
mod kernel_cache;
mod locked_pages;
mod locks;
mod mount_point;
mod mount_table;
mod moves;
mod name_drops;
mod notifier;
mod numbers;
mod options;
mod page_drops;
mod paths;
mod privilege;
mod process;
mod reloads;
mod remount;
mod removal;
mod rename_races;
mod size_checks;
mod sizes;
mod space;
mod subtree;
mod sync;
mod system_files;
mod tracing;
mod views;
mod watchdog;
mod write_behind;
mod xattrs;

pub use cache_control::{cache_stats, cache_step};
pub use mount_point::MountPoint;
pub use mount_table::{MountedPath, is_covered, is_in_mount, locate};
pub use options::KernelOptions;
pub use subtree::Subtree;
pub use sync::sync_mount;
pub use system_files::{SystemFile, SystemFiles, SystemNode};

use adapter::Adapter;
use fuser::{BackgroundSession, Config, MountOption, Session, SessionACL};
use futures::FutureExt;
use futures::channel::oneshot;
use futures::future::Shared;
use mooseng_client::cache::{CacheListener, Invalidation};
use mooseng_client::write_behind::QueueObserver;
use mooseng_core::export::{Export, Squash};
use mooseng_machine::{RealEnv, stderr};
use mount_table::MountTable;
use notifier::Notifier;
use paths::Paths;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::Errno as SystemError;
use rustix::mount::{UnmountFlags, unmount};
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::Handle;

/// Max wait for the FUSE session to end after an unmount.
const UNMOUNT_TIMEOUT: Duration = Duration::from_secs(2);

/// Why mounting failed, as one line for the user.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum MountError {
    #[error("/dev/fuse: does not exist; load the module (modprobe fuse), or give the container the device")]
    NoDevice,
    #[error("/dev/fuse: is not the FUSE device; remove it and run `mknod -m 666 /dev/fuse c 10 229`")]
    NotDevice,
    #[error(
        "/dev/fuse: {what}; run `chmod 666 /dev/fuse` as root, or give the container the device and CAP_SYS_ADMIN"
    )]
    Device { what: String },
    #[error("mount point {point}: {what}; {remedy}")]
    Point { point: String, what: String, remedy: String },
    #[error("cannot mount on {point}: {what}; run as root with CAP_SYS_ADMIN, or install fusermount3")]
    Refused { point: String, what: String },
}

/// Extracts the kernel's error from a fuser message, which may start with the whole system call.
fn mount_error_cause(message: &str) -> &str {
    let rest = message.split_once("flags=").and_then(|(_, flags)| flags.split_once(": "));
    rest.map_or(message, |(_, why)| why)
}

/// How to mount.
pub struct FuseConfig {
    /// The name that the mount table shows.
    pub source: String,
    pub options: KernelOptions,
    /// Whether to ask the kernel for sync(2) and syncfs(2). `None`: except in a container.
    pub syncfs: Option<bool>,
    /// `None`: only if syncfs(2) reaches the mount, and not in `strong` volumes. `sync` and `dirsync` turn it off.
    pub write_behind: Option<bool>,
    /// All reads and writes bypass the page cache.
    pub direct_io: bool,
    /// The kernel aborts the connection if a request takes this long.
    pub abort_after: Option<Duration>,
}

/// A mounted file system.
pub struct Mounted {
    subtree: Arc<Subtree>,
    kernel: Arc<kernel::Kernel>,
    point: PathBuf,
    /// The device number in the mount table. The kernel reuses it after the unmount.
    device: Option<String>,
    /// The open /dev/fuse.
    connection: OwnedFd,
    notifier: Arc<Notifier>,
    loss_logger: QueueObserver,
    first_choice: write_behind::Choice,
    /// Why this is no [`block_mount`].
    why_no_syncfs: Option<io::Error>,
    /// Resolves when the FUSE session ends.
    ended: Shared<oneshot::Receiver<()>>,
}

/// The server checks permissions, but opening a FIFO or a device never reaches it. So the kernel checks them too,
/// unless all users are squashed: it would use the wrong IDs.
fn kernel_checks_permissions(export: Option<&Export>) -> bool {
    export.is_none_or(|export| export.rule.squash != Squash::All)
}

impl Mounted {
    /// Mounts `mount` at `mount_point`. Must be called on a tokio runtime.
    pub fn start(
        env: &RealEnv,
        mount: Subtree,
        mount_point: &MountPoint,
        config: &FuseConfig,
    ) -> Result<Self, MountError> {
        // Another process may have mounted while this one waited for the servers.
        mount_point.check_unused()?;
        let point = mount_point.path().to_owned();
        let failed = |error: io::Error| MountError::Refused {
            point: point.display().to_string(),
            what: mount_error_cause(&error.to_string()).to_owned(),
        };
        let mut options = config.options.clone();
        if mount.export().is_some_and(|export| !export.rule.writable) || mount.numbers().snapshot.is_some() {
            options.add("ro");
        }
        let (mount, keeps_access_times) = (Arc::new(mount), options.keeps_access_times());
        mount.pause_access_times(keeps_access_times);
        let paths = Arc::new(Paths::new(point.clone(), mount.directory()));
        let adapter = Adapter::new(env.clone(), mount.clone(), paths.clone(), Handle::current(), config);
        let loss_logger = write_behind::loss_logger(env.clone(), paths.clone());
        mount.observe_queues(loss_logger.clone());
        env.name_files_with(move |inode| paths.find(inode));
        let kernel = adapter.kernel.clone();
        let checks_permissions = kernel_checks_permissions(mount.export());
        let block = block_mount::check(config.syncfs)
            .and_then(|()| block_mount::mount(&config.source, &point, options.flags(), checks_permissions));
        let session_config = session_config(&config.source, &options, checks_permissions);
        let mut why_no_syncfs = None;
        let session = match block {
            Ok(connection) => {
                let adapter = Adapter { delays_unmount: true, ..adapter };
                // A failure has closed the connection.
                Session::from_fd(adapter, connection, SessionACL::All, session_config)
                    .inspect_err(|_| _ = mount_point::detach(&point))
            }
            Err(reason) => {
                why_no_syncfs = Some(reason);
                Session::new(adapter, &point, &session_config)
            }
        };
        let session = session.map_err(failed)?;
        let connection = session.as_fd().try_clone_to_owned().map_err(failed)?;
        let clone = isolated_writer::clone_connection(&connection).map_err(failed)?;
        let notifier = Arc::new(Notifier::new(clone, kernel.reloads.clone()));
        kernel.connect(notifier.clone());
        let choice = write_behind::Choice::new(config, why_no_syncfs.is_none());
        choice.apply(&mount);
        let ended = watch(session.spawn().map_err(failed)?);
        let device = device_at(&point);
        if let Some(device) = &device {
            kernel.device.get_or_init(|| device.clone());
            if let Err(error) = watchdog::start(device) {
                watchdog::warn(&error);
            }
            tokio::spawn(moves::follow_working_directories(
                Arc::downgrade(&mount),
                kernel.directory_events.clone(),
                point.clone(),
                device.clone(),
            ));
            remount::follow(env.clone(), mount.clone(), device.clone(), keeps_access_times, choice);
        }
        Ok(Self {
            subtree: mount,
            kernel,
            point,
            device,
            connection,
            notifier,
            loss_logger,
            first_choice: choice,
            why_no_syncfs,
            ended,
        })
    }

    /// Checks that a directory in another region can take the place of the mounted one.
    pub fn check_fallback(&self, other: &Subtree) -> Result<(), &'static str> {
        if !other.is_in_volume() || other.directory() != self.subtree.directory() {
            return Err("it leads to another directory; use a credential for the same volume");
        }
        if kernel_checks_permissions(other.export()) != kernel_checks_permissions(self.subtree.export()) {
            return Err("only one of the two exports squashes all users; grant them alike");
        }
        Ok(())
    }

    /// Goes on in another region, for good. Calls in flight get EIO, and open files ESTALE.
    pub async fn fall_back(&self, other: &Subtree) {
        if let Some(cache) = other.cache() {
            cache.set_listener(self.kernel.clone());
        }
        other.observe_queues(self.loss_logger.clone());
        other.set_write_behind(self.subtree.write_behind());
        self.subtree.fall_back(other);
        self.kernel.invalidate(Invalidation::Everything).await;
    }

    /// Logs the mode with which the mount has started. Call it once the log has left the terminal: mount(8) is silent.
    pub fn log_write_behind(&self, env: &RealEnv) {
        self.first_choice.log(env, &self.subtree);
    }

    /// Why sync(2) and syncfs(2) do not reach this mount. `None` if they do.
    pub fn why_no_syncfs(&self) -> Option<&io::Error> {
        self.why_no_syncfs.as_ref()
    }

    /// Resolves when the file system is unmounted, or no longer served.
    pub async fn ended(&self) {
        let _ = self.ended.clone().await;
    }

    /// Unmounts. A busy mount is detached lazily; its open files fail once this process exits.
    pub async fn end(&self) {
        // After umount(8), the path leads to the file system below, or to a newer mount.
        if device_at(&self.point) != self.device || !(self.is_connected() || self.is_aborted().await) {
            return;
        }
        match self.unmount(UnmountFlags::empty()).await {
            Err(SystemError::BUSY) => {
                stderr::log(format_args!(
                    "{} is busy; unmounting lazily, open files will fail when this process exits",
                    self.point.display()
                ));
                let _ = self.unmount(UnmountFlags::DETACH).await;
            }
            Err(SystemError::PERM) => {
                let _ = mount_point::detach(&self.point);
            }
            // Anything else means that it is not mounted any more.
            _ => {}
        }
        let _ = tokio::time::timeout(UNMOUNT_TIMEOUT, self.ended()).await;
    }

    /// A notification may wait in the kernel for a request that only this process can answer. If the process exits
    /// then, neither it nor the caller can ever end.
    pub async fn prepare_exit(self) {
        let _ = tokio::time::timeout(UNMOUNT_TIMEOUT, self.notifier.close()).await;
    }

    /// The kernel ends the connection before it reuses the device number.
    fn is_connected(&self) -> bool {
        let mut polled = [PollFd::new(&self.connection, PollFlags::empty())];
        let _ = poll(&mut polled, Some(&Timespec::default()));
        !polled[0].revents().contains(PollFlags::ERR)
    }

    /// `umount -f` aborts the connection of a busy mount, but leaves it mounted.
    async fn is_aborted(&self) -> bool {
        let (point, (sender, error)) = (self.point.clone(), oneshot::channel());
        // A newer mount at this path may not reply.
        std::thread::spawn(move || sender.send(rustix::fs::statfs(point).err()));
        tokio::time::timeout(UNMOUNT_TIMEOUT, error).await == Ok(Ok(Some(SystemError::NOTCONN)))
    }

    async fn unmount(&self, flags: UnmountFlags) -> rustix::io::Result<()> {
        if self.why_no_syncfs.is_some() || !self.is_connected() {
            return unmount(&self.point, flags);
        }
        let is_lazy = flags.contains(UnmountFlags::DETACH);
        let is_gone = block_mount::unmount(&self.point, is_lazy, UNMOUNT_TIMEOUT).await;
        if is_gone || device_at(&self.point) != self.device { Ok(()) } else { Err(SystemError::BUSY) }
    }
}

fn session_config(source: &str, options: &KernelOptions, checks_permissions: bool) -> Config {
    let mut config = Config::default();
    config.mount_options = vec![
        MountOption::FSName(source.to_owned()),
        MountOption::CUSTOM(format!("subtype={}", mount_point::SUBTYPE)),
    ];
    config.mount_options.extend(checks_permissions.then_some(MountOption::DefaultPermissions));
    config.mount_options.extend(options.for_mount());
    config.acl = if rustix::process::geteuid().is_root() { SessionACL::All } else { SessionACL::Owner };
    // These threads reply directly if they can, and otherwise spawn a task.
    let processors = std::thread::available_parallelism().map_or(1, usize::from);
    config.n_threads = Some((processors / 4).clamp(2, 8));
    config.clone_fd = true;
    config
}

/// Waits in a thread for the end of a session.
fn watch(session: BackgroundSession) -> Shared<oneshot::Receiver<()>> {
    let (notify_unmount, ended) = oneshot::channel();
    std::thread::spawn(move || {
        match session.join() {
            // The receiver is gone if `Mounted` was dropped.
            Ok(()) => _ = notify_unmount.send(()),
            Err(error) => stderr::log(format_args!("FUSE session failed: {error}")),
        }
    });
    ended.shared()
}

fn device_at(point: &Path) -> Option<String> {
    MountTable::read().topmost(point).map(|entry| entry.device.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mount_errors_omit_the_system_call() {
        let call = "Error calling mount() at \"/m: n\" with \"fd=9,rootmode=40755\" and flags=MsFlags(MS_NOSUID | \
                    MS_NODEV): EINVAL: Invalid argument";
        assert_eq!(mount_error_cause(call), "EINVAL: Invalid argument");
        assert_eq!(
            mount_error_cause("No such file or directory (os error 2)"),
            "No such file or directory (os error 2)"
        );
    }
}
