//! One change, from the allocation of its sequence number to its reply.

use super::holding::PendingCreate;
use super::link::Target;
use super::retry::RetryState;
use super::{Answered, Hold, Session, SessionShared, TimedReply, WITHOUT_LIMIT, answered, caching};
use crate::cache::Granted;
use crate::error::ClientError;
use mooseng_core::delegation::LateTerms;
use mooseng_core::env::sleep;
use mooseng_core::id::{GroupId, InodeId, Slot, VolumeId};
use mooseng_core::namespace::{Answer, AttrChange, Caller, Op, Outcome, Refusal};
use mooseng_core::slot_table::Ownership;
use mooseng_core::time::Instant;
use mooseng_core::{plant, probe};
use mooseng_net::convert::{FailureDomain, put_group, write_caller};
use mooseng_net::proto::metadata as wire;
use mooseng_net::proto::namespace::outcome::Kind;
use mooseng_net::slot_map::put_line;
use std::sync::Arc;
use std::time::Duration;

/// Max back pressure delay, whatever a server requests.
const PAUSE_MAX: Duration = Duration::from_secs(2);
/// How long a refused change may keep others out of the window.
const WITHDRAW_AFTER: Duration = Duration::from_secs(1);

/// A change with an allocated sequence number. Dropping it releases the number; a request already sent then
/// takes effect at most once.
pub struct NumberedChange {
    pub(super) shared: Arc<SessionShared>,
    /// 0 while the change has no number.
    pub(super) sequence: u64,
    /// Known once the change is sent.
    slot: Slot,
    /// The group of the number. No other one may have applied the change.
    pub(super) group: GroupId,
    /// The volume whose window has the number.
    volume: Option<VolumeId>,
    /// Set if the number is pinned: see [`Self::keep_sequence`].
    on_move: Option<Box<dyn Fn(u64) + Send + Sync>>,
    /// A withdrawal was sent under this number: see [`Self::withdraw`].
    pub(super) is_withdrawn: bool,
    /// An attempt without a reply may have been applied.
    pub(super) uncertain: bool,
    /// The volume whose root this mkdir attaches.
    pub(super) attached_volume: Option<VolumeId>,
    replacements: Vec<u32>,
    /// The session's lock epoch in the volume when the change got its number. The caller checks its locks after that,
    /// so the leader refuses the change if a lock is lost after the check.
    lock_epoch: u64,
    /// Set for a late change. The cache does not keep its reply, because later changes are still queued.
    pub(crate) late: Option<LateTerms>,
    /// In a `strong` volume, a success need not wait for the other regions.
    pub(crate) accepts_unsafe: bool,
    /// The reply has not waited for them.
    pub(crate) is_unsafe: bool,
    /// The leases in the reply to a batch. Its sender updates the cache.
    pub(crate) batch_leases: Granted,
    /// The deadline.
    end: Instant,
}

impl Session {
    /// Allocates a change's sequence number, waiting while the window of its group is full. The wait counts toward
    /// the change's timeout.
    pub async fn begin(&self, op: &Op) -> Result<NumberedChange, ClientError> {
        let shared = &self.shared;
        let end = shared.end();
        let group = shared.slots.owner(op.slot());
        let volume = op.shared_volume();
        let is_batch = matches!(op, Op::Batch(_));
        let sequence = shared.take_number(FailureDomain::new(group, volume), group, is_batch, end).await?;
        Ok(NumberedChange {
            lock_epoch: shared.lock_epoch(volume),
            shared: shared.clone(),
            sequence,
            slot: Slot::default(),
            group,
            volume,
            on_move: None,
            is_withdrawn: false,
            uncertain: false,
            attached_volume: None,
            replacements: Vec::new(),
            late: None,
            accepts_unsafe: false,
            is_unsafe: false,
            batch_leases: Granted::default(),
            end,
        })
    }
}

impl NumberedChange {
    /// Returns the sequence number and pins it, even if the change is refused and retried. If the slot moves,
    /// `on_move` gets the number in the new group.
    pub fn keep_sequence(&mut self, on_move: impl Fn(u64) + Send + Sync + 'static) -> u64 {
        self.on_move = Some(Box::new(on_move));
        self.sequence
    }

    /// See [`crate::file::FileService::change`].
    pub(crate) fn require_replacements(&mut self, op: &Op, replacements: &[u32]) {
        if op.shared_volume().is_some() {
            self.replacements = replacements.to_vec();
        }
    }

    fn domain(&self) -> FailureDomain {
        FailureDomain::new(self.group, self.volume)
    }

    /// Queues for a number in this group, unless the change has one.
    async fn take_number(&mut self, group: GroupId, op: &Op) -> Result<(), ClientError> {
        if self.sequence == 0 || self.group != group {
            self.release_number();
            self.group = group;
            self.is_withdrawn = false;
            let is_batch = matches!(op, Op::Batch(_));
            self.sequence = self.shared.take_number(self.domain(), group, is_batch, self.end).await?;
            self.on_move.iter().for_each(|on_move| on_move(self.sequence));
        }
        Ok(())
    }

