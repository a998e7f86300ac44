//! The tree that a set of changes stands for. It replays all history each time, and calls no rule of the product.

mod contents;
mod directories;
mod files;
mod names;

pub use contents::{MARKER, Registers, apply_write, pattern, registers};

use crate::{Checked, ensure};
use directories::Directories;
use files::Files;
use mooseng_core::id::{IdKind, InodeId, RegionId, VolumeId};
use mooseng_volume::{Change, Conflict, Effect, Place, Version};
use names::Names;
use std::collections::{BTreeMap, BTreeSet};

/// All entries of a volume.
pub type Tree = BTreeMap<Place, InodeId>;

/// The index of a change in a [`History`]. A later change has a higher one.
type Turn = usize;

/// Changes in the order of their stamps.
struct History<'a>(Vec<&'a Change>);

impl<'a> History<'a> {
    fn knew(&self, change: Turn, other: Turn) -> bool {
        self.0[change].knew(self.0[other].id)
    }

    fn all_knew(&self, changes: &[Turn], other: Turn) -> bool {
        changes.iter().all(|change| self.knew(*change, other))
    }

    /// Does a change that is concurrent with this one keep the file?
    fn keeps_beside(&self, file: InodeId, turn: Turn) -> bool {
        self.0.iter().enumerate().any(|(other, change)| {
            change.effects.contains(&Effect::Keep { file }) && !self.knew(turn.max(other), turn.min(other))
        })
    }

    fn effects(&self) -> Vec<(Turn, &'a Effect)> {
        let changes = self.0.iter().copied().enumerate();
        changes.flat_map(|(turn, change)| change.effects.iter().map(move |effect| (turn, effect))).collect()
    }
}

/// A name that a file or a directory has, or once had.
#[derive(Clone)]
struct Claim {
    place: Place,
    inode: InodeId,
    added: Turn,
    removed: Vec<Turn>,
}

pub fn is_directory(inode: InodeId) -> bool {
    inode.kind() == IdKind::Directory
}

/// The names of the regions, for conflict names.
pub type RegionNames = BTreeMap<RegionId, String>;

pub struct View<'a> {
    history: History<'a>,
    files: Files<'a>,
    names: Names,
}

impl<'a> View<'a> {
    /// The changes must include their causes.
    pub fn of(volume: VolumeId, mut changes: Vec<&'a Change>, regions: &RegionNames) -> Self {
        changes.sort_by_key(|change| change.marker());
        let history = History(changes);
        let files = Files::of(&history);
        let directories = Directories::of(&history, &files.claims);
        let names = Names::of(volume.root(), &history, &files, &directories, regions);
        Self { history, files, names }
    }

    pub fn tree(&self) -> &Tree {
        &self.names.tree
    }

    /// The inodes that have a name.
    pub fn inodes(&self) -> BTreeSet<InodeId> {
        self.tree().values().copied().collect()
    }

    pub fn version(&self, file: InodeId) -> Version {
        self.files.version_at(file, Turn::MAX)
    }

    pub fn check_tree(&self, shown: &Tree) -> Checked {
        for place in shown.keys().chain(self.tree().keys()) {
            let found = shown.get(place);
            let expected = self.tree().get(place);
            ensure!(found == expected, "{place:?} is {found:?}, but the model has {expected:?}");
        }
        Ok(())
    }

    /// Each version must be shown, unless a change that knew it has overwritten or deleted it. This uses no merge rule.
    pub fn check_nothing_lost(&self, shown: &BTreeSet<Version>) -> Checked {
        let mut replaced = BTreeSet::new();
        for (_, effect) in self.history.effects() {
            if let Effect::Write { base: version, .. } | Effect::RemoveLink { version, deletes: true, .. } =
                effect
            {
                replaced.insert(*version);
            }
        }
        for (version, written) in &self.files.writes {
            let is_explained =
                written.place.is_none() || shown.contains(version) || replaced.contains(version);
            ensure!(is_explained, "the version {version:?} of {:?} is lost", written.place);
        }
        Ok(())
    }

    /// Each inode under a conflict name must be listed, unless a user has removed one of its names.
    pub fn check_listed(&self, conflicts: &[Conflict]) -> Checked {
        let mut unlisted = self.names.displaced.clone();
        unlisted.retain(|inode| conflicts.iter().all(|conflict| conflict.inode != *inode));
        for (_, effect) in self.history.effects() {
            if let Effect::ClearConflict { inode } | Effect::RemoveLink { file: inode, .. } = effect {
                unlisted.remove(inode);
            }
        }
        ensure!(unlisted.is_empty(), "{unlisted:?} have conflict names, but are not listed");
        Ok(())
    }
}
