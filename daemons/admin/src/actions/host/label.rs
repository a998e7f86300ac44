//! `mooseng host label`: shows and changes the labels of disks, which decide their pools.

use super::chunk_servers::{Subject, resolve};
use crate::action::{Done, Outcome, all_done};
use crate::classes::definitions;
use crate::context::Admin;
use crate::disks::{kind_of, labels_of};
use crate::error::{AdminError, Result};
use clap::Args;
use mooseng_core::label::{Label, Labels};
use mooseng_net::proto::admin::{ChunkServerHealth, LeaderReport};
use mooseng_net::proto::drain::{DrainClient, SetLabelsRequest};

#[derive(Args)]
struct LabelOptions {
    /// Such as `fast`; without one, the labels are shown
    #[arg(value_name = "LABEL", value_parser = own_label)]
    labels: Vec<Label>,
    /// Remove these labels; repair then moves the parts that belong into their pools
    #[arg(long, requires = "labels")]
    remove: bool,
}

/// Show, add or remove the labels of a host
#[derive(Args)]
pub struct HostLabel {
    /// The host's name or number
    host: String,
    #[command(flatten)]
    options: LabelOptions,
}

pub(crate) async fn of_host(admin: &Admin, command: HostLabel) -> Result<Outcome<Done>> {
    execute(admin, &Subject::Host(command.host), &command.options).await
}

/// Show, add or remove the labels of a disk
#[derive(Args)]
pub struct DiskLabel {
    /// The disk's number, from `disk ls`
    disk: u64,
    #[command(flatten)]
    options: LabelOptions,
}

pub(crate) async fn of_disk(admin: &Admin, command: DiskLabel) -> Result<Outcome<Done>> {
    execute(admin, &Subject::Disk(command.disk), &command.options).await
}

/// Parses a label that an operator may give.
pub fn own_label(text: &str) -> Result<Label, String> {
    let label = text.parse::<Label>().map_err(|error| error.to_string())?;
    let line = "follows the kind of a disk; set `kind` in its settings, or choose another label";
    if label.is_automatic() { Err(format!("`{label}` {line}")) } else { Ok(label) }
}

async fn execute(admin: &Admin, subject: &Subject, options: &LabelOptions) -> Result<Outcome<Done>> {
    let leader = &mut admin.leader();
    let node = resolve(leader, subject).await?;
    let report = leader.report().await?;
    if options.remove {
        for label in &options.labels {
            check_removal(&report, &node.chunk_servers(), *label).map_err(AdminError::Other)?;
        }
    }
    let wanted: Vec<Labels> =
        node.chunks.iter().map(|disk| changed(disk, options)).collect::<Result<_, _>>()?;
    let mut lines = Vec::new();
    for (disk, labels) in node.chunks.iter().zip(wanted) {
        if !options.labels.is_empty() {
            let request = SetLabelsRequest { server: disk.server, labels: labels.to_string() };
            leader.call_drain(DrainClient::set_labels, &request).await?;
        }
        let all = Vec::from_iter(kind_of(disk).pools(labels).flatten().map(|label| label.to_string()));
        lines.push(format!("disk {}: {}", disk.server, all.join(", ")));
    }
    all_done(lines)
}

fn changed(disk: &ChunkServerHealth, options: &LabelOptions) -> Result<Labels> {
    let mut labels = Vec::from_iter(labels_of(disk).iter().filter(|label| !options.labels.contains(label)));
    if !options.remove {
        labels.extend(&options.labels);
    }
    Labels::new(labels).map_err(|error| AdminError::Other(format!("disk {}: {error}", disk.server)))
}

/// Refuses to leave a pool with fewer disks than a class or the workers need.
fn check_removal(report: &LeaderReport, disks: &[u64], label: Label) -> Result<(), String> {
    let pool = || report.chunk_servers.iter().filter(|disk| labels_of(disk).contains(label));
    let left = pool().filter(|disk| !disks.contains(&disk.server)).count();
    if left == pool().count() {
        return Ok(());
    }
    if left == 0 && report.workers_label == label.as_str() {
        return Err(format!(
            "label: no worker would be left; give `{label}` to another host, or change `workers.label`"
        ));
    }
    for definition in definitions(report).0.values() {
        let stages = definition.stages.iter().filter(|stage| stage.pool == Some(label));
        let needed = stages.filter_map(|stage| Some(stage.redundancy?.parts())).max().unwrap_or(0);
        if left < usize::from(needed) {
            return Err(format!(
                "label: the class `{}` needs {needed} disks with `{label}`, and {left} would be left; label others \
                 first, or define the class again",
                definition.name
            ));
        }
    }
    Ok(())
}
