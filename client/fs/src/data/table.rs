//! The client's table of chunk servers: addresses, pools, free space and health. Pure: server lists, call results
//! and the time are arguments.

use super::buckets::{self, BucketTable};
use mooseng_core::class::{Classes, StorageClass};
use mooseng_core::env::Address;
use mooseng_core::id::{PartId, ServerId, SliceId};
use mooseng_core::label::{DiskKind, Label, Labels};
use mooseng_core::placement::{Candidate, FREE_BYTES_MIN, Placer, host_of};
use mooseng_core::plant;
use mooseng_core::random::mix;
use mooseng_core::time::Instant;
use mooseng_net::buckets::ListedBuckets;
use mooseng_net::disks::space_of;
use mooseng_net::proto::chunk::PartSource;
use mooseng_net::proto::cluster::PoolSpace;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

#[derive(Clone, Debug, Default)]
pub struct ServerList {
    pub servers: Vec<ListedServer>,
    pub buckets: ListedBuckets,
    /// The data in the trash, without redundancy. If this is set, a full server will soon have space.
    pub reclaimable: Option<u64>,
    pub pools: Vec<PoolSpace>,
    pub classes: Classes,
    pub has_default_key: bool,
}

impl From<Vec<ListedServer>> for ServerList {
    fn from(servers: Vec<ListedServer>) -> Self {
        Self { servers, ..Self::default() }
    }
}

/// A disk as the metadata service sees it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ListedServer {
    pub server: ServerId,
    /// The chunk server that has the disk.
    pub process: ServerId,
    pub address: Address,
    pub rack: Arc<str>,
    /// Disk capacity in bytes; 0 if not reported yet.
    pub total: u64,
    /// It only shows whether the disk is full: one with space to spare counts as empty.
    pub free: u64,
    pub kind: DiskKind,
    pub labels: Labels,
    pub alive: bool,
    pub draining: bool,
}

impl ListedServer {
    /// A live and empty flash disk of 1 TiB with a process of its own.
    pub fn new(server: ServerId, address: Address, rack: &str) -> Self {
        Self {
            server,
            process: server,
            address,
            rack: rack.into(),
            total: 1 << 40,
            free: 1 << 40,
            kind: DiskKind::Flash,
            labels: Labels::default(),
            alive: true,
            draining: false,
        }
    }

    fn is_in(&self, pool: Option<Label>) -> bool {
        self.kind.is_in(self.labels, pool)
    }

    fn has_space(&self) -> bool {
        self.total == 0 || self.free >= FREE_BYTES_MIN
    }

    /// Would it take some seconds of writes, before the next list shows it as full?
    fn has_spare_space(&self) -> bool {
        const SPARE_BYTES_MIN: u64 = 2 << 30;
        // A disk counts as empty while a seventh of it is free.
        let free = if self.free >= self.total { self.total / 7 } else { self.free };
        free >= SPARE_BYTES_MIN
    }

    fn fitness(&self, suspects: &BTreeSet<ServerId>) -> Fitness {
        if !self.has_space() {
            Fitness::Full
        } else if !self.alive || suspects.contains(&self.server) {
            Fitness::Unhealthy
        } else if self.draining {
            Fitness::Draining
        } else {
            Fitness::Staying
        }
    }

    /// All that [`placer_for`] reads.
    fn placement_key(&self) -> (ServerId, &Address, &str, u64) {
        (self.server, &self.address, &self.rack, self.total)
    }
}

/// How long a failed server is tried last. Doubles with each consecutive failure.
const SUSPECT_MIN: Duration = Duration::from_millis(500);
const SUSPECT_MAX: Duration = Duration::from_secs(16);
/// A slice waits this long for a disk that fails although the leader lists it as alive, if that keeps its parts apart.
const SPREAD_WAIT_MAX: Duration = Duration::from_secs(10);
/// Each sample has a weight of 1/`SMOOTHING` in the moving average of the latency.
const SMOOTHING: u32 = 8;
/// A read from a spinning disk may wait for several seeks, or for a batch of writes.
const SPINNING_HEDGE_MIN: Duration = Duration::from_millis(100);
const SPINNING_TIMEOUT_FACTOR: u32 = 4;

