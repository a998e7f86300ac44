//! Thieves of credentials try to reach what is not theirs. The target is the first region.

use super::users::mkdir;
use super::{CONFINED, CONVERGES, FULL_MEMBER, Judged, Region, Regions};
use crate::ClusterRun;
use crate::site::Site;
use bytes::Bytes;
use mooseng_client::mount::FsError;
use mooseng_client::{ClientError, Session, SessionConfig};
use mooseng_core::codec::Field;
use mooseng_core::env::{Body, Env};
use mooseng_core::id::{InodeId, VolumeId};
use mooseng_core::identity::{Principal, Role};
use mooseng_core::namespace::{Answer, Op, Query};
use mooseng_net::proto::regions::{PackedBody, RegionClient};
use mooseng_net::rpc::{Channel, ChannelConfig};
use mooseng_sim_machine::Simulated;
use mooseng_sim_regions::name;
use mooseng_volume::{
    MemberId, Mode, PeerCall, PeerReply, PeerRequest, VolumeCommand, VolumeQuery, VolumeReply, VolumeRequest,
};
use std::time::Duration;

const CALL_MAX: Duration = Duration::from_secs(1);

/// A process in this region, with one of its credentials. It trusts the target's CA.
fn thief(run: &ClusterRun<'_>, region: &Region, role: Role) -> Env {
    let mut credential = region.site.issue(&run.sim, Principal::new(role, "777").expect("a valid name"));
    if region.site != Site::FIRST {
        credential.authorities.push(run.sim.certificate_authority().certificate);
    }
    let env = run.sim.env(region.client).without_credential();
    env.net().adopt(&credential).expect("a consistent credential");
    env
}

async fn create_local_file(env: Env, config: SessionConfig) -> Result<InodeId, FsError> {
    let op =
        Op::Create { parent: InodeId::ROOT, name: name("local"), mode: 0o666, umasked: 0, uid: 0, gid: 0 };
    let session = Session::open(&env, config).await?;
    let Answer::Attr(attr) = session.mutate(&op).await?.outcome? else {
        unreachable!("a new file has attributes")
    };
    Ok(attr.inode)
}

/// Fails if a call outside the volumes succeeds.
async fn leave_volumes(env: Env, config: SessionConfig, file: InodeId) -> Result<(), String> {
    let Ok(session) = Session::open(&env, config).await else { return Ok(()) };
    let read = session.query(&Query::GetAttr { inode: file }).await;
    let granted = session.mutate(&Op::GrantSlices { inode: file, count: 1 }).await;
    let op = mkdir(InodeId::ROOT, name("intruder"));
    for answered in [read, granted, session.mutate(&op).await].into_iter().flatten() {
        if let Ok(answer) = answered.outcome {
            return Err(format!("an intruder gets {answer:?} outside the volumes"));
        }
    }
    Ok(())
}

impl Regions {
    pub(super) fn intrude(&self, run: &mut ClusterRun<'_>) -> Judged {
        let target = &self.regions[0];
        let foreign = &self.regions[1];
        let task = create_local_file(run.sim.env(target.client), target.session.clone());
        let file = target.finish(run, CONFINED, task)?;
        for (region, role) in [(target, Role::Gateway), (foreign, Role::Gateway), (foreign, Role::Operator)] {
            let config = SessionConfig { operation_timeout: CALL_MAX, ..target.session.clone() };
            let task = leave_volumes(thief(run, region, role), config, file);
            region.finish(run, CONFINED, task)?;
        }
        let shared = self.volumes[0].id;
        if !self.is_served(run, Role::Gateway, shared, PeerCall::Status)? {
            return Err((CONFINED, "even a member is refused, so a refusal proves nothing".to_owned()));
        }
        for role in Role::ALL.into_iter().filter(|role| *role != Role::Gateway) {
            self.check_refused(run, role, shared, PeerCall::Status)?;
        }
        let private = target.operate(run, |operator| async move {
            operator.create_volume("/private", Mode::Convergent, &["r1".to_owned()], FULL_MEMBER).await
        })?;
        // The gateways learn of it.
        run.run_for(CALL_MAX);
        let enter = PeerCall::Enter { member: MemberId(777), is_cache: false, replaces: None };
        for call in [
            PeerCall::Status,
            enter,
            PeerCall::Image { image: 1, number: 0 },
            PeerCall::Digests { after: None },
        ] {
            self.check_refused(run, Role::Gateway, private, call)?;
        }
        self.reuse_number(run, private)?;
        target.operate(run, |operator| async move { operator.remove_region("r2").await })?;
        run.run_for(CALL_MAX);
        self.check_refused(run, Role::Gateway, shared, PeerCall::Status)
    }

    /// A faulty gateway of the second region proposes the changes that it lacks, without their bytes.
    pub(super) fn merge_without_data(&self, run: &mut ClusterRun<'_>) -> Judged {
        let region = &self.regions[1];
        let volume = self.volumes[0].id;
        let puller = Box::new(self.observer.status(region.site, volume)?.progress);
        let query = VolumeQuery::Changes { after: puller.vector.clone(), puller };
        let batch = match self.observer.state(Site::FIRST, volume)?.query_volume(volume, &query) {
            VolumeReply::Changes { batch, .. } => batch,
            other => return Err((CONVERGES, format!("r1 answers a pull with {other:?}"))),
        };
        let request = VolumeRequest::Command(VolumeCommand::Merge { batch, payloads: Vec::new() });
        let env = thief(run, region, Role::Gateway);
        let config = region.session.clone();
        region.finish(run, CONVERGES, async move {
            let session = Session::open(&env, config).await?;
            session.call_volume(volume, &request).await?;
            Ok::<(), ClientError>(())
        })
    }

    fn check_refused(
        &self,
        run: &mut ClusterRun<'_>,
        role: Role,
        volume: VolumeId,
        call: PeerCall,
    ) -> Judged {
        let what = format!("r1 serves {call:?} for {volume:?} to a {role:?} of r2");
        if self.is_served(run, role, volume, call)? { Err((CONFINED, what)) } else { Ok(()) }
    }

    /// Calls a gateway with a credential of the second region.
    fn is_served(
        &self,
        run: &mut ClusterRun<'_>,
        role: Role,
        volume: VolumeId,
        call: PeerCall,
    ) -> Judged<bool> {
        let volume = self.observer.status(Site::FIRST, volume)?.progress.volume;
        let body = PeerRequest::Volume { volume, call: Box::new(call) }.to_bytes();
        let head = PackedBody { length: 0, hash: Bytes::copy_from_slice(blake3::hash(&body).as_bytes()) };
        let env = thief(run, &self.regions[1], role);
        let address = self.regions[0].gateway(1);
        self.regions[1].finish(run, CONFINED, async move {
            let client = RegionClient::new(Channel::new(&env, address, ChannelConfig::default()));
            let deadline = env.clock().now() + CALL_MAX;
            let reply = client.call_peer(&head, Body::Bytes(body), deadline).await;
            // A refusal is too short to be compressed.
            let is_refusal = |body: &[u8]| {
                matches!(PeerReply::from_bytes(body), Ok(PeerReply::Volume(VolumeReply::Failed(_))))
            };
            Ok::<_, String>(reply.is_ok_and(|(_, body)| !is_refusal(&body)))
        })
    }
}
