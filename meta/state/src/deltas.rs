//! Reports what commands have done to the visible tree, for the change feed. A server never turns this on.
//!
//! The reports are part of a copy of the state, so a rollback takes them back. They are neither hashed nor in an image.

use crate::apply::ApplyContext;
use crate::{CommitRecord, Edit, IntentId, State};
use mooseng_core::id::{InodeId, RegionId, SessionId, VolumeId};
use mooseng_core::namespace::{FileKind, Op, Subject};
use mooseng_core::time::WallTime;
use mooseng_volume::Place;

/// What one change has done. A transaction has all of it at its coordinator.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Delta {
    pub time: WallTime,
    pub session: Option<SessionId>,
    pub uid: Option<u32>,
    /// The other region that has made it.
    pub region: Option<RegionId>,
    pub edits: Vec<DeltaEdit>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum DeltaEdit {
    /// A new, empty inode.
    Created(InodeId),
    Linked(InodeId, FileKind, Place),
    Unlinked(InodeId, Place),
    Written(InodeId),
    Altered(InodeId),
    /// A merge has set a time, which may only follow from its other edits.
    Touched(InodeId),
    /// The volume is in the midst of a change that takes several log entries, or at its end.
    Rebuilt(VolumeId),
}

impl Delta {
    pub(crate) fn of(ctx: &ApplyContext<'_>, edits: Vec<DeltaEdit>) -> Self {
        Self { time: ctx.time, session: Some(ctx.session), uid: Some(ctx.caller.uid), region: None, edits }
    }
}

impl State {
    /// Turns the reports on. From here on, the owner must take them after each command.
    pub fn record_deltas(&mut self) {
        self.current.deltas.get_or_insert_default();
    }

    pub fn take_deltas(&mut self) -> Vec<Delta> {
        self.current.deltas.as_mut().map(std::mem::take).unwrap_or_default()
    }

    pub(crate) fn begin_delta(&mut self, delta: impl FnOnce() -> Delta) {
        if let Some(deltas) = &mut self.current.deltas {
            deltas.push(delta());
        }
    }

    /// Adds an edit to the command's last delta.
    pub(crate) fn add_to_delta(&mut self, edit: impl FnOnce() -> DeltaEdit) {
        let Some(deltas) = &mut self.current.deltas else { return };
        match deltas.last_mut() {
            Some(delta) => delta.edits.push(edit()),
            None => deltas.push(Delta { time: self.current.time, edits: vec![edit()], ..Delta::default() }),
        }
    }

    /// Reports an operation that has succeeded, unless it changes names: those pass [`State::commit`].
    pub(crate) fn report_op(&mut self, ctx: &ApplyContext<'_>, op: &Op) {
        let Some(deltas) = &mut self.current.deltas else { return };
        let shape = op.shape();
        let Some(inode) = shape.inodes[0] else { return };
        let also_sets_rights = matches!(op, Op::SetAttr { change, .. }
            if change.mode.is_some() || change.uid.is_some() || change.gid.is_some());
        let edits = match shape.subject {
            Subject::Contents(_) if also_sets_rights => {
                vec![DeltaEdit::Written(inode), DeltaEdit::Altered(inode)]
            }
            Subject::Contents(_) => vec![DeltaEdit::Written(inode)],
            Subject::Attributes | Subject::Xattr(_) | Subject::Quota => vec![DeltaEdit::Altered(inode)],
            _ => return,
        };
        let mut delta = Delta::of(ctx, edits);
        // A mount commits the buffered writes of all its users in its own name.
        if matches!(op, Op::Commit { .. }) {
            delta.uid = None;
        }
        deltas.push(delta);
    }

    /// A copy whose directory entries also show the transactions that other groups have committed. It is only good for
    /// listing them.
    pub fn with_names_of<'a>(&self, commits: impl Iterator<Item = (IntentId, &'a CommitRecord)>) -> State {
        let mut state = self.clone();
        for (_, commit) in
            commits.filter(|(intent, _)| self.transactions.intents_table().get(intent).is_some())
        {
            for edit in &commit.edits {
                if matches!(edit, Edit::PutEntry(_) | Edit::RemoveEntry { .. }) {
                    state.edit(edit.clone(), |old| old);
                }
            }
        }
        state
    }
}
