//! Which disks are in a pool, and which workers the setting `workers.label` admits.

use crate::{ChunkServerRecord, Disks, State};
use mooseng_core::id::{GroupId, ServerId};
use mooseng_core::label::{Label, Labels};

impl ChunkServerRecord {
    /// `None` is the pool of all disks.
    pub fn is_in(&self, pool: Option<Label>) -> bool {
        self.kind.is_in(self.labels, pool)
    }
}

impl Disks {
    /// Changes with the record or the mode of any disk.
    pub fn records_hash(&self) -> u128 {
        self.chunk_servers.sum().wrapping_add(self.server_modes.sum())
    }
}

impl State {
    /// May the worker of this chunk server get jobs, and so see the data of files?
    pub fn admits_worker(&self, process: ServerId) -> bool {
        let pool = self.settings.workers_label();
        pool.is_none() || self.disks.all().any(|(_, disk)| disk.process == process && disk.is_in(pool))
    }

    /// The labels that all disks of a chunk server have. The other groups copy them from the root group.
    pub(crate) fn labels_of_new_disk(&self, process: ServerId) -> Labels {
        if self.layout.group() != GroupId::ROOT {
            return Labels::default();
        }
        let each = self.disks.all().filter(|(_, disk)| disk.process == process).map(|(_, disk)| disk.labels);
        let common = |one: Labels, other: Labels| {
            Labels::new(one.iter().filter(|label| other.contains(*label))).expect("a subset fits")
        };
        each.reduce(common).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::StateConfig;
    use crate::command::{CommandKind, ModeChange};
    use crate::fixtures::apply_next;
    use mooseng_core::label::DiskKind;

    /// Returns the disk's labels.
    fn register(state: &mut State, disk: u64, process: u64) -> String {
        let server = ServerId(disk);
        let command = CommandKind::RegisterServer {
            server,
            process: ServerId(process),
            kind: DiskKind::Flash,
            address: "a:1".into(),
            rack: "".into(),
        };
        apply_next(state, command);
        state.disks.get(server).unwrap().labels.to_string()
    }

    #[test]
    fn a_new_disk_gets_the_labels_that_all_disks_of_its_host_have() {
        let state = &mut State::new(StateConfig::default());
        for (disk, labels) in [(1, "fast,safe"), (2, "safe")] {
            register(state, disk, 1);
            let change = ModeChange::Label(labels.parse().unwrap());
            apply_next(state, CommandKind::ServerMode { server: ServerId(disk), change });
        }
        assert_eq!(register(state, 3, 1), "safe");
        assert_eq!(register(state, 1, 1), "fast,safe");
        assert_eq!(register(state, 4, 4), "");
    }
}
