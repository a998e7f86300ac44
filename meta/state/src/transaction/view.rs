//! Executes an operation across groups with the rules for one group. They read a copy of the state to which the
//! participants' facts are added.

use super::footprint::Footprint;
use crate::apply::ApplyContext;
use crate::namespace::plan::plan;
use crate::{CommitRecord, State, TransactionId};
use mooseng_core::namespace::{Answer, Op, Outcome};

/// Applies the effects on this group's items, and writes commit records for the others.
pub(crate) fn execute(
    state: &mut State,
    ctx: &ApplyContext<'_>,
    op: &Op,
    footprint: &Footprint<'_>,
    transaction: TransactionId,
) -> Outcome {
    if footprint.held.is_empty() {
        return crate::apply::execute(state, ctx, op);
    }
    if let Op::CopyRange { .. } = op {
        let outcome = crate::data::copy_across_groups(state, ctx, op, &footprint.held, transaction);
        return outcome.inspect(|_| state.report_op(ctx, op));
    }
    let mut view = state.clone();
    footprint.held.iter().for_each(|(_, fact)| view.namespace.assume(fact));
    let (mut answer, change) = plan(&view, ctx, op)?;
    assert!(
        change.created.iter().all(|new| !view.namespace.inodes().contains(&new.id)),
        "a new id must be unused"
    );
    // The reply must show the time that the participant will keep.
    if let Answer::Attr(attr) = &mut answer
        && let Some(old) = view.namespace.inodes().get(&attr.inode).filter(|_| !state.layout.owns(attr.inode))
    {
        attr.ctime = attr.ctime.max(old.ctime);
    }
    // The copy shares the state's nodes, which every edit would have to copy.
    drop(view);
    for (intent, edits) in state.commit(change, &footprint.held, ctx)? {
        state.transactions.commit_records.insert(intent, CommitRecord { transaction, time: ctx.time, edits });
    }
    Ok(answer)
}
