//! Checks that the logic is compiled only once, whichever packages a command selects.

use std::collections::BTreeSet;
use std::process::Command;

/// The features of each crate that the selected packages need, as one line for each.
fn features(selection: &[&str]) -> BTreeSet<String> {
    let output = Command::new(env!("CARGO"))
        .current_dir(crate::root())
        .args(["tree", "--offline", "--prefix=none", "--format={p} {f}"])
        .args(selection)
        .output()
        .expect("cargo starts");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8_lossy(&output.stdout).lines().map(|line| line.replace(" (*)", "")).collect()
}

#[test]
fn one_package_selects_the_features_of_the_workspace() {
    let of_workspace = features(&["--workspace"]);
    for package in crate::edges::LIBRARIES.iter().chain(&["mooseng-scenarios"]) {
        let of_package = features(&["--edges=no-dev", "--package", package]);
        let different: Vec<_> = of_package.difference(&of_workspace).collect();
        assert!(
            different.is_empty(),
            "{package} selects fewer features; add them to core/features: {different:#?}"
        );
    }
}

/// Each of these would lengthen the first build of the simulator, which needs none of them.
#[test]
fn the_simulator_builds_nothing_of_the_console_or_the_suite() {
    let families = "mooseng-console mooseng-suite axum criterion csv hdrhistogram hyper indicatif libsqlite3 \
        opentelemetry procfs prometheus ratatui sqlx tokio tower utoipa";
    let built_by = |package| {
        let mut crates = features(&["--package", package]);
        crates.retain(|line| families.split(' ').any(|family| line.starts_with(family)));
        crates
    };
    assert!(built_by("mooseng").iter().any(|line| line.starts_with("sqlx ")));
    assert_eq!(built_by("mooseng-scenarios"), BTreeSet::new());
}

#[test]
fn a_bare_test_needs_the_simulator_and_a_bare_build_does_not() {
    let has_simulator =
        |edges| features(&[edges]).iter().any(|line| line.starts_with("mooseng-sim-cluster "));
    assert!(has_simulator("--edges=normal,dev"));
    assert!(!has_simulator("--edges=no-dev"));
}
