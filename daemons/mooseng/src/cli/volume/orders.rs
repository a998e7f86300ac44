//! The commands for a volume that wait for other regions.

use crate::cli::conflict::save_unsent;
use crate::cli::consent::Consent;
use crate::cli::failure::CliError;
use crate::cli::federation::{Printout, RegionSession, failed};
use crate::cli::node::hosts::parse_lifetime;
use crate::cli::ns::path::PathOr;
use crate::cli::output::{count, table};
use clap::{Args, Subcommand};
use mooseng_admin::conflicts;
use mooseng_core::id::{InodeId, RegionId, VolumeId};
use mooseng_volume::{ConflictKind, Order, OrderReply};
use serde_json::json;
use std::time::Duration;

const UNSENT_NOTE: &str = "files that another region has not sent stay only there; when it is back, run \
                           `mooseng status` and `mooseng volume conflict ls` in that region";

#[derive(Args)]
pub(super) struct Subject {
    /// The path or number of the volume
    volume: PathOr<u16>,
    /// Fail after this time, and say what is missing
    #[arg(long, value_name = "TIME", default_value = "1h", value_parser = parse_lifetime)]
    #[arg(num_args = 0..=1, require_equals = true, default_missing_value = "1h")]
    wait: Duration,
}

#[derive(Subcommand)]
pub(super) enum VolumeOrder {
    /// Wait until every region has all changes that any region has committed
    Sync(Subject),
    /// Compare the tree with that of every other region; the exit code is 2 if they differ
    Verify {
        #[command(flatten)]
        subject: Subject,
        /// Also read and compare all bytes
        #[arg(long = "contents")]
        data: bool,
    },
    /// Make this region the home
    Promote {
        #[command(flatten)]
        subject: Subject,
        /// Do without the old home and its unsent changes; after a restore, make this state that of all regions
        #[arg(long)]
        force: bool,
        #[command(flatten)]
        consent: Consent,
    },
    /// Replace this region's state by another's; unsent files go to /lost+found
    Resync {
        #[command(flatten)]
        subject: Subject,
        /// The region to copy from
        #[arg(long, value_name = "NAME")]
        from: Option<String>,
        #[command(flatten)]
        consent: Consent,
    },
    /// Stop sharing the volume with a region
    Unshare {
        #[command(flatten)]
        subject: Subject,
        name: String,
        /// Do not wait for the changes that it has not sent
        #[arg(long)]
        force: bool,
        #[command(flatten)]
        consent: Consent,
    },
    /// Delete this region's copy of the volume, with all its files
    Rm {
        /// The path or number of the volume
        volume: PathOr<u16>,
        #[command(flatten)]
        consent: Consent,
    },
}

pub(super) async fn run(
    own: &RegionSession<'_>,
    command: &VolumeOrder,
    is_json: bool,
) -> Result<(), CliError> {
    let (volume, path) = command.find(own).await?;
    command.confirm(&path).await?;
    let mut json = json!({ "volume": volume.get(), "name": path });
    let line = match command {
        VolumeOrder::Sync(subject) => {
            subject.order(own, Order::Sync(volume)).await?;
            format!("all regions have the changes of {path}")
        }
        VolumeOrder::Verify { subject, data } => {
            let reply = subject.order(own, Order::Verify { volume, with_data: *data }).await?;
            if let OrderReply::Differences(found) = reply
                && !found.is_empty()
            {
                differences(own, &found).await?.print(is_json)?;
                return Err(CliError::Found(format!(
                    "{path} differs; run `mooseng volume resync` in the region that is wrong"
                )));
            }
            json["differences"] = json!([]);
            format!("{path} is equal in all regions")
        }
        VolumeOrder::Promote { subject, force, .. } => {
            subject.order(own, Order::Promote { volume, is_forced: *force }).await?;
            let mut line = format!("writes to {path} run in this region");
            if *force {
                json["note"] = json!(UNSENT_NOTE);
                line = format!("{line}; {UNSENT_NOTE}");
            }
            line
        }
        VolumeOrder::Resync { subject, from, .. } => {
            let source = match from {
                Some(name) => Some(own.find_region(name).await?),
                None => None,
            };
            subject.order(own, Order::Resync { volume, source }).await?;
            let mut unsent = conflicts::list(&own.namespace.session, volume, usize::MAX).await?;
            unsent.retain(|listed| listed.conflict.kind == ConflictKind::Unsent);
            if unsent.is_empty() {
                format!("{path} is resynced")
            } else {
                let target = save_unsent(own.namespace, &path, &unsent).await?;
                json["saved_in"] = json!(target);
                format!("{path} is resynced; {target} has {}", count(unsent.len() as u64, "unsent file"))
            }
        }
        VolumeOrder::Unshare { subject, name, force, .. } => {
            let region = own.find_region(name).await?;
            subject.order(own, Order::RemoveMember { volume, region, is_forced: *force }).await?;
            format!("{name} no longer shares {path}")
        }
        VolumeOrder::Rm { .. } => {
            own.operator.remove_volume(volume).await.map_err(failed)?;
            format!("{path} is removed from this region")
        }
    };
    Printout::new(line, json).print(is_json)
}

