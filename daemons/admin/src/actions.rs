//! All actions. This list yields their commands, their routes, the OpenAPI description and the reference.

pub mod authority;
pub mod backup;
pub mod class;
pub mod config;
pub mod credential;
pub mod export;
pub mod federation;
pub mod file;
pub mod group;
pub mod host;
pub mod key;
pub mod quota;
pub mod rebalance;
pub mod region;
pub mod session;
pub mod slot;
pub mod snapshot;
pub mod status;
pub mod token;
pub mod trash;
pub mod upgrade;
pub mod volume;

use crate::action::Effect::{Changes, ChangesWith, Reads, Shows};
use crate::action::{Entry, entry};

pub const ACTIONS: &[Entry] = &[
    entry::<status::ShowStatus>("status", Shows),
    entry::<file::du::FileDu>("file du", Reads),
    entry::<file::find::FileFind>("file find", Reads),
    entry::<file::holders::FileHolders>("file holders", Reads),
    entry::<file::FileShow>("file show", Reads),
    entry::<snapshot::SnapshotCreate>("snapshot create", Changes),
    entry::<snapshot::diff::SnapshotDiff>("snapshot diff", Reads),
    entry::<snapshot::SnapshotLs>("snapshot ls", Reads),
    entry::<snapshot::SnapshotRm>("snapshot rm", Changes),
    entry::<snapshot::schedule::SnapshotSchedule>("snapshot schedule", ChangesWith(&["keep", "off"])),
    entry::<trash::listing::TrashLs>("trash ls", Reads),
    entry::<trash::TrashPurge>("trash purge", Changes),
    entry::<trash::TrashSet>("trash set", Changes),
    entry::<trash::TrashShow>("trash show", Reads),
    entry::<quota::QuotaLs>("quota ls", Reads),
    entry::<quota::QuotaRm>("quota rm", Changes),
    entry::<quota::QuotaSet>("quota set", Changes),
    entry::<quota::QuotaShow>("quota show", Reads),
    entry::<class::definitions::ClassCreate>("class create", Changes),
    entry::<class::definitions::ClassLs>("class ls", Shows),
    entry::<class::ClassSet>("class set", Changes),
    entry::<class::ClassShow>("class show", Reads),
    entry::<group::GroupCreate>("cluster group create", Changes),
    entry::<group::GroupLead>("cluster group lead", Changes),
    entry::<group::GroupLs>("cluster group ls", Shows),
    entry::<group::GroupPlace>("cluster group place", Changes),
    entry::<group::GroupRm>("cluster group rm", Changes),
    entry::<group::GroupSplit>("cluster group split", Changes),
    entry::<session::SessionEvict>("cluster session evict", Changes),
    entry::<session::SessionLs>("cluster session ls", Shows),
    entry::<session::SessionShow>("cluster session show", Reads),
    entry::<slot::SlotBalance>("cluster slot balance", ChangesWith(&["switch"])),
    entry::<slot::SlotLs>("cluster slot ls", Reads),
    entry::<slot::SlotMove>("cluster slot move", Changes),
    entry::<upgrade::UpgradeFinish>("cluster upgrade finish", Changes),
    entry::<upgrade::UpgradeShow>("cluster upgrade show", Reads),
    entry::<host::drain::HostDrain>("host drain", Changes),
    entry::<host::label::HostLabel>("host label", ChangesWith(&["labels", "remove"])),
    entry::<host::ls::HostLs>("host ls", Shows),
    entry::<host::maintenance::HostMaintenance>("host maintenance", Changes),
    entry::<host::ok_to_stop::HostOkToStop>("host ok-to-stop", Reads),
    entry::<token::HostReplace>("host replace", Changes),
    entry::<host::remove::HostRm>("host rm", Changes),
    entry::<host::drain::DiskDrain>("disk drain", Changes),
    entry::<host::label::DiskLabel>("disk label", ChangesWith(&["labels", "remove"])),
    entry::<host::disks::DiskLs>("disk ls", Shows),
    entry::<host::maintenance::DiskMaintenance>("disk maintenance", Changes),
    entry::<host::ok_to_stop::DiskOkToStop>("disk ok-to-stop", Reads),
    entry::<rebalance::RebalanceShow>("disk rebalance show", Reads),
    entry::<rebalance::RebalanceStart>("disk rebalance start", Changes),
    entry::<rebalance::RebalanceStop>("disk rebalance stop", Changes),
    entry::<host::retire::DiskRm>("disk rm", Changes),
    entry::<config::ConfigLs>("config ls", Reads),
    entry::<config::ConfigReset>("config reset", Changes),
    entry::<config::ConfigSet>("config set", Changes),
    entry::<backup::BackupLs>("backup ls", Reads),
    entry::<region::RegionInit>("region init", Changes),
    entry::<region::RegionJoin>("region join", Changes),
    entry::<region::RegionLs>("region ls", Reads),
    entry::<region::RegionPromote>("region promote", Changes),
    entry::<region::RegionRm>("region rm", Changes),
    entry::<region::RegionSet>("region set", Changes),
    entry::<region::RegionTrust>("region trust", Changes),
    entry::<volume::conflict::ConflictLs>("volume conflict ls", Reads),
    entry::<volume::conflict::ConflictResolve>("volume conflict resolve", Changes),
    entry::<volume::adding::VolumeCreate>("volume create", Changes),
    entry::<volume::adding::VolumeJoin>("volume join", Changes),
    entry::<volume::VolumeLs>("volume ls", Reads),
    entry::<volume::orders::VolumePromote>("volume promote", Changes),
    entry::<volume::orders::VolumeResync>("volume resync", Changes),
    entry::<volume::orders::VolumeRm>("volume rm", Changes),
    entry::<volume::limits::VolumeSet>(
        "volume set",
        ChangesWith(&["invite", "backlog", "held", "cache_size", "failover_after"]),
    ),
    entry::<volume::orders::VolumeSync>("volume sync", Changes),
    entry::<volume::orders::VolumeUnshare>("volume unshare", Changes),
    entry::<volume::orders::VolumeVerify>("volume verify", Reads),
    entry::<export::ExportCreate>("export create", Changes),
    entry::<export::ExportKeys>("export keys", Reads),
    entry::<export::ExportLs>("export ls", Reads),
    entry::<export::ExportRm>("export rm", Changes),
    entry::<token::TokenCreate>("token create", Changes),
    entry::<token::HostToken>("token create host", Changes),
    entry::<region::RegionToken>("token create region", Changes),
    entry::<credential::TokenLs>("token ls", Reads),
    entry::<token::TokenRm>("token rm", Changes),
    entry::<authority::CaShow>("security ca show", Reads),
    entry::<credential::CredentialLs>("security credential ls", Reads),
    entry::<credential::CredentialRevoke>("security credential revoke", Changes),
    entry::<key::KeyCreate>("security key create", Changes),
    entry::<key::KeyDestroy>("security key destroy", Changes),
    entry::<key::KeyLs>("security key ls", Reads),
    entry::<key::KeyRotate>("security key rotate", Changes),
];
