//! The coordinator: it plans a change, collects the participants' evidence, and proposes the decision.
//!
//! Wait-die prevents deadlocks. A change that has intents waits only for younger ones; if an older one is in the
//! way, it releases its intents and starts again.

use super::{
    Context, Message, Obstacle, Output, RESEND, RequestId, TIMEOUT, TransactionLeader, WAITING_MAX, conflict,
};
use mooseng_core::id::{GroupId, InodeId};
use mooseng_core::namespace::Op;
use mooseng_core::time::{Instant, Stamp};
use mooseng_meta_state::command::{CommandKind, Plan, Prepare, Reply};
use mooseng_meta_state::groups::wrong_group;
use mooseng_meta_state::sessions::answered;
use mooseng_meta_state::transaction::footprint::Footprint;
use mooseng_meta_state::{Age, CallId, Evidence, Item, State, TransactionId};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Max rounds of `Prepare` per attempt. Two suffice, unless names change meanwhile.
const ROUNDS_MAX: u32 = 4;
/// The pause after a first failed attempt. It doubles with each further one, up to [`RESEND`].
const PAUSE: Duration = Duration::from_micros(250);
/// How long a change waits for leases. Its client may need the place in its window to write back a recalled file.
const RECALL_WAIT: Duration = Duration::from_millis(250);

/// A client's change, from its arrival to its answer.
pub(super) struct Change {
    request: RequestId,
    kind: CommandKind,
    op: Op,
    age: Age,
    /// The group for a new directory.
    placement: GroupId,
    arrived: Instant,
    deadline: Instant,
    pause: Duration,
    /// An intent in its own group has been in its way.
    was_blocked: bool,
    attempt: Attempt,
}

struct Attempt {
    id: TransactionId,
    phase: Phase,
    due: Instant,
    plan: Plan,
    /// The calls without a reply, by their number.
    calls: BTreeMap<u32, (GroupId, Message)>,
    calls_made: u32,
    rounds: u32,
    /// The items in the coordinator's own group. Younger transactions may not lock them.
    local: Vec<Item>,
    /// Further items for the first round, from a hint.
    expected: Vec<Item>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Phase {
    Paused,
    /// It waits for intents in its own group.
    Blocked,
    Calling,
    Proposed,
}

impl Change {
    /// A request may name the root of a volume to attach, or inodes to recall.
    fn adopt_given_plan(&mut self) {
        if let CommandKind::Mutate { plan: Some(given), .. } = &self.kind {
            let plan = &mut self.attempt.plan;
            plan.new_inode = given.new_inode.filter(|inode| inode.volume().is_some()).or(plan.new_inode);
            plan.recalled.clone_from(&given.recalled);
            plan.replacements.clone_from(&given.replacements);
            plan.late = given.late;
            plan.lock_epoch = given.lock_epoch;
        }
    }

    pub(super) fn due(&self) -> Option<Instant> {
        (self.attempt.phase != Phase::Proposed).then_some(self.attempt.due)
    }
}

impl Attempt {
    /// The items that the next round locks in each group.
    fn next_items(&mut self, state: &State, missing: Vec<Item>) -> BTreeMap<GroupId, Vec<Item>> {
        let expected = self.expected.drain(..).filter(|item| !state.layout.owns(item.inode));
        let mut items: BTreeMap<GroupId, Vec<Item>> = BTreeMap::new();
        for item in BTreeSet::from_iter(expected.chain(missing)) {
            items.entry(state.layout.owner_of(item.inode)).or_default().push(item);
        }
        items
    }

    fn call(&mut self, group: GroupId, message: impl FnOnce(CallId) -> Message) {
        self.calls_made += 1;
        let number = self.calls_made;
        self.calls.insert(number, (group, message(CallId { transaction: self.id, number })));
    }

