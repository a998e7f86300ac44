//! Empties a volume in steps, for a resync or a drop: the trash, the names, the inodes, the held data and the records.

use super::queue::Step;
use super::records::{Number, SHARED_TABLES, Table};
use super::space::{ALL_BYTES, Space};
use super::{Result, View, Volume, is_root, is_unplaced, malformed};
use crate::{data, fields};
use bytes::Bytes;
use mooseng_core::class::FileClass;
use mooseng_core::history::Retention;
use mooseng_core::id::{IdKind, InodeId};
use mooseng_core::namespace::{FileKind, InodeFlags, NAME_BYTES_MAX, QuotaLimits, TARGET_BYTES_MAX};
use mooseng_core::time::WallTime;
use mooseng_volume::{Conflict, ConflictKind, ListedConflict, Node, Place, TreeEdit, Version, VolumeStore};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Purpose {
    Resync,
    /// A resync that first saves the files whose versions its source has not merged.
    SavingResync,
    Drop,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum ClearStep {
    Names {
        directory: InodeId,
        path: Bytes,
    },
    Inodes {
        after: Option<InodeId>,
    },
    File(InodeId),
    HeldData,
    Records,
    Trash,
    /// Empties the directories that a failed merge has left without a name.
    Unplaced {
        after: Option<InodeId>,
    },
}

/// What a resync remembers of an inode.
pub(super) struct Previous {
    pub(super) class: FileClass,
    pub(super) retention: Retention,
    /// Names the bytes in [`Space::Previous`]. Disks that were rolled back may have given a version to other bytes.
    pub(super) contents: Option<(Version, WallTime)>,
    pub(super) size: u64,
}

fields!(enum Purpose {
    1 => Resync,
    2 => SavingResync,
    3 => Drop,
});
fields!(enum ClearStep {
    1 => Names { directory, path },
    2 => Inodes { after },
    3 => File(file),
    4 => HeldData,
    5 => Records,
    6 => Unplaced { after },
    13 => Trash,
});
fields!(struct Previous { class, retention, contents, size });

/// Appends a name. A path that is too long for any program keeps only the name.
pub(super) fn child_path(path: &[u8], name: &[u8]) -> Bytes {
    let omits_path = path.is_empty() || path.len() > TARGET_BYTES_MAX;
    if omits_path { Bytes::copy_from_slice(name) } else { [path, name].join(&b'/').into() }
}

/// Adds a suffix to a path that ends with `name`. A long name loses its end.
fn partial_path(path: &[u8], name: &[u8]) -> Bytes {
    let suffix = &b".partial"[..];
    let excess = (name.len() + suffix.len()).saturating_sub(NAME_BYTES_MAX);
    [&path[..path.len() - excess], suffix].concat().into()
}

impl View<'_> {
    pub(super) fn previous(self, inode: InodeId) -> Option<Previous> {
        self.get(Table::Previous, &[inode.raw()])
    }
}

