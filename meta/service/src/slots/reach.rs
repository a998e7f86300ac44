//! Decides which commands wait while slots are frozen.
//!
//! A command that passes by mistake does no harm: it changes the slots' hash, so the move is aborted.

use crate::leases::touched::touched;
use mooseng_core::id::InodeId;
use mooseng_core::namespace::Op;
use mooseng_meta_state::command::{CommandKind, GroupCommand, Plan};
use mooseng_meta_state::transaction::footprint::Footprint;
use mooseng_meta_state::transaction::prepare::items_to_lock;
use mooseng_meta_state::{SlotSet, State};

/// May the command change or lock a record of these slots, which have no intents?
pub(super) fn may_reach(state: &State, kind: &CommandKind, slots: &SlotSet) -> bool {
    match kind {
        CommandKind::Mutate { op, plan, .. } => {
            change_may_reach(state, op, plan.as_deref().unwrap_or(&Plan::default()), slots)
        }
        CommandKind::Groups(GroupCommand::Prepare(prepare)) => {
            let items = items_to_lock(state, prepare).unwrap_or_default();
            items.iter().chain(&prepare.items).any(|item| state.relies_on(item, slots))
        }
        CommandKind::Volume(step) => slots.contains(&step.volume.slot()),
        // Changes in other slots may wait for these.
        CommandKind::Noop
        | CommandKind::OpenSession { .. }
        | CommandKind::SetCaching { .. }
        | CommandKind::Revoke { .. }
        | CommandKind::Groups(
            GroupCommand::RegisterSession { .. }
            | GroupCommand::Resolve(_)
            | GroupCommand::Forget { .. }
            | GroupCommand::Borders(_)
            | GroupCommand::Owners(_)
            | GroupCommand::Slots(_),
        ) => false,
        // Background work and the commands of operators.
        _ => true,
    }
}

fn change_may_reach(state: &State, op: &Op, plan: &Plan, slots: &SlotSet) -> bool {
    let is_inside = |inode: InodeId| slots.contains(&inode.slot());
    slots.contains(&op.slot())
        || op.inodes().into_iter().flatten().chain(touched(state, op)).any(is_inside)
        || plan.new_inode.is_some_and(|id| is_inside(id) || slots.contains(&id.birth_slot()))
        || plan.late.and_then(|late| late.created).is_some_and(is_inside)
        || matches!(op, Op::SetAccessTimes { times } if times.iter().any(|time| is_inside(time.inode)))
        || Footprint::new(state, op, plan).local.iter().any(|item| is_inside(item.inode))
}
