//! The decisions of the driver and the provisioner. `daemons/tests/kubernetes/run` tests their effects.

use k8s_openapi::api::core::v1::{PersistentVolume, PersistentVolumeClaim};
use k8s_openapi::api::storage::v1::StorageClass;
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use k8s_openapi::serde::de::DeserializeOwned;
use mooseng_csi::node::mount_table::MountTable;
use mooseng_csi::provisioner::plan::{self, ClaimStep, VolumeStep};
use mooseng_csi::rules::{self, NewClaim, Sizes};
use serde_json::{Value, json};
use std::path::Path;

const DRIVER: &str = "mooseng";
const TIME: &str = "2027-01-01T00:00:00Z";

/// Applies a merge patch.
fn patched<T: DeserializeOwned>(mut base: Value, patch: &Value) -> T {
    k8s_openapi::DeepMerge::merge_from(&mut base, patch.clone());
    serde_json::from_value(base).expect("a valid object")
}

fn claim(patch: &Value) -> PersistentVolumeClaim {
    let annotations = json!({"volume.kubernetes.io/storage-provisioner": DRIVER});
    let metadata = json!({"name": "data", "namespace": "web", "uid": "7", "annotations": annotations});
    patched(json!({"metadata": metadata, "spec": {"resources": {"requests": {"storage": "2Gi"}}}}), patch)
}

fn class(patch: &Value) -> StorageClass {
    patched(json!({"metadata": {"name": "fast"}, "provisioner": DRIVER, "reclaimPolicy": "Delete"}), patch)
}

fn volume(patch: &Value) -> PersistentVolume {
    let new = plan::new_volume(&claim(&json!({})), &class(&json!({})), 2 << 30);
    patched(serde_json::to_value(new).expect("a valid object"), patch)
}

#[test]
fn a_claim_is_provisioned_once_and_only_grows() {
    let bound = |size| json!({"spec": {"volumeName": "pvc-7"}, "status": {"capacity": {"storage": size}}});
    for (patch, step) in [
        (json!({}), ClaimStep::Provision),
        (json!({"metadata": {"deletionTimestamp": TIME}}), ClaimStep::Nothing),
        (json!({"spec": {"volumeName": "pvc-7"}}), ClaimStep::Nothing),
        (bound("2048Mi"), ClaimStep::Nothing),
        (bound("3Gi"), ClaimStep::Nothing),
        (bound("2G"), ClaimStep::Expand),
    ] {
        assert_eq!(plan::claim_step(&claim(&patch), DRIVER), step, "{patch}");
        assert_ne!(plan::claim_step(&claim(&patch), "other"), ClaimStep::Provision);
    }
}

#[test]
fn files_are_removed_only_for_a_released_volume_that_asks_for_it() {
    let step = |phase: &str, deleted: Option<&str>, patch: Value| {
        let mut base = serde_json::to_value(volume(&patch)).expect("a valid object");
        base["status"] = json!({"phase": phase});
        plan::volume_step(&patched(base, &json!({"metadata": {"deletionTimestamp": deleted}})), DRIVER)
    };
    let keeps = VolumeStep::Finish { removes: None };
    let retain = json!({"spec": {"persistentVolumeReclaimPolicy": "Retain"}});
    let offered_again = json!({"spec": {"claimRef": {"uid": null}}});
    let by_hand = json!({"metadata": {"annotations": null}});
    assert_eq!(step("Released", None, json!({})), VolumeStep::DeleteObject);
    assert_eq!(step("Released", Some(TIME), json!({})), VolumeStep::Finish { removes: Some("pvc-7".into()) });
    assert_eq!(step("Bound", None, json!({})), VolumeStep::Nothing);
    assert_eq!(step("Bound", Some(TIME), json!({})), VolumeStep::Nothing);
    assert_eq!(step("Available", Some(TIME), json!({})), keeps);
    assert_eq!(step("Released", Some(TIME), retain.clone()), keeps);
    for patch in [retain, offered_again, by_hand, json!({"spec": {"csi": {"driver": "other"}}})] {
        assert_eq!(step("Released", None, patch), VolumeStep::Nothing);
    }
}

