//! `mooseng node maintenance`: keeps chunk servers from counting as lost for a while.

use super::chunk_servers::{call, resolve};
use crate::cli::failure::CliError;
use crate::cli::leader::Leader;
use crate::cli::output::{human_duration, print_line};
use crate::settings::FromText;
use clap::Args;
use mooseng_net::proto::drain::SetMaintenanceRequest;
use std::time::Duration;

#[derive(Args)]
pub(super) struct MaintenanceOptions {
    /// A host name, or the number of one chunk server
    node: String,
    /// How long from now, such as 30m or 2h; `off` ends the maintenance
    #[arg(value_name = "TIME|off", value_parser = duration_ms)]
    duration_ms: u64,
}

fn duration_ms(text: &str) -> Result<u64, String> {
    match Duration::from_text(text) {
        _ if text == "off" => Ok(0),
        Ok(duration) => Ok(duration.as_millis() as u64),
        Err(_) => Err("write a duration such as 30m or 2h, or `off`".to_owned()),
    }
}

pub(super) async fn run(leader: &mut Leader, options: &MaintenanceOptions) -> Result<(), CliError> {
    let duration_ms = options.duration_ms;
    for server in resolve(leader, &options.node).await? {
        let request = SetMaintenanceRequest { server, duration_ms };
        call(leader, async |client, deadline| client.set_maintenance(&request, deadline).await).await?;
        print_line(match duration_ms {
            0 => format!("chunk server {server} is not in maintenance any more"),
            _ => format!("chunk server {server} is in maintenance for {}", human_duration(duration_ms)),
        })?;
    }
    Ok(())
}
