//! Notices a program that walks a tree, and says what to ask for before it does.

use super::CacheTable;
use crate::cache::directory::{CachedDir, NameState};
use mooseng_core::delegation::BATCH_DIRECTORIES_MAX;
use mooseng_core::id::{IdKind, InodeId};
use mooseng_core::namespace::{Access, Answer, Caller, DirPage, Op, Outcome, Query};
use mooseng_core::probe;
use mooseng_core::time::Instant;
use std::time::Duration;

/// A walk ends this long after its lookups have listed a directory, or after it has removed one.
const WALK_PAUSE_MAX: Duration = Duration::from_millis(100);
/// Max entries of a directory among which a removal looks for subdirectories.
const SCANNED_MAX: usize = 1_024;

#[derive(Debug, Default)]
pub(super) struct Walks {
    looks_up_until: Instant,
    removes_until: Instant,
    /// The user of the last removal, and the directory of the last rmdir.
    pub(super) remover: Option<Caller>,
    rmdir_parent: Option<InodeId>,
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
    pub(crate) fn take_walked(&mut self, directory: InodeId) -> Option<DirPage> {
        self.slots.get_mut(&directory)?.cached.directory.as_mut()?.take_walked()
    }

    /// Returns whether to list a directory before a program needs it. That takes a lease on it, which shows that no other
    /// mount has its delegation. It takes no flush.
    pub(crate) fn begin_listing_ahead(
        &mut self,
        caller: &Caller,
        directory: InodeId,
        by_lookups: bool,
    ) -> bool {
        if self.leases.time_left(self.now).is_zero() || self.queue.is_dirty(directory) {
            return false;
        }
        let Some(slot) = self.slots.get_mut(&directory) else { return false };
        slot.cached.may(caller, Access::READ) == Some(Ok(()))
            && slot.cached.directory().begin_ahead(by_lookups)
    }

    /// Is it the first unlink of a program that empties a directory?
    pub(super) fn begins_removals(&self, op: &Op) -> bool {
        let Op::Unlink { parent, name, .. } = op else { return false };
        self.names(*parent)
            .and_then(CachedDir::first_listed)
            .is_some_and(|(first, _)| first == name.as_bytes())
    }

    /// If a program has begun to empty the directory, asks for what its rmdir and the next removals need. That batch
    /// commits while the program removes the other entries.
    pub(crate) fn on_removal(
        &mut self,
        directory: InodeId,
        is_owned: impl Fn(InodeId) -> bool,
        now: Instant,
    ) {
        let has_begun = self.names(directory).is_some_and(CachedDir::has_changed_first);
        if !has_begun || !self.queue.holds(directory) || !self.queue.may_ask_ahead() {
            return;
        }
        let Some(parent) = self.cached(directory).and_then(|cached| cached.parent) else { return };
        if is_owned(parent) && parent.volume() == directory.volume() && self.queue.may_ask(parent, now) {
            drop(self.queue.ask(parent));
        }
        if self.names(parent).and_then(CachedDir::first_listed).is_some_and(|(_, first)| first == directory) {
            self.ask_ahead(parent, is_owned, now);
        }
    }

    fn names(&self, directory: InodeId) -> Option<&CachedDir> {
        self.cached(directory)?.directory.as_deref()
    }

    /// Asks for the siblings of a removed directory. `rm -r` visits them next.
    pub(crate) fn on_rmdir(&mut self, parent: InodeId, is_owned: impl Fn(InodeId) -> bool, now: Instant) {
        self.walks.removes_until = now + WALK_PAUSE_MAX;
        self.walks.rmdir_parent = Some(parent);
        self.ask_ahead(parent, is_owned, now);
    }

    /// Lets the siblings of a wanted directory share its batch, if a tree is being removed.
    pub(crate) fn ask_beside(
        &mut self,
        directory: InodeId,
        is_owned: impl Fn(InodeId) -> bool,
        now: Instant,
    ) {
        if now < self.walks.removes_until
            && let Some(parent) = self.cached(directory).and_then(|cached| cached.parent)
        {
            self.ask_ahead(parent, is_owned, now);
        }
    }

    /// If a listed directory is in a tree that is being removed, asks for its subdirectories. Returns the first of them.
    pub(crate) fn prepare_removal(
        &mut self,
        directory: InodeId,
        is_owned: impl Fn(InodeId) -> bool,
        now: Instant,
    ) -> Vec<InodeId> {
        const LISTED_MAX: usize = 8;
        let parent = self.cached(directory).and_then(|cached| cached.parent);
        let is_reached = parent.into_iter().chain([directory]).any(|held| self.queue.holds(held));
        // `rm -r` lists a directory before it removes anything there.
        let is_removing = now < self.walks.removes_until && self.walks.rmdir_parent != Some(directory);
        if !is_removing || !is_reached || directory.volume().is_some() {
            return Vec::new();
        }
        self.ask_ahead(directory, is_owned, now);
        let children = self.names(directory).into_iter().flat_map(CachedDir::children);
        let is_local_directory =
            |child: &InodeId| child.kind() == IdKind::Directory && child.volume().is_none();
        children.take(SCANNED_MAX).filter(is_local_directory).take(LISTED_MAX).collect()
    }

    fn ask_ahead(&mut self, parent: InodeId, is_owned: impl Fn(InodeId) -> bool, now: Instant) {
        if !self.queue.may_ask_ahead() {
            return;
        }
        let (Some(names), Some(remover)) = (self.names(parent), &self.walks.remover) else { return };
        let is_wanted = |child: &InodeId| {
            child.kind() == IdKind::Directory && is_owned(*child) && self.queue.may_ask(*child, now)
        };
        // A delegation makes other mounts wait, so a user gets none for a directory that it cannot change.
        let may_empty = |child: &InodeId| {
            let verdict = self.cached(*child).and_then(|cached| cached.may(remover, Access::WRITE));
            !matches!(verdict, Some(Err(_)))
        };
        let wanted = names.children().take(SCANNED_MAX).filter(is_wanted).filter(may_empty);
        let siblings = Vec::from_iter(wanted.take(BATCH_DIRECTORIES_MAX));
        for sibling in siblings {
            drop(self.queue.ask(sibling));
        }
    }
}
