//! Checks and answers another region's calls about one volume.

use crate::failure::{Failure, Result};
use crate::link::Lane;
use crate::members::{admits, is_cache, may_use, member_in};
use crate::packing::hash;
use crate::volume::{Volume, forwarding, lane_of_changes, lane_of_payloads, streams};
use mooseng_core::id::RegionId;
use mooseng_core::plant;
use mooseng_volume::{
    Control, MemberCommand, MemberStatus, Peer, PeerCall, PeerReply, Phase, Source, VolumeError, VolumeQuery,
    VolumeReply, VolumeRequest,
};

pub(super) async fn answer(volume: &Volume, caller: RegionId, call: PeerCall) -> Result<(PeerReply, Lane)> {
    let status = match volume.recent_work() {
        Some(work) if check(&work.status, caller, &call).is_ok() => work.status.clone(),
        // The caller may have entered just now.
        Some(_) => volume.status().await?,
        None => return Err(Failure::unavailable("the gateway does not reach the volume's leader")),
    };
    check(&status, caller, &call)?;
    let lane = lane_of_reply(&status, caller, &call);
    Ok((execute(volume, &status, caller, call).await?, lane))
}

pub(super) fn lane_of_reply(status: &MemberStatus, caller: RegionId, call: &PeerCall) -> Lane {
    match call {
        PeerCall::Pull { .. } => lane_of_changes(status.mode),
        PeerCall::Read { source: Source::Written(_), .. } => lane_of_payloads(status.mode),
        PeerCall::Read { source: Source::Forwarded(_), .. } => Lane::Urgent,
        PeerCall::Read { .. } if is_cache(status, caller) => Lane::Urgent,
        PeerCall::Read { .. } | PeerCall::Image { .. } | PeerCall::Digests { .. } => Lane::Bulk,
        _ => Lane::Control,
    }
}

/// An invited region may enter. Only a member gets names and data, and each speaks only for itself.
fn check(status: &MemberStatus, caller: RegionId, call: &PeerCall) -> Result<(), VolumeError> {
    if !admits(status, caller) {
        return Err(VolumeError::Uninvited);
    }
    let is_member = match call {
        // A voter may lack the change that added the candidate.
        PeerCall::Status | PeerCall::Progress | PeerCall::Enter { .. } | PeerCall::Vote(_) => true,
        // The leader refuses an unknown puller. Only it knows whether that is removed or new.
        PeerCall::Pull { puller, .. } => may_use(status, caller, puller.member),
        _ => member_in(status, caller).is_some(),
    };
    if plant!("uninvited-region-served", !is_member, false) {
        return Err(VolumeError::NotMember);
    }
    let own = &status.progress;
    let is_allowed = match call {
        PeerCall::Pull { puller, .. } => puller.volume == own.volume,
        PeerCall::Read { source, .. } => match *source {
            Source::Written(inode) | Source::Replaced(inode) | Source::File { file: inode, .. } => {
                inode.volume() == Some(own.volume.id) && inode != own.volume.id.held_file()
            }
            Source::Forwarded(request) => request.region == status.region && own.promised.home == caller,
            Source::Previous(_) => false,
        },
        PeerCall::Enter { member, .. } => may_use(status, caller, *member),
        PeerCall::Forward { forwarded, .. } => forwarded.request.region == caller,
        PeerCall::Vote(ballot) => ballot.epoch.home == caller,
        PeerCall::Control(control) => match control {
            Control::HandOver { successor } => *successor == caller,
            Control::Remove { .. } | Control::Configure(_) => true,
            Control::Add { .. } | Control::Takeover | Control::Forced => false,
        },
        PeerCall::Digests { after } => after.is_none_or(|inode| inode.volume() == Some(own.volume.id)),
        PeerCall::Status | PeerCall::Progress | PeerCall::Image { .. } | PeerCall::Leave => true,
    };
    if is_allowed {
        Ok(())
    } else {
        Err(VolumeError::Refused("the calling region may not ask for this".to_owned()))
    }
}

