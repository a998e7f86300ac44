//! The trash's view. A directory, live or removed, lists its removed names. All else is answered as for a live inode.

use super::RemovedName;
use super::records::bucket;
use crate::query::{ENTRIES_MAX, query_tables};
use crate::{EntryKey, Field, Result, State, Trash};
use mooseng_core::history::{
    REMOVED_XATTR_PREFIX, TRASH_GAPS_XATTR, TrashGaps, name_at, name_stem, older_name,
};
use mooseng_core::id::{IdKind, InodeId};
use mooseng_core::namespace::{Access, Answer, Caller, DirEntry, FileKind, Name, Outcome, Query, Refusal};
use mooseng_core::time::WallTime;
use mooseng_core::{limit, plant};
use std::cmp::Ordering;
use std::ops::{Range, RangeInclusive};

/// Max records that one page of a listing visits.
pub(super) const PAGE_RECORDS_MAX: usize = 1_024;
/// Behind this many newer records that the caller cannot see, a file shows only as `NAME@TIME`.
const NEWER_MAX: usize = 64;
/// In a trash with more names, some count as those of other users.
const EXAMINED_MAX: usize = 65_536;

pub fn query(state: &State, caller: &Caller, query: &Query) -> Outcome {
    query_since(state, caller, query, WallTime(i64::MIN))
}

/// Shows only the names that were removed after `since`.
pub fn query_since(state: &State, caller: &Caller, query: &Query, since: WallTime) -> Outcome {
    let listing = Listing { state, caller, directory: query.inode(), since };
    match query {
        Query::Lookup { name, .. } => {
            listing.require(Access::READ)?;
            listing.require(Access::EXECUTE)?;
            let entry = &listing.find(name.as_bytes()).ok_or(Refusal::NotFound)?.entry;
            let inode = entry.inode();
            if !state.layout.owns(inode) {
                return Ok(Answer::Elsewhere { inode, kind: entry.kind() });
            }
            query_inode(state, caller, &Query::GetAttr { inode })
        }
        Query::ReadDir { cookie, limit, .. } => {
            listing.require(Access::READ)?;
            listing.page(*cookie, *limit)
        }
        Query::GetXattr { inode, name } if name.as_bytes() == TRASH_GAPS_XATTR.as_bytes() => {
            listing.require(Access::READ)?;
            let purge_times = purge_times(state, *inode).ok_or(Refusal::NoAttribute)?;
            Ok(Answer::Value(TrashGaps { purge_times, hidden_at: listing.hidden_at() }.encode().into()))
        }
        Query::GetXattr { name, .. }
            if let Some(stem) = name.as_bytes().strip_prefix(REMOVED_XATTR_PREFIX.as_bytes()) =>
        {
            listing.require(Access::READ)?;
            let newest =
                listing.newest_of(stem, |name| name_stem(name) == stem).ok_or(Refusal::NoAttribute)?;
            Ok(Answer::Value(newest.time.to_bytes()))
        }
        Query::GetLock { .. } | Query::Usage { .. } | Query::Space { .. } => Err(Refusal::Unsupported),
        _ => query_inode(state, caller, query),
    }
}

/// See [`TrashGaps::purge_times`]. `None` if the directory has never had trash.
fn purge_times(state: &State, directory: InodeId) -> Option<Range<WallTime>> {
    let removed = state.trash.first_trashed(directory).and_then(|(_, trashed)| trashed.directory.as_ref());
    let record = removed.map(|removed| &removed.inode.record).or(state.namespace.inodes().get(&directory))?;
    let expiry = Some(record.trash_expiry()).filter(|expiry| expiry.0 > 0)?;
    // The retention may have been longer at the last removal.
    let retention =
        (i64::from(record.retention().0) * 1_000_000_000).max(expiry.0.saturating_sub(record.ctime.0));
    Some(WallTime(expiry.0.saturating_sub(retention.saturating_mul(2)))..expiry)
}

fn query_inode(state: &State, caller: &Caller, query: &Query) -> Outcome {
    let trashed = state.trash.first_trashed(query.inode());
    if trashed.is_none() && query.inode().kind() == IdKind::File {
        return Err(Refusal::Stale);
    }
    let Some(removed) = trashed.and_then(|(_, trashed)| trashed.directory.as_ref()) else {
        return query_tables(state, caller, query);
    };
    let mut tables = State::empty(state.config, state.scalars.clone());
    tables.namespace.adopt(&removed.inode, &removed.acls, &removed.xattrs);
    query_tables(&tables, caller, query)
}

/// The trash of one directory, as one user sees it.
struct Listing<'a> {
    state: &'a State,
    caller: &'a Caller,
    directory: InodeId,
    since: WallTime,
}

