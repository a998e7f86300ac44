//! The *barrier* of a backup: opens an image of each group, so that all show the same instant.
//!
//! ```text
//! the root group's leader            the leader of each group
//! Check ---------------------------> confirms that it leads
//! Pause ---------------------------> log: Barrier; holds back all proposals
//!       <--------------------------- the image, and the hash of its records
//! when all have replied: End ------> confirms that it leads; goes on
//!       <--------------------------- the hash of its records
//! ```
//!
//! If no hash has changed, all groups had these states between the last two rounds. The comparison protects the backup;
//! the pause only lets it succeed. A restore point takes the same way, with a mark in place of each image.

use super::BackupError;
use super::service::{pause, share};
use crate::MetaServer;
use futures::FutureExt;
use futures::channel::oneshot;
use futures::future::BoxFuture;
use futures::stream::{self, StreamExt, TryStreamExt};
use mooseng_core::env::{sleep, timeout};
use mooseng_core::id::{GroupId, SLOTS};
use mooseng_core::{limit, plant};
use mooseng_net::convert::{self, put_group};
use mooseng_net::proto::backup::barrier_round::Round;
use mooseng_net::proto::backup::{BarrierReply, BarrierRequest, BarrierRound, OpenImageRequest, PausedGroup};
use mooseng_net::proto::groups::ask_leader_request::Question;
use mooseng_net::rpc::{Code, Status};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// Max groups that are called at once.
const CALLS_MAX: usize = 64;
/// After this time, a pause has ended by itself.
const ROUND_TIMEOUT: Duration = Duration::from_secs(1);
/// The calls for all groups arrive at once, so a busy server may admit only some. It gets each this many more times.
const RETRIES: u32 = 20;
const RETRY_PAUSE: Duration = Duration::from_millis(5);

impl MetaServer {
    /// Runs the barrier in a task of its own, which goes on if the caller dies. One barrier runs at a time.
    pub(super) async fn start_barrier(
        self: &Arc<Self>,
        request: BarrierRequest,
    ) -> Result<BarrierReply, Status> {
        let (_, _, root) = self.confirmed(GroupId::ROOT).await?;
        let busy = || Status::overloaded("another barrier is running");
        let turn = self.barrier_turn.try_lock_owned().ok_or_else(busy)?;
        // A slot's record takes the order of the numbers for that of the barriers. It would hold too much otherwise.
        if request.backup.is_some_and(|backup| root.held_backups().backups.last() > Some(&backup)) {
            let failure = "another backup or a restore point has begun meanwhile; try again".into();
            return Ok(BarrierReply { groups: Vec::new(), failure });
        }
        let others = share(&root).other_groups;
        let server = self.clone();
        let (sender, result) = oneshot::channel();
        self.env.spawn("barrier", async move {
            let groups = server.pause_all(&others, request).await;
            drop(turn);
            let _ = sender.send(groups);
        });
        Ok(match result.await.map_err(|_| busy())? {
            Ok(groups) => BarrierReply { groups, failure: String::new() },
            Err(BackupError(failure)) => BarrierReply { groups: Vec::new(), failure },
        })
    }

    async fn pause_all(
        &self,
        others: &[u64],
        request: BarrierRequest,
    ) -> Result<Vec<PausedGroup>, BackupError> {
        let groups = Vec::from_iter([GroupId::ROOT].into_iter().chain(others.iter().copied().map(GroupId)));
        let calls = |round| Vec::from_iter(groups.iter().map(|group| self.call_round(*group, round)));
        // No group pauses while another has no leader.
        all(calls(Round::Check(true))).await?;
        let paused = all(calls(Round::Pause(request))).await;
        // Every pause ends, even if some calls fail.
        let ends = calls(Round::End(true)).into_iter().map(|call| call.map(Ok).boxed());
        let ended = all(Vec::from_iter(ends)).await?;
        let paused = paused?;
        let mut shares = Vec::new();
        for (before, after) in paused.iter().zip(ended) {
            let after = after?.share;
            if plant!("cut-does-not-compare-hashes", before.share != after, false) {
                return Err(BackupError("the groups did not all pause at once; see `mooseng status`".into()));
            }
            shares.push(after.unwrap_or_default());
        }
        let slots: u64 = shares.iter().map(|share| u64::from(share.slots)).sum();
        // Each volume begins in the root group, so that group knows all that have moved.
        let expected = u64::from(SLOTS) + u64::from(shares[0].moved_volumes);
        let is_complete = slots == expected && shares[0].other_groups == others;
        if !is_complete {
            return Err(BackupError("slots are moving or groups are being added; try again".into()));
        }
        Ok(paused)
    }

