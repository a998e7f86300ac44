//! Which servers fail together, and how many such failures a slice or a quorum survives. Pure, and not replicated.

use mooseng_core::class::StorageClass;
use mooseng_core::id::ServerId;
use mooseng_core::placement::host_of;
use mooseng_net::proto::admin::FailureTolerance;
use std::collections::{BTreeMap, BTreeSet};

pub struct ServerPlace<'a> {
    pub server: ServerId,
    /// Identifies its file system on its host. 0 is unknown, and counts as not shared.
    pub disk: u64,
    pub address: &'a str,
    pub rack: &'a str,
}

/// How many failure domains of one kind may fail together, whichever they are.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Tolerance {
    pub servers: u8,
    pub disks: u8,
    pub hosts: u8,
    pub racks: u8,
}

impl Tolerance {
    /// The failures that all of these survive.
    pub fn least(all: impl IntoIterator<Item = Self>) -> Option<Self> {
        all.into_iter().reduce(|one, other| Self {
            servers: one.servers.min(other.servers),
            disks: one.disks.min(other.disks),
            hosts: one.hosts.min(other.hosts),
            racks: one.racks.min(other.racks),
        })
    }
}

impl From<Tolerance> for FailureTolerance {
    fn from(Tolerance { servers, disks, hosts, racks }: Tolerance) -> Self {
        Self { servers: servers.into(), disks: disks.into(), hosts: hosts.into(), racks: racks.into() }
    }
}

impl From<FailureTolerance> for Tolerance {
    fn from(FailureTolerance { servers, disks, hosts, racks }: FailureTolerance) -> Self {
        let narrow = |count| u8::try_from(count).unwrap_or(u8::MAX);
        Self { servers: narrow(servers), disks: narrow(disks), hosts: narrow(hosts), racks: narrow(racks) }
    }
}

/// The kind of domain whose single failure makes data unreadable, although the cluster has several of them.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Dependence {
    Host,
    Rack,
}

/// The domains of one server. Each has the number of its first server.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Domains {
    disk: ServerId,
    host: ServerId,
    rack: ServerId,
}

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct FailureDomains {
    servers: BTreeMap<ServerId, Domains>,
    hosts: usize,
    racks: usize,
}

impl FailureDomains {
    pub fn new<'a>(places: impl IntoIterator<Item = ServerPlace<'a>>) -> Self {
        let mut servers = BTreeMap::new();
        let mut disks = BTreeMap::new();
        let mut hosts = BTreeMap::new();
        let mut racks = BTreeMap::new();
        for ServerPlace { server, disk, address, rack } in places {
            let host = host_of(address);
            let domains = Domains {
                disk: if disk == 0 { server } else { *disks.entry((host, disk)).or_insert(server) },
                host: *hosts.entry(host).or_insert(server),
                rack: *racks.entry(rack).or_insert(server),
            };
            servers.insert(server, domains);
        }
        Self { servers, hosts: hosts.len(), racks: racks.len() }
    }

    /// The failures that leave `needed` of these servers. Unknown servers count as failed.
    pub fn tolerance(&self, servers: impl IntoIterator<Item = ServerId>, needed: usize) -> Tolerance {
        let mut known = Vec::from_iter(servers.into_iter().filter_map(|server| self.servers.get(&server)));
        let spare = u8::try_from(known.len().saturating_sub(needed)).unwrap_or(u8::MAX);
        let hosts = bearable(&mut known, spare, |domains| domains.host);
        Tolerance {
            servers: spare,
            disks: bearable(&mut known, spare, |domains| domains.disk),
            hosts,
            // The servers of one host may name different racks, as under `mooseng up`.
            racks: bearable(&mut known, spare, |domains| domains.rack).min(hosts),
        }
    }

    /// The tolerance of a slice with these parts. `None` unless each is on a known server.
    pub fn of_complete(&self, class: StorageClass, parts: &[Option<ServerId>]) -> Option<Tolerance> {
        let known = || parts.iter().flatten().copied().filter(|server| self.servers.contains_key(server));
        (known().count() == usize::from(class.parts())).then(|| self.tolerance(known(), class.data().into()))
    }

    /// `None` in a cluster of one host, where no placement is better.
    pub fn dependence(&self, tolerance: Tolerance) -> Option<Dependence> {
        match tolerance {
            _ if self.hosts < 2 => None,
            Tolerance { hosts: 0, .. } => Some(Dependence::Host),
            Tolerance { racks: 0, .. } if self.racks > 1 => Some(Dependence::Rack),
            _ => None,
        }
    }

    /// Is the failure of all these servers within the tolerance?
    pub fn covers(&self, tolerance: Tolerance, servers: &BTreeSet<ServerId>) -> bool {
        let known = || servers.iter().filter_map(|server| self.servers.get(server));
        let count = |domain: fn(&Domains) -> ServerId| BTreeSet::from_iter(known().map(domain)).len();
        known().count() <= usize::from(tolerance.servers)
            || count(|domains| domains.host) <= usize::from(tolerance.hosts)
            || count(|domains| domains.rack) <= usize::from(tolerance.racks)
    }
}

/// How many of the largest domains have at most `spare` of the servers together.
fn bearable(servers: &mut [&Domains], spare: u8, domain: fn(&Domains) -> ServerId) -> u8 {
    servers.sort_unstable_by_key(|server| domain(server));
    let mut sizes =
        Vec::from_iter(servers.chunk_by(|one, other| domain(one) == domain(other)).map(<[_]>::len));
    sizes.sort_unstable();
    let rests = sizes.iter().rev().scan(usize::from(spare), |rest, size| {
        *rest = rest.checked_sub(*size)?;
        Some(())
    });
    rests.count() as u8
}
