//! Which data are encrypted under which key, and which servers cannot open the keys. Pure.

use crate::survey::Survey;
use crate::timestamp::Timestamp;
use crate::words::{count, human_size};
use mooseng_core::extent::SliceInfo;
use mooseng_core::key::SliceSecret;
use mooseng_net::proto::keys::{KeyReport, KeyUse, KeyVersionStatus};
use serde::Serialize;
use utoipa::ToSchema;

/// Is the key of a slice in a map destroyed? The leader unwraps all others.
pub fn is_erased(slice: &SliceInfo) -> bool {
    matches!(slice.key, Some(SliceSecret::Wrapped(_)))
}

pub fn state_name(status: &KeyVersionStatus) -> &'static str {
    match status.used {
        _ if status.current => "current",
        None => "unused",
        Some(used) if used.held_slices == used.slices => "held",
        Some(_) if status.replaced => "rewriting",
        Some(_) => "earlier",
    }
}

pub(crate) fn facts(report: &KeyReport) -> Vec<String> {
    let mut facts = Vec::new();
    if !report.complete {
        return facts;
    }
    let in_files = |used: Option<KeyUse>| used.filter(|used| used.slices > used.held_slices);
    if let Some(used) = in_files(report.without_key) {
        facts.push(format!("{} are not encrypted", human_size(used.bytes)));
    }
    let replaced = report.versions.iter().filter(|status| status.replaced).filter_map(|status| status.used);
    if let bytes @ 1.. = replaced.map(|used| used.bytes).fold(0, u64::saturating_add) {
        facts.push(format!("{} wait for a new key", human_size(bytes)));
    }
    if let Some(used) = in_files(report.erased) {
        let slices = count(used.slices - used.held_slices, "slice");
        let size = human_size(used.bytes);
        facts.push(format!(
            "{size} in {slices} are erased with their key; to free the space, remove the files of `mooseng file find --unreadable`"
        ));
    }
    facts
}

/// A line for each server that cannot open some key, and whether it leads a group, whose data then wait.
pub(crate) fn locked_servers(survey: &Survey) -> impl Iterator<Item = (String, bool)> + '_ {
    survey.servers.iter().filter_map(|server| {
        let locked = server.health.as_ref().ok()?.locked_keys;
        let status = server.status.as_ref().ok()?;
        let leads = status.groups.iter().any(|group| group.leader != 0 && group.leader == group.replica);
        let line = format!(
            "server {} at {} cannot open {}, so reads and writes wait while it leads a group; copy master.key from \
             another metadata host, and restart it",
            status.server,
            server.address,
            count(locked.into(), "key version")
        );
        (locked > 0).then_some((line, leads))
    })
}

/// The amounts are null while a group is silent or a slot moves.
#[derive(Clone, Serialize, ToSchema)]
pub struct Keys {
    versions: Vec<ListedKey>,
    without_key: Option<KeyAmounts>,
    erased: Option<KeyAmounts>,
}

impl Keys {
    pub fn of(report: &KeyReport) -> Self {
        let amounts = |used: Option<KeyUse>| {
            let KeyUse { slices, bytes, held_slices } = used.unwrap_or_default();
            report.complete.then_some(KeyAmounts { slices, bytes, held_slices })
        };
        let versions = report.versions.iter().map(|status| ListedKey {
            key: status.name.clone(),
            version: status.version,
            created: Timestamp::from_nanos(status.created),
            state: state_name(status),
            used: amounts(status.used),
        });
        Self {
            versions: versions.collect(),
            without_key: amounts(report.without_key),
            erased: amounts(report.erased),
        }
    }
}

#[derive(Clone, Serialize, ToSchema)]
pub struct ListedKey {
    key: String,
    version: u32,
    created: Timestamp,
    state: &'static str,
    used: Option<KeyAmounts>,
}

#[derive(Clone, Serialize, ToSchema)]
pub struct KeyAmounts {
    slices: u64,
    bytes: u64,
    held_slices: u64,
}
