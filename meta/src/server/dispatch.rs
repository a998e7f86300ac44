//! Finds the hosted group that a client's request is for.

use super::MetaServer;
use crate::files::FileServiceHandle;
use mooseng_core::env::Env;
use mooseng_core::id::{GroupId, Slot};
use mooseng_net::convert;
use mooseng_net::proto::slots as wire;
use mooseng_net::rpc::{Code, Status};
use mooseng_net::slot_map::SlotMap;
use std::sync::Arc;

impl<E: Env> MetaServer<E> {
    pub(super) fn slot_map(&self) -> Arc<SlotMap> {
        let groups = (1..=self.known_groups.last().map_or(0, |last| last.0)).map(GroupId);
        let servers = groups.map(|group| (group, self.config.members.get())).collect();
        let slots = self.known_groups.first_slots().cloned().unwrap_or_default();
        Arc::new(SlotMap { version: 1, slots, servers })
    }

    /// The slot map for a client that has `version`, if it needs one.
    pub(super) fn slot_map_since(&self, version: u64) -> Option<wire::SlotMap> {
        if self.has_one_group() || version >= 1 {
            return None;
        }
        self.slot_map().newer_than(version)
    }

    /// The group that a request names. If it has no replica here, the client tries the group's next server.
    pub(super) fn named_group(&self, named: u64) -> Result<(GroupId, FileServiceHandle), Status> {
        let group = convert::group(named);
        let handle = match group {
            GroupId::ROOT => self.group(),
            group => self.replicas.serving(group).map_err(|status| match status.code {
                Code::NotHere => Status::not_leader(None),
                _ => status,
            }),
        };
        Ok((group, handle?))
    }

    /// Like [`Self::named_group`], if that group owns the slot. With one group, the slot is not computed.
    pub(super) fn owning_group(
        &self,
        named: u64,
        slot: impl FnOnce() -> Slot,
    ) -> Result<(GroupId, FileServiceHandle), Status> {
        if let Some(slots) = self.known_groups.first_slots() {
            let (group, slot) = (convert::group(named), slot());
            if slots.owner(slot) != group {
                self.slot_map().check_owner(group, slot)?;
            }
        }
        self.named_group(named)
    }
}
