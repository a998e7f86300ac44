//! Intents: the locks that a participant has logged for a transaction of another group, and what they block.

use mooseng_core::history::View;
use mooseng_meta_store::keyed_records;

use crate::{Layout, SlotSet, State, Transactions, fields, hierarchy};
use mooseng_core::id::{GroupId, IdKind, InodeId, SliceId, Slot};
use mooseng_core::namespace::Name;
use mooseng_core::time::Stamp;
use std::collections::BTreeSet;

/// Names one attempt at a change: its coordinator, the Raft term of that group's leader, and a serial number.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct TransactionId {
    pub group: GroupId,
    pub term: u64,
    pub number: u64,
}

/// Names one call of a transaction to another group. A repeated call keeps its id.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct CallId {
    pub transaction: TransactionId,
    pub number: u32,
}

/// The participant, and the log index of its `Prepare`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub struct IntentId {
    pub group: GroupId,
    pub index: u64,
}

/// When a change arrived, and its first attempt. Of two changes, the one with the lower value is older.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Age {
    pub stamp: Stamp,
    pub first: TransactionId,
}

/// Something that an operation changes or relies on. It belongs to the inode's slot.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Item {
    pub inode: InodeId,
    pub aspect: Aspect,
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Aspect {
    /// Everything, including the existence of the inode, and a directory's parent and entries.
    Whole,
    /// Everything but a directory's link to its parent. Only operations within one group need this.
    Contents,
    /// One name in a directory, with the directory's permissions.
    Name(Name),
    /// A directory has this parent. Any number of transactions may pin it.
    Pin(InodeId),
    /// A range of a file, for a copy into the slot `borrower`. Any number of transactions may read the file. In another
    /// view than the live one, this blocks no operation: slices never change, and their loans keep them.
    Range { view: View, offset: u64, length: u64, borrower: Slot },
    /// Slices of the item's slot, which stay live for `borrower`. This blocks no operation.
    Loans { borrower: Slot, slices: BTreeSet<SliceId> },
}

/// The items of one `Prepare`. They stay locked until the participant logs the outcome.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Intent {
    pub call: CallId,
    pub age: Age,
    pub items: Vec<Item>,
}

fields!(closed struct TransactionId { group, term, number });
fields!(closed struct CallId { transaction, number });
fields!(closed struct IntentId { group, index });
fields!(closed struct Age { stamp, first });
fields!(closed struct Item { inode, aspect });
fields!(closed enum Aspect {
    1 => Whole,
    2 => Contents,
    3 => Name(name),
    4 => Pin(parent),
    5 => Range { view, offset, length, borrower },
    6 => Loans { borrower, slices },
});
fields!(struct Intent { call, age, items });

keyed_records! { 118 => Intent: IntentId, }

impl Item {
    pub(crate) fn whole(inode: InodeId) -> Self {
        Self { inode, aspect: Aspect::Whole }
    }

    pub(crate) fn contents(inode: InodeId) -> Self {
        Self { inode, aspect: Aspect::Contents }
    }

    pub(crate) fn name(directory: InodeId, name: &Name) -> Self {
        Self { inode: directory, aspect: Aspect::Name(name.clone()) }
    }

    /// An item that concerns no inode. Any ID of the slot serves, except [`InodeId::UNUSED`], which every group owns.
    pub(crate) fn of_slot(slot: Slot, aspect: Aspect) -> Option<Self> {
        Some(Self { inode: InodeId::new(0, IdKind::File, slot, 2)?, aspect })
    }

    /// False if the inode only stands for its slot, or for its past.
    pub(crate) fn is_of_inode(&self) -> bool {
        !matches!(
            self.aspect,
            Aspect::Loans { .. } | Aspect::Range { view: View::Trash | View::Snapshot(_), .. }
        )
    }

    /// May the transaction that has locked this item change what clients see of the inode?
    pub fn may_change(&self) -> bool {
        matches!(self.aspect, Aspect::Whole | Aspect::Contents | Aspect::Name(_))
    }

    /// Does a lock on `held` keep others from using this item?
    pub fn conflicts_with(&self, held: &Item) -> bool {
        self.inode == held.inode
            && match (&self.aspect, &held.aspect) {
                _ if !self.is_of_inode() || !held.is_of_inode() => false,
                (Aspect::Whole, _) | (_, Aspect::Whole) => true,
                (Aspect::Pin(_), _) | (_, Aspect::Pin(_)) => false,
                (Aspect::Name(name), Aspect::Name(other)) => name == other,
                (Aspect::Contents, _) | (_, Aspect::Contents) => true,
                (Aspect::Range { .. } | Aspect::Loans { .. }, _)
                | (_, Aspect::Range { .. } | Aspect::Loans { .. }) => false,
            }
    }
}

impl Transactions {
    pub fn intents(&self) -> impl Iterator<Item = (IntentId, &Intent)> {
        self.intents.iter().map(|(id, intent)| (*id, intent))
    }

