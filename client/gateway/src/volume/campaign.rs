//! A strong volume's elections, and the reports from which its leader learns what is safe.

use super::{PAUSE, TICK, Volume};
use crate::election::{claimed_position, failover_after, next_epoch, voters};
use crate::failure::Result;
use futures::future::join_all;
use futures::stream::{FuturesUnordered, StreamExt};
use mooseng_core::env::{sleep, timeout};
use mooseng_core::id::RegionId;
use mooseng_core::time::Instant;
use mooseng_volume::{
    Ballot, MemberCommand, MemberId, MemberStatus, Mode, PeerCall, PeerReply, PeerRequest, Progress,
    VolumeCommand, VolumeReply, VolumeRequest, Work,
};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// Unchanged progress shows the leader this often that the peer is alive.
const REPEAT_INTERVAL: Duration = Duration::from_secs(1);
/// The pause after a lost election is one to three times this.
const RETRY_MS: u64 = 30;
/// A round of votes may take this much longer than the failover timeout.
const VOTE_TIME: Duration = Duration::from_millis(200);

fn is_strong(work: &Work) -> bool {
    work.status.mode == Mode::Strong
}

pub(super) async fn report_peers(volume: &Volume) {
    let mut reported = BTreeMap::<RegionId, (Instant, Arc<Progress>)>::new();
    loop {
        let changed = volume.changed.listen();
        let work = volume.work_where(is_strong).await;
        let now = volume.now();
        let own = &work.status.progress;
        let is_unsafe = own.safe < own.position.number;
        // A new leader has forgotten the reports.
        let interval = if is_unsafe { PAUSE } else { REPEAT_INTERVAL };
        let mut calls = Vec::new();
        for (region, seen) in volume.heard() {
            let is_member =
                work.status.members.get(&seen.progress.member).is_some_and(|peer| peer.region == region);
            let is_due = reported.get(&region).is_none_or(|(time, progress)| {
                (is_unsafe && *progress != seen.progress)
                    || (seen.is_live(now) && now.since(*time) >= interval)
            });
            if is_member && is_due {
                calls.push(volume.call(VolumeRequest::Heard(Box::new((*seen.progress).clone()))));
                reported.insert(region, (now, seen.progress));
            }
        }
        join_all(calls).await;
        let _ = timeout(volume.env(), interval.min(TICK), changed).await;
    }
}

pub(super) async fn run(volume: &Volume) {
    loop {
        let work = volume.work_where(is_strong).await;
        let wait = wait(volume, &work.status);
        if !wait.is_zero() {
            sleep(volume.env(), wait.min(PAUSE)).await;
        } else if let Err(failure) = campaign(volume).await {
            volume.pause_after("become the home", &failure).await;
        } else {
            let millis = RETRY_MS + volume.gateway.random_id() % (2 * RETRY_MS);
            sleep(volume.env(), Duration::from_millis(millis)).await;
        }
    }
}

fn wait(volume: &Volume, status: &MemberStatus) -> Duration {
    let now = volume.now();
    let heard = volume.heard();
    volume.state().election.wait(now, status, &heard).unwrap_or(PAUSE)
}

/// A lost election is no failure.
async fn campaign(volume: &Volume) -> Result<()> {
    let before = volume.status().await?;
    let epoch = next_epoch(&before, &volume.heard());
    let ballot = Ballot { epoch, position: claimed_position(&before), is_pre_vote: true };
    if !wait(volume, &before).is_zero() || !wins(volume, &before, ballot).await {
        return Ok(());
    }
    volume.step(MemberCommand::Vote(Ballot { is_pre_vote: false, ..ballot })).await?;
    // Only the own vote has made the position and the voters final.
    let status = volume.status().await?;
    let position = status.progress.position;
    if status.progress.promised != epoch
        || !wins(volume, &status, Ballot { epoch, position, is_pre_vote: false }).await
    {
        return Ok(());
    }
    volume.step(MemberCommand::TakeOver { epoch, removed: BTreeSet::new() }).await?;
    volume.log(&format!("has its home here, in epoch {}", epoch.number));
    if status.successor.is_none() && position.epoch.home != status.region {
        volume.command(VolumeCommand::DropLocks(position.epoch.home)).await?;
    }
    Ok(())
}

async fn wins(volume: &Volume, status: &MemberStatus, ballot: Ballot) -> bool {
    let mut voters = voters(status);
    let mut needed = voters.len() / 2;
    if voters.remove(&status.progress.member).is_none() {
        return false;
    }
    let asks = voters.into_iter().map(|(voter, region)| ask(volume, voter, region, ballot));
    let mut votes = FuturesUnordered::from_iter(asks);
    let count = async {
        while needed > 0 && needed <= votes.len() {
            needed -= usize::from(votes.next().await == Some(true));
        }
        needed == 0
    };
    timeout(volume.env(), failover_after(status) + VOTE_TIME, count).await == Ok(true)
}

async fn ask(volume: &Volume, voter: MemberId, region: RegionId, ballot: Ballot) -> bool {
    let Ok(link) = volume.gateway.link(region) else { return false };
    // After a refusal, the round would otherwise wait for the dead home.
    let replied_at = link.state().replied_at;
    let late_after = link.state().interval + VOTE_TIME;
    if volume
        .work()
        .is_some_and(|work| volume.now().since(replied_at) >= failover_after(&work.status).max(late_after))
    {
        return false;
    }
    let request = PeerRequest::Volume { volume: volume.key, call: Box::new(PeerCall::Vote(ballot)) };
    match link.call_any(&request).await {
        Ok(PeerReply::Volume(VolumeReply::Progress(progress))) => progress.member == voter,
        _ => false,
    }
}
