//! Tracks what the kernel may have cached, so that it can be invalidated. Does no I/O. When the table is
//! full, replies are not cacheable.

use super::contention::Contention;
use bytes::Bytes;
use mooseng_core::id::InodeId;
use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

/// Max names and attributes tracked.
const ITEMS_MAX: usize = 200_000;
/// Min time between two scans of a full table. A scan for each reply would stall the mount.
const PRUNE_PAUSE: Duration = Duration::from_millis(500);
/// The same for a table that is not full.
const ROUTINE_PRUNE_PAUSE: Duration = Duration::from_secs(30);
/// The kernel is assumed to have applied a reply after this long, so an invalidation cannot overtake it.
const IN_FLIGHT_MAX: Duration = Duration::from_millis(5);
/// Max inodes whose uncached attributes are remembered. The kernel asks for the ACL right after them.
const UNCACHED_MAX: usize = 1_024;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct CachedItem {
    sent: Instant,
    until: Instant,
    /// This mount has removed the name. The kernel expires it before it unlocks the directory.
    is_removed: bool,
}

impl CachedItem {
    fn new(sent: Instant, until: Instant) -> Self {
        Self { sent, until, is_removed: false }
    }
}

/// Items to invalidate in the kernel.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(super) struct StaleItems {
    pub(super) attributes: Vec<InodeId>,
    /// Files that may have cached pages.
    pub(super) contents: Vec<InodeId>,
    pub(super) names: Vec<(InodeId, Bytes)>,
    /// Some of the replies may still be in flight.
    pub(super) is_fresh: bool,
}

impl StaleItems {
    pub(super) fn is_empty(&self) -> bool {
        self.attributes.is_empty() && self.contents.is_empty() && self.names.is_empty()
    }
}

#[derive(Debug, Default)]
pub(super) struct KernelCache {
    attributes: BTreeMap<InodeId, CachedItem>,
    names: BTreeMap<InodeId, BTreeMap<Bytes, CachedItem>>,
    /// Files that were read or written through the page cache.
    contents: BTreeSet<InodeId>,
    /// Inodes whose ACLs the kernel has fetched. These have no TTL, and go with any invalidation of the attributes.
    acls: BTreeSet<InodeId>,
    /// Inodes whose last attributes were not cacheable, and showed no access ACL.
    uncached: BTreeSet<InodeId>,
    /// Upper bound on the cached names and attributes.
    count: usize,
    pruned: Option<Instant>,
    contention: Contention,
}

impl KernelCache {
    /// Whether one more name and its attributes fit. Prunes expired items from time to time.
    pub(super) fn has_capacity(&mut self, now: Instant) -> bool {
        let pause = if self.count + 2 > ITEMS_MAX { PRUNE_PAUSE } else { ROUTINE_PRUNE_PAUSE };
        if self.pruned.is_none_or(|pruned| now >= pruned + pause) {
            self.pruned = Some(now);
            self.attributes.retain(|_, item| item.until > now);
            for names in self.names.values_mut() {
                names.retain(|_, item| item.until > now);
            }
            self.names.retain(|_, names| !names.is_empty());
            self.count = self.attributes.len() + self.names.values().map(BTreeMap::len).sum::<usize>();
        }
        self.count + 2 <= ITEMS_MAX
    }

    pub(super) fn entries(&self) -> usize {
        self.count + self.contents.len() + self.acls.len()
    }

    /// The page cache may have pages of this file.
    pub(super) fn contents(&mut self, inode: InodeId) {
        self.contents.insert(inode);
    }

    /// The kernel evicts an inode with its pages, and after the names in it.
    pub(super) fn forget(&mut self, inode: InodeId) {
        self.count -= usize::from(self.attributes.remove(&inode).is_some());
        self.count -= self.names.remove(&inode).map_or(0, |names| names.len());
        self.contents.remove(&inode);
        self.acls.remove(&inode);
    }

    pub(super) fn has_contents(&self, inode: InodeId) -> bool {
        self.contents.contains(&inode)
    }

    /// Has the kernel got the attributes under a lease that still lasts?
    pub(super) fn has_attributes(&self, inode: InodeId, now: Instant) -> bool {
        self.attributes.get(&inode).is_some_and(|item| item.until > now)
    }

    pub(super) fn attributes(&mut self, inode: InodeId, sent: Instant, ttl: Duration) {
        let until = sent + ttl;
        if self.attributes.insert(inode, CachedItem::new(sent, until)).is_none() {
            self.count += 1;
        }
    }

    /// The kernel may have an ACL of this inode. Returns false if the table is full.
    pub(super) fn acl(&mut self, inode: InodeId) -> bool {
        let fits = self.acls.len() < ITEMS_MAX;
        self.acls.extend(fits.then_some(inode));
        fits
    }

