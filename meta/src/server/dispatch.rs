//! Finds the hosted group that a client's request is for.

use super::MetaServer;
use crate::files::FileServiceHandle;
use mooseng_core::env::Env;
use mooseng_core::id::{GroupId, Slot};
use mooseng_net::convert;
use mooseng_net::rpc::{Code, Status};
use mooseng_net::slot_map::SlotMap;
use std::sync::Arc;

impl<E: Env> MetaServer<E> {
    /// This server's copy of the slot map.
    pub(super) fn slot_map(&self) -> Arc<SlotMap> {
        self.slot_map.clone()
    }

    /// The group that a request names. If it has no replica here, the client tries the group's next server.
    pub(super) fn named_group(&self, named: u64) -> Result<FileServiceHandle, Status> {
        match convert::group(named) {
            GroupId::ROOT => self.group(),
            group => self.replicas.serving(group).map_err(|status| match status.code {
                Code::NotHere => Status::not_leader(None),
                _ => status,
            }),
        }
    }

    /// Like [`Self::named_group`], if that group owns the slot. With one group, the slot is not computed.
    pub(super) fn owning_group(
        &self,
        named: u64,
        slot: impl FnOnce() -> Slot,
    ) -> Result<FileServiceHandle, Status> {
        let map = self.slot_map();
        if !map.slots.is_single() {
            map.check_owner(convert::group(named), slot())?;
        }
        self.named_group(named)
    }
}
