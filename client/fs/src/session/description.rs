//! What a client reports about itself to the root group's leader, for operators.

use super::{Session, SessionShared};
use crate::error::ClientError;
use mooseng_core::env::sleep;
use mooseng_core::id::{GroupId, InodeId};
use mooseng_core::time::Instant;
use mooseng_net::proto::metadata as wire;
use std::sync::Weak;
use std::sync::atomic::Ordering;
use std::time::Duration;

const REPORT_PAUSE: Duration = Duration::from_secs(1);
/// An unchanged report is repeated after this time. A leader may be new, or have dropped it under load.
const REPORT_AGE_MAX: Duration = Duration::from_secs(20);

/// Sends the description whenever the open files have changed. No open or close waits for that.
pub(super) async fn report_open_files(session: Weak<SessionShared>) {
    let mut reported = None;
    let mut repeat_at = Instant::ZERO;
    while let Some(shared) = session.upgrade() {
        let env = shared.env.clone();
        let description = shared.description();
        if description != reported || env.clock().now() >= repeat_at {
            reported = match shared.keep_alive(GroupId::ROOT, description.clone()).await {
                Ok(_) => description,
                Err(ClientError::SessionLost) => return,
                Err(_) => None,
            };
            repeat_at = env.clock().now() + REPORT_AGE_MAX;
        }
        drop(shared);
        sleep(&env, REPORT_PAUSE).await;
    }
}

impl Session {
    /// Adds a directory of lost+found to the description. Returns false if it is there, or the client has none.
    pub(crate) fn add_lost_and_found(&self, directory: InodeId, path: &str) -> bool {
        self.shared.config.client.is_some()
            && self.shared.inherited.lost_and_found.lock().insert(directory, path.into()).is_none()
    }

    pub(crate) fn remove_lost_and_found(&self, directory: InodeId) {
        self.shared.inherited.lost_and_found.lock().remove(&directory);
    }

    /// Sends the description now.
    pub(crate) async fn describe(&self) -> Result<(), ClientError> {
        self.shared.keep_alive(GroupId::ROOT, self.shared.description()).await.map(drop)
    }

    /// Sends the description, with a user whom the client has refused. `uid` is not squashed yet.
    pub(crate) async fn report_refusal(
        &self,
        limit: wire::TenantLimit,
        uid: Option<u32>,
    ) -> Result<(), ClientError> {
        let mut client = self.shared.description().unwrap_or_default();
        client.set_refused_for(limit);
        client.refused_uid = uid.map(|uid| self.export().map_or(uid, |export| export.rule.squash_uid(uid)));
        self.shared.keep_alive(GroupId::ROOT, Some(client)).await.map(drop)
    }
}

impl SessionShared {
    fn description(&self) -> Option<wire::ClientInfo> {
        let mut client = self.config.client.clone()?;
        client.lost_and_found = self.inherited.lost_and_found.lock().values().cloned().collect();
        client.is_stalled = self.inherited.is_stalled.load(Ordering::Relaxed);
        client.open_files = self.cache_owner.is_some().then(|| self.holds().report());
        Some(client)
    }

    /// For a renewal, which has high priority only if it is small.
    pub(super) fn short_description(&self) -> Option<wire::ClientInfo> {
        let mut client = self.description()?;
        client.open_files = client.open_files.as_ref().map(wire::OpenFiles::without_lists);
        Some(client)
    }
}
