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
use std::sync::LazyLock;

pub static ACTIONS: LazyLock<Vec<Entry>> = LazyLock::new(|| {
    vec![
        entry("status", Shows, status::show),
        entry("file du", Reads, file::du::du),
        entry("file find", Reads, file::find::find),
        entry("file holders", Reads, file::holders::holders),
        entry("file show", Reads, file::show),
        entry("snapshot create", Changes, snapshot::create),
        entry("snapshot diff", Reads, snapshot::diff::diff),
        entry("snapshot ls", Reads, snapshot::ls),
        entry("snapshot rm", Changes, snapshot::rm),
        entry("snapshot schedule", ChangesWith(&["keep", "off"]), snapshot::schedule::schedule),
        entry("trash ls", Reads, trash::listing::ls),
        entry("trash purge", Changes, trash::purge),
        entry("trash set", Changes, trash::set),
        entry("trash show", Reads, trash::show),
        entry("quota ls", Reads, quota::ls),
        entry("quota rm", Changes, quota::rm),
        entry("quota set", Changes, quota::set),
        entry("quota show", Reads, quota::show),
        entry("class create", Changes, class::definitions::create),
        entry("class ls", Shows, class::definitions::ls),
        entry("class set", Changes, class::set),
        entry("class show", Reads, class::show),
        entry("cluster group create", Changes, group::create),
        entry("cluster group lead", Changes, group::lead),
        entry("cluster group ls", Shows, group::ls),
        entry("cluster group place", Changes, group::place),
        entry("cluster group rm", Changes, group::rm),
        entry("cluster group split", Changes, group::split),
        entry("cluster session evict", Changes, session::evict),
        entry("cluster session ls", Shows, session::ls),
        entry("cluster session show", Reads, session::show),
        entry("cluster slot balance", ChangesWith(&["switch"]), slot::balance),
        entry("cluster slot ls", Reads, slot::ls),
        entry("cluster slot move", Changes, slot::move_slots),
        entry("cluster upgrade finish", Changes, upgrade::finish),
        entry("cluster upgrade show", Reads, upgrade::show),
        entry("host drain", Changes, host::drain::of_host),
        entry("host label", ChangesWith(&["labels", "remove"]), host::label::of_host),
        entry("host ls", Shows, host::ls::ls),
        entry("host maintenance", Changes, host::maintenance::of_host),
        entry("host ok-to-stop", Reads, host::ok_to_stop::of_hosts),
        entry("host replace", Changes, token::replace_host),
        entry("host rm", Changes, host::remove::rm),
        entry("disk drain", Changes, host::drain::of_disk),
        entry("disk label", ChangesWith(&["labels", "remove"]), host::label::of_disk),
        entry("disk ls", Shows, host::disks::ls),
        entry("disk maintenance", Changes, host::maintenance::of_disk),
        entry("disk ok-to-stop", Reads, host::ok_to_stop::of_disks),
        entry("disk rebalance show", Reads, rebalance::show),
        entry("disk rebalance start", Changes, rebalance::start),
        entry("disk rebalance stop", Changes, rebalance::stop),
        entry("disk rm", Changes, host::retire::rm),
        entry("config ls", Reads, config::ls),
        entry("config reset", Changes, config::reset),
        entry("config set", Changes, config::set),
        entry("backup ls", Reads, backup::ls),
        entry("region init", Changes, region::init),
        entry("region join", Changes, region::join),
        entry("region ls", Reads, region::ls),
        entry("region promote", Changes, region::promote),
        entry("region rm", Changes, region::rm),
        entry("region set", Changes, region::set),
        entry("region trust", Changes, region::trust),
        entry("volume conflict ls", Reads, volume::conflict::ls),
        entry("volume conflict resolve", Changes, volume::conflict::resolve),
        entry("volume create", Changes, volume::adding::create),
        entry("volume join", Changes, volume::adding::join),
        entry("volume ls", Reads, volume::ls),
        entry("volume promote", Changes, volume::orders::promote),
        entry("volume resync", Changes, volume::orders::resync),
        entry("volume rm", Changes, volume::orders::rm),
        entry(
            "volume set",
            ChangesWith(&["invite", "backlog", "held", "cache_size", "failover_after"]),
            volume::limits::set,
        ),
        entry("volume sync", Changes, volume::orders::sync),
        entry("volume unshare", Changes, volume::orders::unshare),
        entry("volume verify", Reads, volume::orders::verify),
        entry("export create", Changes, export::create),
        entry("export keys", Reads, export::keys),
        entry("export ls", Reads, export::ls),
        entry("export rm", Changes, export::rm),
        entry("token create", Changes, token::create),
        entry("token create host", Changes, token::create_for_hosts),
        entry("token create region", Changes, region::token),
        entry("token ls", Reads, credential::ls_tokens),
        entry("token rm", Changes, token::rm),
        entry("security ca show", Reads, authority::show),
        entry("security credential ls", Reads, credential::ls),
        entry("security credential revoke", Changes, credential::revoke),
        entry("security key create", Changes, key::create),
        entry("security key destroy", Changes, key::destroy),
        entry("security key ls", Reads, key::ls),
        entry("security key rotate", Changes, key::rotate),
    ]
});
