//! What the trash and the snapshots hold, and what is wrong with them. Pure.

use crate::words::{count, human_duration, human_size};
use mooseng_net::proto::admin::{HistoryReport, LeaderReport};
use serde::Serialize;
use utoipa::ToSchema;

/// An early purge is a warning for this long, so the warning ends soon after the shortage.
const PURGE_WARNING_MS: u64 = 60_000;
/// Afterwards it is a fact, up to this age.
const PURGE_FACT_MS: u64 = 86_400_000;
const SWEEP_LAG_MS_MAX: u64 = 60_000;

/// The remedy for a wrong name of a snapshot.
pub const NAME_FORM: &str = "write a file name of 1 to 255 bytes, without `/`";

pub struct HistoryWarning {
    /// The kind of its event.
    pub kind: &'static str,
    pub text: String,
}

/// The sums, unless they lack the share of a group.
pub fn totals(report: &LeaderReport) -> Option<HistoryReport> {
    if report.silent_groups.is_empty() { report.history } else { None }
}

pub fn is_purging_early(history: &HistoryReport) -> bool {
    history.early_purge_age_ms.is_some_and(|age_ms| age_ms < PURGE_WARNING_MS)
}

fn shortage(history: &HistoryReport) -> &'static str {
    if history.early_purge_for_memory { "metadata memory" } else { "disk space" }
}

/// Leaves out an empty trash, and snapshots if there are none.
pub(crate) fn facts(report: &LeaderReport) -> Vec<String> {
    let mut facts = Vec::new();
    let Some(history) = totals(report) else { return facts };
    if history.trash_files > 0 {
        let size = human_size(history.trash_bytes);
        facts.push(format!("the trash holds {size} in {}", count(history.trash_files, "file")));
    }
    if let Some(age_ms @ PURGE_WARNING_MS..PURGE_FACT_MS) = history.early_purge_age_ms {
        let age = human_duration(age_ms);
        facts.push(format!(
            "trash was purged before its expiry {age} ago, for lack of {}",
            shortage(&history)
        ));
    }
    let size = human_size(history.snapshot_bytes);
    match history.snapshots {
        0 if history.snapshot_bytes == 0 => {}
        0 => facts.push(format!("freeing {size} that snapshots held")),
        1 => facts.push(format!("1 snapshot holds {size}")),
        snapshots => facts.push(format!("{snapshots} snapshots hold {size}")),
    }
    facts
}

/// What one group reports is true, even if others are silent.
pub fn warnings(report: &LeaderReport) -> Vec<HistoryWarning> {
    let history = report.history.unwrap_or_default();
    let mut warnings = Vec::new();
    if is_purging_early(&history) {
        let text = format!(
            "trash is purged before its expiry, for lack of {}; add some, or keep less with \
             `mooseng trash set PATH 1h -r`",
            shortage(&history)
        );
        warnings.push(HistoryWarning { kind: "trash_purged_early", text });
    }
    if history.schedules_missed > 0 {
        let text = format!(
            "{} missed a snapshot; `mooseng snapshot schedule` shows which, and why",
            count(history.schedules_missed, "schedule")
        );
        warnings.push(HistoryWarning { kind: "schedule_missed", text });
    }
    if history.sweep_lag_ms >= SWEEP_LAG_MS_MAX {
        let text = format!(
            "the sweep is {} behind, so data that no snapshot needs still take space; check the leaders with \
             `mooseng cluster group ls`, or take snapshots less often",
            human_duration(history.sweep_lag_ms)
        );
        warnings.push(HistoryWarning { kind: "sweep_behind", text });
    }
    warnings
}

#[derive(Clone, Serialize, ToSchema)]
pub struct TrashTotals {
    files: u64,
    bytes: u64,
    early_purge_age_ms: Option<u64>,
}

impl TrashTotals {
    pub fn of(history: HistoryReport) -> Self {
        Self {
            files: history.trash_files,
            bytes: history.trash_bytes,
            early_purge_age_ms: history.early_purge_age_ms,
        }
    }
}

#[derive(Clone, Serialize, ToSchema)]
pub struct SnapshotTotals {
    count: u64,
    bytes: u64,
    schedules: u64,
    schedules_missed: u64,
    sweep_lag_ms: u64,
}

impl SnapshotTotals {
    pub fn of(history: HistoryReport) -> Self {
        Self {
            count: history.snapshots,
            bytes: history.snapshot_bytes,
            schedules: history.schedules,
            schedules_missed: history.schedules_missed,
            sweep_lag_ms: history.sweep_lag_ms,
        }
    }
}
