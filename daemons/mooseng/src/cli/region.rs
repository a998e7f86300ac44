//! `mooseng region`: joins clusters into a federation, and manages the trust between them.

use super::client::{parse_subcommand, run_client};
use super::consent::Consent;
use super::failure::CliError;
use super::federation::{
    Printout, Rate, RegionSession, describe, failed, parse_rate, with_json, with_region,
};
use super::node::hosts::parse_lifetime;
use super::output::{escaped, human_duration, human_size, long_duration, or_dash, table};
use super::redeem::{TOKEN_HELP, read_token};
use clap::{ArgMatches, Args, Command, Subcommand};
use mooseng_admin::regions::Regions;
use mooseng_core::identity::Fingerprint;
use mooseng_net::hosts::{command_with_token, from_hex, to_hex};
use mooseng_volume::{FederationCommand, Order};
use serde_json::json;
use std::time::Duration;

#[derive(Subcommand)]
enum RegionCommand {
    /// List the other regions, with the state of each link
    Ls,
    #[command(flatten)]
    Change(RegionChange),
}

#[derive(Subcommand)]
enum RegionChange {
    /// Begin a federation, with this cluster as its first region
    Init { name: String },

    /// Join a federation
    Join {
        /// The name of this region
        name: String,
        #[arg(help = TOKEN_HELP)]
        token: String,
    },
    /// Limit the traffic with another region
    Set {
        name: String,
        /// Bytes per second, or `none`
        #[arg(long, value_name = "SIZE", value_parser = parse_rate)]
        rate: Rate,
    },
    /// Accept the CA that another region got while this one was away
    Trust {
        name: String,
        /// As `mooseng security ca show` prints it there
        #[arg(value_parser = parse_fingerprint)]
        fingerprint: Fingerprint,
    },
    /// End this region's trust in another, and remove it from the volumes that both share
    Rm {
        name: String,
        #[command(flatten)]
        consent: Consent,
    },
    /// Edit the table of regions and volumes here, after the loss of the region that did
    Promote {
        /// Accept the loss of the edits that this region has not received
        #[arg(long, required = true)]
        force: bool,
        #[command(flatten)]
        consent: Consent,
    },
}

/// Print the command with which one other cluster joins this federation
#[derive(Args)]
pub(super) struct TokenOptions {
    /// For how long the token is valid
    #[arg(long, value_name = "TIME", default_value = "24h", value_parser = parse_lifetime)]
    lifetime: Duration,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

pub(super) fn create_token(matches: &ArgMatches) -> Result<(), CliError> {
    let (settings, TokenOptions { lifetime, json }) = parse_subcommand(matches)?;
    with_region(settings, async |own| {
        let token = own.operator.token(lifetime).await.map_err(failed)?;
        let time = long_duration(lifetime.as_millis() as u64);
        let command = command_with_token(&token, "region join NAME -");
        Printout::new(format!("in the other cluster, within {time}: {command}"), json!({ "token": token }))
            .print(json)
    })
}

fn parse_fingerprint(text: &str) -> Result<Fingerprint, &'static str> {
    from_hex(text).map(Fingerprint).ok_or("use 64 hexadecimal digits")
}

pub(super) fn command() -> Command {
    with_json::<RegionCommand>("region", "Join clusters, so that they can share volumes")
}

pub(super) fn run(matches: &ArgMatches) -> Result<(), CliError> {
    let is_json = matches.get_flag("json");
    match parse_subcommand(matches)? {
        (settings, RegionCommand::Ls) => {
            run_client(settings, async |env, settings| list(&describe(&env, settings).await?).print(is_json))
        }
        (settings, RegionCommand::Change(change)) => {
            with_region(settings, async |own| execute(own, change).await?.print(is_json))
        }
    }
}

async fn execute(own: &RegionSession<'_>, change: RegionChange) -> Result<Printout, CliError> {
    let (line, json) = match change {
        RegionChange::Init { name } => {
            own.operator.init(&name).await.map_err(failed)?;
            (
                format!("this cluster is region {name}; `mooseng token create region` invites another"),
                json!({ "region": name }),
            )
        }

        RegionChange::Join { name, token } => {
            own.operator.join(&name, &read_token(&token)?).await.map_err(failed)?;
            (format!("this cluster has joined as region {name}"), json!({ "region": name }))
        }
        RegionChange::Set { name, rate: Rate { bytes: rate } } => {
            let region = own.find_region(&name).await?;
            own.command(FederationCommand::SetRate { region, bytes_per_second_max: rate }).await?;
            let limit =
                rate.map_or("no limit".to_owned(), |bytes| format!("a limit of {}/s", human_size(bytes)));
            (
                format!("the link to {name} has {limit}"),
                json!({ "region": name, "bytes_per_second_max": rate }),
            )
        }
        RegionChange::Trust { name, fingerprint } => {
            let text = to_hex(&fingerprint.0);
            own.order(Order::Trust { region: own.find_region(&name).await?, authority: fingerprint }).await?;
            (format!("{name} is trusted with the CA {text}"), json!({ "region": name, "fingerprint": text }))
        }
        RegionChange::Rm { name, consent } => {
            consent
                .ask(&format!("This removes {name} for good. The changes that it has not sent never arrive."))
                .await?;
            own.operator.remove_region(&name).await.map_err(failed)?;
            (
                format!("region {name} is removed here; repeat this in each other region"),
                json!({ "removed": name }),
            )
        }
        RegionChange::Promote { force, consent } => {
            let effect = "This region takes over the table of regions and volumes. Edits that it has not received are lost.";
            consent.ask_on_terminal(effect).await?;
            own.command(FederationCommand::TakeOver).await?;
            ("this region now edits the table of regions and volumes".to_owned(), json!({ "forced": force }))
        }
    };
    Ok(Printout::new(line, json))
}

fn list(regions: &Regions) -> Printout {
    let rows = regions.links.iter().map(|link| {
        let report = link.report.as_ref();
        [
            link.name.clone(),
            if link.is_up() { "up" } else { "silent" }.to_owned(),
            or_dash(report.map(|report| format!("{:.1} ms", report.round_trip_us as f64 / 1e3))),
            or_dash(report.map(|report| format!("{:+} ms", report.clock_offset_ms))),
            human_duration(regions.lag_ms(&link.name)),
            or_dash(report.map(|report| human_size(report.bytes_sent))),
            or_dash(report.map(|report| human_size(report.bytes_received))),
        ]
    });
    let Regions { name, table_home, gateways, .. } = regions;
    let gateways = if gateways.is_empty() { "none".to_owned() } else { gateways.join(", ") };
    let mut lines =
        vec![escaped(&format!("this is {name}; gateways: {gateways}; {table_home} edits the table"))];
    lines.extend(table(["REGION", "LINK", "ROUND TRIP", "CLOCK", "LAG", "SENT", "RECEIVED"], rows));
    Printout { lines, json: regions.to_json() }
}
