//! The first steps of a resync: the member enters the volume at a source, and loads its image. `filling` follows.

use super::{PAUSE, Volume};
use crate::election::{is_confirmed_home, is_working_home, voters};
use crate::failure::{Failure, Result};
use crate::link::Lane;
use crate::members::{admits, member_in};
use bytes::Bytes;
use futures::future::{join_all, try_join};
use mooseng_core::env::sleep;
use mooseng_core::id::RegionId;
use mooseng_volume::{
    Ballot, Epoch, MemberCommand, MemberId, MemberStatus, Mode, PeerCall, PeerReply, Phase, VolumeCommand,
    VolumeError, VolumeReply,
};
use std::time::Duration;

/// A call to the source is repeated for this long. It keeps an unused image for a minute.
const RETRY_FOR: Duration = Duration::from_secs(10);
/// A load that has not advanced for this long has lost its gateway.
const STALLED_AFTER: Duration = Duration::from_secs(2);

struct Piece {
    bytes: Bytes,
    is_last: bool,
}

pub(super) async fn run(volume: &Volume) {
    loop {
        volume
            .work_where(|work| matches!(work.status.progress.phase, Phase::Joining | Phase::Loading { .. }))
            .await;
        match attempt(volume).await {
            Ok(()) => sleep(volume.env(), PAUSE).await,
            Err(failure) => {
                volume.note_obstacle(&failure);
                volume.pause_after("resync", &failure).await;
            }
        }
    }
}

async fn attempt(volume: &Volume) -> Result<()> {
    let status = volume.status().await?;
    if let Phase::Loading { .. } = status.progress.phase {
        sleep(volume.env(), STALLED_AFTER).await;
        if volume.status().await?.progress.phase == status.progress.phase {
            volume.begin_resync(&status.progress).await?;
        }
    }
    if status.progress.phase != Phase::Joining {
        return Ok(());
    }
    let wanted = volume.state().resync_source;
    let source = volume.find_source(&status, wanted).await?;
    let status = volume.status().await?;
    if status.progress.phase != Phase::Joining {
        return Ok(());
    }
    let member = match kept_id(&status, &source).or(status.next_id) {
        // Disks that were rolled back may offer an ID that has made changes since.
        Some(member) if source.progress.vector.get(member) == 0 => member,
        _ => choose_id(volume, status.next_id).await?,
    };
    let image = volume.gateway.random_id();
    let is_cache = status.limits.cache_bytes_max.is_some();
    // `source` must be older than the check of the phase, or it could name a member that is loaded already.
    let replaces = member_in(&source, status.region);
    let entered = ask(volume, source.region, PeerCall::Enter { member, is_cache, replaces }).await;
    if entered == Err(VolumeError::NotMember.into()) {
        // The ID was removed after an earlier attempt.
        choose_id(volume, Some(member)).await?;
    }
    entered?;
    volume.log(&format!("loads its image from {}", volume.gateway.view().name(source.region)));
    let result = load_image(volume, &source, image, member).await;
    if result.is_err() {
        // Each attempt leaves an open image at the source.
        sleep(volume.env(), STALLED_AFTER).await;
    }
    result
}

async fn load_image(volume: &Volume, source: &MemberStatus, image: u64, member: MemberId) -> Result<()> {
    let mut piece = fetch(volume, source.region, image, 0).await?;
    for number in 0_u64.. {
        let Piece { bytes, is_last } = piece;
        let loading =
            load(volume, source, VolumeCommand::Load { image, member, number, piece: bytes, is_last });
        if is_last {
            loading.await?;
            break;
        }
        piece = try_join(loading, fetch(volume, source.region, image, number + 1)).await?.1;
    }
    volume.state().resync_source = None;
    Ok(())
}

/// The member's log decides between gateways. If each entered under its own ID, the last would remove the loaded member.
async fn choose_id(volume: &Volume, replaces: Option<MemberId>) -> Result<MemberId> {
    volume.step(MemberCommand::ChooseId { member: MemberId(volume.gateway.random_id()), replaces }).await?;
    Ok(volume.status().await?.next_id.ok_or(VolumeError::Busy)?)
}

/// With a home, an ID numbers no changes, so the member keeps it. After a restore, it has no vote until it is active.
fn kept_id(status: &MemberStatus, source: &MemberStatus) -> Option<MemberId> {
    let member = status.progress.member;
    (status.mode != Mode::Convergent && source.members.contains_key(&member)).then_some(member)
}

