//! Checks the table of planted bugs and the lists of probes against the source.

use mooseng_scenarios::bugs::{BUGS, Check};
use mooseng_scenarios::source::{PLANTED, PROBES, other_probes, swarm_probes};
use mooseng_scenarios::{corpus, scenarios};
use std::collections::BTreeSet;
use std::path::Path;

#[test]
fn every_planted_bug_is_listed() {
    let listed: BTreeSet<&str> = BUGS.iter().map(|bug| bug.name).collect();
    let planted: BTreeSet<&str> = PLANTED.iter().copied().collect();
    assert_eq!(&planted - &listed, BTreeSet::new(), "add these to scenarios/bugs.txt");
    assert_eq!(&listed - &planted, BTreeSet::new(), "remove these from scenarios/bugs.txt");
    assert!(BUGS.iter().filter(|bug| bug.check == Check::Control).count() >= 3);
}

#[test]
fn every_bug_has_its_scenario_plan_or_test() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("scenarios/ is in the workspace");
    let mut quoted = BTreeSet::new();
    collect_quoted(root, &mut quoted);
    let plans = corpus::names();
    let mut rows = BTreeSet::new();
    for bug in BUGS.iter() {
        let exists = match bug.check {
            Check::Canary | Check::Seeds | Check::Control => scenarios().contains(&bug.scenario),
            Check::Plan => plans.iter().any(|plan| plan == bug.scenario),
            Check::Test => quoted.contains(bug.name),
        };
        assert!(exists, "nothing runs {bug:?}");
        assert!(rows.insert((bug.name, bug.scenario)), "{bug:?} is listed twice");
    }
}

/// Collects the texts between quotes in all Rust files, except the names in `plant!` itself.
fn collect_quoted(path: &Path, quoted: &mut BTreeSet<String>) {
    if path.extension().is_some_and(|extension| extension == "rs") {
        let text = std::fs::read_to_string(path).expect("source is UTF-8");
        for pair in Vec::from_iter(text.split('"')).windows(2) {
            if !pair[0].trim_end().ends_with("plant!(") {
                quoted.insert(pair[1].to_owned());
            }
        }
    } else if !["target", ".git", "mooseng-data"].iter().any(|folder| path.ends_with(folder))
        && let Ok(entries) = std::fs::read_dir(path)
    {
        entries.for_each(|entry| collect_quoted(&entry.expect("a readable folder").path(), quoted));
    }
}

#[test]
fn every_listed_probe_exists_and_is_listed_once() {
    let listed = other_probes();
    assert_eq!(listed.iter().find(|probe| !PROBES.contains(probe)), None);
    assert_eq!(swarm_probes().len() + listed.len(), PROBES.len(), "a probe is listed twice");
    assert!(swarm_probes().len() >= 100);
}
