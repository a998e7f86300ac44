//! `mooseng disk ls`: lists the registered disks, host by host.

use crate::action::Outcome;
use crate::context::Admin;
use crate::disks::trouble;
use crate::error::Result;
use crate::timestamp::Timestamp;
use crate::words::{human_size, liveness_name, or_dash, present, table};
use clap::Args;
use mooseng_core::label::DiskKind;
use mooseng_core::placement::host_of;
use mooseng_net::proto::admin::ChunkServerHealth;
use mooseng_net::proto::cluster::ChunkServerLiveness;
use mooseng_net::proto::hosts::HostStatus;
use serde::Serialize;
use utoipa::ToSchema;

/// List the disks of all hosts, with their space and states
#[derive(Args)]
pub struct DiskLs {}

pub(crate) async fn ls(admin: &Admin, _: DiskLs) -> Result<Outcome<Disks>> {
    let leader = &mut admin.leader();
    let hosts = leader.hosts().await?;
    let mut all = leader.report().await?.chunk_servers;
    all.sort_by_key(|disk| (disk.process, disk.server));
    let disks = Vec::from_iter(all.iter().map(|disk| ListedDisk::of(&hosts, disk)));
    let header = ["HOST", "DISK", "NAME", "PATH", "KIND", "LABELS", "SIZE", "FREE", "STATE"];
    let lines = table(header, disks.iter().map(ListedDisk::cells));
    Ok(Outcome::new(Disks { disks }, lines))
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
    disk_bytes: u64,
    disk_free_bytes: u64,
    part_bytes: u64,
    liveness: &'static str,
    state: &'static str,
    fault: Option<String>,
    opened_percent: Option<u32>,
    scrub_ended: Option<Timestamp>,
}

impl ListedDisk {
    fn of(hosts: &[HostStatus], disk: &ChunkServerHealth) -> Self {
        let listed = hosts
            .iter()
            .find_map(|host| Some((host, host.disks.iter().find(|own| own.server == disk.server)?)));
        let is_draining = disk.draining && disk.liveness() == ChunkServerLiveness::Alive;
        let state =
            trouble(disk).unwrap_or(if is_draining { "draining" } else { liveness_name(disk.liveness()) });
        Self {
            host: listed.map_or(host_of(&disk.address), |(host, _)| host.name.as_str()).to_owned(),
            server: disk.server,
            process: disk.process,
            name: listed.map(|(_, own)| own.name.clone()),
            path: disk.path.clone(),
            kind: DiskKind::from_raw(disk.kind).map(DiskKind::name),
            labels: disk.labels.split_terminator(',').map(str::to_owned).collect(),
            disk_bytes: disk.total,
            disk_free_bytes: disk.free,
            part_bytes: disk.part_bytes,
            liveness: liveness_name(disk.liveness()),
            state,
            fault: crate::disks::fault(disk).map(str::to_owned),
            opened_percent: crate::disks::opened_percent(disk),
            scrub_ended: crate::disks::scrub_ended(disk),
        }
    }

    fn cells(&self) -> [String; 9] {
        let detail = self.opened_percent.map(|percent| format!("{percent} %")).or(self.fault.clone());
        [
            self.host.clone(),
            self.server.to_string(),
            or_dash(self.name.as_ref()),
            self.path.clone(),
            or_dash(self.kind),
            or_dash(present(&self.labels.join(","))),
            human_size(self.disk_bytes),
            human_size(self.disk_free_bytes),
            detail.map_or(self.state.to_owned(), |detail| format!("{}: {detail}", self.state)),
        ]
    }
}
