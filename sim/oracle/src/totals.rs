//! G1: no command grows a directory beyond a hard limit, or beyond a soft limit whose grace period has ended. Replies
//! show the totals and grace periods that follow from the log. The model cannot check times, and does not know when
//! an orphan stops counting.

use crate::history::CallInput;
use crate::{Fact, Observation, Oracle, Promise, Violation, find_inode, find_whiteout};
use mooseng_core::id::{IdKind, InodeId};
use mooseng_core::namespace::{Answer, Attr, Caller, Name, Op, Query, Quota, RenameMode, XattrName};
use mooseng_core::time::WallTime;
use mooseng_meta_state::State;
use mooseng_meta_state::command::{CommandKind, Reply};
use mooseng_meta_state::query::query;
use mooseng_sim_model::xattr_charge;
use std::collections::BTreeMap;

/// The bytes that an inode counts in quotas, by what a walk can read of it.
pub fn charged_bytes(state: &State, attr: &Attr) -> u64 {
    if !attr.may_have_xattrs {
        return attr.size;
    }
    let inode = attr.inode;
    let ask = |question| query(state, &Caller::ROOT, &question);
    let Ok(Answer::XattrNames(names)) = ask(Query::ListXattr { inode }) else { return attr.size };
    let lengths = names.iter().filter_map(|name| match ask(Query::GetXattr { inode, name: name.clone() }) {
        Ok(Answer::Value(value)) => Some((name, value.len())),
        _ => None,
    });
    attr.size + xattr_charge(lengths)
}

/// A quota with the bytes and inodes that its names use, and those that its orphans use.
type Account = (Quota, [[u128; 2]; 2]);

#[derive(Default)]
pub struct QuotaTotals {
    names: BTreeMap<(InodeId, Name), InodeId>,
    /// The last directory of each orphan that counts, or the nearest one above that still exists.
    orphans: BTreeMap<InodeId, InodeId>,
    xattrs: BTreeMap<InodeId, BTreeMap<XattrName, usize>>,
    accounts: BTreeMap<InodeId, Account>,
    /// The accounts after each request and collection, by log index, since the first quota was set.
    past: BTreeMap<u64, BTreeMap<InodeId, Account>>,
    /// The log index of the last request that took effect. A retry has a lower one.
    executed: u64,
}

impl QuotaTotals {
    fn bytes(&self, attr: &Attr) -> u128 {
        let xattrs = self.xattrs.get(&attr.inode).into_iter().flatten();
        u128::from(attr.size) + u128::from(xattr_charge(xattrs.map(|(name, length)| (name, *length))))
    }

    fn used(&self, directory: InodeId, inodes: &[Attr]) -> [[u128; 2]; 2] {
        let mut used = [find_inode(inodes, directory).map_or(0, |attr| self.bytes(attr)), 0];
        let mut left = vec![directory];
        let mut orphans = [0; 2];
        // A planted bug may have made a cycle.
        while let Some(at) = left.pop().filter(|_| used[1] <= self.names.len() as u128) {
            let own = self.orphans.iter().filter(|(_, directory)| **directory == at);
            for orphan in own.filter_map(|(file, _)| find_inode(inodes, *file)) {
                orphans = [orphans[0] + self.bytes(orphan), orphans[1] + 1];
            }
            for (_, inode) in self.names.iter().filter(|((parent, _), _)| *parent == at) {
                used = [used[0] + find_inode(inodes, *inode).map_or(0, |attr| self.bytes(attr)), used[1] + 1];
                left.extend(Some(*inode).filter(|inode| inode.kind() == IdKind::Directory));
            }
        }
        [used, orphans]
    }

    /// Follows an inode that has lost a name, or was created without one.
    fn note_removal(&mut self, directory: InodeId, inode: InodeId, inodes: &[Attr]) {
        self.orphans.values_mut().filter(|at| **at == inode).for_each(|at| *at = directory);
        if !self.past.is_empty() && find_inode(inodes, inode).is_some_and(|attr| attr.links == 0) {
            self.orphans.insert(inode, directory);
        }
    }