/// The consecutive failures of a server.
#[derive(Clone, Debug, Default)]
struct Suspicion {
    failures: u32,
    since: Instant,
    failed_at: Instant,
    until: Instant,
    /// Its process does not run, so it is not merely slow.
    is_stopped: bool,
}

impl Suspicion {
    fn is_recent(&self, now: Instant) -> bool {
        self.failures > 0 && now < self.until + SUSPECT_MAX
    }

    /// Time alone proves nothing: on a slow link, the next try may come much later.
    fn is_overdue(&self, now: Instant) -> bool {
        self.is_recent(now) && (self.is_stopped || self.failed_at >= self.since + SPREAD_WAIT_MAX)
    }
}

type Servers = BTreeMap<ServerId, ListedServer>;

/// The servers that may get parts in one round of an upload.
#[derive(Clone)]
pub(super) struct UploadTargets {
    pub(super) servers: Arc<Servers>,
    pub(super) placer: Arc<Placer>,
    /// The number of full servers.
    pub(super) full: usize,
    /// The pool that gets the parts if it can, and the pool that they must not leave.
    pub(super) preferred: Option<Label>,
    pub(super) required: Option<Label>,
    suspects: BTreeSet<ServerId>,
    /// They are stopped, or have failed for [`SPREAD_WAIT_MAX`].
    overdue: BTreeSet<ServerId>,
    worst: Fitness,
}

/// How well a server suits new parts, from best to worst.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Fitness {
    Staying,
    Draining,
    Unhealthy,
    Full,
}

impl UploadTargets {
    /// Is this a disk of the pool that is not being drained?
    pub(super) fn stays_in(&self, server: ServerId, pool: Option<Label>) -> bool {
        self.servers.get(&server).is_some_and(|info| info.is_in(pool) && !info.draining)
    }

    pub(super) fn has_suspects(&self) -> bool {
        !self.suspects.is_empty()
    }

    /// Is this a disk of the pool that should answer soon, even if a call to it has just failed?
    pub(super) fn is_worth_waiting_for(&self, server: ServerId, pool: Option<Label>) -> bool {
        let is_fit =
            |info: &ListedServer| info.is_in(pool) && info.fitness(&self.overdue) == Fitness::Staying;
        self.servers.get(&server).is_some_and(is_fit)
    }

    pub(super) fn is_usable(&self, server: ServerId, pool: Option<Label>) -> bool {
        self.servers
            .get(&server)
            .is_some_and(|info| info.is_in(pool) && info.fitness(&self.suspects) <= self.worst)
    }
}

#[derive(Debug, Default)]
pub(super) struct ServerTable {
    pub(super) buckets: BucketTable,
    reclaimable: Option<u64>,
    servers: Arc<Servers>,
    placer: Arc<Placer>,
    /// The number of full servers in each pool.
    full: BTreeMap<Option<Label>, usize>,
    pools: Vec<PoolSpace>,
    pub(super) classes: Classes,
    pub(super) has_default_key: bool,
    pub(super) is_loaded: bool,
    suspicions: BTreeMap<ServerId, Suspicion>,
    /// Smoothed read latencies.
    latencies: BTreeMap<ServerId, Duration>,
}

/// The pool that the parts of a write must not leave.
pub(crate) fn required_pool(class: StorageClass, pool: Option<Label>) -> Option<Label> {
    if class.strict() { pool } else { None }
}

/// Adds all disks of each process in which two live disks have failed. A dead host must not cost a timeout for each.
pub(super) fn with_neighbours(servers: &Servers, mut failed: BTreeSet<ServerId>) -> BTreeSet<ServerId> {
    let mut seen = BTreeSet::new();
    let live = failed.iter().filter_map(|server| servers.get(server)).filter(|info| info.alive);
    let down = BTreeSet::from_iter(live.map(|info| info.process).filter(|process| !seen.insert(*process)));
    if !down.is_empty() {
        failed.extend(servers.values().filter(|info| down.contains(&info.process)).map(|info| info.server));
    }
    failed
}

