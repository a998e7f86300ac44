//! How much of their budgets for metadata this server and its peers use. Pure.

use mooseng_core::id::{GroupId, ServerId};
use mooseng_core::time::Instant;
use mooseng_net::memory::MemoryLevel;
use mooseng_net::proto::cluster::MetadataMemory;
use std::collections::BTreeMap;
use std::time::Duration;

/// A server that has been silent for this long no longer keeps its groups from growing.
const AGE_MAX: Duration = Duration::from_secs(10);

#[derive(Default)]
pub struct KnownMemory {
    /// The size of each replica on this server, and their sum.
    replicas: BTreeMap<GroupId, u64>,
    own: MetadataMemory,
    /// From the last heartbeat of each peer.
    peers: BTreeMap<ServerId, (MetadataMemory, Instant)>,
}

impl KnownMemory {
    pub fn set_budget(&mut self, budget: u64) {
        self.own.budget = budget;
    }

    pub fn set_replica(&mut self, group: GroupId, bytes: u64) {
        self.own.used += bytes;
        self.own.used -= self.replicas.insert(group, bytes).unwrap_or(0);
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
