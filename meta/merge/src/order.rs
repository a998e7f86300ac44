//! What the history keeps of a change: its rank among all changes, and which of them it knew.

use mooseng_core::fields;
use mooseng_core::id::InodeId;
use mooseng_core::time::Stamp;
use mooseng_volume::{Change, ChangeId, Effect, MemberId, Vector};

/// Identifies a change, and orders it after its causes. Every change knew the default.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub(crate) struct Dot {
    pub(crate) stamp: Stamp,
    pub(crate) member: MemberId,
    pub(crate) number: u64,
}

fields!(closed struct Dot { stamp, member, number });

impl Dot {
    pub(crate) fn id(self) -> ChangeId {
        ChangeId { member: self.member, number: self.number }
    }
}

/// A change without its effects.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct Event {
    pub(crate) dot: Dot,
    pub(crate) seen: Vector,
    pub(crate) removed_directories: Vec<InodeId>,
}

fields!(struct Event { dot, seen, removed_directories });

impl Event {
    pub(crate) fn of(change: &Change) -> Self {
        let removed = change.effects.iter().filter_map(|effect| match effect {
            Effect::RemoveDirectory { directory, .. } => Some(*directory),
            _ => None,
        });
        Self {
            dot: Dot { stamp: change.stamp, member: change.id.member, number: change.id.number },
            seen: change.seen.clone(),
            removed_directories: removed.collect(),
        }
    }

    pub(crate) fn knew(&self, other: Dot) -> bool {
        self.dot == other || self.seen.has(other.id())
    }

    pub(crate) fn knew_all(&self, others: &Vector) -> bool {
        others.latest().all(|other| other == self.dot.id() || self.seen.has(other))
    }
}
