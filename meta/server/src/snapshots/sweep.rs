//! Runs the [sweep](mooseng_meta_maintenance::snapshots) at a group's leader. Each pass judges the records of one copy
//! of the state. A group that does not answer delays only the records below its directories.

use crate::backup::STATE_COST_BYTES;
use crate::groups::Leaders;
use crate::snapshots::HistoryService;
use mooseng_core::history::SnapshotNumber;
use mooseng_core::id::GroupId;
use mooseng_core::limit;
use mooseng_core::time::Instant;
use mooseng_meta_maintenance::snapshots::{Ancestry, Case, SweepPlan};
use mooseng_meta_raft::handle::Denied;
use mooseng_meta_service::FileServiceHandle;
use mooseng_meta_state::State;
use mooseng_meta_state::command::CommandKind;
use mooseng_meta_state::snapshots::Catalog;
use mooseng_meta_state::undo::{UndoCommand, UndoKey};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// Max records that share their questions to other groups.
const SWEEP_BATCH_MAX: usize = 8_192;
/// Max verdicts in one log entry, and an upper bound on the size of one.
const VERDICTS_MAX: usize = 512;
const VERDICT_BYTES: usize = 32;
/// A pass forgets the parents of directories once it knows this many.
const CACHED_DIRECTORIES_MAX: usize = 131_072;

#[derive(Default)]
pub(crate) struct SweepProgress {
    is_running: bool,
    /// The hashes of a state and a catalog that have left no work.
    finished: Option<(u128, u128)>,
    /// The start of the first pass since the last one that has left no work, and the term of that leader.
    behind_since: Option<(Instant, u64)>,
}

impl Leaders {
    /// For how long this leader has had records to judge or to delete.
    pub(crate) fn sweep_lag(&self, group: GroupId) -> Duration {
        let since = self.tables(group).sweep.lock().behind_since;
        since.map_or(Duration::ZERO, |(since, _)| self.now().since(since))
    }
}

impl HistoryService {
    /// Starts the tasks for snapshots that may have work. A leader calls this in each round of maintenance.
    pub(crate) fn maintain_snapshots(&self, handle: &FileServiceHandle, state: &Arc<State>, term: u64) {
        let group = state.layout.group();
        let catalog = self.known_groups.catalog();
        if group == GroupId::ROOT {
            self.follow_schedules(&catalog);
        }
        if group == GroupId::ROOT && catalog.decided() < catalog.last() {
            self.start_attempts();
        }
        let hashes = (state.tables_sum(), catalog.hash());
        let is_unused = state.undo.totals().next().is_none() && state.undo.saving_scopes().is_empty();
        let mut progress = self.tables(group).sweep.lock();
        progress.behind_since.take_if(|(_, began_in)| is_unused || *began_in != term);
        if is_unused || progress.is_running || progress.finished == Some(hashes) {
            return;
        }
        progress.is_running = true;
        progress.behind_since.get_or_insert((self.now(), term));
        drop(progress);
        let pass =
            Arc::new(Pass { history: self.clone(), handle: handle.clone(), state: state.clone(), catalog });
        self.env.spawn("sweep", async move {
            let is_finished = pass.run().await == Ok(true);
            let mut progress = pass.history.tables(group).sweep.lock();
            progress.is_running = false;
            progress.finished = is_finished.then_some(hashes);
            progress.behind_since.take_if(|_| is_finished);
        });
    }
}

struct Pass {
    history: HistoryService,
    handle: FileServiceHandle,
    state: Arc<State>,
    catalog: Catalog,
}

type Verdicts = Vec<(UndoKey, Option<SnapshotNumber>)>;

impl Pass {
    /// Returns whether it has left no work.
    async fn run(&self) -> Result<bool, Denied> {
        let mut plan = self.compute(SweepPlan::new).await;
        for end in std::mem::take(&mut plan.ends) {
            self.log(end).await?;
        }
        let mut ancestry = Ancestry::new(self.catalog.clone());
        let mut failed = BTreeMap::new();
        while plan.has_records() {
            if ancestry.directories() > limit!(CACHED_DIRECTORIES_MAX, 4) {
                ancestry = Ancestry::new(self.catalog.clone());
            }
            let count = limit!(SWEEP_BATCH_MAX, 8);
            let cases;
            (cases, plan) =
                self.compute(move |state, catalog| (plan.next_cases(state, catalog, count), plan)).await;
            let expected = cases.len();
            cases.iter().flat_map(|case| &case.directories).for_each(|directory| ancestry.want(*directory));
            self.history.learn_parents(&mut ancestry, &mut failed).await;
            let verdicts;
            (verdicts, ancestry) = self.compute(move |_, _| (judge(&cases, &mut ancestry), ancestry)).await;
            plan.is_behind |= verdicts.len() < expected;
            let fitting = self.history.config.driver.group.entry_bytes_max() / VERDICT_BYTES;
            for verdicts in verdicts.chunks(fitting.clamp(1, limit!(VERDICTS_MAX, 3))) {
                self.log(UndoCommand::Judge(verdicts.to_vec())).await?;
            }
        }
        Ok(!plan.is_behind)
    }

    async fn compute<T: Send + 'static>(
        &self,
        job: impl FnOnce(&State, &Catalog) -> T + Send + 'static,
    ) -> T {
        let state = self.state.clone();
        let catalog = self.catalog.clone();
        self.history.env.compute(STATE_COST_BYTES, move || job(&state, &catalog)).await
    }

    async fn log(&self, command: UndoCommand) -> Result<bool, Denied> {
        self.history.log_despite_load(&self.handle, CommandKind::Undo(command)).await
    }
}

/// Leaves out the records for which an answer is missing.
fn judge(cases: &[Case], ancestry: &mut Ancestry) -> Verdicts {
    cases.iter().filter_map(|case| Some((case.key, case.judge(ancestry)?))).collect()
}
