//! `mooseng disk rebalance`: moves parts from full chunk servers to emptier ones.

use crate::action::{Done, Outcome, done};
use crate::call;
use crate::context::Admin;
use crate::error::Result;
use crate::rebalance::{RebalanceProgress, describe, percent, utilisation_ppm, warning};
use crate::value::{FromText, Percent};
use crate::words::{count, human_size, liveness_name, or_dash, table};
use clap::Args;
use mooseng_meta_state::Rebalance;
use mooseng_net::proto::admin::{
    AdminClient, ChunkServerHealth, LeaderReport, RebalanceReport, SetRebalanceRequest,
};
use serde::Serialize;
use utoipa::ToSchema;

/// Move parts until the servers are about equally full, or none can move
#[derive(Args)]
pub struct RebalanceStart {
    /// By how much one server may stay fuller than another: 5 allows 63 % beside 60 %
    #[arg(long, value_name = "PERCENT", default_value = "5", value_parser = threshold_percent)]
    threshold: u32,
}

pub(crate) async fn start(admin: &Admin, options: RebalanceStart) -> Result<Outcome<Done>> {
    order(admin, Some(options.threshold)).await?;
    done("the rebalance has started; `mooseng disk rebalance show` shows its progress")
}

/// Stop the rebalance. Parts that have moved stay where they are
#[derive(Args)]
pub struct RebalanceStop {}

pub(crate) async fn stop(admin: &Admin, _: RebalanceStop) -> Result<Outcome<Done>> {
    order(admin, None).await?;
    done("no rebalance is running any more")
}

/// Show the progress, and how full each server is
#[derive(Args)]
pub struct RebalanceShow {}

pub(crate) async fn show(admin: &Admin, _: RebalanceShow) -> Result<Outcome<Balance>> {
    let report = &admin.leader().report().await?;
    let servers = report.chunk_servers.iter().map(|chunk| DiskFill {
        server: chunk.server,
        part_bytes: chunk.part_bytes,
        disk_bytes: chunk.total,
    });
    Ok(Outcome::new(
        Balance { rebalance: RebalanceProgress::of(report), chunk_servers: servers.collect() },
        lines(report),
    ))
}

#[derive(Clone, Serialize, ToSchema)]
pub struct Balance {
    rebalance: Option<RebalanceProgress>,
    chunk_servers: Vec<DiskFill>,
}

#[derive(Clone, Serialize, ToSchema)]
pub struct DiskFill {
    server: u64,
    part_bytes: u64,
    disk_bytes: u64,
}

async fn order(admin: &Admin, threshold_percent: Option<u32>) -> Result<()> {
    let request = SetRebalanceRequest { threshold_percent };
    call!(admin.leader(), AdminClient::set_rebalance, request).map(drop)
}

fn threshold_percent(text: &str) -> Result<u32, &'static str> {
    let number = Percent::from_text(text).ok().and_then(|Percent(number)| u32::try_from(number).ok());
    number
        .filter(|number| Rebalance::THRESHOLDS_PERCENT.contains(number))
        .ok_or("write a whole number from 1 to 100")
}

fn lines(report: &LeaderReport) -> Vec<String> {
    let mut lines = vec![describe(report).unwrap_or_else(|| "no rebalance has been started".to_owned())];
    lines.extend(report.rebalance.map(|RebalanceReport { parts_moved, bytes_moved, .. }| {
        format!("this leader has moved {} ({})", count(parts_moved, "part"), human_size(bytes_moved))
    }));
    lines.extend(warning(report));
    lines.push(String::new());
    lines.extend(table(
        ["CHUNK", "RACK", "STATE", "DATA", "DISK", "FULL"],
        report.chunk_servers.iter().map(row),
    ));
    lines
}

fn row(chunk: &ChunkServerHealth) -> [String; 6] {
    [
        chunk.server.to_string(),
        or_dash(Some(&chunk.rack).filter(|rack| !rack.is_empty())),
        if chunk.draining { "draining" } else { liveness_name(chunk.liveness()) }.to_owned(),
        human_size(chunk.part_bytes),
        or_dash((chunk.total != 0).then(|| human_size(chunk.total))),
        or_dash(utilisation_ppm(chunk).map(percent)),
    ]
}
