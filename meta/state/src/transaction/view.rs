//! Executes an operation across groups with the code for one group. That code runs on a scratch copy of the state
//! to which the participants' facts are added. What it changes there are the transaction's effects.

use super::footprint::Footprint;
use crate::apply::ApplyContext;
use crate::quota::names::NameChange;
use crate::{Aspect, CommitRecord, Edit, IntentId, Item, Keyed, State, TransactionId};
use mooseng_core::id::{IdKind, InodeId};
use mooseng_core::namespace::{Answer, Op, Outcome};
use mooseng_core::plant;
use std::collections::{BTreeMap, BTreeSet};

/// Applies the effects on this group's items, and writes commit records for the others.
pub(crate) fn execute(
    state: &mut State,
    ctx: &ApplyContext<'_>,
    op: &Op,
    footprint: &Footprint<'_>,
    transaction: TransactionId,
) -> Outcome {
    if footprint.held.is_empty() {
        return crate::apply::execute(state, ctx, op);
    }
    if let Op::CopyRange { .. } = op {
        return crate::data::copy_across_groups(state, ctx, op, &footprint.held, transaction);
    }
    let mut before = state.clone();
    footprint.held.iter().for_each(|(_, fact)| before.assume(fact));
    let mut after = before.clone();
    let mut answer = crate::apply::execute(&mut after, ctx, op)?;
    // The reply must show the time that the participant will keep.
    if let Answer::Attr(attr) = &mut answer
        && let Some(old) = before.inodes.get(&attr.inode).filter(|_| !state.owns(attr.inode))
    {
        attr.ctime = attr.ctime.max(old.ctime);
    }

    let whiteout = whiteout(&before, &after, op).map(Item::whole);
    let local = whiteout.iter().chain(&footprint.local).map(|item| (item, None));
    let items = local.chain(footprint.held.iter().map(|(intent, fact)| (&fact.item, Some(*intent))));
    let mut edits: BTreeMap<Option<IntentId>, Vec<Edit>> = BTreeMap::new();
    // Both names of a rename may be in one directory, which changes once.
    let mut changed = BTreeSet::new();
    let mut names = Vec::new();
    for (item, intent) in items.filter(|(item, _)| !matches!(item.aspect, Aspect::Pin(_))) {
        names.extend(name_changes(&before, &after, item));
        let inode = changed.insert(item.inode).then(|| inode_edit(&before, &after, item)).flatten();
        for edit in entry_edit(&before, &after, item).into_iter().chain(inode) {
            edits.entry(intent).or_default().push(edit);
        }
    }
    // The copies share the state's nodes, which every edit would have to copy.
    drop((before, after));
    let weights =
        footprint.held.iter().filter_map(|(_, fact)| Some((fact.item.inode, fact.weight?))).collect();
    state.check_names(&names, &weights, ctx.time)?;
    for change in names {
        let weight = weights.get(&change.inode).copied().unwrap_or_else(|| state.weight(change.inode));
        if plant!("transaction-frees-nothing", true, change.is_added) {
            state.add_difference(change.directory, change.gain(weight));
        }
        if change.inode.kind() == IdKind::File {
            let held = footprint.held.iter().find(|(_, fact)| fact.item == Item::whole(change.inode));
            edits.entry(held.map(|(intent, _)| *intent)).or_default().push(Edit::RecordName(change));
        }
    }
    let own = edits.remove(&None).unwrap_or_default();
    if let Some(whiteout) = &whiteout {
        state.reserve_id(whiteout.inode);
    }
    state.edit_all(&own, |_| ctx.time);
    for (intent, edits) in edits.into_iter().filter_map(|(intent, edits)| Some((intent?, edits))) {
        state.commit_records.insert(intent, CommitRecord { transaction, time: ctx.time, edits });
    }
    Ok(answer)
}

/// The inode that a rename has created under its source's name. It belongs to this group.
fn whiteout(before: &State, after: &State, op: &Op) -> Option<InodeId> {
    let Op::Rename { source_parent, source_name, .. } = op else { return None };
    let (_, inode) = after.find(*source_parent, source_name).ok()?;
    before.inodes.get(&inode).is_none().then_some(inode)
}

fn name_changes(before: &State, after: &State, item: &Item) -> Vec<NameChange> {
    let Aspect::Name(name) = &item.aspect else { return Vec::new() };
    let [old, new] = [before, after].map(|state| state.find(item.inode, name).ok().map(|(_, inode)| inode));
    if old == new {
        return Vec::new();
    }
    let removed = old.map(|inode| NameChange::removed(item.inode, inode));
    removed.into_iter().chain(new.map(|inode| NameChange::added(item.inode, inode))).collect()
}

fn entry_edit(before: &State, after: &State, item: &Item) -> Option<Edit> {
    let Aspect::Name(name) = &item.aspect else { return None };
    match (before.entry(item.inode, name), after.entry(item.inode, name)) {
        (old, new) if old == new => None,
        (_, Some(new)) => Some(Edit::PutEntry(new)),
        (old, None) => old.map(|old| Edit::RemoveEntry { directory: item.inode, cookie: old.key.cookie }),
    }
}

fn inode_edit(before: &State, after: &State, item: &Item) -> Option<Edit> {
    let inode: InodeId = item.inode;
    match (before.inodes.get(&inode), after.inodes.get(&inode)) {
        (old, new) if old == new => None,
        (_, None) => Some(Edit::DeleteDirectory(inode)),
        (None, Some(new)) => {
            let acls = new.acls.kinds().filter_map(|kind| after.acls.keyed((inode, kind))).collect();
            Some(Edit::CreateInode { inode: Keyed { key: inode, record: new.clone() }, acls })
        }
        (Some(old), Some(new)) => {
            let links = i32::from(new.links) - i32::from(old.links);
            Some(match item.aspect {
                Aspect::Name(_) => Edit::Touch { directory: inode, links },
                _ => Edit::Relink { inode, links, parent: after.recorded_parent(inode) },
            })
        }
    }
}
