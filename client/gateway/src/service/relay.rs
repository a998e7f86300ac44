//! The second half of a detour: a member passes a call on, and the target answers as if the origin had called.
//!
//! The origin takes each decision for the target's, and may stop or resync. So a refusal to relay is never a decision.

use super::calls;
use crate::failure::{Failure, Result};
use crate::link::Lane;
use crate::members::{admits, member_in};
use crate::volume::Volume;
use mooseng_core::id::RegionId;
use mooseng_volume::{MemberStatus, PeerCall, PeerReply, PeerRequest};

fn refusal() -> Failure {
    Failure::unavailable("the call cannot be relayed")
}

pub(super) async fn pass_on(
    volume: &Volume,
    origin: RegionId,
    target: RegionId,
    call: Box<PeerCall>,
) -> Result<(PeerReply, Lane)> {
    let work = volume.recent_work().ok_or_else(refusal)?;
    if !admits(&work.status, origin) || !admits(&work.status, target) {
        return Err(refusal());
    }
    let reply_lane = calls::lane_of_reply(&work.status, origin, &call);
    // A forwarded payload must not delay heartbeats.
    let lane = if *call == PeerCall::Progress { Lane::Control } else { reply_lane.max(Lane::Urgent) };
    let request = PeerRequest::Relayed { volume: volume.key, origin, call };
    Ok((volume.gateway.link(target)?.call(lane, &request).await?, reply_lane))
}

pub(super) async fn answer(
    volume: &Volume,
    relay: RegionId,
    origin: RegionId,
    call: PeerCall,
) -> Result<(PeerReply, Lane)> {
    let is_trusted = volume.gateway.view().peer(origin).is_some();
    if !is_trusted || !volume.recent_work().is_some_and(|work| may_relay(&work.status, relay, &call)) {
        return Err(refusal());
    }
    calls::answer(volume, origin, call).await
}

/// A member is trusted with the whole volume. A new home must reach its majority directly.
fn may_relay(status: &MemberStatus, relay: RegionId, call: &PeerCall) -> bool {
    member_in(status, relay).is_some() && !matches!(call, PeerCall::Vote(_))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::members::tests::{region, status};
    use mooseng_volume::{Ballot, Epoch, Mode, Position};

    #[test]
    fn only_a_member_relays_and_never_a_vote() {
        let may = |relay, call: &PeerCall| may_relay(&status(Mode::Strong, 0), region(relay), call);
        assert_eq!([1, 3, 4].map(|relay| may(relay, &PeerCall::Status)), [true, false, false]);
        let ballot = Ballot { epoch: Epoch::default(), position: Position::default(), is_pre_vote: false };
        assert!(!may(1, &PeerCall::Vote(ballot)));
    }
}
