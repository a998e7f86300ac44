//! Regression plans, each with a comment on how it once failed. Unlike seeds, plans stay the same when the
//! code changes.

use mooseng_core::random::{self, Rng};
use mooseng_scenarios::sweep::run_caught;
use mooseng_sim::bugs::BUGS_OF_PLANS;
use mooseng_sim::plan::Plan;
use mooseng_sim::run::RunOptions;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Loads all corpus plans with their paths.
fn load_corpus() -> Vec<(PathBuf, Plan)> {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("corpus");
    let mut paths: Vec<_> = std::fs::read_dir(&folder)
        .expect("scenarios/corpus exists")
        .map(|entry| entry.expect("a readable folder").path())
        .filter(|path| path.extension().is_some_and(|extension| extension == "toml"))
        .collect();
    paths.sort();
    assert!(!paths.is_empty(), "no plans in {}", folder.display());
    let read = |path: PathBuf| {
        let text = std::fs::read_to_string(&path).expect("the plan is readable");
        let plan = Plan::from_text(&text).unwrap_or_else(|error| panic!("{}: {error}", path.display()));
        (path, plan)
    };
    paths.into_iter().map(read).collect()
}

#[test]
fn all_corpus_plans_pass() {
    for (path, plan) in load_corpus() {
        let report = run_caught(&plan, &RunOptions::default());
        if let Some(failure) = report.failure {
            panic!("cargo sim replay --plan {}   # {failure}", path.display());
        }
    }
}

/// Covers planted bugs that random seeds rarely catch. Code changes shift the critical timing slightly, so
/// variants of each plan are tried too.
#[test]
fn corpus_plans_catch_their_planted_bugs() {
    let plans = load_corpus();
    for (name, bug) in BUGS_OF_PLANS {
        let plan = plans.iter().find(|(path, _)| path.ends_with(name));
        let (_, plan) = plan.unwrap_or_else(|| panic!("{name} is not in the corpus"));
        let caught = (0..TRIES_MAX).any(|number| {
            let failure =
                run_caught(&variant(plan, number).with_bug(bug.name), &RunOptions::default()).failure;
            failure.is_some_and(|failure| bug.oracles.contains(&failure.oracle))
        });
        assert!(caught, "{TRIES_MAX} variants of {name} did not catch {}", bug.name);
    }
}

const TRIES_MAX: u64 = 300;
/// Max time by which a fault is shifted.
const SHIFT_MAX: Duration = Duration::from_millis(16);

/// Variant 0 is the plan itself. The others have a different seed and shifted faults.
fn variant(plan: &Plan, number: u64) -> Plan {
    let mut plan = plan.clone();
    if number > 0 {
        let mut rng = random::stream(number, "a plan like it", 0, 0);
        plan.seed = rng.word();
        for fault in plan.faults.iter_mut().filter(|fault| fault.when.after.is_none()) {
            let shift = Duration::from_millis(rng.below(2 * SHIFT_MAX.as_millis() as u64 + 1));
            fault.when.wait = (fault.when.wait + shift).saturating_sub(SHIFT_MAX);
        }
    }
    plan
}
