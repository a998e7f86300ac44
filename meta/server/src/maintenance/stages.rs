//! The task that counts the slices which are due for a rewrite, and renews the times of those that mounts have read.

use super::MaintenanceRound;
use crate::groups::Leaders;
use mooseng_core::class::Since;
use mooseng_core::id::{GroupId, SliceId};
use mooseng_core::namespace::Answer;
use mooseng_core::time::WallTime;
use mooseng_meta_maintenance::compaction::{Planner, ReadHistory, RewriteReport};
use mooseng_meta_maintenance::workers::BACKLOG_LIFETIME;
use mooseng_meta_raft::handle::GroupView;
use mooseng_meta_state::State;
use mooseng_meta_state::command::{ClassCommand, CommandKind};
use std::collections::BTreeSet;

/// Max slices whose reads one round handles. A lost read at worst lets a slice move on early.
const READS_MAX: usize = 16_384;
/// Max renewals per log entry, and an upper bound on the share of each.
const RENEWALS_MAX: usize = 1_024;
const RENEWAL_BYTES_MAX: usize = 32;

/// What the task exchanges with the handlers of requests.
#[derive(Default)]
pub(crate) struct StageTable {
    read: BTreeSet<SliceId>,
    pub(crate) report: RewriteReport,
}

impl Leaders {
    /// Counts the slices of a mount's map as read.
    pub(crate) fn note_map(&self, group: GroupId, answer: &Answer) {
        if let Answer::Map { attr, slices, .. } = answer
            && attr.class.plain().is_none()
        {
            self.note_reads(group, slices.iter().map(|info| info.slice));
        }
    }

    pub(crate) fn note_reads(&self, group: GroupId, slices: impl Iterator<Item = SliceId>) {
        let tables = self.tables(group);
        if tables
            .with_registry(|registry| registry.classes.0.values().any(|class| class.since == Since::Read))
        {
            let read = &mut tables.stages.lock().read;
            let free = READS_MAX - read.len();
            read.extend(slices.take(free));
        }
    }
}

impl MaintenanceRound<'_> {
    pub(super) fn start_stages(&self, view: &GroupView) {
        let has_classes = self.tables.with_registry(|registry| !registry.classes.0.is_empty());
        if !has_classes && self.server.keyring().keys.changes() == 0 {
            return;
        }
        let Some(mut history) = self.leadership.stages_task.try_lock_owned() else { return };
        let leadership = self.leadership.clone();
        let state = self.state.clone();
        let view = view.clone();
        self.server.env.spawn("stages", async move {
            let round = leadership.round_on(state);
            if let Some(time) = round.confirm_time(&view).await {
                round.renew(&mut history, time).await;
            }
            round.count_due().await;
        });
    }

    /// The planner's lock may be held for a whole scan.
    async fn with_planner<T: Send + 'static>(
        &self,
        access: impl FnOnce(&mut Planner, &State) -> T + Send + 'static,
    ) -> T {
        let planner = self.tables.planner.clone();
        self.compute(move |state| access(&mut planner.lock(), state)).await
    }

    /// Brings the planner up to date. Returns the time by which slices age.
    async fn confirm_time(&self, view: &GroupView) -> Option<WallTime> {
        let classes = self.tables.with_registry(|registry| registry.classes.clone());
        let keyring = self.server.keyring();
        let term = self.leadership.term;
        let now = self.now();
        let update = self.with_planner(move |planner, _| {
            planner.lead(term);
            planner.follow(classes, &keyring.keys);
            (planner.needs_time(now), planner.confirmed_time())
        });
        if let (false, time) = update.await {
            return time;
        }
        let time = self.server.hosts.confirmed_time(view, self.server.wall()).await;
        self.with_planner(move |planner, _| planner.confirm_time(time, now)).await;
        time
    }

    async fn renew(&self, history: &mut ReadHistory, time: WallTime) {
        let classes = self.tables.with_registry(|registry| registry.classes.clone());
        let read = std::mem::take(&mut self.tables.stages.lock().read);
        let renewals = history.renewals(&self.state, &classes, read, time);
        let entry_bytes_max = self.server.config.driver.group.entry_bytes_max();
        for batch in renewals.chunks((entry_bytes_max / RENEWAL_BYTES_MAX).clamp(1, RENEWALS_MAX)) {
            // After a failure, the next read of a slice repeats its renewal.
            if self.handle.propose(CommandKind::Classes(ClassCommand::Renew(batch.to_vec()))).await.is_err() {
                return;
            }
        }
    }

    async fn count_due(&self) {
        let registry = self.tables.with_registry(|registry| registry.clone());
        // Drains and moves between pools may take days, and no data are in danger.
        let is_repairing = self.tables.with_progress(|progress| {
            progress.is_repairing && progress.counts.is_none_or(|counts| counts.under_replicated > 0)
        });
        let now = self.now();
        let report = self
            .with_planner(move |planner, state| planner.count_due(state, &registry, is_repairing, now))
            .await;
        if report.has_jobs {
            self.tables.with_progress(|progress| progress.backlog_until = now + BACKLOG_LIFETIME);
        }
        self.tables.stages.lock().report = report;
    }
}
