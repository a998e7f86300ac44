//! What the maintenance tasks of one group share during one term.

use super::MaintenanceRound;
use super::garbage::GarbageTask;
use super::repair::RepairTask;
use crate::MetaServer;
use crate::chunk_servers::leads;
use futures::lock::Mutex as TaskLock;
use mooseng_core::id::{GroupId, SliceId};
use mooseng_core::sync::Mutex;
use mooseng_meta_maintenance::buckets::ListingSchedule;
use mooseng_meta_maintenance::compaction::ReadHistory;
use mooseng_meta_maintenance::inventory::{Schedule, StrayQueue};
use mooseng_meta_service::FileServiceHandle;
use mooseng_meta_state::State;
use std::collections::BTreeMap;
use std::sync::Arc;

pub(super) struct Leadership {
    pub(super) server: Arc<MetaServer>,
    group: GroupId,
    pub(super) term: u64,
    handle: FileServiceHandle,
    /// Each task holds its lock while it runs.
    pub(super) repair_task: Arc<TaskLock<RepairTask>>,
    pub(super) garbage_task: Arc<TaskLock<GarbageTask>>,
    pub(super) strays_task: Arc<TaskLock<()>>,
    pub(super) purge_task: Arc<TaskLock<()>>,
    pub(super) stages_task: Arc<TaskLock<ReadHistory>>,
    pub(super) queues: Mutex<Queues>,
}

#[derive(Default)]
pub(super) struct Queues {
    pub(super) inventories: Schedule,
    pub(super) listings: ListingSchedule,
    pub(super) strays: StrayQueue,
    /// The number of each slice's rebuilds, from before the order until after the commit.
    pub(super) rebuilding: BTreeMap<SliceId, usize>,
}

impl Leadership {
    pub(super) fn new(server: Arc<MetaServer>, group: GroupId, term: u64, handle: FileServiceHandle) -> Self {
        Self {
            server,
            group,
            term,
            handle,
            repair_task: Arc::default(),
            garbage_task: Arc::default(),
            strays_task: Arc::default(),
            purge_task: Arc::default(),
            stages_task: Arc::default(),
            queues: Mutex::default(),
        }
    }

    /// A round on the current state. `None` if the term is over, or the group is too busy.
    pub(super) async fn round(self: &Arc<Self>) -> Option<MaintenanceRound<'_>> {
        let (view, state) = self.handle.copy().await.ok()?;
        (leads(&view) && view.answer.term == self.term).then(|| self.round_on(Arc::new(state)))
    }

    pub(super) fn round_on(self: &Arc<Self>, state: Arc<State>) -> MaintenanceRound<'_> {
        let server = &*self.server;
        let config = &server.config.maintenance;
        let tables = server.tables(self.group);
        MaintenanceRound { server, config, tables, handle: &self.handle, leadership: self, state }
    }
}
