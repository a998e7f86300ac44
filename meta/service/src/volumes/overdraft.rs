//! Lets merges exceed the limits on metadata if that frees some: history goes only after all concurrent changes have come.
//!
//! The backlog limits of the other members bound the excess.

use crate::FileStateMachine;
use mooseng_core::id::VolumeId;
use mooseng_core::plant;
use mooseng_net::memory::MemoryLevel;
use mooseng_volume::{Overdraft, Vector};
use std::time::Duration;

/// A gateway asks every second while its member is behind.
const OVERDRAFT_FOR: Duration = Duration::from_secs(3);
/// An upper estimate of the memory for one byte of a backlog, with its records and removed inodes.
const MEMORY_PER_BACKLOG_BYTE: u64 = 8;

impl FileStateMachine {
    /// For a weak reason, the group must fit its budget without its backlogs. The other limits yield only to a removal.
    pub(super) fn consider_overdraft(&mut self, volume: VolumeId, reason: Overdraft) {
        let now = self.group.now();
        let statuses = self.volumes.led.keys().filter_map(|volume| self.group.state.volume_status(*volume));
        let backlogs = statuses.map(|status| status.backlog_bytes).fold(0, u64::saturating_add);
        let freed = backlogs.saturating_mul(MEMORY_PER_BACKLOG_BYTE);
        let fits =
            reason >= Overdraft::FreesNames || self.memory_level_after_freeing(freed) < MemoryLevel::Full;
        let Some(led) = self.volumes.led.get_mut(&volume) else { return };
        if fits {
            led.overdraws_until = now + OVERDRAFT_FOR;
        }
        if reason >= Overdraft::FreesData || self.group.state.orphans_count(volume) > 0 {
            led.frees_until = now + OVERDRAFT_FOR;
        }
    }

    pub(crate) fn may_overdraw(&self, volume: VolumeId) -> bool {
        let is_agreed =
            self.volumes.led.get(&volume).is_some_and(|led| self.group.now() < led.overdraws_until);
        plant!("merge-waits-for-memory", is_agreed, false)
            || plant!("resync-waits-for-memory", self.fits_after_resync(volume), false)
    }

    pub(super) fn may_exceed_maps(&self, volume: VolumeId) -> bool {
        plant!("merge-waits-for-maps", self.frees_by_catching_up(volume), false)
    }

    /// Only a snapshot returns disk space, so growth must leave enough for one.
    pub(crate) fn may_use_disk_reserve(&self, volume: VolumeId) -> bool {
        plant!("merge-waits-for-metadata-disks", self.frees_by_catching_up(volume), false)
            && self.group.has_reserve_left()
    }

    fn frees_by_catching_up(&self, volume: VolumeId) -> bool {
        self.volumes.led.get(&volume).is_some_and(|led| self.group.now() < led.frees_until)
            || self.has_old_copy(volume)
    }

    fn fits_after_resync(&self, volume: VolumeId) -> bool {
        self.has_old_copy(volume)
            && self.memory_level_after_freeing(self.group.state.volume_memory(volume) / 2) < MemoryLevel::Full
    }

    /// A resync has the volume twice, unless it is the member's first.
    fn has_old_copy(&self, volume: VolumeId) -> bool {
        let member = self.group.state.volume_member(volume);
        member.is_some_and(|member| member.phase.is_resync() && member.vector != Vector::default())
    }
}