    /// Records attributes that the kernel receives. `without_acl`: they are not cacheable, and show no access ACL.
    pub(super) fn last_sent(&mut self, inode: InodeId, without_acl: bool) {
        if !without_acl {
            self.uncached.remove(&inode);
            return;
        }
        if self.uncached.len() >= UNCACHED_MAX {
            self.uncached.clear();
        }
        self.uncached.insert(inode);
    }

    pub(super) fn was_sent_without_acl(&self, inode: InodeId) -> bool {
        self.uncached.contains(&inode)
    }

    pub(super) fn may_cache_names(&self, parent: InodeId, now: Instant) -> bool {
        !self.contention.is_contended(parent, now)
    }

    pub(super) fn name(&mut self, parent: InodeId, name: Bytes, sent: Instant, ttl: Duration) {
        let until = sent + ttl;
        if self.names.entry(parent).or_default().insert(name, CachedItem::new(sent, until)).is_none() {
            self.count += 1;
        }
    }

    pub(super) fn mark_removed(&mut self, parent: InodeId, name: &[u8]) {
        if let Some(item) = self.names.get_mut(&parent).and_then(|names| names.get_mut(name)) {
            item.is_removed = true;
        }
    }

    /// Forgets the removed names of a directory that the kernel has locked since.
    pub(super) fn forget_removed(&mut self, directory: InodeId) {
        if let Some(names) = self.names.get_mut(&directory) {
            self.count -= names.extract_if(.., |_, item| item.is_removed).count();
        }
    }

    /// Records an upcoming rename: the kernel carries the old name's TTL over to the new name. A concurrent
    /// invalidation covers both names and blocks until the rename is done.
    pub(super) fn rename(&mut self, [from, to]: [(InodeId, &Bytes); 2], now: Instant) {
        let item = self.names.get(&from.0).and_then(|names| names.get(from.1)).copied();
        let Some(CachedItem { until, .. }) = item.filter(|item| item.until > now) else { return };
        let until = match self.names.get(&to.0).and_then(|names| names.get(to.1)) {
            Some(before) => before.until.max(until),
            None => until,
        };
        self.name(to.0, to.1.clone(), now, until - now);
    }

    /// Removes the attributes of `inodes` before an own change. Returns the inodes for which they had not expired.
    pub(super) fn take_attributes(&mut self, inodes: &[InodeId], now: Instant) -> Vec<InodeId> {
        self.contention.on_change(inodes, now);
        let mut stale = StaleItems::default();
        for inode in inodes {
            self.take_attributes_of(*inode, now, &mut stale);
        }
        stale.attributes
    }

    /// Removes and returns everything cached for `inodes`.
    pub(super) fn take(&mut self, inodes: &[InodeId], now: Instant) -> StaleItems {
        let mut stale = StaleItems::default();
        for inode in inodes {
            self.take_attributes_of(*inode, now, &mut stale);
            self.take_names_of(*inode, now, &mut stale);
            self.contention.on_recall(*inode, now);
            stale.contents.extend(self.contents.take(inode));
        }
        stale
    }

    /// Removes and returns the attributes, names and pages of the inodes that `is_stale` selects.
    pub(super) fn take_if(&mut self, is_stale: impl Fn(InodeId) -> bool, now: Instant) -> StaleItems {
        let mut stale = StaleItems::default();
        let inodes: Vec<InodeId> =
            self.attributes.keys().chain(&self.acls).copied().filter(|inode| is_stale(*inode)).collect();
        inodes.into_iter().for_each(|inode| self.take_attributes_of(inode, now, &mut stale));
        let parents: Vec<InodeId> = self.names.keys().copied().filter(|inode| is_stale(*inode)).collect();
        parents.into_iter().for_each(|parent| self.take_names_of(parent, now, &mut stale));
        stale.contents = self.contents.extract_if(.., |inode| is_stale(*inode)).collect();
        stale
    }

    fn take_attributes_of(&mut self, inode: InodeId, now: Instant, stale: &mut StaleItems) {
        let item = self.attributes.remove(&inode);
        self.count -= usize::from(item.is_some());
        let item = item.filter(|item| item.until > now);
        stale.is_fresh |= item.is_some_and(|item| item.sent + IN_FLIGHT_MAX > now);
        if self.acls.remove(&inode) || item.is_some() {
            stale.attributes.push(inode);
        }
    }

