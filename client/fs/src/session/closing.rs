//! Ends a session at the root group, and returns its leases to the other groups.

use super::link::Target;
use super::retry::RetryState;
use super::{Session, SessionShared};
use crate::error::ClientError;
use futures::future::join_all;
use mooseng_core::id::GroupId;
use mooseng_core::plant;
use mooseng_net::convert::put_group;
use mooseng_net::proto::metadata::{CloseSessionRequest, MetadataClient};

impl Session {
    /// Ends the session, which releases its resources now instead of at expiry.
    ///
    /// After an error, the session is left to expire. Otherwise any open file would keep it alive for ever.
    pub async fn close(self) -> Result<(), ClientError> {
        let shared = &self.shared;
        let closed = shared.close_at(GroupId::ROOT).await;
        plant!("failed-close-keeps-the-session", (), closed.clone()?);
        let now = shared.env.clock().now();
        shared.lock().granted_until = now;
        shared.mark_lost(now).await;
        closed?;
        // The other groups cannot tell a close from an expiry, after which the client may still use its cache.
        if shared.cache_owner.is_some() && plant!("closed-session-keeps-its-leases", true, false) {
            let others = shared.groups_in_use().into_iter().filter(|group| *group != GroupId::ROOT);
            // After a failure, the leases expire.
            join_all(others.map(|group| shared.close_at(group))).await;
        }
        Ok(())
    }
}

impl SessionShared {
    async fn close_at(&self, group: GroupId) -> Result<(), ClientError> {
        let request = CloseSessionRequest { session: self.id.0, group: put_group(group) };
        let call = |client: MetadataClient, deadline, _| async move {
            client.close_session(&request, deadline).await
        };
        let mut retry = RetryState::new(self, Target::Group(group), self.end());
        retry.outlives_session = group != GroupId::ROOT;
        retry.run(call).await.map(drop)
    }
}
