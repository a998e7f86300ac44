//! The `Volumes` service, and what the requests of clients need in a volume. No metadata server calls another region.

mod clients;
mod federation;
mod images;
mod silences;
mod snapshots;

pub(crate) use clients::{VolumeSafety, given_plan, with_terms};
pub(crate) use federation::GatewayReports;
pub(crate) use images::VolumeImages;
pub(crate) use snapshots::RaiseVolume;

use crate::exports::requester;
use crate::{MetaServer, Result, Service};
use bytes::Bytes;
use mooseng_core::codec::Field;
use mooseng_core::env::{Body, timeout};
use mooseng_core::extent::FileExtent;
use mooseng_core::id::{GroupId, SessionId, VolumeId};
use mooseng_core::key::SliceSecret;
use mooseng_core::telemetry::SlotUse;
use mooseng_meta_raft::handle::Denied;
use mooseng_meta_service::FileServiceHandle;
use mooseng_meta_service::exports::Requester;
use mooseng_meta_service::request::ClientState;
use mooseng_meta_service::volumes::VolumeCall;
use mooseng_meta_state::State;
use mooseng_meta_state::command::{CommandKind, Reply};
use mooseng_meta_state::volumes::VolumeStep;
use mooseng_net::convert;
use mooseng_net::proto::regions::{BodyOnly, VolumeProofs, VolumeTarget, Volumes};
use mooseng_net::rpc::{Call, Code, Status};
use mooseng_net::slot_map::wrong_group;
use mooseng_volume::{
    Ballot, ByteRange, MemberCommand, Phase, Progress, VolumeCommand, VolumeError, VolumeReply, VolumeRequest,
};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// Max proposals for one request. Each further one has recalled more inodes.
const PROPOSALS_MAX: usize = 16;
const BUSY: VolumeReply = VolumeReply::Failed(VolumeError::Busy);

fn volume_id(number: u32) -> Result<VolumeId> {
    let volume = u16::try_from(number).ok().and_then(VolumeId::new);
    volume.ok_or_else(|| Status::invalid("volume: must be 1 to 4095"))
}

fn decode<T: Field>(body: &[u8]) -> Result<T> {
    T::from_bytes(body).map_err(|field| Status::invalid(format!("body: invalid {field}")))
}

fn may_propose(command: &VolumeCommand, is_operator: bool) -> bool {
    match command {
        VolumeCommand::Evict(_) | VolumeCommand::Continue | VolumeCommand::Snapshot(_) => false,
        VolumeCommand::Create(_)
        | VolumeCommand::Resolve { .. }
        | VolumeCommand::Member(MemberCommand::SetPhase(Phase::Dropped)) => is_operator,
        _ => true,
    }
}

/// Reports the data whose key is destroyed. Otherwise the other regions would wait for them without end.
fn end_before_erased(reply: VolumeReply) -> VolumeReply {
    let VolumeReply::Map { mut stored, end } = reply else { return reply };
    let erased = stored.slices.iter().filter(|info| matches!(info.key, Some(SliceSecret::Wrapped(_))));
    let erased = BTreeSet::from_iter(erased.map(|info| info.slice));
    let Some(count) = stored.extents.iter().position(|extent| erased.contains(&extent.slice)) else {
        return VolumeReply::Map { stored, end };
    };
    let FileExtent { offset, length, .. } = stored.extents[count];
    if count == 0 {
        return VolumeReply::Failed(VolumeError::Erased(ByteRange { offset, length: length.into() }));
    }
    stored.extents.truncate(count);
    VolumeReply::Map { stored, end: offset }
}

