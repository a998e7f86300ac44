//! The participant: it logs intents for other groups' transactions, and finds out their outcomes.

use super::{Context, GRACE, Message, Obstacle, RESEND, TransactionLeader, WAITING_MAX, conflict};
use mooseng_core::id::InodeId;
use mooseng_core::time::Instant;
use mooseng_meta_state::command::{GroupCommand, Prepare, Reply, Resolution};
use mooseng_meta_state::transaction::footprint::DEPTH_MAX;
use mooseng_meta_state::transaction::prepare::{Unprepared, intent_of, items_to_lock, items_wanted};
use mooseng_meta_state::{Age, CallId, Evidence, IntentId, Item, TransactionId};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The age at which the leader asks for the outcome of an intent that blocks no request.
const INTENT_AGE_MAX: Duration = Duration::from_secs(1);
/// How long a `Prepare` waits for recalled leases. Its transaction may have intents in other groups meanwhile.
const RECALL_GRACE: Duration = Duration::from_millis(5);

/// A `Prepare` that waits for younger transactions, for a read, for leases, or for the log.
pub(super) struct WaitingPrepare {
    prepare: Prepare,
    allocates: bool,
    is_proposed: bool,
    /// It waits for recalled leases, but only before `recall_end`.
    is_recalling: bool,
    recall_end: Instant,
    /// Its items, once it has waited for an intent. Younger transactions may not lock them.
    reserved: Vec<Item>,
    /// A coordinator that still needs it has repeated it by then.
    expires: Instant,
}

impl WaitingPrepare {
    pub(super) fn due(&self) -> Option<Instant> {
        self.is_recalling.then_some(self.recall_end)
    }
}

/// When to ask for the outcome of an intent.
pub(super) struct Watch {
    pub(super) due: Instant,
    /// The earliest time for the next question.
    earliest: Instant,
    /// Its `Resolve` is on the way through the log.
    is_resolving: bool,
}

impl Watch {
    pub(super) fn new(due: Instant) -> Self {
        Self { due, earliest: Instant::ZERO, is_resolving: false }
    }
}

pub(super) fn walk(cx: &mut Context<'_>, call: CallId, mut directory: InodeId) {
    if !cx.state.layout.owns(directory) {
        cx.report_owner(call, directory.slot());
    }
    let mut parents = BTreeMap::new();
    while parents.len() < DEPTH_MAX
        && let Some(parent) = cx.state.namespace.recorded_parent(directory)
        && parents.insert(directory, parent).is_none()
    {
        directory = parent;
    }
    let reply = match parents.is_empty() {
        true => Message::Declined { call, obstacle: Obstacle::Busy },
        false => Message::Parents { call, parents },
    };
    cx.send(call.transaction.group, reply);
}

/// Asks the coordinator of an intent for its outcome.
pub(super) fn ask(cx: &mut Context<'_>, intent: IntentId, query: Option<TransactionId>) {
    if let Some(transaction) =
        cx.state.transactions.intents_table().get(&intent).map(|intent| intent.call.transaction)
    {
        cx.send(transaction.group, Message::GetOutcome { transaction, intent, query });
    }
}

impl TransactionLeader {
    /// Schedules a question about each of these intents. Returns whether a transaction of this age may wait for them.
    pub(super) fn may_wait(&mut self, cx: &Context<'_>, age: Age, blockers: &BTreeSet<IntentId>) -> bool {
        for intent in blockers {
            if let Some(watch) = self.watches.get_mut(intent) {
                watch.due = watch.due.min(watch.earliest.max(cx.now + GRACE));
            }
        }
        // An intent whose outcome is known waits only for the log.
        let pending =
            blockers.iter().filter(|id| self.watches.get(*id).is_none_or(|watch| !watch.is_resolving));
        // An intent of the same age is left from an earlier attempt, which waits for nothing.
        pending.filter_map(|id| cx.state.transactions.intents_table().get(id)).all(|other| age <= other.age)
    }

