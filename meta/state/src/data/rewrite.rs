//! The rewrite stores a slice in another format, and changes no extent. So all that share the slice go on sharing it.
//!
//! ```text
//!   extents, loans and marks ──► first ID ──alias──► stored ID ──► record, key and parts
//! ```
//!
//! A second rewrite replaces the alias, which ends with the slice's last reference. The old record ends like any other,
//! so a backup may hold one under the first ID. Repair, inventories and garbage collection see only stored IDs.

use super::rules;
use crate::apply::ApplyContext;
use crate::{Data, FileChange, Live, SliceTime, State, fields};
use mooseng_core::id::SliceId;
use mooseng_core::namespace::{Answer, NewSlice, Outcome, Refusal, SliceInfo};
use mooseng_core::probe;
use mooseng_meta_store::keyed_records;

/// The stored ID of a rewritten slice. Its key is the first ID.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Alias(pub(super) SliceId);

fields!(struct Alias { 0 });
keyed_records! { 22 => Alias: SliceId, }

/// A compare-and-swap: unless files still refer to the record `old`, the new slice becomes garbage.
pub(crate) fn rewrite(state: &mut State, ctx: &ApplyContext<'_>, old: SliceId, new: &NewSlice) -> Outcome {
    if old.slot() != new.slice.slot() {
        return Err(Refusal::Invalid);
    }
    rules::check_replacement(state, ctx.session, new)?;
    // Unlike a commit, a rewrite needs all parts.
    if new.parts.contains(&None) {
        return Err(Refusal::NoSpace);
    }
    let Some(record) = state.data.rewritable(old).cloned() else {
        state.make_live(new);
        state.data.release(&state.backups, new.slice);
        return Ok(Answer::Done);
    };
    if record.plain_length != new.plain_length || record.format().class != new.format.class {
        return Err(Refusal::Invalid);
    }
    probe!("a slice is rewritten");
    let first = state.data.first_id(old);
    state.make_live_since(new, record.time);
    state.data.set_references(new.slice, record.extents, record.referred);
    state.data.set_references(old, 1, 0);
    state.data.set_alias(first, new.slice);
    state.data.end_record(&state.backups, old);
    if record.format().in_bucket {
        // Compaction may have left it alone so far.
        state.data.recent_files.push(FileChange::Thinned(first.slot(), first));
    }
    Ok(Answer::Done)
}

impl Data {
    /// The ID of the record and the parts of a slice that extents name.
    pub fn stored_id(&self, slice: SliceId) -> SliceId {
        self.aliases.get(&slice).map_or(slice, |alias| alias.0)
    }

    /// The reverse of [`Self::stored_id`].
    pub fn first_id(&self, stored: SliceId) -> SliceId {
        self.first_ids.get(&stored).copied().unwrap_or(stored)
    }

    /// The record of a slice that extents name.
    pub fn resolve_record(&self, slice: SliceId) -> Option<&Live> {
        self.live.get(&self.stored_id(slice))
    }

    /// Describes a slice that extents name, for a reader.
    pub fn resolve_slice(&self, slice: SliceId) -> Option<SliceInfo> {
        let stored = self.stored_id(slice);
        Some(SliceInfo { slice, stored_as: (stored != slice).then_some(stored), ..self.slice(stored)? })
    }

    /// The record with this stored ID, if it has parts and files refer to it.
    pub fn rewritable(&self, stored: SliceId) -> Option<&Live> {
        self.live.get(&stored).filter(|live| !live.is_inline() && !live.is_remote() && !self.is_held(stored))
    }

    pub(super) fn set_alias(&mut self, first: SliceId, stored: SliceId) {
        self.remove_alias(first);
        self.aliases.insert(first, Alias(stored));
        self.first_ids.insert(stored, first);
    }

    pub(super) fn remove_alias(&mut self, first: SliceId) {
        if let Some(Alias(stored)) = self.aliases.remove(&first) {
            self.first_ids.remove(&stored);
        }
    }

    fn set_references(&mut self, stored: SliceId, extents: u32, referred: u32) {
        self.live.change(&stored, |live| {
            self.usage.subtract(stored.slot(), (), live.usage());
            live.extents = extents;
            live.referred = referred;
            self.usage.add(stored.slot(), (), live.usage());
        });
    }

    pub(crate) fn check_aliases(&self) -> Result<(), String> {
        for (&first, &Alias(stored)) in self.aliases.iter() {
            if self.rewritable(stored).is_none()
                || self.first_id(stored) != first
                || stored.slot() != first.slot()
            {
                return Err(format!("slice {first} was rewritten as {stored}, which is not its live record"));
            }
        }
        if self.aliases.len() != self.first_ids.len() {
            return Err("the index of aliases has a slice that was not rewritten".into());
        }
        Ok(())
    }

