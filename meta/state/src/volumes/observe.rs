//! Finds the edits of an operation by comparing its names and inodes before and after it. It knows no operation's rules.

#![deny(clippy::wildcard_enum_match_arm)]

use super::View;
use crate::Inode;
use mooseng_core::id::{IdKind, InodeId};
use mooseng_core::namespace::{Op, Subject, XattrName};
use mooseng_volume::{Attribute, FileWrite, Node, Place, TreeEdit};
use std::collections::{BTreeMap, BTreeSet};

/// What an operation may change, before it runs.
pub(super) struct Observation {
    names: Vec<(Place, Option<InodeId>)>,
    attributes: BTreeMap<InodeId, Vec<Attribute>>,
    xattr: XattrName,
    /// The directory that it may remove, and the `version` field of that.
    directory: Option<(InodeId, Node)>,
    pub(super) directory_version: u64,
}

impl View<'_> {
    /// The inodes whose leases must end before an operation.
    pub(super) fn cached_inodes_of(self, op: &Op) -> BTreeSet<InodeId> {
        if op.changes_nothing_cached() { BTreeSet::new() } else { self.inodes_of(op) }
    }

    /// The inodes that an operation may change.
    pub(super) fn inodes_of(self, op: &Op) -> BTreeSet<InodeId> {
        let entries =
            op.names().into_iter().flatten().filter_map(|(parent, name)| self.state.find(parent, name).ok());
        entries.map(|(_, inode)| inode).chain(op.changed_inodes().into_iter().flatten()).collect()
    }
}

fn attributes_of(view: View<'_>, inode: InodeId, xattr: &XattrName) -> Option<Vec<Attribute>> {
    let mut attributes = view.basic_attributes(inode, view.inode(inode).ok()?);
    attributes.push(view.xattr(inode, xattr.clone()));
    Some(attributes)
}

impl Observation {
    pub(super) fn new(view: View<'_>, op: &Op) -> Self {
        let xattr = if let Subject::Xattr(name) = op.shape().subject {
            name.clone()
        } else {
            XattrName::file_capabilities()
        };
        let mut names = Vec::new();
        for (directory, name) in op.names().into_iter().flatten() {
            let place = Place { directory, name: name.clone() };
            let inode = view.lookup(&place);
            names.push((place, inode));
        }
        let inodes = names.iter().map(|(_, inode)| *inode).chain(op.changed_inodes()).flatten();
        let attributes =
            inodes.filter_map(|inode| Some((inode, attributes_of(view, inode, &xattr)?))).collect();
        let last =
            names.last().and_then(|(_, inode)| *inode).filter(|inode| inode.kind() == IdKind::Directory);
        let directory = last.and_then(|inode| Some((inode, view.node(inode)?)));
        let directory_version = last.and_then(|inode| view.inode(inode).ok()).map_or(0, Inode::version);
        Self { names, attributes, xattr, directory, directory_version }
    }

    pub(super) fn inodes(&self) -> impl Iterator<Item = InodeId> {
        self.attributes.keys().copied()
    }

    /// `answered` is the inode in the operation's reply.
    pub(super) fn edits(
        self,
        view: View<'_>,
        answered: Option<InodeId>,
        write: Option<FileWrite>,
    ) -> Vec<TreeEdit> {
        let mut unlinks = Vec::new();
        let mut links = Vec::new();
        let mut present = BTreeSet::from_iter(answered);
        for (place, before) in self.names {
            let after = view.lookup(&place);
            if after != before {
                present.extend(after);
                unlinks.extend(before.map(|inode| TreeEdit::Unlink { inode, place: place.clone() }));
                links.extend(after.map(|inode| TreeEdit::Link { inode, place }));
            }
        }
        let created = present.into_iter().filter(|inode| !self.attributes.contains_key(inode));
        let mut edits = Vec::from_iter(
            created.filter_map(|inode| Some(TreeEdit::Create { inode, node: view.node(inode)? })),
        );
        edits.append(&mut unlinks);
        let removed = self.directory.filter(|(directory, _)| view.inode(*directory).is_err());
        edits.extend(removed.map(|(directory, node)| TreeEdit::RemoveDirectory { directory, node }));
        edits.append(&mut links);
        edits.extend(write.map(TreeEdit::Write));
        for (inode, before) in self.attributes {
            let after = attributes_of(view, inode, &self.xattr).unwrap_or_default();
            for (before, value) in before.into_iter().zip(after).filter(|(before, after)| before != after) {
                let is_time = matches!(value, Attribute::Mtime(_) | Attribute::Ctime(_));
                edits.push(TreeEdit::Set { inode, value, before: (!is_time).then(|| Box::new(before)) });
            }
        }
        edits
    }
}
