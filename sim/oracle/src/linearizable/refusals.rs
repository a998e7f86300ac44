//! A participant refuses a change without locking anything, and the coordinator logs the refusal later. Such a refusal
//! must be right in some state between the call and its entry.

use crate::history::{History, Operation};
use mooseng_core::namespace::{Op, Refusal};
use mooseng_sim_model::Model;
use std::cmp::Reverse;
use std::collections::BTreeSet;

/// A refused change whose entry the replay has not reached.
pub(super) struct Refused<'a> {
    pub(super) operation: &'a Operation,
    pub(super) change: &'a Op,
    pub(super) reason: Refusal,
    /// The first position that real time allows.
    pub(super) earliest: u64,
}

/// The refusals that the replay has yet to reach.
pub(super) struct Refusals<'a> {
    history: &'a History,
    /// Those that real time does not allow yet, the earliest last.
    later: Vec<Refused<'a>>,
    refused: Vec<Refused<'a>>,
    /// The numbers of the operations whose refusal was right before their entry.
    justified: BTreeSet<usize>,
}

impl<'a> Refusals<'a> {
    pub(super) fn new(history: &'a History, mut later: Vec<Refused<'a>>) -> Self {
        later.sort_by_key(|refused| Reverse(refused.earliest));
        Self { history, later, refused: Vec::new(), justified: BTreeSet::new() }
    }

    /// Tries the state before the change at `position`. Returns whether that change is a refusal that is justified.
    pub(super) fn before_change(&mut self, model: &Model, next: &Operation, position: u64) -> bool {
        self.refused.extend(std::iter::from_fn(|| self.later.pop_if(|refused| refused.earliest < position)));
        self.refused.retain(|Refused { operation, change, reason, .. }| {
            let is_remote = |inode| self.history.is_remote(operation, inode);
            if model.may_refuse_remotely(&operation.caller, change, *reason, is_remote) {
                self.justified.insert(operation.number);
                return false;
            }
            operation.number != next.number
        });
        self.justified.remove(&next.number)
    }
}
