//! Carries the new size of a file with hard links to the totals of its directories, a few names per command.

use super::totals::add_to;
use crate::{Amount, Inode, State};
use mooseng_core::id::InodeId;

/// Max directories in which one command recounts a file, besides that of its first name.
const RECOUNTED_MAX: usize = 64;

/// A pass over the names of a file. Directories before `next` count the `new` size, the others still the `old` one.
/// If the size changes again, another pass follows.
#[derive(Clone, Copy, Default)]
pub(crate) struct Recount {
    old: u64,
    new: u64,
    next: InodeId,
}

impl State {
    fn size_of(&self, file: InodeId) -> u64 {
        self.inodes.get(&file).map_or(0, Inode::size)
    }

    /// The size with which a name of the file counts in this directory.
    pub(super) fn counted_size(&self, file: InodeId, directory: InodeId) -> u64 {
        match self.recounts.get(&file) {
            Some(recount) if directory < recount.next => recount.new,
            Some(recount) => recount.old,
            None => self.size_of(file),
        }
    }

    /// Starts a pass, unless one is running.
    pub(super) fn start_recount(&mut self, file: InodeId, old: u64, new: u64) {
        if old != new && !self.recounts.contains(&file) {
            self.recounts.insert(file, Recount { old, new, next: InodeId::default() });
        }
    }

    /// What directories have yet to gain from recounts.
    pub(super) fn uncounted_growth(&self) -> impl Iterator<Item = (InodeId, Amount)> + '_ {
        self.recounts.iter().flat_map(move |(&file, _)| {
            let size = i128::from(self.size_of(file));
            self.names_of(file).map(move |(directory, count)| {
                (directory, Amount::growth(size - i128::from(self.counted_size(file, directory)), count))
            })
        })
    }

    pub(super) fn recount(&mut self) {
        let mut budget = RECOUNTED_MAX;
        while budget > 0
            && let Some((&file, &Recount { old, new, next })) = self.recounts.first_from(&InodeId::default())
        {
            let mut names: Vec<_> = self.further_names_from(file, next).take(budget + 1).collect();
            let end = names.get(budget).map(|(directory, _)| *directory);
            names.truncate(budget);
            let first = self.inodes.get(&file).and_then(Inode::named_in);
            names.extend(first.filter(|at| *at >= next && end.is_none_or(|end| *at < end)).map(|at| (at, 1)));
            budget = budget.saturating_sub(names.len().max(1));
            for (directory, count) in names {
                add_to(
                    &mut self.unpropagated,
                    directory,
                    Amount::growth(i128::from(new) - i128::from(old), count),
                );
            }
            if let Some(next) = end {
                self.recounts.insert(file, Recount { old, new, next });
            } else {
                self.recounts.remove(&file);
                self.start_recount(file, new, self.size_of(file));
            }
        }
    }
}
