//! Resolves a conflict. The check and the removal are one log entry, so no program can put another file in between.

use super::local::Call;
use super::records::{Number, Table};
use super::{Result, Volume};
use crate::apply::ApplyContext;
use mooseng_core::id::{IdKind, InodeId, SessionId};
use mooseng_core::namespace::{Caller, Op, Refusal, RenameMode};
use mooseng_meta_merge::{conflict_of, has_lost_against};
use mooseng_meta_regions::Member;
use mooseng_volume::{Conflict, ConflictKind, Effect, Keep, VolumeError};
use std::collections::BTreeSet;

impl Volume<'_> {
    /// Returns the altered inodes.
    pub(super) fn resolve_conflict(
        &mut self,
        member: &mut Member,
        conflict: &Conflict,
        keep: Keep,
    ) -> Result<BTreeSet<InodeId>> {
        let inode = conflict.inode;
        let mut altered = BTreeSet::new();
        if conflict.kind == ConflictKind::Unsent {
            if self.view().has(Table::Saved, &[inode.raw()]) {
                self.remove(Table::Saved, &[inode.raw()]);
                self.change_number(Number::Saved, |count| count.saturating_sub(1));
            }
            return Ok(altered);
        }
        let view = self.view();
        let holder = view.lookup(&conflict.wanted);
        let is_rival = holder.is_some_and(|holder| has_lost_against(&view, inode, holder));
        let op = plan(conflict, keep, view.lookup(&conflict.place), holder, is_rival)?;
        if conflict_of(&view, inode).as_ref() != Some(conflict) {
            // A repetition finds nothing left to do.
            return if op.is_none() { Ok(altered) } else { Err(changed()) };
        }
        if !member.makes_changes() {
            return Err(VolumeError::Refused("the volume is read-only in this region".into()));
        }
        if let Some(op) = op {
            altered = self.execute_as_root(member, &op)?;
        }
        altered.extend(self.make_change(member, vec![Effect::ClearConflict { inode }], None)?);
        Ok(altered)
    }

    fn execute_as_root(&mut self, member: &mut Member, op: &Op) -> Result<BTreeSet<InodeId>> {
        let named = self.view().inodes_of(op);
        let caller = Caller::ROOT;
        let ctx = ApplyContext::new(self.time, self.region.get(), SessionId(0), &caller);
        let (outcome, altered) =
            self.execute_call(member, &Call { ctx, op, forwarded: None, payload: &[] })?;
        if self.state.current.shortage.take().is_some() {
            return Err(VolumeError::Busy);
        }
        outcome.map_err(explain)?;
        Ok(&named | &altered)
    }
}

fn explain(refusal: Refusal) -> VolumeError {
    VolumeError::Refused(match refusal {
        Refusal::NotEmpty => {
            "this would delete a directory that is not empty; move its entries to a directory that \
                              stays and try again, or keep `both`"
                .into()
        }
        other => format!("{other}; use `mv` or `rm`, or keep `both`"),
    })
}

fn changed() -> VolumeError {
    let line = "a version has been moved, removed or replaced since the conflict; compare the files and use `mv` or \
                `rm`, or keep `both`";
    VolumeError::Refused(line.into())
}

/// `shown` and `holder` are the inodes that the conflict's place and its wanted place have now.
/// `is_rival` says that `holder` is the other version. Only then may one of the two go for the sake of the other.
fn plan(
    conflict: &Conflict,
    keep: Keep,
    shown: Option<InodeId>,
    holder: Option<InodeId>,
    is_rival: bool,
) -> Result<Option<Op>> {
    let Conflict { kind, inode, place, wanted, .. } = conflict;
    let is_shown = shown == Some(*inode);
    let has_won = holder == Some(*inode);
    let rename = |mode| Op::Rename {
        source_parent: place.directory,
        source_name: place.name.clone(),
        target_parent: wanted.directory,
        target_name: wanted.name.clone(),
        mode,
        expected: None,
    };
    let remove = match inode.kind() {
        IdKind::File => Op::Unlink { parent: place.directory, name: place.name.clone(), expected: None },
        IdKind::Directory => Op::Rmdir { parent: place.directory, name: place.name.clone() },
    };
    match (kind, keep) {
        (ConflictKind::Unsent, _) | (_, Keep::Both) | (ConflictKind::SkippedMove, Keep::This) => Ok(None),
        (ConflictKind::SkippedMove, Keep::Other) if has_won => Ok(None),
        (ConflictKind::SkippedMove, Keep::Other) if is_shown => Ok(Some(rename(RenameMode::Keep))),
        (ConflictKind::SkippedMove, Keep::Other) => Err(changed()),
        // A rename between two names of one file does nothing.
        (_, Keep::This) if has_won => Ok((is_shown && place != wanted).then_some(remove)),
        (_, Keep::This) if is_shown && (is_rival || holder.is_none()) => {
            Ok(Some(rename(RenameMode::Replace)))
        }
        (_, Keep::Other) if shown.is_none() && !has_won => Ok(None),
        (ConflictKind::UndoneRemoval, Keep::Other) if is_shown => Ok(Some(remove)),
        (_, Keep::Other) if is_shown && (is_rival || has_won) && place != wanted => Ok(Some(remove)),
        _ => Err(changed()),
    }
}
