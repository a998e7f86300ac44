//! `mooseng debug wan`: cuts and slows the links of `mooseng up --regions`, and kills its regions.

use super::actions::json_flag;
use super::client::{parse_subcommand, with_subcommands};
use super::failure::Result;
use super::output::{human_size, or_dash, print_line, table};
use super::up;
use clap::{ArgMatches, Command, Subcommand};
use mooseng_admin::action::to_json;
use mooseng_admin::actions::federation::{Rate, parse_rate};
use mooseng_admin::value::parse_value;
use serde::{Deserialize, Serialize};

use std::time::Duration;

#[derive(Subcommand, Serialize, Deserialize)]
pub(super) enum WanCommand {
    /// List both directions of every link
    Ls,
    /// Make all links of a region fall silent, or the one to TARGET
    Cut {
        source: String,
        target: Option<String>,
        /// Stop only the bytes that SOURCE sends
        #[arg(long)]
        one_way: bool,
    },
    /// End all cuts, those of a region, or that of one link
    Heal { source: Option<String>, target: Option<String> },
    /// Set the speed of all links, of those of a region, or of one
    Set {
        source: Option<String>,
        target: Option<String>,
        /// The round trip
        #[arg(long, value_name = "TIME", value_parser = parse_value::<Duration>, required_unless_present = "rate")]
        rtt: Option<Duration>,
        /// Bytes per second in each direction, or `none`
        #[arg(long, value_name = "SIZE", value_parser = parse_rate)]
        rate: Option<Rate>,
    },
    /// Send SIGKILL to all processes of a region, and leave them down
    Kill { name: String },
    /// Start the processes of a killed region
    Start { name: String },
}

/// The reply to each command.
#[derive(Serialize, Deserialize)]
pub(super) struct WanState {
    pub(super) regions: Vec<LocalRegion>,
    pub(super) links: Vec<LinkState>,
}

#[derive(Clone, Serialize, Deserialize)]
pub(super) struct LocalRegion {
    pub(super) name: String,
    pub(super) servers: Vec<String>,
    pub(super) running: bool,
}

/// One direction of a link.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct LinkState {
    pub(super) source: String,
    pub(super) target: String,
    pub(super) cut: bool,
    pub(super) round_trip_ms: u64,
    pub(super) bytes_per_second_max: Option<u64>,
}

pub(super) fn command() -> Command {
    let json = json_flag().global(true);
    with_subcommands::<WanCommand>("wan", "Disturb the links and regions of `mooseng up --regions`").arg(json)
}

pub(super) fn run(matches: &ArgMatches) -> Result<()> {
    let (settings, subcommand) = parse_subcommand::<WanCommand>(matches)?;
    let state = up::ask_wan(&settings.servers, &subcommand)?;
    let rows = state.links.iter().map(|link| {
        [
            link.source.clone(),
            link.target.clone(),
            if link.cut { "cut" } else { "open" }.to_owned(),
            format!("{} ms", link.round_trip_ms),
            or_dash(link.bytes_per_second_max.map(|bytes| format!("{}/s", human_size(bytes)))),
        ]
    });
    let mut lines = table(["FROM", "TO", "STATE", "ROUND TRIP", "RATE"], rows);
    for LocalRegion { name, .. } in state.regions.iter().filter(|region| !region.running) {
        lines.push(format!("{name} is killed; `mooseng debug wan start {name}` starts it"));
    }
    if matches.get_flag("json") { print_line(to_json(&state)) } else { lines.iter().try_for_each(print_line) }
}
