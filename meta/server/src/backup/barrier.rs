//! The *barrier* of a backup: opens an image of each group, so that all show the same instant.
//!
//! ```text
//! operator                           the leader of each group
//! OpenImage -----------------------> log: Barrier; holds back all proposals
//!           <----------------------- the image, and the hash of its records
//! when all have replied: EndBarrier ---> confirms that it leads; goes on
//!           <----------------------- the hash of its records
//! ```
//!
//! If no hash has changed, all groups had these states between the two rounds. The comparison protects the backup; the
//! pause only lets it succeed. A restore point takes the same way, with a mark in place of each image.

use super::leader::ImageDownload;
use super::{BackupError, LeaderClient};
use futures::FutureExt;
use futures::stream::{self, StreamExt, TryStreamExt};
use mooseng_core::env::Address;
use mooseng_core::id::{GroupId, SLOTS};
use mooseng_core::{limit, plant};
use mooseng_net::proto::backup::GroupShare;
use std::collections::BTreeMap;

/// Max groups that are called at once.
const CUT_CALLS_MAX: usize = 64;

/// The share of a paused group, and what the caller wants of that state.
pub(super) type Paused<T> = (GroupShare, T);

/// Replaces the root group's first image. The result begins with the root group.
pub(super) async fn open_images(
    leader: &LeaderClient,
    first: &ImageDownload,
) -> Result<Vec<ImageDownload>, BackupError> {
    run(leader, &first.share.other_groups, |group, server| leader.begin_cut(group, server, first)).await
}

/// Calls `pause` for the leaders of the root group and of the `others`. Returns the results in that order.
pub(super) async fn run<T, F>(
    leader: &LeaderClient,
    others: &[u64],
    pause: impl Fn(GroupId, Address) -> F,
) -> Result<Vec<T>, BackupError>
where
    F: Future<Output = Result<Paused<T>, BackupError>>,
{
    let groups = Vec::from_iter([GroupId::ROOT].into_iter().chain(others.iter().copied().map(GroupId)));
    // No group pauses while another has no leader.
    let servers = all(&groups, groups.iter().map(|group| leader.find_leader(*group)).collect()).await?;
    let leaders = Vec::from_iter(groups.iter().copied().zip(servers));
    let pauses = Vec::from_iter(leaders.iter().map(|(group, server)| pause(*group, server.clone())));
    let paused = all(&groups, pauses).await;
    // Every pause ends, even if some calls fail.
    let ended = all(&groups, leaders.iter().map(|one| leader.end_barrier(one).map(Ok)).collect()).await?;
    let (before, results): (Vec<_>, Vec<_>) = paused?.into_iter().unzip();
    let shares = ended.into_iter().collect::<Result<Vec<_>, _>>()?;
    let is_unchanged = before == shares;
    if plant!("cut-does-not-compare-hashes", !is_unchanged, false) {
        return Err(BackupError("the groups did not all pause at once; see `mooseng status`".into()));
    }
    let slots: u64 = shares.iter().map(|share| u64::from(share.slots)).sum();
    // Each volume begins in the root group, so that group knows all that have moved.
    let expected = u64::from(SLOTS) + u64::from(shares[0].moved_volumes);
    let is_complete = slots == expected && shares[0].other_groups == others;
    if !is_complete {
        return Err(BackupError("slots are moving or groups are being added; try again".into()));
    }
    Ok(results)
}

/// Makes one call for each group, and returns the results in order. The first failure ends the others.
async fn all<T>(
    groups: &[GroupId],
    calls: Vec<impl Future<Output = Result<T, BackupError>>>,
) -> Result<Vec<T>, BackupError> {
    let mut named = Vec::new();
    for (&group, call) in groups.iter().zip(calls) {
        named.push(async move { Ok((group, call.await.map_err(|error| error.in_group(group))?)) });
    }
    let results: BTreeMap<GroupId, T> =
        stream::iter(named).buffer_unordered(limit!(CUT_CALLS_MAX, 1)).try_collect().await?;
    Ok(results.into_values().collect())
}
