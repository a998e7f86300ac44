//! One change, from the allocation of its sequence number to its reply.

use super::holding::PendingCreate;
use super::link::Target;
use super::retry::RetryState;
use super::{Answered, Hold, SessionShared, TimedReply, WITHOUT_LIMIT, answered, caching};
use crate::cache::Granted;
use crate::error::ClientError;
use mooseng_core::env::sleep;
use mooseng_core::id::{GroupId, Slot};
use mooseng_core::namespace::{Answer, Caller, Op};
use mooseng_core::time::Instant;
use mooseng_core::{plant, probe};
use mooseng_net::convert::{put_group, write_caller};
use mooseng_net::proto::metadata as wire;
use std::sync::Arc;
use std::time::Duration;

/// Max back pressure delay, whatever a server requests.
const PAUSE_MAX: Duration = Duration::from_secs(2);

/// A change with an allocated sequence number. Dropping it releases the number; a request already sent then
/// takes effect at most once.
pub struct NumberedChange {
    pub(super) shared: Arc<SessionShared>,
    pub(super) sequence: u64,
    /// Known once the change is sent.
    slot: Slot,
    /// The group that may have applied it.
    pub(super) group: GroupId,
    keeps_number: bool,
    /// An attempt without a reply may have been applied.
    pub(super) uncertain: bool,
    /// The deadline.
    end: Instant,
}

impl NumberedChange {
    pub(super) fn new(shared: Arc<SessionShared>, sequence: u64, end: Instant) -> Self {
        Self {
            shared,
            sequence,
            slot: Slot::default(),
            group: GroupId::ROOT,
            keeps_number: false,
            uncertain: false,
            end,
        }
    }

    /// Returns the sequence number and pins it, even if the change is refused and retried.
    pub fn keep_sequence(&mut self) -> u64 {
        self.keeps_number = true;
        self.sequence
    }

    /// Releases the sequence number and queues for a new one. Avoids a deadlock: this change may wait for
    /// another client, which in turn waits for a write-back that needs a number here.
    async fn queue_again(&mut self) -> Result<(), ClientError> {
        if self.keeps_number {
            return Ok(());
        }
        self.release_number();
        self.sequence = self.shared.take_number(self.end).await?;
        Ok(())
    }

    /// Lets the session's window of sequence numbers move past this change.
    fn release_number(&mut self) {
        if self.sequence != 0 {
            self.shared.release_number(std::mem::take(&mut self.sequence));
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
    /// number.
    async fn send_with_retries(
        &mut self,
        mut request: wire::MutateRequest,
        (op, guard): (&Op, &mut caching::ChangeGuard),
    ) -> Result<TimedReply<wire::MutateReply>, ClientError> {
        let shared = self.shared.clone();
        let mut retry = RetryState::new(&shared, Target::Slot(self.slot), self.end);
        retry.stays_with_owner = true;
        loop {
            request.sequence = self.sequence;
            (self.uncertain, self.group) = (retry.maybe_executed, retry.owner.group);
            request.uncertain = self.uncertain;
            let attempt = retry.attempt(|client, deadline, owner| {
                // Otherwise the new owner would recall this client's lease, whose return may wait for this change.
                if guard.move_to(owner.group, op) {
                    guard.describe(&mut request);
                }
                (request.group, request.slot_moves) = (put_group(owner.group), owner.moves());
                request.low_water = shared.lock().window.low_water();
                let request = request.clone();
                async move { client.mutate(&request, deadline).await }
            });
            if let Some(result) = attempt.await? {
                return Ok(result);
            }
            if plant!("refused-change-keeps-its-place", !retry.maybe_executed, false) {
                self.queue_again().await?;
                retry.attempts = 0;
            }
        }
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
        let slot = match op {
            // The slot goes into the log. Released formats have the source's there.
            Op::Rename { source_parent, .. } if map.slots.is_single() => source_parent.slot(),
            _ => self.slot,
        };
        let mut guard = caching::ChangeGuard::begin(&self.shared, group, op);
        let mut request = wire::MutateRequest {
            session: self.shared.id.0,
            slot: u32::from(slot.get()),
            slot_table_version: 0,
            op: Some(op.into()),
            caller: write_caller(caller),
            hold_number,
            hold_low_water,
            proofs: self.shared.proofs.op_tags(op),
            ..wire::MutateRequest::default()
        };
        guard.describe(&mut request);
        let result = self.send_with_retries(request, (op, &mut guard)).await;
        match &result {
            Err(ClientError::NotReached { .. } | ClientError::NoSpace { .. } | ClientError::StoreFirst) => {
                guard.not_sent()
            }
            Err(ClientError::Unsupported { .. }) if !self.uncertain => guard.not_sent(),
            _ => {}
        }
        let TimedReply { reply, group, attempts, .. } = result?;
        self.shared.keep_proofs(reply.proofs);
        if reply.pause_ms > 0 && !self.shared.is_recalled(op) {
            // Only the writer waits: the session's other changes continue.
            probe!("back pressure delays a commit");
            self.release_number();
            sleep(&self.shared.env, Duration::from_millis(reply.pause_ms).min(PAUSE_MAX)).await;
        }
        let answered = answered(reply.outcome, group, reply.index)?;
        // A retry may get an old cached reply, so ignore its leases.
        let mut granted = Granted::default();
        if attempts == 1 {
            granted = caching::granted(reply.lease_epoch, reply.leased, reply.attrs);
            granted.delegation = reply.delegated.then_some(true);
        }
        guard.finish_change(op, &answered, &granted);
        Ok((answered, reply.held))
    }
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
