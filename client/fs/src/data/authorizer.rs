//! Capabilities for calls to chunk servers. An expired one is replaced without an error.

use super::servers::ServerChannels;
use crate::error::ClientError;
use futures::future::BoxFuture;
use mooseng_core::capability::{PartAccess, PartRight};
use mooseng_core::env::timeout;
use mooseng_core::id::SliceId;
use mooseng_core::namespace::Refusal;
use mooseng_net::rpc::{CallError, Code};

/// Provides the capabilities of a mount with an export, or of a compaction worker.
pub trait Authorizer: Send + Sync + 'static {
    /// The capability that was received last, if any.
    fn known(&self, access: PartAccess) -> Option<u64>;

    /// Requests a capability from the leader. `None` if the leader refuses this slice.
    fn fetch(&self, access: PartAccess) -> BoxFuture<'_, Result<Option<u64>, ClientError>>;

    /// Keeps the XOR of the receipts of a new slice's parts, for its commit. Only an export needs it.
    fn keep_receipt(&self, _slice: SliceId, _receipt: u64) {}
}

impl ServerChannels {
    /// The capability for a call that is not repeated if it fails.
    pub(super) fn known_capability(&self, access: PartAccess) -> u64 {
        self.authorizer.as_ref().and_then(|authorizer| authorizer.known(access)).unwrap_or(0)
    }

    /// Makes a call with a capability, and again with a new one if the server refuses it. The outer error is the
    /// leader's, and holds for every server.
    pub(super) async fn authorized<T, F>(
        &self,
        access: PartAccess,
        call: impl Fn(u64) -> F,
    ) -> Result<Result<T, CallError>, Refusal>
    where
        F: Future<Output = Result<T, CallError>>,
    {
        let Some(authorizer) = &self.authorizer else { return Ok(call(0).await) };
        if let Some(capability) = authorizer.known(access) {
            match call(capability).await {
                Err(CallError::Status(status)) if status.code == Code::Denied => {}
                result => return Ok(result),
            }
        }
        match timeout(&self.env, self.config.put_timeout, authorizer.fetch(access)).await {
            Ok(Ok(Some(capability))) => Ok(call(capability).await),
            Ok(Err(ClientError::Denied { .. })) => Err(Refusal::AccessDenied),
            // The slice was granted to a session that has ended.
            Ok(Ok(None) | Err(ClientError::SessionLost)) if access.right == PartRight::Write => {
                Err(Refusal::NotPending)
            }
            _ => Ok(Err(CallError::Unreachable("the leader has issued no capability".to_owned()))),
        }
    }
}
