//! Predicts when the chunk servers will be full. Pure.

use crate::error::{ConsoleError, Result};
use mooseng_admin::buckets;
use mooseng_admin::timestamp::Timestamp;
use mooseng_core::class::{Classes, FileClass, StorageClass};
use mooseng_net::proto::admin::{HistoryReport, LeaderReport};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use utoipa::{IntoParams, ToSchema};

pub(crate) const DAY_SECONDS: i64 = 86_400;
/// A shorter history would mistake the rhythm of a week for a trend.
const HISTORY_DAYS_MIN: f64 = 7.0;
pub(crate) const HISTORY_DAYS_MAX: i64 = 30;
const FORECAST_DAYS_MAX: f64 = 3_650.0;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct Space {
    pub time: Timestamp,
    /// Of the chunk servers' disks, including what other programs store there.
    pub used_bytes: u64,
    pub total_bytes: u64,
    /// The slices, without redundancy.
    pub data_bytes: u64,
    /// The disks with each label.
    pub pools: BTreeMap<String, PoolSpace>,
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct PoolSpace {
    pub used_bytes: u64,
    pub total_bytes: u64,
}

/// The forecast for the disks with one label.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct PoolForecast {
    pub label: String,
    pub used_bytes: u64,
    pub total_bytes: u64,
    pub growth_bytes_per_day: Option<f64>,
    pub full_at: Option<Timestamp>,
}

/// What the trash, snapshots and backups keep. The bytes are without redundancy.
#[derive(Clone, Copy, Debug, Serialize, Deserialize, ToSchema)]
pub struct Kept {
    pub trash_files: u64,
    pub trash_bytes: u64,
    pub snapshots: u64,
    pub snapshot_bytes: u64,
    pub schedules: u64,
    /// What only backups and restore points hold.
    pub held_bytes: u64,
}

impl Kept {
    pub(crate) fn of(report: &LeaderReport) -> Option<Self> {
        let HistoryReport { trash_files, trash_bytes, snapshots, snapshot_bytes, schedules, .. } =
            mooseng_admin::history::totals(report)?;
        let held_bytes = report.backup.unwrap_or_default().held_bytes;
        Some(Self { trash_files, trash_bytes, snapshots, snapshot_bytes, schedules, held_bytes })
    }
}

/// The data that take no space on the disks.
#[derive(Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct Spared {
    /// The bytes in each bucket, by its label.
    pub bucket_bytes: BTreeMap<String, u64>,
    /// Without redundancy.
    pub compression_saves_bytes: u64,
}

impl Spared {
    pub(crate) fn of(report: &LeaderReport) -> Option<Self> {
        let saved = report.formats.iter().map(|usage| usage.plain_bytes.saturating_sub(usage.stored_bytes));
        report.silent_groups.is_empty().then(|| Self {
            bucket_bytes: buckets::shown(report)
                .map(|bucket| (buckets::name(bucket), bucket.bytes))
                .collect(),
            compression_saves_bytes: saved.fold(0, u64::saturating_add),
        })
    }
}

#[derive(Clone, Debug, Default, Serialize, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub struct CapacityPlan {
    /// The size of further disks.
    pub add_bytes: Option<u64>,
    /// The storage class of future data, such as `ec=4+2`. A named class counts as its last stage on disks, uncompressed.
    pub class: Option<String>,
}

#[derive(Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct Capacity {
    /// One for each hour of the last 30 days. The last is the newest.
    pub history: Vec<Space>,
    /// Null with less than a week of history.
    pub growth_bytes_per_day: Option<f64>,
    /// Null if the growth is unknown, or the space lasts for over ten years.
    pub full_at: Option<Timestamp>,
    /// The same, under the plan.
    pub planned_full_at: Option<Timestamp>,
    /// Null while a group does not answer.
    pub kept: Option<Kept>,
    /// Null while a group does not answer.
    pub spared: Option<Spared>,
    pub pools: Vec<PoolForecast>,
}

fn days_between(earlier: &Space, later: &Space) -> f64 {
    (later.time.seconds() - earlier.time.seconds()) as f64 / DAY_SECONDS as f64
}

/// The median growth between samples that lie a week apart. Neither a weekend nor a short outage changes it.
fn growth_per_day(history: &[Space], bytes: fn(&Space) -> u64) -> Option<f64> {
    let slope = |start: &Space| {
        let end = history.get(history.partition_point(|end| days_between(start, end) < HISTORY_DAYS_MIN))?;
        Some((bytes(end) as f64 - bytes(start) as f64) / days_between(start, end))
    };
    let mut slopes: Vec<f64> = history.iter().filter_map(slope).collect();
    slopes.sort_by(f64::total_cmp);
    slopes.get(slopes.len() / 2).copied()
}

pub(crate) fn find_class(classes: &Classes, text: &str) -> Result<FileClass> {
    classes.parse(text).map_err(|error| ConsoleError::Invalid(format!("class: {error}")))
}

