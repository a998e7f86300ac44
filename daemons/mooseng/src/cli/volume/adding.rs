//! `mooseng volume create` and `join`: give this region a member, and choose its group.

use crate::cli::failure::CliError;
use crate::cli::federation::{Printout, RegionSession, failed, parse_size};
use crate::cli::node;
use crate::cli::ns::path::NsPath;
use crate::cli::slot::moving::Mover;
use clap::Args;
use mooseng_admin::regions::mode_name;
use mooseng_core::id::{GroupId, VolumeId};
use mooseng_net::hosts::LeaderRoute;
use mooseng_net::proto::cluster::{ClusterClient, StatusRequest};
use mooseng_net::rpc::ChannelConfig;
use mooseng_volume::{LocalLimits, Mode};
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet};

/// For a cluster whose chunk servers have not reported their disks.
const HELD_BYTES_MIN: u64 = 1 << 30;

#[derive(Args)]
pub(in crate::cli) struct CreateOptions {
    /// A new directory; it has this path in every region
    pub(in crate::cli) path: NsPath,
    /// Where writes run; it cannot be changed later
    #[arg(long, value_name = "convergent|home|strong", default_value = "convergent", value_parser = parse_mode)]
    pub(in crate::cli) mode: Mode,
    /// The regions that may join [default: all present ones]
    #[arg(long, value_name = "NAME,…", value_delimiter = ',')]
    pub(in crate::cli) regions: Vec<String>,
    /// The metadata group in this region [default: the least loaded one]
    #[arg(long = "raft-group", value_name = "GROUP")]
    pub(in crate::cli) group: Option<u64>,
}

#[derive(Args)]
pub(in crate::cli) struct JoinOptions {
    pub(in crate::cli) path: NsPath,
    /// Fetch data only when they are read, and keep this much of them
    #[arg(long, value_name = "SIZE", value_parser = parse_size)]
    pub(in crate::cli) cache_size: Option<u64>,
    /// The metadata group in this region [default: the least loaded one]
    #[arg(long = "raft-group", value_name = "GROUP")]
    pub(in crate::cli) group: Option<u64>,
}

fn parse_mode(text: &str) -> Result<Mode, &'static str> {
    let mut modes = [Mode::Convergent, Mode::Home, Mode::Strong].into_iter();
    modes.find(|mode| mode_name(*mode) == text).ok_or("use convergent, home or strong")
}

pub(in crate::cli) async fn create(
    own: &RegionSession<'_>,
    options: &CreateOptions,
) -> Result<Printout, CliError> {
    let CreateOptions { path, mode, regions, group } = options;
    let path = &path.to_string();
    let group = choose_group(own, *group).await?;
    let limits = default_limits(own, None).await?;
    let operator = own.operator.clone().with_memory_budget(memory_budget(own).await?);
    let volume = operator.create_volume(path, *mode, regions, limits).await.map_err(failed)?;
    place(own, volume, path, group).await?;
    let line = format!("volume {path} is created; in each other region: mooseng volume join {path}");
    Ok(Printout::new(line, json!({ "volume": volume.get(), "name": path, "group": group })))
}

pub(in crate::cli) async fn join(
    own: &RegionSession<'_>,
    options: &JoinOptions,
) -> Result<Printout, CliError> {
    let JoinOptions { path, cache_size, group } = options;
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
    Ok(Printout::new(line, json!({ "volume": volume.get(), "name": path, "group": group })))
}

/// Held data may take a tenth of the disks. Servers that share a disk count once; a disk of 0 is unknown.
async fn default_limits(
    own: &RegionSession<'_>,
    cache_bytes_max: Option<u64>,
) -> Result<LocalLimits, CliError> {
    let servers = node::report(&mut own.namespace.leader()).await?.chunk_servers;
    let disks =
        servers.iter().map(|chunk| ((chunk.disk, (chunk.disk == 0).then_some(chunk.server)), chunk.total));
    let total = BTreeMap::from_iter(disks).into_values().fold(0, u64::saturating_add);
    Ok(LocalLimits { cache_bytes_max, held_bytes_max: HELD_BYTES_MIN.max(total / 10) })
}

/// The metadata budget of the server that answers.
async fn memory_budget(own: &RegionSession<'_>) -> Result<u64, CliError> {
    let settings = &own.namespace.settings;
    let mut route = LeaderRoute::new(
        &own.namespace.env,
        settings.servers.clone(),
        ChannelConfig::default(),
        settings.timeout,
    )
    .dividing_timeout();
    let status = route
        .call(|channel, end| async move { ClusterClient::new(channel).status(&StatusRequest {}, end).await })
        .await?;
    Ok(status.memory.map(|memory| memory.budget).filter(|budget| *budget > 0).unwrap_or(u64::MAX))
}

fn mover(own: &RegionSession<'_>) -> Mover {
    Mover::new(&own.namespace.env, own.namespace.settings.clone())
}

async fn choose_group(own: &RegionSession<'_>, requested: Option<u64>) -> Result<u64, CliError> {
    if let Some(group) = requested {
        return mover(own).check_group("raft-group", group).await.map(|()| group);
    }
    let groups = mover(own).balance(None).await?.groups;
    Ok(groups
        .iter()
        .min_by_key(|size| (size.load, size.memory_bytes))
        .map_or(GroupId::ROOT.0, |size| size.group))
}

async fn move_slot(own: &RegionSession<'_>, volume: VolumeId, group: u64) -> Result<(), String> {
    if own.namespace.session.slot_map().slots.owner(volume.slot()).0 == group {
        return Ok(());
    }
    let problem = match mover(own).move_all(BTreeSet::from([u32::from(volume.slot().get())]), group).await {
        Ok(moved) => moved.staying.into_values().next(),
        Err(error) => Some(error.to_string()),
    };
    problem.map_or(Ok(()), Err)
}

async fn place(own: &RegionSession<'_>, volume: VolumeId, path: &str, group: u64) -> Result<(), CliError> {
    let Err(problem) = move_slot(own, volume, group).await else { return Ok(()) };
    Err(failed(format!(
        "volume {path} works, but has not moved: {problem}; run `mooseng cluster slot move {path} --to {group}`"
    )))
}