    fn execute(&mut self, op: &Op, answer: &Answer, inodes: &[Attr]) {
        let [first, second] = op.names().map(|name| name.map(|(parent, name)| (parent, name.clone())));
        match (op, answer, first, second) {
            (Op::SetQuota { directory, limits }, ..) => {
                let account = (Quota { limits: *limits, ..Quota::default() }, self.used(*directory, inodes));
                self.accounts.insert(*directory, account);
            }
            (Op::SetXattr { inode, name, value, .. }, ..) => {
                self.xattrs.entry(*inode).or_default().insert(name.clone(), value.len());
            }
            (Op::RemoveXattr { inode, name }, ..) => _ = self.xattrs.entry(*inode).or_default().remove(name),
            (Op::CreateUnnamed { parent, .. }, Answer::Attr(attr), ..) => {
                self.note_removal(*parent, attr.inode, inodes)
            }
            (Op::Rename { mode, .. }, _, Some(source), Some(target)) => {
                let [moved, replaced] = [&source, &target].map(|name| self.names.get(name).copied());
                if moved != replaced {
                    if let Some(replaced) = replaced.filter(|_| *mode != RenameMode::Exchange) {
                        self.note_removal(target.0, replaced, inodes);
                    }
                    self.names.remove(&source);
                    self.names
                        .extend(find_whiteout(inodes, op).map(|whiteout| (source.clone(), whiteout.inode)));
                    self.names.extend(moved.map(|moved| (target, moved)));
                    self.names
                        .extend(replaced.filter(|_| *mode == RenameMode::Exchange).map(|old| (source, old)));
                }
            }
            (_, Answer::Attr(attr), Some(name), _) => _ = self.names.insert(name, attr.inode),
            (_, _, Some(name), _) => {
                if let Some(removed) = self.names.remove(&name) {
                    self.note_removal(name.0, removed, inodes);
                }
            }
            _ => {}
        }
    }

    /// Updates each account after the command of this log index, at `now`.
    fn count(&mut self, index: u64, now: WallTime, inodes: &[Attr]) -> Result<(), String> {
        self.orphans.retain(|file, _| find_inode(inodes, *file).is_some_and(|attr| attr.links == 0));
        for (directory, (mut quota, before)) in std::mem::take(&mut self.accounts) {
            let (parts, limits) = (self.used(directory, inodes), quota.limits);
            let [before, used] =
                [before, parts].map(|[named, orphans]| [0, 1].map(|at| named[at] + orphans[at]));
            let resources =
                [(limits.bytes, &mut quota.bytes_grace_end), (limits.inodes, &mut quota.inodes_grace_end)];
            for (at, (limit, end)) in resources.into_iter().enumerate() {
                let exceeds = |limit: Option<u64>| limit.is_some_and(|limit| used[at] > limit.into());
                let new_end = WallTime(now.0.saturating_add(1_000_000_000 * i64::from(limits.grace_seconds)));
                *end = exceeds(limit.soft).then(|| end.unwrap_or(new_end));
                if used[at] > before[at] && (exceeds(limit.hard) || end.is_some_and(|end| end <= now)) {
                    return Err(format!(
                        "{directory:?} has grown from {before:?} to {used:?} despite {limits:?}"
                    ));
                }
            }
            if !limits.is_unlimited() && find_inode(inodes, directory).is_some() {
                self.accounts.insert(directory, (quota, parts));
            }
        }
        if !self.accounts.is_empty() || !self.past.is_empty() {
            self.past.insert(index, self.accounts.clone());
        }
        Ok(())
    }

    fn check_reply(&self, directory: InodeId, answer: &Answer, index: u64) -> Result<(), String> {
        let Answer::Usage { totals, quota, .. } = answer else { return Ok(()) };
        let shown = quota.map(|quota| (quota, [totals.bytes, totals.inodes()]));
        let account =
            self.past.range(..=index).next_back().and_then(|(_, accounts)| accounts.get(&directory));
        let expected =
            account.map(|(quota, [named, _])| (*quota, named.map(|used| used.min(u64::MAX.into()) as u64)));
        if shown == expected {
            Ok(())
        } else {
            Err(format!("{directory:?} shows {shown:?} instead of {expected:?}"))
        }
    }
}