    fn send_calls(&mut self, cx: &mut Context<'_>) {
        (self.phase, self.due) = (Phase::Calling, cx.now + RESEND);
        self.calls.values().for_each(|(group, message)| cx.send(*group, message.clone()));
    }
}

impl TransactionLeader {
    /// Takes a client's `Mutate` that arrived at `stamp`. A repeated request joins the one in progress. Only a mkdir
    /// uses `placement`, which [`super::place`] chooses.
    pub fn change(&mut self, cx: &mut Context<'_>, kind: CommandKind, stamp: Stamp, placement: GroupId) {
        let CommandKind::Mutate { session, sequence, op, .. } = &kind else { return };
        let (request, op, deadline) = ((*session, *sequence), op.clone(), cx.now + TIMEOUT);
        if let Some(change) = self.changes.get_mut(&request) {
            change.deadline = deadline;
        } else if self.changes.len() >= WAITING_MAX {
            cx.outputs.push(Output::Answer { request, result: Err(Obstacle::Busy) });
        } else {
            let placement =
                if self.silent.contains(placement, cx.now) { cx.state.layout.group() } else { placement };
            let hint = self.hints.take(&op);
            let mut attempt = Attempt { expected: hint.items, ..self.begin(request, cx.now) };
            attempt.plan.parents = hint.parents;
            self.latest = stamp.max(Stamp(self.latest.0.saturating_add(1)));
            let age = Age { stamp: self.latest, first: attempt.id };
            let (arrived, pause, was_blocked) = (cx.now, PAUSE, false);
            let change =
                Change { request, kind, op, age, placement, arrived, deadline, pause, was_blocked, attempt };
            self.advance(cx, change);
        }
    }

    fn begin(&mut self, request: RequestId, due: Instant) -> Attempt {
        let id = self.next_serial();
        self.pending.insert(id, request);
        Attempt {
            id,
            phase: Phase::Paused,
            due,
            plan: Plan::default(),
            calls: BTreeMap::new(),
            calls_made: 0,
            rounds: 0,
            local: Vec::new(),
            expected: Vec::new(),
        }
    }

    /// Takes the next step of a change that waits for no reply.
    fn advance(&mut self, cx: &mut Context<'_>, mut change: Change) {
        let (state, (session, sequence)) = (cx.state, change.request);
        if let Some(reply) = wrong_group(state, &change.op).or_else(|| answered(state, session, sequence)) {
            return self.finish(cx, &change, Ok(reply));
        }
        change.adopt_given_plan();
        let Change { op, age, placement, was_blocked, attempt, .. } = &mut change;
        let footprint = Footprint::new(state, op, &attempt.plan);
        let (blockers, path) =
            (footprint.blockers(state), footprint.paths.as_ref().map(|paths| paths.directories()));
        let Footprint { local, missing, unknown, .. } = footprint;
        attempt.local = local;
        if !blockers.is_empty() {
            *was_blocked = true;
            if !self.may_wait(cx, *age, &blockers) && !attempt.plan.evidence.is_empty() {
                return self.restart(cx, change);
            }
            let coordinators = blockers
                .iter()
                .filter_map(|id| Some(state.transactions.intents_table().get(id)?.call.transaction.group));
            if self.silent.on_wait(coordinators, cx.now) {
                return self.finish(cx, &change, Err(Obstacle::Busy));
            }
            (attempt.phase, attempt.due) = (Phase::Blocked, cx.now + RESEND);
            return self.keep(change);
        }
        let mut items = attempt.next_items(state, missing);
        let mut allocates = false;
        if let (Op::Mkdir { parent, name, .. }, None) = (&*op, attempt.plan.new_inode)
            && parent.volume().is_none()
            && attempt.plan.late.is_none_or(|late| state.late_id(session, &late, op).is_none())
        {
            allocates = *placement != state.layout.group() && state.find(*parent, name).is_err();
            if allocates {
                items.entry(*placement).or_default();
            } else if let Some(id) = self.allocator.choose(state, state.home_of_subdirectories(*parent)) {
                attempt.plan.new_inode = Some(id);
            } else {
                return self.finish(cx, &change, Err(Obstacle::NoSpace));
            }
        }
        if attempt.rounds > 0 || !items.is_empty() || !unknown.is_empty() {
            cx.outputs.extend(state.foreseen_claims(op, &attempt.plan).into_iter().map(Output::Claim));
        }
        if !unknown.is_empty() {
            for directory in unknown {
                attempt.call(state.layout.owner_of(directory), |call| Message::Walk { call, directory });
            }
        } else if items.is_empty() {
            attempt.plan.parents.retain(|id, _| path.as_ref().is_some_and(|path| path.contains(id)));
            return self.propose(cx, change);
        } else if attempt.rounds == ROUNDS_MAX {
            return self.restart(cx, change);
        } else {
            attempt.rounds += 1;
            for (group, items) in items {
                let prepare = |call| Prepare { call, age: *age, session, items, new_inode: None };
                attempt.call(group, |call| Message::Prepare { prepare: prepare(call), allocates });
            }
        }
        attempt.send_calls(cx);
        self.keep(change);
    }