async fn execute(
    volume: &Volume,
    status: &MemberStatus,
    caller: RegionId,
    call: PeerCall,
) -> Result<PeerReply> {
    let progress = match call {
        PeerCall::Progress => status.progress.clone(),
        PeerCall::Status => return volume.query(VolumeQuery::Status).await.map(PeerReply::Volume),
        PeerCall::Digests { after } => {
            return volume.query(VolumeQuery::Digests { after }).await.map(PeerReply::Volume);
        }
        PeerCall::Image { image, number } => {
            return volume.call(VolumeRequest::Image { image, number }).await.map(PeerReply::Volume);
        }
        PeerCall::Pull { puller, stream, number } => {
            return streams::answer(volume, caller, &puller, stream, number).await;
        }
        PeerCall::Read { source, range, known } => {
            let bytes = volume.read(source, range).await?;
            let is_same = known.is_some() && known == Some(hash(volume.env(), bytes.clone()).await);
            return Ok(if is_same { PeerReply::Same } else { PeerReply::Data(bytes) });
        }
        PeerCall::Enter { member, is_cache, replaces } => {
            let region_name = volume.gateway.view().name(caller).to_owned();
            let peer = Peer { region: caller, region_name, is_cache };
            volume.step(MemberCommand::Enter { member, peer, replaces }).await?
        }
        PeerCall::Forward { epoch, forwarded, payload } => {
            if epoch.home != status.region || epoch < status.progress.promised {
                return Err(VolumeError::NotHome.into());
            }
            forwarding::execute(volume, epoch, &forwarded, payload).await?
        }
        PeerCall::Vote(ballot) => {
            let now = volume.now();
            let heard = volume.heard();
            if ballot.is_pre_vote && !volume.state().election.allows_pre_vote(now, status, &heard, caller) {
                return Err(Failure::refused("the home is alive"));
            }
            volume.step(MemberCommand::Vote(ballot)).await?
        }
        PeerCall::Control(control) => volume.control(control).await?,
        PeerCall::Leave if status.is_home => return Err(VolumeError::Busy.into()),
        PeerCall::Leave => volume.set_phase(Phase::Leaving).await?,
    };
    Ok(PeerReply::Volume(VolumeReply::Progress(Box::new(progress))))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::members::tests::{member, region, status};
    use crate::volume::data::whole;
    use mooseng_core::id::{InodeId, VolumeId};
    use mooseng_volume::{Ballot, Epoch, Mode, Position};

    /// Regions 1 and 2 are members, 3 is invited, and 4 is neither.
    fn callers(call: PeerCall) -> Vec<u8> {
        (1..5).filter(|caller| check(&status(Mode::Strong, 0), region(*caller), &call).is_ok()).collect()
    }

    fn read(source: Source) -> PeerCall {
        PeerCall::Read { source, range: whole(1), known: None }
    }

    #[test]
    fn only_members_read_and_only_this_volume() {
        let [own, other] = [1, 2].map(|number| VolumeId::new(number).unwrap());
        assert_eq!(callers(PeerCall::Status), [1, 2, 3]);
        assert_eq!(callers(PeerCall::Image { image: 1, number: 0 }), [1, 2]);
        assert_eq!(callers(read(Source::Written(own.root()))), [1, 2]);
        for file in [InodeId::ROOT, other.root(), own.held_file()] {
            assert!(callers(read(Source::File { file, version: file })).is_empty());
        }
        assert!(callers(read(Source::Previous(own.root()))).is_empty());
    }

    #[test]
    fn a_stranger_gets_an_error_of_its_own_kind() {
        assert_eq!(check(&status(Mode::Home, 0), region(4), &PeerCall::Status), Err(VolumeError::Uninvited));
    }

    #[test]
    fn no_region_acts_for_another() {
        let puller = Box::new(status(Mode::Strong, 2).progress);
        let epoch = Epoch { number: 2, home: region(2) };
        for call in [
            PeerCall::Pull { puller, stream: 1, number: 0 },
            PeerCall::Vote(Ballot { epoch, position: Position::default(), is_pre_vote: false }),
            PeerCall::Enter { member: member(2), is_cache: false, replaces: None },
            PeerCall::Control(Control::HandOver { successor: region(2) }),
        ] {
            assert_eq!(callers(call), [2]);
        }
    }
}
