//! What always holds of extents and slices.

use super::super::{SliceState, State, Usage};
use mooseng_core::id::{InodeId, SliceId};
use mooseng_core::namespace::FileKind;
use std::collections::BTreeMap;

pub(super) fn check_tables(state: &State) -> Result<(), String> {
    state.extents.check()?;
    state.cuts.check()?;
    state.live.check()?;
    state.pending.check()?;
    state.condemned.check()?;
    state.inline.check()?;
    state.inline_extents.check()?;
    state.slice_counters.check()?;
    state.chunk_servers.check()?;
    state.pending_of.check()
}

/// Cuts of a file do not overlap, not even where it is gone.
fn check_cuts(state: &State) -> Result<(), String> {
    let mut before = None;
    for (border, cut) in state.cuts.iter() {
        let overlaps = before.is_some_and(|(inode, end)| inode == border.inode && end > cut.from);
        if overlaps || cut.from >= border.end {
            return Err(format!("{:?}: a cut from {} to {} cannot be", border.inode, cut.from, border.end));
        }
        before = Some((border.inode, border.end));
    }
    Ok(())
}

/// What the extents of one file come to.
#[derive(Default)]
struct Covered {
    bytes: u64,
    end: u64,
}

pub(super) fn check_extents(state: &State) -> Result<(), String> {
    check_cuts(state)?;
    let mut files: BTreeMap<InodeId, Covered> = BTreeMap::new();
    for (inode, extent) in state.extents() {
        let wrong = |what: &str| Err(format!("{extent:?} of {inode:?}: {what}"));
        let Some(held) = state.inodes.get(&inode) else { return wrong("the file does not exist") };
        if held.kind != FileKind::Regular {
            return wrong("not a file");
        }
        if !extent.is_possible() {
            return wrong("no such extent can be");
        }
        if extent.end() > held.size() {
            return wrong("it lies behind the end of the file");
        }
        let Some(live) = state.live.get(&extent.slice) else { return wrong("the slice is not live") };
        if extent.slice_end() > u64::from(live.length) {
            return wrong("it lies behind the end of the slice");
        }
        let file = files.entry(inode).or_default();
        if extent.offset < file.end {
            return wrong("it lies over the one before");
        }
        file.end = extent.end();
        file.bytes += u64::from(extent.length);
    }
    for (inode, held) in state.inodes.iter() {
        let covered = files.get(inode).map_or(0, |file| file.bytes);
        if held.covered() != covered {
            return Err(format!("{inode:?}: extents cover {covered} bytes, not {}", held.covered()));
        }
    }
    Ok(())
}

/// Every inline slice has its bytes, nothing else has any, and its extents are found by its number.
pub(super) fn check_inline(state: &State) -> Result<(), String> {
    let mut count = 0;
    for (slice, live) in state.live.iter().filter(|(_, live)| live.is_inline()) {
        let held = state.inline.get(slice).map_or(0, |held| held.bytes.len());
        if held != live.length as usize {
            return Err(format!("{slice:?} has {} bytes in the state, and {held} are there", live.length));
        }
        count += 1;
    }
    if count != state.inline.len() {
        return Err("the state has bytes of a slice that is not inline".into());
    }
    let referring = state.extents.iter().filter(|(_, extent)| state.inline.get(&extent.slice).is_some());
    let referring: Vec<_> = referring.map(|(key, extent)| (extent.slice, key)).collect();
    let found = referring.iter().filter(|extent| state.inline_extents.contains(extent)).count();
    if found != referring.len() || found != state.inline_extents.len() {
        return Err(format!("{} extents refer to inline slices, and {found} are found", referring.len()));
    }
    Ok(())
}

pub(super) fn check_slices(state: &State) -> Result<(), String> {
    let mut extents: BTreeMap<SliceId, (u32, u64)> = BTreeMap::new();
    for (_, extent) in state.held_extents() {
        let (count, bytes) = extents.entry(extent.slice).or_default();
        *count += 1;
        *bytes += u64::from(extent.length);
    }
    let granted = |slice: SliceId| {
        let next = state.slice_counters.get(&slice.slot().get()).map_or(1, |counter| counter.0);
        if slice.counter() < next {
            Ok(())
        } else {
            Err(format!("{slice:?} exists, and will be given again"))
        }
    };
    for (slice, live) in state.live.iter() {
        granted(*slice)?;
        let (referring, bytes) = extents.get(slice).copied().unwrap_or_default();
        if referring == 0 || referring != live.extents {
            return Err(format!("{slice:?} counts {} extents, and there are {referring}", live.extents));
        }
        if live.referred != u32::MAX && u64::from(live.referred) != bytes {
            return Err(format!("{slice:?} counts {} live bytes, and there are {bytes}", live.referred));
        }
        let parts = live.servers.iter().count();
        if !live.is_inline() && parts != usize::from(live.class.parts()) {
            return Err(format!("{slice:?} has another number of parts than its class"));
        }
        if state.condemned.get(slice).is_some() || state.pending.get(slice).is_some() {
            return Err(format!("{slice:?} is live, and {:?} too", state.slice_state(*slice)));
        }
    }
    let usage = state.live.iter().fold(Usage::default(), |usage, (_, live)| Usage {
        stored: usage.stored + u64::from(live.stored()),
        dead: usage.dead + u64::from(live.dead()),
        inline: usage.inline + u64::from(live.length - live.stored()),
    });
    if usage != state.usage {
        return Err(format!("slices take {usage:?}, not {:?}", state.usage));
    }
    for (slice, _) in state.condemned.iter() {
        granted(*slice)?;
        if state.pending.get(slice).is_some() {
            return Err(format!("{slice:?} is condemned and pending"));
        }
    }
    for (slice, pending) in state.pending.iter() {
        granted(*slice)?;
        if state.sessions.get(&pending.session).is_none() {
            return Err(format!("{slice:?} is pending for {:?}, which does not exist", pending.session));
        }
        if state.pending_of.get(&(pending.session, *slice)).is_none() {
            return Err(format!("{slice:?} is not found by its session"));
        }
        assert_eq!(state.slice_state(*slice), SliceState::Pending(pending.session));
    }
    if state.pending.len() != state.pending_of.len() {
        return Err("a session finds a slice that is not pending".into());
    }
    Ok(())
}
