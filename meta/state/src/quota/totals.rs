//! The files, directories and bytes below each directory. Derived from entries and inodes, so every change of an entry
//! or a size must go through this module.
//!
//! A change only adds to the `unpropagated` amount of its own directory. Propagation moves that to the directory's
//! `propagated` amount, and hands it to the parent. So the exact total of a directory is its propagated amount plus
//! the unpropagated amounts at and below it. Replicas differ in how far they have propagated, but never in this sum.
//! The size of a file with hard links reaches its directories later still: see `recount`.
//!
//! A group counts another group's inode by its last report: see `border`. A directory counts
//! under its name, not its parent link, because a transaction changes the two at different times.

use crate::store::tree::Tree;
use crate::{EntryKey, EntryRecord, Inode, State};
use mooseng_core::id::{IdKind, InodeId};
use mooseng_core::namespace::{FileKind, Name, Totals};
use mooseng_core::plant;
use std::cell::LazyCell;
use std::collections::BTreeMap;
use std::ops::{Add, Neg};

/// Max directories with unpropagated amounts before a command moves this many up one level.
const UNPROPAGATED_MAX: usize = 512;

/// Totals, or a change of them. The bytes are wide, because each sparse file may have 2^63.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Amount {
    pub(super) files: i64,
    pub(super) directories: i64,
    pub(super) bytes: i128,
}

impl Amount {
    const DIRECTORY: Self = Self { files: 0, directories: 1, bytes: 0 };

    /// What one name of an inode counts, without anything below it.
    pub(crate) fn of(inode: &Inode) -> Self {
        if inode.is_directory() { Self::DIRECTORY } else { Self::file(inode.size()) }
    }

    /// What one name of an inode counts, if the inode holds `contents`.
    pub(crate) fn named(inode: InodeId, contents: Self) -> Self {
        contents + if inode.kind() == IdKind::Directory { Self::DIRECTORY } else { Self::file(0) }
    }

    pub(super) fn times(self, count: u32) -> Self {
        let factor = i64::from(count);
        Self {
            files: self.files * factor,
            directories: self.directories * factor,
            bytes: self.bytes * i128::from(count),
        }
    }

    pub(crate) fn file(size: u64) -> Self {
        Self { files: 1, directories: 0, bytes: size.into() }
    }

    /// What a directory with this many names of a file gains if the file grows by `bytes`.
    pub(super) fn growth(bytes: i128, names: u32) -> Self {
        Self { bytes: bytes * i128::from(names), ..Self::default() }
    }

    pub(super) fn inodes(self) -> i128 {
        (self.files + self.directories).into()
    }
}

impl Add for Amount {
    type Output = Self;

    fn add(self, other: Self) -> Self {
        let (files, directories) = (self.files + other.files, self.directories + other.directories);
        Self { files, directories, bytes: self.bytes + other.bytes }
    }
}

impl Neg for Amount {
    type Output = Self;

    fn neg(self) -> Self {
        Self { files: -self.files, directories: -self.directories, bytes: -self.bytes }
    }
}

pub(super) fn saturated(value: i128) -> u64 {
    u64::try_from(value.max(0)).unwrap_or(u64::MAX)
}

/// Amounts by directory. None is zero.
pub(crate) type Amounts = Tree<InodeId, Amount>;

pub(super) fn add_to(amounts: &mut Amounts, directory: InodeId, amount: Amount) {
    match amounts.get_mut(&directory) {
        Some(sum) if *sum == -amount => _ = amounts.remove(&directory),
        Some(sum) => *sum = *sum + amount,
        None if amount == Amount::default() => {}
        None => _ = amounts.insert(directory, amount),
    }
}

fn pairs(amounts: &Amounts) -> Vec<(InodeId, Amount)> {
    amounts.iter().map(|(directory, amount)| (*directory, *amount)).collect()
}

