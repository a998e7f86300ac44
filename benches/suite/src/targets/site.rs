//! A running target, as one benchmark sees it. Each benchmark gets a new one, so none inherits another's garbage.

use super::moosefs::MooseFs;
use super::{Cluster, Mounted, Peer, S3Server, System};
use crate::error::Context;
use crate::host::{Host, Namespace, Process, Scratch, command};
use crate::profile::Sizes;
use crate::{Profile, Result};
use rustix::process::Signal;
use std::fs::{self, File, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

pub(crate) const DROP_CACHES: &str = "/proc/sys/vm/drop_caches";

/// The fields are dropped in this order: the mount, its servers, their data.
pub(crate) struct Site {
    pub(crate) mounted: Option<Mounted>,
    backend: Backend,
    pub(crate) host: Host,
    root: PathBuf,
    pub(crate) profile: Profile,
    pub(crate) sizes: Sizes,
    directories: u64,
}

enum Backend {
    Directory { _scratch: Scratch },
    Checkout,
    Cluster(Box<Cluster>),
    MooseFs(MooseFs),
    Memory,
    Peer(Peer, Namespace),
}

impl Site {
    pub(crate) fn start(host: Host, system: System, profile: Profile) -> Result<Self> {
        let mut root = host.path("mount");
        let backend = match system {
            System::Directory(parent) => {
                let scratch = Scratch::create(&parent)?;
                root = scratch.path().to_owned();
                Backend::Directory { _scratch: scratch }
            }
            System::Build(build) => Backend::Cluster(Box::new(Cluster::start(&host, build)?)),
            System::MooseFs => Backend::MooseFs(MooseFs::start(&host)?),
            System::Memory => Backend::Memory,
            System::Peer(peer) => {
                root = host.path("");
                Backend::Peer(peer, Namespace::new(&host)?)
            }
        };
        let mut site = Self::checkout(host, root, profile);
        site.backend = backend;
        site.mount()?;
        if site.mounted.is_some() {
            // Every user may write to the root of a new MooseFS.
            fs::set_permissions(&site.root, Permissions::from_mode(0o755))?;
        }
        Ok(site)
    }

    pub(crate) fn checkout(host: Host, root: PathBuf, profile: Profile) -> Self {
        Self {
            mounted: None,
            backend: Backend::Checkout,
            host,
            root,
            profile,
            sizes: profile.sizes(),
            directories: 0,
        }
    }

    fn mount(&mut self) -> Result<()> {
        self.mounted = Some(match &self.backend {
            Backend::Directory { .. } | Backend::Checkout | Backend::Peer(..) => return Ok(()),
            Backend::Cluster(cluster) => cluster.mount("mount")?,
            Backend::MooseFs(system) => system.mount()?,
            Backend::Memory => Mounted::start(
                &self.host,
                "mount",
                command(std::env::current_exe()?).args(["bench", "serve-memory"]),
            )?,
        });
        Ok(())
    }

    fn unmount(&mut self) {
        // mfsmount takes seconds to exit. It has written everything, because all files are closed.
        if let (Backend::MooseFs(_), Some(mounted)) = (&self.backend, &mut self.mounted) {
            mounted.end(Signal::KILL);
        }
        self.mounted = None;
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
            Backend::Peer(peer, namespace) => S3Server::of_peer(&self.host, *peer, namespace),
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
            _ => &[],
        };
        servers.iter().chain(self.mounted.as_ref().map(|mounted| &mounted.process)).map(Process::id).collect()
    }

    /// The final `syncfs` of a measurement. Not every kernel passes it to FUSE, so an `fsync` of the root precedes it.
    pub(crate) fn commit(&self) -> Result<()> {
        let root = File::open(&self.root)?;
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

    /// Replaces the client of a target that has servers, which empties the client's own caches.
    pub(crate) fn remount(&mut self) -> Result<()> {
        if matches!(self.backend, Backend::Cluster(_) | Backend::MooseFs(_)) {
            self.unmount();
            self.mount()?;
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
        self.unmount();
    }
}
