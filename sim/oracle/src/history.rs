//! The input of the oracles: the calls of all clients, in true simulated time, and the log that the replicas
//! reported as committed.

mod logs;
mod owners;
mod tenures;

pub use logs::CommitLogs;
pub use owners::Owners;
pub use tenures::Tenures;

use mooseng_core::id::{GroupId, InodeId, SessionId, Slot};
use mooseng_core::namespace::{Caller, Op, Outcome, Query};
use mooseng_core::time::Instant;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

/// The change or query that a client submitted.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum CallInput {
    Change(Op),
    Query(Query),
}

impl CallInput {
    /// The slot whose group answers. The group of the new name decides a rename.
    pub fn slot(&self) -> Slot {
        match self {
            Self::Change(Op::Rename { target_parent, .. }) => target_parent.slot(),
            Self::Change(change) => change.slot(),
            Self::Query(query) => query.slot(),
        }
    }
}

/// The request ID of a change. It stays the same across retries.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct RequestId {
    pub session: SessionId,
    /// Starts at 1.
    pub sequence: u64,
}

impl fmt::Display for RequestId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.session, self.sequence)
    }
}

/// How a call ended, as far as its client knows.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Ending {
    /// The run ended first, or the client died.
    Never,
    /// `index` is the log index of a change, or the applied index that a query saw. If `cached` is set, the
    /// client claims that the result has been valid from that index until now.
    Answered { at: Instant, outcome: Outcome, index: u64, cached: bool },
    /// The client learned that the call was not executed and never will be.
    NotExecuted { at: Instant },
    /// The server replied that the commit's data must first be stored on chunk servers. Nothing changed.
    StoreFirst { at: Instant },
    /// The leader denied the change to the compaction worker of a retired chunk server. Nothing changed.
    Denied { at: Instant },
    /// The client gave up. A change may have taken effect, or may yet.
    Unknown { at: Instant },
}

/// One call of one client.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Operation {
    /// Position in the history, from 0.
    pub number: usize,
    /// Clients count from 0, in the order of the plan.
    pub client: usize,
    /// The credentials of the call.
    pub caller: Caller,
    /// Set once a change has been assigned a request ID.
    pub request: Option<RequestId>,
    pub input: CallInput,

    /// The group that executed or answered it, or else the owner of its slot when it began.
    pub group: GroupId,
    /// Its index in that group's log, which a merged history keeps.
    pub group_index: u64,
    pub called: Instant,
    pub ending: Ending,
}

impl Operation {
    /// The time, outcome and log index of the reply, if the client received one.
    pub fn answered(&self) -> Option<(Instant, &Outcome, u64)> {
        match &self.ending {
            Ending::Answered { at, outcome, index, .. } => Some((*at, outcome, *index)),
            _ => None,
        }
    }

    /// The outcome in the reply, if the client received one.
    pub fn outcome(&self) -> Option<&Outcome> {
        self.answered().map(|(_, outcome, _)| outcome)
    }

    /// Whether the client learned that the call changed nothing and never will.
    pub fn is_not_executed(&self) -> bool {
        matches!(self.ending, Ending::NotExecuted { .. } | Ending::StoreFirst { .. } | Ending::Denied { .. })
    }

    /// When the call returned, with or without a reply.
    pub fn ended(&self) -> Option<Instant> {
        match &self.ending {
            Ending::Never => None,
            Ending::Answered { at, .. }
            | Ending::NotExecuted { at }
            | Ending::StoreFirst { at }
            | Ending::Denied { at }
            | Ending::Unknown { at } => Some(*at),
        }
    }

    /// Whether the client served the call from its cache.
    pub fn is_cached(&self) -> bool {
        matches!(self.ending, Ending::Answered { cached: true, .. })
    }

    pub fn change(&self) -> Option<&Op> {
        match &self.input {
            CallInput::Change(operation) => Some(operation),
            CallInput::Query(_) => None,
        }
    }

    /// The key of this operation in the model. Key 0 is reserved for the root.
    pub fn model_key(&self) -> u64 {
        self.number as u64 + 1
    }
}