impl Volume<'_> {
    pub(super) fn begin_clearing(&mut self, purpose: Purpose) {
        let mut steps =
            vec![ClearStep::Trash, ClearStep::Names { directory: self.id.root(), path: Bytes::new() }];
        if self.state.is_merging(self.id) {
            steps.push(ClearStep::Unplaced { after: None });
        }
        steps.extend([ClearStep::Inodes { after: None }, ClearStep::HeldData, ClearStep::Records]);
        self.steps.extend(steps.into_iter().map(|step| Step::Clear { purpose, step }));
    }

    /// Returns the steps that take its place.
    pub(super) fn clear(&mut self, purpose: Purpose, step: ClearStep) -> Result<Vec<Step>> {
        let mut steps = Vec::new();
        let next = match &step {
            ClearStep::Names { directory, path } => {
                let Some((_, place, inode)) = self.view().entry_after(*directory, 0) else {
                    return Ok(steps);
                };
                let path = child_path(path, place.name.as_bytes());
                steps.extend(self.clear_name(purpose, place, inode, path)?);
                step
            }
            ClearStep::Unplaced { after } => {
                let Some((directory, record)) = self.view().inodes_after(*after).next() else {
                    return Ok(steps);
                };
                if is_unplaced(directory, record) {
                    let path = directory.raw().to_string().into();
                    steps.push(Step::Clear { purpose, step: ClearStep::Names { directory, path } });
                }
                ClearStep::Unplaced { after: Some(directory) }
            }
            ClearStep::Inodes { after } => {
                let next = self.view().inodes_after(*after).next().map(|(inode, _)| inode);
                let Some(inode) = next else { return Ok(steps) };
                steps = self.clear_inode(purpose, inode);
                ClearStep::Inodes { after: next }
            }
            ClearStep::File(file) => {
                data::drop_extents(self.state, *file);
                self.remove_inode(*file);
                return Ok(steps);
            }
            ClearStep::Trash if self.state.purge_one_in(self.id.slot()) => step,
            ClearStep::Trash => return Ok(steps),
            ClearStep::HeldData => {
                let is_unwanted = |space: &Space| {
                    purpose == Purpose::Drop || !matches!(space, Space::Previous(_) | Space::OldPiece(_))
                };
                let Some(space) = self.view().first_held_space().filter(is_unwanted) else {
                    if purpose == Purpose::Drop {
                        self.raise_counter_above_versions();
                    }
                    return Ok(steps);
                };
                self.release_run(space);
                step
            }
            ClearStep::Records => {
                let end = if purpose == Purpose::Drop { Table::Steps } else { Table::Numbers };
                if !self.remove_first(&[SHARED_TABLES.start], &[end as u8]) {
                    self.finish_clearing(purpose);
                    return Ok(steps);
                }
                step
            }
        };
        steps.push(Step::Clear { purpose, step: next });
        Ok(steps)
    }

    fn clear_name(
        &mut self,
        purpose: Purpose,
        place: Place,
        inode: InodeId,
        path: Bytes,
    ) -> Result<Option<Step>> {
        if !self.state.namespace.is_empty_directory(inode) {
            return Ok(Some(Step::Clear { purpose, step: ClearStep::Names { directory: inode, path } }));
        }
        self.unlink(inode, &place)?;
        self.report_rebuild();
        if !self.view().is_removed(inode) {
            return Ok(None);
        }
        self.state.namespace.add_orphan(inode);
        if purpose == Purpose::SavingResync
            && self.view().is_unsent(inode)
            && let Some(node) = self.view().node(inode).filter(|node| node.kind == FileKind::Regular)
        {
            // No region may still have the bytes that a cache has not fetched. They become holes.
            let is_partial = self.state.first_remote_byte(inode).is_some();
            let path = if is_partial { partial_path(&path, place.name.as_bytes()) } else { path };
            return Ok(Some(Step::Fork { source: inode, copy: self.save_file(node, place, path)? }));
        }
        Ok(None)
    }

    /// Creates an empty orphan that stays, as a listed conflict, until an operator has copied it.
    pub(super) fn save_file(&mut self, node: Node, place: Place, path: Bytes) -> Result<InodeId> {
        let inode = self.allocate().ok_or_else(|| malformed("no id is left"))?;
        self.apply_edits(&[TreeEdit::Create { inode, node }])?;
        let conflict = Conflict {
            kind: ConflictKind::Unsent,
            inode,
            place: place.clone(),
            wanted: place,
            stamp: self.state.stamp(),
        };
        let listed = ListedConflict { conflict, path: path.clone(), wanted_path: path };
        self.set(Table::Saved, &[inode.raw()], &listed);
        self.change_number(Number::Saved, |count| count + 1);
        Ok(inode)
    }

    /// A file of an interrupted resync replaces the previous one only if it is complete.
    fn clear_inode(&mut self, purpose: Purpose, inode: InodeId) -> Vec<Step> {
        let view = self.view();
        let key = [inode.raw()];
        let mut steps = Vec::new();
        if is_root(inode) || (purpose != Purpose::Drop && view.has(Table::Saved, &key)) {
            return steps;
        }
        let is_partial = view.number(Number::IsTreePartial) != 0
            || (view.has(Table::Unfilled, &Space::File(inode).key()) && view.has(Table::Previous, &key));
        if purpose != Purpose::Drop
            && !is_partial
            && let Ok(record) = view.inode(inode)
        {
            let is_shared = record.kind == FileKind::Regular && !view.has(Table::Originals, &key);
            let contents = is_shared.then(|| (mooseng_meta_merge::version(&view, inode), record.mtime));
            let retention = record.retention();
            let previous = Previous { class: record.class(), retention, contents, size: record.size() };
            self.set(Table::Previous, &key, &previous);
            steps.push(Step::Release(Space::Previous(inode)));
            steps.push(Step::copy(Space::File(inode), Space::Previous(inode), ALL_BYTES));
        }
        match inode.kind() {
            IdKind::Directory => self.remove_inode(inode),
            IdKind::File => steps.push(Step::Clear { purpose, step: ClearStep::File(inode) }),
        }
        steps
    }

    /// Mounts remember the versions and replacements of files, which return if the region joins again. Only the slot's
    /// counter outlasts a drop, so the next member counts on from there.
    fn raise_counter_above_versions(&mut self) {
        let view = self.view();
        let root = view.inode(self.id.root()).map_or(0, |root| root.version() + 1);
        let highest =
            root.max(view.number(Number::FirstInodeVersion)).max(view.number(Number::ReplacementsMax));
        if let Some(id) = InodeId::new(self.region.get(), IdKind::File, self.id.slot(), highest) {
            self.skip_past(id);
        }
    }

    fn finish_clearing(&mut self, purpose: Purpose) {
        let root = self.id.root();
        // Programs can read them during a resync, so they stay until the image replaces them.
        if purpose == Purpose::Drop {
            self.remove_xattrs(root);
        }
        self.state.quotas.set(&self.state.layout, &self.state.scalars, root, QuotaLimits::default());
        self.state.namespace.change_inode(&root, |record| {
            record.set_flags(InodeFlags::NONE);
            record.changed(record.ctime);
        });
        if purpose != Purpose::Drop {
            self.set_number(Number::HeldBytes, 0);
            self.set_number(Number::RemovedBytes, 0);
            self.set_number(Number::IsPruned, 0);
            self.set_number(Number::IsTreePartial, 1);
        } else if self.view().inode(root).is_ok_and(|record| is_unplaced(root, record))
            && !self.state.is_locked(root)
        {
            self.state.remove_inode(root);
        } else {
            self.state.namespace.change_inode(&root, |record| record.mark_dropped());
        }
    }
}
