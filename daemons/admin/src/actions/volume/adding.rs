//! `mooseng volume create` and `join`: give this region a member, and choose its group.

use crate::action::Outcome;
use crate::actions::federation::{RegionSession, parse_size};
use crate::actions::slot::moving::Mover;
use crate::call;
use crate::context::Admin;
use crate::error::{Result, failed};
use crate::path::NsPath;
use crate::regions::mode_name;
use clap::Args;
use mooseng_core::id::{GroupId, VolumeId};
use mooseng_net::proto::cluster::{ClusterClient, StatusRequest};
use mooseng_volume::{LocalLimits, Mode};
use serde::Serialize;
use std::collections::{BTreeMap, BTreeSet};
use utoipa::ToSchema;

/// For a cluster whose chunk servers have not reported their disks.
const HELD_BYTES_MIN: u64 = 1 << 30;

/// Create an empty volume, and invite other regions to it
#[derive(Args)]
pub struct VolumeCreate {
    /// A new directory; it has this path in every region
    pub path: NsPath,
    /// Where writes run; it cannot be changed later
    #[arg(long, value_name = "convergent|home|strong", default_value = "convergent", value_parser = parse_mode)]
    pub mode: Mode,
    /// The regions that may join [default: all present ones]
    #[arg(long, value_name = "NAME,…", value_delimiter = ',')]
    pub regions: Vec<String>,
    /// The metadata group in this region [default: the least loaded one]
    #[arg(long = "raft-group", value_name = "GROUP")]
    pub group: Option<u64>,
}

pub(crate) async fn create(admin: &Admin, options: VolumeCreate) -> Result<Outcome<NewMember>> {
    create_in(&admin.region().await?, &options).await
}

/// Accept an invitation, and copy the volume to this region
#[derive(Args)]
pub struct VolumeJoin {
    /// The path of the volume
    pub path: NsPath,
    /// Fetch data only when they are read, and keep this much of them
    #[arg(long, value_name = "SIZE", value_parser = parse_size)]
    pub cache_size: Option<u64>,
    /// The metadata group in this region [default: the least loaded one]
    #[arg(long = "raft-group", value_name = "GROUP")]
    pub group: Option<u64>,
}

pub(crate) async fn join(admin: &Admin, options: VolumeJoin) -> Result<Outcome<NewMember>> {
    join_in(&admin.region().await?, &options).await
}

#[derive(Clone, Serialize, ToSchema)]
pub struct NewMember {
    volume: u16,
    name: String,
    group: u64,
}

fn parse_mode(text: &str) -> Result<Mode, &'static str> {
    let mut modes = [Mode::Convergent, Mode::Home, Mode::Strong].into_iter();
    modes.find(|mode| mode_name(*mode) == text).ok_or("use convergent, home or strong")
}

pub async fn create_in(own: &RegionSession, options: &VolumeCreate) -> Result<Outcome<NewMember>> {
    let VolumeCreate { path, mode, regions, group } = options;
    let path = &path.to_string();
    let group = choose_group(own, *group).await?;
    let limits = default_limits(own, None).await?;
    let operator = own.operator.clone().with_memory_budget(memory_budget(own).await?);
    let volume = operator.create_volume(path, *mode, regions, limits).await.map_err(failed)?;
    place(own, volume, path, group).await?;
    let line = format!("volume {path} is created; in each other region: mooseng volume join {path}");
    Ok(Outcome::line(NewMember { volume: volume.get(), name: path.clone(), group }, line))
}

pub async fn join_in(own: &RegionSession, options: &VolumeJoin) -> Result<Outcome<NewMember>> {
    let VolumeJoin { path, cache_size, group } = options;
    let path = &path.to_string();
    let group = choose_group(own, *group).await?;
    let limits = default_limits(own, *cache_size).await?;
    // The slot moves while it is empty, so group 1 needs no memory for the volume.
    if let Some(volume) = own.operator.unjoined_volume(path, limits).await.map_err(failed)?
        && let Err(problem) = move_slot(own, volume, group).await
    {
        return Err(failed(format!(
            "group {group} cannot take volume {path}: {problem}; choose another with --raft-group"
        )));
    }
    let volume = own.operator.join_volume(path, limits).await.map_err(failed)?;
    place(own, volume, path, group).await?;
    let line = format!("this region has joined volume {path}");
    Ok(Outcome::line(NewMember { volume: volume.get(), name: path.clone(), group }, line))
}

/// Held data may take a tenth of the disks. Servers that share a disk count once; a disk of 0 is unknown.
async fn default_limits(own: &RegionSession, cache_bytes_max: Option<u64>) -> Result<LocalLimits> {
    let servers = own.namespace.admin.leader().report().await?.chunk_servers;
    let disks =
        servers.iter().map(|chunk| ((chunk.disk, (chunk.disk == 0).then_some(chunk.server)), chunk.total));
    let total = BTreeMap::from_iter(disks).into_values().fold(0, u64::saturating_add);
    Ok(LocalLimits { cache_bytes_max, held_bytes_max: HELD_BYTES_MIN.max(total / 10) })
}

/// The metadata budget of the server that answers.
async fn memory_budget(own: &RegionSession) -> Result<u64> {
    let status = call!(own.namespace.admin.leader().route(), ClusterClient::status, StatusRequest {})?;
    Ok(status.memory.map(|memory| memory.budget).filter(|budget| *budget > 0).unwrap_or(u64::MAX))
}

async fn choose_group(own: &RegionSession, requested: Option<u64>) -> Result<u64> {
    let mut mover = Mover::new(&own.namespace.admin);
    if let Some(group) = requested {
        return mover.check_group("raft-group", group).await.map(|()| group);
    }
    let groups = mover.balance(None).await?.groups;
    Ok(groups
        .iter()
        .min_by_key(|size| (size.load, size.memory_bytes))
        .map_or(GroupId::ROOT.0, |size| size.group))
}

async fn move_slot(own: &RegionSession, volume: VolumeId, group: u64) -> Result<(), String> {
    if own.namespace.session.slot_map().slots.owner(volume.slot()).0 == group {
        return Ok(());
    }
    let slots = BTreeSet::from([u32::from(volume.slot().get())]);
    let problem = match Mover::new(&own.namespace.admin).move_all(slots, group).await {
        Ok(moved) => moved.staying.into_iter().next().map(|staying| staying.reason),
        Err(error) => Some(error.to_string()),
    };
    problem.map_or(Ok(()), Err)
}

async fn place(own: &RegionSession, volume: VolumeId, path: &str, group: u64) -> Result<()> {
    let Err(problem) = move_slot(own, volume, group).await else { return Ok(()) };
    Err(failed(format!(
        "volume {path} works, but has not moved: {problem}; run `mooseng cluster slot move {path} --to {group}`"
    )))
}
