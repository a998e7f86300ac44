//! A rollback gives a renamed directory its former name. A copy would lack its quota, exports and snapshots.

use super::place::Place;
use super::plan::{Folder, Offers, Work};
use super::{Copier, Entry, Files, Found};
use crate::mount::FsError;
use mooseng_core::namespace::Name;
use std::collections::{BTreeMap, BTreeSet};

pub(super) struct Move {
    source: Name,
    target: Name,
}

impl<F: Files> Copier<'_, F> {
    /// Takes the offers of the renamed directories. Returns the other entries.
    pub(super) async fn plan_moves(
        &self,
        folder: &Folder<F::Node>,
        directory: &Found<F::Node>,
        entries: Vec<Entry>,
        offers: &mut Offers<F::Node>,
        work: &mut Work<F::Node>,
    ) -> Result<Vec<Entry>, FsError> {
        let mut former_names = BTreeMap::new();
        for (name, offer) in &*offers {
            former_names.extend(offer.origin.model().map(|model| (model.status.inode, name.clone())));
        }
        let mut others = Vec::new();
        for entry in entries {
            if let Some(target) = former_names.remove(&entry.number).filter(|name| *name != entry.name) {
                let found = self.files.find(directory, &entry.name).await?;
                if found.status.inode == entry.number
                    && found.status.volume == directory.status.volume
                    && let Some(offer) = offers.remove(&target)
                {
                    let child = folder.child(target.clone(), offer.origin, Some(Place::top(found)));
                    work.children.push(Folder { changes: true, ..child });
                    work.moves.push(Move { source: entry.name, target });
                    continue;
                }
            }
            others.push(entry);
        }
        Ok(others)
    }

    /// Call this after the obsolete names are gone. Directories may have exchanged their names, so some step aside first.
    pub(super) async fn move_back(&self, folder: &Folder<F::Node>) -> Result<(), FsError> {
        let Some(place) = folder.target.get() else { return Ok(()) };
        let directory = self.open(place).await?;
        let targets = BTreeSet::from_iter(folder.work.moves.iter().map(|moved| &moved.target));
        let mut renames = Vec::new();
        for Move { source, target } in &folder.work.moves {
            self.make_writable(&self.files.find(&directory, source).await?).await?;
            let mut name = source.clone();
            if targets.contains(source) {
                name = self.temporary_name(target);
                self.files.rename(&directory.node, source, &name, false).await?;
            }
            renames.push((name, target));
        }
        for (source, target) in renames {
            self.files.rename(&directory.node, &source, target, false).await?;
        }
        Ok(())
    }
}
