//! How much of their budgets for metadata this server and its peers use, and when the trash gives way. Pure.

use mooseng_core::id::{GroupId, ServerId};
use mooseng_core::time::Instant;
use mooseng_net::memory::MemoryLevel;
use mooseng_net::proto::cluster::MetadataMemory;
use std::collections::BTreeMap;
use std::time::Duration;

/// A server that has been silent for this long no longer keeps its groups from growing.
const AGE_MAX: Duration = Duration::from_secs(10);
/// From this use of a budget on, the trash gives way. Growth is refused only later.
const PURGE_PERCENT: u64 = 90;
const PURGE_REPORTED_WITHIN: Duration = Duration::from_secs(2);
/// A purge frees disk space with the next Raft snapshot, or with the deletion of parts on the same file system.
/// That takes this long, and the time to write the snapshots.
const DISK_DELAY: Duration = Duration::from_secs(15);
const SNAPSHOT_BYTES_PER_MS: u64 = 5_000;
/// A leader notes its lack of disk space again within this time.
const SHORTAGE_LIFETIME: Duration = Duration::from_secs(1);

/// A group that this server leads refuses growth. All groups share the disk, so all give way: first down to half of
/// the largest trash, and after one delay down to nothing.
struct DiskShortage {
    noted_at: Instant,
    half_until: Instant,
    /// Later removals free their space as if there were no trash, so they prolong no wait.
    waits_until: Instant,
}

#[derive(Default)]
pub struct KnownMemory {
    /// The size of each replica on this server, and their sum.
    replicas: BTreeMap<GroupId, u64>,
    own: MetadataMemory,
    /// The part of each replica that its trash takes, unless that is empty.
    trash: BTreeMap<GroupId, u64>,
    /// When a replica last had trash.
    trash_seen_at: Option<Instant>,
    disk_shortage: Option<DiskShortage>,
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

    pub(crate) fn note_disk_shortage(&mut self, now: Instant) {
        if let Some(shortage) = &mut self.disk_shortage {
            shortage.noted_at = now;
            if now >= shortage.half_until {
                self.own.trash_max = Some(0);
            }
            return;
        }
        let delay = self.disk_delay();
        let largest = self.trash.values().max();
        let waits_until = match largest {
            Some(_) => now + 2 * delay,
            None => self.trash_seen_at.map_or(now, |at| at + delay),
        };
        self.own.trash_max = Some(largest.map_or(0, |bytes| bytes / 2));
        self.disk_shortage = Some(DiskShortage { noted_at: now, half_until: now + delay, waits_until });
    }

    /// If the disk is full: may a purge still free some of it?
    pub(crate) fn expects_disk_space(&self, now: Instant) -> bool {
        match &self.disk_shortage {
            Some(shortage) => now < shortage.waits_until,
            None => self.had_trash_within(self.disk_delay(), now),
        }
    }

    fn disk_delay(&self) -> Duration {
        DISK_DELAY + Duration::from_millis(self.own.used / SNAPSHOT_BYTES_PER_MS)
    }

    /// Must the leader of a group with replicas on `peers` purge trash early? All trash may take a tenth of the budget.
    pub fn must_purge(&self, group: GroupId, peers: impl Iterator<Item = ServerId>, now: Instant) -> bool {
        let Some(own) = self.trash.get(&group) else { return false };
        let is_too_large = MetadataMemory { used: self.trash.values().sum(), ..self.own }.percent() >= 10;
        // The groups with the most go first, as long as there is time.
        let has_much = self.trash.values().all(|other| *own >= other / 2);
        let servers = Vec::from_iter(peers.filter_map(|server| self.of_peer(server, now)).chain([self.own]));
        let lacks_disk = servers.iter().any(|memory| memory.trash_max.is_some_and(|max| *own > max));
        let fullest = servers.into_iter().max_by_key(|memory| memory.percent()).unwrap_or(self.own);
        let is_short = is_too_large || fullest.percent() >= PURGE_PERCENT;
        (is_short && has_much) || fullest.level() >= MemoryLevel::NearlyFull || lacks_disk
    }

    pub(crate) fn tick(&mut self, now: Instant) {
        if !self.trash.is_empty() {
            self.trash_seen_at = Some(now);
        }
        if self.disk_shortage.take_if(|shortage| now >= shortage.noted_at + SHORTAGE_LIFETIME).is_some() {
            self.own.trash_max = None;
        }
    }

    /// Does a replica on this server have trash, or may the reports of its peers still count some?
    pub(crate) fn counts_trash(&self, now: Instant) -> bool {
        self.had_trash_within(PURGE_REPORTED_WITHIN, now)
    }

    fn had_trash_within(&self, span: Duration, now: Instant) -> bool {
        !self.trash.is_empty() || self.trash_seen_at.is_some_and(|at| now < at + span)
    }

    pub fn set_peer(&mut self, server: ServerId, memory: MetadataMemory, now: Instant) {
        self.peers.insert(server, (memory, now));
    }

    pub fn own(&self) -> MetadataMemory {
        self.own
    }

    pub(crate) fn is_short_without_trash(&self, now: Instant) -> bool {
        !self.counts_trash(now) && self.own.level() >= MemoryLevel::Short
    }

    pub fn of_peer(&self, server: ServerId, now: Instant) -> Option<MetadataMemory> {
        self.peers.get(&server).filter(|(_, heard)| now < *heard + AGE_MAX).map(|(memory, _)| *memory)
    }

    /// The bytes until this server or one of these peers is nearly full.
    pub(crate) fn bytes_left(&self, peers: impl Iterator<Item = ServerId>, now: Instant) -> u64 {
        let servers = peers.filter_map(|server| self.of_peer(server, now)).chain([self.own]);
        servers.filter_map(MetadataMemory::bytes_left).min().unwrap_or(u64::MAX)
    }

    /// The level of the fullest among this server and these peers, once each has freed `bytes`. Every replica must
    /// hold what a leader admits.
    pub fn level_after_freeing(
        &self,
        bytes: u64,
        peers: impl Iterator<Item = ServerId>,
        now: Instant,
    ) -> MemoryLevel {
        let level = |memory: MetadataMemory| {
            MetadataMemory { used: memory.used.saturating_sub(bytes), ..memory }.level()
        };
        let levels = peers.filter_map(|server| self.of_peer(server, now)).map(level);
        levels.fold(level(self.own), MemoryLevel::max)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_disk_takes_the_largest_trash_first_also_from_the_leaders_on_other_servers() {
        let mut servers = [KnownMemory::default(), KnownMemory::default()];
        for server in &mut servers {
            server.set_replica(GroupId(1), 4_000, 10);
            server.set_replica(GroupId(2), 900, 80);
        }
        let [short, peer] = &mut servers;
        let seen = Vec::from_iter((0..80).map(|half_seconds| {
            let now = Instant::ZERO + Duration::from_millis(500 * half_seconds);
            short.tick(now);
            if half_seconds < 70 {
                short.note_disk_shortage(now);
            }
            peer.set_peer(ServerId(1), short.own(), now);
            let purges = [1, 2].map(|group| peer.must_purge(GroupId(group), [ServerId(1)].into_iter(), now));
            (purges, short.expects_disk_space(now))
        }));
        assert_eq!(
            [seen[29], seen[59], seen[60]],
            [([false, true], true), ([true; 2], true), ([true; 2], false)]
        );
        assert_eq!(seen[79].0, [false; 2]);
    }
}
