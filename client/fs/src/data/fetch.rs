//! Reads one rectangle of a slice: chooses parts, verifies replies and assembles the result. A pure state
//! machine: replies and timeouts go in, requests come out.
//!
//! Each leaf is verified separately. A leaf is resolved when it has arrived intact (from any copy), or when
//! enough other parts are intact at the same position to decode it. So a slice with several damaged parts is
//! readable unless too many are damaged at the same position.

use super::rectangle::{Rectangle, Strip};
use bytes::Bytes;
use mooseng_core::checksum;
use mooseng_core::class::LEAF_BYTES;
use mooseng_core::erasure::{Layout, codec};
use mooseng_core::id::{PartId, ServerId, SliceId};
use mooseng_core::{plant, probe};
use std::collections::BTreeSet;

/// A request for a byte range of one part.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct PartRead {
    pub(super) part: PartId,
    pub(super) server: ServerId,
    pub(super) offset: u32,
    pub(super) length: u32,
}

/// A server's reply to a read, not yet verified.
#[derive(Clone, Debug)]
pub(super) struct PartData {
    pub(super) part_length: u32,
    pub(super) sums: Vec<u32>,
    pub(super) bytes: Bytes,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum ReadFailure {
    /// The server did not reply, or could not serve the read. A retry may succeed.
    Unavailable,
    /// The server has no such part, or knows it to be damaged.
    Gone,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum FetchStatus {
    Done,
    /// Reads are in flight.
    Waiting,
    /// No read is in flight and no part is left to try.
    Stuck {
        retry: RetryReason,
        what: String,
    },
}

/// Why another round might succeed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum RetryReason {
    /// Some servers did not reply.
    Unavailable,
    /// All servers replied, but the data may have been corrupted in transit.
    Corrupt,
    None,
}

/// Max retries for corrupt data when no other part is left.
const CORRUPT_RETRIES_MAX: u32 = 2;

#[derive(Debug)]
enum PartState {
    /// The part's location is unknown, or it was never written.
    Unplaced,
    Untried,
    /// A slow read no longer counts as expected, but its reply is still accepted.
    InFlight {
        slow: bool,
    },
    Received {
        first: u32,
        bytes: Bytes,
        bad: BTreeSet<u32>,
    },
    Failed(ReadFailure),
    /// The server has none of the requested leaves, but may have others of the rectangle.
    RangeGone,
}

pub(super) struct Fetch {
    slice: SliceId,
    layout: Layout,
    rectangle: Rectangle,
    servers: Vec<Option<ServerId>>,
    states: Vec<PartState>,
    /// All parts, the best first.
    order: Vec<u8>,
    /// Retries for corrupt data so far.
    rounds: u32,
}

impl Fetch {
    /// `servers` has one entry per part of the layout's class; `order` lists every part once.
    pub(super) fn new(
        slice: SliceId,
        layout: Layout,
        rectangle: Rectangle,
        servers: &[Option<ServerId>],
        order: Vec<u8>,
    ) -> Self {
        let parts = usize::from(layout.class().parts());
        assert_eq!((servers.len(), order.len()), (parts, parts), "one entry per part");
        let state = |server: &Option<ServerId>| {
            if server.is_some() { PartState::Untried } else { PartState::Unplaced }
        };
        let states = servers.iter().map(state).collect();
        Self { slice, layout, rectangle, servers: servers.to_vec(), states, order, rounds: 0 }
    }

    /// The reads to send now.
    pub(super) fn next_reads(&mut self) -> Vec<PartRead> {
        let unresolved: Vec<u32> = self.unresolved().collect();
        let (Some(first), Some(last)) = (unresolved.first().copied(), unresolved.last().copied()) else {
            return Vec::new();
        };
        let mut chosen = Vec::new();
        if !self.layout.class().is_copies() {
            chosen.extend(self.rectangle.wanted.iter().copied().filter(|part| self.untried(*part, first)));
            chosen
                .iter()
                .for_each(|part| self.states[usize::from(*part)] = PartState::InFlight { slow: false });
        }
        if self.layout.class().is_copies() || !self.wanted_is_expected(&unresolved) {
            let mut rest = self.order.clone();
            rest.retain(|part| self.untried(*part, first));
            let mut rest = rest.into_iter();
            while self.expected_parts(&unresolved) < usize::from(self.layout.class().data()) {
                let Some(part) = rest.next() else { break };
                self.states[usize::from(part)] = PartState::InFlight { slow: false };
                chosen.push(part);
            }
        }
        chosen.into_iter().filter_map(|part| self.part_read(part, first, last + 1)).collect()
    }

