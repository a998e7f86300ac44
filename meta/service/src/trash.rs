//! Lets growth wait, instead of fail, while the trash gives way. The server's maintenance does the purging.

use crate::FileStateMachine;

impl FileStateMachine {
    /// If memory is full: will a purge free some?
    pub(crate) fn expects_memory_from_trash(&self) -> bool {
        self.group.state.trash.total().records > 0
            || self.known_groups.memory.lock().counts_trash(self.group.now())
    }

    /// If the disk is full: will a handover or a purge end that?
    pub(crate) fn expects_disk_space(&self) -> bool {
        self.group.expects_leader_with_space()
            || self.known_groups.memory.lock().expects_disk_space(self.group.now())
    }

    /// The trash stays if a handover is enough.
    pub(crate) fn note_disk_shortage(&self) {
        if self.group.is_short_of_space() && !self.group.expects_leader_with_space() {
            self.known_groups.memory.lock().note_disk_shortage(self.group.now());
        }
    }
}
