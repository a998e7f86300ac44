//! Regression plans, each with a comment on how it once failed.

use mooseng_scenarios::corpus;
use mooseng_scenarios::sweep::run_caught;
use mooseng_sim_cluster::run::RunOptions;

#[test]
fn all_corpus_plans_pass() {
    let names = corpus::names();
    assert!(!names.is_empty());
    for name in names {
        if let Some(failure) = run_caught(&corpus::load(&name), &RunOptions::default()).failure {
            panic!("cargo sim replay --plan scenarios/corpus/{name}.toml   # {failure}");
        }
    }
}
