//! Commit records: what a committed transaction changes at a participant. The coordinator keeps one for each intent
//! with an effect, until the participant has applied it. An intent without a record changes nothing.

use crate::data::loans::LoanSerial;
use crate::volumes::is_root;
use crate::{
    EntryKey, EntryRecord, Inode, IntentId, Item, Keyed, State, StateTable, TransactionId, Transactions,
    fields, hierarchy,
};
use mooseng_core::id::InodeId;
use mooseng_core::namespace::Acl;
use mooseng_core::namespace::rules::links::{DIRECTORY_LINKS_MIN, NameChange};
use mooseng_core::probe;
use mooseng_core::time::WallTime;
use mooseng_meta_store::keyed_records;

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct CommitRecord {
    pub transaction: TransactionId,
    /// The time of the entry that decided the transaction.
    pub time: WallTime,
    pub(crate) edits: Vec<Edit>,
}

/// One effect of an operation. Link counts are differences, because other names of a directory may change meanwhile.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Edit {
    PutEntry(Keyed<EntryRecord>),
    RemoveEntry {
        directory: InodeId,
        cookie: u64,
    },
    /// An entry of the directory has changed.
    Touch {
        directory: InodeId,
        links: i32,
    },
    /// The inode has gained, lost or changed a name. `parent` is that of a directory.
    Relink {
        inode: InodeId,
        links: i32,
        parent: Option<InodeId>,
    },
    CreateInode {
        inode: Keyed<Inode>,
        acls: Vec<Keyed<Acl>>,
    },
    DeleteDirectory(InodeId),
    /// A copy has borrowed the slices of this item.
    GrantLoans {
        item: Item,
        serial: LoanSerial,
    },
    /// A file records a name, or forgets it. The coordinator has changed the totals.
    RecordName(NameChange),
    /// The inode's name in `directory` goes into the trash. This precedes the inode's other edits.
    Trash {
        inode: InodeId,
        directory: InodeId,
        expiry: WallTime,
        quota: InodeId,
    },
    /// The coordinator has counted the new orphan in `directory`. This follows the file's other edits.
    CountOrphan {
        inode: InodeId,
        directory: InodeId,
    },
    /// The coordinator has left the directory's total in its parent. This precedes `DeleteDirectory`.
    KeepTotal(InodeId),
}

fields!(struct CommitRecord { transaction, time, edits });
fields!(enum Edit {
    1 => PutEntry(entry),
    2 => RemoveEntry { directory, cookie },
    3 => Touch { directory, links },
    4 => Relink { inode, links, parent },
    5 => CreateInode { inode, acls },
    6 => DeleteDirectory(inode),
    152 => GrantLoans { item, serial },
    7 => RecordName(change),
    8 => Trash { inode, directory, expiry } later { 1 => quota since 1 },
    9 => CountOrphan { inode, directory },
    10 => KeepTotal(inode),
});

keyed_records! { 119 => CommitRecord: IntentId, }

impl CommitRecord {
    /// The inodes that gain a name.
    pub fn linked(&self) -> impl Iterator<Item = InodeId> {
        self.edits.iter().filter_map(|edit| match edit {
            Edit::Relink { inode, links: 1.., .. } => Some(*inode),
            _ => None,
        })
    }

    /// Does a file lose a link?
    pub fn unlinks(&self) -> bool {
        self.edits.iter().any(|edit| matches!(edit, Edit::Relink { links: ..0, .. }))
    }
}

impl Transactions {
    pub fn commit_records(&self) -> impl Iterator<Item = (IntentId, &CommitRecord)> {
        self.commit_records.iter().map(|(intent, record)| (*intent, record))
    }

    pub(crate) fn commit(&mut self, intent: IntentId, record: CommitRecord) {
        self.commit_records.insert(intent, record);
    }

    pub(crate) fn forget_commit(&mut self, intent: &IntentId) {
        self.commit_records.remove(intent);
    }

    pub(crate) fn forget_commits(&mut self) {
        self.commit_records = StateTable::default();
    }
}

