//! The storage classes with the data in each stage, and what holds them up.

use crate::pools::{PoolUse, pools};
use crate::verdict::Level;
use crate::words::{count, human_size, long_duration};
use mooseng_core::class::{ClassDefinition, Classes, FileClass, SliceFormat, Stage};
use mooseng_net::classes::take_classes;
use mooseng_net::proto::admin::LeaderReport;
use serde::Serialize;
use std::collections::BTreeMap;
use utoipa::ToSchema;

/// Rewrites without progress for this long are a warning.
const STALL_MS_MAX: u64 = 3_600_000;

#[derive(Clone, Serialize, ToSchema)]
pub struct Class {
    #[serde(skip)]
    class: FileClass,
    #[serde(skip)]
    definition: Option<ClassDefinition>,
    pub name: String,
    /// `write` or `read`. Null for a class without a definition, such as `copies=2`.
    pub age_from: Option<String>,
    pub key: Option<String>,
    pub stages: Vec<ClassStage>,
    /// The size of the parts outside their pool.
    pub misplaced_bytes: u64,
}

#[derive(Clone, Default, Serialize, ToSchema)]
pub struct ClassStage {
    /// Null if only an earlier definition had it.
    pub stage: Option<String>,
    /// Before compression, and without redundancy.
    pub bytes: u64,
    /// After compression.
    pub stored_bytes: u64,
    /// Those of `bytes` that wait for a rewrite.
    pub due_bytes: u64,
}

impl Class {
    fn new(classes: &Classes, class: FileClass, report: &LeaderReport) -> Self {
        let definition = classes.definition(class).cloned();
        let plain =
            class.plain().map(|redundancy| Stage { redundancy: Some(redundancy), ..Stage::default() });
        let stages = definition.iter().flat_map(|definition| &definition.stages).copied().chain(plain);
        let stages =
            stages.map(|stage| ClassStage { stage: Some(stage.to_string()), ..ClassStage::default() });
        Self {
            class,
            name: classes.name_of(class),
            age_from: definition.as_ref().map(|definition| definition.since.to_string()),
            key: definition.as_ref().and_then(|definition| Some(definition.key.as_ref()?.to_string())),
            stages: stages.collect(),
            misplaced_bytes: report.misplaced.get(&class.to_raw()).copied().unwrap_or(0),
            definition,
        }
    }
}

pub fn definitions(report: &LeaderReport) -> Classes {
    take_classes(&report.classes).unwrap_or_default()
}

/// All named classes, that of the root directory, and the others that have data. Sorted by name.
pub fn summaries(report: &LeaderReport) -> Vec<Class> {
    let classes = definitions(report);
    let new = |class| Class::new(&classes, class, report);
    let listed = classes
        .0
        .keys()
        .map(|id| FileClass::Named(*id))
        .chain(report.root_class.and_then(FileClass::from_raw));
    let mut all = BTreeMap::from_iter(listed.map(|class| (class, new(class))));
    for usage in report.formats.iter().filter(|usage| usage.slices > 0) {
        let Some(SliceFormat { class, stage, .. }) = SliceFormat::from_raw(usage.format) else { continue };
        let stages = &mut all.entry(class).or_insert_with(|| new(class)).stages;
        stages.resize(stages.len().max(usize::from(stage) + 1), ClassStage::default());
        let sum = &mut stages[usize::from(stage)];
        sum.bytes = sum.bytes.saturating_add(usage.plain_bytes);
        sum.stored_bytes = sum.stored_bytes.saturating_add(usage.stored_bytes);
        sum.due_bytes = sum.due_bytes.saturating_add(usage.due_bytes);
    }
    let mut all = Vec::from_iter(all.into_values());
    all.sort_by(|one, other| one.name.cmp(&other.name));
    all
}

/// `None` while the sums lack the share of a group.
pub fn complete_summaries(report: &LeaderReport) -> Option<Vec<Class>> {
    report.silent_groups.is_empty().then(|| summaries(report))
}

/// Such as `3.1x`.
pub fn ratio(bytes: u64, stored_bytes: u64) -> Option<String> {
    (stored_bytes > 0).then(|| format!("{:.1}x", bytes as f64 / stored_bytes as f64))
}

pub(crate) fn facts(report: &LeaderReport) -> Vec<String> {
    let due = report.formats.iter().map(|usage| usage.due_bytes).fold(0, u64::saturating_add);
    let misplaced = report.misplaced.values().copied().fold(0, u64::saturating_add);
    let all = [(due, "wait for a new stage, codec or key"), (misplaced, "of parts are outside their pool")];
    let shown = all.into_iter().filter(|(bytes, _)| *bytes > 0);
    shown.map(|(bytes, what)| format!("{} {what}; see `mooseng class ls`", human_size(bytes))).collect()
}

