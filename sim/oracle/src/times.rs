//! G1: each command sets exactly the inode times that `docs/manual/posix.md` lists, and leaves all others unchanged.
//! The model cannot check this, because clients do not know the leader's clock.
//!
//! An inode of another group gets the command's time from a later entry of that group, unless it has a later time.

use crate::history::Tenures;
use crate::{Fact, FinalState, Observation, Oracle, Promise, Violation, find_inode, find_whiteout};
use mooseng_core::delegation::LocalAction;
use mooseng_core::id::{GroupId, InodeId, Slot};
use mooseng_core::namespace::{Answer, Attr, Name, NewTime, Op, RenameMode};
use mooseng_core::time::WallTime;
use mooseng_meta_state::command::{CommandKind, GroupCommand, Reply};
use mooseng_meta_state::delegations::AppliedChange;
use std::collections::{BTreeMap, BTreeSet};

#[derive(Default)]
pub struct InodeTimes {
    /// All inodes, sorted by id. Only their times are predicted.
    inodes: Vec<Attr>,
    names: BTreeMap<(InodeId, Name), InodeId>,
    /// The log index of the last request that took effect in each group. A retry has a lower one.
    executed: BTreeMap<GroupId, u64>,
    owners: Tenures,
    /// The slots that no group has at present.
    in_transit: BTreeSet<Slot>,
    /// The group of the current command.
    group: GroupId,
    /// The times that commands have set for inodes of other groups, each with whether it is also an mtime.
    deferred: BTreeMap<(InodeId, WallTime), bool>,
    unreached: Vec<Unreached>,
    /// Reported last: a wrong change usually has wrong times, too.
    first: Option<Violation>,
}

/// A deferred time whose inode still exists, and has had neither this time nor a later one.
struct Unreached {
    inode: InodeId,
    time: WallTime,
    sets_mtime: bool,
}

impl InodeTimes {
    fn is_local(&self, inode: InodeId) -> bool {
        self.owners.of_inode(inode) == self.group
            && (self.in_transit.is_empty() || !self.in_transit.contains(&inode.slot()))
    }

    fn touch(&mut self, inode: InodeId, time: WallTime, sets_mtime: bool) {
        if !self.is_local(inode) {
            *self.deferred.entry((inode, time)).or_default() |= sets_mtime;
            return self.unreached.push(Unreached { inode, time, sets_mtime });
        }
        self.set(Some(inode), |attr| {
            (attr.mtime, attr.ctime) = (if sets_mtime { time } else { attr.mtime }, time)
        });
    }

    /// Accepts the deferred times that the current group shows in `after`. `decided` is the time of the transaction
    /// that the command resolves. It gives a directory whose ctime is later that ctime as its mtime.
    fn resolve(&mut self, after: &[Attr], decided: Option<WallTime>) {
        self.unreached.retain(|one| match find_inode(after, one.inode) {
            Some(shown) => shown.ctime < one.time || one.sets_mtime && shown.mtime < one.time,
            None => {
                self.owners.of_inode(one.inode) != self.group || self.in_transit.contains(&one.inode.slot())
            }
        });
        for shown in after {
            let sets_mtime = |time| self.deferred.get(&(shown.inode, time)).copied();
            let Ok(at) = self.inodes.binary_search_by_key(&shown.inode, |attr| attr.inode) else { continue };
            let attr = &mut self.inodes[at];
            if sets_mtime(shown.ctime).is_some() {
                attr.ctime = attr.ctime.max(shown.ctime);
            }
            if sets_mtime(shown.mtime) == Some(true) {
                attr.mtime = attr.mtime.max(shown.mtime);
            }
            if decided
                .is_some_and(|time| sets_mtime(time) == Some(true) && shown.mtime == attr.ctime.max(time))
            {
                attr.mtime = shown.mtime;
            }
        }
    }

    /// Replaces the inodes of the current group.
    fn update(&mut self, after: &[Attr]) {
        self.inodes = self.inodes.iter().filter(|attr| !self.is_local(attr.inode)).copied().collect();
        self.inodes.extend_from_slice(after);
        self.inodes.sort_by_key(|attr| attr.inode);
    }

    fn set(&mut self, inode: Option<InodeId>, change: impl FnOnce(&mut Attr)) {
        if let Some(attr) = self.inodes.iter_mut().find(|attr| Some(attr.inode) == inode) {
            change(attr);
        }
    }

    fn changed(&mut self, inode: Option<InodeId>, now: WallTime) {
        inode.into_iter().for_each(|inode| self.touch(inode, now, false));
    }