fn placer_for(servers: &Servers) -> Placer {
    // Unknown capacity counts as the largest.
    let heaviest = servers.values().map(|info| info.total).max().unwrap_or(0).max(1);
    Placer::new(servers.values().map(|info| Candidate {
        server: info.server,
        rack: info.rack.clone(),
        host: host_of(info.address.as_str()).into(),
        weight: if info.total == 0 { heaviest } else { info.total },
    }))
}

impl ServerTable {
    pub(super) fn update(&mut self, list: ServerList) {
        self.reclaimable = list.reclaimable;
        self.pools = list.pools;
        self.buckets.update(list.buckets);
        self.classes = list.classes;
        self.has_default_key = list.has_default_key;
        self.is_loaded = true;
        let servers: Servers = list.servers.into_iter().map(|server| (server.server, server)).collect();
        let before = self.servers.values().map(ListedServer::placement_key);
        if before.ne(servers.values().map(ListedServer::placement_key)) {
            self.placer = Arc::new(placer_for(&servers));
            self.suspicions.retain(|server, _| servers.contains_key(server));
            self.latencies.retain(|server, _| servers.contains_key(server));
        }
        self.full.clear();
        for info in servers.values().filter(|info| !info.has_space()) {
            info.kind.pools(info.labels).for_each(|pool| *self.full.entry(pool).or_default() += 1);
        }
        self.servers = Arc::new(servers);
    }

    /// The chunk server that has a disk, and its address.
    pub(super) fn process(&self, server: ServerId) -> Option<(ServerId, &Address)> {
        self.servers.get(&server).map(|info| (info.process, &info.address))
    }

    /// Records when data last reached a failing disk's host, so that its earlier failures do not make it overdue, and
    /// whether the host has refused the connection. Parts do not wait for a stopped server.
    pub(super) fn note_contact(&mut self, server: ServerId, reached_at: Instant, is_stopped: bool) {
        if let Some(suspicion) = self.suspicions.get_mut(&server) {
            suspicion.since = suspicion.since.max(reached_at);
            suspicion.is_stopped = is_stopped;
        }
    }

    /// How other chunk servers fetch a part from this disk.
    pub(super) fn source(&self, server: ServerId, part: PartId, capability: u64) -> Option<PartSource> {
        let (process, address) = self.process(server)?;
        let (index, address) = (u32::from(part.index), address.to_string());
        Some(PartSource { index, address, server: server.0, process: process.0, capability })
    }

    /// Does a put to this disk cross no link?
    pub(super) fn is_on_loopback(&self, server: ServerId) -> bool {
        let Some((_, address)) = self.process(server) else { return false };
        let host = host_of(address.as_str()).trim_matches(['[', ']']);
        host == "localhost" || host.parse::<IpAddr>().is_ok_and(|host| host.is_loopback())
    }

    pub(super) fn processes(&self) -> BTreeSet<(ServerId, &Address)> {
        self.servers.values().map(|info| (info.process, &info.address)).collect()
    }

    fn in_pool(&self, pool: Option<Label>) -> impl Iterator<Item = &ListedServer> {
        self.servers.values().filter(move |info| info.is_in(pool))
    }

    /// The targets for a slice. Unless the class is strict, other disks take the parts that the pool cannot.
    pub(super) fn targets(&self, class: StorageClass, pool: Option<Label>, now: Instant) -> UploadTargets {
        UploadTargets { preferred: pool, ..self.targets_within(class, required_pool(class, pool), now) }
    }

