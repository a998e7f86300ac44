//! CSI's Node service: bind-mounts directories of the node's one mount. Another process serves that mount.
//!
//! ```text
//!   DIRECTORY/mount           the export
//!   DIRECTORY/published/HASH  the request for each target, to bind it again after a restart of the mount
//!   DIRECTORY/stage           where a bind mount gets its flags
//! ```
//!
//! All methods block, also for as long as the cluster does not reply.

pub mod mount_table;

use crate::busy::Busy;
use crate::controller::signed;
use crate::proto::node_get_volume_stats_response::{Usage, usage::Unit};
use crate::proto::{Empty, NodeGetVolumeStatsResponse, NodePublishVolumeRequest, PublishedVolume};
use crate::rules::{claim_path, mount_flags};
use mooseng_core::sync::Mutex;
use mooseng_fs::credentials::write_secret;
use mooseng_machine::stderr;
use mount_table::MountTable;
use prost::Message;
use rustix::fd::{AsRawFd, OwnedFd};
use rustix::fs::{CWD, Mode, OFlags, ResolveFlags, fstat, fstatvfs, major, minor, openat, openat2, statvfs};
use rustix::io::Errno;
use rustix::mount::{
    MountFlags, MountPropagationFlags, UnmountFlags, mount_bind, mount_change, mount_remount, unmount,
};
use std::fs;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use tonic::Status;

/// Each restart of the mount leaves a dead layer on each target, until its pod ends.
const LAYERS_MAX: usize = 100;

pub struct Node {
    pub id: String,
    mount: PathBuf,
    records: PathBuf,
    stage: Mutex<PathBuf>,
    busy: Busy,
}

impl Node {
    pub fn new(id: String, directory: &Path) -> io::Result<Self> {
        for name in ["mount", "published", "stage"] {
            // A look at the mount point could wait for the cluster.
            ignoring(ErrorKind::AlreadyExists, fs::create_dir(directory.join(name)))?;
        }
        let directory = directory.canonicalize()?;
        let [mount, records, stage] = ["mount", "published", "stage"].map(|name| directory.join(name));
        Ok(Self { id, mount, records, stage: Mutex::new(stage), busy: Busy::default() })
    }

    pub fn publish(&self, request: &NodePublishVolumeRequest) -> Result<Empty, Status> {
        let path = &request.target_path;
        let target = resolve(path)?;
        let flags = mount_flags(request)?;
        let _turn = self.busy.begin(path)?;
        let table = MountTable::read().map_err(failed(path))?;
        let layers = table.layers(&target);
        if !layers.is_empty() && read_record(&self.record(path)).as_ref() != Some(request) {
            return Err(Status::already_exists(format!("{path}: has another mount; unpublish that first")));
        }
        let device = table.served(&self.mount).ok_or_else(|| self.not_served())?;
        if layers.last().is_none_or(|top| top.device != device) {
            let source = self.open(&request.volume_id, device)?;
            write_secret(&self.record(path), &request.encode_to_vec()).map_err(failed(path))?;
            ignoring(ErrorKind::AlreadyExists, fs::create_dir(&target)).map_err(failed(path))?;
            self.bind(&source, &target, flags, layers.len())?;
        }
        Ok(Empty {})
    }

    pub fn unpublish(&self, request: &PublishedVolume) -> Result<Empty, Status> {
        let path = &request.path;
        claim_path(&request.volume_id)?;
        let target = resolve(path)?;
        let _turn = self.busy.begin(path)?;
        unmount_all(&target).map_err(failed(path))?;
        ignoring(ErrorKind::NotFound, fs::remove_dir(&target)).map_err(failed(path))?;
        ignoring(ErrorKind::NotFound, fs::remove_file(self.record(path))).map_err(failed(path))?;
        Ok(Empty {})
    }

    pub fn statistics(&self, request: &PublishedVolume) -> Result<NodeGetVolumeStatsResponse, Status> {
        let path = &request.path;
        claim_path(&request.volume_id)?;
        let unknown = || Status::not_found(format!("{path}: is not published"));
        let target = resolve(path).map_err(|invalid| if path.is_empty() { invalid } else { unknown() })?;
        // It must not delay an unpublish, so it has a key of its own.
        let _turn = self.busy.begin(&format!("statistics of {path}"))?;
        let is_meant = read_record(&self.record(path)).is_some_and(|own| own.volume_id == request.volume_id);
        if !is_meant || MountTable::read().map_err(failed(path))?.served(&target).is_none() {
            return Err(unknown());
        }
        let space = statvfs(&target).map_err(io::Error::from).map_err(failed(path))?;
        let usage = |unit: Unit, total: u64, free: u64| Usage {
            available: signed(free),
            total: signed(total),
            used: signed(total.saturating_sub(free)),
            unit: unit.into(),
        };
        let bytes = |blocks: u64| blocks.saturating_mul(space.f_frsize);
        let usage = vec![
            usage(Unit::Bytes, bytes(space.f_blocks), bytes(space.f_bavail)),
            usage(Unit::Inodes, space.f_files, space.f_ffree),
        ];
        Ok(NodeGetVolumeStatsResponse { usage })
    }

    /// Fails unless the export is mounted. It does not wait for the cluster.
    pub fn check(&self) -> Result<(), Status> {
        let table = MountTable::read().map_err(failed("the mount table"))?;
        table.served(&self.mount).map(drop).ok_or_else(|| self.not_served())
    }

