//! The bytes of the parts that the state assigns to each chunk server. Derived from the live slices.

use crate::store::by_slot::SlotSums;
use crate::{Live, State};
use mooseng_core::id::{ServerId, SliceId};
use mooseng_core::plant;

impl State {
    /// Unlike the free space in heartbeats, this changes with the commit that adds, moves or frees a part.
    pub fn part_bytes(&self, server: ServerId) -> u64 {
        self.part_bytes.total(&server)
    }

    /// The servers to which the state assigns parts, registered or not.
    pub fn servers_with_parts(&self) -> impl Iterator<Item = ServerId> + '_ {
        self.part_bytes.totals().map(|(server, _)| *server)
    }

    /// Assigns a part of a live slice to another server, or to none.
    pub fn assign_part(&mut self, slice: SliceId, index: u8, target: Option<ServerId>) {
        let Some(live) = self.live.get(&slice) else { return };
        let Some(source) = live.servers.get(index) else { return };
        let bytes = live.part_bytes();
        self.live.change(&slice, |live| live.servers.set(index, target));
        let source = plant!("moved-part-counts-twice", source, None);
        source.into_iter().for_each(|server| self.part_bytes.subtract(slice.slot(), server, bytes));
        target.into_iter().for_each(|server| self.part_bytes.add(slice.slot(), server, bytes));
    }

    pub(crate) fn add_part_bytes(&mut self, slice: SliceId, live: &Live) {
        live.servers
            .iter()
            .flatten()
            .for_each(|server| self.part_bytes.add(slice.slot(), server, live.part_bytes()));
    }

    pub(crate) fn remove_part_bytes(&mut self, slice: SliceId, live: &Live) {
        live.servers
            .iter()
            .flatten()
            .for_each(|server| self.part_bytes.subtract(slice.slot(), server, live.part_bytes()));
    }

    fn count_part_bytes(&self) -> SlotSums<ServerId, u64> {
        let mut counted = SlotSums::default();
        for (slice, live) in self.live.iter() {
            live.servers
                .iter()
                .flatten()
                .for_each(|server| counted.add(slice.slot(), server, live.part_bytes()));
        }
        counted
    }

    pub(crate) fn rebuild_part_bytes(&mut self) {
        self.part_bytes = self.count_part_bytes();
    }

    pub(crate) fn check_part_bytes(&self) -> Result<(), String> {
        let counted = self.count_part_bytes();
        if self.part_bytes == counted {
            return Ok(());
        }
        let counted = Vec::from_iter(counted.totals());
        Err(format!("the chunk servers have {counted:?} bytes of parts, but the index differs"))
    }
}
