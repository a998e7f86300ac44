//! The oracle `late`. It finds each change of a queue without a tenure in the log.

use super::{Judged, LATE, QueueOracles, Unapplied};
use mooseng_client::write_behind::{Loss, QueueError};
use mooseng_core::delegation::{Credit, LateTerms, LocalAction};
use mooseng_core::extent::ranges;
use mooseng_core::id::{GroupId, InodeId};
use mooseng_core::namespace::{Answer, Attr, Op, Outcome, Permissions, Refusal};
use mooseng_meta_state::State;
use mooseng_meta_state::command::CommandKind;
use std::mem::discriminant;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Lateness {
    Waiting,
    /// The log has refused it. Its file may still reach lost+found.
    Refused,
    Applied,
    /// Its mount has reported it as lost, for a permitted cause.
    Lost,
}

impl Unapplied {
    /// Does it bring a file or its data?
    fn has_contents(&self) -> bool {
        self.created().is_some() || matches!(self.change.action, LocalAction::Append(_))
    }

    fn may_be(&self, op: &Op, terms: &LateTerms) -> bool {
        match (&self.change.action, op) {
            (LocalAction::Append(append), Op::Commit { extents, mtime, .. }) => {
                let range = (append.offset, append.offset + append.length());
                *mtime == append.mtime && ranges(extents) == Some(vec![range])
            }
            (LocalAction::Op { op: own, created }, _) => {
                discriminant(own) == discriminant(op) && *created == terms.created
            }
            _ => false,
        }
    }
}

impl QueueOracles {
    /// The id under which a program has written a file.
    pub fn origin_of(&self, file: InodeId) -> InodeId {
        self.origins.get(&file).copied().unwrap_or(file)
    }

    /// The most by which late changes may have exceeded a quota.
    pub fn late_credit(&self) -> Credit {
        self.late_credit
    }

    /// Records the inodes of revoked queues whose contents or permissions another request changes.
    pub(super) fn find_overtaken(&mut self, kind: &CommandKind, before: &State, after: &State) {
        let CommandKind::Mutate { plan, .. } = kind else { return };
        let work = |attr: Attr| (attr.size, attr.mtime, Permissions::from(&attr));
        let own_tenure = plan.as_ref().and_then(|plan| plan.late).map(|late| late.tenure);
        for one in self.unapplied.iter().filter(|one| one.is_revoked && own_tenure != Some(one.tenure)) {
            for inode in one.prediction.attrs.iter().map(|attr| attr.inode) {
                if inode.volume().is_none()
                    && before
                        .attr(inode)
                        .zip(after.attr(inode))
                        .is_some_and(|(old, new)| work(old) != work(new))
                {
                    self.overtaken.insert((one.tenure, inode));
                }
            }
        }
    }

    /// The first replica of a group has executed a late change on the state `before`.
    pub fn on_late_change(
        &mut self,
        op: &Op,
        terms: &LateTerms,
        outcome: &Outcome,
        before: &State,
    ) -> Judged {
        if terms.is_exclusive && *outcome == Err(Refusal::Conflict) {
            // The mount must send it again.
            return Ok(());
        }
        if outcome.is_ok()
            && let Some(inode) = harmed_by(op, before)
        {
            LATE.require(!self.overtaken.contains(&(terms.tenure, inode)), || {
                format!("a late {op:?} removes or exposes {inode:?}, which another mount has changed")
            })?;
        }
        let is_next = |one: &&mut Unapplied| {
            let is_open = one.late == Some(Lateness::Waiting)
                || (one.late == Some(Lateness::Refused) && one.has_contents());
            is_open && one.tenure == terms.tenure && one.may_be(op, terms)
        };
        if let Some(one) = self.unapplied.iter_mut().find(is_next) {
            one.late = Some(if outcome.is_ok() { Lateness::Applied } else { Lateness::Refused });
            self.mounts[one.mount].has_refusal |= outcome.is_err();
            if terms.uses_credit && outcome.is_ok() {
                self.late_credit.bytes += one.prediction.cost.credit.bytes;
                self.late_credit.inodes += one.prediction.cost.credit.inodes;
            }
        }
        if let (Some(predicted), Ok(Answer::Attr(attr))) = (terms.created, outcome) {
            self.origins.insert(attr.inode, predicted);
        }
        if outcome.is_err() || !matches!(op, Op::Unlink { .. } | Op::Rmdir { .. } | Op::Rename { .. }) {
            return Ok(());
        }
        // The change of a mount that has died may arrive after all. Its queue stays here.
        let seen =
            Vec::from_iter(self.unapplied.iter().filter(|one| one.tenure == terms.tenure).flat_map(|one| {
                one.prediction.attrs.iter().map(|attr| attr.inode).chain(one.prediction.removed)
            }));
        // In a volume, a forwarded change has taken effect before its reply is logged.
        let names = op.names().into_iter().flatten().filter(|(parent, _)| parent.volume().is_none());
        for (_, inode) in names.filter_map(|(parent, name)| before.find(parent, name).ok()) {
            LATE.require(seen.contains(&self.origin_of(inode)), || {
                format!("a late {op:?} takes a name from {inode:?}, which its mount has never seen")
            })?;
        }
        Ok(())
    }

