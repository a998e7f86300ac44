//! Tracks which groups have not yet resolved the uncertain tail of their shared journal.

use mooseng_core::id::{GroupId, ReplicaId};
use mooseng_core::plant;
use mooseng_core::sync::Mutex;
use std::collections::BTreeSet;
use std::sync::Arc;

#[derive(Clone, Debug)]
pub struct UncertainTail {
    groups: Arc<Mutex<BTreeSet<GroupId>>>,
    /// False if `buggify` takes an intact tail as uncertain.
    pub(super) is_unreadable: bool,
    /// The peers whose last reply had no log. Each group has its own set.
    pub(super) lost: BTreeSet<ReplicaId>,
}

impl UncertainTail {
    pub fn new(groups: &[GroupId], is_unreadable: bool) -> Self {
        let groups = Arc::new(Mutex::new(groups.iter().copied().collect()));
        Self { groups, is_unreadable, lost: BTreeSet::new() }
    }

    /// Marks a group as resolved. Returns true if it was the last. Idempotent: a group resolves the tail when
    /// it has caught up, and again if it is fenced later and rejoins.
    pub fn resolve(&self, group: GroupId) -> bool {
        let mut groups = self.groups.lock();
        let removed = groups.remove(&group);
        removed && plant!("first-group-resolves-shared-tail", groups.is_empty(), true)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_group_resolves_the_tail_only_for_itself() {
        let tail = UncertainTail::new(&[GroupId(1), GroupId(2)], true);
        assert_eq!([1, 1, 2, 2].map(|group| tail.resolve(GroupId(group))), [false, false, true, false]);
    }
}
