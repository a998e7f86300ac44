//! The client's table of chunk servers: addresses, free space and health. Pure: server lists, call results
//! and the time are arguments.

use mooseng_core::env::Address;
use mooseng_core::id::{ServerId, SliceId};
use mooseng_core::placement::{Candidate, FREE_BYTES_MIN, host_of};
use mooseng_core::random::mix;
use mooseng_core::time::Instant;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// A chunk server as the metadata service sees it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ListedServer {
    pub server: ServerId,
    pub address: Address,
    pub rack: Arc<str>,
    /// Disk capacity in bytes; 0 if not reported yet.
    pub total: u64,
    pub free: u64,
    /// Its share of the data in the trash, without redundancy. If this is set, a full server will soon have space.
    pub reclaimable: Option<u64>,
    /// Identifies the file system that `total` and `free` describe; 0: not shared with another server.
    pub disk: u64,
    pub alive: bool,
    pub draining: bool,
}

impl ListedServer {
    fn has_space(&self) -> bool {
        self.total == 0 || self.free >= FREE_BYTES_MIN
    }
}

/// How long a failed server is tried last. Doubles with each consecutive failure.
const SUSPECT_MIN: Duration = Duration::from_millis(500);
const SUSPECT_MAX: Duration = Duration::from_secs(16);
/// Each sample has a weight of 1/`SMOOTHING` in the moving average of the latency.
const SMOOTHING: u32 = 8;

#[derive(Clone, Debug, Default)]
struct ServerHealth {
    failures: u32,
    suspect_until: Instant,
    /// Smoothed read latency; zero before the first read.
    latency: Duration,
}

#[derive(Debug, Default)]
pub(super) struct ServerTable {
    servers: BTreeMap<ServerId, ListedServer>,
    health: BTreeMap<ServerId, ServerHealth>,
}

impl ServerTable {
    pub(super) fn update(&mut self, servers: Vec<ListedServer>) {
        self.servers = servers.into_iter().map(|server| (server.server, server)).collect();
        self.health.retain(|server, _| self.servers.contains_key(server));
    }

    pub(super) fn address(&self, server: ServerId) -> Option<&Address> {
        self.servers.get(&server).map(|info| &info.address)
    }

    /// Placement candidates for `parts` parts. Draining servers, and then unhealthy ones, are usable only if there are
    /// too few others.
    pub(super) fn candidates(&self, parts: usize, now: Instant) -> Vec<Candidate> {
        // Unknown capacity counts as the largest.
        let heaviest = self.servers.values().map(|info| info.total).max().unwrap_or(0).max(1);
        let candidate = |info: &ListedServer| Candidate {
            server: info.server,
            rack: info.rack.clone(),
            host: host_of(info.address.as_str()).into(),
            weight: if info.total == 0 { heaviest } else { info.total },
            usable: info.alive && info.has_space() && !self.is_suspect(info.server, now),
        };
        let mut candidates: Vec<Candidate> = self.servers.values().map(candidate).collect();
        let usable =
            || candidates.iter().zip(self.servers.values()).filter(|(candidate, _)| candidate.usable);
        let (healthy, staying) = (usable().count(), usable().filter(|(_, info)| !info.draining).count());
        for (candidate, info) in candidates.iter_mut().zip(self.servers.values()) {
            if healthy < parts {
                candidate.usable = info.has_space();
            } else if info.draining && staying >= parts {
                candidate.usable = false;
            }
        }
        candidates
    }

    /// Are so many servers full that fewer than `parts` are left?
    pub(super) fn is_full(&self, parts: usize) -> bool {
        let with_space = self.servers.values().filter(|info| info.has_space()).take(parts).count();
        with_space < parts.min(self.servers.len()) && !self.has_trash()
    }

    pub(super) fn has_trash(&self) -> bool {
        self.servers.values().any(|info| info.reclaimable.is_some())
    }

