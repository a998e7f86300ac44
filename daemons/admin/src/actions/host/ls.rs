//! `mooseng host ls`: lists the hosts with their servers.

use crate::action::Outcome;
use crate::context::Admin;
use crate::error::Result;
use crate::words::{liveness_name, or_dash, present, table};
use clap::Args;
use mooseng_net::proto::admin::{ChunkServerHealth, HealthReply};
use mooseng_net::proto::cluster::ChunkServerLiveness;
use mooseng_net::proto::hosts::{HostStage, HostStatus};
use serde::Serialize;
use utoipa::ToSchema;

struct Row<'a> {
    host: &'a HostStatus,
    address: &'a str,
    /// `None` without a metadata server.
    role: Option<&'static str>,
    /// The registered ones, with the names of their disks.
    chunks: Vec<(&'a str, &'a ChunkServerHealth)>,
    state: &'static str,
}

impl<'a> Row<'a> {
    fn new(host: &'a HostStatus, health: &'a HealthReply) -> Self {
        let member = health
            .members
            .iter()
            .filter(|member| member.server == host.number)
            .max_by_key(|member| member.replica);
        let registered =
            |server| health.report.as_ref()?.chunk_servers.iter().find(|chunk| chunk.server == server);
        let chunks: Vec<_> = host
            .disks
            .iter()
            .filter_map(|disk| Some((disk.name.as_str(), registered(disk.server)?)))
            .collect();
        let role = member.map(|member| match member.votes {
            true if health.report.as_ref().is_some_and(|report| report.server == host.number) => "leader",
            true => "voter",
            false => "standby",
        });
        let alive = chunks.iter().map(|(_, chunk)| chunk.liveness() == ChunkServerLiveness::Alive);
        // After a restore or recovery, a server that has run before is no member until it returns.
        let has_run = member.is_some() || !host.metadata_path.is_empty();
        let is_heard = has_run.then(|| member.is_some_and(|member| member.silent_ms == 0));
        let alive: Vec<bool> = alive.chain(is_heard).collect();
        let state = match host.stage() {
            HostStage::Removed => "removed",
            HostStage::Leaving => "leaving",
            _ if alive.is_empty() || (host.metadata && !has_run && alive.contains(&true)) => "joining",
            _ if !alive.contains(&false) => "up",
            _ if alive.contains(&true) => "degraded",
            _ => "down",
        };
        let current =
            member.map(|member| &member.address).or(chunks.first().map(|(_, chunk)| &chunk.address));
        let address = current
            .and_then(|address| address.rsplit_once(':'))
            .map_or(host.address.as_str(), |(host, _)| host);
        Self { host, address, role, chunks, state }
    }

    fn cells(&self) -> [String; 7] {
        let disks =
            if self.chunks.len() > 1 { format!(" ({} disks)", self.chunks.len()) } else { String::new() };
        [
            self.host.name.clone(),
            self.host.number.to_string(),
            self.host.rack.clone(),
            self.address.to_owned(),
            or_dash(self.role),
            or_dash(self.chunks.first().map(|(_, chunk)| format!("{}{disks}", chunk.process))),
            self.state.to_owned(),
        ]
    }
}

/// List the hosts, with their servers and states
#[derive(Args)]
pub struct HostLs {
    /// Also list removed hosts
    #[arg(long)]
    all: bool,
}

pub(crate) async fn ls(admin: &Admin, options: HostLs) -> Result<Outcome<Hosts>> {
    let leader = &mut admin.leader();
    let hosts = leader.hosts().await?;
    let health = leader.health().await?;
    let listed = hosts.iter().filter(|host| options.all || host.stage() != HostStage::Removed);
    let rows = Vec::from_iter(listed.map(|host| Row::new(host, &health)));
    let header = ["HOST", "NUMBER", "RACK", "ADDRESS", "METADATA", "CHUNK", "STATE"];
    Ok(Outcome::new(
        Hosts { hosts: rows.iter().map(ListedHost::of).collect() },
        table(header, rows.iter().map(Row::cells)),
    ))
}

#[derive(Clone, Serialize, ToSchema)]
pub struct Hosts {
    hosts: Vec<ListedHost>,
}

#[derive(Clone, Serialize, ToSchema)]
pub struct ListedHost {
    name: String,
    number: u64,
    rack: String,
    address: String,
    metadata: Option<&'static str>,
    metadata_path: Option<String>,
    chunk_servers: Vec<HostDisk>,
    state: &'static str,
    successor: Option<u64>,
}

impl ListedHost {
    fn of(row: &Row<'_>) -> Self {
        let chunks = row.chunks.iter().map(|(disk, chunk)| HostDisk {
            server: chunk.server,
            disk: disk.to_string(),
            path: chunk.path.clone(),
            address: chunk.address.clone(),
            liveness: liveness_name(chunk.liveness()),
            draining: chunk.draining,
        });
        Self {
            name: row.host.name.clone(),
            number: row.host.number,
            rack: row.host.rack.clone(),
            address: row.address.to_owned(),
            metadata: row.role,
            metadata_path: present(&row.host.metadata_path),
            chunk_servers: chunks.collect(),
            state: row.state,
            successor: Some(row.host.successor).filter(|number| *number != 0),
        }
    }
}

#[derive(Clone, Serialize, ToSchema)]
pub struct HostDisk {
    server: u64,
    disk: String,
    path: String,
    address: String,
    liveness: &'static str,
    draining: bool,
}
