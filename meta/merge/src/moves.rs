//! M5: moves of directories take effect in stamp order. A move that would close a cycle is skipped.
//!
//! Each directory keeps its places over time. So a late move is judged by the tree of its own time without an undo.

use crate::claims::ClaimId;
use crate::conflict_list::Reason;
use crate::forgetting::Due;
use crate::order::{Dot, Event};
use crate::pass::Pass;
use crate::table::{self, Key, Table};
use crate::{Result, malformed, require};
use mooseng_core::id::InodeId;
use mooseng_core::namespace::Name;
use mooseng_core::{fields, plant};
use mooseng_volume::{ConflictKind, Place, Records};
use std::collections::BTreeSet;

/// The time that a directory spends in one place. Without a name, it is united with `parent` for good.
#[derive(Clone)]
pub(crate) struct Stay {
    pub(crate) directory: InodeId,
    pub(crate) dot: Dot,
    /// The position of the effect in its change.
    pub(crate) index: u64,
    pub(crate) parent: InodeId,
    pub(crate) name: Option<Name>,
    pub(crate) end: Option<Event>,
}

fields!(struct Stay { directory, dot, index, parent, name, end });

impl Stay {
    pub(crate) fn key(&self) -> Key {
        self.key_in(self.directory)
    }

    fn key_in(&self, directory: InodeId) -> Key {
        Table::Stays.of(directory).newest_first(self.dot).number(!self.index)
    }

    pub(crate) fn claim(&self) -> Option<ClaimId> {
        let place = Place { directory: self.parent, name: self.name.clone()? };
        Some(ClaimId { place, added: self.dot, inode: self.directory, tag: self.directory })
    }
}

struct Move {
    stay: Stay,
    event: Event,
    is_skipped: bool,
}

fields!(struct Move { stay, event, is_skipped });

fn move_key(dot: Dot, index: u64) -> Key {
    Table::Moves.key().oldest_first(dot).number(index)
}

/// The present claim of a directory, or of the one that it is united with for good.
pub(crate) fn claim_of(records: &dyn Records, mut directory: InodeId) -> Result<Option<ClaimId>> {
    let mut visited = BTreeSet::new();
    while let Some(stay) = table::first::<Stay>(records, &Table::Stays.of(directory))? {
        if stay.name.is_some() {
            return Ok(stay.claim());
        }
        require(visited.insert(directory), "directories form a cycle")?;
        directory = stay.parent;
    }
    Ok(None)
}

