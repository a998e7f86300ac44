//! M6: a removed directory stays while anything is in it. A removal is void if its maker did not know of a change
//! that moved the directory or put something into it.

use crate::attributes::is_permissions;
use crate::claims::Claim;
use crate::conflict_list::Reason;
use crate::forgetting::Due;
use crate::moves::{Stay, claim_of};
use crate::order::{Dot, Event};
use crate::pass::{Altered, Pass};
use crate::table::Table;
use crate::{Result, malformed};
use mooseng_core::id::{IdKind, InodeId};
use mooseng_core::{fields, plant};
use mooseng_volume::{Attribute, ConflictKind, Node, Vector};
use std::collections::BTreeSet;

#[derive(Default)]
pub(crate) struct Directory {
    pub(crate) created: Event,
    pub(crate) first_permissions: Option<Attribute>,
    /// The latest change of its own permissions, in a convergent volume.
    pub(crate) last_permissions: Option<(Dot, Attribute)>,
    /// The changes that moved it or put something into it.
    uses: Vector,
    /// The removals that are not void.
    pub(crate) removals: Vec<Event>,
    /// The change that left it removed and empty. `None` while it is present.
    pub(crate) emptied: Option<Event>,
    /// The latest end of a forgotten claim in it, once it is removed.
    pub(crate) forgotten_end: Option<Event>,
    /// The present directory that shows its entries: itself, or the oldest of its union.
    pub(crate) host: Option<InodeId>,
    /// The directories whose host it is.
    pub(crate) hosted: BTreeSet<InodeId>,
    /// The directories that are united with it for good.
    pub(crate) absorbed: BTreeSet<InodeId>,
    /// The latest change that split its union. A concurrent change may restore the union.
    pub(crate) parted: Option<Dot>,
    /// Whether a claim in another directory remembers a forgotten one in this.
    pub(crate) is_remembered: bool,
    /// The latest move into its subtree.
    pub(crate) above_target: Option<Dot>,
    /// Until this change is stable, something may appear in it that has no claim yet, such as a conflict copy.
    pub(crate) needed: Dot,
}

fields!(struct Directory {
    created, first_permissions, last_permissions, uses, removals, emptied, forgotten_end, host, hosted, absorbed,
    parted, is_remembered, above_target, needed
});

impl Directory {
    /// The directories that were removed together with it. All of them are present, or none.
    pub(crate) fn partners(&self) -> Vec<InodeId> {
        self.removals.iter().flat_map(|removal| removal.removed_directories.iter().copied()).collect()
    }
}

