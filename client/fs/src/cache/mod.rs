//! The client's metadata cache, valid while its leases last. [`CacheTable`] holds the pure logic.
//! [`crate::session`] checks it before each query, inserts replies, and polls for recalls.

mod cached_inode;
mod directory;
mod invalidation;
mod leases;
mod owner;
mod table;

#[cfg(test)]
pub(crate) mod tests;

pub use invalidation::Invalidation;
pub use leases::{Granted, PollReply, Ticket};
pub(crate) use owner::CacheOwner;
pub use owner::{Cache, CacheListener, INVALIDATE_TIMEOUT};
pub use table::{CacheTable, PendingChange};

/// Cache size limits. The groups in use get equal shares of the inodes and bytes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct CacheConfig {
    pub inodes_max: usize,
    pub bytes_max: usize,
    /// Max leases held in one group, including those on evicted inodes. Above this the client gives up all leases,
    /// before the service stops granting them.
    pub leases_max: usize,
}

impl Default for CacheConfig {
    fn default() -> Self {
        Self { inodes_max: 40_000, bytes_max: 64 << 20, leases_max: 50_000 }
    }
}
