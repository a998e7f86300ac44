//! Empties the trash before the checks at rest, so that they can demand all space back. Wrong clocks or a long
//! retention would keep it.

use crate::ClusterRun;
use crate::record::RunRecord;
use crate::servers::{Handles, replicas_on};
use mooseng_core::env::{Env, sleep};
use mooseng_core::time::WallTime;
use mooseng_meta_state::command::CommandKind;
use mooseng_meta_state::trash::PurgeReason;
use mooseng_sim_machine::NodeId;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

const INTERVAL: Duration = Duration::from_millis(200);
/// Fits into the smallest log entry.
const ITEMS_MAX: usize = 64;

impl ClusterRun<'_> {
    /// From now on, the leaders of all regions purge whatever enters their trash.
    pub(crate) fn empty_trash(&self) {
        for record in crate::lock(&self.record.regions).iter().chain([&self.record]) {
            record.empties_trash.store(true, Ordering::Relaxed);
        }
    }
}

pub(crate) async fn empty_on_demand(env: Env, node: NodeId, handles: Handles, record: Arc<RunRecord>) {
    loop {
        sleep(&env, INTERVAL).await;
        if !record.empties_trash.load(Ordering::Relaxed) {
            continue;
        }
        for (_, handle, _) in replicas_on(&handles, node) {
            while let Ok((_, state)) = handle.copy().await {
                let items =
                    Vec::from_iter(state.trash.trash_until(WallTime(i64::MAX), |_| true).take(ITEMS_MAX));
                let reason = PurgeReason::Memory;
                if items.is_empty()
                    || handle.propose(CommandKind::PurgeTrash { items, reason }).await.is_err()
                {
                    break;
                }
            }
        }
    }
}