fn final_redundancy(classes: &Classes, class: FileClass) -> Option<StorageClass> {
    class
        .plain()
        .or_else(|| classes.definition(class)?.stages.iter().rev().find_map(|stage| stage.redundancy))
}

fn full_at(history: &[Space], growth: Option<f64>, added: u64) -> Option<Timestamp> {
    let now = history.last()?;
    let days = now.total_bytes.saturating_add(added).saturating_sub(now.used_bytes) as f64 / growth?;
    (0.0..FORECAST_DAYS_MAX)
        .contains(&days)
        .then(|| Timestamp(now.time.0 + (days * DAY_SECONDS as f64) as i64 * 1_000))
}

fn forecast_pool(history: &[Space], label: &str, now: PoolSpace) -> PoolForecast {
    let history = Vec::from_iter(history.iter().filter_map(|space| {
        let PoolSpace { used_bytes, total_bytes } = *space.pools.get(label)?;
        Some(Space { time: space.time, used_bytes, total_bytes, ..Space::default() })
    }));
    let growth = growth_per_day(&history, |space| space.used_bytes);
    PoolForecast {
        label: label.to_owned(),
        used_bytes: now.used_bytes,
        total_bytes: now.total_bytes,
        growth_bytes_per_day: growth,
        full_at: full_at(&history, growth, 0),
    }
}

pub(crate) fn forecast(history: Vec<Space>, plan: &CapacityPlan, classes: &Classes) -> Result<Capacity> {
    let growth = growth_per_day(&history, |space| space.used_bytes);
    let class = plan.class.as_deref().map(|text| find_class(classes, text)).transpose()?;
    let planned_growth = match class.and_then(|class| final_redundancy(classes, class)) {
        Some(class) => growth_per_day(&history, |space| space.data_bytes)
            .map(|bytes| bytes * f64::from(class.parts()) / f64::from(class.data())),
        None => growth,
    };
    let pools = history.last().into_iter().flat_map(|now| &now.pools);
    let pools = pools.map(|(label, now)| forecast_pool(&history, label, *now)).collect();
    Ok(Capacity {
        growth_bytes_per_day: growth,
        full_at: full_at(&history, growth, 0),
        planned_full_at: full_at(&history, planned_growth, plan.add_bytes.unwrap_or(0)),
        history,
        kept: None,
        spared: None,
        pools,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use mooseng_net::proto::admin::FormatUsage;
    use mooseng_net::proto::buckets::BucketHealth;

    fn midnight(day: u64) -> Timestamp {
        Timestamp(day as i64 * DAY_SECONDS * 1_000)
    }

    /// Two copies of 10 more bytes each day, on 1,000 bytes.
    fn history(days: u64) -> Vec<Space> {
        let space = |day| Space {
            time: midnight(day),
            used_bytes: day * 20,
            total_bytes: 1_000,
            data_bytes: day * 10,
            pools: [("ssd".to_owned(), PoolSpace { used_bytes: day * 5, total_bytes: 150 })].into(),
        };
        (0..=days).map(space).collect()
    }

    #[test]
    fn disks_and_a_leaner_class_postpone_the_day_and_an_outage_does_not() {
        let mut history = history(20);
        history[19].used_bytes = 0;
        let plan = CapacityPlan { add_bytes: Some(300), class: Some("ec=4+2".into()) };
        let capacity = forecast(history, &plan, &Classes::default()).unwrap();
        assert_eq!(capacity.pools[0].full_at, Some(midnight(30)));
        assert_eq!([capacity.full_at, capacity.planned_full_at], [50, 80].map(|day| Some(midnight(day))));
    }

    #[test]
    fn buckets_and_compression_count_only_with_all_groups() {
        let usage = |stored_bytes| FormatUsage { plain_bytes: 100, stored_bytes, ..Default::default() };
        let mut report = LeaderReport {
            buckets: vec![BucketHealth { label: "cloud".into(), objects: 1, bytes: 7, ..Default::default() }],
            formats: vec![usage(30), usage(116)],
            ..Default::default()
        };
        let spared = Spared::of(&report).unwrap();
        assert_eq!((spared.bucket_bytes["cloud"], spared.compression_saves_bytes), (7, 70));
        report.silent_groups.push(2);
        assert!(Spared::of(&report).is_none());
    }

    #[test]
    fn a_short_or_shrinking_history_gives_no_day() {
        assert_eq!(
            forecast(history(6), &CapacityPlan::default(), &Classes::default()).unwrap().growth_bytes_per_day,
            None
        );
        let shrinking =
            history(9).into_iter().map(|space| Space { used_bytes: 500 - space.used_bytes, ..space });
        let capacity = forecast(shrinking.collect(), &CapacityPlan::default(), &Classes::default()).unwrap();
        assert_eq!((capacity.growth_bytes_per_day, capacity.full_at), (Some(-20.0), None));
    }
}
