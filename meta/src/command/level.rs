//! The format level that each command needs. The leader proposes no command above the committed level, because a
//! replica of an older build would stop at it.

use super::{CommandKind, ModeChange, RebalanceChange};
use crate::exports::ExportCommand;
use crate::state::Setting;
use mooseng_core::level::Level;
use mooseng_core::namespace::Op;

impl CommandKind {
    /// The lowest level at which this command may enter the log. A new field of an old command counts, too: an
    /// older build would skip the field and diverge.
    pub fn level(&self) -> Level {
        match self {
            Self::Mutate { plan: Some(_), .. } | Self::Groups(_) => Level::GROUPS,
            Self::Mutate { op, .. } => op_level(op),
            Self::Hosts(command) => command.level(),
            Self::Export(ExportCommand::Grant(export)) if !export.rule.denied.is_empty() => Level::ACLS,
            Self::Export(_) => Level::HOSTS,
            Self::Backup(_) => Level::HOSTS,
            // The leader checks all servers before it proposes this.
            Self::RaiseLevel { .. } => Level::BASE,
            Self::ServerMode { change: ModeChange::Seal { .. } | ModeChange::Unseal { .. }, .. } => {
                Level::GROUPS
            }
            Self::ServerMode { .. } => Level::HOSTS,
            Self::Rebalance(RebalanceChange::Copy(_)) => Level::GROUPS,
            Self::SetSetting { setting: Setting::RepairShare, .. } => Level::QUOTAS,
            Self::SetSetting { .. } | Self::Rebalance(_) => Level::ACLS,
            Self::Noop
            | Self::OpenSession { .. }
            | Self::CloseSession { .. }
            | Self::ExpireSessions { .. }
            | Self::SetCaching { .. }
            | Self::Collect { .. }
            | Self::DeleteCut { .. }
            | Self::AllotReplica { .. }
            | Self::RegisterServer { .. }
            | Self::RetireServer { .. }
            | Self::ForgetSlices { .. }
            | Self::MovePart { .. } => Level::BASE,
        }
    }

    /// Clears the fields that have no effect at `level`, so that the command keeps the bytes of that level.
    pub(crate) fn lower_to(&mut self, level: Level) {
        if level < Level::ACLS
            && let Self::Mutate { op, .. } = self
            && let Op::Mkdir { umasked, .. } | Op::Create { umasked, .. } | Op::Mknod { umasked, .. } = op
        {
            *umasked = 0;
        }
    }
}

fn op_level(op: &Op) -> Level {
    match op {
        Op::SetQuota { .. } => Level::QUOTAS,
        _ if op.acl_kind().is_some() => Level::ACLS,
        Op::Mkdir { umasked: 1.., .. } | Op::Create { umasked: 1.., .. } | Op::Mknod { umasked: 1.., .. } => {
            Level::ACLS
        }
        Op::Mkdir { .. }
        | Op::Create { .. }
        | Op::Unlink { .. }
        | Op::Rmdir { .. }
        | Op::Rename { .. }
        | Op::Link { .. }
        | Op::SetAttr { .. }
        | Op::GrantSlices { .. }
        | Op::AbandonSlices { .. }
        | Op::Commit { .. }
        | Op::Compact { .. }
        | Op::StoreInline { .. }
        | Op::Punch { .. }
        | Op::Lengthen { .. }
        | Op::CopyRange { .. }
        | Op::SetClass { .. }
        | Op::Symlink { .. }
        | Op::Mknod { .. }
        | Op::SetXattr { .. }
        | Op::RemoveXattr { .. }
        | Op::Lock { .. }
        | Op::Unlock { .. }
        | Op::SetAccessTimes { .. }
        | Op::SetFlags { .. } => Level::BASE,
    }
}
