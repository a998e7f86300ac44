//! Logs the commands of the transactions' leader, if leases and disks allow it.
//!
//! A participant cannot recall leases once a transaction is decided. So it recalls them before it logs the intent, and
//! grants none until the intent is resolved. No command waits for a client: it is declined, and the recall goes on.

use crate::leases::ClientChange;
use crate::leases::touched::touched;
use crate::request::ClientState;
use crate::transaction::Obstacle;
use crate::{ChangeInfo, FileStateMachine, Proposal};
use futures::channel::oneshot;
use mooseng_core::id::InodeId;
use mooseng_core::namespace::Op;
use mooseng_core::plant;
use mooseng_meta_raft::handle::Denied;
use mooseng_meta_state::command::{CommandKind, GroupCommand, Plan, Prepare, Reply};
use mooseng_meta_state::transaction::footprint::Footprint;
use mooseng_meta_state::transaction::prepare::items_to_lock;
use mooseng_meta_state::{Aspect, IntentId, Item, LoanReturn, State};
use mooseng_net::memory::MemoryLevel;

/// Max commands about returned loans on their way through the log.
const RETURN_COMMANDS_MAX: usize = 16;

impl FileStateMachine {
    pub(super) fn propose_for_leader(&mut self, kind: CommandKind) {
        if let CommandKind::Groups(GroupCommand::Resolve(resolution)) = &kind {
            let items = self.group.state.transactions.intent_items(resolution.intent);
            match resolution.commit {
                Some(_) => self.leasing.table.end_withholding(items),
                None => self.leasing.table.yield_after_abort(items, self.group.now()),
            }
        }
        let admitted = match kind {
            CommandKind::Groups(GroupCommand::Prepare(prepare)) => return self.propose_prepare(prepare),
            CommandKind::Groups(GroupCommand::Forget { intents }) => return self.propose_forget(&intents),
            CommandKind::Groups(GroupCommand::EndLoans { sender, returns }) => {
                return self.propose_returns(&returns, |returns| GroupCommand::EndLoans { sender, returns });
            }
            CommandKind::Groups(GroupCommand::ForgetReturns(returns)) => {
                return self.propose_returns(&returns, GroupCommand::ForgetReturns);
            }
            CommandKind::Mutate { .. } => self.admit_decision(&kind),
            CommandKind::Groups(GroupCommand::Slots(_))
                if self.transactions.proposed.values().any(|other| *other == kind) =>
            {
                return;
            }
            // A `Resolve` or a `Forget` frees resources, so no limit applies.
            _ => Ok(ChangeInfo::default()),
        };
        self.queue_or_decline(kind, admitted);
    }

    fn propose_forget(&mut self, intents: &[IntentId]) {
        // An intent is named by two ids.
        for intents in intents.chunks(self.ids_per_command().div_ceil(2)) {
            let kind = CommandKind::Groups(GroupCommand::Forget { intents: intents.to_vec() });
            self.queue_or_decline(kind, Ok(ChangeInfo::default()));
        }
    }

    /// Leaves out the returns that the log cannot take now. Their borrower repeats them.
    fn propose_returns(&mut self, returns: &[LoanReturn], command: impl Fn(Vec<LoanReturn>) -> GroupCommand) {
        // A return takes as many bytes as two ids.
        for returns in returns.chunks(self.ids_per_command().div_ceil(2)) {
            let kind = CommandKind::Groups(command(returns.to_vec()));
            let in_flight = Vec::from_iter(self.transactions.proposed.values().filter(|other| {
                matches!(
                    other,
                    CommandKind::Groups(GroupCommand::EndLoans { .. } | GroupCommand::ForgetReturns(_))
                )
            }));
            if in_flight.len() < RETURN_COMMANDS_MAX && !in_flight.contains(&&kind) {
                self.queue_or_decline(kind, Ok(ChangeInfo::default()));
            }
        }
    }

    pub(super) fn propose_prepare(&mut self, prepare: Prepare) {
        // The inode behind the name is not known before that change is applied.
        if plant!("prepare-overtakes-change-of-name", self.is_name_changing(&prepare), false) {
            return self.transactions.deferred.push(prepare);
        }
        let admitted = self.admit_prepare(&prepare);
        self.queue_or_decline(CommandKind::Groups(GroupCommand::Prepare(prepare)), admitted);
    }

    /// Is a change to the name of this `Prepare` on its way through the log?
    fn is_name_changing(&self, prepare: &Prepare) -> bool {
        let first_change = |item: &Item| match &item.aspect {
            Aspect::Name(name) => self.leasing.table.first_change(&(item.inode, name.clone())),
            _ => None,
        };
        let mut numbers = prepare.items.iter().filter_map(first_change);
        numbers.any(|number| self.changes_proposed().any(|change| change.number == number))
    }