/// One line for each stage that lacks disks. Classes cannot be deleted, so unused ones are left out.
pub fn shortages(report: &LeaderReport) -> Vec<(Level, String)> {
    let pools = pools(report);
    let mut lines = Vec::new();
    for summary in summaries(report) {
        let Some(definition) = &summary.definition else { continue };
        let is_of_root = report.root_class == Some(summary.class.to_raw());
        let has_data = summary.stages.iter().any(|stage| stage.bytes > 0);
        for stage in &definition.stages {
            // Such a class may lack data just because its writes fail.
            let fails =
                stage.after.is_zero() && stage.redundancy.is_some_and(|redundancy| redundancy.strict());
            let pool = pools.get(&stage.pool).cloned().unwrap_or_default();
            if is_of_root || has_data || fails {
                let level = if fails && is_of_root { Level::Error } else { Level::Warning };
                lines.extend(shortage(&summary.name, stage, pool).map(|line| (level, line)));
            }
        }
    }
    lines
}

fn shortage(class: &str, stage: &Stage, pool: PoolUse) -> Option<String> {
    let redundancy = stage.redundancy?;
    let needed = u64::from(redundancy.parts());
    // Writes without a pool have a verdict of their own.
    if pool.writable_disks >= needed || stage.pool.is_none() && stage.after.is_zero() {
        return None;
    }
    let consequence = match stage.after.is_zero() {
        true if redundancy.strict() => format!("writes in {class} fail"),
        true => format!("new data of {class} go to other disks"),
        false => format!("data of {class} stay in an earlier stage"),
    };
    let name = stage.pool.map_or("the cluster".to_owned(), |label| format!("pool {label}"));
    let (state, remedy) = if pool.working_disks >= needed {
        ("is full".to_owned(), "add disks, remove files")
    } else {
        (
            format!("has only {} for {redundancy}", count(pool.working_disks, "working disk")),
            "start, add or label disks",
        )
    };
    Some(format!(
        "{name} {state}, so {consequence}; {remedy}, or change the class with `mooseng class create`"
    ))
}

pub fn warnings(report: &LeaderReport) -> Vec<(Level, String)> {
    let mut lines = shortages(report);
    if report.rewrites_stalled_ms >= STALL_MS_MAX {
        let line = format!(
            "rewrites have made no progress for {}; `mooseng class ls` shows which are due; they wait for repairs, for \
             space, which `mooseng backup release` may free, and for a worker, whose errors are in the logs of the chunk servers",
            long_duration(report.rewrites_stalled_ms)
        );
        lines.push((Level::Warning, line));
    }
    lines
}

#[cfg(test)]
mod tests {
    use super::*;
    use mooseng_core::class::{ClassId, Since};
    use mooseng_net::classes::put_classes;
    use mooseng_net::proto::admin::{ChunkServerHealth, FormatUsage};
    use mooseng_net::proto::cluster::ChunkServerLiveness;

    fn media(stages: &[&str], key: Option<&str>) -> ClassDefinition {
        ClassDefinition::parse("media", stages, Since::Write, key).unwrap()
    }

    fn only(definition: ClassDefinition) -> Classes {
        Classes([(ClassId::new(1).unwrap(), definition)].into())
    }

    #[test]
    fn a_full_pool_of_a_class_with_data_is_a_warning() {
        let liveness = ChunkServerLiveness::Alive.into();
        let disk = |free| ChunkServerHealth { free, liveness, ..Default::default() };
        let mut report = LeaderReport {
            classes: put_classes(&only(media(&["copies=2 on=ssd", "after=1d ec=2+1"], None))),
            chunk_servers: vec![disk(1 << 30), disk(0)],
            ..Default::default()
        };
        assert!(warnings(&report).is_empty());
        let format = SliceFormat { stage: 2, ..SliceFormat::of("class#1".parse().unwrap()) }.to_raw();
        report.formats = vec![FormatUsage { format, slices: 1, plain_bytes: 9, ..Default::default() }];
        report.rewrites_stalled_ms = STALL_MS_MAX;
        assert_eq!(Vec::from_iter(summaries(&report)[0].stages.iter().map(|stage| stage.bytes)), [0, 0, 9]);
        let lines = warnings(&report);
        assert!(lines[0].1.starts_with("pool ssd is full, so new data of media go to other disks"));
        assert!(
            lines[1].1.starts_with("the cluster has only 2 working disks for ec=2+1, so data of media stay")
        );
        assert!(lines[2].1.starts_with("rewrites have made no progress"));
    }
}
