//! `mooseng disk ls`: lists the registered disks, host by host.

use super::hosts::list;
use super::report;
use crate::cli::client::with_leader;
use crate::cli::failure::CliError;
use crate::cli::output::{human_size, liveness_name, or_dash, print_line, table};
use clap::{ArgMatches, Args};
use mooseng_core::label::DiskKind;
use mooseng_core::placement::host_of;
use mooseng_net::proto::admin::ChunkServerHealth;
use mooseng_net::proto::cluster::{ChunkServerLiveness, DiskState};
use mooseng_net::proto::hosts::HostStatus;
use serde_json::{Value, json};

struct DiskRow<'a> {
    host: &'a str,
    /// `None` for a server without a host.
    name: Option<&'a str>,
    disk: &'a ChunkServerHealth,
}

impl<'a> DiskRow<'a> {
    fn new(hosts: &'a [HostStatus], disk: &'a ChunkServerHealth) -> Self {
        let listed = hosts.iter().find_map(|host| {
            let own = host.disks.iter().find(|own| own.server == disk.server)?;
            Some(Self { host: &host.name, name: Some(&own.name), disk })
        });
        listed.unwrap_or(Self { host: host_of(&disk.address), name: None, disk })
    }

    fn kind(&self) -> Option<&'static str> {
        DiskKind::from_raw(self.disk.kind).map(DiskKind::name)
    }

    fn state(&self) -> &'static str {
        match self.disk.condition.as_ref().map(|condition| condition.state()) {
            Some(DiskState::Opening) => "opening",
            Some(DiskState::Stalled) => "stalled",
            Some(DiskState::Failed) => "failed",
            _ if self.disk.draining && self.disk.liveness() == ChunkServerLiveness::Alive => "draining",
            _ => liveness_name(self.disk.liveness()),
        }
    }

    fn cells(&self) -> [String; 9] {
        let disk = self.disk;
        let detail = match &disk.condition {
            Some(condition) if condition.state() == DiskState::Opening => {
                format!(": {} %", condition.opened_percent)
            }
            Some(condition) if !condition.fault.is_empty() => format!(": {}", condition.fault),
            _ => String::new(),
        };
        [
            self.host.to_owned(),
            disk.server.to_string(),
            or_dash(self.name),
            disk.path.clone(),
            or_dash(self.kind()),
            or_dash((!disk.labels.is_empty()).then_some(&disk.labels)),
            human_size(disk.total),
            human_size(disk.free),
            format!("{}{detail}", self.state()),
        ]
    }

    fn json(&self) -> Value {
        let disk = self.disk;
        let condition = disk.condition.clone().unwrap_or_default();
        json!({
            "host": self.host,
            "server": disk.server,
            "process": disk.process,
            "name": self.name,
            "path": disk.path,
            "kind": self.kind(),
            "labels": Vec::from_iter(disk.labels.split_terminator(',')),
            "total_bytes": disk.total,
            "free_bytes": disk.free,
            "part_bytes": disk.part_bytes,
            "liveness": liveness_name(disk.liveness()),
            "state": self.state(),
            "fault": (!condition.fault.is_empty()).then_some(&condition.fault),
            "opened_percent": (condition.state() == DiskState::Opening).then_some(condition.opened_percent),
            "scrub_ended_seconds": (condition.scrub_ended_seconds > 0).then_some(condition.scrub_ended_seconds),
        })
    }
}

/// List the disks of all hosts, with their space and states
#[derive(Args)]
pub(in crate::cli) struct ListOptions {
    /// Print JSON, with more details
    #[arg(long)]
    json: bool,
}

pub(in crate::cli) fn run(matches: &ArgMatches) -> Result<(), CliError> {
    with_leader(matches, async |leader, ListOptions { json }| {
        print(&list(leader).await?, &report(leader).await?.chunk_servers, json)
    })
}

fn print(hosts: &[HostStatus], disks: &[ChunkServerHealth], is_json: bool) -> Result<(), CliError> {
    let mut rows = Vec::from_iter(disks.iter().map(|disk| DiskRow::new(hosts, disk)));
    rows.sort_by_key(|row| (row.disk.process, row.disk.server));
    if is_json {
        return print_line(format_args!("{:#}", rows.iter().map(DiskRow::json).collect::<Value>()));
    }
    let header = ["HOST", "DISK", "NAME", "PATH", "KIND", "LABELS", "SIZE", "FREE", "STATE"];
    table(header, rows.iter().map(DiskRow::cells)).iter().try_for_each(print_line)
}
