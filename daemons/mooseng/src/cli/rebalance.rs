//! `mooseng rebalance`: moves parts from full chunk servers to emptier ones. Its words also serve `status` and the log.

use super::client::{liveness_name, parse_subcommand, run_client, with_subcommands};
use super::failure::CliError;
use super::leader::Leader;
use super::node::report;
use super::output::{count, human_size, or_dash, print_line, silent_groups, table};
use crate::settings::{FromText, Percent};
use clap::{ArgMatches, Command, Subcommand};
use mooseng_meta_state::Rebalance;
use mooseng_net::proto::admin::{
    ChunkServerHealth, LeaderReport, RebalanceReport, RebalanceState, SetRebalanceRequest,
};
use mooseng_net::proto::cluster::ChunkServerLiveness;
use serde_json::{Value, json};

#[derive(Subcommand)]
enum RebalanceCommand {
    /// Move parts until the servers are about equally full, or none can move
    Start {
        /// By how much one server may stay fuller than another: 5 allows 63 % beside 60 %
        #[arg(long, value_name = "PERCENT", default_value = "5", value_parser = threshold_percent)]
        threshold: u32,
    },
    /// Stop the rebalance. Parts that have moved stay where they are
    Stop,
    /// Show the progress, and how full each server is
    Status {
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
}

fn threshold_percent(text: &str) -> Result<u32, &'static str> {
    let number = Percent::from_text(text).ok().and_then(|Percent(number)| u32::try_from(number).ok());
    number
        .filter(|number| Rebalance::THRESHOLDS_PERCENT.contains(number))
        .ok_or("write a whole number from 1 to 100")
}

pub(super) fn command() -> Command {
    with_subcommands::<RebalanceCommand>("rebalance", "Move parts from full chunk servers to emptier ones")
}

pub(super) fn run(matches: &ArgMatches) -> Result<(), CliError> {
    let (settings, subcommand) = parse_subcommand(matches)?;
    run_client(settings, async |env, settings| {
        let mut leader = Leader::new(&env, settings);
        let (threshold_percent, done) = match subcommand {
            RebalanceCommand::Start { threshold } => {
                (Some(threshold), "the rebalance has started; `mooseng rebalance status` shows its progress")
            }
            RebalanceCommand::Stop => (None, "no rebalance is running any more"),
            RebalanceCommand::Status { json } => return show(&report(&mut leader).await?, json),
        };
        let request = SetRebalanceRequest { threshold_percent };
        leader.call(async |admin, deadline| admin.set_rebalance(&request, deadline).await).await?;
        print_line(done)
    })
}