impl fmt::Display for Operation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "operation {} of client-{} ", self.number, self.client + 1)?;
        if self.caller != Caller::ROOT {
            write!(f, "by {} ", self.caller.uid)?;
        }
        match &self.input {
            CallInput::Change(operation) => write!(f, "{operation:?}"),
            CallInput::Query(query) => write!(f, "{query:?}"),
        }
    }
}

/// Every call of a run, ordered by start time.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct History {
    operations: Vec<Operation>,
    by_request: BTreeMap<RequestId, usize>,
    /// By call, the IDs that it had before it followed its slot.
    former_requests: BTreeMap<usize, Vec<RequestId>>,
    tenures: Tenures,
}

impl History {
    pub fn new(owners: Owners) -> Self {
        Self { tenures: Tenures::new(owners), ..Self::default() }
    }

    pub fn owners(&self) -> Owners {
        self.tenures.first
    }

    pub fn tenures(&self) -> &Tenures {
        &self.tenures
    }

    /// Records that `group` has released or acquired a slot for `target` at a log index.
    pub fn move_slot(&mut self, slot: Slot, (group, index): (GroupId, u64), target: GroupId) {
        self.tenures.record(slot, (group, index), target);
    }

    /// Records where a call was executed or answered. Returns whether the group owned its slot then.
    pub fn locate(&mut self, number: usize, (group, index): (GroupId, u64)) -> bool {
        let operation = &mut self.operations[number];
        (operation.group, operation.group_index) = (group, index);
        self.tenures.owned_at(|| operation.input.slot(), (group, index))
    }

    /// Did another group own the inode when the call was executed?
    pub fn is_remote(&self, operation: &Operation, inode: InodeId) -> bool {
        !self.tenures.owned_at(|| inode.slot(), (operation.group, operation.group_index))
    }

    /// Records the start of a call and returns its number.
    pub fn call(&mut self, client: usize, caller: Caller, input: CallInput, at: Instant) -> usize {
        let number = self.operations.len();
        let last = self.operations.last().map_or(Instant::ZERO, |operation| operation.called);
        assert!(last <= at, "calls are recorded in time order");
        let group = self.tenures.owner(|| input.slot());
        self.operations.push(Operation {
            number,
            client,
            caller,
            request: None,

            group,
            group_index: 0,
            input,
            called: at,
            ending: Ending::Never,
        });
        number
    }

    /// Records the request ID of a call. It gets another one when it follows its slot to another
    /// group. If another call already has this ID, which is a bug, that call keeps it and its number is
    /// returned.
    pub fn set_request(&mut self, number: usize, request: RequestId) -> Option<usize> {
        if let Some(former) = self.operations[number].request.replace(request) {
            self.former_requests.entry(number).or_default().push(former);
        }
        let holder = *self.by_request.entry(request).or_insert(number);
        (holder != number).then_some(holder)
    }

    pub fn end(&mut self, number: usize, ending: Ending) {
        let operation = &mut self.operations[number];
        assert_eq!(operation.ending, Ending::Never, "a call ends once");
        operation.ending = ending;
        assert!(operation.ended().is_none_or(|at| at >= operation.called), "a call ends after it began");
    }

    pub fn operations(&self) -> &[Operation] {
        &self.operations
    }

    pub fn of_request(&self, request: RequestId) -> Option<&Operation> {
        self.by_request.get(&request).map(|number| &self.operations[*number])
    }

    /// Every ID that a call has had, oldest first.
    pub fn requests_of(&self, operation: &Operation) -> impl Iterator<Item = RequestId> {
        self.former_requests.get(&operation.number).into_iter().flatten().copied().chain(operation.request)
    }

    /// The changes whose client received an outcome (success or refusal), with that outcome and the log
    /// index.
    pub fn acknowledged(&self) -> impl Iterator<Item = (&Operation, &Outcome, u64)> {
        let changes = self.operations.iter().filter(|operation| operation.change().is_some());
        changes.filter_map(|change| change.answered().map(|(_, outcome, index)| (change, outcome, index)))
    }
}

