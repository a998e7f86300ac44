//! Lets growth wait, instead of fail, while the trash gives way. The server's maintenance does the purging.

use crate::FileStateMachine;

impl FileStateMachine {
    /// If memory is full: will a purge free some?
    pub(crate) fn expects_memory_from_trash(&self) -> bool {
        self.group.state.trash_total().records > 0
            || self.known_groups.memory().counts_trash(self.group.now())
    }

    /// A trash of under a tenth of the state stays: something else has filled the disk.
    pub(crate) fn is_disk_full_of_trash(&self) -> bool {
        let state = &self.group.state;
        self.group.is_short_of_space() && state.trash_memory() > state.memory() / 10
    }
}