impl VolumeOrder {
    /// Returns the volume with its path. `rm` also takes the number of one that has left the table.
    async fn find(&self, own: &RegionSession<'_>) -> Result<(VolumeId, String), CliError> {
        if let Self::Rm { volume: PathOr::Number(number), .. } = self
            && let Some(volume) = VolumeId::new(*number)
        {
            let accepted = own.operator.federation().await.map_err(failed)?.accepted;
            if accepted.iter().any(|key| key.id == volume) {
                return Ok((volume, format!("volume {}", volume.get())));
            }
        }
        own.find_volume(self.volume()).await.map(|(volume, entry)| (volume, entry.path))
    }

    async fn confirm(&self, path: &str) -> Result<(), CliError> {
        match self {
            Self::Promote { force: true, consent, .. } => {
                let effect = format!(
                    "All regions will follow this state of {path}, without the changes that it lacks."
                );
                consent.ask_on_terminal(&effect).await
            }
            Self::Resync { consent, .. } => {
                let effect =
                    format!("Another region's state replaces {path} here. Unsent files go to /lost+found.");
                consent.ask(&effect).await
            }
            Self::Promote { consent, .. } => {
                consent.announce(&format!("Writes to {path} will run in this region."))
            }
            Self::Unshare { name, force, consent, .. } => {
                let loss = if *force { " Its unsent changes never arrive." } else { "" };
                consent.ask(&format!("{name} leaves {path}.{loss}")).await
            }
            Self::Rm { consent, .. } => {
                consent
                    .ask(&format!(
                        "This DELETES the files of {path} here, also those that no other region has."
                    ))
                    .await
            }
            _ => Ok(()),
        }
    }

    fn volume(&self) -> &PathOr<u16> {
        match self {
            Self::Sync(subject)
            | Self::Verify { subject, .. }
            | Self::Promote { subject, .. }
            | Self::Resync { subject, .. }
            | Self::Unshare { subject, .. } => &subject.volume,
            Self::Rm { volume, .. } => volume,
        }
    }
}

impl Subject {
    async fn order(&self, own: &RegionSession<'_>, order: Order) -> Result<OrderReply, CliError> {
        own.operator.order(&order, self.wait).await.map_err(failed)
    }
}

async fn differences(own: &RegionSession<'_>, found: &[(RegionId, InodeId)]) -> Result<Printout, CliError> {
    let regions = own.table().await?.regions;
    let rows = found.iter().map(|(region, inode)| {
        let name = regions.get(region).map_or_else(|| region.get().to_string(), |entry| entry.name.clone());
        [name, inode.raw().to_string()]
    });
    let objects =
        Vec::from_iter(rows.clone().map(|[region, inode]| json!({ "region": region, "inode": inode })));
    Ok(Printout { lines: table(["REGION", "INODE"], rows), json: json!({ "differences": objects }) })
}
