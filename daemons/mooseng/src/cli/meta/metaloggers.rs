//! The metrics of metaloggers and restore points, from the leader's report.

use mooseng_admin::metaloggers::{Trouble, current, feed_lag_ms, lag_ms, warnings};
use mooseng_api::http::Metrics;
use mooseng_net::proto::admin::LeaderReport;

pub(super) fn add_metrics(metrics: &mut Metrics, report: &LeaderReport) {
    let warnings = warnings(report);
    for (trouble, name) in Trouble::ALL {
        let count = warnings.iter().filter(|warning| warning.trouble == trouble).count();
        metrics.gauge(&format!("mooseng_cluster_{name}"), [count as u64]);
    }
    metrics.gauge("mooseng_cluster_metaloggers", [report.metaloggers.len() as u64]);
    metrics.gauge("mooseng_cluster_points", [report.points.len() as u64]);
    let backup = report.backup.unwrap_or_default();
    metrics.gauge(
        "mooseng_cluster_point_age_seconds",
        report.points.last().map(|_| backup.point_age_ms / 1_000),
    );
    metrics.gauge("mooseng_cluster_held_bytes", report.silent_groups.is_empty().then_some(backup.held_bytes));
    for status in &report.metaloggers {
        let labels = || vec![("metalogger", status.name.clone())];
        for (name, lag) in [("lag", lag_ms(status)), ("feed_lag", feed_lag_ms(status))] {
            if let Some(lag) = lag {
                metrics.fraction(&format!("mooseng_metalogger_{name}_seconds"), labels(), lag as f64 / 1e3);
            }
        }
        let Some(own) = current(status) else { continue };
        for (name, value) in
            [("gaps", own.gaps), ("archive_bytes", own.archive_bytes), ("event_bytes", own.event_bytes)]
        {
            metrics.add(&format!("mooseng_metalogger_{name}"), "gauge", [(labels(), value)]);
        }
        for cursor in &own.cursors {
            let labels = [labels(), vec![("cursor", cursor.name.clone())]].concat();
            metrics.fraction("mooseng_metalogger_cursor_lag_seconds", labels, cursor.lag_ms as f64 / 1e3);
        }
    }
}
