//! Validation of commits.

use super::slice::REMOTE_DIGEST;
use crate::{Result, SliceState, State};
use mooseng_core::blocks::{Codec, is_stored_length};
use mooseng_core::extent::{COMMIT_EXTENTS_MAX, COMMIT_SLICES_MAX, INLINE_BYTES_MAX, SIZE_MAX};
use mooseng_core::id::{InodeId, ServerId, SessionId, SliceId};
use mooseng_core::key::SliceSecret;
use mooseng_core::namespace::{FileExtent, NewSlice, Refusal};
use mooseng_core::probe;
use std::collections::{BTreeMap, BTreeSet};

/// Validates new slices and their extents. The extents must refer to exactly these slices.
pub(crate) fn check(
    state: &State,
    session: SessionId,
    inode: InodeId,
    slices: &[NewSlice],
    extents: &[FileExtent],
) -> Result<()> {
    if slices.len() > COMMIT_SLICES_MAX || extents.is_empty() || extents.len() > COMMIT_EXTENTS_MAX {
        return Err(Refusal::Invalid);
    }
    let mut lengths: BTreeMap<SliceId, u32> = BTreeMap::new();
    for info in slices {
        let duplicate = lengths.insert(info.slice, info.plain_length).is_some();
        if duplicate || info.slice.slot() != inode.slot() || !is_well_formed(info) {
            return Err(Refusal::Invalid);
        }
    }
    let inline: usize = slices.iter().map(|info| info.inline.len()).sum();
    if inline > INLINE_BYTES_MAX as usize {
        return Err(Refusal::Invalid);
    }
    let mut referred = BTreeSet::new();
    for extent in extents {
        let length = lengths.get(&extent.slice).ok_or(Refusal::Invalid)?;
        if !extent.is_valid() || extent.slice_end() > u64::from(*length) {
            return Err(Refusal::Invalid);
        }
        referred.insert(extent.slice);
    }
    if referred.len() != slices.len() {
        return Err(Refusal::Invalid);
    }
    if slices.iter().any(|info| !may_commit(state, session, info.slice)) {
        return Err(Refusal::NotPending);
    }
    slices.iter().try_for_each(|info| check_parts(state, info))
}

/// Validates a slice that replaces inline slices or a stored one.
pub(super) fn check_replacement(state: &State, session: SessionId, info: &NewSlice) -> Result<()> {
    if info.is_inline() || !is_consistent(info) {
        return Err(Refusal::Invalid);
    }
    if !may_commit(state, session, info.slice) {
        return Err(Refusal::NotPending);
    }
    check_parts(state, info)
}

/// May this session make the slice live?
pub(crate) fn is_usable(state: &State, session: SessionId, info: &NewSlice) -> bool {
    is_well_formed(info)
        && info.inline.len() <= INLINE_BYTES_MAX as usize
        && may_commit(state, session, info.slice)
        && check_parts(state, info).is_ok()
}

/// A part on a retired server is lost, although its writer saw it become durable.
fn check_parts(state: &State, info: &NewSlice) -> Result<()> {
    if info.parts.iter().flatten().any(|server| state.disks.mode(*server).refuses_parts()) {
        probe!("a commit names a retired chunk server");
        return Err(Refusal::ServerRetired);
    }
    match info.parts.iter().flatten().count() {
        // Its bytes are in the log.
        _ if info.is_inline() => Ok(()),
        0 => Err(Refusal::NotStored),
        durable if durable < usize::from(info.class.parts_to_commit()) => Err(Refusal::NoSpace),
        _ => Ok(()),
    }
}

fn may_commit(state: &State, session: SessionId, slice: SliceId) -> bool {
    state.slice_state(slice) == SliceState::Pending(session)
}

fn is_well_formed(info: &NewSlice) -> bool {
    is_consistent(info) && !info.format.in_bucket
}

/// A stored slice has one entry per part of its class, on distinct servers. An inline slice has its bytes
/// instead.
fn is_consistent(info: &NewSlice) -> bool {
    let is_sealed = info.format.key.is_some();
    let has_its_key = matches!((is_sealed, info.key), (true, Some(SliceSecret::Wrapped(_))) | (false, None));
    let is_stand_in = info.digest == Some(REMOTE_DIGEST) || info.stored_as.is_some();
    if is_stand_in || info.plain_length == 0 || !has_its_key {
        return false;
    }
    if info.is_inline() {
        return info.format.codec == Codec::None
            && info.length == info.plain_length
            && info.inline.len() == info.length as usize;
    }
    let servers: BTreeSet<ServerId> = info.parts.iter().flatten().copied().collect();
    is_stored_length(info.format.codec, is_sealed, info.plain_length, info.length)
        && servers.iter().all(|server| server.is_bucket() == info.format.in_bucket)
        && (!info.format.in_bucket || (is_sealed && info.parts.len() == 1))
        && info.parts.len() == usize::from(info.class.parts())
        && servers.len() == info.parts.iter().flatten().count()
        && !servers.contains(&ServerId(0))
        && info.inline.is_empty()
}

/// Returns a commit's extents at their final offsets. Appends move to the end of the file and are split at
/// chunk boundaries.
pub(crate) fn placed(extents: &[FileExtent], size: u64, append: bool) -> Result<Vec<FileExtent>> {
    let base = extents.first().map_or(0, |first| first.offset);
    if !append || base == size {
        return Ok(extents.to_vec());
    }
    probe!("an append is moved to the end of the file");
    let mut placed = Vec::with_capacity(extents.len() + 1);
    for extent in extents {
        let offset = extent.offset.checked_sub(base).and_then(|distance| size.checked_add(distance));
        let offset = offset.ok_or(Refusal::Invalid)?;
        if offset.saturating_add(u64::from(extent.length)) > SIZE_MAX {
            return Err(Refusal::Invalid);
        }
        placed.extend(extent.moved(offset));
    }
    Ok(placed)
}