    fn modified(&mut self, inode: InodeId, now: WallTime) {
        self.touch(inode, now, true);
    }

    /// A write has the time of the mount's clock. That clock must not turn the ctime back.
    fn written(&mut self, inode: InodeId, mtime: WallTime, now: WallTime) {
        self.set(Some(inode), |attr| {
            attr.ctime = if mtime < attr.ctime { now } else { mtime };
            attr.mtime = mtime;
        });
    }

    /// Points a name at an inode, or removes it. Returns the inode that had the name.
    fn bind(
        &mut self,
        (parent, name): (&InodeId, &Name),
        inode: Option<InodeId>,
        now: WallTime,
    ) -> Option<InodeId> {
        let key = (*parent, name.clone());
        let before = match inode {
            Some(inode) => self.names.insert(key, inode),
            None => self.names.remove(&key),
        };
        self.modified(*parent, now);
        self.changed(inode, now);
        self.changed(before, now);
        before
    }

    /// Adds a new inode, under the operation's first name.
    fn create(&mut self, op: &Op, attr: &Attr, now: WallTime) {
        // Another group has created its directory before this command.
        if self.is_local(attr.inode) {
            let at = self.inodes.partition_point(|other| other.inode < attr.inode);
            self.inodes.insert(at, Attr { atime: now, mtime: now, ctime: now, ..*attr });
        }
        if let [Some((parent, name)), _] = op.names() {
            self.names.insert((parent, name.clone()), attr.inode);
            self.modified(parent, now);
        }
    }

    /// Predicts the times after a successful operation. `after` only decides where two values are allowed.
    fn execute(&mut self, op: &Op, answer: &Answer, now: WallTime, after: &[Attr]) {
        match op {
            Op::Mkdir { .. }
            | Op::Create { .. }
            | Op::CreateUnnamed { .. }
            | Op::Symlink { .. }
            | Op::Mknod { .. } => {
                let Answer::Attr(attr) = answer else { return };
                self.create(op, attr, now);
            }
            Op::Link { inode, parent, name } => _ = self.bind((parent, name), Some(*inode), now),
            Op::Unlink { parent, name, .. } | Op::Rmdir { parent, name } => {
                _ = self.bind((parent, name), None, now)
            }
            Op::Rename { source_parent, source_name, target_parent, target_name, mode, .. } => {
                let (source, target) = ((source_parent, source_name), (target_parent, target_name));
                let [moved, replaced] =
                    [source, target].map(|(parent, name)| self.names.get(&(*parent, name.clone())).copied());
                if moved != replaced {
                    self.bind(target, moved, now);
                    self.bind(source, replaced.filter(|_| *mode == RenameMode::Exchange), now);
                    find_whiteout(after, op).into_iter().for_each(|attr| self.create(op, attr, now));
                }
            }
            Op::SetAttr { inode, change } => self.set(Some(*inode), |attr| {
                let time = |new, old| match new {
                    Some(NewTime::At(time)) => time,
                    Some(NewTime::Now) => now,
                    None => old,
                };
                attr.atime = time(change.atime, attr.atime);
                attr.mtime = time(change.mtime, if change.size.is_some() { now } else { attr.mtime });
                attr.ctime = now;
            }),
            Op::Commit { inode, mtime, .. } => self.written(*inode, *mtime, now),
            Op::Lengthen { inode, size }
                if find_inode(&self.inodes, *inode).is_some_and(|attr| attr.size >= *size) =>
            {
                let mode = |inodes| find_inode(inodes, *inode).map(|attr| attr.mode);
                self.changed((mode(&self.inodes) != mode(after)).then_some(*inode), now);
            }
            Op::Lengthen { inode, .. } | Op::Punch { inode, .. } | Op::CopyRange { inode, .. } => {
                self.modified(*inode, now);
            }
            Op::SetClass { inode, .. }
            | Op::SetFlags { inode, .. }
            | Op::SetXattr { inode, .. }
            | Op::RemoveXattr { inode, .. } => self.changed(Some(*inode), now),
            // An outdated report is ignored.
            Op::SetAccessTimes { times } => {
                let shown = |inode| find_inode(after, inode).map(|attr| attr.atime);
                for time in times.iter().filter(|time| shown(time.inode) == Some(time.atime)) {
                    self.set(Some(time.inode), |attr| attr.atime = time.atime);
                }
            }
            Op::GrantSlices { .. }
            | Op::AbandonSlices { .. }
            | Op::Compact { .. }
            | Op::StoreInline { .. }
            | Op::Rewrite { .. }
            | Op::SetQuota { .. }
            | Op::SetRetention { .. }
            | Op::PurgeTrash { .. }
            | Op::Lock { .. }
            | Op::Unlock { .. }
            | Op::Batch(_) => {}
        }
    }
}

