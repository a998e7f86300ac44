//! The table of a server's replicas, in which the services look up a group's task.

pub(crate) mod links;
pub(crate) mod raft;
pub(crate) mod rejoin;
pub(crate) mod supervisor;

use crate::Result;
use mooseng_core::id::{GroupId, ReplicaId};
use mooseng_core::sync::Mutex;
use mooseng_meta_service::FileServiceHandle;
use mooseng_net::rpc::{Code, Status};
use mooseng_storage::{Manifest, SnapshotReader};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// A snapshot that is kept open while peers fetch it.
pub(super) type OpenSnapshot = Arc<(SnapshotReader, Manifest)>;

#[derive(Clone)]
pub(super) enum HostedReplica {
    /// Recovery is in progress, so the replica's state is unknown.
    Starting,
    Serving(FileServiceHandle),
    /// The replica is lost. The server may be rejoining.
    Lost(Option<ReplicaId>),
    /// The group runs on other servers.
    Absent,
}

#[derive(Default)]
pub(super) struct ReplicaTable {
    replicas: Mutex<BTreeMap<GroupId, HostedReplica>>,
    snapshots: Mutex<BTreeMap<GroupId, OpenSnapshot>>,
    are_replaced: AtomicBool,
}

impl ReplicaTable {
    pub(super) fn new(groups: &[GroupId]) -> Self {
        let replicas = groups.iter().map(|group| (*group, HostedReplica::Starting)).collect();
        Self { replicas: Mutex::new(replicas), ..Self::default() }
    }

    pub(super) fn set(&self, group: GroupId, replica: HostedReplica) {
        // An open snapshot belongs to the previous replica.
        self.snapshots.lock().remove(&group);
        let mut replicas = self.replicas.lock();
        replicas.insert(group, if self.are_replaced() { HostedReplica::Starting } else { replica });
    }

    /// Keeps all calls and Raft messages from the replicas, until the process ends.
    pub(super) fn mark_replaced(&self) {
        self.are_replaced.store(true, Ordering::Relaxed);
        self.groups().into_iter().for_each(|group| self.set(group, HostedReplica::Starting));
    }

    pub(super) fn are_replaced(&self) -> bool {
        self.are_replaced.load(Ordering::Relaxed)
    }

    pub(super) fn get(&self, group: GroupId) -> Option<HostedReplica> {
        self.replicas.lock().get(&group).cloned()
    }

    /// The groups that have a replica here, or need one.
    pub(super) fn groups(&self) -> Vec<GroupId> {
        let replicas = self.replicas.lock();
        let hosted = replicas.iter().filter(|(_, replica)| !matches!(replica, HostedReplica::Absent));
        hosted.map(|(group, _)| *group).collect()
    }

    /// Returns the group's handle if its replica is serving.
    pub(super) fn serving(&self, group: GroupId) -> Result<FileServiceHandle> {
        let unavailable = |why| Err(Status::unavailable(why));
        match self.get(group) {
            Some(HostedReplica::Serving(handle)) => Ok(handle),
            _ if self.are_replaced() => unavailable(crate::namespace::REPLACED.to_owned()),
            Some(HostedReplica::Starting) => unavailable(format!("{group} is starting")),
            Some(HostedReplica::Lost(_)) => unavailable(format!("the replica of {group} is lost")),
            Some(HostedReplica::Absent) => Err(Status::not_leader(None)),
            None => Err(Status::new(Code::NotHere, format!("no {group} on this server"))),
        }
    }

    pub(super) fn snapshot(&self, group: GroupId, index: u64) -> Option<OpenSnapshot> {
        self.snapshots.lock().get(&group).filter(|open| open.1.index == index).cloned()
    }

    pub(super) fn drop_snapshot(&self, group: GroupId, index: u64) {
        self.snapshots.lock().retain(|other, open| (*other, open.1.index) != (group, index));
    }

    pub(super) fn keep_snapshot(&self, group: GroupId, open: OpenSnapshot) {
        self.snapshots.lock().insert(group, open);
    }
}