    /// The targets in one pool. Draining servers, and then unhealthy ones, are usable only if there are too few others.
    pub(super) fn targets_within(
        &self,
        class: StorageClass,
        pool: Option<Label>,
        now: Instant,
    ) -> UploadTargets {
        let parts = usize::from(class.parts());
        let suspects = self.suspicions.keys().copied().filter(|server| self.is_suspect(*server, now));
        let suspects = with_neighbours(&self.servers, suspects.collect());
        let overdue = self.suspicions.iter().filter(|(_, suspicion)| suspicion.is_overdue(now));
        let overdue = with_neighbours(&self.servers, overdue.map(|(server, _)| *server).collect());
        let suffices = |worst: &Fitness| {
            self.in_pool(pool).filter(|info| info.fitness(&suspects) <= *worst).take(parts).count() == parts
        };
        let worst =
            [Fitness::Staying, Fitness::Draining].into_iter().find(suffices).unwrap_or(Fitness::Unhealthy);
        UploadTargets {
            servers: self.servers.clone(),
            placer: self.placer.clone(),
            full: self.full.get(&pool).copied().unwrap_or(0),
            preferred: pool,
            required: pool,
            suspects,
            overdue,
            worst,
        }
    }

    /// Are so many servers full that too few are left to commit a slice?
    pub(super) fn is_full(&self, class: StorageClass, pool: Option<Label>) -> bool {
        let pool = required_pool(class, pool);
        let parts = usize::from(class.parts_to_commit());
        self.full.contains_key(&pool)
            && !self.has_trash()
            && self.in_pool(pool).filter(|info| info.has_space()).take(parts).count() < parts
    }

    /// Can all parts of a slice go to healthy disks with space to spare?
    pub(super) fn expects_success(&self, class: StorageClass, pool: Option<Label>, now: Instant) -> bool {
        let parts = usize::from(class.parts());
        let is_fit = |info: &&ListedServer| {
            info.has_spare_space() && !info.draining && self.is_healthy(info.server, now)
        };
        self.in_pool(required_pool(class, pool)).filter(is_fit).take(parts).count() == parts
    }

    pub(super) fn has_trash(&self) -> bool {
        self.reclaimable.is_some()
    }

    /// The bytes that each of a pool's `count` emptiest servers can still take. Only gateways learn that.
    pub(super) fn free_bytes(&self, count: usize, pool: Option<Label>) -> u64 {
        let free =
            space_of(&self.pools, pool).and_then(|space| space.free_by_count.iter().take(count).next_back());
        let reclaimable = self.reclaimable.unwrap_or(0) / self.servers.len().max(1) as u64;
        free.map_or(u64::MAX, |free| free.saturating_add(reclaimable))
    }

    /// Does each call to this server cost a seek?
    pub(super) fn is_slow(&self, server: ServerId) -> bool {
        let is_spinning = self.servers.get(&server).is_some_and(|info| info.kind == DiskKind::Spinning);
        plant!("spinning-disks-timed-like-flash", is_spinning, false)
    }

    /// How long to wait for this server, where flash gets `usual`.
    pub(super) fn timeout(&self, server: ServerId, usual: Duration) -> Duration {
        if server.is_bucket() {
            return usual * buckets::TIMEOUT_FACTOR;
        }
        if self.is_slow(server) { usual * SPINNING_TIMEOUT_FACTOR } else { usual }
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
        self.suspicions.remove(&server);
        if let Some(took) = read {
            let smoothed = self.latencies.entry(server).or_default();
            let latency = if smoothed.is_zero() { took } else { *smoothed };
            *smoothed = latency - latency / SMOOTHING + took / SMOOTHING;
        }
    }

    pub(super) fn failed(&mut self, server: ServerId, now: Instant) {
        // Without an address, no call was made.
        if !self.servers.contains_key(&server) {
            return;
        }
        let suspicion = self.suspicions.entry(server).or_default();
        if !suspicion.is_recent(now) {
            suspicion.since = now;
        }
        let wait = (SUSPECT_MIN * (1 << suspicion.failures.min(8))).min(SUSPECT_MAX);
        suspicion.failures = suspicion.failures.saturating_add(1);
        suspicion.failed_at = now;
        suspicion.until = now + wait;
    }

