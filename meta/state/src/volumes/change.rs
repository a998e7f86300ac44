//! What every member does for a change besides editing the tree, whether it has made or merged it.

use super::records::Table;
use super::{Result, Volume};
use crate::Inode;
use mooseng_core::id::InodeId;
use mooseng_core::limit;
use mooseng_meta_merge::{Context, PASS_WORK_MAX};
use mooseng_meta_regions::Member;
use mooseng_volume::{Change, Control, Effect, Mode, Origin};
use std::collections::BTreeSet;
use std::sync::Arc;

pub(super) fn context(member: &Member) -> Context<'_> {
    let keeps_history = member.mode == Mode::Convergent;
    let work_max = limit!(PASS_WORK_MAX, 1);
    Context { volume: member.volume.id, keeps_history, region_names: &member.region_names, work_max }
}

/// The inodes that a change names, also for a lock. A contested change may alter others.
pub fn changed_inodes(change: &Change) -> BTreeSet<InodeId> {
    let locked = change.effects.iter().filter_map(|effect| match effect {
        Effect::Lock { op, .. } => super::forward::decode_op(op).ok()?.inodes()[0],
        _ => None,
    });
    change.effects.iter().flat_map(edited_by).chain(locked).collect()
}

pub(super) fn edited_by(effect: &Effect) -> Vec<InodeId> {
    match effect {
        Effect::Create { inode, .. } | Effect::Set { inode, .. } => vec![*inode],
        Effect::AddLink { file, place, .. } | Effect::RemoveLink { file, place, .. } => {
            vec![*file, place.directory]
        }
        Effect::MoveDirectory { directory, source, target } => {
            source.iter().map(|source| source.directory).chain([*directory, target.directory]).collect()
        }
        Effect::Unite { directory, into } => vec![*directory, *into],
        Effect::RemoveDirectory { directory, place } => vec![*directory, place.directory],
        Effect::Write { write, .. } => vec![write.file],
        Effect::Discard { .. }
        | Effect::Access { .. }
        | Effect::Keep { .. }
        | Effect::ClearConflict { .. }
        | Effect::Lock { .. }
        | Effect::EndSessions { .. }
        | Effect::Control(_) => Vec::new(),
    }
}

/// The file that may lose its last name.
pub(super) fn removed_by(effect: &Effect) -> Option<InodeId> {
    match effect {
        Effect::RemoveLink { file, .. } | Effect::Discard { file } => Some(*file),
        _ => None,
    }
}

fn allocated_by(effect: &Effect) -> Option<InodeId> {
    match effect {
        Effect::Create { inode: id, .. } | Effect::AddLink { tag: id, .. } => Some(*id),
        Effect::Write { write, .. } => Some(write.version),
        _ => None,
    }
}

impl Volume<'_> {
    /// Logs what this region has done. Returns the inodes that the merge rules alter in consequence.
    pub(super) fn make_change(
        &mut self,
        member: &mut Member,
        effects: Vec<Effect>,
        origin: Option<Origin>,
    ) -> Result<BTreeSet<InodeId>> {
        let time = self.time;
        let change = member.make(self, time, effects, origin);
        let edits = mooseng_meta_merge::record(self, &context(member), &change)?.edits;
        let mut altered = BTreeSet::new();
        if !edits.is_empty() {
            let before = self.state.clone();
            let steps = self.steps.len();
            altered = self.apply_edits(&edits).inspect_err(|_| {
                *self.state = before;
                self.steps.truncate(steps);
            })?;
        }
        self.finish_change(member, change)?;
        self.run_steps()?;
        Ok(altered)
    }

    /// Call this after the change's edits.
    pub(super) fn finish_change(&mut self, member: &Member, change: Change) -> Result<()> {
        for effect in &change.effects {
            self.apply_effect(member, &change, effect)?;
            self.track_late_create(change.id, effect);
            if let Some(file) = removed_by(effect).filter(|file| self.view().is_removed(*file)) {
                self.pin(file, change.id);
                if member.mode != Mode::Convergent {
                    self.release_foreign_locks(file);
                }
            }
        }
        if let Some(id) = change.effects.iter().filter_map(allocated_by).max_by_key(|id| id.counter()) {
            let key = [u64::from(id.region())];
            let highest = self.view().get::<u64>(Table::Counters, &key).unwrap_or(0);
            self.set(Table::Counters, &key, &highest.max(id.counter()));
            self.skip_past(id);
        }
        if let Some(origin) = &change.origin {
            self.record_reply(origin);
        }
        Arc::make_mut(self.state.current.changes.get_or_insert_default()).push((self.id, change));
        Ok(())
    }

    fn apply_effect(&mut self, member: &Member, change: &Change, effect: &Effect) -> Result<()> {
        match effect {
            Effect::Create { inode, .. }
                if self.view().inode(*inode).is_ok_and(|record| record.links == 0) =>
            {
                self.mark_unnamed(*inode);
                if let Some(origin) = &change.origin {
                    self.set(Table::Openers, &[inode.raw()], &origin.request);
                }
            }
            Effect::RemoveLink { file, .. } => self.remove(Table::Duplicates, &[file.raw()]),
            Effect::Discard { file } if member.mode == Mode::Convergent && self.view().is_removed(*file) => {
                self.set(Table::Duplicates, &[file.raw()], &())
            }
            Effect::AddLink { file, .. } | Effect::Discard { file } => {
                self.remove(Table::Openers, &[file.raw()]);
                self.remove(Table::Discards, &[file.raw()]);
                if self.view().is_unnamed(*file) {
                    self.state.namespace.change_inode(file, |record| record.add_links(0));
                }
            }
            Effect::Write { write, .. } => self.record_missed_write(change, write),
            Effect::Lock { region, session, op } => self.apply_lock(*region, *session, op)?,
            Effect::EndSessions { region, session: Some(session) } => self.end_session(*region, *session)?,
            Effect::EndSessions { region, session: None } => self.drop_locks(*region, change),
            // The region resyncs, which makes the handles of its lock holders stale.
            Effect::Control(Control::Add { peer, .. }) if member.mode != Mode::Convergent => {
                self.drop_locks(peer.region, change);
            }
            Effect::Control(Control::Takeover) => self.note_takeover(change),
            Effect::Control(Control::Remove { .. }) if member.mode != Mode::Convergent => {
                let removed = member.region_names.keys().filter(|region| !member.has_member_in(**region));
                removed.for_each(|region| self.drop_locks(*region, change));
            }
            Effect::Control(Control::Forced) => self.note_forced_takeover(change),
            _ => {}
        }
        Ok(())
    }

    pub(super) fn mark_unnamed(&mut self, file: InodeId) {
        if self.view().is_removed(file) {
            self.state.namespace.change_inode(&file, |record| *record = Inode::unnamed(record.clone()));
        }
    }
}
