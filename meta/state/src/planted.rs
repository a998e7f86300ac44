//! The wrong code of planted bugs that need more than one line. None of it runs unless its bug is active.

#![allow(dead_code, unused_mut, reason = "unused in builds without planted bugs")]

use crate::command::{Plan, Reply};
use crate::sessions::SessionRequest;
use crate::{
    AnswerKey, Edit, EntryKey, EntryRecord, Inode, IntentId, Keyed, Live, LockTable, SessionRecord,
    SliceState, State, StateTable, SymlinkTarget,
};
use mooseng_core::id::{IdKind, InodeId, SessionId, SliceId};
use mooseng_core::namespace::{FileKind, Name, Outcome, Target};
use mooseng_core::plant;

/// Changes the state that an image is about to serialize, if such a bug is active.
pub(crate) fn in_image(mut state: State) -> State {
    plant!("snapshot-without-sessions", (), drop_sessions(&mut state));
    plant!("snapshot-without-counters", (), state.counters = StateTable::default());
    plant!("snapshot-drops-links", (), drop_links(&mut state));
    plant!("image-without-inline-data", (), state.inline = StateTable::default());
    plant!("snapshot-without-intents", (), state.intents = StateTable::default());
    state
}

fn drop_sessions(state: &mut State) {
    (state.sessions, state.answers) = (StateTable::default(), StateTable::default());
    (state.caching, state.locks) = (StateTable::default(), LockTable::default());
}

fn drop_links(state: &mut State) {
    let linked = state.inodes.iter().filter(|(_, inode)| !inode.is_directory() && inode.links > 1);
    for id in linked.map(|(id, _)| *id).collect::<Vec<_>>() {
        state.inodes.change(&id, |inode| inode.links = 1);
    }
}

/// Brings an ended session back, and executes its request.
pub(crate) fn recreate(
    state: &mut State,
    session: SessionId,
    index: u64,
    execute: impl FnOnce(&mut State) -> Outcome,
) -> Reply {
    state.scalars.next_session = state.scalars.next_session.max(session.0 + 1);
    let mut nonce = [0; 16];
    nonce[..8].copy_from_slice(&session.0.to_le_bytes());
    state.nonces.insert(nonce, session);
    state.sessions.insert(session, SessionRecord { nonce, low_water: 1 });
    Reply::Outcome { outcome: execute(state), index }
}

pub(crate) fn truncated(target: &Target) -> SymlinkTarget {
    let start: Vec<u8> = target.as_bytes().iter().copied().take(9).collect();
    SymlinkTarget::new(&Target::new(start).expect("the start of a target is valid"))
}

pub(crate) fn add_dangling_entry(state: &mut State, region: u8, key: EntryKey, name: &Name) {
    let dangling = InodeId::new(region, IdKind::File, key.directory.slot(), 1).unwrap_or(key.directory);
    state.entries.insert(key, EntryRecord::new(name, dangling, FileKind::Regular));
}

pub(crate) fn is_pending_or_garbage(state: &State, slice: SliceId) -> bool {
    !matches!(state.slice_state(slice), SliceState::Unknown | SliceState::Live | SliceState::Inline)
}

/// Overlooks the cuts of deleted files.
pub(crate) fn has_cuts_in_files(state: &State) -> bool {
    state.cuts.iter().any(|(border, _)| state.inodes.get(&border.inode).is_some())
}

/// How many references a deleted extent drops: one too many if only a page of the slice remains.
pub(crate) fn references(state: &State, slice: SliceId) -> u32 {
    let has_one_page = |live: &Live| live.extents == 2 && live.referred <= 4_096;
    1 + u32::from(state.live.get(&slice).is_some_and(has_one_page))
}

/// Creates the remote directory of an aborted `mkdir`.
pub(crate) fn keep_new_directory(state: &mut State, intent: IntentId, is_aborted: bool) {
    let items =
        state.intents.get(&intent).filter(|_| is_aborted).into_iter().flat_map(|intent| &intent.items);
    if let Some(key) =
        items.map(|item| item.inode).find(|id| id.kind() == IdKind::Directory && state.attr(*id).is_none())
    {
        let inode = Keyed { key, record: Inode::directory(InodeId::ROOT, 0o755, 0, 0, state.time()) };
        state.edit_all(&[Edit::CreateDirectory { inode, acls: Vec::new() }], |time| time);
    }
}

/// Forgets that a transaction was refused, so a repeated request runs again.
pub(crate) fn forget_refusal(state: &mut State, request: &SessionRequest, plan: &Plan, reply: &Reply) {
    if plan.transaction.is_some() && matches!(reply, Reply::Outcome { outcome: Err(_), .. }) {
        state.answers.remove(&AnswerKey { session: request.session, sequence: request.sequence });
    }
}
