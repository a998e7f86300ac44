//! The way to another member: its link, or while that is silent, a *detour* through one third member.
//!
//! A detour counts only while the target's replies arrive on it. They take the place of heartbeats.

use super::Volume;
use crate::cadence::{self, INTERVAL_MAX};
use crate::failure::{Failure, Result};
use crate::link::{Endpoint, Lane, Link, SILENCE_MAX};
use crate::members::admits;
use futures::future::{join_all, select_ok};
use mooseng_core::env::{sleep, timeout};
use mooseng_core::id::RegionId;
use mooseng_core::plant;
use mooseng_core::time::Instant;
use mooseng_volume::{
    MemberStatus, Mode, PeerCall, PeerReply, PeerRequest, Progress, VolumeKey, VolumeReply,
};
use std::sync::Arc;

#[derive(Clone, Copy)]
pub(super) struct Detour {
    relay: RegionId,
    until: Instant,
}

pub(super) struct Route {
    volume: VolumeKey,
    pub(super) target: RegionId,
    link: Arc<Link>,
    endpoint: Arc<Endpoint>,
}

impl Route {
    pub(super) fn is_detour(&self) -> bool {
        self.link.region != self.target
    }

    pub(super) async fn call(&self, lane: Lane, call: PeerCall) -> Result<PeerReply> {
        let Self { volume, target, .. } = *self;
        let call = Box::new(call);
        let request = if self.is_detour() {
            PeerRequest::Relay { volume, target, call }
        } else {
            PeerRequest::Volume { volume, call }
        };
        self.link.call_at(&self.endpoint, lane, &request).await
    }
}

/// Sends nothing while all links are up.
pub(super) async fn keep_detours(volume: &Volume) {
    loop {
        let work = volume.any_work().await;
        volume.find_detours(&work.status).await;
        let intervals =
            volume.detour_targets().into_iter().map(|target| cadence::interval(&work.status, target));
        sleep(volume.env(), intervals.min().unwrap_or(INTERVAL_MAX)).await;
    }
}

impl Volume {
    pub(super) fn reaches_directly(&self, region: RegionId) -> bool {
        self.gateway.link(region).is_ok_and(|link| !link.reachable().is_empty())
    }

    pub(super) fn reaches(&self, region: RegionId) -> bool {
        self.route(region).is_ok()
    }

    pub(super) fn route(&self, target: RegionId) -> Result<Route> {
        self.route_through(target, target).or_else(|silent| {
            // A removed region has no link, and gets no call.
            self.gateway.link(target)?;
            let detour = self.state().detours.get(&target).copied();
            let detour = detour.filter(|detour| self.now() < detour.until).ok_or(silent)?;
            self.route_through(detour.relay, target)
        })
    }

    pub(super) fn route_through(&self, next: RegionId, target: RegionId) -> Result<Route> {
        let link = self.gateway.link(next)?;
        let endpoint = link.endpoint(Some(self.key.id))?;
        Ok(Route { volume: self.key, target, link, endpoint })
    }

    pub(crate) fn detour_targets(&self) -> Vec<RegionId> {
        let mut targets = Vec::from_iter(self.state().detours.keys().copied());
        targets.retain(|target| self.route(*target).is_ok_and(|route| route.is_detour()));
        targets
    }

    pub(crate) async fn find_detours(&self, status: &MemberStatus) {
        let mut regions = Vec::from_iter(self.gateway.all_links().iter().map(|link| link.region));
        regions.retain(|region| admits(status, *region));
        let (relays, silent): (Vec<_>, Vec<_>) =
            regions.into_iter().partition(|region| self.reaches_directly(*region));
        if plant!("no-detours", !relays.is_empty(), false) {
            let searches = Vec::from_iter(
                silent.into_iter().map(|target| self.find_detour(status.mode, &relays, target)),
            );
            join_all(searches).await;
        }
    }

    /// The fastest relay wins.
    async fn find_detour(&self, mode: Mode, relays: &[RegionId], target: RegionId) {
        let calls = Vec::from_iter(relays.iter().map(|relay| Box::pin(self.ask_through(*relay, target))));
        let Ok(Ok(((relay, progress), _))) = timeout(self.env(), SILENCE_MAX, select_ok(calls)).await else {
            return;
        };
        self.state().detours.insert(target, Detour { relay, until: self.now() + SILENCE_MAX });
        // A live member keeps its locks, and a live home its place. A ring closes over the silent link instead.
        if mode != Mode::Convergent {
            self.observe(target, *progress);
            self.on_vouched(target);
        }
    }

    async fn ask_through(&self, relay: RegionId, target: RegionId) -> Result<(RegionId, Box<Progress>)> {
        match self.route_through(relay, target)?.call(Lane::Control, PeerCall::Progress).await? {
            PeerReply::Volume(VolumeReply::Progress(progress)) => Ok((relay, progress)),
            _ => Err(Failure::unexpected()),
        }
    }
}
