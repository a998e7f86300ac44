//! Claims to names. Each link of a file makes one, and so does each stay of a directory.
//!
//! A claim keeps the directory and the name that its maker chose, wherever the tree shows it.

use crate::Result;
use crate::conflict_list::Reason;
use crate::forgetting::Due;
use crate::moves::Stay;
use crate::order::{Dot, Event};
use crate::pass::Pass;
use crate::table::{Key, Table};
use mooseng_core::id::{IdKind, InodeId};
use mooseng_core::namespace::Name;
use mooseng_core::{fields, plant};
use mooseng_volume::{ConflictKind, Place, Tag, Vector};
use std::collections::BTreeSet;

/// An entry of the tree that programs see.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Entry {
    pub(crate) place: Place,
    pub(crate) inode: InodeId,
}

fields!(struct Entry { place, inode });

/// The tag of a directory is its id.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ClaimId {
    pub(crate) place: Place,
    pub(crate) added: Dot,
    pub(crate) inode: InodeId,
    pub(crate) tag: Tag,
}

fields!(closed struct ClaimId { place, added, inode, tag });

impl ClaimId {
    pub(crate) fn key(&self, table: Table) -> Key {
        self.identify(self.name_key(table))
    }

    fn name_key(&self, table: Table) -> Key {
        table.of(self.place.directory).name(&self.place.name)
    }

    fn end_key(&self, end: &Event) -> Key {
        self.identify(Table::Ends.of(self.place.directory).newest_first(end.dot))
    }

    fn identify(&self, prefix: Key) -> Key {
        prefix.newest_first(self.added).inode(self.inode).inode(self.tag)
    }
}

#[derive(Clone)]
pub(crate) struct Claim {
    pub(crate) id: ClaimId,
    /// Whether a conflict copy began with it.
    pub(crate) is_copy: bool,
    /// The changes that ended it. None while it stands.
    pub(crate) ends: Vec<Event>,
    pub(crate) shown: Option<Entry>,
    /// The directories in which a forgotten claim displaces it, while they are united with its own.
    pub(crate) displaced_in: BTreeSet<InodeId>,
    /// The conflict names that forgotten claims block, likewise.
    pub(crate) blocked: BTreeSet<Place>,
}

fields!(struct Claim { id, is_copy, ends, shown, displaced_in, blocked });

impl Claim {
    /// M2: a later claim displaces an earlier one while it stands, or if all who ended it knew the earlier one.
    pub(crate) fn displaces(&self, other: &ClaimId) -> bool {
        let went_together = self.id.inode.kind() == IdKind::Directory
            && !self.ends.is_empty()
            && self.ends.iter().all(|end| end.removed_directories.contains(&other.inode));
        let wins = plant!("earliest-claim-wins", self.id.added > other.added, self.id.added < other.added);
        wins && self.id.inode != other.inode && !went_together && self.blocks(other)
    }

    /// Whether this claim keeps another one from being shown under this claim's name.
    pub(crate) fn blocks(&self, other: &ClaimId) -> bool {
        !self.is_copy && self.ends.iter().all(|end| end.knew(other.added))
    }

    fn key(&self) -> Key {
        self.id.key(if self.ends.is_empty() { Table::Claims } else { Table::EndedClaims })
    }

    fn first_end(&self) -> Option<&Event> {
        self.ends.iter().min_by_key(|end| end.dot)
    }

    pub(crate) fn has_conflict_name(&self) -> bool {
        self.shown
            .as_ref()
            .is_some_and(|entry| entry.inode == self.id.inode && entry.place.name != self.id.place.name)
    }
}

