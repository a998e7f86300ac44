//! What a command needs of the cluster. The leader proposes no command above the committed level, because a replica
//! of an older build would stop at it.

use super::{CommandKind, ModeChange, RebalanceChange};
use mooseng_core::level::Level;
use mooseng_core::setting::Setting;

impl CommandKind {
    /// The lowest level at which this command may enter the log. A new field of an old command counts, too: an
    /// older build would skip the field and diverge.
    pub fn level(&self) -> Level {
        match self {
            Self::SetSetting { setting: Setting::Test, .. } => Level::TEST,
            _ => Level::OLDEST,
        }
    }

    /// Must a cluster's only group refuse this command until [`Self::TakeOver`]?
    pub fn needs_several_groups(&self) -> bool {
        matches!(
            self,
            Self::Groups(_)
                | Self::ServerMode { change: ModeChange::Seal { .. } | ModeChange::Unseal { .. }, .. }
                | Self::Rebalance(RebalanceChange::Copy(_))
        )
    }
}
