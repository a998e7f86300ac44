//! What operators do to servers, groups and sessions.

use super::{Done, Routes, done};
use crate::cluster::CALL_MAX;
use crate::console::TIMEOUT;
use crate::error::{ConsoleError, Result};
use crate::sign_in::User;
use axum::Json;
use axum::extract::Path;
use mooseng_admin::stop::Stop;
use mooseng_admin::survey::Surveyor;
use mooseng_admin::words::long_duration;
use mooseng_net::proto::admin::{AdminClient, EvictSessionRequest, SetRebalanceRequest};
use mooseng_net::proto::drain::{
    DrainClient, DrainMode, RetireChunkServerRequest, SetDrainRequest, SetMaintenanceRequest,
};
use mooseng_net::proto::groups::{LayoutClient, MoveLeaderRequest};
use serde::Deserialize;
use std::time::Duration;
use tokio::time::sleep;
use utoipa::ToSchema;
use utoipa_axum::routes;

const POLL_PAUSE: Duration = Duration::from_millis(200);

pub(super) fn routes() -> Routes {
    Routes::default()
        .routes(routes!(start_drain, cancel_drain))
        .routes(routes!(start_maintenance, end_maintenance))
        .routes(routes!(retire))
        .routes(routes!(start_rebalance, stop_rebalance))
        .routes(routes!(move_leader))
        .routes(routes!(evict))
}

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct Drain {
    /// Also move parts whose slices then lie in fewer racks or on fewer hosts.
    #[serde(default)]
    ignore_racks: bool,
}

/// Moves all parts off a chunk server.
#[utoipa::path(post, path = "/servers/{server}/drain", responses((status = 200, body = Done)))]
async fn start_drain(user: User, Path(server): Path<u64>, Json(drain): Json<Drain>) -> Result<Json<Done>> {
    let mode = if drain.ignore_racks { DrainMode::IgnoreRacks } else { DrainMode::KeepSpread };
    call!(user.leader(), DrainClient::set_drain, SetDrainRequest { server, mode: mode.into() })?;
    Ok(done(&user, format!("started to drain chunk server {server}")))
}

/// Stops a drain.
#[utoipa::path(delete, path = "/servers/{server}/drain", responses((status = 200, body = Done)))]
async fn cancel_drain(user: User, Path(server): Path<u64>) -> Result<Json<Done>> {
    call!(user.leader(), DrainClient::set_drain, SetDrainRequest { server, mode: DrainMode::Off.into() })?;
    Ok(done(&user, format!("cancelled the drain of chunk server {server}")))
}

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct Maintenance {
    minutes: u32,
    /// Accept that data become unreadable while it is down.
    #[serde(default)]
    force: bool,
}

/// Keeps a chunk server from counting as lost for a while.
#[utoipa::path(post, path = "/servers/{server}/maintenance", responses((status = 200, body = Done)))]
async fn start_maintenance(
    user: User,
    Path(server): Path<u64>,
    Json(body): Json<Maintenance>,
) -> Result<Json<Done>> {
    let duration_ms = u64::from(body.minutes) * 60_000;
    let is_checked = !body.force && duration_ms > 0;
    let before_ms = if is_checked { check_stop(&user, server).await? } else { 0 };
    call!(user.leader(), DrainClient::set_maintenance, SetMaintenanceRequest { server, duration_ms })?;
    // Of two requests at the same time, at least one now sees the other's order.
    if is_checked && let Err(refusal) = check_stop(&user, server).await {
        call!(
            user.leader(),
            DrainClient::set_maintenance,
            SetMaintenanceRequest { server, duration_ms: before_ms }
        )?;
        return Err(refusal);
    }
    Ok(done(&user, format!("put chunk server {server} in maintenance for {}", long_duration(duration_ms))))
}

