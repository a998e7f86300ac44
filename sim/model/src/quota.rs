//! Totals and quotas. The model walks the tree for every total, and tries each operation on a copy of itself.
//!
//! It does not know the leader's clock, so any grace period may have ended, and any orphan may be collected. The oracle
//! `totals` knows both from the log.

use crate::{Expected, Model, NodeKey, wrong, xattr_charge};
use mooseng_core::id::InodeId;
use mooseng_core::namespace::{Caller, Limit, LimitUse, Op, Quota, QuotaLimits, Refusal, Totals};
use std::collections::{BTreeMap, BTreeSet};

/// What the quotas say about an operation that is otherwise valid.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Verdict {
    Allowed,
    /// It depends on the end of a grace period, or on the collection of orphans.
    Uncertain,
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

    fn charged_bytes(&self, node: NodeKey) -> u128 {
        let node = &self.nodes[&node];
        u128::from(node.size)
            + u128::from(xattr_charge(node.xattrs.iter().map(|(name, value)| (name, value.len()))))
    }

    /// A directory's limits on bytes and on inodes, each with what its names use.
    fn uses(&self, directory: NodeKey) -> [(Limit, u128); 2] {
        let (below, limits) = (self.below(directory), self.nodes[&directory].limits);
        let bytes = below.iter().chain([&directory]).map(|node| self.charged_bytes(*node)).sum();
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

    /// The bytes and inodes of each orphan that counts for a directory, unless it is collected.
    fn orphans_below(&self, directory: NodeKey) -> BTreeMap<NodeKey, [u128; 2]> {
        let below = self.below(directory);
        let counts = |at: NodeKey| at == directory || below.contains(&at);
        let orphans = self.nodes.iter().filter(|(_, node)| node.orphaned_in.is_some_and(counts));
        orphans.map(|(key, _)| (*key, [self.charged_bytes(*key), 1])).collect()
    }

    /// A directory's limit on a resource, with its use if all orphans are collected, and if none is.
    fn use_range(&self, directory: NodeKey, resource: usize) -> (Limit, [u128; 2]) {
        let (limit, named) = self.uses(directory)[resource];
        let orphans: u128 = self.orphans_below(directory).values().map(|used| used[resource]).sum();
        (limit, [named, named + orphans])
    }

    pub(super) fn quota_verdict(&self, key: NodeKey, caller: &Caller, operation: &Op) -> Verdict {
        if self.limited().next().is_none() {
            return Verdict::Allowed;
        }
        let mut after = self.clone();
        after.change(key, caller, operation);
        // The operation would fail without its own inodes, and the orphans that it makes are not collected yet.
        let own = Vec::from_iter(operation.inodes().into_iter().flatten().filter_map(|id| self.find(id)));
        let exists = |node: NodeKey| {
            own.contains(&node) || self.nodes.get(&node).is_none_or(|before| before.orphaned_in.is_none())
        };
        let directories = self.limited().filter(|directory| after.nodes.contains_key(directory));
        let verdicts = directories.flat_map(|directory| {
            [0, 1].map(|resource| self.limit_verdict(&after, directory, resource, &exists))
        });
        verdicts.max().unwrap_or(Verdict::Allowed)
    }

    /// `exists` says whether an orphan is known not to be collected.
    fn limit_verdict(
        &self,
        after: &Self,
        directory: NodeKey,
        resource: usize,
        exists: &dyn Fn(NodeKey) -> bool,
    ) -> Verdict {
        let (limit, [mut old, old_max]) = self.use_range(directory, resource);
        let (_, [mut new, new_max]) = after.use_range(directory, resource);
        let orphans = [self, after].map(|model| model.orphans_below(directory));
        // What the other orphans lose and gain, if they exist.
        let mut lost = 0;
        let mut gained = 0;
        for orphan in BTreeSet::from_iter(orphans.iter().flat_map(BTreeMap::keys)) {
            let [was, is] = orphans.each_ref().map(|all| all.get(orphan).map_or(0, |used| used[resource]));
            if exists(*orphan) {
                old += was;
                new += is;
            } else {
                lost += was.saturating_sub(is);
                gained += is.saturating_sub(was);
            }
        }
        let has_grace = self.nodes[&directory].limits.grace_seconds > 0;
        let forbids = |used| exceeds(used, limit.hard) || (exceeds(used, limit.soft) && !has_grace);
        if new > old + lost && forbids(new) {
            Verdict::Refused
        } else if new + gained > old && (forbids(new_max) || exceeds(old_max, limit.soft)) {
            Verdict::Uncertain
        } else {
            Verdict::Allowed
        }
    }

    pub(super) fn observe_usage(
        &self,
        id: InodeId,
        totals: Totals,
        quota: Option<Quota>,
    ) -> Result<(), Expected> {
        let directory = self.live(id);
        let [(_, bytes), (_, inodes)] = self.uses(directory);
        let directories =
            self.below(directory).into_iter().filter(|node| self.is_directory(*node)).count() as u64;
        let expected = Totals { files: clamped(inodes) - directories, directories, bytes: clamped(bytes) };
        let in_grace = [0, 1].map(|resource| {
            let (limit, range) = self.use_range(directory, resource);
            range.map(|used| exceeds(used, limit.soft))
        });
        let is_limited = self.limited().any(|limited| limited == directory);
        let limits = is_limited.then_some(self.nodes[&directory].limits);
        let shows_grace = quota.is_none_or(|quota| {
            in_grace[0].contains(&quota.bytes_grace_end.is_some())
                && in_grace[1].contains(&quota.inodes_grace_end.is_some())
        });
        if totals == expected && quota.map(|quota| quota.limits) == limits && shows_grace {
            return Ok(());
        }
        wrong(format!("{expected:?}, with the limits {limits:?} and running grace periods {in_grace:?}"))
    }

    /// Of several limits that leave equally little, any may be shown.
    pub(super) fn observe_space(&self, id: InodeId, shown: [Option<LimitUse>; 2]) -> Result<(), Expected> {
        for (resource, shown) in shown.into_iter().enumerate() {
            let uses = self.limited_above(self.live(id)).map(|limited| self.use_range(limited, resource));
            let all: Vec<(u64, [u64; 2])> = uses
                .filter_map(|(limit, range)| Some((limit.soft.or(limit.hard)?, range.map(clamped))))
                .collect();
            let is_right = shown.map_or(all.is_empty(), |shown| {
                all.iter().any(|&(limit, [least, most])| {
                    limit == shown.limit && (least..=most).contains(&shown.used)
                }) && all.iter().all(|&(limit, [used, _])| shown.free() <= LimitUse { limit, used }.free())
            });
            if !is_right {
                return wrong(format!("the tightest of {all:?}"));
            }
        }
        Ok(())
    }
}