    /// Lets the session's window of sequence numbers move past this change.
    fn release_number(&mut self) {
        if self.sequence != 0 {
            self.shared.release_number(self.domain(), std::mem::take(&mut self.sequence));
        }
    }

    /// Removes the timeout: retries until a reply arrives or the session is lost.
    pub fn without_limit(mut self) -> Self {
        self.end = self.shared.env.clock().now() + WITHOUT_LIMIT;
        self
    }

    /// Executes the change as root.
    pub async fn execute(mut self, op: &Op) -> Result<Answered, ClientError> {
        self.execute_as(&Caller::ROOT, op).await
    }

    pub async fn execute_as(&mut self, caller: &Caller, op: &Op) -> Result<Answered, ClientError> {
        Ok(self.send(caller, op, None).await?.0)
    }

    /// Creates and opens a file. The [`Hold`] keeps it open at the leader. Without one, the create failed or
    /// the file must be opened separately.
    pub async fn create_open_as(
        &mut self,
        caller: &Caller,
        op: &Op,
    ) -> Result<(Answered, Option<Hold>), ClientError> {
        let shared = self.shared.clone();
        let creating = PendingCreate::begin(&shared, op);
        let result = self.send(caller, op, Some(&creating)).await;
        let hold = match &result {
            Ok((Answered { outcome: Ok(Answer::Attr(attr)), .. }, true)) => creating.created(attr.inode),
            Ok((Answered { outcome: Err(_), .. }, _))
            | Err(ClientError::NotReached { .. } | ClientError::NoSpace { .. }) => {
                creating.create_failed();
                None
            }
            // An earlier attempt may have reached the leader.
            Ok(_) | Err(_) => {
                drop(creating);
                None
            }
        };
        if plant!("uncertain-create-released-late", hold.is_none(), false) {
            // The leader may have recorded the file as open.
            shared.report_closes();
        }
        Ok((result?.0, hold))
    }

    /// Retries until a reply arrives. A change that certainly was not applied queues for a new sequence
    /// number. That avoids a deadlock: it may wait for a client that waits for a write-back which needs a number here.
    async fn send_with_retries(
        &mut self,
        mut request: wire::MutateRequest,
        (op, guard): (&Op, &mut caching::ChangeGuard),
        creating: Option<&PendingCreate>,
    ) -> Result<TimedReply<wire::MutateReply>, ClientError> {
        let shared = self.shared.clone();
        let mut retry = RetryState::new(&shared, Target::Slot(self.slot), self.end);
        let began = shared.env.clock().now();
        loop {
            self.uncertain = retry.maybe_executed;
            // Only the group that may have executed the change has its reply.
            if !self.uncertain {
                retry.follow_owner();
                self.take_number(retry.owner.group, op).await?;
            }
            // Otherwise the new owner would recall this client's lease, whose return may wait for this change.
            if guard.move_to(self.group, op) {
                guard.describe(&mut request);
            }
            creating.inspect(|creating| creating.goes_to(self.group));
            match self.send_once(&mut retry, request.clone()).await? {
                Some(result) if result.reply.is_pending => retry.on_pending(),
                Some(result) if !self.starts_again(op, &result.reply) => return Ok(result),
                Some(_) => {
                    retry.maybe_executed = false;
                    self.release_number();
                }
                None if retry.maybe_executed && retry.is_refused && self.holds_up_others(began) => {
                    self.withdraw(&mut retry, &request).await?;
                }
                None => {}
            }
            if plant!("refused-change-keeps-its-place", !retry.maybe_executed, false) {
                retry.attempts = 0;
                if self.on_move.is_none() {
                    self.release_number();
                }
            }
            retry.back_off().await;
        }
    }

    /// Must the change be repeated under a new number, because it has had no effect?
    fn starts_again(&mut self, op: &Op, reply: &wire::MutateReply) -> bool {
        if self.volume.is_none() || !is_refused(reply, Refusal::LocksLost) {
            return self.is_withdrawn && is_refused(reply, Refusal::Stale);
        }
        self.shared.learn_lock_epochs(&reply.lock_epochs);
        let sent = std::mem::replace(&mut self.lock_epoch, self.shared.lock_epoch(self.volume));
        // A late change replaces no data.
        let may_rely_on_lock =
            self.late.is_none() && (op.written_file().is_some() || matches!(op, Op::Lock { .. }));
        // With the same epoch, the lost locks were those of other sessions.
        sent == self.lock_epoch || !may_rely_on_lock
    }

    async fn send_once(
        &self,
        retry: &mut RetryState<'_>,
        mut request: wire::MutateRequest,
    ) -> Result<Option<TimedReply<wire::MutateReply>>, ClientError> {
        request.sequence = self.sequence;
        request.uncertain = self.uncertain;
        request.lock_epoch = self.lock_epoch;
        request.group = put_group(self.group);
        request.slot_moves = retry.owner.moves();
        request.low_water = self.shared.low_water(self.domain());
        retry.send(|client, deadline, _| async move { client.mutate(&request, deadline).await }).await
    }

