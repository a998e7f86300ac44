//! What a group's leader does for changes and reads that involve other groups: a two-phase commit with presumed abort.
//!
//! ```text
//!   coordinator                                participant
//!     Walk (only to move a directory) ------->
//!                                     <------- Parents
//!     Prepare ------------------------------->   log: Prepare
//!                                     <------- Prepared, or Declined
//!   log: Mutate, the decision
//!     Resolve ------------------------------->   log: Resolve
//!                                     <------- Resolved
//!   log: Forget
//!                                     <------- GetOutcome, if an intent is in the way or 1 s old
//!     Outcome ------------------------------->
//! ```
//!
//! [`TransactionLeader`] is a pure state machine that lives for one term. Messages may be lost, late or repeated. It knows
//! nothing of leases and disks: the driver reports those with [`TransactionLeader::declined`].

mod coordinator;
pub(crate) mod driver;
mod hints;
mod message;
mod outcomes;
mod participant;
mod placement;
mod reads;
mod removals;
mod returns;
mod silence;

#[cfg(test)]
mod tests;

pub use message::{Message, Obstacle};
pub use placement::{GroupSizes, place};

use coordinator::Change;
use hints::Hints;
use mooseng_core::id::{GroupId, SessionId, Slot};
use mooseng_core::namespace::{Op, Outcome};
use mooseng_core::time::{Instant, Stamp};
use mooseng_meta_state::command::{CommandKind, GroupCommand, Plan, Reply, SlotCommand};
use mooseng_meta_state::groups::wrong_group;
use mooseng_meta_state::quota::Claim;
use mooseng_meta_state::transaction::footprint::Footprint;
use mooseng_meta_state::{CallId, IntentId, Item, State, TransactionId};
use outcomes::Confirmations;
use participant::{WaitingPrepare, Watch};
use placement::Allocator;
use reads::Read;
use removals::DelayedRemovals;
use returns::ReturnRounds;
use silence::SilentGroups;
use std::collections::BTreeMap;
use std::time::Duration;

/// How long a request waits for an intent to be resolved, before the leader asks for its outcome.
const GRACE: Duration = Duration::from_millis(2);
/// How long the leader waits for a reply, before it repeats a message.
const RESEND: Duration = Duration::from_millis(100);
/// How long the leader works on a request that its sender does not repeat.
const TIMEOUT: Duration = Duration::from_secs(10);
/// Max waiting changes, max waiting reads, and max waiting `Prepare`s.
pub(crate) const WAITING_MAX: usize = 4_096;

/// The session and sequence number of a client's change.
pub type RequestId = (SessionId, u64);

/// The surroundings of one input.
pub struct Context<'a> {
    /// The applied state.
    pub state: &'a State,
    pub now: Instant,
    /// What the driver must do afterwards.
    pub outputs: &'a mut Vec<Output>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Output {
    /// Append this to the log, or call [`TransactionLeader::declined`]. Never wait for a client in between. A `Forget` may
    /// be too large for one entry, and can be split.
    Propose(CommandKind),
    Send {
        group: GroupId,
        message: Message,
    },
    /// Claim this allowance while the participants prepare.
    Claim(Claim),
    /// Answer all copies of a request. After an obstacle, this leader has not executed it.
    Answer {
        request: RequestId,
        result: Result<Reply, Obstacle>,
    },
    /// Answer a read with this outcome and log index, and grant no lease.
    Read {
        id: u64,
        result: Result<(Outcome, u64), Obstacle>,
    },
}

pub struct TransactionLeader {
    /// The last id that this leader has used.
    serial: TransactionId,
    /// A logical clock for ages. Without it, the changes of a leader whose clock lags would always count as older.
    latest: Stamp,
    changes: BTreeMap<RequestId, Change>,
    /// The transactions that may still commit. One that has left this table is never proposed.
    pending: BTreeMap<TransactionId, RequestId>,
    confirmations: Confirmations,
    prepares: BTreeMap<CallId, WaitingPrepare>,
    /// One for each intent of the state.
    watches: BTreeMap<IntentId, Watch>,
    removals: DelayedRemovals,
    reads: BTreeMap<u64, Read>,
    hints: Hints,
    allocator: Allocator,
    returns: ReturnRounds,
    silent: SilentGroups,
}

/// Must this change go through [`TransactionLeader::change`]? If not, the driver proposes it as it is, and passes it to the
/// leader only if it comes back with [`Reply::Again`].
pub fn needs_leader(state: &State, op: &Op) -> bool {
    let plan = Plan::default();
    let footprint = Footprint::new(state, op, &plan);
    let is_simple = footprint.is_complete() && footprint.blockers(state).is_empty();
    // Until a slot has another owner, any id puts a new directory into this group.
    let needs_id = matches!(op, Op::Mkdir { parent, .. } if parent.volume().is_none())
        && !state.layout.slot_table().is_single();
    !is_simple || needs_id || wrong_group(state, op).is_some()
}

/// Would a lock on `locked` keep others from using one of the `needed` items?
fn conflict(needed: &[Item], locked: &[Item]) -> bool {
    needed.iter().any(|item| locked.iter().any(|lock| item.conflicts_with(lock)))
}

