//! Totals and quotas. The model walks the tree for every total, and tries each operation on a copy of itself.
//!
//! It does not know the leader's clock, so any grace period may have ended. The oracle `totals` checks that.

use crate::{Expected, Model, NodeKey, wrong};
use mooseng_core::id::InodeId;
use mooseng_core::namespace::{Caller, Limit, LimitUse, Op, Quota, QuotaLimits, Refusal, Totals};

/// What the quotas say about an operation that is otherwise valid.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Verdict {
    Allowed,
    AllowedDuringGrace,
    Refused,
}

fn clamped(value: u128) -> u64 {
    value.min(u64::MAX.into()) as u64
}

fn exceeds(used: u128, limit: Option<u64>) -> bool {
    limit.is_some_and(|limit| used > limit.into())
}

impl Model {
    /// The inode of each name below a directory.
    fn below(&self, directory: NodeKey) -> Vec<NodeKey> {
        let children = self.nodes[&directory].entries.values().map(|entry| entry.child);
        children.flat_map(|child| [vec![child], self.below(child)].concat()).collect()
    }

    /// A directory's limits on bytes and on inodes, each with its use.
    fn uses(&self, directory: NodeKey) -> [(Limit, u128); 2] {
        let (below, limits) = (self.below(directory), self.nodes[&directory].limits);
        let bytes = below.iter().map(|node| u128::from(self.nodes[node].size)).sum();
        [(limits.bytes, bytes), (limits.inodes, below.len() as u128)]
    }

    fn limited(&self) -> impl Iterator<Item = NodeKey> + '_ {
        let has_limit = |QuotaLimits { bytes, inodes, .. }| [bytes, inodes] != [Limit::default(); 2];
        self.nodes.iter().filter(move |(_, node)| has_limit(node.limits)).map(|(key, _)| *key)
    }

    fn limited_above(&self, node: NodeKey) -> impl Iterator<Item = NodeKey> + '_ {
        self.limited().filter(move |directory| *directory == node || self.below(*directory).contains(&node))
    }

    pub(super) fn set_quota_refusals(caller: &Caller, limits: &QuotaLimits) -> Vec<Refusal> {
        let is_inverted = |limit: Limit| limit.soft.is_some_and(|soft| exceeds(soft.into(), limit.hard));
        let invalid = (is_inverted(limits.bytes) || is_inverted(limits.inodes)).then_some(Refusal::Invalid);
        invalid.into_iter().chain((caller.uid != 0).then_some(Refusal::NotPermitted)).collect()
    }

    pub(super) fn quota_verdict(&self, key: NodeKey, caller: &Caller, operation: &Op) -> Verdict {
        if self.limited().next().is_none() && self.nodes.values().all(|node| node.size_max.is_none()) {
            return Verdict::Allowed;
        }
        let mut after = self.clone();
        after.change(key, caller, operation);
        let outgrown = self.nodes.iter().any(|(key, node)| {
            node.size_max
                .is_some_and(|max| after.nodes.get(key).is_some_and(|new| new.size > max.max(node.size)))
        });
        let mut verdict = if outgrown { Verdict::Refused } else { Verdict::Allowed };
        for directory in self.limited().filter(|directory| after.nodes.contains_key(directory)) {
            let has_grace = self.nodes[&directory].limits.grace_seconds > 0;
            for ((limit, old), (_, new)) in self.uses(directory).into_iter().zip(after.uses(directory)) {
                verdict = verdict.max(match () {
                    () if new <= old => Verdict::Allowed,
                    () if exceeds(new, limit.hard) || (exceeds(new, limit.soft) && !has_grace) => {
                        Verdict::Refused
                    }
                    () if exceeds(old, limit.soft) => Verdict::AllowedDuringGrace,
                    () => Verdict::Allowed,
                });
            }
        }
        verdict
    }

    /// The size up to which a file may grow that has lost its last name in this directory.
    pub(super) fn orphan_size_max(&self, directory: NodeKey) -> Option<u64> {
        let uses = self.limited_above(directory).map(|limited| self.uses(limited)[0]);
        uses.filter_map(|(limit, used)| Some(limit.hard.or(limit.soft)?.saturating_sub(clamped(used)))).min()
    }

    pub(super) fn observe_usage(
        &self,
        id: InodeId,
        totals: Totals,
        quota: Option<Quota>,
    ) -> Result<(), Expected> {
        let directory = self.live(id);
        let uses @ [(_, bytes), (_, inodes)] = self.uses(directory);
        let directories =
            self.below(directory).into_iter().filter(|node| self.is_directory(*node)).count() as u64;
        let expected = Totals { files: clamped(inodes) - directories, directories, bytes: clamped(bytes) };
        let in_grace = uses.map(|(limit, used)| exceeds(used, limit.soft));
        let is_limited = self.limited().any(|limited| limited == directory);
        let limits = is_limited.then_some((self.nodes[&directory].limits, in_grace));
        let shown = |quota: Quota| [quota.bytes_grace_end.is_some(), quota.inodes_grace_end.is_some()];
        if (totals, quota.map(|quota| (quota.limits, shown(quota)))) == (expected, limits) {
            return Ok(());
        }
        wrong(format!("{expected:?}, with the limits and running grace periods {limits:?}"))
    }

    /// Of several limits that leave equally little, any may be shown.
    pub(super) fn observe_space(&self, id: InodeId, shown: [Option<LimitUse>; 2]) -> Result<(), Expected> {
        for (resource, shown) in shown.into_iter().enumerate() {
            let uses = self.limited_above(self.live(id)).map(|limited| self.uses(limited)[resource]);
            let all: Vec<LimitUse> = uses
                .filter_map(|(limit, used)| {
                    Some(LimitUse { limit: limit.soft.or(limit.hard)?, used: clamped(used) })
                })
                .collect();
            let least = all.iter().map(|one| one.free()).min();
            if shown.map(LimitUse::free) != least || shown.is_some_and(|shown| !all.contains(&shown)) {
                return wrong(format!("the tightest of {all:?}"));
            }
        }
        Ok(())
    }
}
