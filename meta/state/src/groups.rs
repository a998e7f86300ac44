//! Applies the commands that depend on other groups. The rules of the operations are not here: this module
//! decides whether an operation may run, and on which records.

pub(crate) mod command;
pub(crate) mod layout;
pub(crate) mod membership;
pub(crate) mod removal;

use crate::groups::membership::{Membership, Owners};
use crate::slots::steps;
use crate::transaction::footprint::Footprint;
use crate::transaction::prepare::intent_of;
use crate::transaction::{prepare, view};
use mooseng_core::slot_table::Ownership;

use crate::apply::ApplyContext;
use crate::command::{Effect, GroupCommand, Plan, Reply, SlotCommand};
use crate::delegations::{self, BatchTerms};
use crate::sessions::{self, SessionRequest};
use crate::subject::subject;
use crate::{AllocatedReplica, Payer, Placement, Result, SmallTable, State, volumes};
use mooseng_core::capability::PrincipalId;
use mooseng_core::id::{GroupId, IdKind, InodeId};
use mooseng_core::namespace::{Op, Refusal};
use mooseng_core::plant;
use mooseng_core::time::WallTime;

subject! {
    /// The groups of the cluster, their servers, and the slots that each owns.
    pub struct Layout {
        tables {
            replicas: SmallTable<AllocatedReplica> => pub(crate) replicas,
            /// One record, unless the state is vacant.
            membership: SmallTable<Membership>,
            added_groups: SmallTable<layout::AddedGroup>,
            placed_leaders: SmallTable<layout::PlacedLeader>,
            placements: SmallTable<Placement>,
            removals: SmallTable<crate::Removal>,
            /// The owners of the slots that have moved. Only the lines of this group's own slots are always current.
            moved_slots: SmallTable<Ownership> => pub moved_slots,
        }
        indexes {
            owners: Owners,
        }
    }
}

pub(super) fn apply(
    state: &mut State,
    time: WallTime,
    command: &GroupCommand,
    effects: &mut Vec<Effect>,
) -> Result<Reply> {
    match command {
        GroupCommand::RegisterSession { .. }
        | GroupCommand::EndSessions { .. }
        | GroupCommand::CopyKeys(_)
        | GroupCommand::CopyExport(_)
        | GroupCommand::RevokeExport { .. }
            if state.layout.group() == GroupId::ROOT =>
        {
            return Err(Refusal::Invalid);
        }
        GroupCommand::RegisterSession { session, nonce, caches, map_index } => {
            return Ok(sessions::register(state, (*session, *nonce, *caches), *map_index, effects));
        }
        GroupCommand::EndSessions { sessions, map_index } => {
            state.layout.raise_map_index(*map_index);
            effects.extend(sessions.iter().filter_map(|session| sessions::end(state, *session)));
        }
        GroupCommand::Barrier { backup } => backup.iter().for_each(|backup| state.hold_for_backup(*backup)),
        GroupCommand::EndBackups(held) => state.backups.end(&state.scalars, held),
        GroupCommand::Borders(command) => state.apply_border(command, time),
        GroupCommand::CopyKeys(keys) => state.exports.copy_keys(*keys),
        GroupCommand::CopyExport(copy) => state.adopt_export(copy)?,
        GroupCommand::RevokeExport { principal, map_index } => {
            state.layout.raise_map_index(*map_index);
            // Only the groups that the export has used have a copy.
            let _ = state.exports.revoke(PrincipalId(*principal));
        }
        GroupCommand::Owners(command) => state.apply_owners(command)?,
        GroupCommand::Layout(command) => state.layout.apply_layout(&state.config, &state.scalars, command)?,
        GroupCommand::Snapshots(command) => state.apply_snapshots(command)?,
        GroupCommand::Prepare(prepare) => return Ok(prepare::prepare(state, prepare)),
        GroupCommand::Close if !state.may_close() => return Err(Refusal::Conflict),
        GroupCommand::Close => {
            let closed = crate::Removal::Closed { sessions_below: state.next_session() };
            state.layout.removals.insert(state.layout.group(), closed);
        }
        GroupCommand::Slots(SlotCommand::Stage { .. }) if state.layout.is_closed() => {
            return Err(Refusal::Conflict);
        }
        GroupCommand::Slots(command) => return steps::apply(state, command),
        GroupCommand::Resolve(resolution) => {
            if let Some(intent) = intent_of(state, resolution) {
                state.resolve(intent, resolution.commit.as_ref());
            }
        }
        GroupCommand::EndLoans { returns, .. } => {
            returns.iter().for_each(|returned| state.end_loan(returned))
        }
        GroupCommand::ForgetReturns(returns) => returns
            .iter()
            .for_each(|returned| state.data.forget_return(&state.layout, &state.moves, returned)),
        GroupCommand::Forget { intents } => {
            for intent in intents {
                state.transactions.forget_commit(intent);
            }
        }
    }
    Ok(Reply::Done)
}

