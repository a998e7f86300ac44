//! The calls of gateways and operators about volumes and regions. Each may be repeated.

use super::link::Target;
use super::{Session, malformed};
use crate::error::ClientError;
use mooseng_core::codec::Field;
use mooseng_core::env::Body;
use mooseng_core::id::{GroupId, InodeId, VolumeId};
use mooseng_core::namespace::{Name, Op, Outcome};
use mooseng_net::convert::put_group;
use mooseng_net::proto::regions::{BodyOnly, VolumeTarget, VolumesClient};
use mooseng_volume::{FederationReply, FederationRequest, VolumeReply, VolumeRequest};
use std::time::Duration;

/// Added to the timeout of each attempt. A leader holds a merge while it recalls leases.
const HOLD_MAX: Duration = Duration::from_millis(250);

impl Session {
    /// Calls the leader that owns the volume.
    pub async fn call_volume(
        &self,
        volume: VolumeId,
        request: &VolumeRequest,
    ) -> Result<VolumeReply, ClientError> {
        let body = request.to_bytes();
        let hold = match request {
            VolumeRequest::Watch { wait_ms, .. } => Duration::from_millis(u64::from(*wait_ms)),
            _ => HOLD_MAX,
        };
        let call = self.shared.call_at(Target::Slot(volume.slot()), |client, deadline, owner| {
            let target = VolumeTarget {
                volume: volume.get().into(),
                session: self.shared.id.0,
                group: put_group(owner.group),
            };
            let client = VolumesClient::new(client.channel().clone());
            let body = Body::Bytes(body.clone());
            async move { client.call_volume(&target, body, deadline + hold).await }
        });
        let (head, reply) = call.await?.reply;
        self.shared.keep_proofs(head.proofs);
        VolumeReply::from_bytes(&reply).map_err(malformed)
    }

    /// Calls the root group's leader. The reply is `Current` or `Failed`.
    pub async fn federate(&self, request: &FederationRequest) -> Result<FederationReply, ClientError> {
        let body = request.to_bytes();
        let call = self.shared.call_at(Target::Group(GroupId::ROOT), |client, deadline, _| {
            let client = VolumesClient::new(client.channel().clone());
            let body = Body::Bytes(body.clone());
            async move { client.federate(&BodyOnly {}, body, deadline).await }
        });
        let (_, reply) = call.await?.reply;
        FederationReply::from_bytes(&reply).map_err(malformed)
    }

    /// Gives the root of a volume its name in this region. Only an operator may.
    pub async fn attach_volume(
        &self,
        volume: VolumeId,
        parent: InodeId,
        name: &Name,
    ) -> Result<Outcome, ClientError> {
        let op = Op::Mkdir { parent, name: name.clone(), mode: 0o755, umasked: 0, uid: 0, gid: 0 };
        let mut change = self.begin(&op).await?;
        change.attached_volume = Some(volume);
        Ok(change.execute(&op).await?.outcome)
    }
}
