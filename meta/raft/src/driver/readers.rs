//! Serves the applied log to readers that are no members, and passes compacted entries to [`crate::retention`].

use super::RaftGroup;
use crate::machine::StateMachine;
use crate::replica::CommittedEntry;
use crate::retention::{Progress, page};
use mooseng_core::{plant, probe};

impl<M: StateMachine> RaftGroup<M> {
    pub(super) fn publish_progress(&mut self) {
        let progress = Progress { applied: self.replica.applied(), leads: self.leads() };
        if self.published.replace(progress) != Some(progress) {
            self.retention.lock().publish(self.replica.group(), progress);
        }
    }

    /// Copies the entries up to `last` that a reader lacks, before the log is compacted.
    pub(super) fn retain_for_readers(&self, last: u64) {
        let group = self.replica.group();
        let Some(after) = self.retention.lock().needed_after(group) else { return };
        let entries = self.replica.applied_entries(after).take_while(|entry| entry.index <= last).collect();
        self.retention.lock().keep(group, plant!("log-is-not-retained", entries, Vec::new()));
    }

    /// Empty if this replica does not have the entry that follows `after`.
    pub(super) fn read_log(&self, after: u64, bytes_max: u64) -> Vec<CommittedEntry> {
        let recent = page(self.replica.applied_entries(after), after, bytes_max);
        if !recent.is_empty() {
            return recent;
        }
        let retained = page(self.retention.lock().entries(self.replica.group(), after), after, bytes_max);
        if !retained.is_empty() {
            probe!("a reader fetches retained log entries");
        }
        retained
    }
}
