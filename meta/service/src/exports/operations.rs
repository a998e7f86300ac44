//! Maps requests to the operations that an export can deny.

use crate::request::ReadRequest;
use mooseng_core::export::{Operation, Operations};
use mooseng_core::id::IdKind;
use mooseng_core::namespace::{Access, AclKind, FileKind, Op, Query};

/// Only `apply` knows whether a rename also removes its target.
pub(super) fn of_change(op: &Op) -> Operations {
    let only = |operation| Operations::from_iter([operation]);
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
        Op::Rename { source_parent, source_name, target_parent, target_name, mode } => those([
            (mode.leaves_whiteout(), Operation::Mkdev),
            (source_name != target_name, Operation::Rename),
            (source_parent != target_parent, Operation::Move),
        ]),
        Op::SetAttr { change, .. } => those([
            (change.size.is_some(), Operation::Truncate),
            (change.mode.is_some(), Operation::Chmod),
            (change.uid.is_some() || change.gid.is_some(), Operation::Chown),
        ]),
        Op::GrantSlices { .. }
        | Op::Commit { .. }
        | Op::Punch { .. }
        | Op::Lengthen { .. }
        | Op::Compact { .. }
        | Op::StoreInline { .. } => only(Operation::Write),
        Op::CopyRange { .. } => Operations::from_iter([Operation::Read, Operation::Write]),
        Op::SetXattr { .. } | Op::RemoveXattr { .. } => match op.acl_kind() {
            None => only(Operation::Setxattr),
            Some(AclKind::Default) => only(Operation::Setfacl),
            // It sets the mode.
            Some(AclKind::Access) => Operations::from_iter([Operation::Setfacl, Operation::Chmod]),
        },
        Op::SetClass { .. } => only(Operation::Setclass),
        Op::SetFlags { .. } => only(Operation::Setflags),
        Op::AbandonSlices { .. }
        | Op::Lock { .. }
        | Op::Unlock { .. }
        | Op::SetAccessTimes { .. }
        | Op::SetQuota { .. } => Operations::default(),
    }
}

/// Only maps, listings and totals show contents. An open fails, too, so that programs get the error early.
pub(super) fn of_read(request: &ReadRequest) -> Operations {
    match request {
        ReadRequest::Query { query, .. } => those([
            (matches!(query, Query::Map { .. }), Operation::Read),
            (matches!(query, Query::ReadDir { .. } | Query::Usage { .. }), Operation::Readdir),
        ]),
        ReadRequest::Open { inode, access, writes, .. } if inode.kind() == IdKind::File => {
            those([(access.contains(Access::READ), Operation::Read), (*writes, Operation::Write)])
        }
        _ => Operations::default(),
    }
}

fn those<const N: usize>(candidates: [(bool, Operation); N]) -> Operations {
    candidates.into_iter().filter_map(|(applies, operation)| applies.then_some(operation)).collect()
}
