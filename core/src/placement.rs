//! Places a slice's parts by weighted rendezvous hashing: it chooses a host, and then one of its disks.
//!
//! For each slice, each disk has an exponentially distributed *wait* whose rate is its weight, and the shortest wait
//! wins. So any set of disks shares the slices by weight. The shortest wait on a host has the sum of its weights as its
//! rate. Placement draws that first, and looks at the disks only of the hosts that win.
//!
//! Failure domains take priority over waits: a part goes to a rack with the fewest parts of its slice, and among
//! those racks to a host with the fewest. The caller filters by pool, liveness and space, which changes no wait.

use crate::id::{ServerId, SliceId};
use crate::random::mix;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};
use std::sync::Arc;

/// A server with less free space gets no new parts from clients.
pub const FREE_BYTES_MIN: u64 = 64 << 20;

/// Parts that could stay where they are come to a disk of this size only while it has this much free.
pub fn spare_bytes_min(total: u64) -> u64 {
    2 * FREE_BYTES_MIN + total / 100
}

/// A disk considered for placement.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Candidate {
    pub server: ServerId,
    /// The failure domain. Servers without a configured rack share the rack "".
    pub rack: Arc<str>,
    /// The computer that runs the server: see [`host_of`].
    pub host: Arc<str>,
    /// Relative share of the data, e.g. capacity in bytes. 0 makes the server unusable.
    pub weight: u64,
}

/// The host in an address of the form `HOST:PORT`. Servers that differ only in their ports fail together.
pub fn host_of(address: &str) -> &str {
    address.rsplit_once(':').map_or(address, |(host, _port)| host)
}

/// The candidates by host. One serves all slices, until a disk, its place or its weight changes.
#[derive(Debug, Default)]
pub struct Placer {
    hosts: Vec<HostDisks>,
    locations: BTreeMap<ServerId, Location>,
}

/// A rack and a host. Each has the number of its first server.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
struct Location {
    rack: ServerId,
    host: ServerId,
}

/// The disks with one location and a weight above 0, sorted. There is at least one.
#[derive(Debug)]
struct HostDisks {
    location: Location,
    weight: u128,
    disks: Vec<Candidate>,
}

/// A disk or a whole host that may get the next part. The least is the best.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Choice {
    /// The parts in its rack and on its host.
    crowding: (usize, usize),
    wait: u128,
    disk: Option<ServerId>,
    host_index: usize,
}

impl Placer {
    /// The order of the candidates does not matter, and neither do duplicates.
    pub fn new(candidates: impl IntoIterator<Item = Candidate>) -> Self {
        let unique = BTreeMap::from_iter(candidates.into_iter().map(|disk| (disk.server, disk)));
        let mut rack_numbers = BTreeMap::new();
        let mut host_numbers = BTreeMap::new();
        let mut locations = BTreeMap::new();
        let mut hosts = BTreeMap::new();
        for (server, disk) in unique {
            let location = Location {
                rack: *rack_numbers.entry(disk.rack.clone()).or_insert(server),
                host: *host_numbers.entry(disk.host.clone()).or_insert(server),
            };
            locations.insert(server, location);
            if disk.weight > 0 {
                let host =
                    hosts.entry(location).or_insert(HostDisks { location, weight: 0, disks: Vec::new() });
                host.weight += u128::from(disk.weight);
                host.disks.push(disk);
            }
        }
        Self { hosts: hosts.into_values().collect(), locations }
    }

    /// Yields a usable server for each further part of `slice`, until none is left. `taken` lists the servers that
    /// already hold one. A server never gets two parts of a slice.
    pub fn place(
        &self,
        slice: SliceId,
        taken: &[ServerId],
        is_usable: impl Fn(&Candidate) -> bool,
    ) -> impl Iterator<Item = ServerId> {
        let held = Vec::from_iter(taken.iter().filter_map(|server| self.locations.get(server).copied()));
        let mut choices = BinaryHeap::from_iter(self.hosts.iter().enumerate().map(|(host_index, host)| {
            let wait = draw_wait(hash(slice, host.disks[0].server), host.weight);
            Reverse(Choice { crowding: host.location.crowding(&held), wait, disk: None, host_index })
        }));
        std::iter::from_fn(move || {
            loop {
                let Reverse(best) = choices.pop()?;
                let host = &self.hosts[best.host_index];
                if best.disk.is_some() {
                    self.count_part(host.location, &mut choices);
                    return best.disk;
                }
                let delays = host.delays(slice, |disk| !taken.contains(&disk.server) && is_usable(disk));
                choices.extend(delays.into_iter().map(|(server, delay)| {
                    Reverse(Choice { wait: best.wait + delay, disk: Some(server), ..best })
                }));
            }
        })
    }

