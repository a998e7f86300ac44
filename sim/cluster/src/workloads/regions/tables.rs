//! Two regions give one number to different joiners. The later table must not displace a member of a volume.

use super::region::Region;
use super::voters::{cut_off, reconnect};
use super::{CONFINED, CONVERGES, Judged, Regions};
use crate::ClusterRun;
use crate::site::Site;
use mooseng_client::Session;
use mooseng_core::id::{RegionId, VolumeId};
use mooseng_core::identity::{Principal, Role};
use mooseng_sim_plan::NodeRole;
use mooseng_volume::{
    Contact, Control, FederationCommand, FederationReply, FederationRequest, MemberCommand, MemberId, Peer,
    TableEdit, VolumeCommand,
};
use std::time::Duration;

/// A gateway starts, and its table reaches the others, within this time.
const SPREAD_MAX: Duration = Duration::from_secs(4);

/// Makes `region` the home of the table, and returns the number that it gives to the joiner.
fn add_region(run: &mut ClusterRun<'_>, region: &Region, joiner: Site) -> Judged<RegionId> {
    let credential = joiner.issue(&run.sim, Principal::new(Role::Gateway, "1").expect("a valid name"));
    let gateways = vec![joiner.address(NodeRole::Gateway, 1, 1)];
    let contact = Contact { gateways, authorities: credential.authorities, ..Contact::default() };
    let edit = FederationCommand::Edit(TableEdit::AddRegion { name: joiner.to_string(), contact });
    let env = run.sim.env(region.client);
    let config = region.session.clone();
    let reply = region.finish(run, CONVERGES, async move {
        let session = Session::open(&env, config).await?;
        session.federate(&FederationRequest::Command(FederationCommand::TakeOver)).await?;
        session.federate(&FederationRequest::Command(edit)).await
    })?;
    let FederationReply::Current { federation, .. } = reply else {
        return Err((CONVERGES, format!("{reply:?}")));
    };
    Ok(*federation.known.keys().last().expect("it knows the joiner"))
}

impl Regions {
    /// Only the first region has the volume.
    pub(super) fn reuse_number(&self, run: &mut ClusterRun<'_>, volume: VolumeId) -> Judged {
        let [first, second] = &self.regions[..] else { return Ok(()) };
        cut_off(run, second);
        let region = add_region(run, first, Site(3))?;
        assert_eq!(add_region(run, second, Site(4))?, region);
        let mut settings = self.observer.status(first.site, volume)?.settings;
        settings.invited.insert(region);
        let member = MemberId(778);
        let peer = Peer { region, region_name: Site(3).to_string(), is_cache: false };
        for control in [Control::Configure(settings), Control::Add { member, peer }] {
            first.propose(run, volume, VolumeCommand::Member(MemberCommand::Control(control)))?;
        }
        reconnect(run, second);
        run.run_for(SPREAD_MAX);
        if self.observer.status(first.site, volume)?.members.contains_key(&member) {
            return Ok(());
        }
        Err((CONFINED, "the table of r2 has removed a member of a volume that r2 does not share".to_owned()))
    }
}