fn show(report: &LeaderReport, is_json: bool) -> Result<(), CliError> {
    if is_json {
        let servers = report.chunk_servers.iter().map(
            |chunk| json!({ "server": chunk.server, "part_bytes": chunk.part_bytes, "disk_bytes": chunk.total }),
        );
        let all = json!({ "rebalance": to_json(report), "chunk_servers": servers.collect::<Vec<_>>() });
        return print_line(format_args!("{all:#}"));
    }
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
    lines.iter().try_for_each(print_line)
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

/// The share of its disk that a server's parts take, in millionths.
fn utilisation_ppm(chunk: &ChunkServerHealth) -> Option<u64> {
    (u128::from(chunk.part_bytes) * 1_000_000).checked_div(chunk.total.into())?.try_into().ok()
}

fn percent(ppm: u64) -> String {
    format!("{:.1} %", ppm as f64 / 10_000.0)
}

fn percent_range(min_ppm: u64, max_ppm: u64) -> String {
    match (percent(min_ppm), percent(max_ppm)) {
        _ if max_ppm < 1_000 => "less than 0.1 %".to_owned(),
        (min, max) if min == max => max,
        (min, max) => format!("{min} to {max}"),
    }
}

/// The lowest and the highest utilisation of the live servers that are not draining, in millionths.
pub(super) fn utilisation_range(report: &LeaderReport) -> Option<(u64, u64)> {
    let stays =
        |chunk: &&ChunkServerHealth| chunk.liveness() == ChunkServerLiveness::Alive && !chunk.draining;
    let each = || report.chunk_servers.iter().filter(stays).filter_map(utilisation_ppm);
    each().min().zip(each().max())
}

pub(super) fn is_running(report: &LeaderReport) -> bool {
    use RebalanceState::{Moving, WaitingForRepairs, WaitingForServer};
    report
        .rebalance
        .is_some_and(|rebalance| matches!(rebalance.state(), Moving | WaitingForRepairs | WaitingForServer))
}

/// One line on the current or last rebalance.
pub(super) fn describe(report: &LeaderReport) -> Option<String> {
    let rebalance = report.rebalance?;
    if let Some(silent) = silent_groups(&report.silent_groups) {
        return Some(format!("the state of the rebalance is unknown: {silent}"));
    }
    let state = match rebalance.state() {
        RebalanceState::Unspecified | RebalanceState::Moving => "is moving parts".to_owned(),
        RebalanceState::WaitingForRepairs => "waits for repairs and drains".to_owned(),
        RebalanceState::WaitingForServer => {
            let server = rebalance.awaited_server;
            let chunk = report.chunk_servers.iter().find(|chunk| chunk.server == server);
            let why = match chunk.map(ChunkServerHealth::liveness) {
                Some(ChunkServerLiveness::Unspecified) => "has not reported to the new leader yet",
                _ => "is silent or in maintenance",
            };
            format!("waits for server {server}, which {why}")
        }
        RebalanceState::Stopped => "was stopped".to_owned(),
        RebalanceState::Balanced => {
            format!("ended within its threshold of {} %", rebalance.threshold_percent)
        }
        RebalanceState::Blocked => "ended, because no more parts could move".to_owned(),
    };
    let range =
        utilisation_range(report).map(|(min, max)| format!("; servers are {} full", percent_range(min, max)));
    Some(format!("rebalance {state}{}", range.unwrap_or_default()))
}

/// Names a server that keeps the rebalance from ending, and what helps.
pub(super) fn warning(report: &LeaderReport) -> Option<String> {
    let server = report.rebalance.map(|rebalance| rebalance.failing_server).filter(|server| *server != 0)?;
    Some(format!(
        "moves to server {server} keep failing; check its log, disk and network, or run \
         `mooseng node drain {server}` or `mooseng rebalance stop`"
    ))
}

pub(super) fn to_json(report: &LeaderReport) -> Option<Value> {
    let rebalance = report.rebalance?;
    Some(json!({
        "running": is_running(report),
        "state": rebalance.state().as_str_name().trim_start_matches("REBALANCE_STATE_").to_lowercase(),
        "threshold_percent": rebalance.threshold_percent,
        "awaited_server": (rebalance.awaited_server != 0).then_some(rebalance.awaited_server),
        "failing_server": (rebalance.failing_server != 0).then_some(rebalance.failing_server),
        "parts_moved": rebalance.parts_moved,
        "bytes_moved": rebalance.bytes_moved,
    }))
}

#[cfg(test)]
mod tests {
    use super::*;
    use ChunkServerLiveness::{Alive, Silent, Unspecified};

    #[test]
    fn the_line_says_why_it_waits_and_how_full_the_servers_are() {
        for (liveness, [min, max], expected) in [
            (Unspecified, [0, 400], "has not reported to the new leader yet; servers are less than 0.1 %"),
            (Silent, [50_000, 50_100], "is silent or in maintenance; servers are 5.0 %"),
            (Silent, [0, 540_000], "is silent or in maintenance; servers are 0.0 % to 54.0 %"),
        ] {
            let chunks = [(1, liveness, 0), (2, Alive, min), (3, Alive, max)];
            let chunks = chunks.map(|(server, liveness, part_bytes)| ChunkServerHealth {
                server,
                liveness: liveness as i32,
                part_bytes,
                total: 1_000_000,
                ..Default::default()
            });
            let state = RebalanceState::WaitingForServer as i32;
            let rebalance = Some(RebalanceReport { state, awaited_server: 1, ..Default::default() });
            let report = LeaderReport { chunk_servers: chunks.into(), rebalance, ..Default::default() };
            assert_eq!(
                describe(&report),
                Some(format!("rebalance waits for server 1, which {expected} full"))
            );
        }
    }
}
