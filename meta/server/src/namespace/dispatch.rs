//! Finds the hosted group that a client's request is for.

use crate::Result;
use crate::groups::Leaders;
use mooseng_core::id::GroupId;
use mooseng_meta_service::FileServiceHandle;
use mooseng_net::convert;
use mooseng_net::proto::slots as wire;
use mooseng_net::rpc::{Code, Status};
use mooseng_net::slot_map::SlotMap;
use std::sync::Arc;

impl Leaders {
    pub(crate) fn slot_map(&self) -> Arc<SlotMap> {
        // The table is read afterwards, so it names none of these.
        let closed = self.known_groups.closed();
        let groups = self.known_groups.all().into_iter();
        let servers = groups.map(|group| (group, self.config.members.get())).collect();
        let known = self.known_groups.slots.lock();
        let version = known.moves.saturating_add(1);
        Arc::new(SlotMap { version, slots: known.table.clone(), servers, closed })
    }

    /// The slot map for a client that has `version`, if it needs one.
    pub(super) fn slot_map_since(&self, version: u64) -> Option<wire::SlotMap> {
        if version > self.known_groups.slots.lock().moves {
            return None;
        }
        self.slot_map().newer_than(version)
    }

    /// The group that a request names. If it has no replica here, the caller is sent to another server.
    pub(crate) fn named_group(&self, named: u64) -> Result<(GroupId, FileServiceHandle)> {
        let group = convert::group(named);
        Ok((group, self.replica(group)?))
    }

    /// This server's replica of a group. If none serves, the error names the leader: the caller may know no other server.
    pub(crate) fn replica(&self, group: GroupId) -> Result<FileServiceHandle> {
        self.replicas.serving(group).map_err(|status| match self.leader_hint(group) {
            None if status.code != Code::NotHere => status,
            leader => Status::not_leader(leader),
        })
    }
}