    /// The delay before a hedged read: four times the average latency of the slowest of `servers`, clamped.
    pub(super) fn hedge_delay(&self, servers: &[ServerId], min: Duration, max: Duration) -> Duration {
        let usual = servers.iter().filter_map(|server| self.latencies.get(server)).copied();
        let delay = usual.max().unwrap_or_default() * 4;
        match servers.iter().find(|server| self.is_slow(**server)) {
            Some(slow) => delay.clamp(min, self.timeout(*slow, max)).max(SPINNING_HEDGE_MIN),
            None => delay.clamp(min, max),
        }
    }

    /// Is the server alive, and has no call to it failed lately?
    pub(super) fn is_healthy(&self, server: ServerId, now: Instant) -> bool {
        self.servers.get(&server).is_some_and(|info| info.alive) && !self.is_suspect(server, now)
    }

    fn is_suspect(&self, server: ServerId, now: Instant) -> bool {
        self.suspicions.get(&server).is_some_and(|suspicion| now < suspicion.until)
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use mooseng_core::id::Slot;

    pub(in crate::data) fn server(number: u64) -> ListedServer {
        ListedServer::new(
            ServerId(number),
            Address::new(format!("chunk-{number}:9422")),
            &format!("rack {number}"),
        )
    }

    pub(in crate::data) fn table_of(servers: impl IntoIterator<Item = ListedServer>) -> ServerTable {
        let mut table = ServerTable::default();
        table.update(Vec::from_iter(servers).into());
        table
    }

    fn usable(table: &ServerTable, parts: u8, now: Instant) -> Vec<u64> {
        let targets = table.targets(StorageClass::copies(parts).unwrap(), None, now);
        (1..=4).filter(|number| targets.is_usable(ServerId(*number), None)).collect()
    }

    fn at(millis: u64) -> Instant {
        Instant::from_nanos(millis * 1_000_000)
    }

    #[test]
    fn a_recently_failed_server_is_a_last_resort() {
        let mut table = table_of((1..=4).map(server));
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
        let table = table_of(servers);
        assert_eq!(usable(&table, 3, at(0)), [2, 3]);
    }

    #[test]
    fn a_draining_server_is_used_only_for_full_redundancy() {
        let mut servers: Vec<ListedServer> = (1..=4).map(server).collect();
        (servers[0].draining, servers[1].alive) = (true, false);
        let table = table_of(servers);
        assert_eq!(usable(&table, 2, at(0)), [3, 4]);
        assert_eq!(usable(&table, 3, at(0)), [1, 3, 4]);
    }

    /// A new leader has no disk usage reports yet.
    #[test]
    fn a_server_of_unknown_capacity_is_usable() {
        let mut servers: Vec<ListedServer> = (1..=3).map(server).collect();
        (servers[2].total, servers[2].free) = (0, 0);
        let table = table_of(servers);
        assert_eq!(usable(&table, 3, at(0)), [1, 2, 3]);
        let slice = SliceId::from_raw(1).unwrap();
        assert_eq!(table.placer.place(slice, &[], |disk| disk.weight == 1 << 40).count(), 3);
    }

    #[test]
    fn the_placer_is_built_again_only_if_its_inputs_change() {
        let is_kept = |last| {
            let mut table = table_of((1..=4).map(server));
            let before = table.placer.clone();
            table.update(Vec::from_iter((1..=3).map(server).chain([last])).into());
            Arc::ptr_eq(&before, &table.placer)
        };
        assert!(is_kept(ListedServer { free: 0, alive: false, draining: true, ..server(4) }));
        assert!(!is_kept(ListedServer { server: ServerId(5), ..server(4) }));
        assert!(!is_kept(ListedServer { address: server(1).address, ..server(4) }));
        assert!(!is_kept(ListedServer { rack: server(1).rack, ..server(4) }));
        assert!(!is_kept(ListedServer { total: 1, ..server(4) }));
    }

    #[test]
    fn reads_prefer_healthy_servers_in_the_same_rack() {
        let mut table = table_of((1..=4).map(server));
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
        let mut table = table_of((1..=4).map(server));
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
        table.update(vec![server(1)].into());
        assert!(table.is_healthy(ServerId(1), Instant::ZERO));
    }
}