    /// Calls the leader of a group, which may be this server.
    fn call_round(&self, group: GroupId, round: Round) -> BoxFuture<'_, Result<PausedGroup, BackupError>> {
        let round = BarrierRound { round: Some(round) };
        let attempts = async move {
            for _ in 0..=RETRIES {
                if let Ok(reply) = self.ask_here_first(group, Question::Barrier(round)).await {
                    return reply.paused;
                }
                sleep(&self.env, RETRY_PAUSE).await;
            }
            None
        };
        Box::pin(async move {
            let failure = match timeout(&self.env, ROUND_TIMEOUT, attempts).await {
                Ok(Some(reply)) if reply.failure.is_empty() => return Ok(reply),
                Ok(Some(reply)) => reply.failure,
                _ => "no leader answered; see `mooseng status`".into(),
            };
            Err(BackupError(failure).in_group(group))
        })
    }

    /// Fails if another server or another attempt may succeed. Any other failure is in the reply.
    pub(crate) async fn answer_round(
        &self,
        group: GroupId,
        round: BarrierRound,
    ) -> Result<PausedGroup, Status> {
        let (handle, view, _) = self.leading_group(group, self.replica(group)?).await?;
        let mut reply = PausedGroup::default();
        let result = async {
            match convert::required("round", round.round)? {
                Round::Check(_) => drop(self.confirmed(group).await?),
                Round::Pause(BarrierRequest { backup, image: 0 }) => {
                    let mark = self.mark(&pause(&handle, backup).await?);
                    reply.share.clone_from(&mark.share);
                    reply.mark = Some(mark);
                }
                Round::Pause(barrier) => {
                    let request =
                        OpenImageRequest { hold: false, group: put_group(group), image: barrier.image };
                    let image = self.open_image(request, Some(barrier)).await?;
                    reply.share.clone_from(&image.share);
                    reply.image = Some(image);
                    let address = view.leader.and_then(|(_, address)| address);
                    reply.server = address.as_ref().unwrap_or(&self.config.address).to_string();
                }
                Round::End(_) => {
                    let confirmed = self.confirmed(group).await;
                    plant!("pause-outlasts-its-barrier", handle.end_barrier(), ());
                    reply.share = Some(share(&confirmed?.2));
                }
            }
            Ok::<(), Status>(())
        };
        match Box::pin(result).await {
            Ok(()) => Ok(reply),
            Err(status) if status.code == Code::Overloaded => Err(status),
            Err(status) => Ok(PausedGroup { failure: status.message, ..PausedGroup::default() }),
        }
    }
}

/// Returns the results in the order of the calls. The first failure ends the others.
async fn all<T>(calls: Vec<BoxFuture<'_, Result<T, BackupError>>>) -> Result<Vec<T>, BackupError> {
    let mut numbered = Vec::new();
    for (number, call) in calls.into_iter().enumerate() {
        numbered.push(async move { Ok((number, call.await?)) });
    }
    let results: BTreeMap<usize, T> =
        stream::iter(numbered).buffer_unordered(limit!(CALLS_MAX, 1)).try_collect().await?;
    Ok(results.into_values().collect())
}
