//! Takes a client's request in a volume through its steps, and holds back a reply until all that it shows is safe.
//!
//! A held reply keeps its leases. To the client and to the lease table, it is a message that the network has delayed.

use super::{PROPOSALS_MAX, volume_id};
use crate::Result;
use crate::groups::Leaders;
use mooseng_core::delegation::LateTerms;
use mooseng_core::env::timeout_at;
use mooseng_core::id::{IdKind, InodeId, SessionId, VolumeId};
use mooseng_core::namespace::{Answer, Op};
use mooseng_core::plant;
use mooseng_core::time::Instant;
use mooseng_meta_raft::handle::Denied;
use mooseng_meta_service::FileServiceHandle;
use mooseng_meta_service::request::{ChangeReply, ClientState, ReadReply};
use mooseng_meta_service::volumes::{Shown, VolumeCall};
use mooseng_meta_state::State;
use mooseng_meta_state::command::{CommandKind, Plan, Reply};
use mooseng_meta_state::volumes::is_root;
use mooseng_net::rpc::{Code, Status};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// A client gives up an attempt after 300 ms.
const ATTEMPT_MAX: Duration = Duration::from_millis(250);
/// A read is refused this long before its client would give up, and suspect the leader.
const REPLY_MARGIN: Duration = Duration::from_millis(50);
const READ_WAIT_MAX: Duration = Duration::from_secs(3);
/// The time that the group's task gets even after a slow request.
const CHECK_MIN: Duration = Duration::from_millis(30);

/// The plan that a request brings along. Unless `number` is 0, its mkdir attaches that volume.
pub(crate) fn given_plan(
    number: u32,
    replacements: Vec<u32>,
    op: &Op,
    is_operator: bool,
) -> Result<Option<Box<Plan>>> {
    if replacements.len() > op.inodes().len() {
        return Err(Status::invalid("replacements: send at most one for each inode"));
    }
    if number == 0 {
        return Ok((!replacements.is_empty()).then(|| Box::new(Plan { replacements, ..Plan::default() })));
    }
    if !is_operator {
        return Err(Status::new(Code::Denied, "attached_volume: only an operator may attach a volume"));
    }
    if !matches!(op, Op::Mkdir { parent, .. } if parent.volume().is_none()) {
        return Err(Status::invalid("attached_volume: choose a directory outside all volumes"));
    }
    Ok(Some(Box::new(Plan { new_inode: Some(volume_id(number)?.root()), ..Plan::default() })))
}

/// Adds the terms of a late commit and the epoch of the caller's locks, if there are any.
pub(crate) fn with_terms(
    mut plan: Option<Box<Plan>>,
    late: Option<LateTerms>,
    lock_epoch: u64,
) -> Option<Box<Plan>> {
    if late.is_some() || lock_epoch != 0 {
        let plan = plan.get_or_insert_default();
        (plan.late, plan.lock_epoch) = (late, lock_epoch);
    }
    plan
}

/// The change may take effect. A refusal would let its client repeat it under another number.
fn pending() -> ChangeReply {
    ChangeReply::cached(Reply::Forwarded, 0)
}

#[derive(Clone)]
pub(crate) struct VolumeSafety {
    pub(crate) leaders: Arc<Leaders>,
}

impl VolumeSafety {
    /// Proposes a change as often as that takes. [`Reply::Forwarded`] means that it still waits for other regions.
    /// If the client `accepts_unsafe` changes, a success does not wait for them: see [`Self::is_unsafe`].
    pub(crate) async fn change_in_volume<F: Future<Output = Result<ChangeReply>>>(
        &self,
        handle: &FileServiceHandle,
        volume: VolumeId,
        mut kind: CommandKind,
        mut client: ClientState,
        accepts_unsafe: bool,
        send: impl Fn(CommandKind, ClientState) -> F,
    ) -> Result<ChangeReply> {
        let began = self.now();
        let mut is_forwarded = false;
        for _ in 0..PROPOSALS_MAX {
            let done = match send(kind.clone(), client.clone()).await {
                Err(_) if is_forwarded => break,
                done => done?,
            };
            match &done.reply {
                Reply::Outcome { outcome: Ok(_), .. } if accepts_unsafe => return Ok(done),
                Reply::Outcome { index, .. } if plant!("reply-before-safe", true, false) => {
                    let shown = Shown { index: *index, inodes: None, request: kind.request() };
                    return match self.await_safety(handle, volume, shown, began + ATTEMPT_MAX).await {
                        Ok(()) => Ok(done),
                        Err(denied @ Denied::Refused(..)) => Err(denied.into()),
                        Err(_) => Ok(pending()),
                    };
                }
                Reply::Recall(inodes) => {
                    // Of a directory, the client has invalidated only the names in its operation.
                    client.inodes.retain(|inode| inode.kind() == IdKind::File || !inodes.contains(inode));
                    client.epoch = 0;
                    if let CommandKind::Mutate { plan, .. } = &mut kind {
                        plan.get_or_insert_default().recalled.extend(inodes);
                    }
                }
                _ if is_forwarded => break,
                // Without an index, the leader has already held the change.
                Reply::Forwarded if done.index != 0 => {
                    is_forwarded = true;
                    client.uncertain = true;
                }
                _ => return Ok(done),
            }
        }
        Ok(pending())
    }

