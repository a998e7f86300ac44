//! A running target, as one benchmark sees it. Each benchmark gets a new one, so none inherits another's garbage.

use super::moosefs::MooseFs;
use super::seaweedfs::SeaweedFs;
use super::{Cluster, Mounted, S3Server, System};
use crate::error::Context;
use crate::host::{Host, Namespace, Process, Scratch, Watchdog, command};
use crate::profile::Sizes;
use crate::{Profile, Result};
use rustix::process::Signal;
use std::fs::{self, File, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

pub(crate) const DROP_CACHES: &str = "/proc/sys/vm/drop_caches";
const FIRST_MOUNT: &str = "mount";
const SECOND_MOUNT: &str = "second-mount";

/// The fields are dropped in this order: the mounts, their servers, their data.
pub(crate) struct Site {
    pub(crate) mounted: Option<Mounted>,
    second: Option<Mounted>,
    backend: Backend,
    pub(crate) host: Host,
    root: PathBuf,
    pub(crate) profile: Profile,
    pub(crate) sizes: Sizes,
    pub(crate) link_mbit: Option<u32>,
    directories: u64,
}

enum Backend {
    /// With the parent of the scratch directory in a second mount.
    Directory(Scratch, Option<PathBuf>),
    Checkout,
    Cluster(Box<Cluster>),
    MooseFs(MooseFs),
    SeaweedFs(SeaweedFs),
    Memory,
    Minio(Namespace),
}

impl Site {
    /// [`Self::wait_until_ready`] must follow.
    pub(crate) fn start(
        host: Host,
        system: System,
        profile: Profile,
        watchdog: Arc<Watchdog>,
    ) -> Result<Self> {
        let link_mbit = system.link_mbit();
        let backend = match system {
            System::Directory(parent) => Backend::Directory(Scratch::create(&parent)?, None),
            System::TwoMounts(parent, second) => Backend::Directory(Scratch::create(&parent)?, Some(second)),
            System::Build(build) => Backend::Cluster(Box::new(Cluster::start(&host, build)?)),
            System::MooseFs { syncs, .. } => Backend::MooseFs(MooseFs::start(&host, syncs, link_mbit)?),
            System::SeaweedFs => Backend::SeaweedFs(SeaweedFs::start(&host, watchdog)?),
            System::Memory => Backend::Memory,
            System::Minio => Backend::Minio(Namespace::new(&host)?),
        };
        let root = match &backend {
            Backend::Directory(scratch, _) => scratch.path().to_owned(),
            Backend::Minio(_) => host.path(""),
            _ => host.path(FIRST_MOUNT),
        };
        let mut site = Self::checkout(host, root, profile);
        site.backend = backend;
        site.link_mbit = link_mbit;
        site.mounted = site.mount(FIRST_MOUNT)?;
        if site.mounted.is_some() {
            // Every user may write to the root of a new MooseFS.
            fs::set_permissions(&site.root, Permissions::from_mode(0o755))?;
        }
        Ok(site)
    }

    /// Some servers idle for seconds before they take data. The other targets start meanwhile.
    pub(crate) fn wait_until_ready(&mut self) -> Result<()> {
        match &mut self.backend {
            Backend::MooseFs(system) => system.wait_for_chunk_servers(&self.root),
            Backend::SeaweedFs(system) => system.wait_for_volumes(&self.root),
            _ => Ok(()),
        }
    }

    pub(crate) fn checkout(host: Host, root: PathBuf, profile: Profile) -> Self {
        Self {
            mounted: None,
            second: None,
            backend: Backend::Checkout,
            host,
            root,
            profile,
            sizes: profile.sizes(),
            link_mbit: None,
            directories: 0,
        }
    }

    fn mount(&self, name: &str) -> Result<Option<Mounted>> {
        Ok(Some(match &self.backend {
            Backend::Directory(..) | Backend::Checkout | Backend::Minio(_) => return Ok(None),
            Backend::Cluster(cluster) => cluster.mount(name)?,
            Backend::MooseFs(system) => system.mount(name)?,
            Backend::SeaweedFs(system) => system.mount(name)?,
            Backend::Memory => Mounted::start(
                &self.host,
                name,
                command(std::env::current_exe()?).args(["bench", "serve-memory"]),
            )?,
        }))
    }

    /// Starts a second client. Returns the roots of both.
    pub(crate) fn mount_second(&mut self) -> Result<[PathBuf; 2]> {
        self.second = self.mount(SECOND_MOUNT)?;
        let second = match &self.backend {
            Backend::Directory(scratch, Some(parent)) => scratch.path_in(parent)?,
            _ => self.host.path(SECOND_MOUNT),
        };
        Ok([self.root.clone(), second])
    }

    /// A path on the measured file system.
    pub(crate) fn path(&self, name: impl AsRef<Path>) -> PathBuf {
        self.root.join(name)
    }

    pub(crate) fn new_directory(&mut self) -> Result<PathBuf> {
        self.directories += 1;
        let path = self.path(format!("directory-{}", self.directories));
        fs::create_dir(&path)?;
        Ok(path)
    }

    pub(crate) fn cluster(&self) -> &Cluster {
        match &self.backend {
            Backend::Cluster(cluster) => cluster,
            _ => unreachable!("benchmarks of clusters run only on builds"),
        }
    }

    pub(crate) fn start_s3(&self) -> Result<S3Server> {
        match &self.backend {
            Backend::Minio(namespace) => S3Server::of_minio(&self.host, namespace),
            Backend::SeaweedFs(system) => S3Server::of_seaweedfs(&self.host, &system.namespace),
            _ => S3Server::of_cluster(self.cluster()),
        }
    }

    pub(crate) fn restart_cluster(&mut self) -> Result<()> {
        match &mut self.backend {
            Backend::Cluster(cluster) => cluster.restart(),
            _ => unreachable!("benchmarks of clusters run only on builds"),
        }
    }

    /// The processes that the suite has started for this target.
    pub(crate) fn processes(&self) -> Vec<i32> {
        let servers: &[Process] = match &self.backend {
            Backend::Cluster(cluster) => &cluster.processes,
            Backend::MooseFs(system) => &system.servers,
            Backend::SeaweedFs(system) => &system.servers,
            _ => &[],
        };
        let mounts = self.mounted.iter().chain(&self.second).map(|mounted| &mounted.process);
        servers.iter().chain(mounts).map(Process::id).collect()
    }

    /// The final `syncfs` of a measurement. Not every kernel passes it to FUSE, so an `fsync` of the root precedes it.
    pub(crate) fn commit(&self) -> Result<()> {
        self.commit_mount(&self.root)
    }

    /// The same for the mount with this root.
    pub(crate) fn commit_mount(&self, root: &Path) -> Result<()> {
        let root = File::open(root)?;
        root.sync_all()?;
        // A smoke test spares a file system that other programs share.
        if self.profile != Profile::Smoke || self.mounted.is_some() {
            rustix::fs::syncfs(root).map_err(std::io::Error::from)?;
        }
        Ok(())
    }

    /// Writes the target's dirty pages to the disk, so that the next round does not pay for them.
    pub(crate) fn flush(&self) -> Result<()> {
        if self.profile != Profile::Smoke {
            for path in [&self.root, &self.host.path("")] {
                rustix::fs::syncfs(File::open(path)?).map_err(std::io::Error::from)?;
            }
        }
        Ok(())
    }

    /// Replaces the first client of a target that has servers, which empties the client's own caches.
    pub(crate) fn remount(&mut self) -> Result<()> {
        if matches!(self.backend, Backend::Cluster(_) | Backend::MooseFs(_) | Backend::SeaweedFs(_)) {
            self.backend.unmount(self.mounted.take());
            self.mounted = self.mount(FIRST_MOUNT)?;
        }
        Ok(())
    }

    /// Empties the caches of the client and of the kernel. A smoke test spares the kernel's, which other programs share.
    pub(crate) fn make_cold(&mut self) -> Result<()> {
        self.remount()?;
        self.flush()?;
        if self.profile != Profile::Smoke {
            fs::write(DROP_CACHES, "3").context(DROP_CACHES)?;
        }
        Ok(())
    }
}

impl Drop for Site {
    fn drop(&mut self) {
        self.backend.unmount(self.second.take());
        self.backend.unmount(self.mounted.take());
    }
}

impl Backend {
    /// The other systems' clients take seconds to exit. They have written everything, because all files are closed.
    fn unmount(&self, mounted: Option<Mounted>) {
        if let (Self::MooseFs(_) | Self::SeaweedFs(_), Some(mut mounted)) = (self, mounted) {
            mounted.end(Signal::KILL);
        }
    }
}
