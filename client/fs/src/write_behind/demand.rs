//! Decides when a mount asks for the delegation of a directory. Each request costs a commit.

use mooseng_core::id::{InodeId, VolumeId};
use mooseng_core::namespace::{Name, Op};
use mooseng_core::time::Instant;
use std::collections::BTreeMap;
use std::time::Duration;

/// Two changes within this time show that more will follow.
const REPEAT_WITHIN: Duration = Duration::from_secs(1);
const PAUSE_MIN: Duration = Duration::from_millis(50);
/// A leader that declines a directory has usually begun to recall the leases on it, which takes about this long.
const DECLINED_PAUSE_MIN: Duration = Duration::from_millis(4);
const PAUSE_MAX: Duration = Duration::from_secs(64);
/// Max directories in each table. A full one starts again.
const DIRECTORIES_MAX: usize = 4_096;

#[derive(Debug, Default)]
pub(crate) struct Demand {
    /// Until when a change in each directory is a reason to ask.
    active: BTreeMap<InodeId, Instant>,
    declined: BTreeMap<InodeId, Backoff>,
    /// The leader usually declines all directories of a volume, or none.
    declined_volumes: BTreeMap<VolumeId, Backoff>,
    /// The last change without a delegation has created this name.
    created: Option<(InodeId, Name)>,
}

#[derive(Debug, Default)]
struct Backoff {
    until: Instant,
    pause: Duration,
}

impl Backoff {
    fn extend(&mut self, pause_min: Duration, now: Instant) {
        let is_recent = now < self.until + PAUSE_MAX;
        self.pause = if is_recent { (self.pause * 2).clamp(pause_min, PAUSE_MAX) } else { pause_min };
        self.until = now + self.pause;
    }
}

impl Demand {
    /// This mount has made the directory, so its first change there is a reason to ask.
    pub(crate) fn on_made(&mut self, directory: InodeId) {
        self.activate(directory, Instant::MAX);
    }

    /// Counts a change. Returns whether it is a reason to ask.
    pub(crate) fn on_change(&mut self, directory: InodeId, now: Instant) -> bool {
        self.activate(directory, now + REPEAT_WITHIN).is_some_and(|until| now < until)
    }

    /// Records a change without a delegation. Returns whether it removes the file of the last one, such as a lock file.
    /// More changes are then unlikely.
    pub(crate) fn undoes_create(&mut self, op: &Op) -> bool {
        let created = self.created.take();
        match op {
            Op::Create { parent, name, .. } => {
                self.created = Some((*parent, name.clone()));
                false
            }
            Op::Unlink { parent, name, .. } => {
                created.is_some_and(|last| last.0 == *parent && last.1 == *name)
            }
            _ => false,
        }
    }

    fn activate(&mut self, directory: InodeId, until: Instant) -> Option<Instant> {
        if self.active.len() >= DIRECTORIES_MAX {
            self.active.clear();
        }
        self.active.insert(directory, until)
    }

    pub(crate) fn may_ask(&self, directory: InodeId, now: Instant) -> bool {
        let volume = directory.volume().and_then(|volume| self.declined_volumes.get(&volume));
        self.declined.get(&directory).into_iter().chain(volume).all(|backoff| now >= backoff.until)
    }

    pub(super) fn on_declined(&mut self, directory: InodeId, now: Instant) {
        self.back_off(directory, DECLINED_PAUSE_MIN, now);
    }

    pub(super) fn on_recalled(&mut self, directory: InodeId, now: Instant) {
        self.back_off(directory, PAUSE_MIN, now);
    }

    fn back_off(&mut self, directory: InodeId, pause_min: Duration, now: Instant) {
        if self.declined.len() >= DIRECTORIES_MAX {
            self.declined.clear();
        }
        self.declined.entry(directory).or_default().extend(pause_min, now);
    }

    pub(super) fn on_volume_answer(&mut self, volume: VolumeId, has_grant: bool, now: Instant) {
        if has_grant {
            self.declined_volumes.remove(&volume);
        } else {
            self.declined_volumes.entry(volume).or_default().extend(PAUSE_MIN, now);
        }
    }
}
