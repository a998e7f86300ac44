//! Checks dependencies between crates. Update ARCHITECTURE.md before changing the table.

use cargo_metadata::camino::Utf8Path;
use cargo_metadata::{DependencyKind, Metadata, MetadataCommand, Package};

/// The packages that both the simulator and the daemons run.
pub(crate) const LIBRARIES: &[&str] = &[
    "mooseng-core",
    "mooseng-net",
    "mooseng-storage",
    "mooseng-chunk",
    "mooseng-client",
    "mooseng-volume",
    "mooseng-meta-merge",
    "mooseng-meta-regions",
    "mooseng-gateway",
    "mooseng-objects",
    "mooseng-meta-raft",
    "mooseng-meta-store",
    "mooseng-meta-state",
    "mooseng-meta-service",
    "mooseng-meta-maintenance",
    "mooseng-meta-server",
    "mooseng-meta-logger",
];

/// The folder of each crate, and the crates directly below it. It may import these, and all that they may import.
const EDGES: &[(&str, &[&str])] = &[
    ("core/features", &[]),
    ("core", &["core/features"]),
    ("net", &["core"]),
    ("storage", &["core"]),
    ("chunk", &["net", "storage"]),
    ("client/fs", &["net", "core/volume"]),
    ("core/volume", &["core"]),
    ("meta/merge", &["core/volume"]),
    ("meta/regions", &["core/volume"]),
    ("client/gateway", &["client/fs"]),
    ("client/objects", &["client/fs"]),
    ("meta/raft", &["net", "storage"]),
    ("meta/store", &["core"]),
    ("meta/state", &["meta/store", "meta/raft", "meta/merge", "meta/regions"]),
    ("meta/service", &["meta/state"]),
    ("meta/maintenance", &["meta/state"]),
    ("meta/server", &["meta/service", "meta/maintenance"]),
    ("meta/logger", &["meta/server"]),
    ("sim/machine", &["net"]),
    ("sim/model", &["core"]),
    ("sim/regions", &["meta/merge", "meta/regions"]),
    ("sim/plan", &["sim/machine", "sim/model", "chunk"]),
    ("sim/oracle", &["sim/plan", "client/fs", "meta/maintenance"]),
    ("sim/cluster", &["sim/oracle", "sim/regions", "meta/logger", "client/gateway", "client/objects"]),
    ("sim/components", &["sim/cluster"]),
    ("scenarios", &["sim/components"]),
    ("daemons/machine", &["net", "storage"]),
    ("daemons/fs", &["daemons/machine", "client/fs"]),
    ("daemons/fuse", &["daemons/fs"]),
    ("daemons/admin", &["daemons/fs", "meta/state", "client/gateway"]),
    ("daemons/api", &["daemons/machine"]),
    ("benches/suite", &["daemons/machine"]),
    ("daemons/console", &["daemons/admin", "daemons/api", "daemons/fs", "benches/suite"]),
    ("daemons/csi", &["daemons/api", "daemons/fs"]),
    ("daemons/sign-in", &["daemons/fs", "daemons/api"]),
    ("daemons/mooseng", &["daemons/fuse", "daemons/console", "chunk", "meta/logger", "client/gateway"]),
    ("daemons/s3", &["daemons/api", "daemons/fs", "client/objects"]),
    ("benches", &["daemons/machine", "meta/state", "client/fs"]),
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

/// A crate's folder, relative to the workspace.
fn folder(path: &Utf8Path) -> &str {
    path.strip_prefix(crate::root()).expect("the crate is in the workspace").as_str()
}

fn folder_of(package: &Package) -> &str {
    folder(package.manifest_path.parent().expect("a manifest is in a folder"))
}

fn may_import(upper: &str, lower: &str) -> bool {
    let edges = EDGES.iter().find(|(folder, _)| *folder == upper);
    let (_, below) = edges.unwrap_or_else(|| panic!("add {upper} to EDGES and to ARCHITECTURE.md"));
    below.iter().any(|next| *next == lower || may_import(next, lower))
}

#[test]
fn crates_import_in_one_direction() {
    for package in metadata().workspace_packages() {
        let upper = folder_of(package);
        let ordinary = package.dependencies.iter().filter(|one| one.kind != DependencyKind::Development);
        for lower in ordinary.filter_map(|one| one.path.as_deref()).map(folder) {
            assert!(may_import(upper, lower), "{upper} may not import {lower}");
        }
    }
}

#[test]
fn a_raft_group_knows_nothing_of_files() {
    let group = crate::root().join("meta/raft/src");
    let names = ["::namespace", "::extent", "InodeId", "SliceId"];
    crate::source::check("Move this code to `meta/service`, behind `StateMachine`.", |path, text| {
        let text = path.starts_with(&group).then_some(text)?;
        names.iter().find(|name| text.contains(**name)).map(|name| format!("uses `{name}`"))
    });
}

#[test]
fn the_model_calls_no_rule_of_the_product() {
    let model = crate::root().join("sim/model/src");
    let classes = [".parts()", ".parts_to_commit(", ".losses_at_commit(", ".for_length(", ".is_met_by("];
    let others = ["Permissions", "without_set_id", "set_range", "held_in", ".replaces(", ".grows()"];
    let shapes = [".shape()", ".removes_names()", ".creates_inode()", ".written_file()"];
    crate::source::check("Write the rule again in the model, so that the two can disagree.", |path, text| {
        let is_test = path.ends_with("tests.rs");
        let text = text
            .split("#[cfg(test)]\nmod tests {")
            .next()
            .filter(|_| path.starts_with(&model) && !is_test)?;
        let mut rules = classes.iter().chain(&others).chain(&shapes);
        rules.find(|rule| text.contains(**rule)).map(|rule| format!("uses `{rule}`"))
    });
}

#[test]
fn only_daemons_and_benches_use_system_crates() {
    let mut violations = Vec::new();
    for package in metadata().workspace_packages() {
        if ["daemons/", "benches", "core/features"].iter().any(|start| folder_of(package).starts_with(start))
        {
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
