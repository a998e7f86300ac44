//! `mooseng region`: joins clusters into a federation, and manages the trust between them.

use crate::action::{Done, Outcome, done};
use crate::actions::federation::{Rate, describe_regions, parse_rate};
use crate::actions::token::{Invitation, TOKEN_HELP};
use crate::consent::Consent;
use crate::context::Admin;
use crate::error::{Result, failed};
use crate::regions::{Federation, Regions};
use crate::value::{TokenText, parse_value};
use crate::words::{escaped, human_duration, human_size, or_dash, table};
use clap::Args;
use mooseng_core::identity::{Fingerprint, Principal, Role};
use mooseng_net::hosts::{from_hex, to_hex};
use mooseng_volume::{FederationCommand, Order};
use std::time::Duration;

/// List the other regions, with the state of each link
#[derive(Args)]
pub struct RegionLs {}

pub(crate) async fn ls(admin: &Admin, _: RegionLs) -> Result<Outcome<Federation>> {
    let regions = &describe_regions(admin).await?;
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
    Ok(Outcome::new(Federation::of(regions), lines))
}

/// Begin a federation, with this cluster as its first region
#[derive(Args)]
pub struct RegionInit {
    /// The name of the region
    #[arg(value_parser = parse_name)]
    name: String,
}

pub(crate) async fn init(admin: &Admin, options: RegionInit) -> Result<Outcome<Done>> {
    let own = &admin.region().await?;
    own.operator.init(&options.name).await.map_err(failed)?;
    done(format_args!(
        "this cluster is region {}; `mooseng token create region` invites another",
        options.name
    ))
}

/// Join a federation
#[derive(Args)]
pub struct RegionJoin {
    /// The name of this region
    #[arg(value_parser = parse_name)]
    name: String,
    #[arg(help = TOKEN_HELP)]
    token: TokenText,
}

pub(crate) async fn join(admin: &Admin, options: RegionJoin) -> Result<Outcome<Done>> {
    let own = &admin.region().await?;
    own.operator.join(&options.name, &options.token.0).await.map_err(failed)?;
    done(format_args!("this cluster has joined as region {}", options.name))
}

/// Limit the traffic with another region
#[derive(Args)]
pub struct RegionSet {
    /// The name of the region
    name: String,
    /// Bytes per second, or `none`
    #[arg(long, value_name = "SIZE", value_parser = parse_rate)]
    rate: Rate,
}

pub(crate) async fn set(admin: &Admin, options: RegionSet) -> Result<Outcome<Done>> {
    let own = &admin.region().await?;
    let region = own.find_region(&options.name).await?;
    own.command(FederationCommand::SetRate { region, bytes_per_second_max: options.rate.bytes }).await?;
    let limit = options
        .rate
        .bytes
        .map_or("no limit".to_owned(), |bytes| format!("a limit of {}/s", human_size(bytes)));
    done(format_args!("the link to {} has {limit}", options.name))
}

/// Accept the CA that another region got while this one was away
#[derive(Args)]
pub struct RegionTrust {
    /// The name of the region
    name: String,
    /// As `mooseng security ca show` prints it there
    #[arg(value_parser = parse_fingerprint)]
    fingerprint: Fingerprint,
}

pub(crate) async fn trust(admin: &Admin, options: RegionTrust) -> Result<Outcome<Done>> {
    let own = &admin.region().await?;
    own.order(Order::Trust { region: own.find_region(&options.name).await?, authority: options.fingerprint })
        .await?;
    done(format_args!("{} is trusted with the CA {}", options.name, to_hex(&options.fingerprint.0)))
}

/// End this region's trust in another, and remove it from the volumes that both share
#[derive(Args)]
pub struct RegionRm {
    /// The name of the region
    name: String,
    #[command(flatten)]
    consent: Consent,
}

pub(crate) async fn rm(admin: &Admin, RegionRm { name, consent }: RegionRm) -> Result<Outcome<Done>> {
    let own = &admin.region().await?;
    if !consent.is_given() {
        own.find_region(&name).await?;
    }
    let effect = format!("This removes {name} for good. The changes that it has not sent never arrive.");
    consent.ask(admin.surface, &effect).await?;
    own.operator.remove_region(&name).await.map_err(failed)?;
    done(format_args!("region {name} is removed here; repeat this in each other region"))
}

/// Edit the table of regions and volumes here, after the loss of the region that did
#[derive(Args)]
pub struct RegionPromote {
    /// Accept the loss of the edits that this region has not received
    #[arg(long, required = true)]
    force: bool,
    #[command(flatten)]
    consent: Consent,
}

pub(crate) async fn promote(admin: &Admin, options: RegionPromote) -> Result<Outcome<Done>> {
    let effect =
        "This region takes over the table of regions and volumes. Edits that it has not received are lost.";
    options.consent.ask_on_terminal(admin.surface, effect).await?;
    admin.region().await?.command(FederationCommand::TakeOver).await?;
    done("this region now edits the table of regions and volumes")
}

/// Print the command with which one other cluster joins this federation
#[derive(Args)]
pub struct RegionToken {
    /// For how long the token is valid
    #[arg(long, value_name = "TIME", default_value = "24h", value_parser = parse_value::<Duration>)]
    lifetime: Duration,
}

pub(crate) async fn token(admin: &Admin, options: RegionToken) -> Result<Outcome<Invitation>> {
    let token = admin.region().await?.operator.token(options.lifetime).await.map_err(failed)?;
    Ok(Invitation::outcome("in the other cluster", options.lifetime, token, "region join NAME -"))
}

fn parse_name(text: &str) -> Result<String, String> {
    Principal::new(Role::Region, text).map(|_| text.to_owned()).map_err(|error| error.0)
}

fn parse_fingerprint(text: &str) -> Result<Fingerprint, &'static str> {
    from_hex(text).map(Fingerprint).ok_or("use 64 hexadecimal digits")
}
