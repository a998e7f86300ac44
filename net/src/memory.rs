//! The thresholds of a server's budget for metadata. The leaders, the balancers and `status` share them.

use crate::proto::cluster::MetadataMemory;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum MemoryLevel {
    Enough,
    /// From 80 %: `status` warns, and replicas move to other servers.
    Short,
    /// From 95 %: new names are refused. The rest is for the data of files that exist.
    NearlyFull,
    /// New slices are refused, too.
    Full,
}

impl MetadataMemory {
    pub fn level(self) -> MemoryLevel {
        match self.percent() {
            ..80 => MemoryLevel::Enough,
            80..95 => MemoryLevel::Short,
            95..100 => MemoryLevel::NearlyFull,
            100.. => MemoryLevel::Full,
        }
    }

    /// Could the server take this much more, and still grow for a while before it is short?
    pub fn fits(self, bytes: u64) -> bool {
        Self { used: self.used.saturating_add(bytes), ..self }.percent() < 70
    }

    /// The bytes until the server is nearly full. `None` without a budget.
    pub fn bytes_left(self) -> Option<u64> {
        (self.budget > 0).then(|| (self.budget / 100 * 95).saturating_sub(self.used))
    }

    pub fn percent(self) -> u64 {
        self.used.saturating_mul(100).checked_div(self.budget).unwrap_or(0)
    }
}
