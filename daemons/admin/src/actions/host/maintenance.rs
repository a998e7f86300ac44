//! `mooseng host maintenance`: keeps chunk servers from counting as lost for a while.

use super::chunk_servers::{Subject, resolve};
use super::ok_to_stop::{obstacles, refusal};
use crate::action::{Done, Outcome, all_done};
use crate::context::Admin;
use crate::error::{AdminError, Result};
use crate::leader::Leader;
use crate::stop::Stop;
use crate::value::FromText;
use crate::words::human_duration;
use clap::Args;
use mooseng_net::proto::drain::{DrainClient, SetMaintenanceRequest};
use std::time::Duration;

#[derive(Args)]
struct MaintenanceOptions {
    /// How long from now, such as 30m or 2h; `off` ends the maintenance
    #[arg(value_name = "TIME|off", value_parser = duration_ms)]
    time: u64,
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

/// Keep a host from counting as lost for a while
#[derive(Args)]
pub struct HostMaintenance {
    /// The host's name or number
    host: String,
    #[command(flatten)]
    options: MaintenanceOptions,
}

pub(crate) async fn of_host(admin: &Admin, command: HostMaintenance) -> Result<Outcome<Done>> {
    execute(admin, &Subject::Host(command.host), &command.options).await
}

/// Keep a disk from counting as lost for a while
#[derive(Args)]
pub struct DiskMaintenance {
    /// The disk's number, from `disk ls`
    disk: u64,
    #[command(flatten)]
    options: MaintenanceOptions,
}

pub(crate) async fn of_disk(admin: &Admin, command: DiskMaintenance) -> Result<Outcome<Done>> {
    execute(admin, &Subject::Disk(command.disk), &command.options).await
}

async fn execute(admin: &Admin, subject: &Subject, options: &MaintenanceOptions) -> Result<Outcome<Done>> {
    let leader = &mut admin.leader();
    let duration_ms = options.time;
    let node = resolve(leader, subject).await?;
    let mut stop = Stop::default();
    node.add_to(&mut stop);
    let check = async |leader: &mut Leader| {
        if options.force || duration_ms == 0 {
            return Ok(None);
        }
        let survey = admin.survey().await?;
        match &obstacles(leader, &survey, &stop).await?[..] {
            [] => Ok(stop.warning(&survey)),
            found => Err(AdminError::Other(refusal(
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
    let line = |server| match duration_ms {
        0 => format!("chunk server {server} is not in maintenance any more"),
        _ => format!("chunk server {server} is in maintenance for {}", human_duration(duration_ms)),
    };
    all_done(
        node.chunk_servers()
            .into_iter()
            .map(line)
            .chain(warning.map(|warning| format!("warning: {warning}")))
            .collect(),
    )
}

async fn set(leader: &mut Leader, server: u64, duration_ms: u64) -> Result<()> {
    let request = SetMaintenanceRequest { server, duration_ms };
    leader.call_drain(DrainClient::set_maintenance, &request).await.map(drop)
}
