//! Describes the kind, the labels and the condition of a disk in the leader's report.

use crate::timestamp::Timestamp;
use mooseng_core::label::{DiskKind, Labels};
use mooseng_net::proto::admin::ChunkServerHealth;
use mooseng_net::proto::cluster::DiskState;
use mooseng_net::proto::hosts::HostStatus;

pub fn kind_of(disk: &ChunkServerHealth) -> DiskKind {
    DiskKind::from_raw(disk.kind).unwrap_or_default()
}

/// The operator's labels.
pub fn labels_of(disk: &ChunkServerHealth) -> Labels {
    disk.labels.parse().unwrap_or_default()
}

pub fn label_names(disk: &ChunkServerHealth) -> Vec<String> {
    labels_of(disk).iter().map(|label| label.to_string()).collect()
}

/// Why the disk does not serve, although its chunk server runs.
pub fn trouble(disk: &ChunkServerHealth) -> Option<&'static str> {
    match disk.condition.as_ref()?.state() {
        DiskState::Unspecified | DiskState::Serving => None,
        DiskState::Opening => Some("opening"),
        DiskState::Stalled => Some("hung"),
        DiskState::Failed => Some("failed"),
    }
}

pub fn opened_percent(disk: &ChunkServerHealth) -> Option<u32> {
    let condition = disk.condition.as_ref()?;
    (condition.state() == DiskState::Opening).then_some(condition.opened_percent)
}

pub fn fault(disk: &ChunkServerHealth) -> Option<&str> {
    Some(disk.condition.as_ref()?.fault.as_str()).filter(|fault| !fault.is_empty())
}

/// When its last scrub pass ended, in seconds since 1970.
pub fn scrub_ended_seconds(disk: &ChunkServerHealth) -> Option<u64> {
    Some(disk.condition.as_ref()?.scrub_ended_seconds).filter(|seconds| *seconds > 0)
}

/// When its last scrub pass ended, or else when its first one began.
pub fn unscrubbed_since_seconds(disk: &ChunkServerHealth) -> Option<u64> {
    let began = disk.condition.as_ref()?.scrub_began_seconds;
    scrub_ended_seconds(disk).or((began > 0).then_some(began))
}

pub fn scrub_ended(disk: &ChunkServerHealth) -> Option<Timestamp> {
    scrub_ended_seconds(disk).map(|seconds| Timestamp(seconds.cast_signed().saturating_mul(1_000)))
}

pub(crate) fn has_disk(host: &HostStatus, server: u64) -> bool {
    host.disks.iter().any(|disk| disk.server == server)
}
