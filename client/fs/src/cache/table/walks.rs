//! Notices a program that walks a tree, and says what to ask for before it does.

use super::CacheTable;
use crate::cache::directory::NameState;
use mooseng_core::id::{IdKind, InodeId};
use mooseng_core::namespace::{Answer, DirEntry, Outcome, Query};
use mooseng_core::probe;
use mooseng_core::time::Instant;
use std::time::Duration;

/// For this long after lookups have listed a directory, the first lookup in another one lists that, too.
const WALK_PAUSE_MAX: Duration = Duration::from_millis(100);

#[derive(Debug, Default)]
pub(super) struct Walks {
    looks_up_until: Instant,
}

impl CacheTable {
    /// Counts a miss. Returns a listing that the next lookups probably need, as those of `find` and `git status` do.
    pub(crate) fn prefetch_after(&mut self, query: &Query) -> Option<Query> {
        let Query::Lookup { parent, name } = query else { return None };
        if parent.kind() != IdKind::Directory || self.leases.time_left(self.now).is_zero() {
            return None;
        }
        let directory = self.slots.get_mut(parent)?.cached.directory();
        let (cookie, limit) = directory.on_miss(name, self.now < self.walks.looks_up_until)?;
        if directory.find(name) == NameState::Unknown {
            probe!("lookups list their directory");
            self.walks.looks_up_until = self.now + WALK_PAUSE_MAX;
        }
        Some(Query::ReadDir { directory: *parent, cookie, limit: limit as u32 })
    }

    /// Records the result of that listing. `None`: it has failed.
    pub(crate) fn on_prefetched(&mut self, directory: InodeId, outcome: Option<&Outcome>) {
        let next = match outcome {
            Some(Ok(Answer::Entries { entries, end: false })) => entries.last().map(|last| last.cookie),
            _ => None,
        };
        self.change(directory, |cached| cached.directory().on_prefetched(next));
    }

    pub(super) fn count_found(&mut self, query: &Query, outcome: &Outcome) {
        if let (Query::Lookup { parent, name }, Ok(_)) = (query, outcome) {
            self.change(*parent, |cached| cached.directory().count_found(name));
        }
    }

    /// The entries of a directory, once, if lookups have listed them all.
    pub(crate) fn take_walked(&mut self, directory: InodeId) -> Option<Vec<DirEntry>> {
        self.slots.get_mut(&directory)?.cached.directory.as_mut()?.take_walked()
    }
}
