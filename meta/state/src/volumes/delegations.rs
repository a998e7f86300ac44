//! Directory delegations in a volume. They exist only while this region alone changes it, so no merge rule meets one.

use super::local::Call;
use super::{Availability, Volume, VolumeStep};
use crate::State;
use crate::apply::ApplyContext;
use crate::command::Plan;
use crate::sessions::SessionRequest;
use mooseng_core::id::VolumeId;
use mooseng_core::namespace::{Answer, Op, Outcome, Refusal};
use mooseng_core::time::WallTime;
use mooseng_meta_regions::Member;
use mooseng_volume::{Control, Effect, ForwardedCall, MemberCommand, Mode, Phase, VolumeCommand};

/// Must all leases in the volume end before this command?
pub fn ends_all_leases(command: &VolumeCommand) -> bool {
    let VolumeCommand::Member(command) = command else {
        return matches!(command, VolumeCommand::Load { number: 0, .. } | VolumeCommand::Revert);
    };
    matches!(
        command,
        MemberCommand::SetPhase(Phase::Joining | Phase::Leaving | Phase::Dropped)
            | MemberCommand::Resync { .. }
            | MemberCommand::Control(Control::HandOver { .. })
    )
}

/// Must all delegations in the volume end before this step? A vote or an acknowledgement never waits.
pub(crate) fn ends_delegations(state: &State, step: &VolumeStep) -> bool {
    match &step.command {
        VolumeCommand::Merge { batch, .. } => state.volume_member(step.volume).is_some_and(|member| {
            let new = batch.changes.iter().filter(|change| !member.vector.has(change.id));
            let mut effects = new.flat_map(|change| &change.effects);
            effects.any(|effect| !matches!(effect, Effect::Control(_) | Effect::EndSessions { .. }))
        }),
        VolumeCommand::Execute { forwarded, .. } => matches!(forwarded.call, ForwardedCall::Op { .. }),
        VolumeCommand::Resolve { .. } | VolumeCommand::RemoveDuplicate(_) | VolumeCommand::Load { .. } => {
            true
        }
        command => ends_all_leases(command),
    }
}

/// Makes one operation of a batch a change of its own. `time` is the log entry's. An append takes only a few steps, so
/// the length of a batch bounds its work.
pub(crate) fn execute_batched(
    state: &mut State,
    id: VolumeId,
    time: WallTime,
    ctx: &ApplyContext<'_>,
    op: &Op,
) -> Outcome {
    let mut member = state.volume_member(id).ok_or(Refusal::ReadOnly)?;
    let view = state.view(id);
    if view.availability(&member) != Availability::Writes {
        return Err(Refusal::ReadOnly);
    }
    let plan = Plan { recalled: view.inodes_of(op), ..Plan::default() };
    let call = Call { ctx: *ctx, op, forwarded: None, payload: &[] };
    let result = Volume::new(state, &member, time).execute_with_recall(&mut member, &call, &plan);
    // Only a contested change needs further recalls.
    match result.unwrap_or(Err(Refusal::Conflict))? {
        Answer::Attr(attr) => Ok(Answer::Attr(state.with_replacements(attr))),
        answer => Ok(answer),
    }
}

impl State {
    /// The volume's member, if the result of a change there can be predicted.
    pub(crate) fn delegating_member(&self, volume: VolumeId) -> Option<Member> {
        let view = self.view(volume);
        self.volume_member(volume).filter(|member| {
            member.makes_changes()
                && !view.is_full(member, true)
                && !mooseng_meta_merge::has_contested(&view)
                && self.has_spare_ids(volume.slot())
        })
    }

    /// Must changes in the volume wait for `Continue`?
    pub fn has_queued_steps(&self, volume: VolumeId) -> bool {
        self.view(volume).has_steps()
    }

    pub(crate) fn record_batch_shown(&mut self, volume: VolumeId, request: &SessionRequest) {
        if let Some(member) = self.volume_member(volume).filter(|member| member.mode == Mode::Strong) {
            self.sessions.record_shown(request.session, request.sequence, member.position);
        }
    }
}