impl Oracle for QuotaTotals {
    fn identity(&self) -> (&'static str, Promise) {
        ("totals", Promise(1))
    }

    fn observe(&mut self, seen: &Observation<'_>) -> Result<(), Violation> {
        let checked = match seen.fact {
            Fact::Command { index, command, applied, inodes, .. } => match (&command.kind, &applied.reply) {
                (CommandKind::Mutate { op, .. }, Reply::Outcome { outcome: Ok(answer), index })
                    if *index > self.executed =>
                {
                    self.executed = *index;
                    self.execute(op, answer, inodes);
                    self.count(*index, command.time, inodes)
                }
                (CommandKind::Collect { .. }, _) if !self.orphans.is_empty() => {
                    self.count(index, command.time, inodes)
                }
                _ => Ok(()),
            },
            Fact::Ended { number } => {
                let operation = &seen.history.operations()[number];
                match (&operation.input, operation.answered()) {
                    (CallInput::Query(Query::Usage { directory }), Some((_, Ok(answer), index))) => {
                        self.check_reply(*directory, answer, index)
                    }
                    _ => Ok(()),
                }
            }
            _ => Ok(()),
        };
        checked.map_err(|what| self.violation(seen.at, what))
    }
}

#[cfg(test)]
mod tests {
    use super::super::testing::{Script, apply, request};
    use super::*;
    use mooseng_core::namespace::{Limit, QuotaLimits};
    use mooseng_sim_model::testing::{attr, create_in, file};
    use std::time::Duration;

    /// Creates a file under this limit on inodes, and a second one `seconds` later. The grace period is 5 s.
    fn passes(inodes: Limit, seconds: u64) -> bool {
        let (mut script, mut oracle) = (Script::new(), QuotaTotals::default());
        let limits = QuotaLimits { inodes, grace_seconds: 5, ..QuotaLimits::default() };
        let root = [attr(InodeId::ROOT, 2, 1)];
        let set = request(1, Op::SetQuota { directory: InodeId::ROOT, limits }, Ok(Answer::Done));
        apply(&mut oracle, &script, set, &root).unwrap();
        [(2, "a"), (3, "b")].into_iter().all(|(number, name)| {
            script.wait(Duration::from_secs(seconds));
            let created = Ok(Answer::Attr(attr(file(number), 1, 1)));
            apply(&mut oracle, &script, request(number, create_in(InodeId::ROOT, name), created), &root)
                .is_ok()
        })
    }

    #[test]
    fn an_orphan_counts_until_it_is_gone() {
        for is_gone in [false, true] {
            let (script, mut oracle) = (Script::new(), QuotaTotals::default());
            let parent = InodeId::ROOT;
            let limits =
                QuotaLimits { inodes: Limit { soft: None, hard: Some(1) }, ..QuotaLimits::default() };
            let changes = [
                (Op::SetQuota { directory: parent, limits }, Answer::Done),
                (
                    Op::CreateUnnamed { parent, mode: 0, umasked: 0, uid: 0, gid: 0 },
                    Answer::Attr(attr(file(2), 0, 1)),
                ),
            ];
            let mut inodes = vec![attr(parent, 2, 1), attr(file(2), 0, 1)];
            inodes.sort_by_key(|attr| attr.inode);
            for (number, (op, answer)) in (1..).zip(changes) {
                apply(&mut oracle, &script, request(number, op, Ok(answer)), &inodes).unwrap();
            }
            inodes.retain(|attr| attr.links > 0 || !is_gone);
            let create = request(3, create_in(parent, "a"), Ok(Answer::Attr(attr(file(3), 1, 1))));
            assert_eq!(apply(&mut oracle, &script, create, &inodes).is_ok(), is_gone);
        }
    }

    #[test]
    fn growth_beyond_a_limit_is_found() {
        let (soft, hard) =
            (Limit { soft: Some(0), hard: None }, |hard| Limit { soft: None, hard: Some(hard) });
        assert!(passes(hard(2), 0) && passes(soft, 4));
        assert!(!passes(hard(1), 0) && !passes(soft, 5));
    }
}