/// Executes a client's change, and so decides its transaction, if it has one.
pub(super) fn mutate(
    state: &mut State,
    term: u64,
    request: &SessionRequest,
    ctx: &ApplyContext<'_>,
    op: &Op,
    plan: &Plan,
) -> Reply {
    if let Some(reply) = wrong_group(state, op) {
        return reply;
    }
    if let Some(refusal) = volumes::border_refusal(op) {
        return sessions::execute_once(state, request, |_| Err(refusal));
    }
    if let Op::Batch(batch) = op {
        let default = BatchTerms::default();
        let terms = plan.batch.as_ref().unwrap_or(&default);
        return delegations::batch::apply(state, request, ctx, batch, terms);
    }
    let is_new = sessions::answered(state, request.session, request.sequence).is_none()
        && !sessions::is_abandoned(state, request.session, request.sequence);
    let is_delegated = !state.delegations_against(Some(request.session), op).is_empty()
        || !state.delegations_against_plan(op, plan).is_empty();
    if is_new && is_delegated {
        return if plan.transaction.is_some() { Reply::Again } else { Reply::HasToWait };
    }
    let created = plan.late.and_then(|late| state.late_id(request.session, &late, op));
    let ctx = ApplyContext { new_inode: created, ..*ctx };
    let payment = plan.late.and_then(|late| state.late_payment(request.session, &late, op));
    state.current.payer = if payment.is_some() {
        Payer::Credit
    } else if plan.late.is_some() && state.forced_owners(request.session).is_none() {
        Payer::DirectoryQuotas
    } else {
        Payer::AllQuotas
    };
    let reply = match op.inodes()[0].and_then(InodeId::volume) {
        Some(volume) => volumes::mutate(state, volume, request, &ctx, op, plan),
        None => mutate_planned(state, term, request, &ctx, op, plan, is_new),
    };
    state.current.payer = Payer::AllQuotas;
    if is_new && matches!(reply, Reply::Outcome { outcome: Ok(_), .. }) {
        state.delegations.record_removed_name(op, plan.late.map(|late| late.tenure));
        if let Some(payment) = &payment {
            state.delegations.pay_late(payment);
        }
    }
    if let (Some(id), Some(late)) = (created, plan.late)
        && state.namespace.inodes().contains(&id)
    {
        state.delegations.take_late_id(late.tenure, id);
    }
    reply
}

/// Executes a change outside volumes, if its plan has all that it needs.
fn mutate_planned(
    state: &mut State,
    term: u64,
    request: &SessionRequest,
    ctx: &ApplyContext<'_>,
    op: &Op,
    plan: &Plan,
    is_new: bool,
) -> Reply {
    let footprint = Footprint::new(state, op, plan);
    if is_new
        && !(is_current(state, term, ctx, op, plan)
            && footprint.is_complete()
            && footprint.blockers(state).is_empty())
    {
        return Reply::Again;
    }
    let new_inode = if let Op::Mkdir { .. } = op { plan.new_inode.or(ctx.new_inode) } else { ctx.new_inode };
    let ctx = ApplyContext { new_inode, paths: footprint.paths.as_ref(), ..*ctx };
    sessions::execute_once(state, request, |state| {
        plan.late.map_or(Ok(()), |late| state.check_late(&late, op, footprint.named, &footprint.held))?;
        match plan.transaction {
            Some(transaction) => view::execute(state, &ctx, op, &footprint, transaction),
            None => crate::apply::execute(state, &ctx, op),
        }
    })
}

/// May this entry still use the plan's transaction and id? Without an id, a directory takes its late one, or its parent
/// slot's next.
fn is_current(state: &State, term: u64, ctx: &ApplyContext<'_>, op: &Op, plan: &Plan) -> bool {
    // A leader of a later term may have reported the transaction as aborted.
    let may_decide = plan.transaction.map_or(plan.evidence.is_empty(), |transaction| {
        transaction.group == state.layout.group()
            && plant!("commit-in-later-term", transaction.term == term, true)
    });
    let has_id = || match plan.new_inode {
        Some(id) if id.volume().is_some() => volumes::is_root(id),
        // Another group has reserved the id of a remote directory.
        Some(id) => !state.layout.owns(id) || state.may_allocate(id),
        None if ctx.new_inode.is_some() => true,
        None => {
            state.next_id(ctx.region, IdKind::Directory, op.slot()).is_none_or(|id| state.layout.owns(id))
        }
    };
    may_decide && (!matches!(op, Op::Mkdir { .. }) || has_id())
}

/// The reply to an operation that another group must execute or coordinate.
pub fn wrong_group(state: &State, op: &Op) -> Option<Reply> {
    let slot = match (op, op.inodes()) {
        (Op::SetAccessTimes { times }, _) => {
            times.iter().find(|time| !state.layout.owns(time.inode))?.inode.slot()
        }
        (_, [Some(inode), None]) if state.layout.owns(inode) => return None,
        _ => Some(op.slot()).filter(|slot| !state.layout.owns_slot(*slot))?,
    };
    Some(Reply::WrongGroup { slot })
}