    /// The parts whose reads are in flight and still expected, if another part could replace them.
    pub(super) fn replaceable(&self) -> Vec<u8> {
        let has_spare = self.states.iter().any(|state| matches!(state, PartState::Untried));
        (0..self.layout.class().parts()).filter(|part| has_spare && self.is_expected(*part)).collect()
    }

    /// Marks a read in flight as slow, which allows a hedged read of another part.
    pub(super) fn mark_slow(&mut self, part: u8) {
        probe!("a read is hedged");
        if let PartState::InFlight { slow } = &mut self.states[usize::from(part)] {
            *slow = true;
        }
    }

    /// If the first few of these reads in flight suffice, gives up all later ones and returns their parts. Both lists
    /// begin with the oldest read.
    pub(super) fn narrow_to(&mut self, arriving: &[u8], begun: &[u8]) -> Vec<u8> {
        let class = self.layout.class();
        let in_flight = |part: &u8| matches!(self.states[usize::from(*part)], PartState::InFlight { .. });
        let suffices = |kept: &&[u8]| {
            self.unresolved().all(|leaf| {
                let is_sure = |part: &u8| kept.contains(part) || self.is_valid(*part, leaf);
                (0..class.parts()).filter(is_sure).count() >= usize::from(class.data())
                    || (!class.is_copies() && self.rectangle.wanted.iter().all(is_sure))
            })
        };
        let Some(kept) = (1..=arriving.len()).map(|count| &arriving[..count]).find(suffices) else {
            return Vec::new();
        };
        // An earlier read may be half done, or may save the bytes of a decoding.
        let later = begun.iter().rev().take_while(|part| !kept.contains(part));
        let needless = Vec::from_iter(later.copied().filter(in_flight));
        for part in kept {
            self.states[usize::from(*part)] = PartState::InFlight { slow: false };
        }
        for part in &needless {
            probe!("a hedged read is cancelled for a reply that arrives");
            self.states[usize::from(*part)] = PartState::Failed(ReadFailure::Unavailable);
        }
        needless
    }

    /// Records a reply. Returns the leaves that failed verification.
    pub(super) fn on_reply(&mut self, read: &PartRead, reply: Result<PartData, ReadFailure>) -> Vec<u32> {
        let index = usize::from(read.part.index);
        let first = read.offset / LEAF_BYTES;
        let whole = self.length_of(read.part.index, self.rectangle.first, self.rectangle.end);
        let is_partial = (read.length as usize) < whole;
        let mut found = Vec::new();
        self.states[index] = match reply {
            Err(ReadFailure::Gone) if is_partial => PartState::RangeGone,
            Err(failure) => PartState::Failed(failure),
            Ok(mut data) => {
                let bad = bad_leaves(&self.layout, read, &data);
                found.extend(&bad);
                data.bytes.truncate(read.length as usize);
                PartState::Received { first, bytes: data.bytes, bad }
            }
        };
        found
    }

    /// Only valid once [`Fetch::next_reads`] has returned all reads.
    pub(super) fn status(&self) -> FetchStatus {
        if self.unresolved().next().is_none() {
            return FetchStatus::Done;
        }
        if self.states.iter().any(|state| matches!(state, PartState::InFlight { .. })) {
            return FetchStatus::Waiting;
        }
        let unavailable = |state: &PartState| matches!(state, PartState::Failed(ReadFailure::Unavailable));
        let damaged = |state: &PartState| matches!(state, PartState::Received { bad, .. } if !bad.is_empty());
        let retry = if self.states.iter().any(unavailable) {
            RetryReason::Unavailable
        } else if self.rounds < CORRUPT_RETRIES_MAX && self.states.iter().any(damaged) {
            RetryReason::Corrupt
        } else {
            RetryReason::None
        };
        FetchStatus::Stuck { retry, what: self.describe() }
    }

    /// Starts a new round after getting stuck. Intact parts are read again too, because their earlier reads
    /// may have covered only the leaves that were missing then.
    pub(super) fn retry(&mut self) {
        let is_outage = matches!(self.status(), FetchStatus::Stuck { retry: RetryReason::Unavailable, .. });
        self.rounds += plant!("outage-uses-up-corrupt-retries", u32::from(!is_outage), 1);
        for state in &mut self.states {
            if !matches!(state, PartState::Unplaced | PartState::Failed(ReadFailure::Gone)) {
                *state = PartState::Untried;
            }
        }
    }

