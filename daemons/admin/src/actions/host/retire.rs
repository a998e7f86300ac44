//! `mooseng disk rm`: removes one disk for good.

use super::chunk_servers::{Subject, resolve};
use crate::action::{Done, Outcome, done};
use crate::consent::Consent;
use crate::context::Admin;
use crate::error::{AdminError, Result};
use crate::leader::Leader;
use crate::stop::Stop;
use crate::survey::Survey;
use crate::words::{human_size, liveness_name};
use clap::{Args, value_parser};
use mooseng_net::proto::admin::LeaderReport;
use mooseng_net::proto::cluster::ChunkServerLiveness;
use mooseng_net::proto::drain::{CheckStopRequest, DrainClient, RetireChunkServerRequest};

/// How often the command waits for a drain. A slow writer can commit a part after the server was empty.
const WAITS_MAX: u32 = 5;

/// Remove one disk for good
#[derive(Args)]
pub struct DiskRm {
    /// The disk's number, from `disk ls`. It must be drained, or lost while no data need it
    #[arg(value_parser = value_parser!(u64).range(1..))]
    disk: u64,
    /// Remove it in any case. Data that no other server has are lost
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    consent: Consent,
}

pub(crate) async fn rm(admin: &Admin, options: DiskRm) -> Result<Outcome<Done>> {
    let leader = &mut admin.leader();
    let server = options.disk;
    if !options.force && !options.consent.is_given() {
        resolve(leader, &Subject::Disk(server)).await?;
    }
    let effect = if options.force && !options.consent.is_given() {
        effect_of_force(leader, &admin.survey().await?, server).await?
    } else {
        format!("This removes disk {server} FOR GOOD, unless data still need it.")
    };
    options.consent.ask(admin.surface, &effect).await?;
    let request = RetireChunkServerRequest { server, force: options.force };
    let mut waits = 0;
    while let Err(error) = leader.call_drain(DrainClient::retire_chunk_server, &request).await {
        let is_refusal = matches!(error, AdminError::Other(_));
        if !is_refusal || waits == WAITS_MAX || !is_draining(&leader.report().await?, server) {
            return Err(error);
        }
        admin.surface.say(format_args!("chunk server {server} has parts left; waiting for its drain"))?;
        super::drain::wait(admin, &[server]).await?.iter().try_for_each(|line| admin.surface.say(line))?;
        waits += 1;
    }
    let hosts = leader.hosts().await.unwrap_or_default();
    let among_others = hosts.iter().filter(|host| host.disks.len() > 1).find_map(|host| {
        let disk = host.disks.iter().find(|disk| disk.server == server)?;
        Some(format!("to close it, delete /etc/mooseng/disks/{}.toml on {}", disk.name, host.name))
    });
    let next = among_others.as_deref().unwrap_or("stop its chunk server if that still runs");
    done(format_args!("disk {server} is removed for good; {next}"))
}

/// Whether only the end of its drain keeps the server from being retired.
fn is_draining(report: &LeaderReport, server: u64) -> bool {
    let own = report.chunk_servers.iter().find(|chunk| chunk.server == server);
    own.is_some_and(|chunk| chunk.draining && chunk.liveness() != ChunkServerLiveness::Lost)
        && !report.backup.as_ref().is_some_and(|backup| backup.unconfirmed)
}

async fn effect_of_force(leader: &mut Leader, survey: &Survey, server: u64) -> Result<String> {
    let report = leader.report().await?;
    let Some(chunk) = report.chunk_servers.iter().find(|chunk| chunk.server == server) else {
        return Ok(format!(
            "Chunk server {server} is not registered. This removes it FOR GOOD, with any data on its disk."
        ));
    };
    let stop = Stop { chunk_servers: vec![server], ..Stop::default() };
    let request = CheckStopRequest { with_trash: true, ..stop.request(survey) };
    let check = leader.call_drain(DrainClient::check_stop, &request).await;
    let loss = match (check, report.slices) {
        (Ok(reply), _) if !reply.classes.is_empty() => {
            "Some files cannot be read without it: their data will be LOST."
        }
        (Ok(_), Some(counts)) if counts.unavailable == 0 && counts.lost == 0 => {
            "All files can be read without it now."
        }
        _ => "Data that no other server has will be LOST, even if its disk returns.",
    };
    let of_backups = effect_on_backups(leader, &report, request).await;
    Ok(format!(
        "This removes chunk server {server} at {} FOR GOOD. It is {}, and holds {}. {loss}{of_backups}",
        chunk.address,
        liveness_name(chunk.liveness()),
        human_size(chunk.part_bytes)
    ))
}

/// A further sentence, if the data that only backups hold may need the server.
async fn effect_on_backups(
    leader: &mut Leader,
    report: &LeaderReport,
    stop: CheckStopRequest,
) -> &'static str {
    let backup = report.backup.unwrap_or_default();
    if backup.held_slices == 0 {
        return "";
    }
    let request = CheckStopRequest { of_backups: true, ..stop };
    match leader.call_drain(DrainClient::check_stop, &request).await {
        Ok(reply) if !reply.classes.is_empty() => " Backups need it: some of their data will be LOST.",
        Ok(_) if report.slices.is_some() && backup.held_unreadable == 0 => "",
        _ => " Backups may need it: some of their data may be LOST.",
    }
}