    /// The bytes that each of the `count` emptiest servers can still take.
    pub(super) fn free_bytes(&self, count: usize) -> u64 {
        let mut sharing = BTreeMap::<u64, u64>::new();
        for info in self.servers.values().filter(|info| info.disk != 0) {
            *sharing.entry(info.disk).or_default() += 1;
        }
        // With too few live servers, writes wait for those, and not for space.
        let is_usable = |info: &&ListedServer| info.alive && info.total > 0;
        let are_enough = self.servers.values().filter(is_usable).count() >= count;
        let counted = self.servers.values().filter(|info| !are_enough || is_usable(info));
        let mut free = Vec::from_iter(counted.map(|info| match info.total {
            0 => u64::MAX,
            _ => {
                let free = info.free.saturating_sub(FREE_BYTES_MIN) / sharing.get(&info.disk).unwrap_or(&1);
                free.saturating_add(info.reclaimable.unwrap_or(0))
            }
        }));
        free.sort_unstable();
        free.get(free.len().saturating_sub(count)).copied().unwrap_or(u64::MAX)
    }

    /// The number of full servers.
    pub(super) fn full(&self) -> usize {
        self.servers.values().filter(|info| !info.has_space()).count()
    }

    /// The order in which to read a slice's parts: healthy servers first, then by same rack. `salt` breaks
    /// ties to spread the load.
    pub(super) fn order(
        &self,
        slice: SliceId,
        parts: &[Option<ServerId>],
        rack: &str,
        salt: u64,
        now: Instant,
    ) -> Vec<u8> {
        let key = |index: &u8| {
            let Some(server) = parts[usize::from(*index)] else { return (true, true, true, 0) };
            let info = self.servers.get(&server);
            let unhealthy = !self.is_healthy(server, now);
            let far = info.is_none_or(|info| &*info.rack != rack);
            (false, unhealthy, far, mix(slice.raw() ^ mix(server.0 ^ salt)))
        };
        let mut order: Vec<u8> = (0..parts.len() as u8).collect();
        order.sort_by_key(key);
        order
    }

    pub(super) fn succeeded(&mut self, server: ServerId, read: Option<Duration>) {
        let health = self.health.entry(server).or_default();
        health.failures = 0;
        health.suspect_until = Instant::ZERO;
        if let Some(took) = read {
            let latency = if health.latency.is_zero() { took } else { health.latency };
            health.latency = latency - latency / SMOOTHING + took / SMOOTHING;
        }
    }

    pub(super) fn failed(&mut self, server: ServerId, now: Instant) {
        // Without an address, no call was made.
        if !self.servers.contains_key(&server) {
            return;
        }
        let health = self.health.entry(server).or_default();
        let wait = (SUSPECT_MIN * (1 << health.failures.min(8))).min(SUSPECT_MAX);
        health.failures = health.failures.saturating_add(1);
        health.suspect_until = now + wait;
    }

    /// The delay before a hedged read: four times the average latency of the slowest of `servers`, clamped.
    pub(super) fn hedge_delay(&self, servers: &[ServerId], min: Duration, max: Duration) -> Duration {
        let usual = servers.iter().filter_map(|server| self.health.get(server)).map(|entry| entry.latency);
        (usual.max().unwrap_or_default() * 4).clamp(min, max)
    }

    /// Is the server alive, and has no call to it failed lately?
    pub(super) fn is_healthy(&self, server: ServerId, now: Instant) -> bool {
        self.servers.get(&server).is_some_and(|info| info.alive) && !self.is_suspect(server, now)
    }