impl Volume {
    /// The home, or in a convergent volume the nearest active full member.
    pub(crate) async fn find_source(
        &self,
        own: &MemberStatus,
        wanted: Option<RegionId>,
    ) -> Result<MemberStatus> {
        let mut links = self.gateway.all_links();
        links.retain(|link| wanted.map_or(admits(own, link.region), |wanted| wanted == link.region));
        links.sort_by_cached_key(|link| link.state().round_trip);
        let mut why = Failure::unavailable(match own.mode {
            Mode::Convergent => "no other full member is active",
            Mode::Home | Mode::Strong => "no other region is the home; see `mooseng volume promote`",
        });
        // This failure has the remedy, so a silent region must not hide it.
        let mut unconfirmed = None;
        for link in links {
            match self.status_of(link.region).await {
                Ok(peer) if can_be_source(own, &peer) => match self.confirm_source(own, &peer).await {
                    Ok(()) => return Ok(peer),
                    Err(failure) => unconfirmed = Some(failure),
                },
                Ok(_) | Err(Failure::Volume(VolumeError::Unknown)) => {}
                Err(failure) => why = Failure::unavailable(format!("{}: {failure}", link.name)),
            }
        }
        Err(unconfirmed.unwrap_or(why))
    }

    /// A restored voter may have helped to depose the source. Together they would be a majority that lacks safe changes.
    async fn confirm_source(&self, own: &MemberStatus, source: &MemberStatus) -> Result<()> {
        let mut regions = Vec::from_iter(voters(source).into_values());
        if own.mode != Mode::Strong || !regions.contains(&own.region) {
            return Ok(());
        }
        // Only a member that remembers its votes and acknowledgements grants a pre-vote. Its own rules then suffice.
        let epoch = Epoch { number: own.progress.promised.number.saturating_add(1), home: source.region };
        let ballot = Ballot { epoch, position: source.progress.position, is_pre_vote: true };
        match self.step(MemberCommand::Vote(ballot)).await {
            Err(Failure::Volume(VolumeError::Refused(_))) => {}
            result => return result.map(drop),
        }
        regions.retain(|region| *region != own.region && *region != source.region);
        let calls = Vec::from_iter(regions.into_iter().map(|region| self.status_of(region)));
        let replies = join_all(calls).await;
        if is_confirmed_home(source, &Vec::from_iter(replies.into_iter().flatten())) {
            return Ok(());
        }
        Err(Failure::unavailable(format!(
            "too few regions confirm that {} is still the home; if the others are lost, run \
             `mooseng volume promote --force` there",
            self.gateway.view().name(source.region)
        )))
    }
}

fn can_be_source(own: &MemberStatus, peer: &MemberStatus) -> bool {
    let is_fit = match own.mode {
        Mode::Convergent => peer.progress.phase == Phase::Active && peer.limits.cache_bytes_max.is_none(),
        Mode::Home => is_working_home(peer) && peer.progress.promised >= own.progress.promised,
        // The member may have promised more in an election that failed.
        Mode::Strong => is_working_home(peer) && peer.progress.position >= own.progress.position,
    };
    is_fit && peer.mode == own.mode
}

async fn ask(volume: &Volume, source: RegionId, call: PeerCall) -> Result<PeerReply> {
    let end = volume.now() + RETRY_FOR;
    loop {
        match volume.call_peer(source, Lane::Bulk, call.clone()).await {
            Err(Failure::Unavailable(_) | Failure::Volume(VolumeError::Busy)) if volume.now() < end => {
                sleep(volume.env(), PAUSE).await;
            }
            result => return result,
        }
    }
}

async fn fetch(volume: &Volume, source: RegionId, image: u64, number: u64) -> Result<Piece> {
    match ask(volume, source, PeerCall::Image { image, number }).await? {
        PeerReply::Volume(VolumeReply::Piece { piece, is_last }) => Ok(Piece { bytes: piece, is_last }),
        _ => Err(Failure::unexpected()),
    }
}

/// The leader is busy until it has cleared the old tree, and while it lacks memory. A smaller image may fit then.
async fn load(volume: &Volume, source: &MemberStatus, command: VolumeCommand) -> Result<()> {
    let names = |status: &MemberStatus| status.size.map_or(0, |size| size.names);
    let mut compared_at = volume.now();
    loop {
        if volume.now().since(compared_at) >= RETRY_FOR {
            compared_at = volume.now();
            // A busy source must not restart each long resync, so it must have lost a tenth.
            let smaller = names(source) - names(source) / 10;
            if volume.status_of(source.region).await.is_ok_and(|status| names(&status) < smaller) {
                return Err(Failure::unavailable(
                    "the leader does not take the image; the next one is smaller",
                ));
            }
        }
        match volume.command(command.clone()).await {
            Err(Failure::Volume(VolumeError::Busy)) => sleep(volume.env(), PAUSE).await,
            result => return result.map(drop),
        }
    }
}
