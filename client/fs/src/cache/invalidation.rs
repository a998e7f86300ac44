//! What the caches downstream of a session must drop.

use mooseng_core::id::{GroupId, InodeId};
use mooseng_net::slot_map::SlotMap;
use std::collections::BTreeSet;
use std::sync::Arc;

/// The inodes to drop from a cache.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Invalidation {
    Inodes(Vec<InodeId>),
    Everything,
    /// All except these files. Their leases, and those of files with unwritten data, are claimed from a new
    /// leader.
    AllBut(BTreeSet<InodeId>),
    /// Only those inodes of `dropped` that the group owns.
    InGroup {
        group: GroupId,
        map: Arc<SlotMap>,
        dropped: Box<Invalidation>,
    },
}

impl Invalidation {
    /// Must the inode's attributes, contents and entries be dropped?
    pub fn covers(&self, inode: InodeId) -> bool {
        match self {
            Self::Inodes(inodes) => inodes.contains(&inode),
            Self::Everything => true,
            Self::AllBut(kept) => !kept.contains(&inode),
            Self::InGroup { group, map, dropped } => {
                map.slots.owner_of(inode) == *group && dropped.covers(inode)
            }
        }
    }

    /// Spares the inodes of all other groups.
    pub(super) fn within(self, group: GroupId, map: Arc<SlotMap>) -> Self {
        if map.slots.is_single() || matches!(self, Self::Inodes(_)) {
            return self;
        }
        Self::InGroup { group, map, dropped: Box::new(self) }
    }
}