    fn admit_prepare(&mut self, prepare: &Prepare) -> Result<ChangeInfo, Obstacle> {
        if prepare.new_inode.is_some() && self.group.is_short_of_space() {
            return Err(if self.expects_disk_space() { Obstacle::Busy } else { Obstacle::NoSpace });
        }
        if prepare.new_inode.is_some() && self.memory_level() >= MemoryLevel::NearlyFull {
            // The coordinator has memory left, and then keeps the new directory.
            return Err(Obstacle::WrongGroup);
        }
        // Waiting changes do not count. Otherwise two full groups would wait for each other.
        if self.group.is_full(self.unlogged()) {
            return Err(Obstacle::Busy);
        }
        let items = items_to_lock(&self.group.state, prepare).map_err(|_| Obstacle::Busy)?;
        if self.is_leaving(&items) || self.barriers.refuses_prepares() {
            return Err(Obstacle::Busy);
        }
        if self.recall_against_prepare(prepare).is_some() {
            return Err(Obstacle::Recalling);
        }
        let changed = items.iter().filter(|item| item.may_change());
        let inodes = changed.map(|item| item.inode).filter(|inode| Some(*inode) != prepare.new_inode);
        // If the slot of a name's inode arrives before this entry, the intent locks that inode, too.
        let state = &self.group.state;
        let arriving = prepare.items.iter().filter_map(|item| match &item.aspect {
            Aspect::Name(name) => {
                Some(state.find(item.inode, name).ok()?.1).filter(|inode| !state.layout.owns(*inode))
            }
            _ => None,
        });
        let number = self.leasing.table.track_prepare(inodes.chain(arriving).collect(), self.group.now());
        number.map(ChangeInfo::numbered).ok_or(Obstacle::Recalling)
    }

    /// Checks the leases again: names may have changed since the admission, and the plan reveals further inodes.
    fn admit_decision(&mut self, kind: &CommandKind) -> Result<ChangeInfo, Obstacle> {
        let CommandKind::Mutate { session, sequence, op, plan, .. } = kind else {
            return Err(Obstacle::Busy);
        };
        let waiting = self.transactions.changes.get(&(*session, *sequence)).ok_or(Obstacle::Busy)?;
        if !self.is_still_confined(kind, &waiting.client) {
            // The change ends, and the gate decides its retry.
            if let Some(waiting) = self.transactions.changes.get_mut(&(*session, *sequence)) {
                waiting.refusal = Some(Denied::Overloaded);
            }
            return Err(Obstacle::NoSpace);
        }
        let change = waiting.change;
        let client = waiting.client.clone();
        if self.recall_against_change(kind, client.given_up).is_some() {
            return Err(Obstacle::Recalling);
        }
        let request =
            ClientChange { session: *session, op, given_up: client.given_up, dropped: &client.inodes };
        let inodes = touched_by_plan(&self.group.state, op, plan.as_deref());
        let is_free = self.leasing.table.may_change(change.number, &request, inodes, self.group.now());
        is_free.then_some(change).ok_or(Obstacle::Recalling)
    }

    fn queue_or_decline(&mut self, kind: CommandKind, admitted: Result<ChangeInfo, Obstacle>) {
        let mut change = match admitted {
            Ok(change) => change,
            Err(obstacle) => return self.drive(|leader, cx| leader.declined(cx, &kind, obstacle)),
        };
        change.ticket = self.transactions.next_serial();
        self.transactions.proposed.insert(change.ticket, kind.clone());
        let ((reply, _), client) = (oneshot::channel(), ClientState::default());
        self.proposals.push(Proposal { kind, client, change, reply, arrived: self.group.now() });
    }

    /// Reports the end of one of its proposals to the leader.
    pub(crate) fn on_proposal_ended(&mut self, change: ChangeInfo, result: Result<Reply, Denied>) {
        let Some(kind) = self.transactions.proposed.remove(&change.ticket) else { return };
        if change.request.is_none() {
            // From here on, the intent keeps its inodes from being leased.
            self.leasing.table.finish(change.number);
        }
        let waiting = change.request.and_then(|request| self.transactions.changes.get_mut(&request));
        let obstacle = match (result, waiting) {
            (Ok(reply), _) => return self.drive(|leader, cx| _ = leader.applied(cx, &kind, &reply)),
            // The entry may still commit, and the leader's term is over.
            (Err(Denied::Uncertain), _) => return,
            (Err(denied @ Denied::Refused(..)), Some(waiting)) => {
                waiting.refusal = Some(denied);
                Obstacle::NoSpace
            }
            (Err(_), _) => Obstacle::Busy,
        };
        self.drive(|leader, cx| leader.declined(cx, &kind, obstacle));
    }
}

/// The inodes that a change may modify, including those of this group whose names are in another one.
fn touched_by_plan(state: &State, op: &Op, plan: Option<&Plan>) -> Vec<InodeId> {
    let mut inodes = touched(state, op);
    if let Some(plan) = plan.filter(|_| plant!("inode-of-remote-name-not-recalled", true, false)) {
        let whole =
            Footprint::new(state, op, plan).local.into_iter().filter(|item| item.aspect == Aspect::Whole);
        inodes.extend(whole.map(|item| item.inode).filter(|inode| Some(*inode) != plan.new_inode));
        inodes.sort_unstable();
        inodes.dedup();
    }
    inodes
}
