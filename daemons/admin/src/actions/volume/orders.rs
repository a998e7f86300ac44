//! The commands for a volume that wait for other regions.

use super::conflict::{Saved, save_unsent};
use crate::action::{Done, Outcome, done};
use crate::actions::federation::RegionSession;
use crate::conflicts;
use crate::consent::Consent;
use crate::context::Admin;
use crate::error::{EXIT_ERROR, Result, failed};
use crate::path::PathOr;
use crate::value::parse_value;
use crate::words::{count, escaped, table};
use clap::Args;
use mooseng_core::id::VolumeId;
use mooseng_volume::{ConflictKind, Order, OrderReply};
use serde::Serialize;
use std::time::Duration;
use utoipa::ToSchema;

const UNSENT_NOTE: &str = "files that another region has not sent stay only there; when it is back, run \
                           `mooseng status` and `mooseng volume conflict ls` in that region";

#[derive(Args)]
pub struct Subject {
    /// The path or number of the volume
    volume: PathOr<u16>,
    /// Fail after this time, and say what is missing
    #[arg(long, value_name = "TIME", default_value = "1h", value_parser = parse_value::<Duration>)]
    #[arg(num_args = 0..=1, require_equals = true, default_missing_value = "1h")]
    wait: Duration,
}

/// Wait until every region has all changes that any region has committed
#[derive(Args)]
pub struct VolumeSync {
    #[command(flatten)]
    subject: Subject,
}

pub(crate) async fn sync(admin: &Admin, options: VolumeSync) -> Result<Outcome<Done>> {
    let own = &admin.region().await?;
    let (volume, path) = options.subject.find(own).await?;
    options.subject.order(own, Order::Sync(volume)).await?;
    done(format_args!("all regions have the changes of {path}"))
}

/// Compare the tree with that of every other region; the exit code is 2 if they differ
#[derive(Args)]
pub struct VolumeVerify {
    #[command(flatten)]
    subject: Subject,
    /// Also read and compare all bytes
    #[arg(long = "contents")]
    data: bool,
}

pub(crate) async fn verify(admin: &Admin, options: VolumeVerify) -> Result<Outcome<VolumeComparison>> {
    let own = &admin.region().await?;
    let (volume, path) = options.subject.find(own).await?;
    let found = match options.subject.order(own, Order::Verify { volume, with_data: options.data }).await? {
        OrderReply::Differences(found) if !found.is_empty() => found,
        _ => {
            return Ok(Outcome::line(
                VolumeComparison { differences: Vec::new() },
                format_args!("{path} is equal in all regions"),
            ));
        }
    };
    let regions = own.table().await?.regions;
    let differences = Vec::from_iter(found.iter().map(|(region, inode)| DifferingInode {
        region: regions.get(region).map_or_else(|| region.get().to_string(), |entry| entry.name.clone()),
        inode: inode.raw().to_string(),
    }));
    let lines =
        table(["REGION", "INODE"], differences.iter().map(|one| [one.region.clone(), one.inode.clone()]));
    let problem = format!("{path} differs; run `mooseng volume resync` in the region that is wrong");
    Ok(Outcome::new(VolumeComparison { differences }, lines).failing(EXIT_ERROR, Some(escaped(&problem))))
}

#[derive(Clone, Serialize, ToSchema)]
pub struct VolumeComparison {
    differences: Vec<DifferingInode>,
}

#[derive(Clone, Serialize, ToSchema)]
pub struct DifferingInode {
    region: String,
    inode: String,
}

/// Make this region the home
#[derive(Args)]
pub struct VolumePromote {
    #[command(flatten)]
    subject: Subject,
    /// Do without the old home and its unsent changes; after a restore, make this state that of all regions
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    consent: Consent,
}

pub(crate) async fn promote(admin: &Admin, options: VolumePromote) -> Result<Outcome<Promotion>> {
    let own = &admin.region().await?;
    let (volume, path) = options.subject.find(own).await?;
    if options.force {
        let effect =
            format!("All regions will follow this state of {path}, without the changes that it lacks.");
        options.consent.ask_on_terminal(admin.surface, &effect).await?;
    }
    options.consent.announce(&format!("Writes to {path} will run in this region."))?;
    options.subject.order(own, Order::Promote { volume, is_forced: options.force }).await?;
    let note = options.force.then_some(UNSENT_NOTE);
    let line = format!(
        "writes to {path} run in this region{}",
        note.map(|note| format!("; {note}")).unwrap_or_default()
    );
    Ok(Outcome::line(Promotion { note }, line))
}

