//! CSI's Controller service: creates, clones, expands and deletes claims. The export is its only state.
//!
//! A claim is built as `/.new-NAME/RUN/NAME`, and gets its name with its quota and its contents. So each call can be repeated.

use crate::busy::Busy;
use crate::proto::validate_volume_capabilities_response::Confirmed;
use crate::proto::{
    ControllerExpandVolumeRequest, ControllerExpandVolumeResponse, CreateVolumeRequest, CreateVolumeResponse,
    Empty, ValidateVolumeCapabilitiesRequest, ValidateVolumeCapabilitiesResponse, Volume, VolumeName,
};
use crate::rules::{NewClaim, Sizes, check_capabilities, claim_name, default_inodes};
use mooseng_client::copier::{Copier, MountFiles};
use mooseng_client::mount::FsError;
use mooseng_core::class::FileClass;
use mooseng_core::history::View;
use mooseng_core::id::InodeId;
use mooseng_core::namespace::{
    Answer, Caller, Limit, Name, Op, Query, QuotaLimits, Refusal, RenameMode, XattrMode, XattrName,
};
use mooseng_core::random::Rng;
use mooseng_fs::{ConnectError, Connection, FileKind, FileSystem, io_error};
use std::io::{self, ErrorKind};
use std::sync::atomic::{AtomicU64, Ordering};
use tonic::{Code, Status};

/// A pod may run as any user, and kubelet changes no owners. The mode of the export keeps other mounts' users out.
const MODE: u16 = 0o777;
/// The claim that a clone was made from. A pod without privileges cannot change it.
const SOURCE_XATTR: &str = "trusted.mooseng.source";
const GRANT_REMEDY: &str = "repeat `mooseng export create` with `rw squash=none quotas`, and name the class of each \
                            StorageClass in `classes=`";

pub struct Controller {
    files: FileSystem,
    busy: Busy,
    /// Starts at random, so that two controllers never build in one directory.
    next_run: AtomicU64,
}

struct Directory {
    inode: InodeId,
    class: FileClass,
    limits: QuotaLimits,
}

impl Controller {
    pub async fn open(connection: &Connection) -> Result<Self, ConnectError> {
        let files = connection.file_system("csi").await?.acting_for(Caller::ROOT);
        let next_run = AtomicU64::new(connection.env().rng("claims", 0).word());
        Ok(Self { files, busy: Busy::default(), next_run })
    }

    pub async fn close(&self) -> io::Result<()> {
        self.files.clone().close().await
    }

    pub async fn create(&self, request: CreateVolumeRequest) -> Result<CreateVolumeResponse, Status> {
        let claim = NewClaim::of(&request)?;
        let name = claim.name;
        let _turn = self.busy.begin(name)?;
        let class = self.class_of(&claim).await?;
        let bytes = match self.find(name).await? {
            None => self.make(&claim, class).await?,
            Some(found) => self.check_same(&claim, class, &found).await?,
        };
        self.remove(&unfinished(name)).await?;
        let content_source = request.volume_content_source.clone();
        let volume = Volume { capacity_bytes: signed(bytes), volume_id: name.to_owned(), content_source };
        Ok(CreateVolumeResponse { volume: Some(volume) })
    }

    pub async fn delete(&self, request: VolumeName) -> Result<Empty, Status> {
        let name = claim_name("volume_id", &request.volume_id)?;
        let _turn = self.busy.begin(name)?;
        self.remove(&unfinished(name)).await?;
        self.remove(name).await?;
        Ok(Empty {})
    }

    /// Never shrinks a claim. A default limit of inodes grows with it, and other limits stay.
    pub async fn expand(
        &self,
        request: ControllerExpandVolumeRequest,
    ) -> Result<ControllerExpandVolumeResponse, Status> {
        let name = claim_name("volume_id", &request.volume_id)?;
        let sizes = Sizes::of(request.capacity_range)?;
        if sizes.least == 0 {
            return Err(Status::invalid_argument("capacity_range: set required_bytes"));
        }
        let _turn = self.busy.begin(name)?;
        let Directory { inode, mut limits, .. } = self.existing(name).await?;
        let bytes = limits.bytes.hard.unwrap_or(0).max(limits.bytes.soft.unwrap_or(0)).max(sizes.least);
        if !sizes.contains(bytes) {
            return Err(Status::out_of_range(format!(
                "{name}: has {bytes} bytes already, and cannot shrink"
            )));
        }
        if limits.inodes.hard == limits.bytes.hard.map(default_inodes) && limits.inodes.hard.is_some() {
            limits.inodes.hard = Some(default_inodes(bytes));
        }
        limits.bytes.hard = Some(bytes);
        self.change(Op::SetQuota { directory: inode, limits }).await.map_err(failed(name))?;
        Ok(ControllerExpandVolumeResponse { capacity_bytes: signed(bytes) })
    }