impl State {
    /// Removes an intent, and applies the effects of a committed transaction. Does nothing if the intent is gone.
    pub(crate) fn resolve(&mut self, intent: IntentId, commit: Option<&CommitRecord>) {
        let Some(intent) = self.remove_intent(intent) else { return };
        if let Some(commit) = commit {
            commit.edits.iter().for_each(|edit| _ = self.edit(edit.clone(), |old| commit.time.max(old)));
        }
        self.data.end_reservations(&self.backups, &intent.items);
    }

    /// Returns false if an old record is missing, or a new inode existed. `ctime` maps an old ctime to the new one.
    pub(crate) fn edit(&mut self, edit: Edit, ctime: impl Fn(WallTime) -> WallTime) -> bool {
        match edit {
            Edit::PutEntry(entry) => _ = self.namespace.insert_entry(entry.key, entry.record),
            Edit::RemoveEntry { directory, cookie } => {
                return self.namespace.remove_entry(&EntryKey { directory, cookie }).is_some();
            }
            Edit::Touch { directory, links } => {
                let changed = self.namespace.change_inode(&directory, |record| {
                    record.add_links(links);
                    record.links = record.links.max(DIRECTORY_LINKS_MIN);
                    record.changed(ctime(record.ctime));
                    record.mtime = record.ctime;
                });
                return changed.is_some();
            }
            Edit::Relink { inode, links, parent } => {
                if let Some(target) = parent {
                    self.quotas.before_move(hierarchy!(self), inode, target);
                    if let Some(source) =
                        self.namespace.recorded_parent(inode).filter(|source| *source != target)
                    {
                        self.last_moves.note(&self.undo, &self.namespace, inode, source, ctime(WallTime(0)));
                    }
                }
                let changed = self.namespace.change_inode(&inode, |record| {
                    if record.orphaned_in().is_some() {
                        record.set_named_in(None);
                    }
                    // The name of a volume's root is regional, and its ctime is not.
                    if !is_root(inode) {
                        record.relink(links, ctime(record.ctime));
                    }
                    if let Some(parent) = parent.filter(|_| record.is_directory()) {
                        record.set_parent(parent);
                    }
                });
                let Some(count) = changed.map(|record| i32::from(record.links)) else { return false };
                self.on_relinked(inode, links, count);
            }
            Edit::CreateInode { inode, acls } => {
                self.quotas.begin_total(inode.key, &inode.record);
                return self.namespace.adopt(&inode, &acls, &[]);
            }
            Edit::RecordName(change) => {
                self.record_name(change);
                if self.quotas.has_any() && self.namespace.is_orphan(change.inode) {
                    self.quotas.limit_orphan(hierarchy!(self), &self.scalars, change.inode, change.directory);
                }
            }
            Edit::GrantLoans { item, serial } => self.data.grant_loans(&self.backups, &item, serial),
            Edit::Trash { inode, directory, expiry, quota } => {
                let time = ctime(WallTime(0));
                if !self.layout.owns(directory) {
                    self.scalars.clock.witness(time);
                }
                self.trash.trash_inode(&self.data, &self.namespace, (inode, directory), quota, expiry, time);
            }
            Edit::CountOrphan { inode, directory } => {
                let changed =
                    self.namespace.change_inode(&inode, |record| record.set_named_in(Some(directory)));
                return changed.is_some();
            }
            Edit::KeepTotal(directory) => self.keep_total(directory),
            Edit::DeleteDirectory(inode) => self.remove_inode(inode),
        }
        true
    }

    /// The inode has gained `links`, which may be negative, and now has `count`.
    fn on_relinked(&mut self, inode: InodeId, links: i32, count: i32) {
        if links < 0 && count == 0 {
            self.namespace.add_orphan(inode);
        } else if links > 0 && count == links {
            probe!("an unnamed file is linked");
            self.forget_orphan(inode);
        } else if links < 0 {
            probe!("one of several hard links is removed");
        }
    }
}
