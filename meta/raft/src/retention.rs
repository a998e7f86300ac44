//! Keeps compacted log entries for readers that are no members, such as metaloggers. All groups of a server share it.
//!
//! ```text
//!   evicted      retained here        in the replica's log
//!  .........|==================|--------------------------| applied
//!           ^ the slowest reader, unless the limit is reached
//! ```
//!
//! No group ever waits for a reader. At the limit, the oldest entries go, and a reader that needs them has a gap.

use crate::replica::CommittedEntry;
use futures::channel::oneshot;
use mooseng_core::id::GroupId;
use mooseng_core::identity::Principal;
use mooseng_core::sync::Mutex;
use mooseng_core::time::Instant;
use mooseng_core::{plant, probe};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

#[cfg(test)]
mod tests;

/// A further reader replaces the one that has been silent for longest.
pub const READERS_MAX: usize = 16;
/// Beyond the limit, the largest group loses at most this many entries before the sizes are compared again.
const EVICTION_ENTRIES_MAX: usize = 256;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct RetentionConfig {
    /// Max bytes of retained entries, for all groups together.
    pub bytes_max: u64,
    /// A reader that has been silent for this long is forgotten.
    pub reader_lifetime: Duration,
    /// A reply ends with the entry that reaches this size. That entry may have 512 KiB, and a message only 1 MiB.
    pub reply_bytes_max: u64,
    /// For how long the replica of a removed group waits for readers.
    pub removed_group_wait: Duration,
}

impl Default for RetentionConfig {
    fn default() -> Self {
        Self {
            bytes_max: 256 << 20,
            reader_lifetime: Duration::from_secs(3_600),
            reply_bytes_max: 448 << 10,
            removed_group_wait: Duration::from_secs(60),
        }
    }
}

/// How far a running replica is.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Progress {
    pub applied: u64,
    pub leads: bool,
}

#[derive(Default)]
pub struct Retention {
    config: RetentionConfig,
    /// The part of the server's memory budget that the states leave free.
    free_memory: Option<u64>,
    bytes: u64,
    groups: BTreeMap<GroupId, RetainedGroup>,
    readers: BTreeMap<Principal, LogReader>,
    /// The calls that wait for an entry of one of these groups. They wake when their sender is dropped.
    waiters: Vec<(BTreeSet<GroupId>, oneshot::Sender<()>)>,
}

#[derive(Default)]
struct RetainedGroup {
    progress: Progress,
    /// Ascending. An installed snapshot leaves a hole.
    entries: VecDeque<CommittedEntry>,
    bytes: u64,
    removed_at: Option<Instant>,
}

struct LogReader {
    heard: Instant,
    /// It needs all entries of any other group.
    positions: BTreeMap<GroupId, u64>,
}

pub type SharedRetention = Arc<Mutex<Retention>>;

/// The memory that an entry takes, in a queue that may be half empty.
pub fn entry_memory(entry: &CommittedEntry) -> u64 {
    (entry.data.len() + entry.context.len() + 2 * size_of::<CommittedEntry>()) as u64
}

/// The entries that follow `after` without a hole, up to the one that reaches `bytes_max`.
pub fn page(
    entries: impl Iterator<Item = CommittedEntry>,
    after: u64,
    bytes_max: u64,
) -> Vec<CommittedEntry> {
    let mut page = Vec::new();
    let mut bytes = 0;
    for entry in entries {
        if entry.index - 1 != after + page.len() as u64 {
            break;
        }
        bytes += entry_memory(&entry);
        page.push(entry);
        if bytes >= bytes_max {
            break;
        }
    }
    page
}

impl Retention {
    pub fn shared(config: RetentionConfig) -> SharedRetention {
        Arc::new(Mutex::new(Self { config, ..Self::default() }))
    }

    /// Records that a reader has the entries up to these positions, and needs the later ones.
    pub fn hear(&mut self, reader: &Principal, positions: &[(GroupId, u64)], now: Instant) {
        if self.readers.len() >= READERS_MAX && !self.readers.contains_key(reader) {
            let oldest = self.readers.iter().min_by_key(|(_, other)| other.heard);
            let oldest = oldest.map(|(name, _)| name.clone()).expect("there are readers");
            self.readers.remove(&oldest);
        }
        let new = LogReader { heard: now, positions: BTreeMap::new() };
        let reader = self.readers.entry(reader.clone()).or_insert(new);
        reader.heard = now;
        reader.positions.extend(positions.iter().copied());
        for (group, _) in positions {
            self.release(*group);
        }
    }