/// Fails unless the server may stop. Returns the milliseconds that are left of its maintenance.
async fn check_stop(user: &User, server: u64) -> Result<u64> {
    // The last survey may lack the maintenance that was ordered just before.
    let survey = Surveyor::light(&user.console.env, CALL_MAX).survey(&user.console.servers()).await;
    let stop = Stop { chunk_servers: vec![server], ..Stop::default() };
    let reply = call!(user.leader(), DrainClient::check_stop, stop.request(&survey))?;
    let why = stop.obstacles(&survey, &reply).join("; ");
    if !why.is_empty() {
        return Err(ConsoleError::Invalid(format!(
            "server: {server} must not stop: {why}; wait, or force it"
        )));
    }
    let own =
        survey.report().and_then(|report| report.chunk_servers.iter().find(|chunk| chunk.server == server));
    Ok(own.and_then(|chunk| chunk.maintenance_ms_left).unwrap_or(0))
}

/// Ends a maintenance.
#[utoipa::path(delete, path = "/servers/{server}/maintenance", responses((status = 200, body = Done)))]
async fn end_maintenance(user: User, Path(server): Path<u64>) -> Result<Json<Done>> {
    call!(user.leader(), DrainClient::set_maintenance, SetMaintenanceRequest { server, duration_ms: 0 })?;
    Ok(done(&user, format!("ended the maintenance of chunk server {server}")))
}

/// Removes a chunk server for good. It must hold no parts, or be lost while all data can be read without it.
#[utoipa::path(post, path = "/servers/{server}/retire", responses((status = 200, body = Done)))]
async fn retire(user: User, Path(server): Path<u64>) -> Result<Json<Done>> {
    call!(
        user.leader(),
        DrainClient::retire_chunk_server,
        RetireChunkServerRequest { server, force: false }
    )?;
    Ok(done(&user, format!("retired chunk server {server}")))
}

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct Rebalance {
    /// By how much one server may stay fuller than another.
    #[schema(minimum = 1, maximum = 100)]
    threshold_percent: u32,
}

/// Moves parts from full chunk servers to emptier ones.
#[utoipa::path(post, path = "/rebalance", responses((status = 200, body = Done)))]
async fn start_rebalance(user: User, Json(body): Json<Rebalance>) -> Result<Json<Done>> {
    let request = SetRebalanceRequest { threshold_percent: Some(body.threshold_percent) };
    call!(user.leader(), AdminClient::set_rebalance, request)?;
    Ok(done(&user, "started a rebalance"))
}

/// Stops the rebalance.
#[utoipa::path(delete, path = "/rebalance", responses((status = 200, body = Done)))]
async fn stop_rebalance(user: User) -> Result<Json<Done>> {
    call!(user.leader(), AdminClient::set_rebalance, SetRebalanceRequest { threshold_percent: None })?;
    Ok(done(&user, "stopped the rebalance"))
}

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct NewLeader {
    server: u64,
}

/// Makes a server the leader of a group.
#[utoipa::path(post, path = "/groups/{group}/leader", responses((status = 200, body = Done)))]
async fn move_leader(user: User, Path(group): Path<u64>, Json(body): Json<NewLeader>) -> Result<Json<Done>> {
    let NewLeader { server } = body;
    let mut leader = user.leader();
    let end = user.console.env.clock().now() + TIMEOUT;
    while call!(leader, LayoutClient::move_leader, MoveLeaderRequest { group, server })?.leader != server {
        if user.console.env.clock().now() >= end {
            return Err(ConsoleError::Unavailable(format!(
                "server {server} does not lead yet; check its state"
            )));
        }
        sleep(POLL_PAUSE).await;
    }
    Ok(done(&user, format!("made server {server} the leader of group {group}")))
}

/// Ends a session. Returns when its leases have expired.
#[utoipa::path(delete, path = "/sessions/{session}", responses((status = 200, body = Done)))]
async fn evict(user: User, Path(session): Path<u64>) -> Result<Json<Done>> {
    let mut leader = user.leader();
    let mut result = None;
    // A new leader does not know of the request.
    while call!(leader, AdminClient::evict_session, EvictSessionRequest { session })?.exists {
        result.get_or_insert_with(|| done(&user, format!("evicted session {session}")));
        sleep(POLL_PAUSE).await;
    }
    result.ok_or_else(|| ConsoleError::NotFound(format!("session {session} does not exist")))
}
