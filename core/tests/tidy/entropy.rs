//! Checks that docs/development/determinism.md lists every dependency of the logic crates that can draw entropy, read a
//! clock or open a socket.

use crate::edges::{LIBRARIES, metadata};
use cargo_metadata::{DependencyKind, PackageId};
use std::collections::{BTreeMap, BTreeSet};

/// Crates that can bypass `Env`.
const NONDETERMINISTIC: &[&str] = &[
    "getrandom",
    "rand",
    "tempfile",
    "tokio",
    "mio",
    "socket2",
    "rustix",
    "libc",
    "fastrand",
    "uuid",
    "chrono",
    "time",
    "ahash",
    "instant",
    "quanta",
    "parking_lot",
    "once_cell",
    "crossbeam-channel",
    "rayon",
];

#[test]
fn nondeterministic_dependencies_are_documented() {
    let document = std::fs::read_to_string(crate::root().join("docs/development/determinism.md"))
        .expect("the page exists");
    let metadata = metadata();
    let resolve = metadata.resolve.as_ref().expect("a resolved graph");
    let nodes: BTreeMap<&PackageId, _> = resolve.nodes.iter().map(|node| (&node.id, node)).collect();
    let names: BTreeMap<&PackageId, String> = metadata
        .packages
        .iter()
        .map(|package| (&package.id, format!("{} {}", package.name, package.version)))
        .collect();
    let mut open: Vec<&PackageId> = metadata
        .workspace_packages()
        .iter()
        .filter(|package| {
            LIBRARIES.contains(&package.name.as_str()) || package.name.starts_with("mooseng-sim-")
        })
        .map(|package| &package.id)
        .collect();
    let mut seen = BTreeSet::new();
    while let Some(id) = open.pop() {
        if !seen.insert(id) {
            continue;
        }
        for dependency in &nodes[id].deps {
            let runs = dependency.dep_kinds.iter().any(|kind| kind.kind != DependencyKind::Development);
            if runs {
                open.push(&dependency.pkg);
            }
        }
    }
    let mut missing = Vec::new();
    for id in seen {
        let name_and_version = &names[id];
        let name = name_and_version.split(' ').next().unwrap_or_default();
        if NONDETERMINISTIC.contains(&name) && !document.contains(&format!("| `{name}` |")) {
            missing.push(name_and_version.clone());
        }
    }
    assert!(missing.is_empty(), "not in the table of docs/development/determinism.md: {missing:?}");
}
