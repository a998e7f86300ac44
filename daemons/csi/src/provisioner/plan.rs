//! Decides what a claim or a PersistentVolume needs. It makes no call.
//!
//! The annotations and the finalizer are those of the standard sidecars, so that either can take over from the other.

use crate::proto::volume_capability::{AccessMode, AccessType, MountVolume};
use crate::proto::volume_content_source::Type;
use crate::proto::{CapacityRange, CreateVolumeRequest, VolumeCapability, VolumeContentSource, VolumeName};
use k8s_openapi::api::core::v1::{
    CSIPersistentVolumeSource, PersistentVolume, PersistentVolumeClaim, PersistentVolumeSpec,
};
use k8s_openapi::api::storage::v1::StorageClass;
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use kube::api::ObjectMeta;
use kube::{Resource, ResourceExt};
use std::collections::BTreeMap;
use tonic::Status;

/// Keeps a PersistentVolume until its files are removed.
pub const FINALIZER: &str = "external-provisioner.volume.kubernetes.io/finalizer";
/// Kubernetes sets it on a claim when it is time to provision that.
const WANTED: &str = "volume.kubernetes.io/storage-provisioner";
const PROVISIONED_BY: &str = "pv.kubernetes.io/provisioned-by";
const STORAGE: &str = "storage";
const MULTI_NODE_MULTI_WRITER: i32 = 5;

#[derive(PartialEq, Eq, Debug)]
pub enum ClaimStep {
    Nothing,
    Provision,
    Expand,
}

#[derive(PartialEq, Eq, Debug)]
pub enum VolumeStep {
    Nothing,
    /// Comes before the removal of the files, because no claim can bind the object afterwards.
    DeleteObject,
    /// Remove the directory, if one is named, and then the finalizer.
    Finish {
        removes: Option<String>,
    },
}

pub fn claim_step(claim: &PersistentVolumeClaim, driver: &str) -> ClaimStep {
    if claim.metadata.deletion_timestamp.is_some() {
        return ClaimStep::Nothing;
    }
    if claim.spec.as_ref().and_then(|spec| spec.volume_name.as_deref()).is_none_or(str::is_empty) {
        let is_wanted = claim.annotations().get(WANTED).is_some_and(|name| name == driver);
        return if is_wanted { ClaimStep::Provision } else { ClaimStep::Nothing };
    }
    // A claim that has taken over a retained PersistentVolume names no driver, so only that shows whose it is.
    let held = claim.status.as_ref().and_then(|status| bytes(status.capacity.as_ref()?.get(STORAGE)?));
    match held.zip(requested_bytes(claim).ok()) {
        Some((held, requested)) if held < requested => ClaimStep::Expand,
        _ => ClaimStep::Nothing,
    }
}

pub fn volume_step(volume: &PersistentVolume, driver: &str) -> VolumeStep {
    let Some((handle, spec)) = handle(volume, driver).zip(volume.spec.as_ref()) else {
        return VolumeStep::Nothing;
    };
    let phase = volume.status.as_ref().and_then(|status| status.phase.as_deref()).unwrap_or_default();
    let is_released = phase == "Released" && spec.claim_ref.as_ref().is_some_and(|claim| claim.uid.is_some());
    let removes = is_released && spec.persistent_volume_reclaim_policy.as_deref() == Some("Delete");
    let is_held = volume.finalizers().iter().any(|finalizer| finalizer == FINALIZER);
    match volume.metadata.deletion_timestamp {
        None if removes => VolumeStep::DeleteObject,
        Some(_) if is_held && phase != "Bound" => {
            VolumeStep::Finish { removes: removes.then(|| handle.to_owned()) }
        }
        _ => VolumeStep::Nothing,
    }
}

/// The directory of a PersistentVolume that this driver has provisioned. A static one has none.
pub fn handle<'a>(volume: &'a PersistentVolume, driver: &str) -> Option<&'a str> {
    let source = volume.spec.as_ref()?.csi.as_ref()?;
    let is_own = source.driver == driver && volume.annotations().get(PROVISIONED_BY)? == driver;
    is_own.then_some(source.volume_handle.as_str())
}

/// Any user can write the name of any PersistentVolume into a claim, so only the reference back counts.
pub fn belongs_to(volume: &PersistentVolume, claim: &PersistentVolumeClaim) -> bool {
    let owner = volume.spec.as_ref().and_then(|spec| spec.claim_ref.as_ref()?.uid.as_ref());
    owner.is_some() && owner == claim.metadata.uid.as_ref()
}

/// Also the name of the directory.
pub fn volume_name(claim: &PersistentVolumeClaim) -> String {
    format!("pvc-{}", claim.uid().unwrap_or_default())
}