/// A committed entry of a group's log.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Committed {
    pub term: u64,
    /// The change that took effect at this index. `None` for all other entries: an empty entry, a session
    /// open, a duplicate, or a change that its session was not entitled to make.
    pub request: Option<RequestId>,
    /// The outcome that the replica reported, if known.
    pub outcome: Option<Outcome>,
}

/// The committed log of a group, built from the entries that replicas reported as applied.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct CommitLog {
    entries: BTreeMap<u64, Committed>,
    /// Outcomes that were reported before their entries.
    outcomes: BTreeMap<u64, Outcome>,
    /// The entries that hold the denial of a request instead of its change.
    denials: BTreeSet<u64>,
}

impl CommitLog {
    /// Records an applied entry. Fails with the earlier entry if a replica reported a different one at this
    /// index.
    pub fn record(&mut self, index: u64, entry: &Committed) -> Result<(), Box<Committed>> {
        let request = if self.denials.contains(&index) { None } else { entry.request };
        let known = self.entries.entry(index).or_insert_with(|| Committed { request, ..entry.clone() });
        let outcome_differs =
            known.outcome.is_some() && entry.outcome.is_some() && known.outcome != entry.outcome;
        if known.term != entry.term || known.request != request || outcome_differs {
            return Err(Box::new(known.clone()));
        }
        if known.outcome.is_none() {
            known.outcome = self.outcomes.remove(&index).or_else(|| entry.outcome.clone());
        }
        Ok(())
    }

    /// Records the outcome of the entry that is being applied.
    pub fn report_outcome(&mut self, index: u64, outcome: &Outcome) {
        self.outcomes.insert(index, outcome.clone());
    }

    /// Records that the entry that is being applied only denies its request.
    pub fn report_denial(&mut self, index: u64) {
        self.denials.insert(index);
    }

    pub fn get(&self, index: u64) -> Option<&Committed> {
        self.entries.get(&index)
    }

    pub fn iter(&self) -> impl Iterator<Item = (u64, &Committed)> {
        self.entries.iter().map(|(index, entry)| (*index, entry))
    }

    pub fn last(&self) -> u64 {
        self.entries.last_key_value().map_or(0, |(index, _)| *index)
    }

    /// The first gap in the reported indexes. A log with a gap does not establish the commit order.
    pub fn hole(&self) -> Option<u64> {
        let (first, _) = self.entries.first_key_value()?;
        let mut expected = (*first..).zip(self.entries.keys());
        expected.find(|(expected, index)| expected != *index).map(|(expected, _)| expected)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(term: u64) -> Committed {
        Committed { term, request: None, outcome: None }
    }

    #[test]
    fn conflicting_entries_at_one_index_are_rejected() {
        let mut log = CommitLog::default();
        assert_eq!(log.record(7, &entry(1)), Ok(()));
        assert_eq!(log.record(7, &entry(1)), Ok(()));
        assert_eq!(log.record(7, &entry(2)), Err(Box::new(entry(1))));
        let request = Some(RequestId { session: SessionId(1), sequence: 1 });
        assert_eq!(log.record(7, &Committed { request, ..entry(1) }), Err(Box::new(entry(1))));
    }

    #[test]
    fn a_denied_request_takes_no_effect() {
        let mut log = CommitLog::default();
        let request = Some(RequestId { session: SessionId(1), sequence: 1 });
        let applied = Committed { request, ..entry(1) };
        log.report_denial(7);
        for index in [7, 7, 8] {
            assert_eq!(log.record(index, &applied), Ok(()));
        }
        assert_eq!([log.get(7), log.get(8)], [Some(&entry(1)), Some(&applied)]);
    }

    #[test]
    fn a_hole_in_the_log_is_found() {
        let mut log = CommitLog::default();
        assert_eq!(log.hole(), None);
        for index in [3, 4, 6] {
            assert_eq!(log.record(index, &entry(1)), Ok(()));
        }
        assert_eq!((log.hole(), log.last()), (Some(5), 6));
    }
}
