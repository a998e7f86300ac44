//! Turns a planned change of names into edits. Every name that a client adds or removes passes here, whether it comes
//! alone, in a batch, across groups or in a volume.

use super::plan::{EntryChange, NewInode, TreeChange};
use crate::apply::ApplyContext;
use crate::deltas::{Delta, DeltaEdit};
use crate::trash::RemovedEntry;
use crate::{
    Amount, Edit, EntryRecord, Fact, Inode, IntentId, Keyed, Result, State, SymlinkTarget, hierarchy,
};
use mooseng_core::id::{IdKind, InodeId};
use mooseng_core::namespace::rules::links::{NameChange, links_gained};
use mooseng_core::plant;
use mooseng_core::time::WallTime;
use mooseng_volume::Place;
use std::collections::BTreeMap;

/// What quotas still count of an inode that loses its last name.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Remains {
    Orphan {
        inode: InodeId,
        directory: InodeId,
        weight: Amount,
    },
    /// The total of this directory, which may have orphans.
    Total(InodeId),
}

impl State {
    /// Checks the quotas, and applies this group's edits. Returns those for the items that other groups hold.
    pub(crate) fn commit(
        &mut self,
        change: TreeChange<'_>,
        held: &[(IntentId, &Fact)],
        ctx: &ApplyContext<'_>,
    ) -> Result<BTreeMap<IntentId, Vec<Edit>>> {
        let time = ctx.time;
        let holder = |inode| held.iter().find(|(_, fact)| fact.item.inode == inode && fact.item.may_change());
        let names = change.names();
        let remains = self.count_change(&change, &names, held, time)?;
        // Nothing fails from here on.
        if let Some(NewInode { id, target, is_reserved, .. }) = change.created {
            // Only a directory is created in another group, which has reserved its id.
            if !is_reserved && holder(id).is_none() {
                self.namespace.reserve_id(id);
            }
            if let Some(target) = target {
                self.namespace.targets.insert(id, SymlinkTarget::new(target));
            }
        }
        let quota = change.entries.last().and_then(|target| self.remember_quota(target.key.directory));
        let trashed = change.removed().and_then(|(entry, inode)| {
            let record = match holder(inode) {
                Some((_, fact)) => &fact.inode.as_ref()?.record,
                None => self.namespace.inodes.get(&inode)?,
            };
            let directory = entry.key.directory;
            let removed = RemovedEntry {
                directory,
                name: entry.name,
                inode,
                record,
                user: ctx.caller.uid,
                quota,
                time,
                is_replaced: entry.new.is_some(),
            };
            let name = self.removed_name(&removed)?;
            let quota = name.quota;
            Some((inode, Edit::Trash { inode, directory, expiry: self.trash_name(directory, name)?, quota }))
        });
        let mut remote: BTreeMap<IntentId, Vec<Edit>> = BTreeMap::new();
        let mut emit = |inode, edit| match holder(inode) {
            Some((intent, _)) => remote.entry(*intent).or_default().push(edit),
            None => {
                let fits = self.edit(edit, |_| time);
                assert!(fits, "the records of {inode:?} must be as the rule saw them");
            }
        };
        if let Some((inode, edit)) = trashed {
            emit(inode, edit);
        }
        if let Some(Remains::Total(directory)) = remains {
            emit(directory, Edit::KeepTotal(directory));
        }
        change.edits(&names, quota, &mut emit);
        if let Some(Remains::Orphan { inode, directory, .. }) = remains {
            emit(inode, Edit::CountOrphan { inode, directory });
        }
        self.begin_delta(|| Delta::of(ctx, change.delta_edits()));
        Ok(remote)
    }

    fn remember_quota(&mut self, directory: InodeId) -> Option<InodeId> {
        let quota = self.quotas.nearest(hierarchy!(self), directory);
        if self.quotas.has_any() && self.namespace.inodes.get(&directory)?.last_quota() != quota {
            self.namespace.change_inode(&directory, |record| record.set_last_quota(quota));
        }
        quota
    }

    /// Checks the quotas, and changes the totals. This precedes the edits, because a removed directory forgets its weight.
    fn count_change(
        &mut self,
        change: &TreeChange<'_>,
        names: &[NameChange],
        held: &[(IntentId, &Fact)],
        time: WallTime,
    ) -> Result<Option<Remains>> {
        let holder = |inode| held.iter().find(|(_, fact)| fact.item.inode == inode && fact.item.may_change());
        let known_weight = |inode| match &change.created {
            Some(created) if created.id == inode => Some(Amount::of_new(inode, &created.inode)),
            _ => holder(inode)?.1.weight,
        };
        if let Some(created) = &change.created {
            self.check_owners_of_new(created.id, &created.inode, time)?;
        }
        let record_of = |inode| match holder(inode) {
            Some((_, fact)) => fact.inode.as_ref().map(|held| &held.record),
            None => self.namespace.inodes.get(&inode),
        };
        let remains = change
            .removed()
            .and_then(|(entry, inode)| self.remains(entry.key.directory, inode, record_of(inode)?));
        let orphan = match (remains, names) {
            (Some(Remains::Orphan { directory, weight, .. }), _) => Some((directory, weight)),
            (_, [linked]) if linked.is_added => record_of(linked.inode)
                .and_then(|file| Some((file.orphaned_in()?, -Amount::orphan(file.charged_bytes())))),
            _ => None,
        };
        if plant!("link-ignores-quota", true, change.created.is_some() || names.len() > 1) {
            self.check_names(names, orphan, known_weight, time)?;
        }
        for name in names {
            if change.is_counted(name)
                && (held.is_empty() || plant!("transaction-frees-nothing", true, name.is_added))
            {
                let weight = if remains == Some(Remains::Total(name.inode)) {
                    Amount::named(name.inode, Amount::default())
                } else {
                    known_weight(name.inode)
                        .unwrap_or_else(|| self.quotas.weight(&self.namespace, name.inode))
                };
                self.quotas.add_difference(hierarchy!(self), name.directory, name.gain(weight));
            }
        }
        if let Some((directory, gain)) = orphan {
            self.quotas.add_difference(hierarchy!(self), directory, gain);
        }
        Ok(remains)
    }