impl Volumes for Service {
    async fn call_volume(
        &self,
        call: Call,
        target: VolumeTarget,
        body: Bytes,
    ) -> Result<(VolumeProofs, Body)> {
        let volume = volume_id(target.volume)?;
        let request = decode(&body)?;
        let (group, handle) = self.server.named_group(target.group)?;
        let called =
            CalledVolume { server: &self.server, group, handle, volume, requester: requester(&call, None)? };
        let mut reply = match called.serve(request, target.session).await {
            Err(status) if status.code == Code::WrongGroup => {
                let (_, state) = called.handle.copy().await?;
                return Err(wrong_group(volume.slot(), state.layout.ownership(volume.slot())));
            }
            reply => reply?,
        };
        if let VolumeReply::Map { stored, .. } = &mut reply {
            self.server.keys.open_slices(&mut stored.slices)?;
            reply = end_before_erased(reply);
        }
        let proofs = match (&reply, &called.requester) {
            (VolumeReply::Map { stored, .. }, Some(requester)) => requester.prove_slices(&stored.slices),
            _ => None,
        };
        Ok((VolumeProofs { proofs }, Body::Bytes(reply.to_bytes())))
    }

    async fn federate(&self, call: Call, _: BodyOnly, body: Bytes) -> Result<(BodyOnly, Body)> {
        let caller = call.claims()?.principal.clone();
        let reply = self.server.federate(&caller, decode(&body)?).await?;
        Ok((BodyOnly {}, Body::Bytes(reply.to_bytes())))
    }

    async fn describe_region(&self, call: Call, _: BodyOnly, _: Bytes) -> Result<(BodyOnly, Body)> {
        let role = call.claims()?.principal.role();
        Ok((BodyOnly {}, Body::Bytes(self.server.describe_region(role).await?.to_bytes())))
    }
}

/// The target of one `CallVolume`.
struct CalledVolume<'a> {
    server: &'a MetaServer,
    group: GroupId,
    handle: FileServiceHandle,
    volume: VolumeId,
    /// `None` for an operator.
    requester: Option<Arc<Requester>>,
}