impl Listing<'_> {
    fn require(&self, access: Access) -> Result<()> {
        if self.directory.kind() != IdKind::Directory {
            return Err(Refusal::NotDirectory);
        }
        query_inode(self.state, self.caller, &Query::Access { inode: self.directory, access }).map(drop)
    }

    /// The client finds out whether an inode of another group is still there.
    fn shows(&self, name: &RemovedName) -> bool {
        let inode = name.entry.inode();
        let is_own = self.caller.is_root() || [name.owner, name.user].contains(&self.caller.uid);
        plant!("trash-shows-other-users", is_own, true)
            && name.time > self.since
            && (!self.state.layout.owns(inode)
                || self.state.trash.trashed_inodes.contains(&(inode, self.directory)))
    }

    fn hidden_at(&self) -> Option<WallTime> {
        if self.caller.is_root() {
            return None;
        }
        let of_root = Listing { caller: &Caller::ROOT, ..*self };
        let mut names = self.state.trash.removed_in(self.directory, 0..=u64::MAX).map(|(_, name)| name);
        let hidden =
            names.by_ref().take(EXAMINED_MAX).filter(|name| !self.shows(name) && of_root.shows(name));
        hidden.map(|name| name.time).max().max(names.next().map(|_| WallTime(i64::MAX)))
    }

    fn newest(&self, name: &[u8]) -> Option<&RemovedName> {
        self.newest_of(name, |found| found == name)
    }

    fn newest_of(&self, name: &[u8], is_meant: impl Fn(&[u8]) -> bool) -> Option<&RemovedName> {
        let records = self.state.trash.removed_in(self.directory, bucket(name)).take(NEWER_MAX);
        records
            .map(|(_, removed)| removed)
            .find(|removed| is_meant(removed.entry.name()) && self.shows(removed))
    }

    fn find(&self, name: &[u8]) -> Option<&RemovedName> {
        self.newest(name).or_else(|| {
            let (stem, time) = older_name(name)?;
            self.removed_at(stem, time)
                .filter(|found| name_stem(found.entry.name()) == stem && self.shows(found))
        })
    }

    /// A binary search: times fall as cookies rise.
    fn removed_at(&self, stem: &[u8], time: WallTime) -> Option<&RemovedName> {
        let (mut low, mut high) = bucket(stem).into_inner();
        while low <= high {
            let middle = low.midpoint(high);
            let found = self.state.trash.removed_in(self.directory, middle..=high).next();
            match found.map(|(cookie, name)| (name.time.cmp(&time), cookie, name)) {
                Some((Ordering::Equal, _, name)) => return Some(name),
                Some((Ordering::Greater, cookie, _)) => low = cookie + 1,
                Some((Ordering::Less, ..)) | None => high = middle - 1,
            }
        }
        None
    }

    /// If it finds nothing to show before the end, its only entry has [`InodeId::UNUSED`], and says where to go on.
    fn page(&self, after: u64, limit: u32) -> Outcome {
        let mut records = self.state.trash.removed_in(self.directory, after.saturating_add(1)..=u64::MAX);
        let mut entries = Vec::new();
        let mut last = after;
        for (cookie, removed) in records.by_ref().take(limit!(PAGE_RECORDS_MAX, 3)) {
            last = cookie;
            if self.shows(removed) {
                entries.push(self.entry(cookie, removed)?);
            }
            if entries.len() >= limit.min(ENTRIES_MAX) as usize {
                break;
            }
        }
        let end = records.next().is_none();
        if entries.is_empty() && !end {
            let name = Name::new("-")?;
            entries.push(DirEntry { cookie: last, name, inode: InodeId::UNUSED, kind: FileKind::Regular });
        }
        Ok(Answer::Entries { entries: entries.into_iter().collect(), end })
    }

    fn entry(&self, cookie: u64, removed: &RemovedName) -> Result<DirEntry> {
        let RemovedName { entry, time, .. } = removed;
        let is_newest = self.newest(entry.name()).is_some_and(|newest| newest.time == *time);
        // Otherwise it would look like an older file of another name.
        let is_plain = is_newest && older_name(entry.name()).is_none();
        let name = if is_plain { entry.name().to_vec() } else { name_at(entry.name(), *time) };
        Ok(DirEntry { cookie, name: Name::new(name)?, inode: entry.inode(), kind: entry.kind() })
    }
}

impl Trash {
    pub(super) fn removed_in(
        &self,
        directory: InodeId,
        cookies: RangeInclusive<u64>,
    ) -> impl Iterator<Item = (u64, &RemovedName)> {
        let (first, last) = cookies.into_inner();
        let names = self.removed_names.iter_from(&EntryKey { directory, cookie: first });
        names.map_while(move |(key, name)| {
            (key.directory == directory && key.cookie <= last).then_some((key.cookie, name))
        })
    }
}
