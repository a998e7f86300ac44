//! Remembers the parts on each disk, so that a repeated survey can ask for brief reports. Pure.
//!
//! A full report makes every group list all disks. So the pause between two grows with the disks.

use crate::rebalance;
use crate::survey::Survey;
use mooseng_core::time::Instant;
use std::collections::BTreeMap;
use std::time::Duration;

const PAUSE_PER_DISK: Duration = Duration::from_millis(15);
const PAUSE_MAX: Duration = Duration::from_secs(60);

/// The pause between two looks at all disks.
pub(crate) fn pause_for(disks: usize) -> Duration {
    PAUSE_MAX.min(PAUSE_PER_DISK * disks as u32)
}

#[derive(Default)]
pub(crate) struct PartCounts {
    /// The number of each disk's parts, and their size.
    disks: BTreeMap<u64, (u64, u64)>,
    valid_until: Instant,
}

impl PartCounts {
    pub(crate) fn are_valid(&self, now: Instant) -> bool {
        now < self.valid_until
    }

    /// Keeps the counts of a full report, unless the next verdict needs new ones.
    pub(crate) fn keep(&mut self, survey: &Survey, now: Instant) {
        let Some(report) = survey.report() else { return };
        let disks = &report.chunk_servers;
        let lacks_parts = disks
            .iter()
            .any(|disk| matches!(survey.chunks.get(&disk.server), Some(Ok(own)) if own.parts < disk.parts_expected));
        if report.slices.is_some() && !lacks_parts && !rebalance::is_running(report) {
            self.disks =
                disks.iter().map(|disk| (disk.server, (disk.parts_expected, disk.part_bytes))).collect();
            self.valid_until = now + pause_for(disks.len());
        }
    }

    /// Completes a brief report. Parts may have been deleted since, so no disk is expected to have more than it stores.
    pub(crate) fn fill_in(&self, survey: &mut Survey) {
        let reports =
            survey.servers.iter_mut().filter_map(|replies| replies.health.as_mut().ok()?.report.as_mut());
        for disk in reports.flat_map(|report| &mut report.chunk_servers) {
            (disk.parts_expected, disk.part_bytes) =
                self.disks.get(&disk.server).copied().unwrap_or_default();
            if let Some(Ok(own)) = survey.chunks.get(&disk.server) {
                disk.parts_expected = disk.parts_expected.min(own.parts);
            }
        }
    }
}