    /// The items that an intent locks; none once it is resolved.
    pub fn intent_items(&self, id: IntentId) -> &[Item] {
        self.intents.get(&id).map(|intent| intent.items.as_slice()).unwrap_or_default()
    }

    /// Does a transaction change this inode, or rely on it?
    pub(crate) fn has_intent_on(&self, inode: InodeId) -> bool {
        !self.intents.is_empty() && self.locks_on(inode).any(|(item, _)| item.is_of_inode())
    }

    /// May a transaction create, move or remove this inode?
    pub(crate) fn is_wholly_locked(&self, inode: InodeId) -> bool {
        let whole = (Item::whole(inode), IntentId::default());
        self.locked_items.first_from(&whole).is_some_and(|((item, _), ())| *item == whole.0)
    }

    fn locks_on(&self, inode: InodeId) -> impl Iterator<Item = &(Item, IntentId)> {
        let locks = self.locked_items.iter_from(&(Item::whole(inode), IntentId::default()));
        locks.map(|(lock, ())| lock).take_while(move |(item, _)| item.inode == inode)
    }

    fn index_intent(&mut self, id: IntentId, intent: &Intent) {
        self.prepared_calls.insert(intent.call, id);
        for item in &intent.items {
            self.locked_items.insert((item.clone(), id), ());
        }
    }

    pub(crate) fn rebuild_indexes(&mut self) {
        self.intents.clone().iter().for_each(|(id, intent)| self.index_intent(*id, intent));
    }

    /// Checks that the indexes match the intents, and that the group owns what it has locked.
    pub(crate) fn check_intents(&self, layout: &Layout) -> Result<(), String> {
        for (id, intent) in self.intents() {
            let is_held =
                |item: &Item| layout.owns(item.inode) && self.locked_items.contains(&(item.clone(), id));
            if self.prepared_calls.get(&intent.call) != Some(&id) || !intent.items.iter().all(is_held) {
                return Err(format!("{id:?} is not indexed, or locks an item of another group"));
            }
        }
        let items: usize = self.intents().map(|(_, intent)| intent.items.len()).sum();
        if (self.prepared_calls.len(), self.locked_items.len()) != (self.intents.len(), items) {
            return Err("an item is locked without an intent".into());
        }
        Ok(())
    }
}

impl State {
    /// May a transaction change this inode or its entries? If so, the leader must not grant a lease on it.
    pub fn is_locked(&self, inode: InodeId) -> bool {
        self.blockers(&Item::contents(inode)).any(|(held, _)| held.may_change())
    }

    /// Does an intent lock an item of these slots? A move waits for that, so intents never change groups.
    pub fn has_intents_in(&self, slots: &SlotSet) -> bool {
        self.transactions.locked_items.iter().any(|((item, _), ())| self.relies_on(item, slots))
    }

    /// A directory that is being created also relies on the counter that its id came from.
    pub fn relies_on(&self, item: &Item, slots: &SlotSet) -> bool {
        slots.contains(&item.inode.slot())
            || slots.contains(&item.inode.birth_slot()) && self.namespace.inodes().get(&item.inode).is_none()
    }

    /// The locked items that conflict with `item`, each with its intent.
    pub(crate) fn blockers<'a>(&'a self, item: &'a Item) -> impl Iterator<Item = &'a (Item, IntentId)> {
        let is_name = |item: &Item| matches!(item.aspect, Aspect::Name(_));
        // Each locked name may add or remove a subdirectory. Near the link limit, that decides other operations.
        let names =
            self.transactions.locks_on(item.inode).filter(|(held, _)| is_name(item) && is_name(held)).count()
                as u32;
        let is_near_limit = names > 0
            && self.namespace.inodes().get(&item.inode).is_some_and(|directory| {
                u32::from(directory.links).saturating_add(names) >= self.config.links_max
            });
        self.transactions
            .locks_on(item.inode)
            .filter(move |(held, _)| item.conflicts_with(held) || is_near_limit && is_name(held))
    }

    pub(crate) fn add_intent(&mut self, id: IntentId, intent: Intent) {
        self.before_intent_change(&intent);
        self.transactions.index_intent(id, &intent);
        self.data.reserve_loans(&self.backups, &intent.items);
        self.transactions.intents.insert(id, intent);
    }

    pub(crate) fn remove_intent(&mut self, id: IntentId) -> Option<Intent> {
        let intent = self.transactions.intents.remove(&id)?;
        self.before_intent_change(&intent);
        self.transactions.prepared_calls.remove(&intent.call);
        for item in &intent.items {
            self.transactions.locked_items.remove(&(item.clone(), id));
        }
        Some(intent)
    }

    fn before_intent_change(&mut self, intent: &Intent) {
        for item in intent.items.iter().filter(|item| item.aspect == Aspect::Whole) {
            self.quotas.before_lock_change(hierarchy!(self), item.inode);
        }
    }
}
