//! The calls with which a metalogger takes a restore point: [`begin`], [`cut`], and then [`complete`] or [`abort`].

pub use super::point_calls::contents;

use super::{BackupError, LeaderClient};
use mooseng_core::id::GroupId;
use mooseng_net::convert::put_group;
use mooseng_net::proto::backup::{
    BackupStep, BarrierRequest, ChangePointReply, ChangePointRequest, MarkPointRequest, PointMark,
};

/// Asks a group's leader how far it is. That pauses nothing.
pub async fn look(leader: &mut LeaderClient, group: GroupId) -> Result<PointMark, BackupError> {
    let request = &MarkPointRequest { group: put_group(group) };
    let mark = leader.call(|client, deadline| async move { client.mark_point(request, deadline).await });
    mark.await.map_err(|error| error.in_group(group))
}

/// The groups besides the root group, according to its mark.
pub fn other_groups(root: &PointMark) -> &[u64] {
    root.share.as_ref().map_or(&[], |share| &share.other_groups)
}

/// Returns the number of the new point. `None` if none is due, or if another metalogger was first.
pub async fn begin(leader: &mut LeaderClient) -> Result<Option<u64>, BackupError> {
    let reply = change(leader, BackupStep::Begin, 0, Vec::new()).await?;
    Ok(reply.done.then_some(reply.point))
}

/// Runs the barrier. Returns the marks of one instant, the root group's first.
pub async fn cut(leader: &mut LeaderClient, point: u64) -> Result<Vec<PointMark>, BackupError> {
    let paused = leader.run_barrier(BarrierRequest { backup: Some(point), image: 0 }).await?;
    Ok(Vec::from_iter(paused.into_iter().map(|group| group.mark.unwrap_or_default())))
}

/// An archive must have the entries up to the marks durably. Returns false if the point was aborted.
pub async fn complete(
    leader: &mut LeaderClient,
    point: u64,
    marks: Vec<PointMark>,
) -> Result<bool, BackupError> {
    let brief = marks.into_iter().map(|mark| PointMark { share: None, plan: None, ..mark });
    Ok(change(leader, BackupStep::Complete, point, brief.collect()).await?.done)
}

/// If this fails, the leader aborts the point after a while.
pub async fn abort(leader: &mut LeaderClient, point: u64) {
    let _ = change(leader, BackupStep::Abort, point, Vec::new()).await;
}

async fn change(
    leader: &mut LeaderClient,
    step: BackupStep,
    point: u64,
    marks: Vec<PointMark>,
) -> Result<ChangePointReply, BackupError> {
    let request = &ChangePointRequest { step: step as i32, point, marks };
    leader.call(|client, deadline| async move { client.change_point(request, deadline).await }).await
}