impl CalledVolume<'_> {
    async fn serve(&self, request: VolumeRequest, session: u64) -> Result<VolumeReply> {
        match request {
            VolumeRequest::Command(VolumeCommand::Member(MemberCommand::Vote(ballot)))
                if ballot.is_pre_vote =>
            {
                self.pre_vote(ballot).await
            }
            VolumeRequest::Command(command) => {
                self.propose(convert::session("session", session)?, command).await
            }
            VolumeRequest::Query(query) => {
                // To a deposed leader, a puller that is ahead would seem to have diverged.
                self.handle.confirm_leadership().await?;
                let requester = self.requester.clone();
                let call = |reply| VolumeCall::Query { query, requester, reply };
                Ok(self.handle.call_volume(self.volume, call).await?)
            }
            VolumeRequest::Watch { token, wait_ms } => {
                let wait = Duration::from_millis(wait_ms.into());
                match timeout(&self.server.env, wait, self.watch(token)).await {
                    Ok(reply) => reply,
                    Err(_) => self.watch(0).await,
                }
            }
            VolumeRequest::Heard(progress) => self.progress(Some(progress)).await,
            VolumeRequest::FreeBytes(bytes) => {
                self.handle.call_volume(self.volume, |reply| VolumeCall::FreeBytes { bytes, reply }).await?;
                self.progress(None).await
            }
            VolumeRequest::Overdraw(reason) => {
                self.handle.call_volume(self.volume, |reply| VolumeCall::Overdraw { reason, reply }).await?;
                self.progress(None).await
            }
            VolumeRequest::Image { image, number } => self.read_image(image, number).await,
        }
    }

    async fn watch(&self, token: u64) -> Result<VolumeReply> {
        Ok(self.handle.call_volume(self.volume, |reply| VolumeCall::Watch { token, reply }).await?)
    }

    async fn progress(&self, heard: Option<Box<Progress>>) -> Result<VolumeReply> {
        Ok(self.handle.call_volume(self.volume, |reply| VolumeCall::Progress { heard, reply }).await?)
    }

    /// The leader's state. Fails unless the group has the volume.
    async fn confirmed_state(&self) -> Result<State> {
        let (_, _, state) = self.server.confirmed(self.group).await?;
        let slot = self.volume.slot();
        if state.layout.owns_slot(slot) {
            Ok(state)
        } else {
            Err(wrong_group(slot, state.layout.ownership(slot)))
        }
    }

    /// Asks a copy of the member. A candidate that cannot win repeats this without end, so it takes no log entry.
    async fn pre_vote(&self, ballot: Ballot) -> Result<VolumeReply> {
        let state = self.confirmed_state().await?;
        let Some(mut member) = state.volume_member(self.volume) else {
            return Ok(VolumeReply::Failed(VolumeError::Unknown));
        };
        let vote =
            member.execute(&mut BTreeMap::<Bytes, Bytes>::new(), state.time(), &MemberCommand::Vote(ballot));
        match vote {
            Ok(()) => self.progress(None).await,
            Err(error) => Ok(VolumeReply::Failed(error)),
        }
    }

    async fn propose(&self, session: SessionId, command: VolumeCommand) -> Result<VolumeReply> {
        if !may_propose(&command, self.requester.is_none()) {
            return Err(Status::new(Code::Denied, "command: this role may not propose it"));
        }
        let handle = self.server.sessions.with_session((self.group, self.handle.clone()), session).await?;
        if matches!(command, VolumeCommand::Member(MemberCommand::SetPhase(Phase::Dropped)))
            && Box::pin(self.server.history.has_snapshots_in(self.volume)).await?
        {
            return Ok(VolumeReply::Failed(VolumeError::Refused(federation::HAS_SNAPSHOTS.to_owned())));
        }
        self.server.slot_loads.lock().count(self.volume.slot(), SlotUse::Change);
        let mut step = VolumeStep { volume: self.volume, session, recalled: BTreeSet::new(), command };
        for _ in 0..PROPOSALS_MAX {
            let client = ClientState { requester: self.requester.clone(), ..ClientState::default() };
            let reply = match handle.change(CommandKind::Volume(Box::new(step.clone())), client, None).await {
                // A program waits for this reply.
                Err(Denied::Refused(Code::NoSpace, _))
                    if matches!(step.command, VolumeCommand::Execute { .. }) =>
                {
                    return Ok(VolumeReply::Failed(VolumeError::NoSpace));
                }
                // The entry is too large, has too much inline data, finds no space, or would remove an open file.
                Err(Denied::Refused(Code::Invalid | Code::StoreFirst | Code::NoSpace, _)) => return Ok(BUSY),
                done => done?.reply,
            };
            match reply {
                Reply::Recall(inodes) => step.recalled.extend(inodes),
                Reply::Volume(Ok(())) => return self.progress(None).await,
                Reply::Volume(Err(error)) => return Ok(VolumeReply::Failed(error)),
                Reply::UnknownSession => return Err(self.server.sessions.refuse_session(session).await),
                other => return Err(crate::namespace::refused(&other)),
            }
        }
        Ok(BUSY)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use mooseng_core::extent::SliceInfo;
    use mooseng_core::id::SliceId;
    use mooseng_core::key::WrappedKey;
    use mooseng_volume::Stored;

    #[test]
    fn a_map_ends_before_erased_data_and_then_reports_them() {
        let ids = [1, 2].map(|raw| SliceId::from_raw(raw).unwrap());
        let mut slices = ids.map(|slice| SliceInfo::inline(slice, Default::default(), "x".into()));
        slices[1].key = Some(SliceSecret::Wrapped(WrappedKey([0; 40])));
        let extents = ids.map(|slice| FileExtent { offset: slice.raw(), length: 1, slice, slice_offset: 0 });
        let map = |extents: &[FileExtent], end| VolumeReply::Map {
            stored: Stored { slices: slices.to_vec(), extents: extents.to_vec() },
            end,
        };
        assert_eq!(end_before_erased(map(&extents, 9)), map(&extents[..1], 2));
        let erased = VolumeError::Erased(ByteRange { offset: 2, length: 1 });
        assert_eq!(end_before_erased(map(&extents[1..], 9)), VolumeReply::Failed(erased));
    }

    #[test]
    fn a_gateway_resyncs_a_member_but_does_not_drop_it() {
        let phase = |phase| VolumeCommand::Member(MemberCommand::SetPhase(phase));
        assert!(may_propose(&phase(Phase::Joining), false));
        assert!(!may_propose(&phase(Phase::Dropped), false));
        assert!(may_propose(&phase(Phase::Dropped), true));
        assert!(!may_propose(&VolumeCommand::Continue, true));
    }
}
