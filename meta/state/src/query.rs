//! Read-only queries on the state of a group. They return only what the caller may see.

use crate::{Aspect, IntentId, Item, State, XattrKey};
use bytes::Bytes;
use mooseng_core::id::{InodeId, SliceId};
use mooseng_core::namespace::rules::permission;
use mooseng_core::namespace::{
    Access, Answer, Attr, Caller, DirEntry, DirPage, FileExtent, FileKind, Outcome, Query, Refusal,
    XattrName, XattrNamespace,
};
use mooseng_core::{limit, plant, probe};
use std::collections::BTreeSet;
use std::ops::Range;

/// Max directory entries per reply, whatever the request's limit, so that the reply fits in a message.
pub const ENTRIES_MAX: u32 = 1_000;
/// A page of a live directory may have so many entries, in no more bytes than a full one of long names.
const SHORT_ENTRIES_MAX: u32 = 4_000;
const PAGE_BYTES_MAX: usize = ENTRIES_MAX as usize * DirPage::ENTRY_BYTES_MAX;
/// Max extents per reply.
pub const EXTENTS_MAX: usize = 512;
/// Max inline bytes per reply, except that one slice always fits. Clients map more of a file than they read,
/// so they may not need much of this data.
pub const INLINE_BYTES: usize = 128 << 10;

pub fn query(state: &State, caller: &Caller, query: &Query) -> Outcome {
    if state.is_hidden(query.inode()) {
        return Err(Refusal::Stale);
    }
    match query.inode().volume() {
        Some(volume) => crate::volumes::query(state, volume, caller, query),
        None => query_tables(state, caller, query),
    }
}

pub(crate) fn query_tables(state: &State, caller: &Caller, query: &Query) -> Outcome {
    match query {
        Query::Lookup { parent, name } => {
            permission::may_search(caller, state.namespace.directory(*parent)?)?;
            let (key, inode) = state.find(*parent, name)?;
            if !state.layout.owns(inode) {
                let kind = state.namespace.entries().get(&key).ok_or(Refusal::NotFound)?.kind();
                return Ok(Answer::Elsewhere { inode, kind });
            }
            state.attr(inode).map(Answer::Attr).ok_or(Refusal::Stale)
        }
        Query::GetAttr { inode } => state.attr(*inode).map(Answer::Attr).ok_or(Refusal::Stale),
        Query::Map { inode, offset, length } => map(state, *inode, *offset, *length),
        Query::ReadDir { directory, cookie, limit } => {
            permission::may(caller, state.namespace.directory(*directory)?, Access::READ)?;
            list(state, *directory, *cookie, *limit)
        }
        Query::ReadLink { inode } => match state.namespace.targets().get(inode) {
            Some(link) => link.target().map(Answer::Target),
            None if state.namespace.inodes().get(inode).is_some() => Err(Refusal::Invalid),
            None => Err(Refusal::Stale),
        },
        Query::Parent { directory } => {
            let record = state.namespace.directory(*directory)?;
            permission::may_search(caller, record)?;
            Ok(Answer::Parent(record.parent()))
        }
        Query::Access { inode, access } => {
            let record = state.namespace.inode_with_acl(*inode)?;
            permission::may(caller, record, *access)?;
            Ok(Answer::Attr(record.attr(*inode)))
        }
        Query::GetXattr { inode, name } => {
            let record = state.namespace.inode_with_acl(*inode)?;
            record.rights().may_get_xattr(caller, name, record.acl)?;
            if let Some(kind) = name.acl_kind() {
                let acl = state.namespace.acl(*inode, &record, kind).ok_or(Refusal::NoAttribute)?;
                return Ok(Answer::Value(acl.encode()));
            }
            let xattr =
                state.namespace.xattrs().get(&XattrKey::new(*inode, name)).ok_or(Refusal::NoAttribute)?;
            Ok(Answer::Value(Bytes::copy_from_slice(&xattr.0)))
        }
        Query::ListXattr { inode } => {
            let record = state.namespace.inodes().get(inode).ok_or(Refusal::Stale)?;
            // The names were validated on creation and on restore from an image.
            let names = state.namespace.xattrs_of(*inode).map(|(key, _)| XattrName::new(key.name().to_vec()));
            let mut names: Vec<XattrName> = names.collect::<Result<_, _>>()?;
            names.retain(|name| name.space() != XattrNamespace::Trusted || caller.is_root());
            names.extend(record.acls.kinds().map(XattrName::from));
            names.sort();
            Ok(Answer::XattrNames(names))
        }
        Query::GetLock { inode, session, lock } => {
            state.namespace.inodes().get(inode).ok_or(Refusal::Stale)?;
            let found = state.locks.conflicting_lock(*inode, *session, lock);
            Ok(Answer::Lock(found.map(|(_, lock)| lock)))
        }

        Query::Usage { directory } => {
            let record = state.namespace.directory(*directory)?;
            permission::may(caller, record, Access::READ)?;
            let retention = record.retention();
            Ok(Answer::Usage {
                totals: state.totals(*directory),
                quota: state.quotas.get(*directory),
                retention,
            })
        }
        Query::Space { inode } => space(state, *inode, &|_| true),
    }
}