impl Pass<'_> {
    fn claim(&self, id: &ClaimId) -> Result<Option<Claim>> {
        match self.get::<Claim>(&id.key(Table::Claims))? {
            None => self.get(&id.key(Table::EndedClaims)),
            found => Ok(found),
        }
    }

    pub(crate) fn claims_in(
        &self,
        table: Table,
        directories: &BTreeSet<InodeId>,
        name: &Name,
    ) -> Result<Vec<Claim>> {
        let mut claims = Vec::new();
        for directory in directories {
            claims.extend(self.all::<Claim>(table.of(*directory).name(name))?);
        }
        Ok(claims)
    }

    pub(crate) fn set_claim(&mut self, id: &ClaimId, is_copy: bool, ends: Vec<Event>) -> Result<()> {
        let claim = match self.claim(id)? {
            Some(old) if old.ends == ends => return Ok(()),
            Some(mut old) => {
                self.erase_claim(&mut old)?;
                Claim { ends, ..old }
            }
            None => Claim {
                id: id.clone(),
                is_copy,
                ends,
                shown: None,
                displaced_in: BTreeSet::new(),
                blocked: BTreeSet::new(),
            },
        };
        if let Some(end) = claim.first_end() {
            self.put(&id.end_key(end), end);
            let mut known = self.known_at_ends(id.place.directory, &id.place.name)?;
            known.join(&end.seen);
            self.put(&id.name_key(Table::KnownAtEnds), &(id.place.name.clone(), known));
        }
        self.put(&claim.key(), &claim);
        self.note_claim(id);
        Ok(())
    }

    /// Takes a claim back, as if it had never been made.
    pub(crate) fn retract_claim(&mut self, id: &ClaimId) -> Result<()> {
        self.note_claim(id);
        match self.claim(id)? {
            Some(mut claim) => self.erase_claim(&mut claim),
            None => Ok(()),
        }
    }

    fn note_claim(&mut self, id: &ClaimId) {
        self.pending.names.insert(id.place.clone());
        self.pending.directories.insert(id.place.directory);
    }

    fn erase_claim(&mut self, claim: &mut Claim) -> Result<()> {
        self.set_shown(claim, None)?;
        self.delete(&claim.key());
        if let Some(end) = claim.first_end() {
            self.delete(&claim.id.end_key(end));
            if !self.has(&claim.id.name_key(Table::EndedClaims)) {
                self.delete(&claim.id.name_key(Table::KnownAtEnds));
            }
        }
        Ok(())
    }

    /// No ended claim to this name displaces a claim that the result lacks.
    pub(crate) fn known_at_ends(&self, directory: InodeId, name: &Name) -> Result<Vector> {
        let found = self.get::<(Name, Vector)>(&Table::KnownAtEnds.of(directory).name(name))?;
        Ok(found.map(|(_, known)| known).unwrap_or_default())
    }

    pub(crate) fn show(&mut self, mut claim: Claim, entry: &Entry) -> Result<()> {
        if claim.shown.as_ref() != Some(entry) {
            self.set_shown(&mut claim, Some(entry.clone()))?;
            self.put(&claim.key(), &claim);
        }
        self.pending.shown.insert(claim.id, entry.clone());
        Ok(())
    }

    fn set_shown(&mut self, claim: &mut Claim, entry: Option<Entry>) -> Result<()> {
        let was_conflict = claim.has_conflict_name();
        self.pending.vacated.extend(std::mem::replace(&mut claim.shown, entry));
        if claim.has_conflict_name() == was_conflict {
            return Ok(());
        }
        self.set_contested(&claim.id.key(Table::Contested), !was_conflict);
        let kind = if claim.is_copy { ConflictKind::ConcurrentWrite } else { ConflictKind::DisplacedName };
        self.set_conflict(claim.id.inode, Reason::of(kind, &claim.id), !was_conflict)
    }

    /// Drops a claim that has ended for good. The claims that it has displaced remember that.
    pub(crate) fn forget_claim(&mut self, id: &ClaimId, stable: Dot) -> Result<()> {
        let Some(mut claim) = self.get::<Claim>(&id.key(Table::EndedClaims))? else { return Ok(()) };
        let parent_id = id.place.directory;
        if let Some(parted) = self.directory(parent_id)?.parted.filter(|parted| *parted > stable) {
            self.schedule(parted, Due::Claim(id.clone()));
            return Ok(());
        }
        self.erase_claim(&mut claim)?;
        let union = self.possible_union(parent_id, stable)?;
        for table in [Table::Claims, Table::EndedClaims] {
            self.keep_outcome(&claim, table, &union)?;
        }
        let mut parent = self.directory(parent_id)?;
        if !parent.removals.is_empty() {
            parent.forgotten_end =
                parent.forgotten_end.iter().chain(claim.first_end()).max_by_key(|end| end.dot).cloned();
            self.put(&Table::Directories.of(parent_id), &parent);
            self.schedule(stable, Due::Directory(parent_id));
        }
        Ok(())
    }

    /// The directories that are united with this one, or may be later because they were created at the same path.
    fn possible_union(&self, id: InodeId, stable: Dot) -> Result<BTreeSet<InodeId>> {
        let mut union = self.relatives(id)?;
        if !self.summary.has_concurrent && !self.has(&Table::Contested.key()) {
            return Ok(union);
        }
        let mut path = Vec::new();
        let mut visited = BTreeSet::new();
        let mut top = id;
        while visited.insert(top)
            && let Some(stay) = self.up_to::<Stay>(Table::Stays.of(top), stable).next().transpose()?
            && stay.dot == self.directory(top)?.created.dot
        {
            path.extend(stay.name);
            top = stay.parent;
        }
        let mut level = self.relatives(top)?;
        for name in path.iter().rev() {
            for parent in std::mem::take(&mut level) {
                for table in [Table::Claims, Table::EndedClaims] {
                    for claim in self.up_to::<Claim>(table.of(parent).name(name), stable) {
                        level.extend(self.relatives(claim?.id.inode)?);
                    }
                }
            }
        }
        union.extend(level);
        Ok(union)
    }

    /// A directory, and those that are united or were removed with it. None for another inode.
    fn relatives(&self, id: InodeId) -> Result<BTreeSet<InodeId>> {
        let Some(directory) = self.find_directory(id)? else { return Ok(BTreeSet::new()) };
        Ok(self.union_of(id)?.into_iter().chain(directory.partners()).chain([id]).collect())
    }

    fn save_outcome(&mut self, ended: &Claim, other: &Claim) -> Result<()> {
        self.put(&other.key(), other);
        let id = ended.id.place.directory;
        self.alter_directory(id, |directory| directory.is_remembered |= other.id.place.directory != id)
    }

    fn keep_outcome(&mut self, ended: &Claim, table: Table, union: &BTreeSet<InodeId>) -> Result<()> {
        let name = &ended.id.place.name;
        for directory in union {
            let earlier = self
                .up_to::<Claim>(table.of(*directory).name(name), ended.id.added)
                .collect::<Result<Vec<_>>>()?;
            for mut other in earlier.into_iter().filter(|other| ended.displaces(&other.id)) {
                other.displaced_in.insert(ended.id.place.directory);
                self.save_outcome(ended, &other)?;
            }
        }
        for plain in self.plain_names(table, union, name)? {
            for mut other in self.claims_in(table, union, &plain)? {
                if ended.blocks(&other.id) && self.may_be_named(&other.id, name) {
                    other.blocked.insert(ended.id.place.clone());
                    self.save_outcome(ended, &other)?;
                }
            }
        }
        Ok(())
    }
}
