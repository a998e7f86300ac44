//! The oracle `late`. It finds each change of a queue without a tenure in the log.

use super::{Judged, LATE, QueueOracles, Unapplied};
use mooseng_client::write_behind::{Loss, QueueError};
use mooseng_core::delegation::{LateTerms, LocalAction};
use mooseng_core::id::{GroupId, InodeId};
use mooseng_core::namespace::{Answer, Op, Outcome, Refusal};
use mooseng_meta_state::State;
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
                let range = (append.offset, append.bytes.len() as u32);
                *mtime == append.mtime
                    && extents.iter().map(|extent| (extent.offset, extent.length)).eq([range])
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

    /// The first replica of a group has executed a late change on the state `before`.
    pub fn on_late_change(
        &mut self,
        op: &Op,
        terms: &LateTerms,
        outcome: &Outcome,
        before: &State,
    ) -> Judged {
        let is_next = |one: &&mut Unapplied| {
            let is_open = one.late == Some(Lateness::Waiting)
                || (one.late == Some(Lateness::Refused) && one.has_contents());
            is_open && one.tenure == terms.tenure && one.may_be(op, terms)
        };
        if let Some(one) = self.unapplied.iter_mut().find(is_next) {
            one.late = Some(if outcome.is_ok() { Lateness::Applied } else { Lateness::Refused });
            self.mounts[one.mount].has_refusal |= outcome.is_err();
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
                QueueError::Revoked | QueueError::SessionLost | QueueError::Failed => false,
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