/// The claim of the same namespace that this one clones. The API server copies `dataSource` to `dataSourceRef`.
pub fn source_claim(claim: &PersistentVolumeClaim) -> Result<Option<&str>, Status> {
    let Some(source) = claim.spec.as_ref().and_then(|spec| spec.data_source_ref.as_ref()) else {
        return Ok(None);
    };
    let is_claim =
        source.kind == "PersistentVolumeClaim" && source.api_group.as_deref().is_none_or(str::is_empty);
    if !is_claim || source.namespace.is_some() {
        return Err(Status::invalid_argument(
            "dataSource: name a PersistentVolumeClaim of the same namespace",
        ));
    }
    Ok(Some(&source.name))
}

/// `source` is the directory to clone.
pub fn create_request(
    claim: &PersistentVolumeClaim,
    class: &StorageClass,
    source: Option<String>,
) -> Result<CreateVolumeRequest, Status> {
    let spec = claim.spec.clone().unwrap_or_default();
    if spec.selector.is_some() {
        return Err(Status::invalid_argument(
            "selector: only a static PersistentVolume can match it; remove it",
        ));
    }
    let mount =
        MountVolume { fs_type: String::new(), mount_flags: class.mount_options.clone().unwrap_or_default() };
    let capability = VolumeCapability {
        access_type: (spec.volume_mode.as_deref() != Some("Block")).then_some(AccessType::Mount(mount)),
        access_mode: Some(AccessMode { mode: MULTI_NODE_MULTI_WRITER }),
    };
    let content = |volume_id| VolumeContentSource { r#type: Some(Type::Volume(VolumeName { volume_id })) };
    Ok(CreateVolumeRequest {
        name: volume_name(claim),
        capacity_range: Some(CapacityRange { required_bytes: requested_bytes(claim)?, limit_bytes: 0 }),
        volume_capabilities: vec![capability],
        parameters: class.parameters.clone().unwrap_or_default(),
        volume_content_source: source.map(content),
    })
}

pub fn new_volume(claim: &PersistentVolumeClaim, class: &StorageClass, bytes: i64) -> PersistentVolume {
    let driver = class.provisioner.clone();
    let metadata = ObjectMeta {
        name: Some(volume_name(claim)),
        annotations: Some([(PROVISIONED_BY.to_owned(), driver.clone())].into()),
        finalizers: Some(vec![FINALIZER.to_owned()]),
        ..ObjectMeta::default()
    };
    let spec = PersistentVolumeSpec {
        access_modes: claim.spec.as_ref().and_then(|spec| spec.access_modes.clone()),
        capacity: Some(capacity(claim, bytes)),
        claim_ref: Some(claim.object_ref(&())),
        csi: Some(CSIPersistentVolumeSource {
            driver,
            volume_handle: volume_name(claim),
            ..Default::default()
        }),
        mount_options: class.mount_options.clone(),
        persistent_volume_reclaim_policy: class.reclaim_policy.clone(),
        storage_class_name: class.metadata.name.clone(),
        ..PersistentVolumeSpec::default()
    };
    PersistentVolume { metadata, spec: Some(spec), status: None }
}

/// In the claim's own unit, if that has asked for this size.
pub fn capacity(claim: &PersistentVolumeClaim, size: i64) -> BTreeMap<String, Quantity> {
    let asked = requested(claim).filter(|quantity| bytes(quantity) == Some(size));
    [(STORAGE.to_owned(), asked.cloned().unwrap_or_else(|| Quantity(size.to_string())))].into()
}

fn requested(claim: &PersistentVolumeClaim) -> Option<&Quantity> {
    claim.spec.as_ref()?.resources.as_ref()?.requests.as_ref()?.get(STORAGE)
}

pub fn requested_bytes(claim: &PersistentVolumeClaim) -> Result<i64, Status> {
    let size = requested(claim).and_then(bytes);
    size.ok_or_else(|| Status::out_of_range("resources.requests.storage: request less than 8Ei"))
}

/// Rounds up. The API server stores a quantity without a decimal point: `1.2Gi` as `1288490188800m`.
pub fn bytes(Quantity(text): &Quantity) -> Option<i64> {
    let (digits, suffix) =
        text.split_at(text.find(|letter: char| !letter.is_ascii_digit()).unwrap_or(text.len()));
    let number: u128 = digits.parse().ok()?;
    let power = |units: &[&str]| units.iter().position(|unit| *unit == suffix);
    if let Some(power) = power(&["", "Ki", "Mi", "Gi", "Ti", "Pi", "Ei"]) {
        return number.checked_mul(1 << (10 * power))?.try_into().ok();
    }
    let exponent = match power(&["n", "u", "m", "", "k", "M", "G", "T", "P", "E"]) {
        Some(power) => 3 * power as i32 - 9,
        None => suffix.strip_prefix(['e', 'E'])?.parse().ok()?,
    };
    let scale = 10_u128.checked_pow(exponent.unsigned_abs())?;
    let size = if exponent < 0 { number.div_ceil(scale) } else { number.checked_mul(scale)? };
    size.try_into().ok()
}
