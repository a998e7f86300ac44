//! Facts: the records behind a locked item, which a participant reports to the coordinator.

use crate::data::source_range::SourceRange;
use crate::{Amount, Aspect, EntryKey, EntryRecord, Inode, IntentId, Item, Keyed, State, fields};
use mooseng_core::history::View;
use mooseng_core::id::InodeId;
use mooseng_core::namespace::{Acl, AclKind, Name};

/// What the rules of an operation read of an item. It stays true while the intent stands. A pin needs no record.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Fact {
    pub item: Item,
    pub inode: Option<Keyed<Inode>>,
    pub(crate) access_acl: Option<Keyed<Acl>>,
    /// The entry of a name. For a whole directory it is the first entry, which shows that it is not empty.
    pub(crate) entry: Option<Keyed<EntryRecord>>,
    pub(crate) range: Option<SourceRange>,
    /// What each name of a whole inode counts in the totals.
    pub(crate) weight: Option<Amount>,
}

/// The facts of one intent.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Evidence {
    pub intent: IntentId,
    pub facts: Vec<Fact>,
}

fields!(struct Fact { item, inode, access_acl, entry, range, weight });
fields!(struct Evidence { intent, facts });

impl State {
    /// The evidence for an intent. It has no facts if the intent does not stand.
    pub fn evidence(&self, intent: IntentId) -> Evidence {
        let items = self.transactions.intents.get(&intent).into_iter().flat_map(|intent| &intent.items);
        Evidence { intent, facts: items.map(|item| self.fact(item)).collect() }
    }

    pub(crate) fn fact(&self, item: &Item) -> Fact {
        let (directory, item) = (item.inode, item.clone());
        let entry = match &item.aspect {
            Aspect::Pin(_) | Aspect::Loans { .. } => {
                return Fact { item, inode: None, access_acl: None, entry: None, range: None, weight: None };
            }
            &Aspect::Range { view: view @ (View::Trash | View::Snapshot(_)), offset, length, .. } => {
                let past = if let View::Snapshot(number) = view {
                    self.state_at(number, item.inode).ok()
                } else {
                    None
                };
                let records = past.as_ref().unwrap_or(self);
                let inode = records.namespace.inodes().keyed(item.inode);
                let access_acl = records.namespace.acls().keyed((item.inode, AclKind::Access));
                let range = self.source_range_in(view, item.inode, offset, length);
                return Fact { item, inode, access_acl, entry: None, range, weight: None };
            }
            Aspect::Range { .. } => None,
            Aspect::Name(name) => self.entry(directory, name),
            Aspect::Whole | Aspect::Contents => {
                let first = self.namespace.entries_after(directory, 0).next();
                first.and_then(|(cookie, _)| self.namespace.entries().keyed(EntryKey { directory, cookie }))
            }
        };
        let range = match item.aspect {
            Aspect::Range { offset, length, .. } => Some(self.source_range(item.inode, offset, length)),
            _ => None,
        };
        let access_acl = self.namespace.acls().keyed((item.inode, AclKind::Access));
        let weight = (item.aspect == Aspect::Whole).then(|| self.quotas.weight(&self.namespace, item.inode));
        let inode = self.namespace.inodes().keyed(item.inode);
        Fact { inode, access_acl, entry, range, weight, item }
    }

    fn entry(&self, directory: InodeId, name: &Name) -> Option<Keyed<EntryRecord>> {
        self.namespace.entries().keyed(self.find(directory, name).ok()?.0)
    }
}