impl Pass<'_> {
    pub(crate) fn move_directory(&mut self, stay: Stay) -> Result<()> {
        self.note_use(stay.parent)?;
        let directory = self.directory(stay.directory)?;
        if directory.created.dot == stay.dot {
            let is_placed =
                stay.parent == self.context.volume.root() || self.has(&Table::Stays.of(stay.parent));
            require(is_placed, "the parent of a new directory")?;
            return self.save_stay(&stay);
        }
        self.note_use(stay.directory)?;
        let previous = self.previous_stay(&stay)?;
        let is_skipped = self.closes_cycle(&stay)?;
        let new = Move { stay, event: self.event.clone(), is_skipped };
        self.put(&move_key(new.stay.dot, new.stay.index), &new);
        self.schedule(new.stay.dot, Due::Move(new.stay.index));
        if is_skipped {
            return self.list_move(&new.stay, true);
        }
        self.begin_stay(&new)?;
        match directory.above_target {
            Some(last) if previous.parent != new.stay.parent => {
                self.judge_later_moves(&new.stay, previous.end.map_or(last, |end| end.dot.min(last)))
            }
            _ => Ok(()),
        }
    }

    /// Moves after `last` do not depend on the new stay, unless one before them gets another verdict.
    fn judge_later_moves(&mut self, stay: &Stay, last: Dot) -> Result<()> {
        let mut start = move_key(stay.dot, stay.index).successor();
        let mut has_new_verdict = false;
        while let Some((key, mut later)) = table::seek::<Move>(self.records(), &Table::Moves.key(), &start)? {
            if later.stay.dot > last && !has_new_verdict {
                break;
            }
            if self.closes_cycle(&later.stay)? != later.is_skipped {
                has_new_verdict = true;
                later.is_skipped = !later.is_skipped;
                self.put(&key, &later);
                self.list_move(&later.stay, later.is_skipped)?;
                if later.is_skipped {
                    self.retract_stay(&later.stay)?;
                } else {
                    self.begin_stay(&later)?;
                }
            }
            start = key.successor();
        }
        Ok(())
    }

    /// Also marks the directories on whose places the answer depends.
    fn closes_cycle(&mut self, stay: &Stay) -> Result<bool> {
        let mut visited = BTreeSet::new();
        let mut above = stay.parent;
        while above != stay.directory {
            let Some(next) = self.stay_before(above, stay)? else { return Ok(false) };
            require(visited.insert(above), "directories form a cycle")?;
            if self.context.keeps_history {
                self.alter_directory(above, |record| {
                    record.above_target = record.above_target.max(Some(stay.dot))
                })?;
            }
            above = next.parent;
        }
        Ok(plant!("move-ignores-cycle", true, false))
    }

    /// Where `directory` was just before `stay` began.
    fn stay_before(&self, directory: InodeId, stay: &Stay) -> Result<Option<Stay>> {
        self.scan_from::<Stay>(Table::Stays.of(directory), stay.key_in(directory).successor())
            .next()
            .transpose()
    }

    fn previous_stay(&self, stay: &Stay) -> Result<Stay> {
        self.stay_before(stay.directory, stay)?.ok_or_else(|| malformed("a move precedes its directory"))
    }

    fn begin_stay(&mut self, new: &Move) -> Result<()> {
        let mut previous = self.previous_stay(&new.stay)?;
        let stay = Stay { end: previous.end.replace(new.event.clone()), ..new.stay.clone() };
        for each in [&previous, &stay] {
            self.save_stay(each)?;
            if self.is_overruled(each)? {
                self.list_move(each, true)?;
            }
        }
        Ok(())
    }

    fn retract_stay(&mut self, stay: &Stay) -> Result<()> {
        let end = self.get::<Stay>(&stay.key())?.and_then(|stored| stored.end);
        self.delete(&stay.key());
        match stay.claim() {
            Some(claim) => self.retract_claim(&claim)?,
            None => self.update_absorbed(stay)?,
        }
        let previous = Stay { end, ..self.previous_stay(stay)? };
        let is_overruled = self.is_overruled(&previous)?;
        self.list_move(&previous, is_overruled)?;
        self.save_stay(&previous)
    }

    /// Whether a concurrent move has taken the directory elsewhere.
    fn is_overruled(&self, stay: &Stay) -> Result<bool> {
        let Some(end) = stay.end.as_ref().filter(|end| !end.knew(stay.dot)) else { return Ok(false) };
        let moves = self.all::<Move>(Table::Moves.key().oldest_first(end.dot))?;
        let next = moves.into_iter().map(|next| next.stay).find(|next| next.directory == stay.directory);
        Ok(next.is_some_and(|next| next.parent != stay.parent || next.name != stay.name))
    }

    fn list_move(&mut self, stay: &Stay, is_listed: bool) -> Result<()> {
        let Some(claim) = stay.claim() else { return Ok(()) };
        self.set_conflict(stay.directory, Reason::of(ConflictKind::SkippedMove, &claim), is_listed)
    }

    pub(crate) fn save_stay(&mut self, stay: &Stay) -> Result<()> {
        self.put(&stay.key(), stay);
        let Some(claim) = stay.claim() else { return self.update_absorbed(stay) };
        let end = stay.end.clone().or(self.directory(stay.directory)?.emptied);
        self.set_claim(&claim, false, end.into_iter().collect())
    }

    pub(crate) fn update_absorbed(&mut self, stay: &Stay) -> Result<()> {
        let present = self.first::<Stay>(&Table::Stays.of(stay.directory))?.filter(|last| last.end.is_none());
        let is_absorbed =
            present.is_some_and(|present| present.name.is_none() && present.parent == stay.parent);
        let needed = stay.end.as_ref().map_or(stay.dot, |end| end.dot);
        self.pending.directories.insert(stay.parent);
        self.pending.unions.insert(stay.parent);
        self.alter_directory(stay.parent, |parent| {
            parent.needed = parent.needed.max(needed);
            parent.absorbed.remove(&stay.directory);
            parent.absorbed.extend(is_absorbed.then_some(stay.directory));
        })
    }

    /// The verdict on a stable move is final, so the directory cannot return to its former stay.
    pub(crate) fn forget_move(&mut self, stable: Dot, index: u64) -> Result<()> {
        let key = move_key(stable, index);
        let found = self.get::<Move>(&key)?;
        self.delete(&key);
        let Some(done) = found.filter(|done| !done.is_skipped) else { return Ok(()) };
        let previous = self.previous_stay(&done.stay)?;
        self.delete(&previous.key());
        if let Some(claim) = previous.claim() {
            self.schedule(stable, Due::Claim(claim));
        }
        Ok(())
    }
}
