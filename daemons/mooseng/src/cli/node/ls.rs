//! `mooseng host ls`: lists the hosts with their servers.

use super::hosts::{leader_health, list};
use crate::cli::client::with_leader;
use crate::cli::failure::CliError;
use crate::cli::leader::Leader;
use crate::cli::output::{liveness_name, or_dash, print_line, table};
use clap::ArgMatches;
use clap::Args;
use mooseng_net::proto::admin::{ChunkServerHealth, HealthReply};
use mooseng_net::proto::cluster::ChunkServerLiveness;
use mooseng_net::proto::hosts::{HostStage, HostStatus};
use serde_json::{Value, json};

/// List the hosts, with their servers and states
#[derive(Args)]
pub(in crate::cli) struct ListOptions {
    /// Also list removed hosts
    #[arg(long)]
    all: bool,

    /// Print JSON, with more details
    #[arg(long)]
    json: bool,
}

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

    fn json(&self) -> Value {
        let chunks = self.chunks.iter().map(|(disk, chunk)| {
            json!({
                "server": chunk.server,
                "disk": disk,
                "path": chunk.path,
                "address": chunk.address,
                "liveness": liveness_name(chunk.liveness()),
                "draining": chunk.draining,
            })
        });
        json!({
            "name": self.host.name,
            "number": self.host.number,
            "rack": self.host.rack,
            "address": self.address,
            "metadata": self.role,
            "metadata_path": Some(&self.host.metadata_path).filter(|path| !path.is_empty()),
            "chunk_servers": chunks.collect::<Value>(),
            "state": self.state,
            "successor": Some(self.host.successor).filter(|number| *number != 0),
        })
    }
}

pub(in crate::cli) fn run(matches: &ArgMatches) -> Result<(), CliError> {
    with_leader(matches, async |leader, options| execute(leader, &options).await)
}

async fn execute(leader: &mut Leader, options: &ListOptions) -> Result<(), CliError> {
    let (hosts, health) = (list(leader).await?, leader_health(leader).await?);

    let listed = hosts.iter().filter(|host| options.all || host.stage() != HostStage::Removed);
    let rows = listed.map(|host| Row::new(host, &health));
    if options.json {
        return print_line(format_args!("{:#}", rows.map(|row| row.json()).collect::<Value>()));
    }
    let header = ["HOST", "NUMBER", "RACK", "ADDRESS", "METADATA", "CHUNK", "STATE"];
    table(header, rows.map(|row| row.cells())).iter().try_for_each(print_line)
}
