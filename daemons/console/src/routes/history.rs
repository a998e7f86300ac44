//! What the store keeps: series, events, slow calls and the use of space.

use super::Routes;
use crate::error::Result;
use crate::forecast::{Capacity, CapacityPlan};
use crate::records::{Event, EventFilter, Trace, TraceFilter};
use crate::sign_in::User;
use crate::usage::{Load, Usage, quantile};
use axum::Json;
use axum::extract::Query;
use mooseng_admin::timestamp::Timestamp;
use mooseng_core::telemetry::Histogram;
use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};
use utoipa_axum::routes;

const DEFAULT_SECONDS: i64 = 900;
const BUCKETS_PER_BAND: usize = 4;

pub(super) fn routes() -> Routes {
    Routes::default()
        .routes(routes!(series))
        .routes(routes!(events))
        .routes(routes!(traces))
        .routes(routes!(capacity))
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
struct SeriesFilter {
    /// A process such as `chunk/104`, or the sum of a role: `meta`, `chunk` or, by default, `mount`.
    source: Option<String>,
    /// The points count only this operation.
    operation: Option<String>,
    /// By default, 15 minutes ago.
    since: Option<Timestamp>,
    until: Option<Timestamp>,
    /// The least time that a point covers.
    step_seconds: Option<u32>,
}

#[derive(Serialize, ToSchema)]
struct Series {
    step_seconds: i64,
    /// A time without reports has no point.
    points: Vec<Point>,
    /// The upper bound of each band of latencies.
    bands_seconds: Vec<f32>,
    /// Over the whole range.
    operations: Vec<OperationTotal>,
}

#[derive(Serialize, ToSchema)]
struct Point {
    time: Timestamp,
    #[serde(flatten)]
    load: Load,
    /// The number of operations in each band.
    latencies: Vec<u64>,
}

#[derive(Serialize, ToSchema)]
struct OperationTotal {
    operation: String,
    count: u64,
    /// The sum of their durations.
    seconds: f64,
    p50_seconds: Option<f32>,
    p99_seconds: Option<f32>,
}

/// Rates, latencies and resources over time.
#[utoipa::path(get, path = "/series", params(SeriesFilter), responses((status = 200, body = Series)))]
async fn series(user: User, Query(filter): Query<SeriesFilter>) -> Result<Json<Series>> {
    let now = user.console.now();
    let since = filter.since.map_or(now - DEFAULT_SECONDS, Timestamp::seconds);
    let range = since..filter.until.map_or(now + 1, Timestamp::seconds);
    let source = filter.source.as_deref().unwrap_or("mount");
    let step = filter.step_seconds.unwrap_or(1).max(1).into();
    let samples = user.console.store.samples(source, range, step, now).await?;
    let bounds = (0..Histogram::BUCKETS).step_by(BUCKETS_PER_BAND).map(Histogram::upper_bound);
    let bands = Vec::from_iter(bounds.map(|bound| bound.as_secs_f32()));
    let mut total = Usage::default();
    let mut points = Vec::new();
    for (time, mut usage) in samples.points {
        total.append(&usage);
        usage.operations.retain(|name, _| filter.operation.as_ref().is_none_or(|wanted| name == wanted));
        let mut latencies = vec![0_u64; bands.len()];
        for (bucket, count) in usage.latency().buckets() {
            let band = &mut latencies[bucket.div_ceil(BUCKETS_PER_BAND).min(bands.len() - 1)];
            *band = band.saturating_add(count);
        }
        points.push(Point { time: Timestamp(time * 1_000), load: usage.load(), latencies });
    }
    let operations = total.operations.into_iter().map(|(operation, histogram)| OperationTotal {
        operation,
        count: histogram.count(),
        seconds: histogram.sum_ns() as f64 / 1e9,
        p50_seconds: quantile(&histogram, 0.5),
        p99_seconds: quantile(&histogram, 0.99),
    });
    let operations = operations.collect();
    Ok(Json(Series { step_seconds: samples.step, points, bands_seconds: bands, operations }))
}

list!(Events, items: Event);
list!(Traces, items: Trace);

/// State changes, oldest first: the lines of `mooseng cluster events --json`.
#[utoipa::path(get, path = "/cluster/events", params(EventFilter), responses((status = 200, body = Events)))]
async fn events(user: User, Query(filter): Query<EventFilter>) -> Result<Json<Events>> {
    Ok(Json(Events { items: user.console.store.events(&filter).await? }))
}

/// The slowest calls, and what they waited for.
#[utoipa::path(get, path = "/debug/trace", params(TraceFilter), responses((status = 200, body = Traces)))]
async fn traces(user: User, Query(filter): Query<TraceFilter>) -> Result<Json<Traces>> {
    Ok(Json(Traces { items: user.console.store.traces(&filter).await? }))
}

/// When the chunk servers will be full: the same as `mooseng cluster capacity --json`.
#[utoipa::path(get, path = "/cluster/capacity", params(CapacityPlan), responses((status = 200, body = Capacity)))]
async fn capacity(user: User, Query(plan): Query<CapacityPlan>) -> Result<Json<Capacity>> {
    user.console.capacity(&plan).await.map(Json)
}