    /// Must the result be rebuilt from several parts?
    pub(super) fn needs_rebuild(&self) -> bool {
        let whole = |part: &u8| self.leaves().all(|leaf| self.is_valid(*part, leaf));
        if self.layout.class().is_copies() {
            !(0..self.layout.class().parts()).any(|part| whole(&part))
        } else {
            !self.rectangle.wanted.iter().all(whole)
        }
    }

    /// Returns the wanted data. The status must be `Done`.
    pub(super) fn finish(&self) -> Vec<Strip> {
        self.rectangle.wanted.iter().map(|part| self.strip(*part)).collect()
    }

    fn strip(&self, part: u8) -> Strip {
        let first = self.rectangle.first;
        let sources =
            if self.layout.class().is_copies() { 0..self.layout.class().parts() } else { part..part + 1 };
        for source in sources {
            if self.leaves().all(|leaf| self.is_valid(source, leaf)) {
                let length = self.length_of(part, first, self.rectangle.end);
                let bytes = self.bytes(source, first).slice(..length);
                return Strip { part, first, bytes };
            }
        }
        let mut bytes = Vec::new();
        let mut leaf = first;
        while leaf < self.rectangle.end {
            let sources = self.sources(part, leaf);
            let end = (leaf + 1..self.rectangle.end)
                .find(|next| self.sources(part, *next) != sources)
                .unwrap_or(self.rectangle.end);
            bytes.extend(self.rebuild(part, &sources, leaf, end));
            leaf = end;
        }
        Strip { part, first, bytes: bytes.into() }
    }

    /// The source parts for a leaf of `part`: the part itself if intact, else enough others to rebuild it.
    fn sources(&self, part: u8, leaf: u32) -> Vec<u8> {
        if !self.layout.class().is_copies() && self.is_valid(part, leaf) {
            return vec![part];
        }
        let needed = usize::from(self.layout.class().data());
        let good = (0..self.layout.class().parts()).filter(|source| self.is_valid(*source, leaf));
        let sources: Vec<u8> = good.take(needed).collect();
        assert_eq!(sources.len(), needed, "leaf {leaf} of part {part} is unresolved");
        sources
    }

    /// Rebuilds leaves `first..end` of `part` from `sources`, which must be intact in that range.
    fn rebuild(&self, part: u8, sources: &[u8], first: u32, end: u32) -> Vec<u8> {
        let length = self.length_of(part, first, end);
        if let [source] = sources {
            return self.bytes(*source, first)[..length].to_vec();
        }
        probe!("a read decodes a part from other parts");
        let class = self.layout.class();
        let longest = ((end * LEAF_BYTES).min(self.layout.part_bytes_max()) - first * LEAF_BYTES) as usize;
        let mut parts = vec![None; self.servers.len()];
        for source in sources {
            let available = self.length_of(*source, first, end);
            let bytes =
                if available == 0 { Bytes::new() } else { self.bytes(*source, first).slice(..available) };
            parts[usize::from(*source)] = Some(bytes.to_vec());
        }
        let result = codec(class.data(), class.parity()).reconstruct(&mut parts, &[part], longest);
        assert_eq!(result, Ok(()), "as many sources as the class has data parts");
        let mut bytes = parts[usize::from(part)].take().unwrap_or_default();
        bytes.truncate(length);
        bytes
    }

    /// The received bytes of a part, starting at `leaf`.
    fn bytes(&self, part: u8, leaf: u32) -> Bytes {
        match &self.states[usize::from(part)] {
            PartState::Received { first, bytes, .. } => bytes.slice(((leaf - first) * LEAF_BYTES) as usize..),
            _ => Bytes::new(),
        }
    }

    /// How many bytes a part has in the leaves `first..end`.
    fn length_of(&self, part: u8, first: u32, end: u32) -> usize {
        let length = self.layout.part_bytes(part);
        (end * LEAF_BYTES).min(length).saturating_sub(first * LEAF_BYTES) as usize
    }

    fn leaves(&self) -> std::ops::Range<u32> {
        self.rectangle.first..self.rectangle.end
    }

    fn unresolved(&self) -> impl Iterator<Item = u32> + '_ {
        self.leaves().filter(|leaf| !self.is_resolved(*leaf))
    }

