//! How much of their budgets for metadata this server and its peers use. Pure.

use mooseng_core::id::{GroupId, ServerId};
use mooseng_core::time::Instant;
use mooseng_net::memory::MemoryLevel;
use mooseng_net::proto::cluster::MetadataMemory;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// A server that has been silent for this long no longer keeps its groups from growing.
const AGE_MAX: Duration = Duration::from_secs(10);
/// From this use of a budget on, the trash gives way. Growth is refused only later.
const PURGE_PERCENT: u64 = 90;
const PURGE_REPORTED_WITHIN: Duration = Duration::from_secs(2);

#[derive(Default)]
pub struct KnownMemory {
    /// The size of each replica on this server, and their sum.
    replicas: BTreeMap<GroupId, u64>,
    own: MetadataMemory,
    /// The part of each replica that its trash takes, unless that is empty.
    trash: BTreeMap<GroupId, u64>,
    trash_reported_until: Instant,
    /// The groups that refuse growth for lack of disk space, and whose trash is large enough to matter.
    short_of_disk: BTreeSet<GroupId>,
    /// From the last heartbeat of each peer.
    peers: BTreeMap<ServerId, (MetadataMemory, Instant)>,
}

impl KnownMemory {
    pub fn set_budget(&mut self, budget: u64) {
        self.own.budget = budget;
    }

    pub fn set_replica(&mut self, group: GroupId, bytes: u64, trash: u64) {
        _ = if trash > 0 { self.trash.insert(group, trash) } else { self.trash.remove(&group) };
        self.own.used += bytes;
        self.own.used -= self.replicas.insert(group, bytes).unwrap_or(0);
    }

    pub(crate) fn set_short_of_disk(&mut self, group: GroupId, is_short: bool) {
        _ = if is_short { self.short_of_disk.insert(group) } else { self.short_of_disk.remove(&group) };
    }

    /// Must the leader of a group with replicas on `peers` purge trash early? All trash may take a tenth of the budget.
    pub fn must_purge(&self, group: GroupId, peers: impl Iterator<Item = ServerId>, now: Instant) -> bool {
        let Some(own) = self.trash.get(&group) else { return false };
        let is_too_large = MetadataMemory { used: self.trash.values().sum(), ..self.own }.percent() >= 10;
        // The groups with the most go first, as long as there is time.
        let has_much = self.trash.values().all(|other| *own >= other / 2);
        let servers = peers.filter_map(|server| self.of_peer(server, now)).chain([self.own]);
        let fullest = servers.max_by_key(|memory| memory.percent()).unwrap_or(self.own);
        let is_short = is_too_large || fullest.percent() >= PURGE_PERCENT;
        (is_short && has_much)
            || fullest.level() >= MemoryLevel::NearlyFull
            || self.short_of_disk.contains(&group)
    }

    pub(crate) fn note_trash(&mut self, now: Instant) {
        if !self.trash.is_empty() {
            self.trash_reported_until = now + PURGE_REPORTED_WITHIN;
        }
    }

    /// Does a replica on this server have trash, or may the reports of its peers still count some?
    pub(crate) fn counts_trash(&self, now: Instant) -> bool {
        !self.trash.is_empty() || now < self.trash_reported_until
    }

    pub fn set_peer(&mut self, server: ServerId, memory: MetadataMemory, now: Instant) {
        self.peers.insert(server, (memory, now));
    }

    pub fn own(&self) -> MetadataMemory {
        self.own
    }

    pub fn of_peer(&self, server: ServerId, now: Instant) -> Option<MetadataMemory> {
        self.peers.get(&server).filter(|(_, heard)| now < *heard + AGE_MAX).map(|(memory, _)| *memory)
    }

    /// The level of the fullest among this server and these peers. Every replica must hold what a leader admits.
    pub fn level_with(&self, peers: impl Iterator<Item = ServerId>, now: Instant) -> MemoryLevel {
        self.level_after_freeing(0, peers, now)
    }

    /// The same, once each of them has freed `bytes`.
    pub fn level_after_freeing(
        &self,
        bytes: u64,
        peers: impl Iterator<Item = ServerId>,
        now: Instant,
    ) -> MemoryLevel {
        let level = |memory: MetadataMemory| {
            MetadataMemory { used: memory.used.saturating_sub(bytes), ..memory }.level()
        };
        peers
            .filter_map(|server| self.of_peer(server, now))
            .map(level)
            .fold(level(self.own), MemoryLevel::max)
    }
}
