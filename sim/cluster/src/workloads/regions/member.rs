//! What one member shows of a volume, and its comparison with the model.

use super::{Judged, NO_LOST_WRITE, ONE_TREE};
use bytes::Bytes;
use mooseng_core::id::{InodeId, VolumeId};
use mooseng_core::namespace::Name;
use mooseng_meta_merge as merge;
use mooseng_meta_state::State;
use mooseng_sim_regions::Checked;
use mooseng_sim_regions::model::{Tree, View, is_directory};
use mooseng_volume::{Attribute, Conflict, Place, Version};
use std::collections::BTreeMap;

const CONFLICTS_MAX: usize = 10_000;

#[derive(PartialEq, Eq, Default)]
pub(super) struct Shown {
    pub(super) tree: Tree,
    files: BTreeMap<InodeId, ShownFile>,
    conflicts: Vec<Conflict>,
}

#[derive(PartialEq, Eq, Debug)]
struct ShownFile {
    version: Version,
    size: u64,
    mode: u16,
    links: u32,
}

impl Shown {
    pub(super) fn of(state: &State, volume: VolumeId) -> Self {
        let records = state.volume_records(volume);
        let mut shown =
            Self { conflicts: merge::conflicts(&records, None, CONFLICTS_MAX), ..Self::default() };
        for (directory, name, inode) in
            state.namespace.names().filter(|(directory, ..)| directory.volume() == Some(volume))
        {
            let name = Name::new(Bytes::copy_from_slice(name)).expect("stored names are valid");
            shown.tree.insert(Place { directory, name }, inode);
            if !is_directory(inode)
                && let Some(attr) = state.attr(inode)
            {
                let version = merge::version(&records, inode);
                shown.files.insert(
                    inode,
                    ShownFile { version, size: attr.size, mode: attr.mode, links: attr.links },
                );
            }
        }
        shown
    }

    pub(super) fn files(&self) -> Vec<InodeId> {
        self.files.keys().copied().collect()
    }

    pub(super) fn check(&self, view: &View<'_>) -> Judged {
        let versions = self.files.values().map(|file| file.version).collect();
        let kept = view.check_nothing_lost(&versions).and_then(|()| view.check_listed(&self.conflicts));
        kept.map_err(|what| (NO_LOST_WRITE, what))?;
        view.check_tree(&self.tree).and_then(|()| self.check_files(view)).map_err(|what| (ONE_TREE, what))
    }

    fn check_files(&self, view: &View<'_>) -> Checked {
        for file in view.inodes().into_iter().filter(|inode| !is_directory(*inode)) {
            let Some(Attribute::Permissions { mode, .. }) = view.registers(file).remove(&None) else {
                return Err(format!("{file:?} was created without permissions"));
            };
            let links = view.tree().values().filter(|inode| **inode == file).count() as u32;
            let expected = ShownFile { version: view.version(file), size: view.size(file), mode, links };
            let found = self.files.get(&file);
            if found != Some(&expected) {
                return Err(format!("{file:?} is {found:?} instead of {expected:?}"));
            }
        }
        Ok(())
    }
}
