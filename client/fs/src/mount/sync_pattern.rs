//! Detects a handle that calls fsync after every write, as the log of a database does. The mount then starts each
//! commit during the write, one FUSE round trip earlier. A wrong guess costs one extra commit.

#[derive(Default)]
pub(super) struct SyncPattern {
    is_unsynced: bool,
    streak: u8,
}

impl SyncPattern {
    /// Records a write. Returns whether an fsync is likely to follow.
    pub(super) fn write(&mut self, streak_min: u8) -> bool {
        if std::mem::replace(&mut self.is_unsynced, true) {
            self.streak = 0;
        }
        self.streak >= streak_min
    }

    pub(super) fn fsync(&mut self) {
        if std::mem::take(&mut self.is_unsynced) {
            self.streak = self.streak.saturating_add(1);
        }
    }
}