/// Lists these directories and their ancestors once each, with the sum of the amounts at and below them. It visits
/// no directory twice, however many paths share it, and ends even at a cycle.
pub(super) fn with_ancestors(
    amounts: &[(InodeId, Amount)],
    mut parent_of: impl FnMut(InodeId) -> Option<InodeId>,
) -> Vec<(InodeId, Amount)> {
    #[derive(Default)]
    struct Visited {
        parent: Option<InodeId>,
        /// Subdirectories that have not added their sum yet.
        awaited: u32,
        sum: Amount,
    }
    let mut visited: BTreeMap<InodeId, Visited> = BTreeMap::new();
    for (directory, amount) in amounts {
        let (mut next, mut from_below) = (Some(*directory), 0);
        while let Some(at) = next.take() {
            let entry = visited.entry(at).or_insert_with(|| {
                next = parent_of(at);
                Visited { parent: next, ..Visited::default() }
            });
            entry.awaited += std::mem::replace(&mut from_below, 1);
        }
        visited.entry(*directory).and_modify(|entry| entry.sum = entry.sum + *amount);
    }
    let leaves = visited.iter().filter(|(_, entry)| entry.awaited == 0);
    let mut complete: Vec<_> = leaves.map(|(at, entry)| (*at, entry.parent, entry.sum)).collect();
    let mut sums = Vec::with_capacity(visited.len());
    while let Some((at, parent, sum)) = complete.pop() {
        sums.push((at, sum));
        if let Some((parent, entry)) = parent.and_then(|parent| Some((parent, visited.get_mut(&parent)?))) {
            (entry.sum, entry.awaited) = (entry.sum + sum, entry.awaited - 1);
            complete.extend((entry.awaited == 0).then_some((parent, entry.parent, entry.sum)));
        }
    }
    sums
}

#[cfg(test)]
thread_local! {
    /// How many parent links and further names this thread has visited.
    pub(crate) static STEPS: std::cell::Cell<usize> = const { std::cell::Cell::new(0) };
}

fn count_step() {
    #[cfg(test)]
    STEPS.set(STEPS.get() + 1);
}

impl State {
    pub fn totals(&self, directory: InodeId) -> Totals {
        let Amount { files, directories, bytes } = self.amount_below(directory);
        Totals {
            files: saturated(files.into()),
            directories: saturated(directories.into()),
            bytes: saturated(bytes),
        }
    }

    /// The exact totals. This visits all directories that a change has yet to reach.
    pub(crate) fn amount_below(&self, directory: InodeId) -> Amount {
        let unpropagated = self.pending_sums().into_iter().find(|(at, _)| *at == directory);
        let unpropagated = plant!("totals-omit-unpropagated-changes", unpropagated, None);
        self.propagated_below(directory) + unpropagated.map(|(_, amount)| amount).unwrap_or_default()
    }

    fn pending_sums(&self) -> Vec<(InodeId, Amount)> {
        let mut changes = pairs(&self.unpropagated);
        changes.extend(self.uncounted_growth());
        with_ancestors(&changes, |at| self.parent_of(at))
    }

    /// Gives what an inode holds: a file's bytes, or all below a directory. Only the first full directory is costly.
    pub(crate) fn contents(&self) -> impl Fn(InodeId) -> Amount {
        let pending = LazyCell::new(|| BTreeMap::from_iter(self.pending_sums()));
        move |inode| match self.inodes.get(&inode) {
            None => self.remote_contents_of(inode),
            Some(record) if !record.is_directory() || self.is_empty(inode) => {
                Amount::growth(record.size().into(), 1)
            }
            Some(_) => self.propagated_below(inode) + pending.get(&inode).copied().unwrap_or_default(),
        }
    }

    pub(super) fn propagated_below(&self, directory: InodeId) -> Amount {
        self.propagated.get(&directory).copied().unwrap_or_default()
    }

    /// What a name in `directory` has added to its amounts so far.
    fn weight(&self, directory: InodeId, inode: InodeId) -> Amount {
        match inode.kind() {
            _ if self.is_remote(inode) => Amount::named(inode, self.remote_contents_of(inode)),
            IdKind::Directory => Amount::DIRECTORY + self.propagated_below(inode),
            IdKind::File => Amount::file(self.counted_size(inode, directory)),
        }
    }

    /// Adds a new inode with its first name.
    pub(crate) fn add_inode(&mut self, key: EntryKey, name: &Name, id: InodeId, mut inode: Inode) {
        if !self.is_scratch {
            inode.set_named_in(Some(key.directory));
            add_to(&mut self.unpropagated, key.directory, Amount::of(&inode));
        }
        let entry = self.entries.insert(key, EntryRecord::new(name, id, inode.kind));
        let before = self.inodes.insert(id, inode);
        assert!(entry.is_none() && before.is_none(), "entry key and inode id must be unused");
        self.charge_name(key.directory, id, 1);
    }

    /// Adds a name of an existing inode.
    pub(crate) fn add_entry(&mut self, key: EntryKey, name: &Name, inode: InodeId, kind: FileKind) {
        let before = self.entries.insert(key, EntryRecord::new(name, inode, kind));
        assert!(before.is_none(), "the entry key must be unused");
        self.count_name(key.directory, inode);
        self.charge_name(key.directory, inode, 1);
    }

