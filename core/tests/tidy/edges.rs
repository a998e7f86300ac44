//! Checks dependencies between crates. Update ARCHITECTURE.md before changing the table.

use cargo_metadata::{DependencyKind, Metadata, MetadataCommand};
use std::collections::{BTreeMap, BTreeSet};

/// The packages that both the simulator and the daemons run.
pub(crate) const LIBRARIES: &[&str] =
    &["mooseng-core", "mooseng-net", "mooseng-storage", "mooseng-meta", "mooseng-chunk", "mooseng-client"];

/// Each package and the workspace packages it may depend on.
const EDGES: &[(&str, &[&str])] = &[
    ("mooseng-features", &[]),
    ("mooseng-core", &["mooseng-features"]),
    ("mooseng-net", &["mooseng-core"]),
    ("mooseng-storage", &["mooseng-core"]),
    ("mooseng-meta", &["mooseng-core", "mooseng-net", "mooseng-storage"]),
    ("mooseng-chunk", &["mooseng-core", "mooseng-net", "mooseng-storage"]),
    ("mooseng-client", &["mooseng-core", "mooseng-net"]),
    ("mooseng-sim", LIBRARIES),
    ("mooseng-scenarios", &["mooseng-sim", "mooseng-core"]),
    ("mooseng", LIBRARIES),
];

/// Crates that access the operating system. Only the daemons and benches may depend on them; other crates use
/// `core::env`.
const SYSTEM_CRATES: &[&str] = &[
    "async-std",
    "fuser",
    "getrandom",
    "libc",
    "memmap2",
    "mio",
    "nix",
    "rand",
    "rustix",
    "signal-hook",
    "smol",
    "socket2",
    "tempfile",
    "tokio",
    "tonic",
];

pub(crate) fn metadata() -> Metadata {
    MetadataCommand::new()
        .manifest_path(crate::root().join("Cargo.toml"))
        // Dependencies of other platforms may not have been fetched.
        .other_options([
            "--filter-platform".to_owned(),
            format!("{}-unknown-linux-gnu", std::env::consts::ARCH),
        ])
        .exec()
        .expect("cargo metadata succeeds")
}

#[test]
fn crates_import_in_one_direction() {
    let allowed: BTreeMap<&str, BTreeSet<&str>> =
        EDGES.iter().map(|(package, others)| (*package, others.iter().copied().collect())).collect();
    let metadata = metadata();
    let ours: BTreeSet<String> =
        metadata.workspace_packages().iter().map(|package| package.name.to_string()).collect();
    let mut violations = Vec::new();
    for package in metadata.workspace_packages() {
        let name = package.name.to_string();
        let Some(allowed) = allowed.get(name.as_str()) else {
            if name != "mooseng-benches" {
                violations.push(format!("{name} is missing from EDGES: add it to ARCHITECTURE.md and here"));
            }
            continue;
        };
        for dependency in &package.dependencies {
            let ordinary = dependency.kind != DependencyKind::Development;
            if ordinary && ours.contains(&dependency.name) && !allowed.contains(dependency.name.as_str()) {
                violations
                    .push(format!("{name} imports {}, but may only import {allowed:?}", dependency.name));
            }
        }
    }
    assert!(violations.is_empty(), "{}", violations.join("\n"));
}

#[test]
fn a_raft_group_knows_nothing_of_files() {
    let group = crate::root().join("meta/src/group");
    let names = ["crate::", "super::super::super", "::namespace", "::extent", "InodeId", "SliceId"];
    crate::source::check("Move this code to `meta/src/files`, behind `StateMachine`.", |path, text| {
        let text = path.starts_with(&group).then(|| text.replace("crate::group", ""))?;
        names.iter().find(|name| text.contains(**name)).map(|name| format!("uses `{name}`"))
    });
}

#[test]
fn the_model_calls_no_rule_of_the_product() {
    let model = crate::root().join("sim/src/model");
    let crates = ["mooseng_meta", "mooseng_client", "mooseng_chunk", "mooseng_storage"];
    let classes = [".parts()", ".parts_to_commit(", ".losses_at_commit(", ".for_length(", ".is_met_by("];
    let others = ["Permissions", "without_set_id", "set_range", "held_in", ".replaces(", ".grows()"];
    crate::source::check("Write the rule again in the model, so that the two can disagree.", |path, text| {
        let is_test = path.ends_with("tests.rs") || path.ends_with("agreement.rs");
        let text = text
            .split("#[cfg(test)]\nmod tests {")
            .next()
            .filter(|_| path.starts_with(&model) && !is_test)?;
        let mut rules = crates.iter().chain(&classes).chain(&others);
        rules.find(|rule| text.contains(**rule)).map(|rule| format!("uses `{rule}`"))
    });
}

#[test]
fn only_daemons_and_benches_use_system_crates() {
    let mut violations = Vec::new();
    for package in metadata().workspace_packages() {
        if matches!(package.name.as_str(), "mooseng" | "mooseng-benches" | "mooseng-features") {
            continue;
        }
        for dependency in &package.dependencies {
            if dependency.kind == DependencyKind::Normal && SYSTEM_CRATES.contains(&dependency.name.as_str())
            {
                violations
                    .push(format!("{} depends on {}: use core::env instead", package.name, dependency.name));
            }
        }
    }
    assert!(violations.is_empty(), "{}", violations.join("\n"));
}

/// Crates must use `name.workspace = true`, so that each version is declared once.
#[test]
fn versions_are_declared_in_the_workspace() {
    let mut violations = Vec::new();
    for package in metadata().workspace_packages() {
        let text = std::fs::read_to_string(&package.manifest_path).expect("the manifest is readable");
        let mut in_dependencies = false;
        for line in text.lines() {
            if line.starts_with('[') {
                in_dependencies = line.contains("dependencies");
            } else if in_dependencies && line.contains('=') && !line.contains("workspace = true") {
                violations.push(format!("{}: {line}", package.manifest_path));
            }
        }
    }
    assert!(violations.is_empty(), "dependencies with a version of their own:\n{}", violations.join("\n"));
}