    pub(super) fn on_prepare(&mut self, cx: &mut Context<'_>, prepare: Prepare, allocates: bool) {
        self.latest = self.latest.max(prepare.age.stamp);
        let (call, expires) = (prepare.call, cx.now + RESEND * 2);
        match self.prepares.get_mut(&call) {
            Some(waiting) if waiting.is_proposed => waiting.expires = expires,
            _ => {
                self.prepares.remove(&call);
                let waiting = WaitingPrepare {
                    prepare,
                    allocates,
                    is_proposed: false,
                    is_recalling: false,
                    recall_end: cx.now + RECALL_GRACE,
                    reserved: Vec::new(),
                    expires,
                };
                self.review_prepare(cx, waiting);
            }
        }
    }

    /// Answers a `Prepare`, proposes it, or lets it wait.
    fn review_prepare(&mut self, cx: &mut Context<'_>, mut waiting: WaitingPrepare) {
        let (state, call, age) = (cx.state, waiting.prepare.call, waiting.prepare.age);
        if let Some(intent) = state.transactions.prepared_calls().get(&call) {
            return self.send_prepared(cx, call, state.evidence(*intent));
        }
        waiting.is_recalling = false;
        waiting.prepare.new_inode = waiting.allocates.then(|| self.allocator.choose(state, None)).flatten();
        let obstacle = match items_to_lock(state, &waiting.prepare) {
            _ if self.prepares.len() >= WAITING_MAX => Some(Obstacle::Busy),
            _ if waiting.allocates && waiting.prepare.new_inode.is_none() => {
                let has_slots = state.owned_slots().any(|slot| slot.volume().is_none());
                Some(if has_slots { Obstacle::NoSpace } else { Obstacle::WrongGroup })
            }
            Ok(items) if self.is_reserved(&items, age, cx.now) => Some(Obstacle::Busy),
            // A read waits for no pending transaction, so one of any age may wait for a read.
            Ok(items) if self.is_needed_by_read(&items) => None,
            Ok(_) => {
                waiting.is_proposed = true;
                cx.propose(GroupCommand::Prepare(waiting.prepare.clone()));
                None
            }
            Err(Unprepared::Blocked(blockers)) => {
                waiting.reserved = Vec::from_iter(items_wanted(state, &waiting.prepare));
                (!self.may_wait(cx, age, &blockers)).then_some(Obstacle::Busy)
            }
            Err(Unprepared::Refused(_)) => Some(Obstacle::Busy),
            Err(Unprepared::WrongGroup(slot)) => {
                cx.report_owner(call, slot);
                Some(Obstacle::WrongGroup)
            }
        };
        match obstacle {
            Some(obstacle) => self.decline_prepare(cx, call, obstacle),
            None => drop(self.prepares.insert(call, waiting)),
        }
    }

    fn send_prepared(&self, cx: &mut Context<'_>, call: CallId, evidence: Evidence) {
        let stamp = self.latest.max(cx.state.stamp());
        cx.send(call.transaction.group, Message::Prepared { call, evidence, stamp });
    }

    /// Does an older transaction need one of these items?
    fn is_reserved(&self, items: &[Item], age: Age, now: Instant) -> bool {
        let mut older =
            self.prepares.values().filter(|waiting| waiting.prepare.age < age && now < waiting.expires);
        let is_awaited = older.any(|waiting| conflict(&waiting.reserved, items));
        is_awaited || self.is_needed_by_change(items, age)
    }

    /// Does a `Prepare` wait for leases? If so, [`Self::review_prepares`] must follow each return of a lease.
    pub fn awaits_leases(&self) -> bool {
        self.prepares.values().any(|waiting| waiting.is_recalling)
    }

    pub(super) fn has_blocked_prepare(&self) -> bool {
        self.prepares.values().any(|waiting| !waiting.is_proposed && !waiting.is_recalling)
    }

