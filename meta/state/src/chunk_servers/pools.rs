//! Which disks are in a pool, and which workers the setting `workers.label` admits.

use crate::{ChunkServerRecord, State};
use mooseng_core::id::ServerId;
use mooseng_core::label::Label;
use mooseng_core::setting::Setting;

impl ChunkServerRecord {
    /// `None` is the pool of all disks.
    pub fn is_in(&self, pool: Option<Label>) -> bool {
        self.kind.is_in(self.labels, pool)
    }
}

impl State {
    pub fn workers_label(&self) -> Option<Label> {
        Label::from_raw(self.setting(Setting::WorkersLabel)?)
    }

    /// May the worker of this chunk server get jobs, and so see the data of files?
    pub fn admits_worker(&self, process: ServerId) -> bool {
        let pool = self.workers_label();
        pool.is_none() || self.chunk_servers().any(|(_, disk)| disk.process == process && disk.is_in(pool))
    }

    /// Changes with the record or the mode of any disk.
    pub fn disks_hash(&self) -> u128 {
        self.chunk_servers.sum().wrapping_add(self.server_modes.sum())
    }
}