    /// Would a part on `server` share its host with more parts than on a vacant disk for which `is_absent` holds? Then
    /// the part is safer outside its pool, until that disk returns.
    pub fn crowds_for_lack_of(
        &self,
        server: ServerId,
        taken: &[ServerId],
        is_absent: impl Fn(ServerId) -> bool,
    ) -> bool {
        let held = Vec::from_iter(taken.iter().filter_map(|server| self.locations.get(server)));
        let on_host = |location: &Location| held.iter().filter(|part| part.host == location.host).count();
        let own = self.locations.get(&server).map_or(0, on_host);
        own > 0
            && self.locations.iter().any(|(other, location)| {
                on_host(location) < own && !taken.contains(other) && is_absent(*other)
            })
    }

    /// Is there a vacant disk for which `is_wanted` holds, and whose rack or host has fewer parts than that of `server`?
    pub fn has_emptier_domain(
        &self,
        server: ServerId,
        taken: &[ServerId],
        is_wanted: impl Fn(ServerId) -> bool,
    ) -> bool {
        let held = Vec::from_iter(taken.iter().filter_map(|server| self.locations.get(server).copied()));
        let own = self.locations.get(&server).map_or((0, 0), |location| location.crowding(&held));
        self.locations.iter().any(|(other, location)| {
            is_wanted(*other) && !taken.contains(other) && location.crowding(&held) < own
        })
    }

    /// Adds a new part to the crowding of its neighbours.
    fn count_part(&self, part: Location, choices: &mut BinaryHeap<Reverse<Choice>>) {
        let mut all = std::mem::take(choices).into_vec();
        for Reverse(choice) in &mut all {
            let (in_rack, on_host) = self.hosts[choice.host_index].location.crowding(&[part]);
            choice.crowding.0 += in_rack;
            choice.crowding.1 += on_host;
        }
        *choices = all.into();
    }
}

impl Location {
    /// How many of these parts are in the rack, and on the host.
    fn crowding(self, parts: &[Location]) -> (usize, usize) {
        let in_rack = parts.iter().filter(|part| part.rack == self.rack).count();
        let on_host = parts.iter().filter(|part| part.host == self.host).count();
        crate::plant!("hosts-ranked-before-racks", (in_rack, on_host), (on_host, in_rack))
    }
}

impl HostDisks {
    /// By how much the wait of each usable disk exceeds that of the host. The exponential distribution has no memory,
    /// so these differences do not depend on the shortest wait, and can come from another draw.
    fn delays(&self, slice: SliceId, is_usable: impl Fn(&Candidate) -> bool) -> Vec<(ServerId, u128)> {
        if !self.disks.iter().any(&is_usable) {
            return Vec::new();
        }
        let draw = |disk: &Candidate| draw_wait(mix(hash(slice, disk.server)), disk.weight.into());
        let waits = Vec::from_iter(self.disks.iter().map(draw));
        // Unusable disks count here, or their neighbours would get their share.
        let shortest = waits.iter().copied().min().unwrap_or(0);
        let usable = self.disks.iter().zip(waits).filter(|(disk, _)| is_usable(disk));
        usable.map(|(disk, wait)| (disk.server, wait - shortest)).collect()
    }
}

fn hash(slice: SliceId, server: ServerId) -> u64 {
    mix(mix(mix(slice.raw()).wrapping_add(server.0.wrapping_mul(0x9e37_79b9_7f4a_7c15))))
}

/// An exponentially distributed number with the rate `weight`. It is at most 2^126, so two can be added.
fn draw_wait(word: u64, weight: u128) -> u128 {
    (u128::from(negative_log2(word)) << 88) / weight
}

/// `-log2((word + 1) / 2^64)` in fixed point with 32 fractional bits. Floating-point logarithms differ
/// between machines, which would break determinism.
fn negative_log2(word: u64) -> u64 {
    let value = u128::from(word) + 1;
    let whole = value.ilog2();
    // The mantissa in 1..2, with 63 fractional bits.
    let mut mantissa = (value << 63) >> whole;
    let mut fraction = 0u64;
    for _ in 0..32 {
        mantissa = (mantissa * mantissa) >> 63;
        fraction <<= 1;
        if mantissa >> 64 != 0 {
            mantissa >>= 1;
            fraction |= 1;
        }
    }
    (64 << 32) - (u64::from(whole) << 32 | fraction)
}

#[cfg(test)]
mod tests;