    pub(crate) fn remove_entry(&mut self, key: EntryKey) {
        let removed = self.entries.remove(&key);
        assert!(removed.is_some(), "the entry must exist");
        removed.into_iter().for_each(|entry| self.uncount_name(key.directory, entry.inode()));
    }

    /// Gives an entry another key and name. Within a directory, that changes no total.
    pub(crate) fn move_entry(
        &mut self,
        [old, new]: [EntryKey; 2],
        name: &Name,
        inode: InodeId,
        kind: FileKind,
    ) {
        if old.directory != new.directory {
            self.remove_entry(old);
            return self.add_entry(new, name, inode, kind);
        }
        let (removed, before) =
            (self.entries.remove(&old), self.entries.insert(new, EntryRecord::new(name, inode, kind)));
        assert!(removed.is_some() && before.is_none(), "only the old entry key must be in use");
    }

    /// Adds, replaces or removes an entry, whatever its key holds now.
    pub(crate) fn replace_entry(&mut self, key: EntryKey, entry: Option<EntryRecord>) {
        self.entries.remove(&key).into_iter().for_each(|old| self.uncount_name(key.directory, old.inode()));
        if let Some(entry) = entry {
            let inode = entry.inode();
            self.entries.insert(key, entry);
            self.count_name(key.directory, inode);
            self.charge_name(key.directory, inode, 1);
        }
    }

    /// Points an entry to another inode. It keeps its cookie.
    pub(crate) fn repoint_entry(&mut self, key: EntryKey, inode: InodeId, kind: FileKind) {
        let mut before = None;
        self.entries.change(&key, |entry| {
            before = Some(entry.inode());
            entry.point_to(inode, kind);
        });
        assert!(before.is_some(), "the entry must exist");
        let before = plant!("replaced-name-stays-in-totals", before, None);
        before.into_iter().for_each(|before| self.uncount_name(key.directory, before));
        self.count_name(key.directory, inode);
        self.charge_name(key.directory, inode, 1);
    }

    /// Changes an inode, possibly its size, and returns a copy of it.
    pub(crate) fn change_inode(&mut self, inode: InodeId, change: impl FnOnce(&mut Inode)) -> Option<Inode> {
        let mut before = 0;
        let changed = self.inodes.change(&inode, |record| {
            before = record.size();
            change(record);
        });
        let record = changed?.clone();
        if record.size() != before {
            let growth = i128::from(record.size()) - i128::from(before);
            self.charge_growth(inode, growth);
            let is_linked = plant!("write-counted-under-one-name", self.has_further_names(inode), false);
            if is_linked || self.recounts.contains(&inode) {
                self.start_recount(inode, before, record.size());
            } else if let Some(directory) = record.named_in() {
                add_to(&mut self.unpropagated, directory, Amount::growth(growth, 1));
            }
        }
        Some(record)
    }