impl Oracle for InodeTimes {
    fn identity(&self) -> (&'static str, Promise) {
        ("times", Promise(1))
    }

    fn observe(&mut self, seen: &Observation<'_>) -> Result<(), Violation> {
        let Fact::Command { command, applied, inodes, batch, .. } = seen.fact else { return Ok(()) };
        self.group = seen.source.unwrap_or(GroupId::ROOT);
        if let Reply::SlotsMoved(departure) = &applied.reply {
            self.in_transit = &self.in_transit ^ &departure.slots();
        }
        if self.executed.is_empty() || matches!(applied.reply, Reply::SlotsMoved(_)) {
            self.owners.clone_from(seen.history.tenures());
        }
        if let (CommandKind::Mutate { op, .. }, Reply::Outcome { outcome: Ok(answer), index }) =
            (&command.kind, &applied.reply)
            && *index > self.executed.get(&self.group).copied().unwrap_or(0)
        {
            self.executed.insert(self.group, *index);
            self.execute(op, answer, command.time, inodes);
            for AppliedChange { change, answer, .. } in batch {
                match &change.action {
                    LocalAction::Op { op, .. } => self.execute(op, answer, change.time, inodes),
                    LocalAction::Append(append) => self.written(append.inode, append.mtime, change.time),
                }
            }
        }
        let decided = match &command.kind {
            CommandKind::Groups(GroupCommand::Resolve(resolution)) => resolution.commit.as_ref(),
            _ => None,
        };
        self.resolve(inodes, decided.map(|commit| commit.time));
        let times = |attr: &Attr| [attr.atime.0, attr.mtime.0, attr.ctime.0];
        let mut pairs = inodes.iter().filter_map(|attr| Some((attr, find_inode(&self.inodes, attr.inode)?)));
        if self.first.is_none()
            && let Some((attr, expected)) = pairs.find(|(attr, expected)| times(attr) != times(expected))
        {
            let (inode, kind) = (attr.inode, &command.kind);
            let what = format!("{inode:?} has the atime, mtime and ctime {:?} after {kind:?}", times(attr));
            let expected = Some(format!("{:?}", times(expected)));
            self.first = Some(Violation { expected, ..self.violation(seen.at, what) });
        }
        self.update(inodes);
        Ok(())
    }

    fn finish(&mut self, end: &FinalState<'_>) -> Result<(), Violation> {
        // Without a final state, some group has not caught up.
        let lost = self.unreached.first().filter(|_| !end.replicas.is_empty());
        let lost = lost.map(|Unreached { inode, time, .. }| {
            self.violation(end.at, format!("{inode:?} never got the time {} from another group", time.0))
        });
        self.first.take().or(lost).map_or(Ok(()), Err)
    }
}

#[cfg(test)]
mod tests {
    use super::super::testing::{Script, apply, request, verdict};
    use super::*;
    use mooseng_sim_model::testing::{attr, create_in, file, unlink};
    use std::time::Duration;

    /// Creates a file at time 0 and unlinks it at time 5. Takes the mtime and ctime of the root and the file.
    fn passes(root_times: (i64, i64), file_times: (i64, i64)) -> bool {
        let (mut script, mut oracle) = (Script::new(), InodeTimes::default());
        let inodes =
            |root_times, file_times| {
                let mut inodes =
                    [(InodeId::ROOT, root_times), (file(7), file_times)].map(|(inode, (mtime, ctime))| {
                        Attr { mtime: WallTime(mtime), ctime: WallTime(ctime), ..attr(inode, 1, 1) }
                    });
                inodes.sort_by_key(|attr| attr.inode);
                inodes
            };
        let create = request(1, create_in(InodeId::ROOT, "a"), Ok(Answer::Attr(attr(file(7), 1, 1))));
        apply(&mut oracle, &script, create, &inodes((0, 0), (0, 0))).unwrap();
        // The second request is a retry.
        for _ in 0..2 {
            script.wait(Duration::from_nanos(5));
            let unlink = request(2, unlink(InodeId::ROOT, "a"), Ok(Answer::Done));
            apply(&mut oracle, &script, unlink, &inodes(root_times, file_times)).unwrap();
        }
        verdict(oracle, &script, &[]).is_none()
    }

    #[test]
    fn missing_and_needless_updates_are_found() {
        assert!(passes((5, 5), (0, 5)));
        assert!(!passes((0, 5), (0, 5)) && !passes((5, 5), (0, 0)) && !passes((5, 5), (5, 5)));
    }
}
