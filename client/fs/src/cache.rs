//! The client's metadata cache, valid while its leases last. [`CacheTable`] holds the pure logic.
//! [`crate::session`] checks it before each query, inserts replies, and polls for recalls.

mod cached_inode;
mod directory;
mod invalidation;
mod leases;
mod owner;
mod table;
mod unused;

#[cfg(test)]
pub(crate) mod tests;

pub use invalidation::Invalidation;
pub(crate) use leases::SentPoll;
pub use leases::{Granted, PollReply, Ticket};
pub use owner::{Cache, CacheListener, INVALIDATE_TIMEOUT, LeaseGeneration};
pub(crate) use owner::{CacheOwner, ExclusionGuard, PendingQuery};
pub(crate) use table::{Accepted, BatchReply, LocalCall};
pub use table::{CacheTable, PendingChange, RETURN_MAX};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct CacheConfig {
    /// Max memory for the tables of all groups.
    pub bytes_max: usize,
}

impl Default for CacheConfig {
    fn default() -> Self {
        Self { bytes_max: 128 << 20 }
    }
}
