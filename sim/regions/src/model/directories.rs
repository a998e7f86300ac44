//! M5 and M6: where each directory is, and whether it still exists.

use super::{Claim, History, Registers, Turn, is_directory, registers};
use mooseng_core::id::InodeId;
use mooseng_core::namespace::Name;
use mooseng_volume::{Effect, Place};
use std::collections::{BTreeMap, BTreeSet};

/// One place of a directory. Without a name, it is united with its parent for good.
struct Stay {
    parent: InodeId,
    name: Option<Name>,
    added: Turn,
    ended: Option<Turn>,
}

#[derive(Default)]
pub(super) struct Directories {
    stays: BTreeMap<InodeId, Vec<Stay>>,
    created: BTreeMap<InodeId, Registers>,
    /// The directories that each change removes, also in vain.
    removals: BTreeMap<Turn, Vec<InodeId>>,
    /// The removals of each directory that are not void, in order.
    removed_by: BTreeMap<InodeId, Vec<Turn>>,
    alive: BTreeSet<InodeId>,
}

impl Directories {
    pub(super) fn of(history: &History<'_>, files: &[Claim]) -> Self {
        let mut all = Self::default();
        // The changes that put something into a directory, or move it.
        let mut uses = Vec::new();
        for (turn, effect) in history.effects() {
            match effect {
                Effect::Create { inode, node } if is_directory(*inode) => {
                    all.created.insert(*inode, registers(&node.attributes));
                }
                Effect::AddLink { place, .. } => uses.push((place.directory, turn)),
                Effect::MoveDirectory { directory, target, .. } => {
                    uses.extend([(*directory, turn), (target.directory, turn)]);
                    all.place(*directory, target.directory, Some(target.name.clone()), turn);
                }
                Effect::Unite { directory, into } => {
                    uses.extend([(*directory, turn), (*into, turn)]);
                    all.place(*directory, *into, None, turn);
                }
                Effect::RemoveDirectory { directory, .. } => {
                    all.removals.entry(turn).or_default().push(*directory)
                }
                _ => {}
            }
        }
        for (turn, removed) in &all.removals {
            if uses.iter().all(|(used, by)| !removed.contains(used) || history.knew(*turn, *by)) {
                for directory in removed {
                    all.removed_by.entry(*directory).or_default().push(*turn);
                }
            }
        }
        all.find_alive(files);
        all
    }

    fn parent(&self, directory: InodeId) -> Option<InodeId> {
        Some(self.stays.get(&directory)?.last()?.parent)
    }

    /// Skips a move that would put the directory inside itself.
    fn place(&mut self, directory: InodeId, parent: InodeId, name: Option<Name>, turn: Turn) {
        if std::iter::successors(Some(parent), |below| self.parent(*below)).any(|above| above == directory) {
            return;
        }
        let stays = self.stays.entry(directory).or_default();
        if let Some(last) = stays.last_mut() {
            last.ended = Some(turn);
        }
        stays.push(Stay { parent, name, added: turn, ended: None });
    }

    fn find_alive(&mut self, files: &[Claim]) {
        let mut needed =
            Vec::from_iter(self.stays.keys().copied().filter(|one| !self.removed_by.contains_key(one)));
        needed
            .extend(files.iter().filter(|claim| claim.removed.is_empty()).map(|claim| claim.place.directory));
        while let Some(directory) = needed.pop() {
            if self.alive.insert(directory) {
                needed.extend(self.parent(directory));
                for turn in self.removed_by.get(&directory).into_iter().flatten() {
                    needed.extend(&self.removals[turn]);
                }
            }
        }
    }

    fn all_stays(&self) -> impl Iterator<Item = (InodeId, &Stay)> {
        self.stays.iter().flat_map(|(directory, stays)| stays.iter().map(move |stay| (*directory, stay)))
    }

    /// The change that moved the directory away, or else the one that left it removed and empty.
    fn end_of(&self, directory: InodeId, stay: &Stay, files: &[Claim]) -> Option<Turn> {
        if stay.ended.is_some() || self.alive.contains(&directory) {
            return stay.ended;
        }
        let mut last = self.removed_by[&directory].first().copied();
        for claim in files.iter().filter(|claim| claim.place.directory == directory) {
            last = last.max(claim.removed.first().copied());
        }
        for (child, stay) in self.all_stays().filter(|(_, stay)| stay.parent == directory) {
            last = last.max(self.end_of(child, stay, files));
        }
        last
    }

    pub(super) fn claims(&self, files: &[Claim]) -> Vec<Claim> {
        let claims = self.all_stays().filter_map(|(inode, stay)| {
            let place = Place { directory: stay.parent, name: stay.name.clone()? };
            Some(Claim {
                place,
                inode,
                added: stay.added,
                removed: Vec::from_iter(self.end_of(inode, stay, files)),
            })
        });
        claims.collect()
    }

    /// A directory, and those that are united with it for good.
    pub(super) fn union_of(&self, directory: InodeId) -> Vec<InodeId> {
        let mut all = vec![directory];
        for (child, stay) in self.all_stays() {
            if stay.parent == directory
                && stay.name.is_none()
                && stay.ended.is_none()
                && self.alive.contains(&child)
            {
                all.extend(self.union_of(child));
            }
        }
        all
    }

    /// Were both created with the same permissions, and never moved?
    pub(super) fn are_equal(&self, one: InodeId, other: InodeId) -> bool {
        let is_unmoved =
            |directory: InodeId| self.stays.get(&directory).is_some_and(|stays| stays.len() == 1);
        is_unmoved(one) && is_unmoved(other) && self.created.get(&one) == self.created.get(&other)
    }

    pub(super) fn removes(&self, turn: Turn, directory: InodeId) -> bool {
        self.removals.get(&turn).is_some_and(|removed| removed.contains(&directory))
    }
}
