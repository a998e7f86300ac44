//! Thousands of drawn plans. As a unit test, this would run unoptimised in CI.

use mooseng_sim_plan::{FaultBudget, Plan, Weights};

#[test]
fn drawn_plans_are_valid_and_round_trip_through_text() {
    let mut kinds = std::collections::BTreeSet::new();
    let drawn = [Weights::swarm(), Weights::beyond(), Weights::failover(), Weights::flaps()];
    let round_trip = |plan: &Plan| assert_eq!(Plan::from_text(&plan.to_text()).as_ref(), Ok(plan));
    // It has the steps of `swarm`, but over 10,000 of them.
    round_trip(&Plan::draw(0, &Weights::stalls()));
    for seed in 0..200 {
        for plan in drawn.iter().map(|weights| Plan::draw(seed, weights)) {
            round_trip(&plan);
            kinds.extend(plan.faults.iter().map(|planned| planned.fault.kind()));
        }
        round_trip(&Plan::draw(seed, &Weights::cluster()));
        round_trip(&Plan::draw(seed, &Weights::mounts()));
        round_trip(&Plan::draw(seed, &Weights::swarm().with_dead_minority()));
        round_trip(&Plan::swarm(seed).with_faults_at_probes());
        round_trip(&Plan::recovery(seed));
        round_trip(&Plan::idle(seed));
        round_trip(&Plan::repairs(seed));
        round_trip(&Plan::stripes(seed, FaultBudget::Within));
        round_trip(&Plan::stripes(seed, FaultBudget::Beyond));
    }
    for kind in ["crash", "partition", "empty", "sync-lies", "rollback", "wall-step", "bit-rot", "disk-full"]
    {
        assert!(kinds.contains(kind), "{kind} is never drawn");
    }
}
