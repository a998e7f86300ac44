//! Both sides of `Chunk.Summarize`, which finds the slots in which a server's parts differ from the metadata.

use crate::proto::chunk::{RebuildMark, SlotDigest, SummarizeReply, SummarizeRequest};
use mooseng_core::id::{SLOTS, ServerId, Slot};
use mooseng_core::parts_digest::PartsDigest;
use std::collections::BTreeMap;

pub fn slot(number: u32) -> Option<Slot> {
    u16::try_from(number).ok().and_then(Slot::new)
}

impl SummarizeRequest {
    pub fn new(server: ServerId, slots: impl Iterator<Item = Slot>, expected: PartsDigest) -> Self {
        let mut bits = vec![0_u8; usize::from(SLOTS / 8)];
        for slot in slots {
            let index = usize::from(slot.get() / 8);
            bits.resize(bits.len().max(index + 1), 0);
            bits[index] |= 1 << (slot.get() % 8);
        }
        Self { server: server.0, slots: bits.into(), parts: expected.parts, hash: expected.hash }
    }

    fn covers(&self, slot: Slot) -> bool {
        self.slots.get(usize::from(slot.get() / 8)).is_some_and(|byte| byte & (1 << (slot.get() % 8)) != 0)
    }

    /// The reply of a server that stores these parts.
    pub fn reply(&self, stored: &[(Slot, PartsDigest)], mark: RebuildMark) -> SummarizeReply {
        let covered = stored.iter().filter(|(slot, _)| self.covers(*slot));
        let sum = covered.clone().map(|(_, digest)| *digest).fold(PartsDigest::default(), PartsDigest::plus);
        let agrees = sum == PartsDigest { parts: self.parts, hash: self.hash };
        let slots = covered.map(|&(slot, PartsDigest { parts, hash })| SlotDigest {
            slot: slot.get().into(),
            parts,
            hash,
        });
        SummarizeReply { agrees, slots: if agrees { Vec::new() } else { slots.collect() }, mark: Some(mark) }
    }
}

impl SummarizeReply {
    /// Skips invalid slots.
    pub fn digests(&self) -> BTreeMap<Slot, PartsDigest> {
        let digest =
            |line: &SlotDigest| Some((slot(line.slot)?, PartsDigest { parts: line.parts, hash: line.hash }));
        self.slots.iter().filter_map(digest).collect()
    }
}
