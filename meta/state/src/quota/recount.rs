//! Carries the new size of a file with hard links to the totals of its directories, a few names per command.

use crate::{Amount, Hierarchy, Inode, Namespace, Quotas, fields};
use mooseng_core::id::InodeId;
use mooseng_meta_store::keyed_records;

/// Max directories in which one command recounts a file, besides that of its first name.
const RECOUNTED_MAX: usize = 64;

/// A pass over the names of a file. Directories before `next` count the `new` size, the others still the `old` one.
/// If the size changes again, another pass follows.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Recount {
    old: u64,
    new: u64,
    next: InodeId,
}

fields!(struct Recount { old, new, next });
keyed_records! { 168 => Recount: InodeId, }

impl Quotas {
    /// By how much the file is larger than a name of it counts in this directory.
    pub(super) fn uncounted_bytes(&self, namespace: &Namespace, file: InodeId, directory: InodeId) -> i128 {
        let Some(recount) = self.recounts.get(&file) else { return 0 };
        let counted = if directory < recount.next { recount.new } else { recount.old };
        i128::from(namespace.size_of(file)) - i128::from(counted)
    }

    /// Starts a pass, unless one is running.
    pub(super) fn start_recount(&mut self, file: InodeId, old: u64, new: u64) {
        if old != new && self.recounts.get(&file).is_none() {
            self.recounts.insert(file, Recount { old, new, next: InodeId::UNUSED });
        }
    }

    /// What directories have yet to gain from recounts.
    pub(super) fn uncounted_growth(&self, namespace: &Namespace) -> impl Iterator<Item = (InodeId, Amount)> {
        self.recounts.iter().flat_map(move |(&file, _)| {
            self.names_of(namespace, file).map(move |(directory, count)| {
                (directory, Amount::growth(self.uncounted_bytes(namespace, file, directory), count))
            })
        })
    }

    pub(super) fn recount(&mut self, hierarchy: Hierarchy<'_>) {
        let mut budget = RECOUNTED_MAX;
        while budget > 0
            && let Some((&file, &Recount { old, new, next })) = self.recounts.first_from(&InodeId::default())
        {
            let mut names: Vec<_> = self.further_names_from(file, next).take(budget + 1).collect();
            let end = names.get(budget).map(|(directory, _)| *directory);
            names.truncate(budget);
            let first = hierarchy.namespace.inodes().get(&file).and_then(Inode::named_in);
            names.extend(first.filter(|at| *at >= next && end.is_none_or(|end| *at < end)).map(|at| (at, 1)));
            budget = budget.saturating_sub(names.len().max(1));
            let growth = i128::from(new) - i128::from(old);
            for (directory, count) in names {
                self.add_unpropagated(hierarchy, directory, Amount::growth(growth, count));
            }
            if let Some(next) = end {
                self.recounts.insert(file, Recount { old, new, next });
            } else {
                self.recounts.remove(&file);
                self.start_recount(file, new, hierarchy.namespace.size_of(file));
            }
        }
    }
}
