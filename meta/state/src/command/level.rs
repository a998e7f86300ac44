//! What a command needs of the cluster. The leader proposes no command above the committed level, because a replica
//! of an older build would stop at it.

use super::CommandKind;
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
}
