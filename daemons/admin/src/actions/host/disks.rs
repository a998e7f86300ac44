//! `mooseng disk ls`: lists the registered disks, host by host.

use crate::action::Outcome;
use crate::context::Admin;
use crate::error::Result;
use crate::words::{human_size, liveness_name, or_dash, table};
use clap::Args;
use mooseng_core::label::DiskKind;
use mooseng_core::placement::host_of;
use mooseng_net::proto::admin::ChunkServerHealth;
use mooseng_net::proto::cluster::{ChunkServerLiveness, DiskState};
use mooseng_net::proto::hosts::HostStatus;
use serde::Serialize;
use utoipa::ToSchema;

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
}

/// List the disks of all hosts, with their space and states
#[derive(Args)]
pub struct DiskLs {}

pub(crate) async fn ls(admin: &Admin, _: DiskLs) -> Result<Outcome<Disks>> {
    let leader = &mut admin.leader();
    let hosts = leader.hosts().await?;
    let disks = leader.report().await?.chunk_servers;
    let mut rows = Vec::from_iter(disks.iter().map(|disk| DiskRow::new(&hosts, disk)));
    rows.sort_by_key(|row| (row.disk.process, row.disk.server));
    let header = ["HOST", "DISK", "NAME", "PATH", "KIND", "LABELS", "SIZE", "FREE", "STATE"];
    Ok(Outcome::new(
        Disks { disks: rows.iter().map(ListedDisk::of).collect() },
        table(header, rows.iter().map(DiskRow::cells)),
    ))
}

#[derive(Clone, Serialize, ToSchema)]
pub struct Disks {
    disks: Vec<ListedDisk>,
}

#[derive(Clone, Serialize, ToSchema)]
pub struct ListedDisk {
    host: String,
    server: u64,
    process: u64,
    name: Option<String>,
    path: String,
    kind: Option<&'static str>,
    labels: Vec<String>,
    total_bytes: u64,
    free_bytes: u64,
    part_bytes: u64,
    liveness: &'static str,
    state: &'static str,
    fault: Option<String>,
    opened_percent: Option<u32>,
    scrub_ended: Option<String>,
}

impl ListedDisk {
    fn of(row: &DiskRow<'_>) -> Self {
        let disk = row.disk;
        Self {
            host: row.host.to_owned(),
            server: disk.server,
            process: disk.process,
            name: row.name.map(str::to_owned),
            path: disk.path.clone(),
            kind: row.kind(),
            labels: disk.labels.split_terminator(',').map(str::to_owned).collect(),
            total_bytes: disk.total,
            free_bytes: disk.free,
            part_bytes: disk.part_bytes,
            liveness: liveness_name(disk.liveness()),
            state: row.state(),
            fault: crate::disks::fault(disk).map(str::to_owned),
            opened_percent: crate::disks::opened_percent(disk),
            scrub_ended: crate::disks::scrub_ended(disk),
        }
    }
}
