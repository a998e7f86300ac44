//! A participant's side of a transaction: it locks items and reports their records. It judges no operation, so it
//! also locks names and inodes that do not exist.

use super::footprint::DEPTH_MAX;
use crate::command::{Prepare, Reply, Resolution};
use crate::{Aspect, Intent, IntentId, Item, State};
use mooseng_core::id::Slot;
use mooseng_core::namespace::Refusal;
use std::collections::BTreeSet;

/// Max intents per group.
const INTENTS_MAX: usize = 4_096;
/// Max names or ranges per `Prepare`: the source of a rename or a copy.
const NAMES_MAX: usize = 1;
/// Max items per `Prepare`: the pins of two paths, a name and two inodes.
const ITEMS_MAX: usize = 2 * DEPTH_MAX + 3;

/// Why a `Prepare` locks nothing.
pub enum Unprepared {
    WrongGroup(Slot),
    /// Intents of other transactions are in the way.
    Blocked(BTreeSet<IntentId>),
    Refused(Refusal),
}

pub(crate) fn prepare(state: &mut State, prepare: &Prepare) -> Reply {
    if let Some(intent) = state.transactions.prepared_calls.get(&prepare.call) {
        return Reply::Prepared(state.evidence(*intent));
    }
    let items = match items_to_lock(state, prepare) {
        Ok(items) => items,
        Err(Unprepared::WrongGroup(slot)) => return Reply::WrongGroup { slot },
        Err(Unprepared::Blocked(_)) => return Reply::Again,
        Err(Unprepared::Refused(refusal)) => return Reply::Refused(refusal),
    };
    if !state.delegations_against_prepare(prepare).is_empty() {
        return Reply::Again;
    }
    match prepare.new_inode.filter(|id| id.volume().is_none()) {
        Some(id) if !state.may_allocate(id) => return Reply::Again,
        Some(id) => state.namespace.reserve_id(id),
        None => {}
    }
    let id = IntentId { group: state.layout.group(), index: state.applied() };
    state.add_intent(id, Intent { call: prepare.call, age: prepare.age, items });
    Reply::Prepared(state.evidence(id))
}

/// The items of a `Prepare`, with its new inode, the inode behind its name, and this group's loans for its range.
pub fn items_wanted(state: &State, prepare: &Prepare) -> BTreeSet<Item> {
    let mut items = BTreeSet::from_iter(prepare.new_inode.map(Item::whole));
    for item in &prepare.items {
        if let Aspect::Name(name) = &item.aspect
            && let Ok((_, inode)) = state.find(item.inode, name)
            && state.layout.owns(inode)
        {
            items.insert(Item::whole(inode));
        }
        if let Aspect::Range { view, offset, length, borrower } = item.aspect {
            let range = state.source_range_in(view, item.inode, offset, length).unwrap_or_default();
            let loans = range.loans(item.inode, borrower);
            items.extend(loans.into_iter().filter(|loans| state.layout.owns(loans.inode)));
        }
        items.insert(item.clone());
    }
    items
}

/// The items that a `Prepare` would lock now.
pub fn items_to_lock(state: &State, prepare: &Prepare) -> Result<Vec<Item>, Unprepared> {
    let names =
        prepare.items.iter().filter(|item| matches!(item.aspect, Aspect::Name(_) | Aspect::Range { .. }));
    if prepare.items.len() > ITEMS_MAX || names.count() > NAMES_MAX {
        return Err(Unprepared::Refused(Refusal::Invalid));
    }
    if let Some(item) = prepare.items.iter().find(|item| !state.layout.owns(item.inode)) {
        return Err(Unprepared::WrongGroup(item.inode.slot()));
    }
    let items = items_wanted(state, prepare);
    let is_other = |id: &IntentId| {
        let intent = state.transactions.intents.get(id);
        intent.is_some_and(|intent| intent.call.transaction != prepare.call.transaction)
    };
    let blockers = items.iter().flat_map(|item| state.blockers(item)).map(|(_, intent)| *intent);
    let blockers: BTreeSet<IntentId> = blockers.filter(is_other).collect();
    if !blockers.is_empty() {
        return Err(Unprepared::Blocked(blockers));
    }
    let is_outdated = |item: &Item| match item.aspect {
        Aspect::Pin(parent) => state.namespace.recorded_parent(item.inode) != Some(parent),
        _ => item.loans().any(|(slice, _)| !state.data.may_borrow(slice)),
    };
    if items.iter().any(is_outdated) {
        return Err(Unprepared::Refused(Refusal::Conflict));
    }
    if state.transactions.intents.len() >= INTENTS_MAX {
        return Err(Unprepared::Refused(Refusal::TooManyLocks));
    }
    Ok(Vec::from_iter(items))
}

/// The intent that a resolution ends, if it still stands.
pub fn intent_of(state: &State, resolution: &Resolution) -> Option<IntentId> {
    let is_meant = |intent: &Intent| intent.call.transaction == resolution.transaction;
    state.transactions.intents.get(&resolution.intent).is_some_and(is_meant).then_some(resolution.intent)
}