    fn is_resolved(&self, leaf: u32) -> bool {
        let class = self.layout.class();
        let available = |part: &u8| self.is_valid(*part, leaf);
        let direct = !class.is_copies() && self.rectangle.wanted.iter().all(available);
        direct || (0..class.parts()).filter(available).count() >= usize::from(class.data())
    }

    /// Was this leaf received and verified? Leaves past the end of a short part are implicit zeros.
    fn is_valid(&self, part: u8, leaf: u32) -> bool {
        if u64::from(leaf) * u64::from(LEAF_BYTES) >= u64::from(self.layout.part_bytes(part)) {
            return true;
        }
        match &self.states[usize::from(part)] {
            PartState::Received { first, bytes, bad } => {
                let end = first + (bytes.len() as u32).div_ceil(LEAF_BYTES);
                (*first..end).contains(&leaf) && !bad.contains(&leaf)
            }
            _ => false,
        }
    }

    fn untried(&self, part: u8, first: u32) -> bool {
        let exists = u64::from(first) * u64::from(LEAF_BYTES) < u64::from(self.layout.part_bytes(part));
        exists && matches!(self.states[usize::from(part)], PartState::Untried)
    }

    /// Will every wanted part have these leaves once the expected replies arrive?
    fn wanted_is_expected(&self, unresolved: &[u32]) -> bool {
        self.rectangle
            .wanted
            .iter()
            .all(|part| self.is_expected(*part) || unresolved.iter().all(|leaf| self.is_valid(*part, *leaf)))
    }

    fn is_expected(&self, part: u8) -> bool {
        matches!(self.states[usize::from(part)], PartState::InFlight { slow: false })
    }

    /// The minimum, over these leaves, of the number of parts that are intact or expected.
    fn expected_parts(&self, unresolved: &[u32]) -> usize {
        let parts = || 0..self.layout.class().parts();
        let at = |leaf: &u32| {
            parts().filter(|part| self.is_expected(*part) || self.is_valid(*part, *leaf)).count()
        };
        unresolved.iter().map(at).min().unwrap_or(usize::MAX)
    }

    fn part_read(&self, index: u8, first: u32, end: u32) -> Option<PartRead> {
        let server = self.servers[usize::from(index)]?;
        let part = PartId { slice: self.slice, index };
        let length = self.length_of(index, first, end) as u32;
        Some(PartRead { part, server, offset: first * LEAF_BYTES, length })
    }

    fn describe(&self) -> String {
        let state = |(index, state): (usize, &PartState)| {
            let server =
                self.servers[index].map_or_else(|| "no server".to_owned(), |server| server.to_string());
            let what = match state {
                PartState::Unplaced => return Some(format!("part {index} has no location")),
                PartState::Untried | PartState::InFlight { .. } => return None,
                PartState::Received { bad, .. } if bad.is_empty() => return None,
                PartState::Received { bad, .. } => format!("has {} bad leaves", bad.len()),
                PartState::Failed(ReadFailure::Unavailable) => "is unavailable".to_owned(),
                PartState::Failed(ReadFailure::Gone) | PartState::RangeGone => {
                    "is missing or damaged".to_owned()
                }
            };
            Some(format!("part {index} on {server} {what}"))
        };
        self.states.iter().enumerate().filter_map(state).collect::<Vec<_>>().join(", ")
    }
}

/// The leaves of a reply that are missing or fail their checksum. If the part's length is wrong, it is a
/// different part and all leaves are bad.
fn bad_leaves(layout: &Layout, read: &PartRead, data: &PartData) -> BTreeSet<u32> {
    let first = read.offset / LEAF_BYTES;
    let leaves = read.length.div_ceil(LEAF_BYTES);
    if data.part_length != layout.part_bytes(read.part.index) {
        return (first..first + leaves).collect();
    }
    let part_length = data.part_length;
    let bad = |leaf: &u32| {
        let from = ((leaf - first) * LEAF_BYTES) as usize;
        let length = (part_length - leaf * LEAF_BYTES).min(LEAF_BYTES) as usize;
        let bytes = data.bytes.get(from..from + length);
        let sum = data.sums.get((leaf - first) as usize);
        let fits = |bytes| sum == Some(&checksum::leaf(read.part, u64::from(*leaf), bytes));
        !bytes.is_some_and(fits)
    };
    (first..first + leaves).filter(bad).collect()
}

#[cfg(test)]
mod tests;
