//! Counts the slices that need each key version.

use super::ClassKeys;
use crate::State;
use mooseng_core::key::KeyVersion;
use mooseng_net::proto::keys::{KeyReport, KeyUse, KeyVersionStatus};
use std::collections::BTreeMap;

/// By raw key version, with 0 for none. Only a version that some slice needs has an entry.
pub type KeyUses = BTreeMap<u32, KeyUse>;

impl State {
    /// Also counts the slices that a volume has logged, but that become live only when its home replies.
    pub fn key_use(&self) -> KeyUses {
        let mut uses = KeyUses::new();
        let mut include = |version: Option<KeyVersion>, used: KeyUse| {
            uses.entry(version.map_or(0, KeyVersion::to_raw)).or_default().include(used);
        };
        for (format, total) in self.data.format_totals() {
            let slices = total.slices + total.inline + total.held;
            include(format.key, KeyUse { slices, bytes: total.plain, held_slices: total.held });
        }
        for info in self.forwarded_slices() {
            include(info.format.key, KeyUse { slices: 1, bytes: info.plain_length.into(), held_slices: 0 });
        }
        uses
    }
}

impl ClassKeys {
    /// Sums what the groups have counted. `complete` says that they have counted all slots.
    pub fn report<'a>(&self, groups: impl IntoIterator<Item = &'a KeyUses>, complete: bool) -> KeyReport {
        let mut report = KeyReport { complete, ..KeyReport::default() };
        let mut uses = BTreeMap::<KeyVersion, KeyUse>::new();
        for (raw, used) in groups.into_iter().flatten() {
            let sum = match KeyVersion::from_raw(*raw) {
                None | Some(KeyVersion::PUBLIC) => report.without_key.get_or_insert_default(),
                Some(version) if self.is_destroyed(version) => report.erased.get_or_insert_default(),
                Some(version) => uses.entry(version).or_default(),
            };
            sum.include(*used);
        }
        let active = self.active();
        let versions = self.versions.iter().filter(|(_, record)| !record.is_pending);
        report.versions.extend(versions.map(|(version, record)| KeyVersionStatus {
            name: record.name.to_string(),
            version: version.to_raw(),
            created: record.created.0,
            current: self.newest.get(&record.name) == Some(version),
            active: active.contains(version),
            replaced: record.is_replaced,
            used: uses.get(version).copied(),
        }));
        report
    }
}
