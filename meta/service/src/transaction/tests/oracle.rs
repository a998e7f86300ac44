//! The oracle: a single group that executes each change when its coordinator applies the decision.

use crate::transaction::RequestId;
use mooseng_core::namespace::{Answer, Caller, Op, Outcome, Query};
use mooseng_meta_state::apply::apply;
use mooseng_meta_state::command::{Command, CommandKind, Plan, Reply};
use mooseng_meta_state::query::query;
use mooseng_meta_state::{State, union};
use std::collections::BTreeMap;

pub(super) struct Oracle {
    pub(super) state: State,
    outcomes: BTreeMap<RequestId, Outcome>,
    /// The reads in progress, each with the results that it has had since it began.
    reads: BTreeMap<u64, (Caller, Query, Vec<Outcome>)>,
}

impl Oracle {
    pub(super) fn new(state: State) -> Self {
        Self { state, outcomes: BTreeMap::new(), reads: BTreeMap::new() }
    }

    /// Follows an entry that `group` has just applied.
    pub(super) fn applied(&mut self, group: &State, command: &Command, reply: &Reply) -> Result<(), String> {
        let (mut command, next) = (command.clone(), self.state.applied() + 1);
        match (&mut command.kind, reply) {
            (CommandKind::Collect { orphans }, _) => {
                orphans.retain(|orphan| group.attr(*orphan).is_none());
                apply(&mut self.state, next, &command);
            }
            (CommandKind::Mutate { session, sequence, op, plan, .. }, Reply::Outcome { outcome, index })
                if *index == group.applied() =>
            {
                if self.outcomes.insert((*session, *sequence), outcome.clone()).is_some() {
                    return Err(format!("{op:?} is executed twice"));
                }
                *plan = None;
                // Any unused id is right, so the oracle takes the group's.
                if let (Op::Mkdir { .. } | Op::Create { .. }, Ok(Answer::Attr(attr))) = (&*op, outcome) {
                    let id = attr.inode;
                    self.state.namespace.set_counter(id.birth_slot().get(), id.counter());
                    let chosen = Plan { new_inode: Some(id), ..Plan::default() };
                    *plan = matches!(op, Op::Mkdir { .. }).then(|| Box::new(chosen));
                }
                let expected = apply(&mut self.state, next, &command).reply;
                if expected != (Reply::Outcome { outcome: outcome.clone(), index: next }) {
                    return Err(format!("{:?} gives {outcome:?} instead of {expected:?}", command.kind));
                }
            }
            _ => return Ok(()),
        }
        for (caller, read, results) in self.reads.values_mut() {
            results.push(query(&self.state, caller, read));
        }
        Ok(())
    }

    pub(super) fn answered(&self, request: RequestId, outcome: &Outcome) -> Result<(), String> {
        match self.outcomes.get(&request) {
            Some(logged) if logged == outcome => Ok(()),
            logged => Err(format!("{request:?} is answered with {outcome:?}, and the log has {logged:?}")),
        }
    }

    pub(super) fn begin_read(&mut self, id: u64, caller: &Caller, read: &Query) {
        self.reads.insert(id, (caller.clone(), read.clone(), vec![query(&self.state, caller, read)]));
    }

    pub(super) fn end_read(&mut self, id: u64, outcome: &Outcome) -> Result<(), String> {
        let (_, read, results) = self.reads.remove(&id).unwrap();
        let matches = |result: &Outcome| match (result, outcome) {
            (Ok(Answer::Attr(attr)), Ok(Answer::Elsewhere { inode, kind })) => {
                (attr.inode, attr.kind) == (*inode, *kind)
            }
            _ => result == outcome,
        };
        match results.iter().any(matches) {
            true => Ok(()),
            false => Err(format!("{read:?} gives {outcome:?}, which is none of {results:?}")),
        }
    }

    /// Checks that the groups together have the oracle's records, including times, versions and cookies.
    pub(super) fn compare(&self, groups: &[&State]) -> Result<(), String> {
        let sums = |state: &State| {
            [state.namespace.entries().sum(), state.namespace.orphans().sum(), state.namespace.acls().sum()]
        };
        // A file's record may point to any of its directories, so the hashes of equal inodes can differ.
        let inodes = |state: &State| {
            Vec::from_iter(
                state.namespace.attrs().map(|attr| (state.namespace.recorded_parent(attr.inode), attr)),
            )
        };
        let union = union(groups)?;
        if sums(&union) == sums(&self.state) && inodes(&union) == inodes(&self.state) {
            return Ok(());
        }
        let first = union
            .namespace
            .attrs()
            .zip(self.state.namespace.attrs())
            .find(|(actual, expected)| actual != expected);
        Err(format!("the groups differ from the oracle: {first:?}"))
    }
}
