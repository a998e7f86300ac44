//! Cached entries of one directory: positive and negative lookups, and a prefix of the listing. The caller
//! must hold a lease on the directory.

use mooseng_core::id::InodeId;
use mooseng_core::namespace::{DirEntry, FileKind, Name};
use mooseng_core::plant;
use std::collections::BTreeMap;
use std::ops::Bound;

/// Memory per entry in each of the maps, excluding the name.
const ENTRY_BYTES: usize = 120;
/// After this many lookups of listed names without attributes, the attributes of a whole page are fetched.
const MISSES_PER_PREFETCH: u32 = 8;
/// Max pages that are listed only to learn which names are free.
const PAGES_MAX: usize = 64;
/// Without a delegation, a directory is listed once this many lookups have found no entry, and at each doubling.
const FREE_NAMES_MIN: usize = 16;
/// Such a listing has one page for this many of them, so it adds little if the directory turns out too large.
const FREE_NAMES_PER_PAGE: usize = 64;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum NameState {
    Present(InodeId),
    Absent,
    Unknown,
}

#[derive(Debug, Default)]
pub(super) struct CachedDir {
    names: BTreeMap<Name, NameState>,
    /// The kinds of the entries whose inodes are in other groups.
    elsewhere: BTreeMap<InodeId, FileKind>,
    /// Any name missing from `names` does not exist.
    names_complete: bool,
    /// By cookie, without a gap up to `listed_to`.
    listing: BTreeMap<u64, (Name, InodeId, FileKind)>,
    listed_to: u64,
    /// The listing ends at `listed_to`.
    listing_complete: bool,
    /// The cookie up to which attributes were prefetched, and the misses since then.
    prefetched_to: u64,
    misses: u32,
    /// Lookups of names that were neither known to exist nor to be free.
    unknown_names: u32,
    /// Lookups for which the leader found no entry, and the pages that they have made worth listing.
    free_names: usize,
    pages_due: usize,
    bytes: usize,
}

