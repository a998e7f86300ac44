//! Keeps a plan's call deadline above the time that its slowest change may need on a healthy cluster.
//!
//! G9 promises progress, but no latency, and a soft mount must fail at its deadline. The oracle `progress` reports
//! such a failure, so the deadline must cover the commits that the protocol makes in sequence.

use crate::{Action, Plan, paths_of};
use mooseng_core::namespace::Op;
use mooseng_sim_machine::MachineConfig;

/// Two rounds of `Prepare`, the decision, and its resolution.
const COMMITS_PER_ATTEMPT: u64 = 4;
/// One attempt finds that an allowance is missing, and one uses it.
const ATTEMPTS: u64 = 2;
/// See "Totals and quotas" in docs/manual/groups.md.
const COMMITS_PER_BORDER: u64 = 3;
/// One for the ceiling, and one for the allowance.
const CLAIMS: u64 = 2;

impl Plan {
    /// Raises the deadline to the cost of a rename across groups below a quota, with no allowance in place.
    pub(super) fn allow_for_claims(&mut self) {
        let changes = self.clients.iter().flatten().filter_map(|step| match &step.action {
            Action::Change(op) => Some(op),
            _ => None,
        });
        if !changes.clone().any(|op| matches!(op, Op::SetQuota { .. })) {
            return;
        }
        // Each name of a path may lead to another group.
        let borders = changes.flat_map(paths_of).map(|path| path.names.len() as u64).max().unwrap_or(0);
        let commits = ATTEMPTS * COMMITS_PER_ATTEMPT + CLAIMS * COMMITS_PER_BORDER * borders;
        let rename_ms = (commits * commit_ns_max(&self.machine)).div_ceil(1_000_000);
        self.knobs.deadline_ms = self.knobs.deadline_ms.max(rename_ms);
    }
}

/// A request travels to the leader, to a follower, and back. It waits for the running sync, then for its own.
fn commit_ns_max(machine: &MachineConfig) -> u64 {
    let hop_ns = machine.network.latency_base_ns.high + machine.network.latency_jitter_ns;
    let batch_ns = machine.disk.write_ns.high + machine.disk.sync_ns.high;
    3 * hop_ns + 2 * batch_ns
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Step, StepPath};
    use mooseng_core::namespace::QuotaLimits;
    use std::time::Duration;

    fn deadline_ms(sync_ms: u64, has_quota: bool) -> u64 {
        let mut plan = Plan::quiet("claims", 0);
        plan.knobs.deadline_ms = 500;
        plan.machine.disk.sync_ns.high = sync_ms * 1_000_000;
        plan.clients = vec![vec!["rename /free/inner /limited/moved".parse().unwrap()]];
        if has_quota {
            let op = Op::SetQuota { directory: StepPath::root(), limits: QuotaLimits::default() };
            plan.clients[0].push(Step::after(Duration::ZERO, Action::Change(op)));
        }
        plan.allow_for_claims();
        plan.knobs.deadline_ms
    }

    /// With syncs of up to 25 ms, this rename once took 552 ms without a fault.
    #[test]
    fn only_a_quota_on_a_slow_machine_raises_the_deadline() {
        assert_eq!(deadline_ms(25, true), 708, "14 commits of 50.564 ms");
        assert_eq!(deadline_ms(25, false), 500);
        assert_eq!(deadline_ms(4, true), 500);
    }
}
