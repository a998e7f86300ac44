//! Configuration of a group's task, and its validation.

use crate::{GroupConfig, stream};
use mooseng_core::id::ReplicaId;
use mooseng_core::level::LevelRange;
use std::time::Duration;

/// The limits of a group's task.
#[derive(Clone, PartialEq, Debug)]
pub struct DriverConfig {
    pub group: GroupConfig,
    /// The server halts at an entry or snapshot of another format level.
    pub levels: LevelRange,
    /// Max inputs handled before their outputs are executed.
    pub batch_inputs_max: usize,
    pub requests_max: usize,
    pub messages_max: usize,
    /// Max outputs in flight to the disk. At this limit, new input no longer wakes the task.
    pub persisting_max: usize,
    /// Min log entries between snapshots, unless they exceed `journal_pinned_bytes_max`.
    pub snapshot_every_entries: u64,
    /// Max journal bytes between snapshots, unless three quarters of the server's snapshots are more.
    pub journal_pinned_bytes_max: u64,
    /// Entries before a snapshot that stay in memory, for replicas that lag slightly.
    pub log_trailing_entries: u64,
    pub image_chunk_bytes: usize,
    pub fetch_bytes: u32,
    /// An offered snapshot that is not fetched within this time is offered again.
    pub fetch_timeout: Duration,
    /// A voter that the leader has not heard for this long may be replaced.
    pub voter_dead_after: Duration,
    /// Voters that an operator has declared lost for good. An uncertain log tail does not wait for them.
    pub dead_replicas: Vec<ReplicaId>,
    pub inquiry_ticks: u64,
    /// Interval of the leader's periodic work, such as promoting learners.
    pub housekeeping_ticks: u64,
    /// Max delay until followers get the state hash after the last change.
    pub compare_ticks: u64,
    /// For how many entries the state hash is kept, besides that of every so many entries before them.
    pub recent_hashes_max: usize,
}

impl Default for DriverConfig {
    fn default() -> Self {
        Self {
            group: GroupConfig::default(),
            levels: LevelRange::default(),
            batch_inputs_max: 256,
            requests_max: 4096,
            messages_max: 4096,
            persisting_max: 1024,
            snapshot_every_entries: 10_000,
            journal_pinned_bytes_max: 64 << 20,
            log_trailing_entries: 1_000,
            image_chunk_bytes: stream::CHUNK_BYTES,
            fetch_bytes: 256 << 10,
            fetch_timeout: Duration::from_secs(2),
            voter_dead_after: Duration::from_secs(60),
            dead_replicas: Vec::new(),
            inquiry_ticks: 4,
            housekeeping_ticks: 4,
            compare_ticks: 100,
            recent_hashes_max: 1024,
        }
    }
}

impl DriverConfig {
    /// Validates the configuration. The error names the invalid field.
    pub fn check(&self) -> Result<(), String> {
        let zero = [
            ("batch_inputs_max", self.batch_inputs_max as u64),
            ("requests_max", self.requests_max as u64),
            ("messages_max", self.messages_max as u64),
            ("persisting_max", self.persisting_max as u64),
            ("snapshot_every_entries", self.snapshot_every_entries),
            ("fetch_bytes", u64::from(self.fetch_bytes)),
            ("inquiry_ticks", self.inquiry_ticks),
            ("housekeeping_ticks", self.housekeeping_ticks),
            ("compare_ticks", self.compare_ticks),
            ("recent_hashes_max", self.recent_hashes_max as u64),
        ];
        if let Some((name, _)) = zero.iter().find(|(_, value)| *value == 0) {
            return Err(format!("{name}: must be at least 1"));
        }
        if self.image_chunk_bytes < stream::CHUNK_BYTES_MIN {
            return Err(format!("image_chunk_bytes: must be at least {}", stream::CHUNK_BYTES_MIN));
        }
        self.group.check()
    }
}