impl TransactionLeader {
    /// Takes over the group's intents and commit records. Returns `None` unless the replica `knows_all`: it has
    /// applied every entry of earlier terms. `region` goes into the ids of new directories.
    pub fn elected(cx: &mut Context<'_>, term: u64, region: u8, knows_all: bool) -> Option<Self> {
        knows_all.then(|| Self {
            serial: TransactionId { group: cx.state.layout.group(), term, number: 0 },
            latest: Stamp::default(),
            changes: BTreeMap::new(),
            pending: BTreeMap::new(),
            confirmations: Confirmations::new(cx),
            prepares: BTreeMap::new(),
            watches: cx.state.transactions.intents().map(|(id, _)| (id, Watch::new(cx.now))).collect(),
            removals: DelayedRemovals::default(),
            reads: BTreeMap::new(),
            hints: Hints::default(),
            allocator: Allocator::new(region),
            returns: ReturnRounds::default(),
            silent: SilentGroups::default(),
        })
    }

    /// Handles a message of the group `sender`. The driver must respect [`Message::needs_confirmed_leader`].
    pub fn receive(&mut self, cx: &mut Context<'_>, sender: GroupId, message: Message) {
        self.silent.on_message(sender);
        match message {
            Message::Walk { call, directory } => participant::walk(cx, call, directory),
            Message::Parents { call, parents } => self.on_parents(cx, call, parents),
            Message::Prepare { prepare, allocates } => self.on_prepare(cx, prepare, allocates),
            Message::Prepared { call, evidence, stamp } => {
                self.latest = self.latest.max(stamp);
                self.on_prepared(cx, call, evidence);
            }
            Message::Declined { call, obstacle } => self.on_declined(cx, call, obstacle),
            Message::Resolve(resolution) => self.on_resolve(cx, resolution),
            Message::Moved { slot, owner } => {
                if cx.state.layout.may_learn(slot, owner) {
                    cx.propose(GroupCommand::Slots(SlotCommand::Learn([(slot, owner)].into())));
                }
            }
            Message::Resolved(intent) => self.confirmations.confirm(cx, intent),
            Message::Return(returns) => returns::on_return(cx, sender, returns),
            Message::Returned(returns) => returns::on_returned(cx, returns),
            Message::GetOutcome { transaction, intent, query } => {
                self.on_get_outcome(cx, sender, (transaction, intent), query);
            }
            Message::Outcome { intent, query, resolution } => {
                if resolution.as_ref().is_none_or(|resolution| resolution.commit.is_none()) {
                    self.on_uncommitted(cx, intent, query);
                }
                resolution.into_iter().for_each(|resolution| self.on_resolve(cx, resolution));
            }
        }
    }

    /// Must follow every applied entry. Returns whether it was a client's change that this leader had proposed.
    pub fn applied(&mut self, cx: &mut Context<'_>, kind: &CommandKind, reply: &Reply) -> bool {
        match kind {
            CommandKind::Groups(GroupCommand::Prepare(prepare)) => {
                self.on_prepare_applied(cx, prepare.call, reply)
            }
            CommandKind::Groups(GroupCommand::Resolve(resolution)) => self.on_resolve_applied(cx, resolution),
            CommandKind::Groups(GroupCommand::EndLoans { sender, returns }) => {
                returns::on_loans_ended(cx, *sender, returns)
            }
            _ => return self.on_change_ended(cx, kind, Ok(reply)),
        }
        self.review_reads(cx);
        self.review_prepares(cx);
        self.review_blocked_changes(cx);
        false
    }

    /// Reports that a proposal of this leader has not entered the log, and never will.
    pub fn declined(&mut self, cx: &mut Context<'_>, kind: &CommandKind, obstacle: Obstacle) {
        match kind {
            CommandKind::Groups(GroupCommand::Prepare(prepare)) => {
                self.on_prepare_declined(cx, prepare.call, obstacle)
            }
            CommandKind::Groups(GroupCommand::Resolve(resolution)) => {
                self.on_resolve_declined(resolution.intent)
            }
            CommandKind::Groups(GroupCommand::Forget { intents }) => {
                self.confirmations.forget_later(cx, intents)
            }
            _ => drop(self.on_change_ended(cx, kind, Err(obstacle))),
        }
    }

    /// When [`Self::tick`] is needed next. `None` if the leader has nothing to do.
    pub fn due(&self) -> Option<Instant> {
        let changes = self.changes.values().filter_map(Change::due);
        let watches = self.watches.values().map(|watch| watch.due);
        let reads = self.reads.values().map(|read| read.due);
        let prepares = self.prepares.values().filter_map(WaitingPrepare::due);
        let others = [self.confirmations.due(), self.removals_due(), self.returns.due].into_iter().flatten();
        changes.chain(watches).chain(reads).chain(prepares).chain(others).min()
    }

    pub fn tick(&mut self, cx: &mut Context<'_>) {
        self.tick_changes(cx);
        self.confirmations.tick(cx);
        self.tick_prepares(cx);
        self.tick_watches(cx);
        self.tick_removals(cx);
        self.tick_returns(cx);
        self.review_reads(cx);
    }

    fn next_serial(&mut self) -> TransactionId {
        self.serial.number += 1;
        self.serial
    }
}

impl Context<'_> {
    fn send(&mut self, group: GroupId, message: Message) {
        self.outputs.push(Output::Send { group, message });
    }

    /// Corrects the slot table of the group that made a call.
    fn report_owner(&mut self, call: CallId, slot: Slot) {
        self.send(call.transaction.group, Message::Moved { slot, owner: self.state.layout.ownership(slot) });
    }

    fn propose(&mut self, command: GroupCommand) {
        self.outputs.push(Output::Propose(CommandKind::Groups(command)));
    }
}