    fn take_names_of(&mut self, parent: InodeId, now: Instant, stale: &mut StaleItems) {
        let names = self.names.remove(&parent).unwrap_or_default();
        self.count -= names.len();
        for (name, item) in names.into_iter().filter(|(_, item)| item.until > now) {
            stale.is_fresh |= item.sent + IN_FLIGHT_MAX > now;
            stale.names.push((parent, name));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    fn inode(raw: u64) -> InodeId {
        InodeId::from_raw(raw).expect("valid inode id")
    }

    #[test]
    fn cached_items_are_invalidated_once() {
        let (mut cache, start) = (KernelCache::default(), Instant::now());
        cache.attributes(inode(1), start, SECOND);
        cache.name(inode(1), "a".into(), start, SECOND);
        cache.name(inode(1), "b".into(), start, 3 * SECOND);
        cache.name(inode(2), "c".into(), start, 3 * SECOND);
        let later = start + 2 * SECOND;
        let stale = cache.take(&[inode(1), inode(7)], later);
        assert_eq!(
            (stale.attributes, stale.names),
            (vec![], vec![(inode(1), "b".into())]),
            "the rest expired"
        );
        assert!(cache.take(&[inode(1)], later).is_empty());
        cache.attributes(inode(3), later, SECOND);
        assert_eq!(cache.take_attributes(&[inode(3), inode(2)], later), [inode(3)]);
        let all = cache.take_if(|_| true, later);
        assert_eq!((all.names, all.is_fresh), (vec![(inode(2), "c".into())], false));
        assert_eq!(cache.count, 0);
    }

    #[test]
    fn invalidation_includes_cached_pages() {
        let (mut cache, now) = (KernelCache::default(), Instant::now());
        (1..4).for_each(|raw| cache.contents(inode(raw)));
        assert_eq!(cache.take(&[inode(2), inode(9)], now).contents, [inode(2)]);
        assert_eq!(cache.take_if(|_| true, now).contents, [inode(1), inode(3)]);
        assert!(cache.take_if(|_| true, now).is_empty());
    }

    #[test]
    fn acls_are_invalidated_after_their_attributes_have_expired() {
        let (mut cache, start) = (KernelCache::default(), Instant::now());
        cache.attributes(inode(1), start, SECOND);
        assert!(cache.acl(inode(1)) && cache.acl(inode(2)));
        let later = start + 2 * SECOND;
        assert_eq!(cache.take(&[inode(1), inode(3)], later).attributes, [inode(1)]);
        assert_eq!(cache.take_if(|_| true, later).attributes, [inode(2)]);
        assert!(cache.take_if(|_| true, later).is_empty());
    }

    #[test]
    fn recent_replies_are_fresh() {
        let (mut cache, start) = (KernelCache::default(), Instant::now());
        cache.name(inode(1), "a".into(), start, SECOND);
        assert!(cache.take_if(|_| true, start + IN_FLIGHT_MAX / 2).is_fresh);
        cache.name(inode(1), "a".into(), start, SECOND);
        assert!(!cache.take_if(|_| true, start + IN_FLIGHT_MAX).is_fresh);
    }

    #[test]
    fn rename_carries_the_ttl_to_the_new_name() {
        let (mut cache, start) = (KernelCache::default(), Instant::now());
        let names = ["new", "taken"].map(|name: &'static str| Bytes::from_static(name.as_bytes()));
        let entries = [(inode(1), &names[0]), (inode(2), &names[1])];
        cache.rename(entries, start);
        assert!(cache.take(&[inode(2)], start).is_empty(), "the old name was not cached");
        cache.name(inode(1), names[0].clone(), start, SECOND);
        cache.rename(entries, start);
        assert_eq!(cache.take(&[inode(2)], start + SECOND / 2).names, [(inode(2), names[1].clone())]);
        cache.rename(entries, start + SECOND);
        assert!(cache.take(&[inode(2)], start + SECOND).is_empty(), "the old name expired");
    }

    #[test]
    fn full_table_prunes_expired_items() {
        let (mut cache, start) = (KernelCache::default(), Instant::now());
        for raw in 1..=ITEMS_MAX as u64 - 1 {
            cache.attributes(inode(raw), start, PRUNE_PAUSE / 4);
        }
        assert!(!cache.has_capacity(start));
        assert!(!cache.has_capacity(start + PRUNE_PAUSE / 2), "it is too early for another scan");
        assert!(cache.has_capacity(start + SECOND), "all items expired");
        assert_eq!(cache.count, 0);
    }

    #[test]
    fn the_recall_of_a_locked_directory_skips_only_the_names_that_stay_removed() {
        let mut cache = KernelCache::default();
        let now = Instant::now();
        let ttl = Duration::from_secs(5);
        for name in ["again", "gone"] {
            cache.name(InodeId::ROOT, name.into(), now, ttl);
            cache.mark_removed(InodeId::ROOT, name.as_bytes());
        }
        cache.name(InodeId::ROOT, "again".into(), now, ttl);
        cache.forget_removed(InodeId::ROOT);
        assert_eq!(cache.take(&[InodeId::ROOT], now).names, [(InodeId::ROOT, Bytes::from("again"))]);
        assert_eq!(cache.entries(), 0);
    }
}