    /// May most regions lack the change that has succeeded with this reply?
    pub(crate) async fn is_unsafe(
        handle: &FileServiceHandle,
        volume: VolumeId,
        request: (SessionId, u64),
        reply: &Reply,
    ) -> bool {
        let Reply::Outcome { outcome: Ok(_), index } = *reply else { return false };
        let shown = Shown { index, inodes: None, request: Some(request) };
        handle.call_volume(volume, |reply| VolumeCall::IsSafe { shown, reply }).await != Ok(true)
    }

    /// Waits until the reply to a read of the inode `asked` shows only safe changes.
    pub(crate) async fn await_safe_read(
        &self,
        handle: &FileServiceHandle,
        asked: Option<InodeId>,
        reply: &ReadReply,
        deadline: Instant,
    ) -> Result<()> {
        let ReadReply::Outcome(outcome, index, granted) = reply else { return Ok(()) };
        let found = match outcome {
            // `df` must answer during a cut.
            Ok(Answer::Space { .. }) => return Ok(()),
            Ok(Answer::Attr(attr)) => Some(attr.inode),
            _ => None,
        };
        let mut volumes = BTreeMap::<VolumeId, Vec<InodeId>>::new();
        let is_listed_root =
            |inode: InodeId| is_root(inode) && plant!("listing-waits-for-volume", true, false);
        let others = found.iter().chain(&granted.inodes).filter(|inode| !is_listed_root(**inode));
        for inode in asked.iter().chain(others) {
            if let Some(volume) = inode.volume()
                && plant!("read-before-safe", true, false)
            {
                volumes.entry(volume).or_default().push(*inode);
            }
        }
        let shows_any_inode = matches!(outcome, Ok(Answer::Lock { .. } | Answer::Usage { .. }));
        for (volume, inodes) in volumes {
            let shown = Shown { index: *index, inodes: (!shows_any_inode).then_some(inodes), request: None };
            let now = self.now();
            let until = now + deadline.since(now).saturating_sub(REPLY_MARGIN).min(READ_WAIT_MAX);
            let awaited = Box::pin(self.await_safety(handle, volume, shown, until)).await;
            awaited.map_err(|_| Status::overloaded("the volume waits for a majority of its regions"))?;
        }
        Ok(())
    }

    /// Waits until the trash of this state shows only safe changes of the inode.
    pub(crate) async fn await_safe_trash(&self, state: &State, inode: InodeId) -> Result<()> {
        let Some(volume) = plant!("trash-read-before-safe", inode.volume(), None) else { return Ok(()) };
        let handle = self.replicas.serving(state.layout.group())?;
        let shown = Shown { index: state.applied(), inodes: Some(vec![inode]), request: None };
        let awaited = self.await_safety(&handle, volume, shown, self.now() + ATTEMPT_MAX).await;
        awaited.map_err(|_| Status::overloaded("the volume waits for a majority of its regions"))
    }

    pub(super) async fn await_safety(
        &self,
        handle: &FileServiceHandle,
        volume: VolumeId,
        shown: Shown,
        until: Instant,
    ) -> Result<(), Denied> {
        let deadline = until.max(self.now() + CHECK_MIN);
        let call = handle.call_volume(volume, |reply| VolumeCall::AwaitSafety { shown, reply });
        timeout_at(&self.env, deadline, call).await.unwrap_or(Err(Denied::Overloaded))
    }
}
