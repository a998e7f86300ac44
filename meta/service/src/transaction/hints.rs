//! Remembers what the renames that wait for an allowance had locked, so that each needs one round when it returns.
//!
//! A hint may be outdated. A wrong pin is refused, and any other wrong item is locked in vain.

use mooseng_core::id::InodeId;
use mooseng_core::namespace::Op;
use mooseng_meta_state::Item;
use mooseng_meta_state::command::Plan;
use std::collections::{BTreeMap, VecDeque};

const HINTS_MAX: usize = 64;

#[derive(Default)]
pub(super) struct Hint {
    pub(super) parents: BTreeMap<InodeId, InodeId>,
    pub(super) items: Vec<Item>,
}

/// Found by their operation, because a refused change returns under another sequence number.
#[derive(Default)]
pub(super) struct Hints(VecDeque<(Op, Hint)>);

impl Hints {
    pub(super) fn remember(&mut self, op: &Op, plan: &Plan) {
        if matches!(op, Op::Rename { .. }) {
            let facts = plan.evidence.iter().flat_map(|evidence| &evidence.facts);
            let items = facts.map(|fact| fact.item.clone()).collect();
            self.0.truncate(HINTS_MAX - 1);
            self.0.push_front((op.clone(), Hint { parents: plan.parents.clone(), items }));
        }
    }

    pub(super) fn take(&mut self, op: &Op) -> Hint {
        let position = self.0.iter().position(|(other, _)| other == op);
        position.and_then(|position| self.0.remove(position)).map(|(_, hint)| hint).unwrap_or_default()
    }
}
