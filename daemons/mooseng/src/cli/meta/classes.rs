//! The leader's metrics of storage classes and pools.

use mooseng_admin::classes::{ClassStage, complete_summaries, shortages};
use mooseng_admin::pools::{PoolUse, labelled};
use mooseng_api::http::Metrics;
use mooseng_net::proto::admin::LeaderReport;

type Gauge<T> = (&'static str, fn(&T) -> u64);

const OF_STAGES: [Gauge<ClassStage>; 3] = [
    ("mooseng_class_bytes", |stage| stage.bytes),
    ("mooseng_class_stored_bytes", |stage| stage.stored_bytes),
    ("mooseng_class_due_bytes", |stage| stage.due_bytes),
];
const OF_POOLS: [Gauge<PoolUse>; 3] = [
    ("mooseng_pool_bytes", |pool| pool.total_bytes),
    ("mooseng_pool_used_bytes", |pool| pool.used_bytes),
    ("mooseng_pool_writable_disks", |pool| pool.writable_disks),
];

pub(super) fn add_metrics(metrics: &mut Metrics, report: &LeaderReport) {
    let classes = complete_summaries(report).unwrap_or_default();
    for (name, get) in OF_STAGES {
        for class in &classes {
            let labels = |number: u8| vec![("class", class.name.clone()), ("stage", number.to_string())];
            metrics.add(name, "gauge", (1..).map(labels).zip(class.stages.iter().map(get)));
        }
    }
    let misplaced = classes.into_iter().map(|class| (class.name, class.misplaced_bytes));
    metrics.gauge_by("mooseng_class_misplaced_bytes", "class", misplaced);
    let pools = labelled(report);
    for (name, get) in OF_POOLS {
        metrics.gauge_by(name, "pool", pools.iter().map(|pool| (&pool.label, get(pool))));
    }
    metrics.gauge("mooseng_cluster_stages_short_of_disks", [shortages(report).len() as u64]);
    metrics.gauge("mooseng_cluster_rewrites_stalled_seconds", [report.rewrites_stalled_ms / 1_000]);
}
