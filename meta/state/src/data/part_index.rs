//! Which parts the state assigns to each chunk server, and their totals. Derived from the live slices, slot by slot.

use crate::{Data, Live, SliceChange, State, fields};
use mooseng_core::class::StorageClass;
use mooseng_core::erasure::Layout;
use mooseng_core::id::{PartId, ServerId, SliceId, Slot};
use mooseng_core::parts_digest::PartsDigest;
use mooseng_core::plant;
use mooseng_meta_store::by_slot::Partitioned;
use mooseng_meta_store::summand;

/// The key of the parts that have no server.
const UNASSIGNED: ServerId = ServerId(0);

/// The parts on one server.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct PartTotal {
    bytes: u64,
    digest: PartsDigest,
}

/// The slices of one storage class.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct ClassTotal {
    pub slices: u64,
    pub bytes: u64,
}

fields!(closed struct PartTotal { bytes, digest });
summand!(PartTotal { bytes, digest });
fields!(closed struct ClassTotal { slices, bytes });
summand!(ClassTotal { slices, bytes });

/// Stands for the class of slices in buckets, whose redundancy is unknown. No class has this number.
const IN_BUCKET: u32 = 0;

impl Live {
    pub(crate) fn class_key(&self) -> u32 {
        if self.format().in_bucket { IN_BUCKET } else { self.class.to_raw() }
    }

    /// What the slice adds to the total of its class, unless only a backup holds it.
    pub(crate) fn class_total(&self) -> ClassTotal {
        let slices = u64::from(!self.is_inline() && !self.is_remote());
        ClassTotal { slices, bytes: slices * u64::from(self.length) }
    }

    fn part_totals(&self, slice: SliceId) -> impl Iterator<Item = (ServerId, PartTotal)> {
        let content = self.content_id();
        let parts = if self.is_remote() { 0 } else { u8::MAX };
        (0..parts).zip(self.servers.iter()).map(move |(index, server)| {
            let length = Layout::new(self.class, self.length).part_bytes(index);
            let digest = PartsDigest::of(PartId { slice, index }, length, content);
            (server.unwrap_or(UNASSIGNED), PartTotal { bytes: self.part_bytes(), digest })
        })
    }
}

impl Data {
    /// Unlike the free space in heartbeats, this changes with the commit that adds, moves or frees a part.
    pub fn part_bytes(&self, server: ServerId) -> u64 {
        self.part_totals.total(&server).bytes
    }

    pub fn parts_digest(&self, server: ServerId) -> PartsDigest {
        self.part_totals.total(&server).digest
    }

    pub fn parts_digest_in(&self, slot: Slot, server: ServerId) -> PartsDigest {
        self.part_totals.of(slot, &server).digest
    }

    /// The servers to which the state assigns parts, registered or not.
    pub fn servers_with_parts(&self) -> impl Iterator<Item = ServerId> + '_ {
        self.part_totals.totals().map(|(server, _)| *server).filter(|server| *server != UNASSIGNED)
    }

    pub fn slots_with_parts(&self) -> impl Iterator<Item = Slot> {
        self.part_totals.by_slot().partitions().map(|(slot, _)| slot)
    }

    /// The slices in buckets that files refer to.
    pub fn objects_total(&self) -> ClassTotal {
        self.class_totals.total(&IN_BUCKET)
    }

    /// The slices on disks that files refer to.
    pub fn class_totals(&self) -> impl Iterator<Item = (StorageClass, ClassTotal)> {
        self.class_totals.totals().filter_map(|(raw, total)| Some((StorageClass::from_raw(*raw)?, *total)))
    }

    /// The slices with a part on this server, starting at `from`. They are in order, because a cluster's slices all
    /// have the same region.
    pub fn slices_on(&self, server: ServerId, from: Option<SliceId>) -> impl Iterator<Item = SliceId> {
        let first = from.map(SliceId::slot).unwrap_or_default();
        let slots = (self.parts_digest(server).parts > 0).then(|| self.server_slices.partitions_from(first));
        slots.into_iter().flatten().flat_map(move |sets| sets.slices(server, from))
    }

    /// Like [`Self::slices_on`], for one slot.
    pub fn slices_in(
        &self,
        slot: Slot,
        server: ServerId,
        from: Option<SliceId>,
    ) -> impl Iterator<Item = SliceId> {
        self.server_slices.partition(slot).into_iter().flat_map(move |sets| sets.slices(server, from))
    }

    pub fn slices_with_unassigned_parts(&self, from: Option<SliceId>) -> impl Iterator<Item = SliceId> {
        self.slices_on(UNASSIGNED, from)
    }

    /// Assigns a part of a live slice to another server, or to none.
    pub fn assign_part(&mut self, slice: SliceId, index: u8, target: Option<ServerId>) {
        let Some(mut live) = self.live.get(&slice).cloned() else { return };
        plant!("moved-part-counts-twice", self.unindex_parts(slice, &live), ());
        live.servers.set(index, target);
        self.index_parts(slice, &live);
        self.live.insert(slice, live);
        self.recent_slices.push(SliceChange::Placed(slice));
    }

    /// Adds a live slice to the indexes.
    pub(crate) fn index_slice(&mut self, slice: SliceId, live: &Live) {
        self.index_parts(slice, live);
        if !self.is_held(slice) {
            self.class_totals.add(slice.slot(), live.class_key(), live.class_total());
        }
    }

    fn index_parts(&mut self, slice: SliceId, live: &Live) {
        for (server, total) in live.part_totals(slice) {
            self.part_totals.add(slice.slot(), server, total);
            self.server_slices.edit(slice.slot(), |sets| sets.set_slice(server, slice, true));
        }
    }

    pub(crate) fn unindex_parts(&mut self, slice: SliceId, live: &Live) {
        for (server, total) in live.part_totals(slice) {
            self.part_totals.subtract(slice.slot(), server, total);
            self.server_slices.edit(slice.slot(), |sets| sets.set_slice(server, slice, false));
        }
    }

    pub(crate) fn rebuild_part_index(&mut self) {
        (self.part_totals, self.class_totals, self.server_slices) = Default::default();
        self.live.clone().iter().for_each(|(slice, live)| self.index_slice(*slice, live));
    }

    pub(crate) fn check_part_index(&self) -> Result<(), String> {
        let mut rebuilt = self.clone();
        rebuilt.rebuild_part_index();
        let [own, expected] =
            [self, &rebuilt].map(|data| data.server_slices.partitions().flat_map(|(_, sets)| sets.iter()));
        let has_same_totals =
            self.part_totals == rebuilt.part_totals && self.class_totals == rebuilt.class_totals;
        if own.eq(expected) && has_same_totals {
            return Ok(());
        }
        Err("the index of parts differs from the live slices".into())
    }
}

impl State {
    /// The number of live slices on chunk servers, held ones included.
    pub fn stored_slices(&self) -> u64 {
        self.data.live.len().saturating_sub(self.data.inline.len() + self.remote_slices_count()) as u64
    }
}
