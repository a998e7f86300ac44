//! Places a slice's parts by weighted rendezvous hashing. Each server gets a score from its id and the
//! slice's, and the best scores win. When a server leaves, only its parts move. A new server takes parts from
//! all others, in proportion to its weight.
//!
//! Failure domains take priority over scores: a part goes to a rack with the fewest parts of its slice, and among
//! those racks to a host with the fewest. The caller supplies liveness and weights.

use crate::class::StorageClass;
use crate::id::{ServerId, SliceId};
use crate::random::mix;
use std::collections::BTreeMap;
use std::sync::Arc;

/// A server with less free space gets no new parts from clients.
pub const FREE_BYTES_MIN: u64 = 64 << 20;

/// A server considered for placement.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Candidate {
    pub server: ServerId,
    /// The failure domain. Servers without a configured rack share the rack "".
    pub rack: Arc<str>,
    /// The computer that runs the server: see [`host_of`].
    pub host: Arc<str>,
    /// Relative share of the data, e.g. capacity in bytes. 0 makes the server unusable.
    pub weight: u64,
    pub usable: bool,
}

/// The host in an address of the form `HOST:PORT`. Servers that differ only in their ports fail together.
pub fn host_of(address: &str) -> &str {
    address.rsplit_once(':').map_or(address, |(host, _port)| host)
}

/// The result of [`place`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Placement {
    /// A server for each unplaced part, or `None` if no server is left.
    pub servers: Vec<Option<ServerId>>,
    /// Whether all parts, including those placed earlier, are in different racks.
    pub racks_distinct: bool,
}

impl Placement {
    pub fn is_complete(&self) -> bool {
        self.servers.iter().all(Option::is_some)
    }
}

/// Places the remaining parts of `slice`. `taken` lists the servers that already hold one. A server never
/// gets two parts of a slice.
pub fn place(slice: SliceId, class: StorageClass, candidates: &[Candidate], taken: &[ServerId]) -> Placement {
    let wanted = usize::from(class.parts()).saturating_sub(taken.len());
    let mut racks = Racks::new(slice, candidates, taken);
    let servers = (0..wanted).map(|_| racks.take()).collect();
    Placement { servers, racks_distinct: racks.distinct }
}

struct Racks<'a> {
    /// Available servers by rack and host, best last.
    free: BTreeMap<(&'a str, &'a str), Vec<(PlacementScore, ServerId)>>,
    /// How many parts each rack holds, and each host.
    held: BTreeMap<&'a str, usize>,
    held_by_host: BTreeMap<&'a str, usize>,
    distinct: bool,
}

impl<'a> Racks<'a> {
    fn new(slice: SliceId, candidates: &'a [Candidate], taken: &[ServerId]) -> Self {
        let (free, held, held_by_host) = Default::default();
        let mut racks = Self { free, held, held_by_host, distinct: true };
        let mut unique: Vec<&Candidate> = candidates.iter().collect();
        unique.sort_by_key(|candidate| candidate.server);
        unique.dedup_by_key(|candidate| candidate.server);
        for candidate in unique {
            let domain = (&*candidate.rack, &*candidate.host);
            if taken.contains(&candidate.server) {
                racks.hold(domain);
            } else if candidate.usable && candidate.weight > 0 {
                let score = PlacementScore::new(slice, candidate);
                racks.free.entry(domain).or_default().push((score, candidate.server));
            }
        }
        for servers in racks.free.values_mut() {
            servers.sort_by(|left, right| right.0.order(&left.0).then(right.1.cmp(&left.1)));
        }
        racks
    }

    fn hold(&mut self, (rack, host): (&'a str, &'a str)) {
        *self.held_by_host.entry(host).or_default() += 1;
        let held = self.held.entry(rack).or_default();
        *held += 1;
        self.distinct &= *held == 1;
    }

    /// The best server of the racks, and then the hosts, that hold the fewest parts.
    fn take(&mut self) -> Option<ServerId> {
        let held = |(rack, host): (&str, &str)| {
            let in_rack = self.held.get(rack).copied().unwrap_or(0);
            (in_rack, self.held_by_host.get(host).copied().unwrap_or(0))
        };
        let (domain, ..) = self
            .free
            .iter()
            .filter_map(|(domain, servers)| servers.last().map(|best| (*domain, held(*domain), best)))
            .min_by(|(_, left_held, left), (_, right_held, right)| {
                (crate::plant!(
                    "hosts-ranked-before-racks",
                    left_held.cmp(right_held),
                    (left_held.1, left_held.0).cmp(&(right_held.1, right_held.0))
                ))
                .then(left.0.order(&right.0))
                .then(left.1.cmp(&right.1))
            })?;
        let (_, server) = self.free.get_mut(&domain)?.pop()?;
        self.hold(domain);
        Some(server)
    }
}

/// A server's score for a slice: an exponentially distributed wait whose rate is the server's weight. The
/// probability of having the shortest wait equals the server's share of the total weight.
struct PlacementScore {
    wait: u64,
    weight: u64,
}

impl PlacementScore {
    fn new(slice: SliceId, candidate: &Candidate) -> Self {
        let word = mix(mix(slice.raw()).wrapping_add(candidate.server.0.wrapping_mul(0x9e37_79b9_7f4a_7c15)));
        Self { wait: negative_log2(mix(word)), weight: candidate.weight }
    }

    /// Compares `wait / weight` without dividing. Lower is better.
    fn order(&self, other: &PlacementScore) -> std::cmp::Ordering {
        let left = u128::from(self.wait) * u128::from(other.weight);
        left.cmp(&(u128::from(other.wait) * u128::from(self.weight)))
    }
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
