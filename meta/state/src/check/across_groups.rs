//! Checks the names, totals and loans that lead from one group into another, with one state in memory at a time. Of each it
//! keeps the directories and what crosses its border.

use super::{Defect, Defects};
use crate::data::loans::LoanCheck;
use crate::quota::TotalsCheck;
use crate::volumes::is_unplaced;
use crate::{CommitRecord, IntentId, State};
use mooseng_core::id::InodeId;
use mooseng_core::namespace::FileKind;
use mooseng_core::plant;
use std::collections::{BTreeMap, BTreeSet};

/// Takes the commit records of all groups, and then their states. They must show one instant.
#[derive(Default)]
pub struct CrossCheck {
    /// The recorded parent of each directory but the root.
    parents: BTreeMap<InodeId, InodeId>,
    /// The kind of each inode that needs names, and their number. A file's names in its own group are left out.
    expected: BTreeMap<InodeId, (FileKind, usize)>,
    /// Those names, each with its directory.
    names: BTreeMap<InodeId, Vec<(FileKind, InodeId)>>,
    commits: BTreeMap<IntentId, CommitRecord>,
    totals: TotalsCheck,
    loans: LoanCheck,
}

impl CrossCheck {
    /// Checks states that are all in memory.
    pub fn of_all(states: &[State]) -> Vec<Defect> {
        let mut check = Self::default();
        let commits = states.iter().flat_map(|state| state.transactions.commit_records());
        check.add_commits(commits.map(|(id, commit)| (id, commit.clone())));
        states.iter().for_each(|state| check.add(state.clone()));
        check.defects()
    }

    pub fn add_commits(&mut self, commits: impl IntoIterator<Item = (IntentId, CommitRecord)>) {
        plant!("fsck-ignores-transactions", self.commits.extend(commits), ());
    }

    pub fn add(&mut self, mut state: State) {
        for (intent, _) in state.transactions.intents_table().clone().iter() {
            state.resolve(*intent, self.commits.get(intent));
        }
        self.totals.add(&state);

        let mut local = Vec::new();
        for (key, entry) in state.namespace.entries().iter() {
            if entry.kind() != FileKind::Directory && state.layout.owns(entry.inode()) {
                local.push(entry.inode());
            } else {
                self.names.entry(entry.inode()).or_default().push((entry.kind(), key.directory));
            }
        }
        local.sort_unstable();
        let inodes = state.namespace.inodes().iter();
        for (id, inode) in inodes.filter(|(id, inode)| **id != InodeId::ROOT && !is_unplaced(**id, inode)) {
            let names =
                local.partition_point(|other| other <= id) - local.partition_point(|other| other < id);
            if inode.is_directory() {
                self.parents.insert(*id, inode.parent());
                self.expected.insert(*id, (inode.kind, 1));
            } else if usize::from(inode.links) > names {
                self.expected.insert(*id, (inode.kind, usize::from(inode.links) - names));
            }
        }
        self.loans.add(&state);
    }

    pub fn defects(mut self) -> Vec<Defect> {
        let mut defects = Defects::default();
        for (id, (kind, count)) in &self.expected {
            let names = self.names.remove(id).unwrap_or_default();
            let is_parent = |directory| self.parents.get(id).is_none_or(|parent| *parent == directory);
            if names.len() != *count {
                defects.add(*id, Err(format!("{id} needs {count} further names, but has {}", names.len())));
            } else if !names.iter().all(|(named_kind, directory)| named_kind == kind && is_parent(*directory))
            {
                defects.add(*id, Err(format!("{id} has another kind or parent than its name")));
            }
        }
        for id in self.names.keys() {
            defects.add(*id, Err(format!("{id} does not exist, or has more names than links")));
        }
        for id in directories_on_cycles(self.parents) {
            defects.add(id, Err(format!("{id} is its own ancestor")));
        }
        for Defect { inode, text } in self.loans.defects(|_| true) {
            defects.add(inode, Err(text));
        }
        // Any other defect of the tree would show here again.
        if defects.0.is_empty() {
            defects.add(None, self.totals.finish());
        }
        defects.0
    }
}

/// Returns one directory of each cycle, given the parents of directories.
pub(crate) fn directories_on_cycles(mut parents: BTreeMap<InodeId, InodeId>) -> Vec<InodeId> {
    let mut found = Vec::new();
    while let Some((first, mut at)) = parents.pop_first() {
        let mut path = BTreeSet::from([first]);
        while let Some(parent) = parents.remove(&at) {
            path.insert(at);
            at = parent;
        }
        found.extend(path.get(&at));
    }
    found
}
