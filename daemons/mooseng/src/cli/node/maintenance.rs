//! `mooseng node maintenance`: keeps chunk servers from counting as lost for a while.

use super::chunk_servers::{call, resolve};
use super::ok_to_stop::{obstacles, refusal};
use crate::cli::failure::CliError;
use crate::cli::leader::Leader;
use crate::cli::output::{human_duration, print_line};
use crate::settings::FromText;
use clap::Args;
use mooseng_admin::stop::Stop;
use mooseng_admin::survey::Survey;
use mooseng_net::proto::drain::SetMaintenanceRequest;
use std::time::Duration;

#[derive(Args)]
pub(super) struct MaintenanceOptions {
    /// A host name, or the number of one chunk server
    node: String,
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

pub(super) async fn run(
    leader: &mut Leader,
    survey: impl AsyncFn() -> Result<Survey, CliError>,
    options: &MaintenanceOptions,
) -> Result<(), CliError> {
    let duration_ms = options.duration_ms;
    let node = resolve(leader, &options.node).await?;
    let mut stop = Stop::default();
    node.add_to(&mut stop);
    let check = async |leader: &mut Leader| {
        if options.force || duration_ms == 0 {
            return Ok(None);
        }
        let survey = survey().await?;
        match &obstacles(leader, &survey, &stop).await?[..] {
            [] => Ok(stop.warning(&survey)),
            found => Err(refusal(&options.node, found, "see `mooseng status`, or accept that with --force")),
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