    fn holds_up_others(&self, began: Instant) -> bool {
        self.on_move.is_none()
            && self.shared.env.clock().now() >= began + WITHDRAW_AFTER
            && self.shared.is_short_of_numbers(self.domain())
            && plant!("uncertain-change-holds-the-window", true, false)
    }

    /// Lets the log decide about a change that the leader refuses, while an earlier attempt may still be on its way.
    ///
    /// A request under the same number names an inode that does not exist. The first of the two to be applied gives the
    /// reply to both. If that is [`Refusal::Stale`], nothing has changed, and the change can start again.
    async fn withdraw(
        &mut self,
        retry: &mut RetryState<'_>,
        change: &wire::MutateRequest,
    ) -> Result<(), ClientError> {
        let op = Op::SetAttr { inode: InodeId::unused_in(self.slot), change: AttrChange::default() };
        let request = wire::MutateRequest {
            session: change.session,
            slot: u32::from(self.slot.get()),
            op: Some((&op).into()),
            caller: change.caller.clone(),
            ..wire::MutateRequest::default()
        };
        self.uncertain = true;
        self.is_withdrawn = true;
        self.send_once(retry, request).await.map(drop)
    }

    /// Returns the reply, and whether the leader registered the created file as open.
    async fn send(
        &mut self,
        caller: &Caller,
        op: &Op,
        creating: Option<&PendingCreate>,
    ) -> Result<(Answered, bool), ClientError> {
        let (hold_number, hold_low_water) = creating.map_or((0, 0), PendingCreate::numbers);
        self.slot = op.slot();
        let map = self.shared.slots.map();
        let group = map.slots.owner(self.slot);
        let mut guard = caching::ChangeGuard::begin(&self.shared, group, op);
        let mut request = wire::MutateRequest {
            session: self.shared.id.0,
            slot: u32::from(self.slot.get()),
            slot_table_version: 0,
            op: Some(op.into()),
            caller: write_caller(caller),
            hold_number,
            hold_low_water,
            proofs: self.shared.proofs.op_tags(op),
            attached_volume: self.attached_volume.map_or(0, |volume| volume.get().into()),
            replacements: self.replacements.clone(),
            late: self.late.map(Into::into),
            accepts_unsafe: self.accepts_unsafe,
            ..wire::MutateRequest::default()
        };
        guard.describe(&mut request);
        let result = self.send_with_retries(request, (op, &mut guard), creating).await;
        match &result {
            Err(ClientError::NotReached { .. } | ClientError::NoSpace { .. } | ClientError::StoreFirst) => {
                guard.not_sent()
            }
            Err(ClientError::Unsupported { .. }) if !self.uncertain => guard.not_sent(),
            _ => {}
        }
        let TimedReply { reply, group, attempts, .. } = result?;
        self.shared.keep_proofs(reply.proofs);
        self.is_unsafe = reply.is_unsafe;
        if reply.pause_ms > 0 && !self.shared.is_recalled(op) {
            // Only the writer waits: the session's other changes continue.
            probe!("back pressure delays a commit");
            self.release_number();
            sleep(&self.shared.env, Duration::from_millis(reply.pause_ms).min(PAUSE_MAX)).await;
        }
        let answered = answered(reply.outcome, group, reply.index)?;
        if let (true, Ok(Answer::Attr(attr))) = (reply.held, &answered.outcome) {
            // The file's release and its delegation rely on this line, which the request has not named.
            let line = Ownership { group, epoch: reply.slot_moves.saturating_add(1) };
            if line.epoch > self.shared.slots.line_of(attr.inode).epoch {
                self.shared.learn(|map| map.follow(put_line(attr.inode.slot(), line)))?;
            }
        }
        // A retry may get an old cached reply, so ignore its leases.
        let mut granted = Granted::default();
        if attempts == 1 {
            granted = caching::granted(reply.lease_epoch, reply.leased, reply.attrs);
            granted.delegation = reply.delegated.then_some(true);
        }
        if matches!(op, Op::Batch(_)) {
            self.batch_leases = std::mem::take(&mut granted);
        }
        if self.late.is_some() {
            guard.not_sent();
        }
        guard.finish_change(op, &answered, &granted);
        Ok((answered, reply.held))
    }
}

fn is_refused(reply: &wire::MutateReply, refusal: Refusal) -> bool {
    let refused = reply.outcome.as_ref().filter(|outcome| matches!(outcome.kind, Some(Kind::Refusal(_))));
    matches!(refused.cloned().map(Outcome::try_from), Some(Ok(Err(found))) if found == refusal)
}

impl Drop for NumberedChange {
    fn drop(&mut self) {
        self.release_number();
    }
}

impl SessionShared {
    /// Does this commit write back a file whose delegation has ended? Another client waits only a few
    /// seconds for this write-back, so back pressure must not delay it.
    fn is_recalled(&self, op: &Op) -> bool {
        let (Op::Commit { inode, terms, .. }, Some(cache_owner)) = (op, &self.cache_owner) else {
            return false;
        };
        terms.delegated_since != 0
            && cache_owner.cache().delegated_at(*inode, self.env.clock().now()).is_none()
    }
}
