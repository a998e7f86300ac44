//! Checks the requests of CSI. It touches neither the cluster nor the node.

use crate::proto::volume_capability::AccessType;
use crate::proto::volume_content_source::Type;
use crate::proto::{CapacityRange, CreateVolumeRequest, NodePublishVolumeRequest, VolumeCapability};
use mooseng_core::class::StorageClass;
use rustix::mount::MountFlags;
use tonic::Status;

/// CSI's limit on a string. It leaves space for a prefix in a file name.
const NAME_BYTES_MAX: usize = 128;
/// The size of a claim whose request names none.
const DEFAULT_BYTES: u64 = 1 << 30;
/// As in ext4. Each inode takes memory of the metadata servers, which all tenants share.
const BYTES_PER_INODE: u64 = 16 << 10;
const DEFAULT_INODES_MIN: u64 = 4_096;
/// SINGLE_NODE_READER_ONLY and MULTI_NODE_READER_ONLY.
const READER_MODES: [i32; 2] = [2, 3];
const MODE_MAX: i32 = 7;

/// The name of a claim that the controller manages: one directory at the top of the export.
pub fn claim_name<'a>(field: &str, name: &'a str) -> Result<&'a str, Status> {
    let is_plain = !name.starts_with('.') && !name.contains(['/', '\0']);
    if is_plain && (1..=NAME_BYTES_MAX).contains(&name.len()) {
        return Ok(name);
    }
    Err(Status::invalid_argument(format!(
        "{field}: use 1 to {NAME_BYTES_MAX} bytes, without a slash or a leading dot"
    )))
}

/// The directory that a node publishes, relative to the export. A static PersistentVolume may name any.
pub fn claim_path(volume_id: &str) -> Result<&str, Status> {
    if volume_id.is_empty() || volume_id.contains('\0') || volume_id.split('/').any(|name| name == "..") {
        return Err(Status::invalid_argument("volume_id: name a directory of the export, without `..`"));
    }
    Ok(match volume_id.trim_start_matches('/') {
        "" => ".",
        path => path,
    })
}

/// Does the capability allow only reads? A container runtime sets a mount's flags anew, so others are refused.
pub fn is_read_only(capability: Option<&VolumeCapability>) -> Result<bool, Status> {
    let refuse = |why: String| Err(Status::invalid_argument(format!("volume_capability: {why}")));
    let Some(VolumeCapability { access_type: Some(AccessType::Mount(mount)), access_mode }) = capability
    else {
        return refuse("a claim is a directory; use volumeMode Filesystem".to_owned());
    };
    let mode = access_mode.as_ref().map_or(0, |access| access.mode);
    if !(1..=MODE_MAX).contains(&mode) {
        return refuse("name an access mode".to_owned());
    }
    if let Some(option) = mount.mount_flags.iter().find(|option| !matches!(option.as_str(), "ro" | "rw")) {
        return refuse(format!("the mount option {option:?} would not reach a pod; use only ro or rw"));
    }
    Ok(READER_MODES.contains(&mode) || mount.mount_flags.iter().any(|option| option == "ro"))
}

/// The flags of a bind mount. `nosuid` and `nodev` protect the node, because any pod may create such files.
pub fn mount_flags(request: &NodePublishVolumeRequest) -> Result<MountFlags, Status> {
    claim_path(&request.volume_id)?;
    // Only `readonly` makes kubelet ask the runtime for a read-only mount.
    if is_read_only(request.volume_capability.as_ref())? && !request.readonly {
        return Err(Status::failed_precondition(
            "readonly: the claim allows only reads; set `readOnly: true` beside the pod's `claimName`",
        ));
    }
    let mut flags = MountFlags::NOSUID | MountFlags::NODEV;
    flags.set(MountFlags::RDONLY, request.readonly);
    Ok(flags)
}

pub fn check_capabilities(capabilities: &[VolumeCapability]) -> Result<(), Status> {
    is_read_only(capabilities.first())?;
    capabilities.iter().try_for_each(|capability| is_read_only(Some(capability)).map(drop))
}

/// The sizes that a request accepts.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Sizes {
    pub least: u64,
    pub most: u64,
}

impl Sizes {
    pub fn of(range: Option<CapacityRange>) -> Result<Self, Status> {
        let range = range.unwrap_or_default();
        let most = if range.limit_bytes == 0 { i64::MAX } else { range.limit_bytes };
        if !(0..=most).contains(&range.required_bytes) {
            return Err(Status::invalid_argument("capacity_range: require between 0 and limit_bytes"));
        }
        Ok(Self { least: range.required_bytes.unsigned_abs(), most: most.unsigned_abs() })
    }

    pub fn contains(self, bytes: u64) -> bool {
        (self.least..=self.most).contains(&bytes)
    }

    /// The size of a new claim. `source` is that of the claim that it clones.
    pub fn choose(self, source: Option<u64>) -> Result<u64, Status> {
        let bytes = if self.least == 0 { source.unwrap_or(DEFAULT_BYTES).min(self.most) } else { self.least };
        match source {
            Some(source) if source > bytes => Err(Status::out_of_range(format!(
                "capacity_range: request at least the {source} bytes of the source"
            ))),
            _ => Ok(bytes),
        }
    }
}

/// The limit of inodes of a claim whose StorageClass names none.
pub fn default_inodes(bytes: u64) -> u64 {
    (bytes / BYTES_PER_INODE).max(DEFAULT_INODES_MIN)
}

/// A valid request for a new claim.
#[derive(Debug)]
pub struct NewClaim<'a> {
    pub name: &'a str,
    pub sizes: Sizes,
    pub inodes: Option<u64>,
    /// A redundancy, or the name of a class.
    pub class: Option<&'a str>,
    /// The claim to clone.
    pub source: Option<&'a str>,
}

impl<'a> NewClaim<'a> {
    pub fn of(request: &'a CreateVolumeRequest) -> Result<Self, Status> {
        check_capabilities(&request.volume_capabilities)?;
        let source = match request.volume_content_source.as_ref().map(|source| &source.r#type) {
            None => None,
            Some(Some(Type::Volume(source))) => Some(claim_name("volume_content_source", &source.volume_id)?),
            Some(_) => {
                return Err(Status::invalid_argument("volume_content_source: name a claim, not a snapshot"));
            }
        };
        let name = claim_name("name", &request.name)?;
        let mut claim =
            Self { name, sizes: Sizes::of(request.capacity_range)?, inodes: None, class: None, source };
        for (key, value) in &request.parameters {
            let refuse = |why: String| Status::invalid_argument(format!("parameters: {key}: {why}"));
            match key.as_str() {
                "class" => match value.parse::<StorageClass>() {
                    Err(error) if value.contains('=') => return Err(refuse(format!("{error}"))),
                    _ => claim.class = Some(value),
                },
                "inodes" => claim.inodes = Some(value.parse().map_err(|_| refuse("write a number".into()))?),
                _ if key.starts_with("csi.storage.k8s.io/") => {}
                _ => return Err(refuse("is unknown; use `class` or `inodes`".into())),
            }
        }
        Ok(claim)
    }

    pub fn inodes_max(&self, bytes: u64) -> u64 {
        self.inodes.unwrap_or(default_inodes(bytes))
    }
}
