//! `mooseng volume`: the directory trees that regions share.

pub mod adding;
pub mod conflict;
pub mod limits;
pub mod orders;

use crate::action::Outcome;
use crate::actions::federation::describe_regions;
use crate::context::Admin;
use crate::error::Result;
use crate::regions::{VolumeState, mode_name};
use crate::words::{human_duration, human_size, or_dash, table};
use clap::Args;
use serde::Serialize;
use utoipa::ToSchema;

/// List the volumes, with their lag, backlog and conflicts
#[derive(Args)]
pub struct VolumeLs {}

pub(crate) async fn ls(admin: &Admin, _: VolumeLs) -> Result<Outcome<Volumes>> {
    let regions = describe_regions(admin).await?;
    let rows = regions.volumes.iter().map(|volume| {
        let lag = volume.slowest();
        [
            volume.id.get().to_string(),
            volume.name.clone(),
            mode_name(volume.mode).to_owned(),
            volume.state().to_owned(),
            or_dash(volume.home.as_ref()),
            or_dash(lag.map(|lag| {
                format!("{}: {}, {}", lag.region, human_duration(lag.age_ms), human_size(lag.bytes))
            })),
            format!("{} %", volume.backlog_percent()),
            volume.conflicts().to_string(),
            Vec::from_iter(volume.lags.iter().map(|lag| lag.region.as_str())).join(","),
        ]
    });
    let header = ["NUMBER", "VOLUME", "MODE", "STATE", "HOME", "LAG", "BACKLOG", "CONFLICTS", "ALSO IN"];
    let volumes = regions.volumes.iter().map(VolumeState::of).collect();
    Ok(Outcome::new(Volumes { volumes }, table(header, rows)))
}

#[derive(Clone, Serialize, ToSchema)]
pub struct Volumes {
    volumes: Vec<VolumeState>,
}
