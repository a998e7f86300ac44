//! G9 with several groups: once nothing changes, `du` and `df` show what a walk of the whole tree finds.

use super::{Selected, Workload};
use crate::audit::BORDERS;
use crate::{CLIENTS_MAX, CONVERGE_STEP, ClusterRun, PROGRESS_MAX};
use mooseng_core::id::{IdKind, InodeId};
use mooseng_core::namespace::{Answer, Caller, Query};
use mooseng_meta_state::State;
use mooseng_meta_state::query::query;
use mooseng_meta_state::quota::check_sums;
use mooseng_sim_machine::lock;
use mooseng_sim_oracle::totals::charged_bytes;
use std::collections::{BTreeMap, BTreeSet};

struct Borders;

pub(super) fn select(run: &mut ClusterRun<'_>) -> Selected {
    (run.plan.topology.groups > 1 && !run.plan.workloads.is_scripted()).then(|| Box::new(Borders) as _)
}

impl Workload for Borders {
    fn finish(&mut self, run: &mut ClusterRun<'_>) {
        let check = |run: &ClusterRun<'_>| {
            let states = lock(&run.record.states);
            check_sums(&Vec::from_iter(states.values()))?;
            Namespace::of(Vec::from_iter(states.values())).check()
        };
        run.wait_until(CLIENTS_MAX, CONVERGE_STEP, ClusterRun::are_clients_idle);
        run.wait_until(PROGRESS_MAX, CONVERGE_STEP, |run| check(run).is_ok());
        run.record.audits.report(BORDERS, run.sim.now(), check(run));
    }
}

#[derive(Default)]
struct Namespace<'a> {
    /// Each inode's charged bytes and state.
    inodes: BTreeMap<InodeId, (u64, &'a State)>,
    /// The directory of each name of an inode, or the last directory of a removed one that counts.
    parents: BTreeMap<InodeId, Vec<InodeId>>,
    removed: BTreeSet<InodeId>,
}

impl<'a> Namespace<'a> {
    fn of(states: Vec<&'a State>) -> Self {
        let mut all = Self::default();
        for state in states {
            let attrs = state.namespace.attrs();
            all.inodes.extend(attrs.map(|attr| (attr.inode, (charged_bytes(state, &attr), state))));
            state
                .namespace
                .names()
                .for_each(|(parent, _, inode)| all.parents.entry(inode).or_default().push(parent));
            for (inode, directory) in state.last_directories() {
                all.parents.entry(inode).or_default().push(directory);
                all.removed.insert(inode);
            }
        }
        all
    }

    /// The directories above each name of an inode. A planted bug may have made a cycle.
    fn above(&self, inode: InodeId) -> impl Iterator<Item = InodeId> {
        let path = |first: &InodeId| {
            std::iter::successors(Some(*first), |at| self.parents.get(at)?.first().copied())
                .take(self.parents.len())
        };
        self.parents.get(&inode).into_iter().flatten().flat_map(path)
    }

    fn check(&self) -> Result<(), String> {
        let mut sums: BTreeMap<InodeId, [u64; 2]> = BTreeMap::new();
        // Quotas count orphans, too.
        let mut charged: BTreeMap<InodeId, u64> = BTreeMap::new();
        for (inode, (size, _)) in &self.inodes {
            self.above(*inode).for_each(|directory| *charged.entry(directory).or_default() += 1);
            // A directory counts its attributes in its own total.
            if inode.kind() == IdKind::Directory {
                let [bytes, _] = sums.entry(*inode).or_default();
                *bytes = bytes.saturating_add(*size);
            }
            for directory in self.above(*inode).filter(|_| !self.removed.contains(inode)) {
                let [bytes, inodes] = sums.entry(directory).or_default();
                (*bytes, *inodes) = (bytes.saturating_add(*size), *inodes + 1);
            }
        }
        let sum = |directory| sums.get(&directory).copied().unwrap_or_default();
        for (&inode, (_, state)) in &self.inodes {
            let totals = (inode.kind() == IdKind::Directory).then(|| state.totals(inode));
            if let Some(totals) = totals.filter(|totals| [totals.bytes, totals.inodes()] != sum(inode)) {
                return Err(format!("{inode:?} shows {totals:?}, but has {:?} bytes and inodes", sum(inode)));
            }
            // The leader would claim an allowance before it answers.
            if !state.claims_for_limits(inode).is_empty() {
                continue;
            }
            let used = |at| charged.get(&at).copied().unwrap_or_default();
            let free = |at| {
                Some(self.inodes.get(&at)?.1.quotas.get(at)?.limits.inodes.hard?.saturating_sub(used(at)))
            };
            // An orphan itself shows the space of the cluster.
            let places = self.above(inode).chain([inode]).filter(|_| !self.removed.contains(&inode));
            let expected = places.filter_map(free).min();
            match query(state, &Caller::ROOT, &Query::Space { inode }) {
                Ok(Answer::Space { inodes, .. }) if inodes.map(|one| one.free()) == expected => {}
                shown => return Err(format!("{inode:?} shows {shown:?}, but {expected:?} inodes are free")),
            }
        }
        Ok(())
    }
}
