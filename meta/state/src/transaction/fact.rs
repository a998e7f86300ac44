//! Facts: the records behind a locked item, which a participant reports to the coordinator.

use crate::data::source_range::SourceRange;
use crate::{Amount, Aspect, EntryKey, EntryRecord, Inode, IntentId, Item, Keyed, State, fields};
use mooseng_core::history::View;
use mooseng_core::namespace::{Acl, AclKind};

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
        let inode = item.inode;
        let mut fact = Fact {
            item: item.clone(),
            inode: None,
            access_acl: None,
            entry: None,
            range: None,
            weight: None,
        };
        let mut past = None;
        let entry_key = match &item.aspect {
            Aspect::Pin(_) | Aspect::Loans { .. } => return fact,
            &Aspect::Range { view, offset, length, .. } => {
                if let View::Snapshot(number) = view {
                    past = self.state_at(number, inode).ok();
                }
                fact.range = self.source_range_in(view, inode, offset, length);
                None
            }
            Aspect::Name(name) => self.find(inode, name).ok().map(|(key, _)| key),
            Aspect::Whole | Aspect::Contents => {
                let first = self.namespace.entries_after(inode, 0).next();
                first.map(|(cookie, _)| EntryKey { directory: inode, cookie })
            }
        };
        let namespace = &past.as_ref().unwrap_or(self).namespace;
        fact.inode = namespace.inodes().keyed(inode);
        fact.access_acl = namespace.acls().keyed((inode, AclKind::Access));
        fact.entry = entry_key.and_then(|key| namespace.entries().keyed(key));
        fact.weight = (item.aspect == Aspect::Whole).then(|| self.quotas.weight(namespace, inode));
        fact
    }
}
