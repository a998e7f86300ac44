//! Finds the groups that do not answer. A change must not wait for one: it would hold up its client's other changes.

use mooseng_core::id::GroupId;
use mooseng_core::plant;
use mooseng_core::time::Instant;
use std::collections::BTreeMap;
use std::time::Duration;

/// A group is silent if changes have waited this long without any message from it. A failover takes less.
const SILENT_AFTER: Duration = Duration::from_secs(2);
/// It counts as silent until its next message, or for this long after the last wait.
const SILENT_FOR: Duration = Duration::from_secs(30);

#[derive(Clone, Copy)]
struct Waits {
    first: Instant,
    last: Instant,
}

#[derive(Default)]
pub(super) struct SilentGroups(BTreeMap<GroupId, Waits>);

impl SilentGroups {
    pub(super) fn on_message(&mut self, group: GroupId) {
        self.0.remove(&group);
    }

    /// Records that a change still waits for these groups. Returns whether one of them is silent.
    pub(super) fn on_wait(&mut self, groups: impl Iterator<Item = GroupId>, now: Instant) -> bool {
        let mut is_any_silent = false;
        for group in groups {
            let first = match self.0.get(&group) {
                Some(waits) if now < waits.last + SILENT_AFTER || self.contains(group, now) => waits.first,
                _ => now,
            };
            self.0.insert(group, Waits { first, last: now });
            is_any_silent |= self.contains(group, now);
        }
        is_any_silent
    }

    pub(super) fn contains(&self, group: GroupId, now: Instant) -> bool {
        let is_silent =
            |waits: &Waits| waits.last >= waits.first + SILENT_AFTER && now < waits.last + SILENT_FOR;
        self.0.get(&group).is_some_and(is_silent) && plant!("change-waits-for-a-silent-group", true, false)
    }
}
