//! Waiting for a file lock in the leader's queue.

use super::retry::Attempt;
use super::{Session, SessionShared, answered};
use crate::error::ClientError;
use futures::future::{Either, select};
use mooseng_core::env::sleep;
use mooseng_core::id::{GroupId, InodeId};
use mooseng_core::namespace::{FileLock, Outcome, Refusal};
use mooseng_net::convert::put_group;
use mooseng_net::proto::metadata as wire;
use std::pin::pin;
use std::time::Duration;

/// The leader replies within two seconds, even if the lock is not free yet.
const CALL_TIMEOUT: Duration = Duration::from_secs(3);
/// Pause after an unsuccessful call.
const PAUSE: Duration = Duration::from_millis(100);

impl Session {
    /// Waits without a timeout until the lock is free; acquiring it takes a separate change. Refused as a
    /// deadlock if the owner would wait for itself. A call with the same `number` keeps its queue position.
    pub async fn wait_for_lock(
        &self,
        number: u64,
        inode: InodeId,
        lock: &FileLock,
    ) -> Result<Outcome, ClientError> {
        let (session, lock) = (self.id().0, Some(lock.into()));
        let proofs = self.shared.proofs.file_tags([inode]);
        let mut request =
            wire::WaitForLockRequest { session, number, inode: inode.raw(), lock, proofs, group: 0 };
        let env = &self.shared.env;
        loop {
            let sent_at = env.clock().now();
            let group = self.shared.slots.owner_of(inode);
            request.group = put_group(group);
            match self.shared.poll_lock(group, &request).await? {
                Some(Err(Refusal::Locked)) | None => {}
                Some(outcome) => return Ok(outcome),
            }
            // A leader with many waiters replies immediately, but keeps the queue position.
            if env.clock().now().since(sent_at) < PAUSE {
                sleep(env, PAUSE).await;
            }
        }
    }
}

impl SessionShared {
    /// `None`: this server did not reply; try again.
    async fn poll_lock(
        &self,
        group: GroupId,
        request: &wire::WaitForLockRequest,
    ) -> Result<Option<Outcome>, ClientError> {
        let (server, client) = self.client(group)?;
        let rerouted = self.rerouted(group);
        let deadline = self.env.clock().now() + CALL_TIMEOUT;
        let call = match select(pin!(client.wait_for_lock(request, deadline)), rerouted).await {
            Either::Left((call, _)) => call,
            // A new leader does not inherit the wait queues.
            Either::Right(_) => return Ok(None),
        };
        match self.classify(call) {
            Attempt::Answered(reply) => {
                self.with_link(group, |link, _| link.route.hit());
                Ok(Some(answered(reply.outcome, group, 0)?.outcome))
            }
            Attempt::Fatal(error) => {
                if error == ClientError::SessionLost {
                    self.mark_lost(self.env.clock().now()).await;
                }
                Err(error)
            }
            Attempt::Redirected { .. } => Ok(None),
            Attempt::NoSpace(_) => {
                sleep(&self.env, PAUSE).await;
                Ok(None)
            }
            Attempt::Missed { miss, .. } => {
                self.offer_relay(&server, &miss);
                let wait = self.reroute(group, |link, rng| link.route.miss(&server, miss, rng));
                sleep(&self.env, wait.max(PAUSE)).await;
                Ok(None)
            }
        }
    }
}
