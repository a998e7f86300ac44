//! `mooseng host maintenance`: keeps chunk servers from counting as lost for a while.

use super::chunk_servers::Subject;
use super::chunk_servers::{call, resolve};
use super::ok_to_stop::{obstacles, refusal};
use crate::cli::client::{ClientSettings, parse_subcommand, run_client};
use crate::cli::failure::CliError;
use crate::cli::leader::Leader;
use crate::cli::output::{human_duration, print_line};
use crate::cli::status::survey;
use crate::settings::FromText;
use clap::ArgMatches;
use clap::Args;
use mooseng_admin::stop::Stop;
use mooseng_admin::survey::Survey;
use mooseng_net::proto::drain::SetMaintenanceRequest;
use std::time::Duration;

/// Keep a host from counting as lost for a while
#[derive(Args)]
pub(in crate::cli) struct HostMaintenance {
    /// The host's name or number
    host: String,
    #[command(flatten)]
    options: MaintenanceOptions,
}

/// Keep a disk from counting as lost for a while
#[derive(Args)]
pub(in crate::cli) struct DiskMaintenance {
    /// The disk's number, from `disk ls`
    disk: u64,
    #[command(flatten)]
    options: MaintenanceOptions,
}

#[derive(Args)]
struct MaintenanceOptions {
    /// How long from now, such as 30m or 2h; `off` ends the maintenance
    #[arg(value_name = "TIME|off", value_parser = duration_ms)]
    duration_ms: u64,
    /// Accept that data become unreadable, or a quorum is lost, while it is down
    #[arg(long)]
    force: bool,
}

fn duration_ms(text: &str) -> Result<u64, String> {
    match Duration::from_text(text) {
        _ if text == "off" => Ok(0),
        Ok(duration) => Ok(duration.as_millis() as u64),
        Err(_) => Err("write a duration such as 30m or 2h, or `off`".to_owned()),
    }
}

pub(in crate::cli) fn of_host(matches: &ArgMatches) -> Result<(), CliError> {
    let (settings, HostMaintenance { host, options }) = parse_subcommand(matches)?;
    run(settings, &Subject::Host(host), &options)
}

pub(in crate::cli) fn of_disk(matches: &ArgMatches) -> Result<(), CliError> {
    let (settings, DiskMaintenance { disk, options }) = parse_subcommand(matches)?;
    run(settings, &Subject::Disk(disk), &options)
}

fn run(settings: ClientSettings, subject: &Subject, options: &MaintenanceOptions) -> Result<(), CliError> {
    run_client(settings, async |env, settings| {
        execute(
            &mut Leader::new(&env, settings.clone()),
            async || survey(&env, &settings).await,
            subject,
            options,
        )
        .await
    })
}

async fn execute(
    leader: &mut Leader,
    survey: impl AsyncFn() -> Result<Survey, CliError>,
    subject: &Subject,
    options: &MaintenanceOptions,
) -> Result<(), CliError> {
    let duration_ms = options.duration_ms;
    let node = resolve(leader, subject).await?;
    let mut stop = Stop::default();
    node.add_to(&mut stop);
    let check = async |leader: &mut Leader| {
        if options.force || duration_ms == 0 {
            return Ok(None);
        }
        let survey = survey().await?;
        match &obstacles(leader, &survey, &stop).await?[..] {
            [] => Ok(stop.warning(&survey)),
            found => Err(CliError::Other(refusal(
                &subject.to_string(),
                found,
                "see `mooseng status`, or accept that with --force",
            ))),
        }
    };
    check(leader).await?;
    for chunk in &node.chunks {
        set(leader, chunk.server, duration_ms).await?;
    }
    // Of two commands at the same time, at least one now sees the other's order.
    let checked = check(leader).await;
    if checked.is_err() {
        for chunk in &node.chunks {
            set(leader, chunk.server, chunk.maintenance_ms_left.unwrap_or(0)).await?;
        }
    }
    let warning = checked?;
    for server in node.chunk_servers() {
        print_line(match duration_ms {
            0 => format!("chunk server {server} is not in maintenance any more"),
            _ => format!("chunk server {server} is in maintenance for {}", human_duration(duration_ms)),
        })?;
    }
    warning.map_or(Ok(()), |warning| print_line(format_args!("warning: {warning}")))
}

async fn set(leader: &mut Leader, server: u64, duration_ms: u64) -> Result<(), CliError> {
    let request = SetMaintenanceRequest { server, duration_ms };
    call(leader, async |client, deadline| client.set_maintenance(&request, deadline).await).await.map(drop)
}