    pub async fn validate(
        &self,
        request: ValidateVolumeCapabilitiesRequest,
    ) -> Result<ValidateVolumeCapabilitiesResponse, Status> {
        let ValidateVolumeCapabilitiesRequest { volume_id, volume_capabilities } = request;
        if volume_capabilities.is_empty() {
            return Err(Status::invalid_argument("volume_capabilities: name at least one"));
        }
        self.existing(claim_name("volume_id", &volume_id)?).await?;
        let refusal = check_capabilities(&volume_capabilities).err();
        Ok(ValidateVolumeCapabilitiesResponse {
            confirmed: refusal.is_none().then_some(Confirmed { volume_capabilities }),
            message: refusal.map(|status| status.message().to_owned()).unwrap_or_default(),
        })
    }

    /// Fails unless the leader answers for the export.
    pub async fn check(&self) -> io::Result<()> {
        self.files.mount().classes().await.map(drop).map_err(io_error)
    }

    async fn class_of(&self, claim: &NewClaim<'_>) -> Result<FileClass, Status> {
        let Some(text) = claim.class else {
            return Ok(self.files.metadata("/").await.map_err(failed(claim.name))?.class);
        };
        let classes = self.files.mount().classes().await.map_err(io_error).map_err(failed(claim.name))?;
        classes.parse(text).map_err(|why| Status::invalid_argument(format!("parameters: class: {why}")))
    }

    /// Returns the size of an existing claim, if this request could have made it.
    async fn check_same(
        &self,
        claim: &NewClaim<'_>,
        class: FileClass,
        found: &Directory,
    ) -> Result<u64, Status> {
        let read = async { self.files.mount().getxattr(&Caller::ROOT, found.inode, source_xattr()?).await };
        let source = match read.await {
            Err(FsError::Refused(Refusal::NoAttribute)) => None,
            read => Some(read.map_err(io_error).map_err(failed(claim.name))?),
        };
        let other = match found.limits.bytes.hard.filter(|bytes| claim.sizes.contains(*bytes)) {
            None => "size",
            Some(bytes) if found.limits.inodes.hard != Some(claim.inodes_max(bytes)) => "limit of inodes",
            Some(_) if found.class != class => "class",
            Some(_) if source.as_deref() != claim.source.map(str::as_bytes) => "source",
            Some(bytes) => return Ok(bytes),
        };
        let name = claim.name;
        Err(Status::already_exists(format!("{name}: exists with another {other}; choose another name")))
    }

    /// Returns the size of the new claim.
    async fn make(&self, claim: &NewClaim<'_>, class: FileClass) -> Result<u64, Status> {
        // A deletion of the source must wait, or the clone would silently lack files.
        let _turn =
            claim.source.map(|source| self.busy.begin(&format!("{source}/{}", claim.name))).transpose()?;
        let source = match claim.source {
            Some(source) => Some(self.existing(source).await?),
            None => None,
        };
        let bytes = claim.sizes.choose(source.as_ref().and_then(|source| source.limits.bytes.hard))?;
        let run = self.next_run.fetch_add(1, Ordering::Relaxed);
        let built = self.build(claim, class, source.map(|source| source.inode), bytes, run).await;
        if built.is_err() {
            // The repetition removes what this cannot.
            let _ = self.files.remove_dir_all(format!("{}/{run}", unfinished(claim.name))).await;
            let _ = self.files.remove_dir(unfinished(claim.name)).await;
        }
        built.map(|()| bytes).map_err(failed(claim.name))
    }