    /// The directories with names of a file, and the number of names. One directory may appear twice.
    pub(super) fn names_of(&self, file: InodeId) -> impl Iterator<Item = (InodeId, u32)> + '_ {
        let first = self.inodes.get(&file).and_then(Inode::named_in);
        first
            .map(|directory| (directory, 1))
            .into_iter()
            .chain(self.further_names_from(file, InodeId::default()))
    }

    pub(super) fn further_names_from(
        &self,
        file: InodeId,
        from: InodeId,
    ) -> impl Iterator<Item = (InodeId, u32)> + '_ {
        let names = self.further_names.iter_from(&(file, from)).inspect(|_| count_step());
        names.take_while(move |((of, _), _)| *of == file).map(|((_, directory), count)| (*directory, *count))
    }

    pub(super) fn has_further_names(&self, file: InodeId) -> bool {
        self.further_names.first_from(&(file, InodeId::default())).is_some_and(|((of, _), _)| *of == file)
    }

    pub(crate) fn count_name(&mut self, directory: InodeId, inode: InodeId) {
        if self.is_scratch {
            return;
        }
        let weight = self.weight(directory, inode);
        add_to(&mut self.unpropagated, directory, weight);
        if self.is_remote(inode) {
            return self.count_remote_name(directory, inode, 1);
        }
        let had_name = self.inodes.change_derived(&inode, |record| {
            let first = record.named_in();
            record.set_named_in(first.or(Some(directory)));
            first.is_some()
        });
        if had_name == Some(true) {
            let count = self.further_names.get(&(inode, directory)).copied().unwrap_or(0);
            self.further_names.insert((inode, directory), count + 1);
        }
    }

    fn uncount_name(&mut self, directory: InodeId, inode: InodeId) {
        if !self.is_scratch {
            self.charge_name(directory, inode, -1);
            self.subtract_name(directory, inode);
        }
    }

    /// The opposite of [`Self::count_name`]. Neither charges a quota.
    pub(crate) fn subtract_name(&mut self, directory: InodeId, inode: InodeId) {
        let weight = self.weight(directory, inode);
        add_to(&mut self.unpropagated, directory, -weight);
        if self.is_remote(inode) {
            return self.count_remote_name(directory, inode, -1);
        }
        if self.take_further_name(inode, directory) {
            return;
        }
        let next = self.further_names_from(inode, InodeId::default()).next().map(|(directory, _)| directory);
        next.into_iter().for_each(|directory| _ = self.take_further_name(inode, directory));
        self.inodes.change_derived(&inode, |record| record.set_named_in(next));
    }

    /// Returns whether the file had a further name in the directory.
    fn take_further_name(&mut self, file: InodeId, directory: InodeId) -> bool {
        let count = self.further_names.remove(&(file, directory));
        if let Some(count @ 2..) = count {
            self.further_names.insert((file, directory), count - 1);
        }
        count.is_some()
    }

    /// Forgets a removed directory. Its two amounts cancel out, and its parent has subtracted the propagated one.
    pub(crate) fn forget_totals(&mut self, directory: InodeId) {
        self.propagated.remove(&directory);
        self.unpropagated.remove(&directory);
    }

    /// Ends a command with a bounded amount of work. Recounts wait while they would add to a backlog.
    pub(crate) fn propagate(&mut self) {
        if self.unpropagated.len() <= UNPROPAGATED_MAX {
            self.recount();
            return;
        }
        for (directory, amount) in self.take_unpropagated(UNPROPAGATED_MAX) {
            add_to(&mut self.propagated, directory, amount);
            self.parent_of(directory)
                .into_iter()
                .for_each(|parent| add_to(&mut self.unpropagated, parent, amount));
        }
    }

    fn take_unpropagated(&mut self, count: usize) -> Vec<(InodeId, Amount)> {
        let taken: Vec<_> = self.unpropagated.iter().take(count).map(|(at, amount)| (*at, *amount)).collect();
        taken.iter().for_each(|(directory, _)| _ = self.unpropagated.remove(directory));
        taken
    }

    pub(super) fn parent_of(&self, directory: InodeId) -> Option<InodeId> {
        count_step();
        self.inodes.get(&directory)?.named_in()
    }

    /// Counts all names of a state that has counted none.
    pub(crate) fn rebuild_totals(&mut self) {
        // In the order of the entries, nearly every access to an inode would miss the processor's cache.
        let mut names =
            Vec::from_iter(self.entries.iter().map(|(key, entry)| (entry.inode(), key.directory)));
        names.sort_unstable();
        names.into_iter().for_each(|(inode, directory)| self.count_name(directory, inode));
        let unpropagated = self.take_unpropagated(usize::MAX);
        for (directory, amount) in with_ancestors(&unpropagated, |at| self.parent_of(at)) {
            add_to(&mut self.propagated, directory, amount);
        }
    }

    pub(crate) fn check_totals(&self) -> Result<(), String> {
        // Each directory's own entries, less all that was counted for them. Nothing must be left.
        let mut left = Amounts::default();
        let mut names: BTreeMap<(InodeId, InodeId), i128> = BTreeMap::new();
        for (key, entry) in self.entries.iter() {
            add_to(&mut left, key.directory, self.weight(key.directory, entry.inode()));
            *names.entry((entry.inode(), key.directory)).or_default() += 1;
        }
        for (directory, amount) in self.propagated.iter().chain(self.unpropagated.iter()) {
            add_to(&mut left, *directory, -*amount);
        }
        if let Some((directory, amount)) = left.iter().next() {
            return Err(format!("the totals of {directory:?} lack {amount:?}"));
        }
        for (file, record) in self.inodes.iter() {
            record
                .named_in()
                .into_iter()
                .for_each(|directory| *names.entry((*file, directory)).or_default() -= 1);
        }
        if let Some((inode, _)) =
            self.remote_contents.iter().find(|(inode, _)| self.remote_names_of(**inode).next().is_none())
        {
            return Err(format!("{inode:?} is counted, and has no name here"));
        }
        for (name, count) in self.further_names.iter().chain(self.remote_names.iter()) {
            *names.entry(*name).or_default() -= i128::from(*count);
        }
        match names.into_iter().find(|(_, count)| *count != 0) {
            Some(((file, directory), _)) => {
                Err(format!("the names of {file:?} in {directory:?} are miscounted"))
            }
            None => Ok(()),
        }
    }
}
