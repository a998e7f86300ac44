//! Checks that the lists of planted bugs, controls and probes match the source exactly.

use mooseng_sim::bugs::{
    BUGS, BUGS_ELSEWHERE, BUGS_OF_PLANS, BUGS_OF_SCENARIOS, CLUSTER_PROBES, CONTROLS, MOUNT_PROBES, PROBES,
    PROBES_ELSEWHERE,
};
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

/// Collects the first argument of each macro call that starts with `mark` in the logic crates.
fn planted(mark: &str) -> BTreeSet<String> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("scenarios/ is in the workspace");
    let mut files = Vec::new();
    for folder in ["net", "storage", "meta", "chunk", "client"] {
        collect(&root.join(folder).join("src"), &mut files);
    }
    let mut names = BTreeSet::new();
    for file in files {
        let text = std::fs::read_to_string(&file).expect("source is UTF-8");
        for after in text.split(mark).skip(1) {
            let name = after.trim_start().strip_prefix('"').and_then(|rest| rest.split_once('"'));
            let (name, _) = name.unwrap_or_else(|| panic!("{}: {mark} without a name", file.display()));
            names.insert(name.to_owned());
        }
    }
    names
}

fn collect(folder: &Path, files: &mut Vec<PathBuf>) {
    let Ok(entries) = std::fs::read_dir(folder) else { return };
    for entry in entries {
        let path = entry.expect("a readable folder").path();
        if path.is_dir() {
            collect(&path, files);
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            files.push(path);
        }
    }
}

#[test]
fn every_planted_bug_is_listed() {
    let shown = BUGS.iter().chain(CONTROLS).map(|bug| bug.name);
    let elsewhere = BUGS_ELSEWHERE.iter().map(|(bug, _)| *bug);
    let others = BUGS_OF_SCENARIOS.iter().chain(BUGS_OF_PLANS).map(|(_, bug)| bug.name);
    let listed: BTreeSet<String> = shown.chain(elsewhere).chain(others).map(str::to_owned).collect();
    assert_eq!(planted("plant!("), listed);
    assert!(BUGS.len() >= 15 && CONTROLS.len() >= 3);
}

/// The test file listed for a bug must name it or iterate over `BUGS_ELSEWHERE`.
#[test]
fn bugs_left_to_other_tests_appear_in_those_tests() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("scenarios/ is in the workspace");
    for (bug, file) in BUGS_ELSEWHERE {
        let text = std::fs::read_to_string(root.join(file)).expect("the test file exists");
        let seen = text.contains(&format!("\"{bug}\"")) || text.contains("BUGS_ELSEWHERE");
        assert!(seen, "{file} does not mention {bug}");
    }
}

#[test]
fn every_probe_is_listed() {
    let elsewhere = PROBES_ELSEWHERE.iter().map(|(probe, _)| probe);
    let reached = PROBES.iter().chain(CLUSTER_PROBES).chain(MOUNT_PROBES);
    let listed: BTreeSet<String> = reached.chain(elsewhere).map(|probe| (*probe).to_owned()).collect();
    let all = PROBES.len() + CLUSTER_PROBES.len() + MOUNT_PROBES.len() + PROBES_ELSEWHERE.len();
    assert_eq!(listed.len(), all, "a probe is listed twice");
    assert_eq!(planted("probe!("), listed);
}