#[derive(Clone, Serialize, ToSchema)]
pub struct Promotion {
    /// What a forced promotion may have left behind.
    note: Option<&'static str>,
}

/// Replace this region's state by another's; unsent files go to /lost+found
#[derive(Args)]
pub struct VolumeResync {
    #[command(flatten)]
    subject: Subject,
    /// The region to copy from
    #[arg(long, value_name = "NAME")]
    from: Option<String>,
    #[command(flatten)]
    consent: Consent,
}

pub(crate) async fn resync(admin: &Admin, options: VolumeResync) -> Result<Outcome<Saved>> {
    let own = &admin.region().await?;
    let (volume, path) = options.subject.find(own).await?;
    let source = match &options.from {
        Some(name) => Some(own.find_region(name).await?),
        None => None,
    };
    let effect = format!("Another region's state replaces {path} here. Unsent files go to /lost+found.");
    options.consent.ask(admin.surface, &effect).await?;
    options.subject.order(own, Order::Resync { volume, source }).await?;
    let mut unsent = conflicts::list(&own.namespace.session, volume, usize::MAX).await?;
    unsent.retain(|listed| listed.conflict.kind == ConflictKind::Unsent);
    if unsent.is_empty() {
        return Ok(Saved::outcome(&path, None, format!("{path} is resynced")));
    }
    let target = save_unsent(&own.namespace, &path, &unsent).await?;
    let line = format!("{path} is resynced; {target} has {}", count(unsent.len() as u64, "unsent file"));
    Ok(Saved::outcome(&path, Some(target), line))
}

/// Stop sharing the volume with a region
#[derive(Args)]
pub struct VolumeUnshare {
    #[command(flatten)]
    subject: Subject,
    /// The name of the region
    name: String,
    /// Do not wait for the changes that it has not sent
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    consent: Consent,
}

pub(crate) async fn unshare(admin: &Admin, options: VolumeUnshare) -> Result<Outcome<Done>> {
    let own = &admin.region().await?;
    let (volume, path) = options.subject.find(own).await?;
    let name = &options.name;
    let region = own.find_region(name).await?;
    let loss = if options.force { " Its unsent changes never arrive." } else { "" };
    options.consent.ask(admin.surface, &format!("{name} leaves {path}.{loss}")).await?;
    options.subject.order(own, Order::RemoveMember { volume, region, is_forced: options.force }).await?;
    done(format_args!("{name} no longer shares {path}"))
}

/// Delete this region's copy of the volume, with all its files
#[derive(Args)]
pub struct VolumeRm {
    /// The path or number of the volume
    volume: PathOr<u16>,
    #[command(flatten)]
    consent: Consent,
}

pub(crate) async fn rm(admin: &Admin, options: VolumeRm) -> Result<Outcome<Done>> {
    let own = &admin.region().await?;
    let (volume, path) = options.find(own).await?;
    let effect = format!("This DELETES the files of {path} here, also those that no other region has.");
    options.consent.ask(admin.surface, &effect).await?;
    own.operator.remove_volume(volume).await.map_err(failed)?;
    done(format_args!("{path} is removed from this region"))
}

impl VolumeRm {
    /// Also takes the number of a volume that has left the table.
    async fn find(&self, own: &RegionSession) -> Result<(VolumeId, String)> {
        if let PathOr::Number(number) = self.volume
            && let Some(volume) = VolumeId::new(number)
        {
            let accepted = own.operator.federation().await.map_err(failed)?.accepted;
            if accepted.iter().any(|key| key.id == volume) {
                return Ok((volume, format!("volume {}", volume.get())));
            }
        }
        own.find_volume(&self.volume).await.map(|(volume, entry)| (volume, entry.path))
    }
}

impl Subject {
    /// Returns the volume with its path.
    async fn find(&self, own: &RegionSession) -> Result<(VolumeId, String)> {
        own.find_volume(&self.volume).await.map(|(volume, entry)| (volume, entry.path))
    }

    async fn order(&self, own: &RegionSession, order: Order) -> Result<OrderReply> {
        own.operator.order(&order, self.wait).await.map_err(failed)
    }
}