    async fn build(
        &self,
        claim: &NewClaim<'_>,
        class: FileClass,
        source: Option<InodeId>,
        bytes: u64,
        run: u64,
    ) -> io::Result<()> {
        let above = format!("{}/{run}", unfinished(claim.name));
        self.files.create_dir_all(&above).await?;
        let parent = self.files.symlink_metadata(&above).await?;
        let source_parent = parent.inode;
        // All data then get this class and its key when they are written, and never have those of a source.
        if parent.class != class {
            self.change(Op::SetClass { inode: source_parent, class }).await?;
        }
        let source_name = Name::new(claim.name.to_owned()).map_err(io_error)?;
        let path = format!("{above}/{}", claim.name);
        if let Some(source) = source {
            self.copy(source, source_parent, source_name.clone(), run).await.map_err(io_error)?;
        } else {
            self.files.create_dir(&path).await?;
            self.files.set_permissions(&path, MODE).await?;
        }
        let directory = self.files.symlink_metadata(&path).await?.inode;
        if let Some(source) = claim.source {
            let name = source_xattr().map_err(io_error)?;
            let value = source.to_owned().into();
            self.change(Op::SetXattr { inode: directory, name, value, mode: XattrMode::Set }).await?;
        }
        let hard = |hard| Limit { soft: None, hard: Some(hard) };
        let limits =
            QuotaLimits { bytes: hard(bytes), inodes: hard(claim.inodes_max(bytes)), grace_seconds: 0 };
        self.change(Op::SetQuota { directory, limits }).await?;
        let target_parent = self.files.metadata("/").await?.inode;
        let target_name = source_name.clone();
        let mode = RenameMode::Keep;
        self.change(Op::Rename {
            source_parent,
            source_name,
            target_parent,
            target_name,
            mode,
            expected: None,
        })
        .await
    }

    /// The copies share the data of sources of the same class. A file that a pod removes meanwhile is left out.
    async fn copy(&self, source: InodeId, parent: InodeId, name: Name, run: u64) -> Result<(), FsError> {
        let files = MountFiles::new(self.files.mount(), Caller::ROOT).inheriting_classes();
        let source = files.at(View::Live, source).await?;
        let parent = files.at(View::Live, parent).await?;
        let report = Copier::new(&files, run).clone_tree(source, parent, name).await;
        let is_gone = |error: &FsError| matches!(error, FsError::Refused(Refusal::NotFound | Refusal::Stale));
        let left_out = report.failures.into_iter().find(|failure| !is_gone(&failure.error));
        report.fatal.or(left_out).map_or(Ok(()), |failure| Err(failure.error))
    }

    async fn find(&self, name: &str) -> Result<Option<Directory>, Status> {
        let attr = match self.files.symlink_metadata(name).await {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            found => found.map_err(failed(name))?,
        };
        if attr.kind != FileKind::Directory {
            return Err(Status::already_exists(format!("{name}: is not a directory; move it away")));
        }
        let query = Query::Usage { directory: attr.inode };
        let usage = self.files.mount().query_view(&Caller::ROOT, View::Live, &query).await;
        let Answer::Usage { quota, .. } = usage.map_err(io_error).map_err(failed(name))? else {
            return Err(Status::internal(format!("{name}: the leader's reply has no quota")));
        };
        Ok(Some(Directory { inode: attr.inode, class: attr.class, limits: quota.unwrap_or_default().limits }))
    }

    async fn existing(&self, name: &str) -> Result<Directory, Status> {
        self.find(name).await?.ok_or_else(|| Status::not_found(format!("{name}: is not in the export")))
    }

    async fn remove(&self, name: &str) -> Result<(), Status> {
        match self.files.symlink_metadata(name).await {
            Ok(_) => self.files.remove_dir_all(name).await.map_err(failed(name)),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
            Err(error) => Err(failed(name)(error)),
        }
    }

    async fn change(&self, op: Op) -> io::Result<()> {
        self.files.mount().change(&Caller::ROOT, &op).await.map(drop).map_err(io_error)
    }
}

fn source_xattr() -> Result<XattrName, Refusal> {
    XattrName::new(SOURCE_XATTR)
}

fn unfinished(name: &str) -> String {
    format!(".new-{name}")
}

pub(crate) fn signed(number: u64) -> i64 {
    number.try_into().unwrap_or(i64::MAX)
}

fn failed(name: &str) -> impl FnOnce(io::Error) -> Status {
    move |error| {
        let (code, remedy) = match error.kind() {
            ErrorKind::PermissionDenied | ErrorKind::ReadOnlyFilesystem => {
                (Code::PermissionDenied, GRANT_REMEDY)
            }
            ErrorKind::QuotaExceeded | ErrorKind::StorageFull => {
                (Code::ResourceExhausted, "free some space, or raise the export's quota")
            }
            ErrorKind::InvalidInput => (Code::InvalidArgument, "check the parameter `class`"),
            _ => (Code::Unavailable, "see `mooseng status`"),
        };
        Status::new(code, format!("{name}: {error}; {remedy}"))
    }
}
