//! The totals of a directory tree, and the quotas that limit them.

use crate::time::WallTime;

/// Everything below a directory, without the directory itself. Each name of a file counts.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Totals {
    /// Names of anything but a directory.
    pub files: u64,
    pub directories: u64,
    /// The sum of the lengths, with holes. It saturates.
    pub bytes: u64,
}

impl Totals {
    pub fn inodes(self) -> u64 {
        self.files.saturating_add(self.directories)
    }
}

/// The limits on bytes, or on inodes.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub struct Limit {
    /// Use may grow beyond it during the grace period.
    pub soft: Option<u64>,
    /// Use never grows beyond it.
    pub hard: Option<u64>,
}

/// What an operator sets on a directory, a user or a group.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub struct QuotaLimits {
    pub bytes: Limit,
    pub inodes: Limit,
    pub grace_seconds: u32,
}

impl QuotaLimits {
    pub fn is_unlimited(&self) -> bool {
        self.bytes == Limit::default() && self.inodes == Limit::default()
    }

    /// A soft limit must not exceed its hard limit.
    pub fn is_valid(&self) -> bool {
        [self.bytes, self.inodes]
            .iter()
            .all(|limit| limit.soft.zip(limit.hard).is_none_or(|(soft, hard)| soft <= hard))
    }
}

/// The limits, and the end of the grace period of each soft limit that is exceeded.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Quota {
    pub limits: QuotaLimits,
    pub bytes_grace_end: Option<WallTime>,
    pub inodes_grace_end: Option<WallTime>,
}

/// A limit and its use, as `df` shows them.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LimitUse {
    pub limit: u64,
    pub used: u64,
}

impl LimitUse {
    pub fn free(self) -> u64 {
        self.limit.saturating_sub(self.used)
    }
}