impl Pass<'_> {
    pub(crate) fn create_directory(&mut self, id: InodeId, node: &Node) {
        let directory = Directory {
            created: self.event.clone(),
            first_permissions: node.attributes.iter().find(|value| is_permissions(value)).cloned(),
            ..Directory::default()
        };
        self.put(&Table::Directories.of(id), &directory);
        if !self.is_local {
            // It enters the tree like a removed directory that comes back.
            self.put(&Table::RemovedNodes.of(id), node);
        }
    }

    pub(crate) fn find_directory(&self, id: InodeId) -> Result<Option<Directory>> {
        match self.get::<Directory>(&Table::Directories.of(id))? {
            None if id == self.context.volume.root() => {
                Ok(Some(Directory { host: Some(id), hosted: BTreeSet::from([id]), ..Directory::default() }))
            }
            found => Ok(found),
        }
    }

    pub(crate) fn directory(&self, id: InodeId) -> Result<Directory> {
        self.find_directory(id)?.ok_or_else(|| malformed("an unknown directory"))
    }

    pub(crate) fn alter_directory(&mut self, id: InodeId, alter: impl FnOnce(&mut Directory)) -> Result<()> {
        let mut directory = self.directory(id)?;
        alter(&mut directory);
        self.put(&Table::Directories.of(id), &directory);
        Ok(())
    }

    pub(crate) fn note_altered(&mut self, id: InodeId, host_before: Option<InodeId>) -> Result<()> {
        let altered = self.pending.altered.entry(id).or_insert(Altered { host_before, rounds: 0 });
        altered.count_rounds(1)
    }

    /// The present change moves a directory or puts something into it. No merged removal knew that.
    pub(crate) fn note_use(&mut self, id: InodeId) -> Result<()> {
        let mut directory = self.directory(id)?;
        if !self.context.keeps_history || plant!("rmdir-never-void", false, true) {
            return Ok(());
        }
        directory.uses.advance(self.event.dot.id());
        self.put(&Table::Directories.of(id), &directory);
        for void in directory.removals {
            for &partner in &void.removed_directories {
                let mut record = self.directory(partner)?;
                record.removals.retain(|removal| removal.dot != void.dot);
                self.put(&Table::Directories.of(partner), &record);
                self.note_altered(partner, record.host)?;
                self.pending.directories.insert(partner);
                if !self.event.knew(void.dot) {
                    self.list_removal(partner, void.dot)?;
                }
            }
        }
        Ok(())
    }

    /// One change removes all directories of a union, and is void for all of them or for none.
    pub(crate) fn remove_directories(&mut self) -> Result<()> {
        let removed = self.event.removed_directories.clone();
        let dot = self.event.dot;
        let mut is_void = false;
        for &id in &removed {
            is_void |= !self.event.knew_all(&self.directory(id)?.uses);
        }
        for id in removed {
            if !is_void {
                let event = self.event.clone();
                self.alter_directory(id, |directory| directory.removals.push(event))?;
            }
            self.alter_directory(id, |directory| directory.needed = directory.needed.max(dot))?;
            // `decide_presence` clears this if the directory goes.
            self.list_removal(id, dot)?;
            self.pending.directories.insert(id);
        }
        Ok(())
    }

    fn list_removal(&mut self, id: InodeId, dot: Dot) -> Result<()> {
        let Some(claim) = claim_of(self.records(), id)? else { return Ok(()) };
        let reason = Reason { tag: id, dot, ..Reason::of(ConflictKind::UndoneRemoval, &claim) };
        self.set_conflict(id, reason, true)
    }

    pub(crate) fn decide_presence(&mut self, id: InodeId) -> Result<()> {
        let mut directory = self.directory(id)?;
        if directory.removals.is_empty() && directory.emptied.is_none() {
            return Ok(());
        }
        self.note_altered(id, directory.host)?;
        let emptied = if self.is_present(id)? { None } else { self.emptied_by(id, &directory)? };
        if emptied.is_some() {
            self.alter_reasons(id, Vec::clear)?;
        }
        if emptied == directory.emptied {
            return Ok(());
        }
        directory.emptied = emptied;
        self.put(&Table::Directories.of(id), &directory);
        self.pending.directories.extend(directory.partners().into_iter().filter(|partner| *partner != id));
        if let Some(end) = &directory.emptied {
            self.schedule(end.dot.max(self.event.dot), Due::Directory(id));
            self.set_host(id, None)?;
        } else if let Some(dot) = directory.removals.iter().map(|removal| removal.dot).max() {
            self.list_removal(id, dot)?;
        }
        let stay =
            self.first::<Stay>(&Table::Stays.of(id))?.ok_or_else(|| malformed("a directory has no place"))?;
        self.save_stay(&stay)
    }

    /// Searches for a file or a directory without removal. Removed directories alone do not keep each other.
    fn is_present(&self, id: InodeId) -> Result<bool> {
        let mut visited = BTreeSet::new();
        let mut open = vec![id];
        while let Some(id) = open.pop() {
            if !visited.insert(id) {
                continue;
            }
            let directory = self.directory(id)?;
            if directory.removals.is_empty() {
                return Ok(true);
            }
            open.extend(directory.partners());
            open.extend(directory.absorbed);
            for claim in self.scan::<Claim>(Table::Claims.of(id)) {
                let child = claim?.id.inode;
                let first_inside = self.first::<Claim>(&Table::Claims.of(child))?;
                if first_inside.map_or(child, |inner| inner.id.inode).kind() == IdKind::File {
                    return Ok(true);
                }
                open.push(child);
            }
        }
        Ok(false)
    }

    fn emptied_by(&self, id: InodeId, directory: &Directory) -> Result<Option<Event>> {
        let mut ends = vec![
            directory.removals.iter().min_by_key(|removal| removal.dot).cloned(),
            directory.forgotten_end.clone(),
            self.first::<Event>(&Table::Ends.of(id))?,
        ];
        for absorbed in &directory.absorbed {
            ends.push(self.directory(*absorbed)?.emptied);
        }
        Ok(ends.into_iter().flatten().max_by_key(|end| end.dot))
    }

    /// Drops a removed directory with its partners, if nothing can come back in any of them.
    pub(crate) fn forget_directory(&mut self, id: InodeId, stable: Dot) -> Result<()> {
        let mut group = BTreeSet::new();
        let mut open = vec![id];
        while let Some(next) = open.pop() {
            if !group.insert(next) {
                continue;
            }
            let Some(directory) = self.find_directory(next)? else { continue };
            let Some(end) = &directory.emptied else { return Ok(()) };
            let needed = directory.needed.max(end.dot);
            if needed > stable {
                self.schedule(needed, Due::Directory(id));
                return Ok(());
            }
            if self.has(&Table::EndedClaims.of(next)) {
                // `forget_claim` schedules the next attempt.
                return Ok(());
            }
            open.extend(directory.partners());
            open.extend(directory.absorbed);
        }
        for &id in &group {
            self.delete(&Table::Directories.of(id));
            self.delete(&Table::RemovedNodes.of(id));
            for stay in self.all::<Stay>(Table::Stays.of(id))? {
                self.delete(&stay.key());
                if let Some(claim) = stay.claim() {
                    self.schedule(stable, Due::Claim(claim));
                } else if !group.contains(&stay.parent) {
                    self.update_absorbed(&stay)?;
                    self.schedule(stable, Due::Directory(stay.parent));
                }
            }
        }
        Ok(())
    }
}