    pub(super) fn on_loss(&mut self, mount: usize, group: GroupId, loss: &Loss) -> Judged {
        let may_lack_lost_and_found = self.mounts[mount].surroundings.may_lack_lost_and_found;
        for (number, cause) in &loss.changes {
            let is_lost =
                |one: &&mut Unapplied| one.mount == mount && one.group == group && one.number == *number;
            let Some(one) = self.unapplied.iter_mut().find(is_lost) else { continue };
            let is_permitted = match cause {
                QueueError::Unmounted => true,
                QueueError::Refused(_) | QueueError::Dependent if !one.has_contents() => true,
                QueueError::Refused(refusal) => may_lack_lost_and_found && *refusal != Refusal::NoSpace,
                QueueError::Dependent => may_lack_lost_and_found,
                QueueError::Revoked
                | QueueError::SessionLost
                | QueueError::NotStored
                | QueueError::Failed => false,
            };
            LATE.require(is_permitted, || format!("mount {mount} drops {:?}: {cause:?}", one.change.action))?;
            one.late = Some(Lateness::Lost);
        }
        Ok(())
    }

    /// The mount has finished a late commit, if it had begun one.
    pub(super) fn end_late(&mut self, mount: usize, group: GroupId) -> Judged {
        let is_late = |one: &mut Unapplied| one.mount == mount && one.group == group && one.late.is_some();
        let queue = Vec::from_iter(self.unapplied.extract_if(.., is_late));
        let is_removed = |file: InodeId| {
            queue
                .iter()
                .flat_map(|one| &one.prediction.attrs)
                .any(|attr| attr.inode == file && attr.links == 0)
        };
        // Other changes may follow a file to lost+found, or find their inode gone. The gate of an export refuses them
        // without a log entry.
        let has_conflict = self.mounts[mount].surroundings.has_export || self.mounts[mount].has_refusal;
        self.mounts[mount].has_refusal = false;
        for one in &queue {
            let is_done = match (one.late, &one.change.action) {
                (Some(Lateness::Applied | Lateness::Lost), _) => true,
                (_, LocalAction::Append(append)) => is_removed(append.inode),
                _ if one.has_contents() => false,
                (late, _) => late == Some(Lateness::Refused) || has_conflict,
            };
            LATE.require(is_done, || {
                format!("mount {mount} has dropped {:?} without a report", one.change.action)
            })?;
        }
        Ok(())
    }
}

/// The file that a change takes away or truncates, or the inode that it may open to other users.
fn harmed_by(op: &Op, before: &State) -> Option<InodeId> {
    if let Op::Unlink { parent, name, .. } | Op::Rename { target_parent: parent, target_name: name, .. } = op
    {
        return before.find(*parent, name).ok().map(|(_, inode)| inode);
    }
    let old = before.attr(op.inodes()[0]?)?;
    let exposes = match op {
        Op::SetAttr { change, .. } => {
            (change.size.is_some() && old.size > 0)
                || change.mode.is_some_and(|mode| mode & 0o777 & !old.mode != 0)
                || change.uid.is_some_and(|uid| uid != old.uid)
                || change.gid.is_some_and(|gid| gid != old.gid)
        }
        _ => op.acl_kind().is_some(),
    };
    (exposes && old.links > 0).then_some(old.inode)
}
