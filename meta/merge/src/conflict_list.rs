//! The list of conflicts. It only reports: no rule reads it.

use crate::claims::{Claim, ClaimId};
use crate::directories::Directory;
use crate::links::File;
use crate::order::Dot;
use crate::pass::Pass;
use crate::table::{self, Table};
use crate::{Result, place};
use mooseng_core::fields;
use mooseng_core::id::InodeId;
use mooseng_volume::{Conflict, ConflictKind, Place, Records, Tag};

/// Why an inode is listed. It keeps the latest reason of each kind and link.
pub(crate) struct Reason {
    pub(crate) kind: ConflictKind,
    pub(crate) tag: Tag,
    pub(crate) dot: Dot,
    pub(crate) wanted: Place,
    /// Whether a program has given `wanted` to an inode after the conflict.
    pub(crate) is_name_reused: bool,
}

fields!(struct Reason { kind, tag, dot, wanted, is_name_reused });

impl Reason {
    pub(crate) fn of(kind: ConflictKind, claim: &ClaimId) -> Self {
        Self { kind, tag: claim.tag, dot: claim.added, wanted: claim.place.clone(), is_name_reused: false }
    }
}

struct Listed {
    inode: InodeId,
    reasons: Vec<Reason>,
}

fields!(struct Listed { inode, reasons });

/// One conflict for each listed inode, in the order of their ids.
pub fn conflicts(records: &dyn Records, after: Option<InodeId>, limit: usize) -> Vec<Conflict> {
    let prefix = Table::Conflicts.key();
    let mut start = after.map_or_else(|| prefix.clone(), |inode| Table::Conflicts.of(inode).successor());
    let mut found = Vec::new();
    while found.len() < limit
        && let Ok(Some((key, listed))) = table::seek::<Listed>(records, &prefix, &start)
    {
        found.extend(listed.reasons.first().map(|reason| conflict(records, listed.inode, reason)));
        start = key.successor();
    }
    found
}

/// What [`conflicts`] lists for this inode.
pub fn conflict_of(records: &dyn Records, inode: InodeId) -> Option<Conflict> {
    let listed = table::get::<Listed>(records, &Table::Conflicts.of(inode)).ok()??;
    Some(conflict(records, inode, listed.reasons.first()?))
}

/// Whether the listed inode has lost against `holder`, which has the wanted place now. False if that is uncertain.
pub fn has_lost_against(records: &dyn Records, inode: InodeId, holder: InodeId) -> bool {
    let Ok(Some(listed)) = table::get::<Listed>(records, &Table::Conflicts.of(inode)) else { return false };
    let original = |id: InodeId| {
        table::get::<File>(records, &Table::Files.of(id)).ok().flatten().map(|file| file.original)
    };
    listed.reasons.first().is_some_and(|reason| match reason.kind {
        ConflictKind::DisplacedName => !reason.is_name_reused,
        ConflictKind::ConcurrentWrite => original(inode).is_some_and(|id| original(holder) == Some(id)),
        ConflictKind::UndoneRemoval | ConflictKind::SkippedMove | ConflictKind::Unsent => false,
    })
}

fn conflict(records: &dyn Records, inode: InodeId, reason: &Reason) -> Conflict {
    let claim = ClaimId { place: reason.wanted.clone(), added: reason.dot, inode, tag: reason.tag };
    let shown = crate::queries::shown_at(records, &claim).or_else(|| place(records, inode));
    let mut wanted = claim.place;
    if let Ok(Some(parent)) = table::get::<Directory>(records, &Table::Directories.of(wanted.directory)) {
        wanted.directory = parent.host.unwrap_or(wanted.directory);
    }
    let place = shown.unwrap_or_else(|| wanted.clone());
    Conflict { kind: reason.kind, inode, place, wanted, stamp: reason.dot.stamp }
}

impl Pass<'_> {
    pub(crate) fn set_conflict(&mut self, inode: InodeId, reason: Reason, is_listed: bool) -> Result<()> {
        self.alter_reasons(inode, |reasons| {
            match reasons.binary_search_by_key(&(reason.kind, reason.tag), |old| (old.kind, old.tag)) {
                Ok(index) if is_listed && reasons[index].dot < reason.dot => reasons[index] = reason,
                Ok(index) if !is_listed && reasons[index].dot == reason.dot => {
                    reasons.remove(index);
                }
                Err(index) if is_listed => reasons.insert(index, reason),
                _ => {}
            }
        })
    }

    /// If the present change makes one of these claims to a name, it is no party to the conflicts that it knew.
    pub(crate) fn note_reused_name(&mut self, claims: &[Claim]) -> Result<()> {
        let dot = self.event.dot;
        if claims.iter().all(|claim| claim.id.added != dot) {
            return Ok(());
        }
        for claim in claims {
            let id = &claim.id;
            if id.added != dot && self.event.knew(id.added) && claim.has_conflict_name() {
                self.alter_reasons(id.inode, |reasons| {
                    for reason in reasons {
                        reason.is_name_reused |= reason.tag == id.tag;
                    }
                })?;
            }
        }
        Ok(())
    }

    pub(crate) fn clear_known_conflicts(&mut self, inode: InodeId) -> Result<()> {
        let event = self.event.clone();
        self.alter_reasons(inode, |reasons| reasons.retain(|reason| !event.knew(reason.dot)))
    }

    pub(crate) fn alter_reasons(
        &mut self,
        inode: InodeId,
        alter: impl FnOnce(&mut Vec<Reason>),
    ) -> Result<()> {
        let key = Table::Conflicts.of(inode);
        let mut reasons = self.get::<Listed>(&key)?.map(|listed| listed.reasons).unwrap_or_default();
        let others = self.summary.conflicts.saturating_sub(u64::from(!reasons.is_empty()));
        alter(&mut reasons);
        self.summary.conflicts = others.saturating_add(u64::from(!reasons.is_empty()));
        if reasons.is_empty() {
            self.delete(&key);
        } else {
            self.put(&key, &Listed { inode, reasons });
        }
        Ok(())
    }
}
