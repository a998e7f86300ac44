//! Tracks which groups have not yet resolved the uncertain tail of their shared journal.

use mooseng_core::id::GroupId;
use mooseng_core::plant;
use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, PoisonError};

#[derive(Clone, Debug)]
pub struct UncertainTail(Arc<Mutex<BTreeSet<GroupId>>>);

impl UncertainTail {
    pub fn new(groups: &[GroupId]) -> Self {
        Self(Arc::new(Mutex::new(groups.iter().copied().collect())))
    }

    /// Marks a group as resolved. Returns true if it was the last. Idempotent: a group resolves the tail when
    /// it has caught up, and again if it is fenced later and rejoins.
    pub fn resolve(&self, group: GroupId) -> bool {
        let mut groups = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let removed =
            plant!("uncertain-tail-resolved-twice", groups.remove(&group), groups.pop_first().is_some());
        removed && plant!("first-group-resolves-shared-tail", groups.is_empty(), true)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_group_resolves_the_tail_only_for_itself() {
        let results = || {
            let tail = UncertainTail::new(&[GroupId(1), GroupId(2)]);
            [1, 1, 2, 2].map(|group| tail.resolve(GroupId(group)))
        };
        assert_eq!(results(), [false, false, true, false]);
        plant::activate(Some("uncertain-tail-resolved-twice"));
        assert_eq!(results(), [false, true, false, false], "group 2 would vote after a restart");
    }
}