    /// Forgets silent and revoked readers, and shrinks to the memory that the states leave free.
    pub fn tidy(&mut self, now: Instant, free_memory: Option<u64>, is_revoked: impl Fn(&Principal) -> bool) {
        let lifetime = self.config.reader_lifetime;
        self.readers.retain(|name, reader| now < reader.heard + lifetime && !is_revoked(name));
        for group in Vec::from_iter(self.groups.keys().copied()) {
            self.release(group);
        }
        self.free_memory = free_memory;
        self.evict();
    }

    /// The position of the slowest reader. `None` without readers.
    pub fn needed_after(&self, group: GroupId) -> Option<u64> {
        self.readers.values().map(|reader| reader.positions.get(&group).copied().unwrap_or(0)).min()
    }

    /// Takes ascending entries that the replica is about to compact.
    pub fn keep(&mut self, group: GroupId, entries: Vec<CommittedEntry>) {
        let retained = self.groups.entry(group).or_default();
        let last = retained.entries.back().map_or(0, |entry| entry.index);
        for entry in entries.into_iter().filter(|entry| entry.index > last) {
            retained.bytes += entry_memory(&entry);
            self.bytes += entry_memory(&entry);
            retained.entries.push_back(entry);
        }
        self.release(group);
        plant!("retention-has-no-limit", self.evict(), ());
    }

    /// The retained entries after this index.
    pub fn entries(&self, group: GroupId, after: u64) -> impl Iterator<Item = CommittedEntry> {
        self.groups.get(&group).into_iter().flat_map(move |retained| {
            let start = retained.entries.partition_point(|entry| entry.index <= after);
            retained.entries.range(start..).cloned()
        })
    }

    /// Records the progress of a replica, and wakes the calls that wait for it.
    pub fn publish(&mut self, group: GroupId, progress: Progress) {
        self.groups.entry(group).or_default().progress = progress;
        self.waiters.retain(|(groups, _)| !groups.contains(&group));
    }

    /// Forgets a replica that has stopped.
    pub fn remove(&mut self, group: GroupId) {
        self.bytes -= self.groups.remove(&group).map_or(0, |retained| retained.bytes);
    }

    pub fn progress(&self) -> BTreeMap<GroupId, Progress> {
        self.groups.iter().map(|(group, retained)| (*group, retained.progress)).collect()
    }

    /// `None` if a replica has applied an entry after its position. Otherwise the result ends when one may have.
    pub fn wait(&mut self, positions: &[(GroupId, u64)]) -> Option<oneshot::Receiver<()>> {
        let applied =
            |group: &GroupId| self.groups.get(group).map_or(0, |retained| retained.progress.applied);
        if positions.iter().any(|(group, after)| applied(group) > *after) {
            return None;
        }
        let (sender, receiver) = oneshot::channel();
        self.waiters.retain(|(_, waiter)| !waiter.is_canceled());
        self.waiters.push((positions.iter().map(|(group, _)| *group).collect(), sender));
        Some(receiver)
    }

    /// Must the replica of this removed group stay for a reader? The wait begins with the first call.
    /// Even a reader that has all entries needs it, to learn that there are no more.
    pub fn holds_removed(&mut self, group: GroupId, now: Instant) -> bool {
        let has_reader = self.needed_after(group).is_some();
        let Some(retained) = self.groups.get_mut(&group) else { return false };
        let end = *retained.removed_at.get_or_insert(now) + self.config.removed_group_wait;
        has_reader && now < end
    }

    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    pub fn bytes_max(&self) -> u64 {
        self.config.bytes_max.min(self.free_memory.unwrap_or(u64::MAX))
    }

    /// Drops the entries that all readers have.
    fn release(&mut self, group: GroupId) {
        let needed = self.needed_after(group).unwrap_or(u64::MAX);
        while self.drop_first(group, needed) {}
    }

    fn evict(&mut self) {
        while self.bytes > self.bytes_max() {
            probe!("a server evicts log entries that a reader lacks");
            let largest = self.groups.iter().max_by_key(|(_, retained)| retained.bytes);
            let group = *largest.expect("some group has the bytes").0;
            for _ in 0..EVICTION_ENTRIES_MAX {
                if self.bytes <= self.bytes_max() || !self.drop_first(group, u64::MAX) {
                    break;
                }
            }
        }
    }

    /// Drops a group's oldest entry, unless it follows `index_max`. Returns whether it did.
    fn drop_first(&mut self, group: GroupId, index_max: u64) -> bool {
        let Some(retained) = self.groups.get_mut(&group) else { return false };
        let Some(entry) = retained.entries.pop_front_if(|entry| entry.index <= index_max) else {
            return false;
        };
        retained.bytes -= entry_memory(&entry);
        self.bytes -= entry_memory(&entry);
        if retained.entries.len() <= retained.entries.capacity() / 4 {
            retained.entries.shrink_to(2 * retained.entries.len());
        }
        true
    }
}
