//! Finds the delegations that must end before a command may run. The leader recalls them, and `apply` checks again.

#![deny(clippy::wildcard_enum_match_arm)]

use crate::command::{Plan, Prepare};
use crate::quota::Restrictions;
use crate::transaction::footprint::Footprint;
use crate::transaction::prepare::items_wanted;
use crate::volumes::{self, VolumeStep};
use crate::{Aspect, Item, State};
use mooseng_core::id::{IdKind, InodeId, SessionId};
use mooseng_core::namespace::{Op, Shape, Subject};
use std::collections::{BTreeMap, BTreeSet};

impl State {
    /// The delegations in the way of a session's change, perhaps its own. Without a session, none counts as its own.
    pub fn delegations_against(&self, session: Option<SessionId>, op: &Op) -> Vec<InodeId> {
        // These alter nothing that a local change reads.
        let is_exempt = || matches!(op.shape().subject, Subject::Slices | Subject::Grant | Subject::Unlock);
        if !self.delegations.has_any() || is_exempt() {
            return Vec::new();
        }
        let named = self.inodes_named(op);
        let reserving = op.inodes().map(|inode| self.delegations.reserving_directory(inode?));
        let mut directories =
            self.delegations_over(op.inodes().into_iter().chain(named).chain(reserving).flatten());
        directories.retain(|directory| self.delegations.holder(*directory) != session);
        directories.extend(self.undelegated_by(op, named));
        self.delegations_over(directories)
    }

    /// The directories that not even the requester may hold during an operation. `named` has the inodes of its names.
    fn undelegated_by(&self, op: &Op, named: [Option<InodeId>; 2]) -> Vec<InodeId> {
        let (mut directories, files): (Vec<InodeId>, Vec<InodeId>) =
            named.into_iter().flatten().partition(|inode| inode.kind() == IdKind::Directory);
        let Shape { subject, inodes, .. } = op.shape();
        let ends = inodes.map(|inode| self.covering_directory(inode?));
        let crosses = ends[0] != ends[1];
        match subject {
            Subject::Link if crosses => ends.into_iter().flatten().collect(),
            // An unlink of a directory fails.
            Subject::Removal if matches!(op, Op::Unlink { .. }) => Vec::new(),
            Subject::Removal => directories,
            Subject::Rename => {
                if crosses && (!files.is_empty() || inodes[0].is_some_and(|source| !self.layout.owns(source)))
                {
                    directories.extend(ends.into_iter().flatten());
                }
                directories
            }
            Subject::Quota => {
                let top = BTreeSet::from_iter(ends[0]);
                // No share would keep such credit from moving below the quota.
                let unreserved =
                    self.delegations.records.iter().filter(|(_, held)| held.credit.is_unreserved());
                unreserved.map(|(directory, _)| *directory).chain(self.reservations_below(&top)).collect()
            }
            Subject::NewDirectory
            | Subject::NewFile
            | Subject::UnnamedFile
            | Subject::Link
            | Subject::Attributes
            | Subject::Xattr(_)
            | Subject::Contents(_)
            | Subject::Grant
            | Subject::Slices
            | Subject::Lock
            | Subject::Unlock
            | Subject::AccessTimes(_)
            | Subject::Batch(_) => Vec::new(),
        }
    }

    /// The delegated directories that a transaction moves. If another group has the name, only the evidence shows them.
    pub fn delegations_against_plan(&self, op: &Op, plan: &Plan) -> Vec<InodeId> {
        if !self.delegations.has_any() || plan.evidence.is_empty() || op.shape().subject != Subject::Rename {
            return Vec::new();
        }
        let items = Footprint::new(self, op, plan).local.into_iter();
        let moved = items.filter(|item| item.aspect == Aspect::Whole).map(|item| item.inode);
        self.delegations_over(moved.filter(|inode| inode.kind() == IdKind::Directory))
    }

    pub fn delegations_against_prepare(&self, prepare: &Prepare) -> Vec<InodeId> {
        if !self.delegations.has_any() {
            return Vec::new();
        }
        let items = items_wanted(self, prepare).into_iter();
        self.delegations_over(items.filter(Item::is_of_inode).map(|item| item.inode))
    }

    /// All delegations in the volume, or none. So no merge rule meets one.
    pub fn delegations_against_step(&self, step: &VolumeStep) -> Vec<InodeId> {
        if !self.delegations.has_any() || !volumes::ends_delegations(self, step) {
            return Vec::new();
        }
        let directories = self.delegations.all().map(|(directory, _)| directory);
        directories.filter(|directory| directory.volume() == Some(step.volume)).collect()
    }

    /// The delegations for whose credit a change may be waiting, in any group.
    pub fn delegations_against_quotas(&self, restrictions: &Restrictions) -> Vec<InodeId> {
        if *restrictions == Restrictions::default() {
            return Vec::new();
        }
        let scarce =
            self.delegations.records.iter().filter(|(_, held)| held.credit.is_below(&restrictions.scarce));
        let moving = self.reservations_below(&restrictions.moving);
        self.delegations_over(scarce.map(|(directory, _)| *directory).chain(moving))
    }

    /// The delegations that would not be granted like this now. No request waits for them.
    pub fn outdated_delegations(&self) -> Vec<InodeId> {
        let mut is_allowed = BTreeMap::new();
        let outdated = self.delegations.records.iter().filter(|(directory, held)| {
            self.quotas.is_credit_outdated(&held.credit)
                || directory.volume().is_some_and(|volume| {
                    !*is_allowed.entry(volume).or_insert_with(|| self.delegating_member(volume).is_some())
                })
        });
        outdated.map(|(directory, _)| *directory).collect()
    }

    /// The delegations that cover these inodes, in order and without duplicates.
    fn delegations_over(&self, inodes: impl IntoIterator<Item = InodeId>) -> Vec<InodeId> {
        let directories = inodes.into_iter().filter_map(|inode| self.covering_directory(inode));
        Vec::from_iter(BTreeSet::from_iter(
            directories.filter(|directory| self.delegations.holder(*directory).is_some()),
        ))
    }

    /// The inodes that the names of an operation have in this group.
    pub(crate) fn inodes_named(&self, op: &Op) -> [Option<InodeId>; 2] {
        op.names().map(|entry| {
            let (parent, name) = entry?;
            self.find(self.alias_of(parent).unwrap_or(parent), name).ok().map(|(_, inode)| inode)
        })
    }
}