    fn remains(&self, directory: InodeId, inode: InodeId, record: &Inode) -> Option<Remains> {
        if !self.quotas.counts_orphans(directory) || inode.volume().is_some() {
            return None;
        }
        if record.is_directory() {
            return Some(Remains::Total(inode));
        }
        let is_orphaned = record.links == 1 && plant!("orphan-leaves-its-quota", true, false);
        is_orphaned.then(|| Remains::Orphan {
            inode,
            directory,
            weight: Amount::orphan(record.charged_bytes()),
        })
    }
}

impl TreeChange<'_> {
    fn names(&self) -> Vec<NameChange> {
        let mut names = Vec::with_capacity(2 * self.entries.len());
        for EntryChange { key, old, new, .. } in &self.entries {
            if let Some(inode) = *old {
                names.push(NameChange::removed(key.directory, inode));
            }
            if let Some((inode, _)) = *new {
                names.push(NameChange::added(key.directory, inode));
            }
        }
        names
    }

    fn delta_edits(&self) -> Vec<DeltaEdit> {
        let mut edits = Vec::from_iter(self.created.as_ref().map(|created| DeltaEdit::Created(created.id)));
        for entry in &self.entries {
            let place = Place { directory: entry.key.directory, name: entry.name.clone() };
            edits.extend(entry.old.map(|inode| DeltaEdit::Unlinked(inode, place.clone())));
            edits.extend(entry.new.map(|(inode, kind)| DeltaEdit::Linked(inode, kind, place)));
        }
        edits
    }

    /// The entry whose inode gets no other name instead. It is always in the group that decides the change.
    fn removed(&self) -> Option<(&EntryChange<'_>, InodeId)> {
        let last = self.entries.last()?;
        let inode = last.old?;
        let is_moved = self.entries.iter().any(|entry| entry.new.is_some_and(|(new, _)| new == inode));
        (!is_moved).then_some((last, inode))
    }

    /// A move to a free name in the same directory changes no total.
    fn is_counted(&self, name: &NameChange) -> bool {
        let [source, target] = &self.entries[..] else { return true };
        if target.old.is_some() {
            return plant!(
                "replaced-name-stays-in-totals",
                true,
                name.is_added || target.old != Some(name.inode)
            );
        }
        source.key.directory != target.key.directory || source.old != Some(name.inode)
    }

    /// Emits each edit with the inode whose group must apply it. Each inode gets one new version.
    fn edits(&self, names: &[NameChange], quota: Option<InodeId>, mut emit: impl FnMut(InodeId, Edit)) {
        let mut touched = None;
        for &EntryChange { key, name, new, .. } in &self.entries {
            let directory = key.directory;
            let edit = match new {
                Some((inode, kind)) => {
                    Edit::PutEntry(Keyed { key, record: EntryRecord::new(name, inode, kind) })
                }
                None => Edit::RemoveEntry { directory, cookie: key.cookie },
            };
            emit(directory, edit);
            if touched.replace(directory) != Some(directory) {
                let links = links_gained(names, directory);
                let is_lost =
                    links < 0 && names.len() > 1 && plant!("link-count-lost-on-rename", false, true);
                emit(directory, Edit::Touch { directory, links: if is_lost { 0 } else { links } });
            }
        }
        for (position, name @ &NameChange { directory, inode, .. }) in names.iter().enumerate() {
            if let Some(created) = self.created.as_ref().filter(|created| created.id == inode) {
                let mut record = created.inode.clone();
                record.set_named_in(Some(directory));
                record.set_last_quota(quota);
                emit(
                    inode,
                    Edit::CreateInode { inode: Keyed { key: inode, record }, acls: created.acls.clone() },
                );
                continue;
            }
            if names[..position].iter().all(|earlier| earlier.inode != inode) {
                emit(inode, inode_edit(names, inode));
            }
            // This follows the `Relink`, which shows whether the file is an orphan.
            if inode.kind() == IdKind::File && self.is_counted(name) {
                emit(inode, Edit::RecordName(*name));
            }
        }
    }
}

/// A directory goes with its name. A file remains as an orphan until no client has it open.
fn inode_edit(names: &[NameChange], inode: InodeId) -> Edit {
    if inode.kind() == IdKind::File {
        return Edit::Relink { inode, links: links_gained(names, inode), parent: None };
    }
    match names.iter().find(|name| name.inode == inode && name.is_added) {
        Some(name) => Edit::Relink { inode, links: 0, parent: Some(name.directory) },
        None => Edit::DeleteDirectory(inode),
    }
}
