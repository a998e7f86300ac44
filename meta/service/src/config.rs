//! Configuration of the file service, and its validation.

use super::leases::{LEASE_BYTES, LeasesConfig};
use crate::data::back_pressure::BackPressureConfig;
use std::time::Duration;

/// The limits of the file service of one group.
#[derive(Clone, PartialEq, Debug)]
pub struct FileServiceConfig {
    /// The region recorded in each command.
    pub region: u8,
    /// Max calls that may block waiting for file locks.
    pub lock_calls_max: usize,
    pub session_lifetime: Duration,
    /// Max extents that one log entry deletes. Replicas do nothing else meanwhile.
    pub deleted_max: u32,
    /// The limit on fragmentation: max memory for extents. Beyond it, commits that add extents are refused.
    pub extent_bytes_max: u64,
    /// Memory limit for inline slices. Beyond it, clients store data on chunk servers before they commit.
    pub inline_bytes_max: u64,
    /// When to throttle clients that overwrite data.
    pub back_pressure: BackPressureConfig,
    /// Timing of client leases.
    pub leases: LeasesConfig,
    /// Max leases in all groups that this server leads.
    pub leases_max: usize,
    /// The share of new directories that go to another group than their parent. `None` uses the placement policy.
    pub remote_directories_percent: Option<u8>,
    /// A group is overfull only if it has this many records more than the mean.
    pub overfull_records_min: usize,
    /// A group other than the root may quiesce after this long without a request.
    pub idle_after: Duration,
}

impl Default for FileServiceConfig {
    fn default() -> Self {
        Self {
            region: 0,
            lock_calls_max: 2048,
            session_lifetime: Duration::from_secs(60),
            deleted_max: 4096,
            extent_bytes_max: 512 << 20,
            inline_bytes_max: 64 << 20,
            back_pressure: BackPressureConfig::default(),
            leases: LeasesConfig::default(),
            leases_max: (1 << 30) / LEASE_BYTES,
            remote_directories_percent: None,
            overfull_records_min: 100_000,
            idle_after: Duration::from_secs(2),
        }
    }
}

impl FileServiceConfig {
    /// Validates the configuration. The error names the invalid field.
    pub fn check(&self) -> Result<(), String> {
        if self.deleted_max == 0 {
            return Err("deleted_max: must be at least 1".into());
        }
        if self.region >= 63 {
            return Err("region: must be below 63".into());
        }
        if self.remote_directories_percent.is_some_and(|percent| percent > 100) {
            return Err("remote_directories_percent: must be at most 100".into());
        }
        Ok(())
    }
}
