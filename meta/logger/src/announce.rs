//! Tells a metadata server how this metalogger is doing, and learns the revoked principals from it.

use crate::Context;
use crate::events::EventStore;
use mooseng_core::env::{Address, timeout};
use mooseng_core::time::Instant;
use mooseng_net::proto::metalogger::{
    AnnounceMetaloggerRequest, MetaloggerReport, MetaloggersClient, NamedCursorLag,
};
use mooseng_net::rpc::Revoked;

/// Never returns.
pub(crate) async fn announce_to(
    context: &Context,
    server: &Address,
    events: Option<&EventStore>,
    revoked: &Revoked,
) {
    let Context { env, config, channels, .. } = context;
    let client = MetaloggersClient::new(channels.to(server));
    let mut revoked_count = 0;
    loop {
        let began = env.clock().now();
        let request =
            AnnounceMetaloggerRequest { report: Some(report(context, events).await), revoked_count };
        match client.announce_metalogger(&request, env.clock().now() + config.fetch_timeout).await {
            Ok(reply) if reply.revoked.is_empty() => {}
            Ok(reply) => {
                revoked_count = reply.revoked.len() as u64;
                revoked.extend(reply.revoked.iter().filter_map(|principal| principal.parse().ok()));
            }
            // The server may return with another list of the same length.
            Err(_) => revoked_count = 0,
        }
        env.clock().sleep_until(began + config.announce_interval).await;
    }
}

async fn report(context: &Context, events: Option<&EventStore>) -> MetaloggerReport {
    let Context { env, config, .. } = context;
    let age_ms = |since: Instant| env.clock().now().since(since).as_millis() as u64;
    let mut report = context.status(|status| MetaloggerReport {
        lag_ms: age_ms(status.complete_at),
        feed_lag_ms: status.feed_behind_since.map_or(0, age_ms),
        gaps: status.archived.gaps,
        last_gap_time: status.archived.last_gap.as_ref().map(|gap| gap.time.0),
        archive_start_time: status.archive_start_time.map(|time| time.0),
        archive_bytes: status.archive_bytes,
        problems: status.problems.values().cloned().collect(),
        ..MetaloggerReport::default()
    });
    if let Some(events) = events {
        report.address = config.address.to_string();
        report.event_bytes = events.files().iter().map(|file| file.length).sum();
        // A disk that hangs must not silence the report.
        let cursors =
            timeout(env, config.announce_interval, events.named_cursors()).await.unwrap_or_default();
        let lags = cursors.into_iter().map(|one| NamedCursorLag { name: one.name, lag_ms: one.lag_ms });
        report.cursors = lags.collect();
    }
    report
}
