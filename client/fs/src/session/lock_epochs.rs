//! Follows a session's lock epochs. When that of a volume rises, the session has lost its locks there, and nothing else.

use super::{Session, SessionShared};
use mooseng_core::id::VolumeId;
use mooseng_net::proto::metadata::LockEpoch;
use std::collections::BTreeMap;
use std::ops::Range;

#[derive(Default)]
pub(super) struct LockEpochs {
    current: BTreeMap<VolumeId, u64>,
    /// The first epoch of each volume that has ended, and whose files the mount has not fenced yet.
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

    /// A volume whose files the mount has yet to fence, and the epochs that have ended there.
    pub(crate) fn ended_lock_epochs(&self) -> Option<(VolumeId, Range<u64>)> {
        let LockEpochs { current, ended } = &self.shared.lock().lock_epochs;
        let (volume, first) = ended.first_key_value()?;
        Some((*volume, *first..*current.get(volume)?))
    }

    /// The mount has fenced the files for all epochs before this one.
    pub(crate) fn on_fenced(&self, volume: VolumeId, epoch: u64) {
        let LockEpochs { current, ended } = &mut self.shared.lock().lock_epochs;
        if current.get(&volume) == Some(&epoch) {
            ended.remove(&volume);
        } else {
            ended.insert(volume, epoch);
        }
    }
}
