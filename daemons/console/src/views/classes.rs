//! The storage classes, with the data in each stage. Pure.

use mooseng_admin::classes::{ClassSummary, StageSummary, complete_summaries};
use mooseng_net::proto::admin::LeaderReport;
use serde::Serialize;
use utoipa::ToSchema;

#[derive(Clone, Serialize, ToSchema)]
pub(crate) struct Class {
    name: String,
    /// `write` or `read`. Null for a class without a definition, such as `copies=2`.
    since: Option<String>,
    key: Option<String>,
    stages: Vec<ClassStage>,
    /// The size of the parts outside their pool.
    misplaced_bytes: u64,
}

#[derive(Clone, Serialize, ToSchema)]
pub(crate) struct ClassStage {
    /// Null if only an earlier definition had it.
    stage: Option<String>,
    /// Before compression, and without redundancy.
    bytes: u64,
    /// After compression.
    stored_bytes: u64,
    /// Those of `bytes` that wait for a rewrite.
    due_bytes: u64,
}

pub(crate) fn list(report: &LeaderReport) -> Option<Vec<Class>> {
    let stage = |StageSummary { stage, bytes, stored_bytes, due_bytes }| ClassStage {
        stage: stage.map(|stage| stage.to_string()),
        bytes,
        stored_bytes,
        due_bytes,
    };
    let class = |summary: ClassSummary| Class {
        since: summary.since(),
        key: summary.key(),
        name: summary.name,
        stages: summary.stages.into_iter().map(stage).collect(),
        misplaced_bytes: summary.misplaced_bytes,
    };
    Some(complete_summaries(report)?.into_iter().map(class).collect())
}
