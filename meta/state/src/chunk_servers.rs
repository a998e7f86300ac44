//! What the state knows about chunk servers, and what the operator has ordered for them.

pub(crate) mod buckets;
pub(crate) mod class_check;
pub(crate) mod domains;
pub(crate) mod mode;
pub(crate) mod mode_command;
mod pools;
pub(crate) mod rebalance;
pub(crate) mod rebalance_command;
pub(crate) mod record;
pub(crate) mod set_mode;

use crate::subject::subject;
use crate::{ChunkServerRecord, Rebalance, ServerMode, SmallTable};

subject! {
    /// The chunk servers: one for each disk, and the buckets.
    pub struct Disks {
        tables {
            chunk_servers: SmallTable<ChunkServerRecord> => pub chunk_servers,
            /// The chunk servers that are draining, in maintenance or retired.
            server_modes: SmallTable<ServerMode>,
            rebalance: SmallTable<Rebalance>,
            buckets: SmallTable<crate::chunk_servers::buckets::BucketRecord> => pub(crate) buckets,
        }
    }
}
