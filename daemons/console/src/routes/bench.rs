//! The results of `mooseng bench`, and runs in the configured directory. Targets are paths, so readers see none of it.

use super::{Routes, done};
use crate::error::{ConsoleError, Result};
use crate::sign_in::User;
use axum::Json;
use axum::extract::{DefaultBodyLimit, Query};
use axum::http::header;
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use mooseng_admin::action::Done;
use mooseng_core::sync::Mutex;
use mooseng_machine::LogLevel;
use mooseng_suite::{
    BenchmarkInfo, BenchmarkKind, Comparison, Database, ExportFormat, History, HistoryFilter, Job, Profile,
    Progress, Request, Run, RunInfo, Stop,
};
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::OnceCell;
use utoipa::{IntoParams, ToSchema};
use utoipa_axum::routes;

const RUNS_MAX: u32 = 200;
const IMPORT_BYTES_MAX: usize = 32 << 20;
const STOP_MAX: Duration = Duration::from_secs(4);

#[derive(Default)]
pub(crate) struct Benchmarks {
    /// Opened on first use, so that the console runs without it.
    database: OnceCell<Database>,
    /// Held during a run.
    running: Arc<tokio::sync::Mutex<()>>,
    stop: Mutex<Stop>,
}

impl Benchmarks {
    pub(crate) async fn stop(&self) {
        self.stop.lock().request();
        let _ = tokio::time::timeout(STOP_MAX, self.running.lock()).await;
    }
}

pub(super) fn routes() -> Routes {
    Routes::default()
        .routes(routes!(import))
        .layer(DefaultBodyLimit::max(IMPORT_BYTES_MAX))
        .routes(routes!(offer))
        .routes(routes!(runs, stop))
        .routes(routes!(start))
        .routes(routes!(compare))
        .routes(routes!(history))
        .routes(routes!(export))
}

async fn database(user: &User) -> Result<&Database> {
    let location = user.console.config.bench_database.clone().map_or_else(Database::default_location, Ok)?;
    Ok(user.console.benchmarks.database.get_or_try_init(|| Database::open(&location)).await?)
}

fn startable() -> Vec<BenchmarkInfo> {
    mooseng_suite::list().into_iter().filter(|benchmark| benchmark.kind == BenchmarkKind::Mount).collect()
}

#[derive(Serialize, ToSchema)]
struct Offer {
    /// Null if this console starts no benchmarks.
    directory: Option<String>,
    benchmarks: Vec<BenchmarkInfo>,
    /// This console has started a run that has not ended.
    running: bool,
}

list!(Runs, runs: RunInfo);
list!(RunNumbers, ids: i64);
list!(Histories, histories: History);

/// The benchmarks that this console can start.
#[utoipa::path(get, path = "/bench/ls", responses((status = 200, body = Offer)))]
async fn offer(user: User) -> Json<Offer> {
    let running = user.console.benchmarks.running.try_lock().is_err();
    Json(Offer { directory: user.console.config.bench_directory.clone(), benchmarks: startable(), running })
}

/// The last 200 runs, newest first.
#[utoipa::path(get, path = "/bench/runs", responses((status = 200, body = Runs)))]
async fn runs(user: User) -> Result<Json<Runs>> {
    Ok(Json(Runs { runs: database(&user).await?.runs(RUNS_MAX).await? }))
}

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct NewRun {
    /// Names from `bench/ls`.
    #[schema(min_items = 1)]
    benchmarks: Vec<String>,
    profile: Profile,
}

/// Starts a run in the configured directory, and returns its number.
#[utoipa::path(post, path = "/bench/run", responses((status = 200, body = RunNumbers)))]
async fn start(user: User, Json(new): Json<NewRun>) -> Result<Json<RunNumbers>> {
    let invalid = |line: &str| ConsoleError::Invalid(line.to_owned());
    let directory = user.console.config.bench_directory.clone();
    let directory =
        directory.ok_or_else(|| invalid("bench-directory: is not set; set it under [console]"))?;
    let known = startable();
    if new.benchmarks.is_empty()
        || !new.benchmarks.iter().all(|name| known.iter().any(|one| one.name == *name))
    {
        return Err(invalid("benchmarks: choose one or more from the list"));
    }
    let running = user.console.benchmarks.running.clone().try_lock_owned();
    let running = running.map_err(|_| invalid("a benchmark is running; wait for it, or stop it"))?;
    let stop = Stop::default();
    *user.console.benchmarks.stop.lock() = stop.clone();
    let request = Request {
        benchmarks: new.benchmarks,
        targets: vec![directory],
        profile: new.profile,
        ..Request::default()
    };
    // This looks at the directory, and a mount may hang.
    let job = tokio::task::spawn_blocking(move || Job::new(request)).await;
    let job = job.map_err(|error| ConsoleError::Unavailable(error.to_string()))??;
    let started = job.start(database(&user).await?).await?;
    let id = started.id();
    user.record(&format!("started benchmark run {id}"));
    tokio::spawn(async move {
        if let Err(error) = started.finish(stop, |_: &Progress| {}).await {
            user.console.env.log(LogLevel::Warning, format!("benchmark run {id}: {error}"));
        }
        drop(running);
    });
    Ok(Json(RunNumbers { ids: vec![id] }))
}

/// Interrupts the run that this console has started. Its finished benchmarks stay.
#[utoipa::path(delete, path = "/bench/runs", responses((status = 200, body = Done)))]
async fn stop(user: User) -> Json<Done> {
    user.console.benchmarks.stop().await;
    done(&user, "stopped the benchmark")
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
struct Pair {
    run: i64,
    /// Another run. By default, the run's first target is the baseline.
    baseline: Option<i64>,
}

/// Medians, and their ratios with intervals.
#[utoipa::path(get, path = "/bench/compare", params(Pair), responses((status = 200, body = Comparison)))]
async fn compare(user: User, Query(pair): Query<Pair>) -> Result<Json<Comparison>> {
    let database = database(&user).await?;
    let run = database.run(pair.run).await?;
    Ok(Json(match pair.baseline {
        Some(baseline) => Comparison::between(&database.run(baseline).await?, &run)?,
        None => Comparison::within(&run),
    }))
}

/// Each figure over the runs of one machine.
#[utoipa::path(get, path = "/bench/history", params(HistoryFilter), responses((status = 200, body = Histories)))]
async fn history(user: User, Query(filter): Query<HistoryFilter>) -> Result<Json<Histories>> {
    Ok(Json(Histories { histories: database(&user).await?.history(&filter).await? }))
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
struct Download {
    run: i64,
    #[param(inline)]
    format: ExportFormat,
}

/// The output of `mooseng bench export`.
#[utoipa::path(get, path = "/bench/export", params(Download), responses((status = 200, content_type = "*/*")))]
async fn export(user: User, Query(download): Query<Download>) -> Result<Response> {
    let Download { run, format } = download;
    let text = format.render(&database(&user).await?.run(run).await?);
    let name = format!("attachment; filename=\"run-{run}.{}\"", format.extension());
    Ok(([(header::CONTENT_TYPE, format.media_type()), (header::CONTENT_DISPOSITION, &name)], text)
        .into_response())
}

/// Adds runs from a JSON export, and returns the numbers of those that are new.
#[utoipa::path(post, path = "/bench/import", request_body = Run, responses((status = 200, body = RunNumbers)))]
async fn import(user: User, body: Bytes) -> Result<Json<RunNumbers>> {
    let ids = database(&user).await?.import(&body).await?;
    user.record("imported benchmark runs");
    Ok(Json(RunNumbers { ids }))
}
