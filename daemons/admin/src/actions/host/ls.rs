//! `mooseng host ls`: lists the hosts with their servers.

use crate::action::Outcome;
use crate::context::Admin;
use crate::error::Result;
use crate::words::{liveness_name, or_dash, present, table};
use clap::Args;
use mooseng_net::proto::admin::HealthReply;
use mooseng_net::proto::cluster::ChunkServerLiveness;
use mooseng_net::proto::hosts::{HostStage, HostStatus};
use serde::Serialize;
use utoipa::ToSchema;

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
    let hosts = Vec::from_iter(listed.map(|host| ListedHost::of(host, &health)));
    let header = ["HOST", "NUMBER", "RACK", "ADDRESS", "METADATA", "CHUNK", "STATE"];
    let lines = table(header, hosts.iter().map(ListedHost::cells));
    Ok(Outcome::new(Hosts { hosts }, lines))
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
    #[serde(skip)]
    process: Option<u64>,
    state: &'static str,
    successor: Option<u64>,
}

impl ListedHost {
    fn of(host: &HostStatus, health: &HealthReply) -> Self {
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
        let chunk_servers = chunks.iter().map(|(disk, chunk)| HostDisk {
            server: chunk.server,
            name: disk.to_string(),
            path: chunk.path.clone(),
            address: chunk.address.clone(),
            liveness: liveness_name(chunk.liveness()),
            draining: chunk.draining,
        });
        Self {
            name: host.name.clone(),
            number: host.number,
            rack: host.rack.clone(),
            address: address.to_owned(),
            metadata: role,
            metadata_path: present(&host.metadata_path),
            chunk_servers: chunk_servers.collect(),
            process: chunks.first().map(|(_, chunk)| chunk.process),
            state,
            successor: Some(host.successor).filter(|number| *number != 0),
        }
    }

    fn cells(&self) -> [String; 7] {
        let count = self.chunk_servers.len();
        let disks = if count > 1 { format!(" ({count} disks)") } else { String::new() };
        [
            self.name.clone(),
            self.number.to_string(),
            self.rack.clone(),
            self.address.clone(),
            or_dash(self.metadata),
            or_dash(self.process.map(|process| format!("{process}{disks}"))),
            self.state.to_owned(),
        ]
    }
}

#[derive(Clone, Serialize, ToSchema)]
pub struct HostDisk {
    server: u64,
    name: String,
    path: String,
    address: String,
    liveness: &'static str,
    draining: bool,
}
