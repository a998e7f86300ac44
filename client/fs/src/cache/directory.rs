//! Cached entries of one directory: positive and negative lookups, and a prefix of the listing. The caller
//! must hold a lease on the directory.

use mooseng_core::id::InodeId;
use mooseng_core::namespace::{DirEntry, DirPage, FileKind, Name};
use mooseng_core::{limit, plant};
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

/// Memory per entry in each of the maps, excluding the name.
const ENTRY_BYTES: usize = 120;
/// After this many lookups of listed names without attributes, the attributes of a whole page are fetched.
const MISSES_PER_PREFETCH: u32 = 8;
/// After so many lookups that have found an entry, and at each doubling, lookups list more entries with attributes.
const FOUND_NAMES_MIN: usize = 4;
const FOUND_NAMES_MAX: usize = 256;
/// A lookup at the leader costs about as much as so many listed entries.
const ENTRIES_PER_LOOKUP: usize = 32;
const PAGE_ENTRIES: usize = 1_000;
/// Max pages that are listed only to learn which names are free.
const PAGES_MAX: usize = 64;
/// Without a delegation, a directory is listed once this many lookups have found no entry, and at each doubling.
const FREE_NAMES_MIN: usize = 16;
/// Such a listing has one page for this many of them, so it adds little if the directory turns out too large.
const FREE_NAMES_PER_PAGE: usize = 64;
/// In a shorter listing, a change often meets the first entry by chance.
const ORDERED_ENTRIES_MIN: usize = 4;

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
    /// Any name missing from `names` and `listing` does not exist.
    names_complete: bool,
    /// By cookie, from the start and without a gap. No page is empty. For a name that is in both, `names` decides.
    listing: Vec<DirPage>,
    /// Each lookup brings this up to date, so a program that only lists does not pay for it.
    index: RefCell<ListingIndex>,
    /// Nothing follows the listing.
    listing_complete: bool,
    /// The cookie up to which attributes were prefetched, and the misses since then.
    prefetched_to: u64,
    misses: u32,
    /// No further page is prefetched.
    is_prefetched: bool,
    was_listed: bool,
    /// Lookups for which the leader found an entry, and the entries that they have made worth listing.
    found_names: usize,
    entries_due: usize,
    /// Lookups have listed the whole directory, and [`Self::take_walked`] has not reported that.
    is_walked: bool,
    /// The last change was one of [`Self::first_listed`].
    has_changed_first: bool,
    /// Lookups of names that were neither known to exist nor to be free.
    unknown_names: u32,
    /// Lookups for which the leader found no entry, and the pages that they have made worth listing.
    free_names: usize,
    pages_due: usize,
    bytes: usize,
}

/// The names of the first `length` pages of a listing.
#[derive(Debug, Default)]
struct ListingIndex {
    names: BTreeMap<Name, InodeId>,
    length: usize,
}