    fn is_suspect(&self, server: ServerId, now: Instant) -> bool {
        self.health.get(&server).is_some_and(|health| now < health.suspect_until)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use mooseng_core::id::Slot;

    fn server(number: u64) -> ListedServer {
        ListedServer {
            reclaimable: None,
            server: ServerId(number),
            address: Address::new(format!("chunk-{number}:9422")),
            rack: format!("rack {number}").into(),
            total: 1 << 40,
            free: 1 << 39,
            disk: 0,
            alive: true,
            draining: false,
        }
    }

    fn table() -> ServerTable {
        let mut table = ServerTable::default();
        table.update((1..=4).map(server).collect());
        table
    }

    fn usable(table: &ServerTable, parts: usize, now: Instant) -> Vec<u64> {
        let candidates = table.candidates(parts, now);
        candidates.iter().filter(|entry| entry.usable).map(|entry| entry.server.0).collect()
    }

    fn at(millis: u64) -> Instant {
        Instant::from_nanos(millis * 1_000_000)
    }

    #[test]
    fn a_recently_failed_server_is_a_last_resort() {
        let mut table = table();
        table.failed(ServerId(2), at(0));
        assert_eq!(usable(&table, 3, at(10)), [1, 3, 4]);
        assert_eq!(usable(&table, 4, at(10)), [1, 2, 3, 4]);
        assert_eq!(usable(&table, 3, at(500)), [1, 2, 3, 4]);
        table.failed(ServerId(2), at(500));
        assert_eq!(usable(&table, 3, at(1_400)), [1, 3, 4]);
        table.succeeded(ServerId(2), None);
        assert_eq!(usable(&table, 3, at(1_400)), [1, 2, 3, 4]);
    }

    #[test]
    fn a_full_server_is_not_usable() {
        let mut servers: Vec<ListedServer> = (1..=3).map(server).collect();
        servers[0].free = FREE_BYTES_MIN - 1;
        let mut table = ServerTable::default();
        table.update(servers);
        assert_eq!(usable(&table, 3, at(0)), [2, 3]);
    }

    #[test]
    fn a_draining_server_is_used_only_for_full_redundancy() {
        let mut servers: Vec<ListedServer> = (1..=4).map(server).collect();
        (servers[0].draining, servers[1].alive) = (true, false);
        let mut table = ServerTable::default();
        table.update(servers);
        assert_eq!(usable(&table, 2, at(0)), [3, 4]);
        assert_eq!(usable(&table, 3, at(0)), [1, 3, 4]);
    }

    /// A new leader has no disk usage reports yet.
    #[test]
    fn a_server_of_unknown_capacity_is_usable() {
        let mut servers: Vec<ListedServer> = (1..=3).map(server).collect();
        (servers[2].total, servers[2].free) = (0, 0);
        let mut table = ServerTable::default();
        table.update(servers);
        assert_eq!(usable(&table, 3, at(0)), [1, 2, 3]);
        let weights: Vec<u64> = table.candidates(3, at(0)).iter().map(|entry| entry.weight).collect();
        assert_eq!(weights, [1 << 40; 3]);
    }

    #[test]
    fn reads_prefer_healthy_servers_in_the_same_rack() {
        let mut table = table();
        let parts = [None, Some(ServerId(1)), Some(ServerId(2)), Some(ServerId(3)), Some(ServerId(9))];
        let slice = SliceId::new(0, Slot::default(), 5).unwrap();
        let order = |table: &ServerTable, salt| table.order(slice, &parts, "rack 2", salt, at(0));
        assert_eq!((order(&table, 1)[0], order(&table, 1)[3..].to_vec()), (2, vec![4, 0]));
        let firsts: Vec<u8> = (0..32).map(|salt| order(&table, salt)[1]).collect();
        assert!(firsts.contains(&1) && firsts.contains(&3), "clients spread over equal copies");
        table.failed(ServerId(2), at(0));
        assert!(order(&table, 1)[..2].iter().all(|part| [1, 3].contains(part)));
    }

    #[test]
    fn hedge_delay_follows_the_slowest_server() {
        let mut table = table();
        let (min, max) = (Duration::from_millis(5), Duration::from_millis(200));
        assert_eq!(table.hedge_delay(&[ServerId(1)], min, max), min);
        table.succeeded(ServerId(1), Some(Duration::from_millis(10)));
        table.succeeded(ServerId(2), Some(Duration::from_millis(100)));
        assert_eq!(table.hedge_delay(&[ServerId(1)], min, max), Duration::from_millis(40));
        assert_eq!(table.hedge_delay(&[ServerId(1), ServerId(2)], min, max), max);
    }

    #[test]
    fn a_server_is_not_suspected_for_the_time_before_it_was_listed() {
        let mut table = ServerTable::default();
        table.failed(ServerId(1), Instant::ZERO);
        table.update(vec![server(1)]);
        assert!(table.is_healthy(ServerId(1), Instant::ZERO));
    }
}
