//! The redundancy of the stored data. Pure.

use crate::forecast::Kept;
use mooseng_admin::buckets::BucketUse;
use mooseng_admin::classes::{self, Class};
use mooseng_admin::history;
use mooseng_admin::keys::Keys;
use mooseng_admin::metaloggers::RestorePoints;
use mooseng_admin::status::SliceTotals;
use mooseng_admin::timestamp::Timestamp;
use mooseng_core::class::StorageClass;
use mooseng_net::proto::admin::LeaderReport;
use serde::Serialize;

#[derive(Clone, Serialize)]
pub(crate) struct Slices {
    /// If false, some group has not counted its slices, and the totals are missing.
    counted: bool,
    /// The metadata groups that do not answer.
    silent_groups: Vec<u64>,
    #[serde(flatten)]
    totals: Option<SliceTotals>,
    kinds: Vec<SliceKind>,
    /// Null while a group does not answer.
    classes: Option<Vec<Class>>,
    /// A pool that is full or too small, or rewrites without progress.
    class_warnings: Vec<String>,
    /// As in `mooseng status --json`.
    buckets: Vec<BucketUse>,
    /// The time of the last complete backup.
    backup_time: Option<Timestamp>,
    backup_running: bool,
    /// The restore points, as in `mooseng status --json`.
    points: RestorePoints,
    /// Null while a group does not answer.
    kept: Option<Kept>,
    /// An early purge of the trash, a missed schedule, or a sweep that is behind.
    history_warnings: Vec<String>,
    /// The output of `mooseng security key ls --json`. Null if the cluster has never had a key.
    keys: Option<Keys>,
}

#[derive(Clone, Serialize)]
pub(crate) struct SliceKind {
    class: String,
    /// How many parts a complete slice of this class can lose.
    wanted_losses: u8,
    /// How many these can lose; -1 if they are unreadable.
    bearable_losses: i32,
    slices: u64,
    bytes: u64,
}

pub(crate) fn of(report: &LeaderReport) -> Slices {
    let kinds = report.slice_kinds.iter().filter_map(|count| {
        let class = StorageClass::from_raw(count.kind?.class)?;
        Some(SliceKind {
            class: class.to_string(),
            wanted_losses: class.parts() - class.data(),
            bearable_losses: count.kind?.bearable_losses,
            slices: count.slices,
            bytes: count.bytes,
        })
    });
    let backup = report.backup.as_ref();
    Slices {
        counted: report.slices.is_some(),
        silent_groups: report.silent_groups.clone(),
        totals: SliceTotals::of(report),
        kinds: kinds.collect(),
        classes: classes::complete_summaries(report),
        buckets: mooseng_admin::buckets::list(report),
        class_warnings: mooseng_admin::classes::warnings(report).into_iter().map(|(_, text)| text).collect(),
        backup_time: backup
            .filter(|backup| backup.index != 0)
            .map(|backup| Timestamp::from_nanos(backup.time)),
        backup_running: backup.is_some_and(|backup| backup.running),
        points: RestorePoints::of(report),
        kept: Kept::of(report),
        keys: report.keys.as_ref().map(Keys::of),
        history_warnings: history::warnings(report).into_iter().map(|warning| warning.text).collect(),
    }
}