impl ListingIndex {
    fn find(&mut self, listing: &[DirPage], name: &Name) -> Option<InodeId> {
        let new = listing[self.length..].iter().flat_map(DirPage::owned);
        self.names.extend(new.map(|entry| (entry.name, entry.inode)));
        self.length = listing.len();
        self.names.get(name).copied()
    }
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
            None if let Some(child) = self.index.borrow_mut().find(&self.listing, name) => {
                NameState::Present(child)
            }
            None if self.names_complete => NameState::Absent,
            None => NameState::Unknown,
        }
    }

    pub(super) fn is_known_empty(&self) -> bool {
        self.names_complete
            && self.listing.is_empty()
            && self.names.values().all(|state| *state == NameState::Absent)
    }

    fn listed(&self) -> impl Iterator<Item = DirEntry<&[u8]>> {
        self.listing.iter().flat_map(DirPage::iter)
    }

    pub(super) fn children(&self) -> impl Iterator<Item = InodeId> {
        let listed = self.listed().filter(|entry| !self.names.contains_key(entry.name));
        let found = self.names.values().filter_map(|state| match state {
            NameState::Present(child) => Some(*child),
            NameState::Absent | NameState::Unknown => None,
        });
        listed.map(|entry| entry.inode).chain(found)
    }

    /// The entry with which `rm -r` begins. The order is that of hashes, so other programs rarely do.
    pub(super) fn first_listed(&self) -> Option<(&[u8], InodeId)> {
        self.listed().nth(limit!(ORDERED_ENTRIES_MIN, 1) - 1)?;
        self.listed().next().map(|entry| (entry.name, entry.inode))
    }

    pub(super) fn has_changed_first(&self) -> bool {
        self.has_changed_first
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

    /// Counts a lookup for which the leader found an entry. Call this before the name is inserted.
    pub(super) fn count_found(&mut self, name: &Name) {
        if self.names_complete || self.find(name) != NameState::Unknown {
            return;
        }
        self.found_names += 1;
        let is_due = (limit!(FOUND_NAMES_MIN, 1)..=FOUND_NAMES_MAX).contains(&self.found_names);
        if is_due && self.found_names.is_power_of_two() {
            self.entries_due += self.found_names * ENTRIES_PER_LOOKUP;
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
        self.has_changed_first = self.first_listed().is_some_and(|(first, _)| first == name.as_bytes());
        self.drop_listing();
        if plant!(
            "complete-directory-misses-rename-target",
            self.names_complete || self.names.contains_key(name),
            self.names.contains_key(name)
        ) {
            self.set(name, NameState::Unknown);
        }
    }

    /// Keeps only the names of the listing.
    fn drop_listing(&mut self) {
        let listing = std::mem::take(&mut self.listing);
        self.bytes -= listing.iter().map(listed_bytes).sum::<usize>();
        for entry in listing.iter().flat_map(DirPage::owned) {
            if let Entry::Vacant(free) = self.names.entry(entry.name) {
                self.bytes += ENTRY_BYTES + free.key().as_bytes().len();
                free.insert(NameState::Present(entry.inode));
            }
        }
        self.index.take();
        self.listing_complete = false;
    }

    fn set(&mut self, name: &Name, state: NameState) {
        let bytes = ENTRY_BYTES + name.as_bytes().len();
        if !self.elsewhere.is_empty()
            && let NameState::Present(old) = self.find(name)
            && state != NameState::Present(old)
            && self.elsewhere.remove(&old).is_some()
        {
            self.bytes -= ENTRY_BYTES;
        }
        // Otherwise a directory would grow with every temporary name.
        if self.names_complete && state == NameState::Absent && self.listing.is_empty() {
            self.bytes -= self.names.remove(name).map_or(0, |_| bytes);
        } else if self.names.insert(name.clone(), state).is_none() {
            self.bytes += bytes;
        }
    }

    /// Caches the page of the listing that follows `cookie`.
    pub(super) fn insert_page(&mut self, cookie: u64, entries: &DirPage, end: bool) {
        if cookie == 0 && self.listing.is_empty() {
            self.prefetched_to = 0;
            self.is_prefetched = false;
            self.was_listed = true;
        }
        // A page after a gap is fetched again once the gap is filled.
        let listed_to = self.listing.last().map_or(0, last_cookie);
        let has_gap = plant!("listing-cached-across-a-gap", cookie > listed_to, false);
        let mut known = entries.clone();
        known.retain(|entry| has_gap || self.names.contains_key(entry.name));
        known.owned().for_each(|entry| self.insert(&entry.name, Some(entry.inode)));
        if has_gap || self.listing_complete {
            return;
        }
        let new = entries.after(listed_to);
        if !new.is_empty() {
            self.bytes += listed_bytes(&new);
            self.listing.push(new);
        }
        self.listing_complete = end;
        self.names_complete |= end;
    }

    /// Counts a lookup that the cache could not answer. Returns the cookie and the length of a page to list with
    /// attributes. `is_walking`: lookups have just listed another directory.
    pub(super) fn on_miss(&mut self, name: &Name, is_walking: bool) -> Option<(u64, usize)> {
        let limit = match self.find(name) {
            _ if self.is_prefetched => 0,
            NameState::Present(_) if self.was_listed => {
                self.misses = (self.misses + 1) % MISSES_PER_PREFETCH;
                if self.misses == 0 { PAGE_ENTRIES } else { 0 }
            }
            NameState::Unknown if !self.names_complete => {
                if is_walking && !self.was_listed && self.entries_due == 0 {
                    self.entries_due = FOUND_NAMES_MIN * ENTRIES_PER_LOOKUP;
                }
                let limit = self.entries_due.min(PAGE_ENTRIES);
                self.entries_due -= limit;
                self.is_walked |= limit > 0;
                limit
            }
            _ => 0,
        };
        (limit > 0).then_some((self.prefetched_to, limit))
    }

    /// Records the cookie after which the next prefetch begins. `None` ends them.
    pub(super) fn on_prefetched(&mut self, next: Option<u64>) {
        self.prefetched_to = next.unwrap_or(0);
        self.is_prefetched = next.is_none();
    }

    /// Returns whether a listing ahead would be the first one. `by_lookups`: it counts as that of lookups.
    pub(super) fn begin_ahead(&mut self, by_lookups: bool) -> bool {
        // Of a directory that this mount has filled, it knows the names but not their order.
        let is_known = if by_lookups { self.names_complete } else { self.listing_complete };
        let is_first = !self.was_listed && !is_known;
        self.is_walked |= is_first && by_lookups;
        is_first
    }

    /// All entries, once, if lookups have listed them.
    pub(super) fn take_walked(&mut self) -> Option<DirPage> {
        if !self.listing_complete || !std::mem::take(&mut self.is_walked) {
            return None;
        }
        Some(self.page(0, usize::MAX)?.0)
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
    pub(super) fn page(&self, cookie: u64, limit: usize) -> Option<(DirPage, bool)> {
        let pages = &self.listing[self.listing.partition_point(|page| last_cookie(page) <= cookie)..];
        let mut rest = pages.iter().flat_map(DirPage::iter).skip_while(|entry| entry.cookie <= cookie);
        let entries = DirPage::from_iter(rest.by_ref().take(limit));
        let end = self.listing_complete && rest.next().is_none();
        (end || !entries.is_empty()).then_some((entries, end))
    }
}

fn last_cookie(page: &DirPage) -> u64 {
    page.last().map_or(0, |last| last.cookie)
}

/// The memory of a page in the listing and in its index.
fn listed_bytes(page: &DirPage) -> usize {
    page.bytes().len() + (1 + page.len()) * ENTRY_BYTES
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_listing_is_indexed_at_its_first_lookup_and_its_names_outlast_a_change() {
        let name = |number: u64| Name::new(number.to_string()).unwrap();
        let entry =
            |cookie| DirEntry { cookie, name: name(cookie), inode: InodeId::ROOT, kind: FileKind::Directory };
        let present = NameState::Present(InodeId::ROOT);
        let mut directory = CachedDir::default();
        directory.insert_page(0, &DirPage::from_iter([1, 2].map(entry)), false);
        assert_eq!(directory.index.borrow().length, 0);
        assert_eq!([2, 3].map(|number| directory.find(&name(number))), [present, NameState::Unknown]);
        directory.insert_page(1, &DirPage::from_iter([2, 3].map(entry)), true);
        assert_eq!(directory.index.borrow().length, 1);
        assert_eq!(directory.page(0, 9), Some((DirPage::from_iter([1, 2, 3].map(entry)), true)));
        directory.invalidate(&name(1));
        let found = [1, 3, 4].map(|number| directory.find(&name(number)));
        assert_eq!(found, [NameState::Unknown, present, NameState::Absent]);
        assert_eq!((directory.page(0, 9), directory.bytes()), (None, 3 * (ENTRY_BYTES + 1)));
    }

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
