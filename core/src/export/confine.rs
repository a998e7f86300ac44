//! Checks and rewrites a change by its export's rule, as far as that needs no state. A new operation does not compile
//! until it has a rule here.

use super::{ExportRule, Operation, Operations, Squash};
use crate::delegation::{LocalAction, LocalChange};
use crate::id::{IdKind, InodeId};
use crate::namespace::{AclKind, Caller, FileKind, Op, Refusal, SET_GID, SET_UID};

impl ExportRule {
    pub fn squashes(&self) -> bool {
        self.squash != Squash::None
    }

    /// [`Self::admit`], then [`Self::restrict`]. A second call changes nothing more.
    pub fn confine(&self, caller: &mut Caller, op: &mut Op) -> Result<(), Refusal> {
        self.admit(caller, op)?;
        self.restrict(op)
    }

    /// Checks that the export allows this kind of change, and squashes the caller. It does not look into a batch.
    pub fn admit(&self, caller: &mut Caller, op: &Op) -> Result<(), Refusal> {
        if !self.writable && !is_allowed_read_only(op) {
            return Err(Refusal::ReadOnly);
        }
        self.permit(Operations::of_change(op))?;
        *caller = self.squash_caller(caller);
        Ok(())
    }

    /// Squashes owners and set-id bits. Refuses devices if users are squashed, and what no mount of an export may do.
    pub fn restrict(&self, op: &mut Op) -> Result<(), Refusal> {
        let plain = |mode: u16| if self.squashes() { mode & !(SET_UID | SET_GID) } else { mode };
        match op {
            // The character device 0 is a whiteout, which any user may create.
            Op::Mknod { kind: FileKind::CharDevice, rdev: 1.., .. }
            | Op::Mknod { kind: FileKind::BlockDevice, .. }
                if self.squashes() =>
            {
                return Err(Refusal::NotPermitted);
            }
            Op::Create { mode, uid, gid, .. }
            | Op::CreateUnnamed { mode, uid, gid, .. }
            | Op::Mknod { mode, uid, gid, .. } => {
                *mode = plain(*mode);
                *uid = self.squash_uid(*uid);
                *gid = self.squash_gid(*gid);
            }
            Op::Mkdir { uid, gid, .. } | Op::Symlink { uid, gid, .. } => {
                *uid = self.squash_uid(*uid);
                *gid = self.squash_gid(*gid);
            }
            Op::SetAttr { inode, change } => {
                change.uid = change.uid.map(|uid| self.squash_uid(uid));
                change.gid = change.gid.map(|gid| self.squash_gid(gid));
                if inode.kind() == IdKind::File {
                    change.mode = change.mode.map(plain);
                }
            }
            // They replace data without a trace in the file's attributes.
            Op::Compact { .. } | Op::StoreInline { .. } | Op::Rewrite { .. } => {
                return Err(Refusal::NotPermitted);
            }
            Op::SetQuota { .. } if !self.quotas => return Err(Refusal::NotPermitted),
            Op::SetRetention { .. } | Op::PurgeTrash { .. } => return Err(Refusal::NotPermitted),
            _ => {}
        }
        Ok(())
    }

    /// May a rename replace this inode?
    pub fn permit_removal(&self, inode: InodeId) -> Result<(), Refusal> {
        let removal = if inode.kind() == IdKind::Directory { Operation::Rmdir } else { Operation::Unlink };
        self.permit(Operations::from_iter([removal]))
    }
}

impl LocalChange {
    /// The change as it runs for a mount with this export.
    pub fn confined(&self, rule: Option<&ExportRule>) -> Result<Self, Refusal> {
        let mut change = self.clone();
        let Some(rule) = rule else { return Ok(change) };
        match &mut change.action {
            // Only the gate can tell whether the directory is below the export's root.
            LocalAction::Op { op: Op::SetQuota { .. }, .. } => return Err(Refusal::NotPermitted),
            LocalAction::Op { op, .. } => rule.confine(&mut change.caller, op)?,
            LocalAction::Append(_) if !rule.writable => return Err(Refusal::ReadOnly),
            LocalAction::Append(_) => {
                rule.permit(Operations::from_iter([Operation::Write]))?;
                change.caller = rule.squash_caller(&self.caller);
            }
        }
        Ok(change)
    }
}

fn is_allowed_read_only(op: &Op) -> bool {
    match op {
        Op::Lock { lock, .. } => !lock.held.exclusive,
        Op::Unlock { .. } => true,
        _ => false,
    }
}

impl Operations {
    /// Only `apply` knows whether a rename also removes its target.
    pub fn of_change(op: &Op) -> Self {
        let only = |operation| Self::from_iter([operation]);
        match op {
            Op::Create { .. } | Op::CreateUnnamed { .. } => only(Operation::Create),
            Op::Mkdir { .. } => only(Operation::Mkdir),
            Op::Symlink { .. } => only(Operation::Symlink),
            Op::Link { .. } => only(Operation::Link),
            Op::Mknod { kind, .. } => only(match kind {
                FileKind::Fifo => Operation::Mkfifo,
                FileKind::Socket => Operation::Mksock,
                FileKind::CharDevice | FileKind::BlockDevice => Operation::Mkdev,
                FileKind::Regular | FileKind::Directory | FileKind::Symlink => Operation::Create,
            }),
            Op::Unlink { .. } => only(Operation::Unlink),
            Op::Rmdir { .. } => only(Operation::Rmdir),
            Op::Rename { source_parent, source_name, target_parent, target_name, mode, .. } => Self::those([
                (mode.leaves_whiteout(), Operation::Mkdev),
                (source_name != target_name, Operation::Rename),
                (source_parent != target_parent, Operation::Move),
            ]),
            Op::SetAttr { change, .. } => Self::those([
                (change.size.is_some(), Operation::Truncate),
                (change.mode.is_some(), Operation::Chmod),
                (change.uid.is_some() || change.gid.is_some(), Operation::Chown),
            ]),
            Op::GrantSlices { .. }
            | Op::Commit { .. }
            | Op::Punch { .. }
            | Op::Lengthen { .. }
            | Op::Compact { .. }
            | Op::StoreInline { .. }
            | Op::Rewrite { .. } => only(Operation::Write),
            Op::CopyRange { .. } => Self::from_iter([Operation::Read, Operation::Write]),
            Op::SetXattr { .. } | Op::RemoveXattr { .. } => match op.acl_kind() {
                None => only(Operation::Setxattr),
                Some(AclKind::Default) => only(Operation::Setfacl),
                // It sets the mode.
                Some(AclKind::Access) => Self::from_iter([Operation::Setfacl, Operation::Chmod]),
            },
            Op::SetClass { .. } => only(Operation::Setclass),
            Op::SetFlags { .. } => only(Operation::Setflags),
            Op::AbandonSlices { .. }
            | Op::Lock { .. }
            | Op::Unlock { .. }
            | Op::SetAccessTimes { .. }
            | Op::SetQuota { .. }
            | Op::SetRetention { .. }
            | Op::PurgeTrash { .. }
            | Op::Batch(_) => Self::default(),
        }
    }

    /// The candidates that apply.
    pub fn those<const N: usize>(candidates: [(bool, Operation); N]) -> Self {
        candidates.into_iter().filter_map(|(applies, operation)| applies.then_some(operation)).collect()
    }
}
