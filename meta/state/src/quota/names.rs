//! Changes entries and sizes together with the totals. A file records the directories of all its names, in whichever
//! group they are, so that its growth finds them.

use super::totals::count_step;
use crate::{Amount, EntryKey, EntryRecord, Inode, Namespace, Quotas, State, fields, hierarchy};
use mooseng_core::id::{IdKind, InodeId};
use mooseng_core::namespace::rules::links::NameChange;
use mooseng_core::namespace::{FileKind, Name, RenameMode};
use mooseng_core::plant;
use mooseng_meta_store::keyed_records;
use mooseng_meta_store::tracked::OldValues;

/// How many names a file has in a directory, besides the one that its inode points to.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct FurtherNames(pub(crate) u16);

fields!(struct FurtherNames { 0 });
keyed_records! { 167 => FurtherNames: (InodeId, InodeId), }

/// The names that a rename would change. The source's parent comes first.
pub(super) fn of_rename(
    parents: [InodeId; 2],
    source: InodeId,
    target: Option<InodeId>,
    mode: RenameMode,
) -> Vec<NameChange> {
    let [source_parent, target_parent] = parents;
    let mut changes =
        vec![NameChange::removed(source_parent, source), NameChange::added(target_parent, source)];
    changes.extend(target.map(|target| NameChange::removed(target_parent, target)));
    let returned = match mode {
        RenameMode::Exchange => target,
        // Any empty file weighs as much as the whiteout.
        RenameMode::Whiteout | RenameMode::KeepWhiteout => Some(InodeId::UNUSED),
        RenameMode::Replace | RenameMode::Keep => None,
    };
    changes.extend(returned.map(|inode| NameChange::added(source_parent, inode)));
    changes
}

impl Quotas {
    /// The directories with names of a file, and the number of names. One directory may appear twice.
    pub fn names_of(&self, namespace: &Namespace, file: InodeId) -> impl Iterator<Item = (InodeId, u32)> {
        let first = namespace.inodes().get(&file).and_then(Inode::named_in);
        let further = self.further_names_from(file, InodeId::default());
        first.map(|directory| (directory, 1)).into_iter().chain(further)
    }

    pub(super) fn further_names_from(
        &self,
        file: InodeId,
        from: InodeId,
    ) -> impl Iterator<Item = (InodeId, u32)> + '_ {
        let names = self.further_names.iter_from(&(file, from)).inspect(|_| count_step());
        names
            .take_while(move |((of, _), _)| *of == file)
            .map(|((_, directory), count)| (*directory, count.0.into()))
    }

    pub(super) fn has_further_names(&self, file: InodeId) -> bool {
        self.further_names.first_from(&(file, InodeId::default())).is_some_and(|((of, _), _)| *of == file)
    }

    /// Returns whether the file had a further name in the directory.
    fn take_further_name(&mut self, file: InodeId, directory: InodeId) -> bool {
        let count = self.further_names.remove(&(file, directory));
        if let Some(FurtherNames(count @ 2..)) = count {
            self.further_names.insert((file, directory), FurtherNames(count - 1));
        }
        count.is_some()
    }

    /// Lists the further names that change, until [`Self::end_tracking`].
    pub(crate) fn begin_tracking(&mut self) {
        self.further_names.begin_tracking();
    }

    pub(crate) fn end_tracking(&mut self) -> OldValues<FurtherNames> {
        self.further_names.end_tracking()
    }
}

impl State {
    /// Adds a name for a merge, which checks no quota and sets the times itself.
    pub(crate) fn add_entry(&mut self, key: EntryKey, name: &Name, inode: InodeId, kind: FileKind) {
        let before = self.namespace.insert_entry(key, EntryRecord::new(name, inode, kind));
        assert!(before.is_none(), "the entry key must be unused");
        self.count_name(NameChange::added(key.directory, inode));
    }

    pub(crate) fn remove_entry(&mut self, key: EntryKey) {
        let removed = self.namespace.remove_entry(&key).expect("the entry must exist");
        self.count_name(NameChange::removed(key.directory, removed.inode()));
    }

    /// Changes an inode, possibly its size, and returns a copy of it.
    pub(crate) fn change_inode(&mut self, inode: InodeId, change: impl FnOnce(&mut Inode)) -> Option<Inode> {
        let mut before = 0;
        let changed = self.namespace.change_inode(&inode, |record| {
            before = record.charged_bytes();
            change(record);
        });
        let record = changed?;
        if record.charged_bytes() != before {
            let growth = i128::from(record.charged_bytes()) - i128::from(before);
            if record.is_directory() {
                self.quotas.add_difference(hierarchy!(self), inode, Amount::growth(growth, 1));
                return Some(record);
            }
            if let Some(directory) = record.orphaned_in() {
                self.quotas.add_difference(hierarchy!(self), directory, Amount::orphan_growth(growth));
                return Some(record);
            }
            self.quotas.charge_growth(hierarchy!(self), inode, growth);
            let is_linked =
                plant!("write-counted-under-one-name", self.quotas.has_further_names(inode), false);
            if is_linked || self.quotas.recounts.get(&inode).is_some() {
                self.quotas.start_recount(inode, before, record.charged_bytes());
            } else if let Some(directory) = record.named_in() {
                self.quotas.add_unpropagated(hierarchy!(self), directory, Amount::growth(growth, 1));
            }
        }
        Some(record)
    }

    fn count_name(&mut self, change: NameChange) {
        let weight = self.quotas.weight(&self.namespace, change.inode);
        self.quotas.add_difference(hierarchy!(self), change.directory, change.gain(weight));
        self.record_name(change);
    }

    /// Records a change of a file's names. Its weight is counted separately, perhaps by another group.
    pub(crate) fn record_name(&mut self, change @ NameChange { directory, inode, is_added }: NameChange) {
        if inode.kind() == IdKind::Directory {
            return;
        }
        let Some(first) = self.namespace.inodes().get(&inode).map(Inode::named_in) else { return };
        // A running recount brings the latest growth to exactly the names that the file has then.
        let uncounted = Amount::growth(self.quotas.uncounted_bytes(&self.namespace, inode, directory), 1);
        self.quotas.add_unpropagated(hierarchy!(self), directory, -change.gain(uncounted));
        self.quotas.update_cached_names(hierarchy!(self), change);
        if is_added && first.is_some() {
            let count = self.quotas.further_names.get(&(inode, directory)).map_or(0, |count| count.0);
            self.quotas.further_names.insert((inode, directory), FurtherNames(count.saturating_add(1)));
        } else if is_added {
            self.namespace.change_inode(&inode, |record| record.set_named_in(Some(directory)));
        } else if !self.quotas.take_further_name(inode, directory) {
            let further = self.quotas.further_names_from(inode, InodeId::default()).next();
            let next = further.map(|(directory, _)| directory);
            next.into_iter().for_each(|directory| _ = self.quotas.take_further_name(inode, directory));
            self.namespace.change_inode(&inode, |record| record.set_named_in(next));
        }
    }
}
