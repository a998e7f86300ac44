//! The bytes of the parts that the state assigns to each chunk server. Derived from the live slices.

use crate::{Live, State};
use mooseng_core::id::{ServerId, SliceId};
use mooseng_core::plant;
use std::collections::BTreeMap;

impl State {
    /// Unlike the free space in heartbeats, this changes with the commit that adds, moves or frees a part.
    pub fn part_bytes(&self, server: ServerId) -> u64 {
        self.part_bytes.get(&server).copied().unwrap_or(0)
    }

    /// The servers to which the state assigns parts, registered or not.
    pub fn servers_with_parts(&self) -> impl Iterator<Item = ServerId> + '_ {
        self.part_bytes.iter().map(|(server, _)| *server)
    }

    /// Assigns a part of a live slice to another server, or to none.
    pub fn assign_part(&mut self, slice: SliceId, index: u8, target: Option<ServerId>) {
        let Some(live) = self.live.get(&slice) else { return };
        let Some(source) = live.servers.get(index) else { return };
        let bytes = live.part_bytes();
        self.live.change(&slice, |live| live.servers.set(index, target));
        let source = plant!("moved-part-counts-twice", source, None);
        source.into_iter().for_each(|server| self.adjust_part_bytes(server, 0, bytes));
        target.into_iter().for_each(|server| self.adjust_part_bytes(server, bytes, 0));
    }

    pub(crate) fn add_part_bytes(&mut self, live: &Live) {
        live.servers.iter().flatten().for_each(|server| self.adjust_part_bytes(server, live.part_bytes(), 0));
    }

    pub(crate) fn remove_part_bytes(&mut self, live: &Live) {
        live.servers.iter().flatten().for_each(|server| self.adjust_part_bytes(server, 0, live.part_bytes()));
    }

    fn adjust_part_bytes(&mut self, server: ServerId, gained: u64, lost: u64) {
        match (self.part_bytes(server) + gained).saturating_sub(lost) {
            0 => self.part_bytes.remove(&server),
            bytes => self.part_bytes.insert(server, bytes),
        };
    }

    fn count_part_bytes(&self) -> BTreeMap<ServerId, u64> {
        let mut counted = BTreeMap::new();
        for (_, live) in self.live.iter().filter(|(_, live)| live.length > 0) {
            for server in live.servers.iter().flatten() {
                *counted.entry(server).or_default() += live.part_bytes();
            }
        }
        counted
    }

    pub(crate) fn rebuild_part_bytes(&mut self) {
        self.part_bytes = Default::default();
        for (server, bytes) in self.count_part_bytes() {
            self.part_bytes.insert(server, bytes);
        }
    }

    pub(crate) fn check_part_bytes(&self) -> Result<(), String> {
        let counted = self.count_part_bytes();
        if self.part_bytes.iter().eq(counted.iter()) {
            return Ok(());
        }
        Err(format!("the chunk servers have {counted:?} bytes of parts, but the index differs"))
    }
}