/// The tightest limits of the quotas that the caller may see.
pub fn space(state: &State, inode: InodeId, is_shown: &dyn Fn(InodeId) -> bool) -> Outcome {
    state.namespace.inodes().get(&inode).ok_or(Refusal::Stale)?;
    let [bytes, inodes] = state.shown_limits(inode, is_shown);
    Ok(Answer::Space { bytes, inodes })
}

/// The intents whose transactions may have changed the result of a query already. If there are any, the result is
/// valid only once their coordinators have confirmed that they were uncommitted.
pub fn intents_met(state: &State, query: &Query) -> BTreeSet<IntentId> {
    if plant!("read-ignores-intent", state.transactions.intents_table().is_empty(), true) {
        return BTreeSet::new();
    }
    // A change of a name changes the times and the version of its directory.
    let depends_on_names = matches!(
        query,
        Query::Lookup { .. } | Query::GetAttr { .. } | Query::Access { .. } | Query::ReadDir { .. }
    );
    let items = items_read(state, query);
    let locks = items.iter().flat_map(|item| state.blockers(item)).filter(|(held, _)| held.may_change());
    let relevant = locks.filter(|(held, _)| depends_on_names || held.aspect == Aspect::Whole);
    relevant.map(|(_, intent)| *intent).collect()
}

/// The items that the result of a query may depend on.
pub fn items_read(state: &State, query: &Query) -> Vec<Item> {
    let Query::Lookup { parent, name } = query else { return vec![Item::contents(query.inode())] };
    let found = state.find(*parent, name).ok().map(|(_, inode)| Item::contents(inode));
    found.into_iter().chain([Item::name(*parent, name)]).collect()
}

/// Lists the entries with cookies greater than `cookie`, whether or not that cookie's entry still exists.
fn list(state: &State, directory: InodeId, cookie: u64, limit: u32) -> Outcome {
    let limit = limit.min(limit!(SHORT_ENTRIES_MAX, 2)) as usize;
    let limit = plant!("control-short-listings", limit, limit.div_ceil(2));
    let listed = state.namespace.entries_after(directory, cookie).take(limit);
    // The names were validated on creation and on restore from an image.
    let listed = listed.map(|(cookie, entry)| DirEntry {
        cookie,
        name: entry.name(),
        inode: entry.inode(),
        kind: entry.kind(),
    });
    let entries = DirPage::fill(listed, PAGE_BYTES_MAX);
    let last = entries.last().map_or(cookie, |last| last.cookie);
    let end = state.namespace.entries_after(directory, last).next().is_none();
    assert!(entries.len() <= limit && entries.bytes().len() <= PAGE_BYTES_MAX, "the reply size is bounded");
    assert!(entries.iter().is_sorted_by_key(|entry| entry.cookie), "a listing is sorted by cookie");
    Ok(Answer::Entries { entries, end })
}

/// Returns the extents and slices of a range, as many as fit in one reply.
fn map(state: &State, inode: InodeId, offset: u64, length: u64) -> Outcome {
    let attr = state.attr(inode).ok_or(Refusal::Stale)?;
    let end = offset.saturating_add(length);
    let extents = state.extents_in(inode, offset, end).filter_map(|extent| extent.clipped(offset, end));
    map_of(state, attr, extents, offset..end)
}

/// Like [`map`], given all extents of the range.
pub(crate) fn map_of(
    state: &State,
    attr: Attr,
    all: impl Iterator<Item = FileExtent>,
    range: Range<u64>,
) -> Outcome {
    match attr.kind {
        FileKind::Regular => {}
        FileKind::Directory => return Err(Refusal::IsDirectory),
        _ => return Err(Refusal::Invalid),
    }
    let Range { start: offset, mut end } = range;
    let limit = plant!("control-short-maps", limit!(EXTENTS_MAX, 3), 1);
    let (mut extents, mut slices, mut inline) = (Vec::<FileExtent>::new(), BTreeSet::<SliceId>::new(), 0);
    for extent in all {
        if !slices.contains(&extent.slice) {
            inline += state.data.inline().get(&extent.slice).map_or(0, |record| record.bytes.len());
        }
        if extents.len() == limit || (inline > limit!(INLINE_BYTES, 1) && !extents.is_empty()) {
            probe!("a map needs several replies");
            end = extent.offset;
            break;
        }
        slices.insert(extent.slice);
        extents.push(extent);
    }
    assert!(extents.iter().all(|extent| extent.offset >= offset && extent.end() <= end), "within the range");
    // The server adds the slices that are borrowed from other groups.
    let slices = slices.into_iter().filter_map(|slice| state.data.resolve_slice(slice)).collect();
    Ok(Answer::Map { attr, extents, slices, end })
}
