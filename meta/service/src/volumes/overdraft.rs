//! Lets merges exceed the metadata budget if that frees memory: history goes only after all concurrent changes have come.
//!
//! The backlog limits of the other members bound the excess.

use crate::FileStateMachine;
use mooseng_core::id::VolumeId;
use mooseng_core::plant;
use mooseng_net::memory::MemoryLevel;
use mooseng_volume::{Phase, Vector};
use std::time::Duration;

/// A gateway asks every second while its member is behind.
const OVERDRAFT_FOR: Duration = Duration::from_secs(3);
/// An upper estimate of the memory for one byte of a backlog, with its records and removed inodes.
const MEMORY_PER_BACKLOG_BYTE: u64 = 8;

impl FileStateMachine {
    /// Agrees if the volume shrinks, or if the group would fit its budget without its backlogs.
    pub(super) fn consider_overdraft(&mut self, volume: VolumeId, shrinks: bool) {
        let now = self.group.now();
        let statuses = self.volumes.led.keys().filter_map(|volume| self.group.state.volume_status(*volume));
        let backlogs = statuses.map(|status| status.backlog_bytes).fold(0, u64::saturating_add);
        let freed = backlogs.saturating_mul(MEMORY_PER_BACKLOG_BYTE);
        if (shrinks || self.fits_after_freeing(freed))
            && let Some(led) = self.volumes.led.get_mut(&volume)
        {
            led.overdraws_until = now + OVERDRAFT_FOR;
        }
    }

    pub(crate) fn may_overdraw(&self, volume: VolumeId) -> bool {
        let is_agreed =
            self.volumes.led.get(&volume).is_some_and(|led| self.group.now() < led.overdraws_until);
        plant!("merge-waits-for-memory", is_agreed, false) || self.fits_after_resync(volume)
    }

    /// A resync has the volume twice, unless it is the member's first.
    fn fits_after_resync(&self, volume: VolumeId) -> bool {
        let state = &self.group.state;
        let has_old_copy = state.volume_member(volume).is_some_and(|member| {
            matches!(member.phase, Phase::Joining | Phase::Loading { .. } | Phase::Filling)
                && member.vector != Vector::default()
        });
        has_old_copy && self.fits_after_freeing(state.volume_memory(volume) / 2)
    }

    fn fits_after_freeing(&self, bytes: u64) -> bool {
        let servers = self.group.replica().members().iter().map(|(_, member)| member.server);
        self.known_groups.memory().level_after_freeing(bytes, servers, self.group.now()) < MemoryLevel::Full
    }
}
