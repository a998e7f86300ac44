//! Checks that a conflict copy is no more open than its writer left it. It compares trees, and uses no merge rule.

use crate::store::{Store, permissions};
use crate::{Checked, ensure};
use mooseng_core::id::InodeId;
use mooseng_volume::{Attribute, Change, ChangeId, Effect, Vector, Version};
use std::collections::BTreeSet;

/// A file in the tree of a member that has just changed it.
struct Observation {
    change: Change,
    file: InodeId,
    version: Option<Version>,
    access: Access,
}

#[derive(Debug)]
enum Access {
    Mode(u16),
    Directories(BTreeSet<InodeId>),
}

impl Access {
    fn mode(store: &Store, file: InodeId) -> Self {
        match store.inodes[&file].register(&permissions(0)) {
            Some(Attribute::Permissions { mode, .. }) => Self::Mode(*mode),
            _ => unreachable!("each inode has permissions"),
        }
    }

    /// Includes the directories that are united with its parents.
    fn directories(store: &Store, file: InodeId) -> Self {
        let parents = &store.inodes[&file].parents;
        let united = store.inodes.iter().filter(|(id, own)| parents.contains(&own.host.unwrap_or(**id)));
        Self::Directories(united.map(|(id, _)| *id).collect())
    }

    /// `None` if they are of different kinds.
    fn allows(&self, shown: &Self) -> Option<bool> {
        match (self, shown) {
            (Self::Mode(left), Self::Mode(shown)) => Some(shown & !left == 0),
            (Self::Directories(left), Self::Directories(shown)) => Some(!left.is_disjoint(shown)),
            _ => None,
        }
    }
}

fn version_of(store: &Store, file: InodeId) -> Option<Version> {
    Some(store.inodes.get(&file)?.writes.last()?.version)
}

#[derive(Default)]
pub(crate) struct Privacy {
    observations: Vec<Observation>,
    /// The files to which a user has given a name.
    links: Vec<(ChangeId, InodeId)>,
}

impl Privacy {
    /// `store` has just made the change.
    pub(crate) fn observe(&mut self, store: &Store, change: &Change) {
        for effect in &change.effects {
            let (file, found) = match effect {
                Effect::Write { write, .. } => (
                    write.file,
                    vec![Access::mode(store, write.file), Access::directories(store, write.file)],
                ),
                Effect::Set { inode, value: Attribute::Permissions { .. }, .. } => {
                    (*inode, vec![Access::mode(store, *inode)])
                }
                Effect::RemoveLink { file, is_last: false, .. } => {
                    (*file, vec![Access::directories(store, *file)])
                }
                Effect::AddLink { file, .. } => {
                    self.links.push((change.id, *file));
                    continue;
                }
                _ => continue,
            };
            let version = version_of(store, file);
            self.observations.extend(found.into_iter().map(|access| Observation {
                change: change.clone(),
                file,
                version,
                access,
            }));
        }
    }

    /// Judges the copies that no user has changed as such. Of concurrent changes, any may decide.
    pub(crate) fn check(&self, store: &Store, merged: &Vector) -> Checked {
        let known = Vec::from_iter(self.observations.iter().filter(|seen| merged.has(seen.change.id)));
        for &copy in store.tree.values().filter(|file| known.iter().all(|seen| seen.file != **file)) {
            let version @ Some(_) = version_of(store, copy) else { continue };
            // A hard link is where its user has put it, and outlasts a removal of the first name.
            let is_linked = self.links.iter().any(|(change, file)| *file == copy && merged.has(*change));
            let directories = (!is_linked).then(|| Access::directories(store, copy));
            for shown in [Access::mode(store, copy)].into_iter().chain(directories) {
                let all = known
                    .iter()
                    .filter(|seen| seen.version == version && seen.access.allows(&shown).is_some());
                let last = all
                    .clone()
                    .filter(|seen| all.clone().all(|other| !other.change.seen.has(seen.change.id)));
                let left = Vec::from_iter(last.map(|seen| &seen.access));
                ensure!(
                    left.iter().any(|access| access.allows(&shown) == Some(true)),
                    "the conflict copy {copy:?} has {shown:?}, but its writer left it with {left:?}"
                );
            }
        }
        Ok(())
    }
}
