//! A model of one change whose slot keeps moving. It visits every order of moves, attempts, lost replies and late
//! copies, on real states. Only the client is modelled.

use super::redirect_change;
use mooseng_core::id::InodeId;
use mooseng_core::namespace::{AttrChange, Caller, Op};
use mooseng_core::plant::with_bug;
use mooseng_core::slot_table::Ownership;
use mooseng_meta_state::command::{CommandKind, Reply};
use mooseng_meta_state::fixtures::apply_next;
use mooseng_meta_state::fixtures::slots::{SESSION, groups, move_slots};
use mooseng_meta_state::{SlotSet, State};
use std::collections::{BTreeMap, BTreeSet};

const MOVES_MAX: u64 = 4;

#[derive(Clone)]
struct World {
    groups: [State; 2],
    file: InodeId,
    /// Where attempts have gone, by epoch. The client waits for the last, and any may still arrive.
    sent: BTreeMap<u64, Ownership>,
    /// The groups that have executed the change.
    executed: Vec<usize>,
}

impl World {
    fn owner(&self) -> Ownership {
        self.groups[0].layout.ownership(self.file.slot())
    }

    fn send(mut self, owner: Ownership) -> Self {
        self.sent.insert(owner.epoch, owner);
        self
    }

    fn move_slot(mut self) -> Self {
        let (slot, [first, second]) = (self.file.slot(), &mut self.groups);
        let (source, target) = if first.layout.owns_slot(slot) { (first, second) } else { (second, first) };
        move_slots(source, target, &SlotSet::from([slot]));
        self
    }

    /// An attempt arrives. A lost redirection changes nothing, and every other reply is lost.
    fn deliver(mut self, attempt: Ownership) -> Self {
        let (inode, group) = (self.file, attempt.group.0 as usize - 1);
        let op = Op::SetAttr { inode, change: AttrChange { mode: Some(0o600), ..AttrChange::default() } };
        let (slot, caller, state) = (inode.slot(), Caller::ROOT, &mut self.groups[group]);
        let kind = CommandKind::Mutate {
            session: SESSION,
            sequence: 99,
            low_water: 99,
            slot,
            op,
            caller,
            plan: None,
        };
        match redirect_change(state, &kind, attempt.moves()) {
            Some(Reply::Redirect { owner, .. }) if self.sent.values().last() == Some(&attempt) => {
                return self.send(owner);
            }
            Some(_) => {}
            None => {
                let before = state.attr(inode);
                apply_next(state, kind);
                self.executed.extend((state.attr(inode) != before).then_some(group));
            }
        }
        self
    }
}

/// `follows_map`: the client sends an attempt to the current owner without a redirection.
fn most_executions(follows_map: bool) -> usize {
    let (source, target, files) = groups(1);
    let start =
        World { groups: [source, target], file: files[0], sent: BTreeMap::new(), executed: Vec::new() };
    let (mut open, mut seen, mut most) = (vec![start.clone().send(start.owner())], BTreeSet::new(), 0);
    while let Some(world) = open.pop().filter(|_| most < 2) {
        let owner = world.owner();
        if seen.insert((owner.epoch, Vec::from_iter(world.sent.keys().copied()), world.executed.clone())) {
            most = most.max(world.executed.len());
            open.extend(world.sent.values().map(|attempt| world.clone().deliver(*attempt)));
            open.extend(follows_map.then(|| world.clone().send(owner)));
            open.extend((owner.moves() < MOVES_MAX).then(|| world.move_slot()));
        }
    }
    most
}

#[test]
fn a_change_takes_effect_once() {
    assert_eq!([false, true].map(most_executions), [1, 2]);
    assert_eq!(with_bug("request-outlives-its-epoch", || most_executions(false)), 2);
}