    fn keep(&mut self, change: Change) {
        self.changes.insert(change.request, change);
    }

    fn propose(&mut self, cx: &mut Context<'_>, mut change: Change) {
        let attempt = &mut change.attempt;
        assert!(attempt.calls.is_empty() && self.pending.contains_key(&attempt.id), "the attempt is ready");
        attempt.phase = Phase::Proposed;
        attempt.plan.transaction = (!attempt.plan.evidence.is_empty()).then_some(attempt.id);
        let mut kind = change.kind.clone();
        if let CommandKind::Mutate { plan, .. } = &mut kind {
            *plan = (attempt.plan != Plan::default()).then(|| Box::new(attempt.plan.clone()));
        }
        cx.outputs.push(Output::Propose(kind));
        self.keep(change);
    }

    /// Ends an attempt whose entry is applied or will never be, and sends its outcome to the participants.
    fn end(&mut self, cx: &mut Context<'_>, attempt: &Attempt) {
        self.pending.remove(&attempt.id);
        for evidence in &attempt.plan.evidence {
            self.send_resolution(cx, attempt.id, evidence.intent);
        }
    }

    fn finish(&mut self, cx: &mut Context<'_>, change: &Change, result: Result<Reply, Obstacle>) {
        self.end(cx, &change.attempt);
        cx.outputs.push(Output::Answer { request: change.request, result });
    }

    fn restart(&mut self, cx: &mut Context<'_>, mut change: Change) {
        self.end(cx, &change.attempt);
        let local = std::mem::take(&mut change.attempt.local);
        change.attempt = Attempt { local, ..self.begin(change.request, cx.now + change.pause) };
        change.pause = RESEND.min(change.pause * 2);
        self.keep(change);
    }

    fn give_way(&mut self, cx: &mut Context<'_>, change: Change, obstacle: Obstacle) {
        match obstacle {
            Obstacle::NoSpace => self.finish(cx, &change, Err(obstacle)),
            Obstacle::Recalling if cx.now >= change.arrived + RECALL_WAIT => {
                self.finish(cx, &change, Err(obstacle))
            }
            Obstacle::Busy | Obstacle::Recalling => self.restart(cx, change),
            // The group for a new directory may have given away its last slot.
            Obstacle::WrongGroup => self.restart(cx, Change { placement: cx.state.layout.group(), ..change }),
        }
    }

    /// Removes the change that waits for this reply from the table.
    fn take_caller(&mut self, call: CallId) -> Option<Change> {
        let request = self.pending.get(&call.transaction)?;
        self.changes.get_mut(request)?.attempt.calls.remove(&call.number)?;
        self.changes.remove(request)
    }

    fn resume(&mut self, cx: &mut Context<'_>, change: Change) {
        if change.attempt.calls.is_empty() { self.advance(cx, change) } else { self.keep(change) }
    }

    pub(super) fn on_parents(
        &mut self,
        cx: &mut Context<'_>,
        call: CallId,
        parents: BTreeMap<InodeId, InodeId>,
    ) {
        let Some(mut change) = self.take_caller(call) else { return };
        for (directory, parent) in parents {
            change.attempt.plan.parents.entry(directory).or_insert(parent);
        }
        self.resume(cx, change);
    }

