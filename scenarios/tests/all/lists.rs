//! Checks the lists of planted bugs, controls and probes against the source.

use mooseng_scenarios::source::{PLANTED, PROBES, other_probes, swarm_probes};
use mooseng_sim::bugs::{
    BUGS, BUGS_ELSEWHERE, BUGS_MISSED, BUGS_OF_PLANS, CONTROLS, bugs_of_scenarios, groups,
};
use std::collections::BTreeSet;
use std::path::Path;

#[test]
fn every_planted_bug_is_listed() {
    let shown = BUGS.iter().map(|bug| bug.name);
    let elsewhere = BUGS_ELSEWHERE.iter().chain(groups::BUGS_ELSEWHERE).map(|(bug, _)| *bug);
    let others =
        bugs_of_scenarios().chain(BUGS_OF_PLANS).chain(BUGS_MISSED).chain(CONTROLS).map(|(_, bug)| bug.name);
    let listed: BTreeSet<&str> = shown.chain(elsewhere).chain(others).collect();
    assert_eq!(PLANTED, Vec::from_iter(listed));
    assert!(BUGS.len() >= 15 && CONTROLS.len() >= 3);
}

/// The test file listed for a bug must name it or iterate over `BUGS_ELSEWHERE`.
#[test]
fn bugs_left_to_other_tests_appear_in_those_tests() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("scenarios/ is in the workspace");
    for (bug, file) in BUGS_ELSEWHERE.iter().chain(groups::BUGS_ELSEWHERE) {
        let text = std::fs::read_to_string(root.join(file)).expect("the test file exists");
        let seen = text.contains(&format!("\"{bug}\"")) || text.contains("BUGS_ELSEWHERE");
        assert!(seen, "{file} does not mention {bug}");
    }
}

#[test]
fn every_listed_probe_exists_and_is_listed_once() {
    let listed = other_probes();
    assert_eq!(listed.iter().find(|probe| !PROBES.contains(probe)), None);
    assert_eq!(swarm_probes().len() + listed.len(), PROBES.len(), "a probe is listed twice");
    assert!(swarm_probes().len() >= 100);
}
