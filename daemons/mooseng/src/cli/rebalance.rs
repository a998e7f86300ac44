//! `mooseng disk rebalance`: moves parts from full chunk servers to emptier ones.

use super::client::{parse_subcommand, run_client, with_subcommands};
use super::failure::CliError;
use super::leader::Leader;
use super::node::report;
use super::output::{count, human_size, liveness_name, or_dash, print_line, table};
use crate::settings::{FromText, Percent};
use clap::{ArgMatches, Command, Subcommand};
use mooseng_admin::rebalance::{describe, percent, to_json, utilisation_ppm, warning};
use mooseng_meta_state::Rebalance;
use mooseng_net::proto::admin::{ChunkServerHealth, LeaderReport, RebalanceReport, SetRebalanceRequest};
use serde_json::json;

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
    Show {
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
            RebalanceCommand::Start { threshold } => (
                Some(threshold),
                "the rebalance has started; `mooseng disk rebalance show` shows its progress",
            ),
            RebalanceCommand::Stop => (None, "no rebalance is running any more"),
            RebalanceCommand::Show { json } => return show(&report(&mut leader).await?, json),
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