    /// Lets the age of a slice count from `time`, if that is later.
    pub(crate) fn renew(&mut self, slice: SliceId, time: SliceTime) {
        let stored = self.stored_id(slice);
        if self.rewritable(stored).is_some() {
            self.live.change(&stored, |live| live.time = live.time.max(time));
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::command::{CommandKind, GroupCommand};
    use crate::fixtures::{apply_next, create, mutate, overwrite, rewrite, with_file};
    use crate::image::{image, restore};
    use crate::{SliceState, State, check};
    use mooseng_core::class::SliceFormat;
    use mooseng_core::history::View;
    use mooseng_core::id::{InodeId, ServerId, SessionId};
    use mooseng_core::namespace::{Answer, NewSlice, Op, Refusal};

    const SESSION: SessionId = SessionId(1);

    fn assert_consistent(state: &State) {
        let restored = restore(image(state)).unwrap();
        assert_eq!((check(state), check(&restored)), (Ok(()), Ok(())));
        assert_eq!(restored.data.usage(), state.data.usage());
    }

    #[test]
    fn references_and_marks_follow_two_rewrites_while_a_backup_holds_the_first_record() {
        let (mut state, source) = with_file();
        let first = overwrite(&mut state, source);
        let inode = create(&mut state, InodeId::ROOT, "copy");
        let copy =
            Op::CopyRange { source, source_view: View::Live, source_offset: 0, inode, offset: 0, length: 30 };
        mutate(&mut state, SESSION, copy).unwrap();
        apply_next(&mut state, CommandKind::Groups(GroupCommand::Barrier { backup: Some(1) }));
        let [second, third] = [(); 2].map(|()| {
            let old = state.data.resolve_slice(first).unwrap();
            rewrite(&mut state, &old, old.format)
        });
        assert_consistent(&state);
        assert!(state.data.is_held(first) && state.slice_state(second) == SliceState::Garbage);
        assert_eq!(state.data.resolve_slice(first).unwrap().stored_as, Some(third));

        state.data.end_hold(first);
        mutate(&mut state, SESSION, Op::Punch { inode: source, offset: 0, length: 100 }).unwrap();
        assert_consistent(&state);
        assert!(state.is_mixed_for(inode, first));
        assert_eq!((state.data.usage().stored, state.data.usage().dead), (100, 70));

        mutate(&mut state, SESSION, Op::Punch { inode, offset: 0, length: 30 }).unwrap();
        assert_consistent(&state);
        assert_eq!((state.slice_state(third), state.data.format_totals().count()), (SliceState::Garbage, 0));
    }

    #[test]
    fn the_later_of_two_rewrites_of_one_record_becomes_garbage() {
        let (mut state, file) = with_file();
        let first = overwrite(&mut state, file);
        apply_next(&mut state, CommandKind::Groups(GroupCommand::Barrier { backup: Some(1) }));
        let old = state.data.slice(first).unwrap();
        let [winner, loser] = [(); 2].map(|()| rewrite(&mut state, &old, old.format));
        assert_eq!((state.data.stored_id(first), state.slice_state(loser)), (winner, SliceState::Garbage));
        assert_consistent(&state);
    }

    #[test]
    fn a_rewrite_needs_all_parts_and_keeps_length_and_class() {
        let (mut state, inode) = with_file();
        let old = overwrite(&mut state, inode);
        let granted = mutate(&mut state, SESSION, Op::GrantSlices { inode, count: 1 });
        let Ok(Answer::Slices { first, .. }) = granted else { panic!("a grant") };
        let parts = [1, 2, 3].map(|server| Some(ServerId(server)));
        let other_class = NewSlice::stored(first, "copies=3".parse().unwrap(), 100, parts.into());
        let valid = NewSlice { format: SliceFormat::default(), ..other_class.clone() };
        for (slice, expected) in [
            (other_class, Err(Refusal::Invalid)),
            (NewSlice { length: 99, plain_length: 99, ..valid.clone() }, Err(Refusal::Invalid)),
            (NewSlice { parts: vec![parts[0], parts[1], None], ..valid.clone() }, Err(Refusal::NoSpace)),
            (valid, Ok(Answer::Done)),
        ] {
            assert_eq!(mutate(&mut state, SESSION, Op::Rewrite { old, slice }), expected);
        }
    }
}
