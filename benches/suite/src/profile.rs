//! The sizes of the workloads. Only results of the same profile can be compared.

use serde::{Deserialize, Serialize};
use std::time::Duration;
use utoipa::ToSchema;

#[derive(
    Clone,
    Copy,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    Debug,
    Default,
    Serialize,
    Deserialize,
    ToSchema,
    clap::ValueEnum,
)]
#[serde(rename_all = "snake_case")]
pub enum Profile {
    // One tiny round, which only shows that a benchmark works.
    Smoke,
    #[default]
    Quick,
    Full,
    Soak,
}

#[derive(Clone, Copy)]
pub(crate) struct Sizes {
    pub(crate) warm_ups_max: u32,
    pub(crate) rounds: u32,
    /// How long a round repeats its operation.
    pub(crate) time: Duration,
    /// The files of a source tree. Other counts are multiples of it.
    pub(crate) files: u64,
    pub(crate) large_file_mib: u64,
    /// The scale factor of pgbench.
    pub(crate) database_scale: u32,
    pub(crate) idle_groups: u32,
    pub(crate) clients: u64,
}

const SMOKE: Sizes = Sizes {
    warm_ups_max: 0,
    rounds: 1,
    time: Duration::from_millis(20),
    files: 8,
    large_file_mib: 4,
    database_scale: 1,
    idle_groups: 6,
    clients: 2,
};

const QUICK: Sizes = Sizes {
    warm_ups_max: 10,
    rounds: 10,
    time: Duration::from_millis(250),
    files: 200,
    large_file_mib: 128,
    database_scale: 4,
    idle_groups: 100,
    clients: 8,
};

const FULL: Sizes = Sizes {
    time: Duration::from_secs(3),
    files: 5_000,
    large_file_mib: 1_024,
    database_scale: 10,
    idle_groups: 1_000,
    ..QUICK
};

const SOAK: Sizes = Sizes { rounds: 60, time: Duration::from_secs(60), large_file_mib: 4_096, ..FULL };

impl Profile {
    pub(crate) fn sizes(self) -> Sizes {
        match self {
            Self::Smoke => SMOKE,
            Self::Quick => QUICK,
            Self::Full => FULL,
            Self::Soak => SOAK,
        }
    }
}
