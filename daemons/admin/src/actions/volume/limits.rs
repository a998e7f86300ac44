//! `mooseng volume set`: the settings that all members share, and this region's limits.

use crate::action::Outcome;
use crate::actions::federation::parse_size;
use crate::conflicts::{ConflictError, call};
use crate::context::Admin;
use crate::error::{Result, failed};
use crate::path::PathOr;
use crate::value::parse_value;
use crate::words::{human_size, or_dash, table};
use clap::Args;
use mooseng_volume::{
    LocalLimits, MemberCommand, Order, TableEdit, VolumeCommand, VolumeQuery, VolumeReply, VolumeRequest,
};
use serde::Serialize;
use std::time::Duration;
use utoipa::ToSchema;

/// Show or change the limits of a volume, or invite further regions
#[derive(Args)]
pub struct VolumeSet {
    /// The path or number of the volume
    volume: PathOr<u16>,
    /// Let these regions join, too
    #[arg(long, value_name = "NAME,…", value_delimiter = ',')]
    invite: Vec<String>,
    /// Max metadata of the changes that another region has not acknowledged
    #[arg(long, value_name = "SIZE", value_parser = parse_size)]
    backlog: Option<u64>,
    /// Max file data that this region holds for those changes
    #[arg(long, value_name = "SIZE", value_parser = parse_size)]
    held: Option<u64>,
    /// Max data of this region's cache
    #[arg(long, value_name = "SIZE", value_parser = parse_size)]
    cache_size: Option<u64>,
    /// For how long the home of a strong volume may be silent
    #[arg(long, value_name = "TIME", value_parser = parse_failover_ms)]
    failover_after: Option<u64>,
}

pub(crate) async fn set(admin: &Admin, options: VolumeSet) -> Result<Outcome<VolumeLimits>> {
    let own = &admin.region().await?;
    let session = &own.namespace.session;
    let (volume, mut entry) = own.find_volume(&options.volume).await?;
    let VolumeReply::Status(status) =
        call(session, volume, VolumeRequest::Query(VolumeQuery::Status)).await?
    else {
        return Err(ConflictError::Unexpected.into());
    };
    if options.cache_size.is_some() && status.limits.cache_bytes_max.is_none() {
        return Err(failed(
            "cache-size: this region stores all data; remove the volume here, and join again".into(),
        ));
    }
    let mut settings = status.settings.clone();
    settings.backlog_bytes_max = options.backlog.unwrap_or(settings.backlog_bytes_max);
    settings.failover_after_ms = options.failover_after.unwrap_or(settings.failover_after_ms);
    for name in &options.invite {
        let region = own.find_region(name).await?;
        settings.invited.insert(region);
        entry.regions.insert(region);
    }
    let limits = LocalLimits {
        cache_bytes_max: options.cache_size.or(status.limits.cache_bytes_max),
        held_bytes_max: options.held.unwrap_or(status.limits.held_bytes_max),
    };
    if limits != status.limits {
        let command = VolumeCommand::Member(MemberCommand::SetLimits(limits));
        call(session, volume, VolumeRequest::Command(command)).await?;
    }
    if settings != status.settings {
        own.order(Order::Configure { volume, settings: settings.clone() }).await?;
    }
    if !options.invite.is_empty() {
        own.order(Order::Edit(TableEdit::PutVolume(entry))).await?;
    }
    let regions = own.table().await?.regions;
    let invited =
        Vec::from_iter(settings.invited.iter().filter_map(|region| Some(regions.get(region)?.name.clone())));
    let row = [
        human_size(settings.backlog_bytes_max),
        human_size(limits.held_bytes_max),
        or_dash(limits.cache_bytes_max.map(human_size)),
        format!("{} ms", settings.failover_after_ms),
        invited.join(","),
    ];
    let reply = VolumeLimits {
        backlog_bytes_max: settings.backlog_bytes_max,
        held_bytes_max: limits.held_bytes_max,
        cache_bytes_max: limits.cache_bytes_max,
        failover_after_ms: settings.failover_after_ms,
        invited,
    };
    let header = ["BACKLOG", "HELD", "CACHE", "FAILOVER AFTER", "INVITED"];
    Ok(Outcome::new(reply, table(header, [row].into_iter())))
}

#[derive(Clone, Serialize, ToSchema)]
pub struct VolumeLimits {
    backlog_bytes_max: u64,
    held_bytes_max: u64,
    cache_bytes_max: Option<u64>,
    failover_after_ms: u64,
    invited: Vec<String>,
}

/// A shorter time would depose the home for one late heartbeat.
fn parse_failover_ms(text: &str) -> Result<u64, String> {
    match parse_value::<Duration>(text)?.as_millis() {
        ms @ 300..=3_600_000 => Ok(ms as u64),
        _ => Err("is out of range; use 300ms to 1h".to_owned()),
    }
}
