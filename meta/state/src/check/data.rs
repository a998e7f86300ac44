//! Checks the invariants of extents and slices.

use super::Defects;
use crate::{SliceState, State, Usage};
use mooseng_core::id::{InodeId, SliceId};
use mooseng_core::namespace::{FileExtent, FileKind};
use std::collections::BTreeMap;

/// Checks that the cuts of a file do not overlap, even if the file was removed.
fn check_cuts(state: &State) -> Result<(), String> {
    let mut before = None;
    for (border, cut) in state.data.cuts().iter() {
        let overlaps = before.is_some_and(|(inode, end)| inode == border.inode && end > cut.from);
        if overlaps || cut.from >= border.end {
            let inode = border.inode;
            return Err(format!("{inode:?}: a cut from {} to {} is empty or overlaps", cut.from, border.end));
        }
        before = Some((border.inode, border.end));
    }
    Ok(())
}

/// Totals over the extents of one file.
#[derive(Default)]
struct Covered {
    bytes: u64,
    end: u64,
}

pub(super) fn check_extents(state: &State, defects: &mut Defects) {
    defects.add(None, check_cuts(state));
    let mut files: BTreeMap<InodeId, Covered> = BTreeMap::new();
    let mut check_extent = |inode: InodeId, extent: FileExtent| {
        let file = files.entry(inode).or_default();
        file.bytes += u64::from(extent.length);
        let error = |what: &str| Err(format!("{extent:?} of {inode}: {what}"));
        let Some(attr) = state.storage_attr(inode) else { return error("the file does not exist") };
        if attr.kind != FileKind::Regular {
            return error("not a file");
        }
        if !extent.is_valid() {
            return error("invalid extent");
        }
        if extent.end() > attr.size {
            return error("extends past the end of the file");
        }
        let Some(used) = state.data.slice_use(inode, extent.slice) else {
            return error("the slice is not live");
        };
        if extent.slice_end() > u64::from(used.length) {
            return error("extends past the end of the slice");
        }
        if extent.offset < file.end {
            return error("overlaps the previous extent");
        }
        file.end = extent.end();
        Ok(())
    };
    state.extents().for_each(|(inode, extent)| defects.add(inode, check_extent(inode, extent)));
    for (inode, record) in state.namespace.inodes().iter() {
        let covered = files.get(inode).map_or(0, |file| file.bytes);
        if record.covered() != covered {
            let text = format!("{inode}: extents cover {covered} bytes, not {}", record.covered());
            defects.add(*inode, Err(text));
        }
    }
}

/// Checks that exactly the inline slices have data in the state, and that their extents are indexed.
pub(super) fn check_inline(state: &State) -> Result<(), String> {
    let mut count = 0;
    for (slice, live) in state.data.live().iter().filter(|(_, live)| live.is_inline()) {
        let bytes = state.data.inline().get(slice).map_or(0, |record| record.bytes.len());
        if bytes != live.length as usize {
            return Err(format!("slice {slice} has length {}, but {bytes} inline bytes", live.length));
        }
        count += 1;
    }
    if count != state.data.inline().len() {
        return Err("the state has bytes of a slice that is not inline".into());
    }
    let referring =
        state.data.extents().iter().filter(|(_, extent)| state.data.inline().get(&extent.slice).is_some());
    let referring: Vec<_> = referring.map(|(key, extent)| (extent.slice, key)).collect();
    let found = referring.iter().filter(|extent| state.data.inline_extents().contains(extent)).count();
    if found != referring.len() || found != state.data.inline_extents().len() {
        return Err(format!("{} extents refer to inline slices, but {found} are indexed", referring.len()));
    }
    Ok(())
}

pub(super) fn check_slices(state: &State) -> Result<(), String> {
    let data = &state.data;
    let mut extents: BTreeMap<SliceId, (u32, u64)> = BTreeMap::new();
    let own = data.all_extents().filter(|(inode, extent)| inode.slot() == extent.slice.slot());
    let loans = data.loans().filter_map(|(slice, _)| Some((slice, data.resolve_record(slice)?.plain_length)));
    for (slice, length) in own.map(|(_, extent)| (extent.slice, extent.length)).chain(loans) {
        let (count, bytes) = extents.entry(data.stored_id(slice)).or_default();
        *count += 1;
        *bytes += u64::from(length);
    }
    let granted = |slice: SliceId| {
        let next = data.next_slice_counter(&state.backups, &state.layout, slice.slot());
        if slice.counter() < next {
            Ok(())
        } else {
            Err(format!("slice {slice} exists, and will be allocated again"))
        }
    };
    for (slice, live) in data.live().iter() {
        granted(*slice)?;
        let (referring, bytes) = extents.get(slice).copied().unwrap_or_default();
        let is_held = data.is_held(*slice);
        if (referring == 0) != is_held || referring + u32::from(is_held) != live.extents {
            return Err(format!("slice {slice} counts {} extents, but there are {referring}", live.extents));
        }
        if live.referred != u32::MAX && u64::from(live.referred) != bytes {
            return Err(format!("slice {slice} counts {} live bytes, but there are {bytes}", live.referred));
        }
        let parts = live.servers.iter().count();
        if !live.is_inline() && parts != usize::from(live.class.parts()) {
            return Err(format!("slice {slice} has the wrong number of parts for its class"));
        }
        if data.garbage_table().get(slice).is_some() || data.pending_table().get(slice).is_some() {
            return Err(format!("slice {slice} is live, and {:?} too", state.slice_state(*slice)));
        }
    }
    check_usage(state)?;
    data.check_part_index()?;
    data.check_formats()?;
    data.check_aliases()?;
    if let Some((slice, _)) =
        data.slice_marks().iter().find(|(slice, _)| data.resolve_record(**slice).is_none())
    {
        return Err(format!("slice {slice} has a mark, but is not live"));
    }
    for (slice, _) in data.garbage_table().iter() {
        granted(*slice)?;
        if data.pending_table().get(slice).is_some() {
            return Err(format!("slice {slice} is both garbage and pending"));
        }
    }
    for (slice, pending) in data.pending_table().iter() {
        granted(*slice)?;
        if state.sessions.records().get(&pending.session).is_none() {
            return Err(format!("slice {slice} is pending for {:?}, which does not exist", pending.session));
        }
        if data.pending_of().get(&(pending.session, *slice)).is_none() {
            return Err(format!("slice {slice} is missing from its session's pending index"));
        }
        assert_eq!(state.slice_state(*slice), SliceState::Pending(pending.session));
    }
    if data.pending_table().len() != data.pending_of().len() {
        return Err("the pending index has a slice that is not pending".into());
    }
    Ok(())
}

fn check_usage(state: &State) -> Result<(), String> {
    let (mut usage, mut held) = (Usage::default(), 0);
    for (slice, live) in state.data.live().iter() {
        if state.data.is_held(*slice) && !live.is_inline() {
            (usage.held, held) = (usage.held + u64::from(live.stored()), held + 1);
            continue;
        }
        usage.stored += u64::from(live.stored());
        usage.dead += u64::from(live.dead());
        usage.inline += u64::from(live.inline_bytes());
    }
    if held != state.data.held_count() {
        return Err("a slice is held for a backup, but is not on chunk servers".into());
    }
    if usage != state.data.usage() {
        return Err(format!("slices take {usage:?}, not {:?}", state.data.usage()));
    }
    if *state.data.usage_table() != state.data.count_usage() {
        return Err("a slice counts in the usage of another slot".into());
    }
    Ok(())
}
