//! Follows a session's lock epochs. When that of a volume rises, the session has lost its locks there, and nothing else.

use super::{Session, SessionShared};
use mooseng_core::id::VolumeId;
use mooseng_net::proto::metadata::LockEpoch;
use std::collections::BTreeMap;

#[derive(Default)]
pub(super) struct LockEpochs {
    current: BTreeMap<VolumeId, u64>,
    /// The first epoch of each volume that has ended since the mount last asked.
    ended: BTreeMap<VolumeId, u64>,
}

impl SessionShared {
    pub(super) fn lock_epoch(&self, volume: Option<VolumeId>) -> u64 {
        volume.and_then(|volume| self.lock().lock_epochs.current.get(&volume).copied()).unwrap_or(0)
    }

    /// Replies may arrive in any order.
    pub(super) fn learn_lock_epochs(&self, reported: &[LockEpoch]) {
        for &LockEpoch { volume, epoch } in reported {
            let Some(volume) = volume.try_into().ok().and_then(VolumeId::new) else { continue };
            let LockEpochs { current, ended } = &mut self.lock().lock_epochs;
            let known = current.entry(volume).or_default();
            if *known < epoch {
                ended.entry(volume).or_insert(*known);
                *known = epoch;
            }
        }
    }
}

impl Session {
    /// Outside volumes, it is always 0.
    pub(crate) fn lock_epoch(&self, volume: Option<VolumeId>) -> u64 {
        self.shared.lock_epoch(volume)
    }

    pub(crate) fn take_ended_lock_epochs(&self) -> BTreeMap<VolumeId, u64> {
        std::mem::take(&mut self.shared.lock().lock_epochs.ended)
    }
}
