//! Commit records: what a committed transaction changes at a participant. The coordinator keeps one for each intent
//! with an effect, until the participant has applied it. An intent without a record changes nothing.

use crate::data::loans::LoanSerial;
use crate::quota::names::NameChange;
use crate::store::field::keyed_records;
use crate::{EntryKey, EntryRecord, Inode, IntentId, Item, Keyed, Orphan, State, TransactionId, fields};
use mooseng_core::id::InodeId;
use mooseng_core::namespace::Acl;
use mooseng_core::time::WallTime;

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct CommitRecord {
    pub transaction: TransactionId,
    /// The time of the entry that decided the transaction.
    pub time: WallTime,
    pub(crate) edits: Vec<Edit>,
}

/// One effect of a transaction. Link counts are differences, because other names of a directory may change meanwhile.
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
}

impl State {
    pub fn commit_records(&self) -> impl Iterator<Item = (IntentId, &CommitRecord)> {
        self.commit_records.iter().map(|(intent, record)| (*intent, record))
    }

    /// Removes an intent, and applies the effects of a committed transaction. Does nothing if the intent is gone.
    pub(crate) fn resolve(&mut self, intent: IntentId, commit: Option<&CommitRecord>) {
        let Some(intent) = self.remove_intent(intent) else { return };
        if let Some(commit) = commit {
            self.edit_all(&commit.edits, |old| commit.time.max(old));
        }
        self.end_reservations(&intent.items);
    }

    /// `ctime` gives the new ctime of a changed inode from its old one.
    pub(crate) fn edit_all(&mut self, edits: &[Edit], ctime: impl Fn(WallTime) -> WallTime) {
        edits.iter().for_each(|edit| self.edit(edit, &ctime));
    }

    fn edit(&mut self, edit: &Edit, ctime: impl Fn(WallTime) -> WallTime) {
        let change = |record: &mut Inode, links: i32| {
            record.add_links(links);
            record.changed(ctime(record.ctime));
        };
        match edit {
            Edit::PutEntry(entry) => self.entries.insert_keyed(entry),
            Edit::RemoveEntry { directory, cookie } => {
                self.entries.remove(&EntryKey { directory: *directory, cookie: *cookie });
            }
            Edit::Touch { directory, links } => {
                self.inodes.change(directory, |record| {
                    change(record, *links);
                    record.mtime = record.ctime;
                });
            }
            Edit::Relink { inode, links, parent } => {
                parent.iter().for_each(|parent| self.before_move(*inode, *parent));
                let changed = self.inodes.change(inode, |record| {
                    // The name of a volume's root is regional, and its ctime is not.
                    if inode.volume().is_none() {
                        change(record, *links);
                    }
                    if let Some(parent) = parent.filter(|_| record.is_directory()) {
                        record.set_parent(parent);
                    }
                });
                if changed.is_some_and(|record| record.links == 0) {
                    self.orphans.insert(*inode, Orphan);
                } else {
                    self.forget_orphan(*inode);
                }
            }
            Edit::CreateInode { inode, acls } => {
                self.inodes.insert_keyed(inode);
                acls.iter().for_each(|acl| self.acls.insert_keyed(acl));
            }
            Edit::RecordName(change) => {
                self.record_name(*change);
                if self.is_orphan(change.inode) {
                    self.limit_orphan(change.inode, change.directory);
                }
            }
            Edit::GrantLoans { item, serial } => self.grant_loans(item, *serial),
            Edit::DeleteDirectory(inode) => self.remove_inode(*inode),
        }
    }
}