    pub(super) fn on_prepared(&mut self, cx: &mut Context<'_>, call: CallId, evidence: Evidence) {
        let Some(mut change) = self.take_caller(call) else {
            return self.send_resolution(cx, call.transaction, evidence.intent);
        };
        let plan = &mut change.attempt.plan;
        if let Op::Mkdir { .. } = change.op {
            plan.new_inode = evidence.facts.first().map(|fact| fact.item.inode);
        }
        let inodes = evidence.facts.iter().filter_map(|fact| fact.inode.as_ref());
        for directory in inodes.filter(|inode| inode.record.is_directory()) {
            plan.parents.entry(directory.key).or_insert(directory.record.parent());
        }
        plan.evidence.push(evidence);
        self.resume(cx, change);
    }

    pub(super) fn on_declined(&mut self, cx: &mut Context<'_>, call: CallId, obstacle: Obstacle) {
        if let Some(change) = self.take_caller(call) {
            self.give_way(cx, change, obstacle);
        }
    }

    /// Handles the end of a proposal. Returns false if it is not this leader's: the driver may have proposed another
    /// copy of the request, whose end says nothing about the transaction.
    pub(super) fn on_change_ended(
        &mut self,
        cx: &mut Context<'_>,
        kind: &CommandKind,
        result: Result<&Reply, Obstacle>,
    ) -> bool {
        let CommandKind::Mutate { session, sequence, plan, .. } = kind else { return false };
        let (request, transaction) = ((*session, *sequence), plan.as_ref().and_then(|plan| plan.transaction));
        let is_own = self.changes.get(&request).is_some_and(|Change { attempt, .. }| {
            attempt.phase == Phase::Proposed && attempt.plan.transaction == transaction
        });
        let Some(change) = is_own.then(|| self.changes.remove(&request)).flatten() else { return false };
        if let Ok(Reply::NeedsAllowance(_)) = result {
            self.hints.remember(&change.op, &change.attempt.plan);
        }
        match result {
            Ok(Reply::Again) => self.restart(cx, change),
            Ok(reply) => self.finish(cx, &change, Ok(reply.clone())),
            Err(obstacle) => self.give_way(cx, change, obstacle),
        }
        true
    }

    /// Does an older change that this group coordinates need one of these items? It has no intent here, so
    /// younger ones could otherwise keep it from ever finishing.
    pub(super) fn is_needed_by_change(&self, items: &[Item], age: Age) -> bool {
        let has_begun = |change: &Change| change.attempt.rounds > 0 || change.was_blocked;
        let mut older = self.changes.values().filter(|change| change.age < age && has_begun(change));
        older.any(|change| conflict(&change.attempt.local, items))
    }

    fn take_changes(&mut self, is_wanted: impl Fn(&Change) -> bool) -> Vec<Change> {
        let taken = self.changes.extract_if(.., |_, change| is_wanted(change));
        let mut changes = Vec::from_iter(taken.map(|(_, change)| change));
        changes.sort_by_key(|change| change.age);
        changes
    }

    pub(super) fn has_blocked_change(&self) -> bool {
        self.changes.values().any(|change| change.attempt.phase == Phase::Blocked)
    }

    pub(super) fn review_blocked_changes(&mut self, cx: &mut Context<'_>) {
        for change in self.take_changes(|change| change.attempt.phase == Phase::Blocked) {
            match cx.now < change.deadline {
                true => self.advance(cx, change),
                false => self.finish(cx, &change, Err(Obstacle::Busy)),
            }
        }
    }

    pub(super) fn tick_changes(&mut self, cx: &mut Context<'_>) {
        let now = cx.now;
        for mut change in self.take_changes(|change| change.due().is_some_and(|due| due <= now)) {
            let called = change.attempt.calls.values().map(|(group, _)| *group);
            if self.silent.on_wait(called, now) || change.deadline <= now {
                self.finish(cx, &change, Err(Obstacle::Busy));
            } else if change.attempt.phase == Phase::Calling {
                change.attempt.send_calls(cx);
                self.keep(change);
            } else {
                self.advance(cx, change);
            }
        }
    }
}