#[test]
fn a_claim_cannot_name_the_volume_of_another() {
    let volume = volume(&json!({}));
    assert!(plan::belongs_to(&volume, &claim(&json!({}))));
    assert!(!plan::belongs_to(
        &volume,
        &claim(&json!({"metadata": {"uid": "8"}, "spec": {"volumeName": "pvc-7"}}))
    ));
    let source = |reference| claim(&json!({"spec": {"dataSourceRef": reference}}));
    let plain = source(json!({"kind": "PersistentVolumeClaim", "name": "a"}));
    assert_eq!(plan::source_claim(&plain).ok(), Some(Some("a")));
    for other in [
        json!({"kind": "PersistentVolumeClaim", "name": "a", "namespace": "bank"}),
        json!({"kind": "VolumeSnapshot", "name": "a", "apiGroup": "snapshot.storage.k8s.io"}),
    ] {
        assert!(plan::source_claim(&source(other)).is_err());
    }
}

#[test]
fn a_refusal_names_the_field() {
    let refusal = |of_claim: Value, of_class: Value| {
        let request = plan::create_request(&claim(&of_claim), &class(&of_class), None);
        let checked = request.and_then(|request| NewClaim::of(&request).map(drop));
        checked.err().map(|status| status.message().to_owned()).unwrap_or_default()
    };
    let valid = json!({"parameters": {"class": "copies=3", "inodes": "9"}, "mountOptions": ["ro"]});
    assert_eq!(refusal(json!({}), valid), "");
    for (of_claim, of_class, field) in [
        (json!({"spec": {"volumeMode": "Block"}}), json!({}), "volumeMode"),
        (json!({"spec": {"selector": {"matchLabels": {"a": "b"}}}}), json!({}), "selector: "),
        (json!({"spec": {"resources": {"requests": {"storage": "8Ei"}}}}), json!({}), "requests.storage: "),
        (json!({}), json!({"parameters": {"clas": "copies=3"}}), "parameters: clas: "),
        (json!({}), json!({"parameters": {"class": "copies=x"}}), "parameters: class: "),
        (json!({}), json!({"parameters": {"inodes": "-1"}}), "parameters: inodes: "),
        (json!({}), json!({"mountOptions": ["noexec"]}), "\"noexec\""),
    ] {
        assert!(refusal(of_claim, of_class).contains(field), "{field}");
    }
}

#[test]
fn no_name_leaves_the_export() {
    for name in ["", ".", "..", "../a", "a/b", "/", ".new-a", "a\0", &"a".repeat(129)] {
        assert!(rules::claim_name("name", name).is_err(), "{name}");
    }
    for path in ["", "..", "/../a", "a/../../b", "a\0"] {
        assert!(rules::claim_path(path).is_err(), "{path}");
    }
    assert_eq!(
        ["/", "//a/b", "..a"].map(|path| rules::claim_path(path).ok()),
        [Some("."), Some("a/b"), Some("..a")]
    );
}

#[test]
fn sizes_are_exact() {
    let bytes = |text: &str| plan::bytes(&Quantity(text.to_owned()));
    for (text, size) in [("5", 5), ("3Ki", 3_072), ("7Ei", 7 << 60), ("2E", 2_000_000_000_000_000_000)] {
        assert_eq!(bytes(text), Some(size), "{text}");
    }
    for (text, size) in
        [("15M", 15_000_000), ("12e3", 12_000), ("1288490188800m", 1_288_490_189), ("1e-3", 1)]
    {
        assert_eq!(bytes(text), Some(size), "{text}");
    }
    for text in ["", "Gi", "-1", "1Q", "8Ei", "1e99", "1e-2147483648", "1é", &"9".repeat(60)] {
        assert_eq!(bytes(text), None, "{text}");
    }
    let choose = |least, most, source| Sizes { least, most }.choose(source).ok();
    assert_eq!([choose(5, 9, None), choose(0, 9, None), choose(0, 9, Some(7))], [Some(5), Some(9), Some(7)]);
    assert_eq!([choose(5, 9, Some(6)), choose(0, 9, Some(10))], [None, None]);
}

#[test]
fn the_mount_table_shows_the_top_layer() {
    let table = MountTable(
        "30 1 0:51 /a /pods/my\\040claim rw shared:7 master:2 - fuse.mooseng mooseng rw\n\
         31 30 0:52 /a /pods/my\\040claim rw - fuseblk.mooseng /dev/loop0 rw\n\
         32 1 8:1 /pods /other rw - ext4 /dev/sda1 rw\n"
            .to_owned(),
    );
    assert_eq!(table.layers(Path::new("/pods/my claim")).len(), 2);
    let served = ["/pods/my claim", "/other", "/pods"].map(|path| table.served(Path::new(path)));
    assert_eq!(served, [Some("0:52"), None, None]);
}
