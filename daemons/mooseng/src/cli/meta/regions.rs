//! The metrics of links and volumes. Only the root group's leader has them.

use mooseng_admin::regions::{Link, Regions, Volume};
use mooseng_api::http::Metrics;

pub(super) fn metrics(regions: &Regions) -> Metrics {
    let Regions { links, volumes, gateways, .. } = regions;
    let mut metrics = Metrics::default();
    let lag_ms = links.iter().map(|link| regions.lag_ms(&link.name)).max().unwrap_or(0);
    for (name, value) in [
        ("gateways", gateways.len() as u64),
        ("regions_silent", links.iter().filter(|link| !link.is_up()).count() as u64),
        ("region_clock_error_max_seconds", links.iter().map(Link::clock_error_ms).max().unwrap_or(0) / 1_000),
        ("region_lag_max_seconds", lag_ms / 1_000),
        ("volumes_stopped", volumes.iter().filter(|volume| volume.needs_operator()).count() as u64),
        ("backlog_max_percent", volumes.iter().map(Volume::backlog_percent).max().unwrap_or(0)),
        ("conflicts", volumes.iter().map(Volume::conflicts).fold(0, u64::saturating_add)),
    ] {
        metrics.gauge(&format!("mooseng_cluster_{name}"), [value]);
    }
    links.iter().for_each(|link| add_link(&mut metrics, link));
    volumes.iter().for_each(|volume| add_volume(&mut metrics, volume));
    metrics
}

fn add_link(metrics: &mut Metrics, link: &Link) {
    let labels = || vec![("peer", link.name.clone())];
    metrics.add("mooseng_link_up", "gauge", [(labels(), u64::from(link.is_up()))]);
    let Some(report) = &link.report else { return };
    metrics.add("mooseng_link_sent_bytes_total", "counter", [(labels(), report.bytes_sent)]);
    metrics.add("mooseng_link_received_bytes_total", "counter", [(labels(), report.bytes_received)]);
    metrics.fraction("mooseng_link_round_trip_seconds", labels(), report.round_trip_us as f64 / 1e6);
    metrics.fraction("mooseng_link_clock_offset_seconds", labels(), report.clock_offset_ms as f64 / 1e3);
}

fn add_volume(metrics: &mut Metrics, volume: &Volume) {
    let Some(status) = &volume.status else { return };
    let label = || ("volume", volume.id.get().to_string());
    for (name, value) in [
        ("is_home", u64::from(status.is_home)),
        ("stopped", u64::from(volume.needs_operator())),
        ("backlog_bytes", status.backlog_bytes),
        ("backlog_percent", volume.backlog_percent()),
        ("held_bytes", status.held_bytes),
        ("conflicts", status.conflicts),
    ] {
        metrics.add(&format!("mooseng_volume_{name}"), "gauge", [(vec![label()], value)]);
    }
    for lag in &volume.lags {
        let labels = || vec![label(), ("peer", lag.region.clone())];
        metrics.add("mooseng_volume_lag_bytes", "gauge", [(labels(), lag.bytes)]);
        metrics.fraction("mooseng_volume_lag_seconds", labels(), lag.age_ms as f64 / 1e3);
    }
}