impl CachedDir {
    /// A newly created directory.
    pub(super) fn empty() -> Self {
        Self { names_complete: true, listing_complete: true, ..Self::default() }
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn find(&self, name: &Name) -> NameState {
        match self.names.get(name) {
            Some(state) => *state,
            None if self.names_complete => NameState::Absent,
            None => NameState::Unknown,
        }
    }

    pub(super) fn is_known_empty(&self) -> bool {
        self.names_complete && self.names.values().all(|state| *state == NameState::Absent)
    }

    pub(super) fn children(&self) -> impl Iterator<Item = InodeId> {
        self.names
            .values()
            .filter_map(|state| if let NameState::Present(child) = state { Some(*child) } else { None })
    }

    pub(super) fn insert(&mut self, name: &Name, child: Option<InodeId>) {
        self.set(name, child.map_or(NameState::Absent, NameState::Present));
    }

    /// Caches a lookup that found no entry. The kernel sends one before each create.
    pub(super) fn insert_free(&mut self, name: &Name) {
        self.insert(name, None);
        self.free_names += 1;
        if self.free_names >= FREE_NAMES_MIN && self.free_names.is_power_of_two() {
            self.pages_due = PAGES_MAX.min(self.free_names.div_ceil(FREE_NAMES_PER_PAGE));
        }
    }

    pub(super) fn take_pages_due(&mut self) -> usize {
        if self.names_complete { 0 } else { std::mem::take(&mut self.pages_due) }
    }

    pub(super) fn insert_elsewhere(&mut self, name: &Name, child: InodeId, kind: FileKind) {
        self.insert(name, Some(child));
        self.mark_elsewhere(child, kind);
    }

    pub(super) fn mark_elsewhere(&mut self, child: InodeId, kind: FileKind) {
        if self.elsewhere.insert(child, kind).is_none() {
            self.bytes += ENTRY_BYTES;
        }
    }

    pub(super) fn kind_elsewhere(&self, child: InodeId) -> Option<FileKind> {
        self.elsewhere.get(&child).copied()
    }

    /// Invalidates a name that is about to change, and the whole listing.
    pub(super) fn invalidate(&mut self, name: &Name) {
        if plant!(
            "complete-directory-misses-rename-target",
            self.names_complete || self.names.contains_key(name),
            self.names.contains_key(name)
        ) {
            self.set(name, NameState::Unknown);
        }
        self.bytes -= self.listing.len() * ENTRY_BYTES;
        self.listing.clear();
        self.prefetched_to = 0;
        (self.listed_to, self.listing_complete) = (0, false);
    }

    fn set(&mut self, name: &Name, state: NameState) {
        let bytes = ENTRY_BYTES + name.as_bytes().len();
        if let NameState::Present(old) = self.find(name)
            && state != NameState::Present(old)
            && self.elsewhere.remove(&old).is_some()
        {
            self.bytes -= ENTRY_BYTES;
        }
        // Otherwise a directory would grow with every temporary name.
        if self.names_complete && state == NameState::Absent {
            self.bytes -= self.names.remove(name).map_or(0, |_| bytes);
        } else if self.names.insert(name.clone(), state).is_none() {
            self.bytes += bytes;
        }
    }

    /// Caches the page of the listing that follows `cookie`.
    pub(super) fn insert_page(&mut self, cookie: u64, entries: &[DirEntry], end: bool) {
        for entry in entries {
            self.insert(&entry.name, Some(entry.inode));
        }
        // A page after a gap is fetched again once the gap is filled.
        if plant!("listing-cached-across-a-gap", cookie > self.listed_to, false) || self.listing_complete {
            return;
        }
        for entry in entries {
            let line = (entry.name.clone(), entry.inode, entry.kind);
            if self.listing.insert(entry.cookie, line).is_none() {
                self.bytes += ENTRY_BYTES;
            }
            self.listed_to = self.listed_to.max(entry.cookie);
        }
        self.listing_complete = end;
        self.names_complete |= end;
    }

    /// Counts a lookup that the cache could not answer. Returns the cookie of a page to list again with attributes.
    pub(super) fn on_miss(&mut self, name: &Name, limit: usize) -> Option<u64> {
        self.misses += u32::from(matches!(self.find(name), NameState::Present(_)));
        if self.misses < MISSES_PER_PREFETCH {
            return None;
        }
        self.misses = 0;
        let (last, _) =
            self.listing.range((Bound::Excluded(self.prefetched_to), Bound::Unbounded)).take(limit).last()?;
        Some(std::mem::replace(&mut self.prefetched_to, *last))
    }

    /// Counts a lookup in a delegated directory. Returns how many pages of the listing are worth their cost by now.
    pub(super) fn pages_to_list(&mut self, name: &Name) -> usize {
        if self.names_complete || self.find(name) != NameState::Unknown {
            return 0;
        }
        self.unknown_names = self.unknown_names.saturating_add(1);
        match self.unknown_names {
            2 => 1,
            count @ 64.. if count.is_power_of_two() => PAGES_MAX.min(count as usize / 16),
            _ => 0,
        }
    }

    /// Returns up to `limit` entries after `cookie`, and whether the listing ends there. `None` on a cache
    /// miss.
    pub(super) fn page(&self, cookie: u64, limit: usize) -> Option<(Vec<DirEntry>, bool)> {
        let mut rest = self.listing.range((Bound::Excluded(cookie), Bound::Unbounded));
        let entries: Vec<DirEntry> = rest
            .by_ref()
            .take(limit)
            .map(|(cookie, (name, inode, kind))| DirEntry {
                cookie: *cookie,
                name: name.clone(),
                inode: *inode,
                kind: *kind,
            })
            .collect();
        let end = self.listing_complete && rest.next().is_none();
        (end || !entries.is_empty()).then_some((entries, end))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_removed_entry_of_another_group_takes_no_memory() {
        let mut directory = CachedDir::empty();
        let name = Name::new("child").unwrap();
        directory.insert_elsewhere(&name, InodeId::ROOT, FileKind::Directory);
        directory.invalidate(&name);
        directory.insert(&name, None);
        assert_eq!(directory.bytes(), 0);
    }
}