    /// Reviews the waiting `Prepare`s, the oldest first.
    pub fn review_prepares(&mut self, cx: &mut Context<'_>) {
        self.prepares.retain(|_, waiting| waiting.is_proposed || cx.now < waiting.expires);
        let waiting = self.prepares.values().filter(|waiting| !waiting.is_proposed);
        let calls: BTreeSet<_> = waiting.map(|waiting| (waiting.prepare.age, waiting.prepare.call)).collect();
        for (_, call) in calls {
            if let Some(waiting) = self.prepares.remove(&call) {
                self.review_prepare(cx, waiting);
            }
        }
    }

    pub(super) fn tick_prepares(&mut self, cx: &mut Context<'_>) {
        if self.prepares.values().filter_map(WaitingPrepare::due).any(|due| due <= cx.now) {
            self.review_prepares(cx);
        }
    }

    /// Keeps a `Prepare` whose leases may return at once. The coordinator would try again only after a pause.
    pub(super) fn on_prepare_declined(&mut self, cx: &mut Context<'_>, call: CallId, obstacle: Obstacle) {
        if obstacle == Obstacle::Recalling
            && let Some(waiting) = self.prepares.get_mut(&call)
            && cx.now < waiting.recall_end
            && cx.state.delegations_against_prepare(&waiting.prepare).is_empty()
        {
            waiting.is_proposed = false;
            waiting.is_recalling = true;
        } else {
            self.decline_prepare(cx, call, obstacle);
        }
    }

    fn decline_prepare(&mut self, cx: &mut Context<'_>, call: CallId, obstacle: Obstacle) {
        self.prepares.remove(&call);
        cx.send(call.transaction.group, Message::Declined { call, obstacle });
    }

    pub(super) fn on_prepare_applied(&mut self, cx: &mut Context<'_>, call: CallId, reply: &Reply) {
        match reply {
            Reply::Prepared(evidence) => {
                self.prepares.remove(&call);
                self.watches.entry(evidence.intent).or_insert(Watch::new(cx.now + INTENT_AGE_MAX));
                self.send_prepared(cx, call, evidence.clone());
            }
            Reply::Again => {
                self.prepares.get_mut(&call).into_iter().for_each(|waiting| waiting.is_proposed = false)
            }
            Reply::WrongGroup { .. } => self.decline_prepare(cx, call, Obstacle::WrongGroup),
            _ => self.decline_prepare(cx, call, Obstacle::Busy),
        }
    }

    pub(super) fn on_resolve(&mut self, cx: &mut Context<'_>, resolution: Resolution) {
        let Some(intent) = intent_of(cx.state, &resolution) else {
            return self.on_resolve_applied(cx, &resolution);
        };
        if let Some(watch) = self.watches.get_mut(&intent)
            && !std::mem::replace(&mut watch.is_resolving, true)
        {
            self.propose_or_delay(cx, resolution);
        }
    }

    pub(super) fn on_resolve_applied(&mut self, cx: &mut Context<'_>, resolution: &Resolution) {
        let intent = resolution.intent;
        // A deposed leader may not have seen the intent yet.
        if intent.group != cx.state.layout.group() || intent.index > cx.state.applied() {
            return;
        }
        if cx.state.transactions.intents_table().get(&intent).is_none() {
            self.watches.remove(&intent);
            if resolution.commit.is_some() {
                cx.send(resolution.transaction.group, Message::Resolved(intent));
            }
        }
    }

    pub(super) fn on_resolve_declined(&mut self, intent: IntentId) {
        self.watches.get_mut(&intent).into_iter().for_each(|watch| watch.is_resolving = false);
    }

    pub(super) fn tick_watches(&mut self, cx: &mut Context<'_>) {
        let now = cx.now;
        for (intent, watch) in self.watches.iter_mut().filter(|(_, watch)| watch.due <= now) {
            (watch.due, watch.earliest) = (now + RESEND, now + RESEND);
            if !watch.is_resolving {
                ask(cx, *intent, None);
            }
        }
    }
}