    /// Covers each target that shows an earlier mount with the current one. Returns the first failure.
    pub fn bind_again(&self) -> Result<(), Status> {
        let table = MountTable::read().map_err(failed("the mount table"))?;
        let Some(device) = table.served(&self.mount) else { return Ok(()) };
        let records = fs::read_dir(&self.records).map_err(failed("the records"))?;
        let mut result = Ok(());
        for request in records.flatten().filter_map(|entry| read_record(&entry.path())) {
            let target = resolve(&request.target_path)?;
            if table.served(&target).is_some_and(|shown| shown != device) {
                result = result.and(self.cover(&request, &target, device));
            }
        }
        result
    }

    fn cover(&self, request: &NodePublishVolumeRequest, target: &Path, device: &str) -> Result<(), Status> {
        let path = &request.target_path;
        // First, because it may wait for the cluster, which an unpublish must not.
        let source = self.open(&request.volume_id, device)?;
        let _turn = self.busy.begin(path)?;
        let table = MountTable::read().map_err(failed(path))?;
        let is_current = read_record(&self.record(path)).as_ref() == Some(request);
        if is_current && table.served(target).is_some_and(|shown| shown != device) {
            self.bind(&source, target, mount_flags(request)?, table.layers(target).len())?;
            stderr::log(format_args!("{path}: bound again, after a restart of the mount"));
        }
        Ok(())
    }

    /// Opens a directory of the mount that has this device. It follows no link, since a pod may have made one.
    fn open(&self, volume_id: &str, device: &str) -> Result<OwnedFd, Status> {
        let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC;
        let root = openat(CWD, &self.mount, flags, Mode::empty()).map_err(|_| self.not_served())?;
        // The kernel never caches statfs, so this notices a mount whose process has died.
        let found = fstatvfs(&root).and_then(|_| fstat(&root)).map_err(|_| self.not_served())?.st_dev;
        if format!("{}:{}", major(found), minor(found)) != device {
            return Err(self.not_served());
        }
        let limits = ResolveFlags::BENEATH | ResolveFlags::NO_SYMLINKS | ResolveFlags::NO_XDEV;
        openat2(&root, claim_path(volume_id)?, flags, Mode::empty(), limits).map_err(|error| match error {
            Errno::NOENT | Errno::NOTDIR | Errno::LOOP => Status::not_found(format!(
                "{volume_id}: is not a directory of the export; name one, without symbolic links"
            )),
            _ => failed(volume_id)(error.into()),
        })
    }

    /// Mounts on top of the target's `layers`, so that the containers that use those see the new one.
    fn bind(&self, source: &OwnedFd, target: &Path, flags: MountFlags, layers: usize) -> Result<(), Status> {
        let path = target.to_string_lossy();
        if layers >= LAYERS_MAX {
            let why = "has seen too many restarts of the mount; delete its pod";
            return Err(Status::resource_exhausted(format!("{path}: {why}")));
        }
        let stage = self.stage.lock();
        let bind = || -> io::Result<()> {
            unmount_all(&stage)?;
            mount_bind(format!("/proc/self/fd/{}", source.as_raw_fd()), &*stage)?;
            // Otherwise the targets of a claim would be peers, and a mount or unmount on one would reach all.
            mount_change(&*stage, MountPropagationFlags::PRIVATE)?;
            // A remount of the target would change only this container's copy of it.
            mount_remount(&*stage, MountFlags::BIND | flags, "")?;
            mount_bind(&*stage, target)?;
            unmount_all(&stage)
        };
        bind().map_err(failed(&path))
    }

    fn record(&self, target_path: &str) -> PathBuf {
        self.records.join(blake3::hash(target_path.as_bytes()).to_hex().as_str())
    }

    fn not_served(&self) -> Status {
        let mount = self.mount.display();
        Status::unavailable(format!("{mount}: is not mounted; read the log of this node's mount"))
    }
}

fn read_record(path: &Path) -> Option<NodePublishVolumeRequest> {
    NodePublishVolumeRequest::decode(fs::read(path).ok()?.as_slice()).ok()
}

/// The path as the mount table has it. This does not look at the target itself, which may be a dead mount.
fn resolve(path: &str) -> Result<PathBuf, Status> {
    let path = Path::new(path);
    match path.parent().zip(path.file_name()) {
        Some((parent, name)) if path.is_absolute() => {
            Ok(parent.canonicalize().unwrap_or_else(|_| parent.to_owned()).join(name))
        }
        _ => Err(Status::invalid_argument("target_path: write an absolute path")),
    }
}

/// Detaches all layers. The node's mount keeps their buffered data.
fn unmount_all(point: &Path) -> io::Result<()> {
    for _ in MountTable::read()?.layers(point) {
        unmount(point, UnmountFlags::DETACH | UnmountFlags::NOFOLLOW)?;
    }
    Ok(())
}

pub(crate) fn ignoring(kind: ErrorKind, result: io::Result<()>) -> io::Result<()> {
    result.or_else(|error| if error.kind() == kind { Ok(()) } else { Err(error) })
}

fn failed(what: &str) -> impl FnOnce(io::Error) -> Status {
    move |error| Status::internal(format!("{what}: {error}"))
}
