//! What a client reports about itself to the root group's leader, for operators.

use super::{Session, SessionShared};
use crate::error::ClientError;
use mooseng_core::id::InodeId;
use mooseng_net::proto::metadata as wire;
use std::collections::BTreeMap;
use std::sync::{MutexGuard, PoisonError};

impl Session {
    /// Adds a directory of lost+found to the description. Returns false if it is there, or the client has none.
    pub(crate) fn add_lost_and_found(&self, directory: InodeId, path: &str) -> bool {
        self.shared.config.client.is_some()
            && self.shared.lost_and_found().insert(directory, path.into()).is_none()
    }

    pub(crate) fn remove_lost_and_found(&self, directory: InodeId) {
        self.shared.lost_and_found().remove(&directory);
    }

    /// Sends the description now.
    pub(crate) async fn describe(&self) -> Result<(), ClientError> {
        let request = &wire::KeepAliveRequest {
            session: self.shared.id.0,
            client: self.shared.description(),
            slot_map_version: self.shared.slots.map().version,
            group: 0,
            groups_left: self.shared.groups_left(),
        };
        self.shared
            .call(|client, deadline| async move { client.keep_alive(request, deadline).await })
            .await
            .map(drop)
    }
}

impl SessionShared {
    pub(super) fn description(&self) -> Option<wire::ClientInfo> {
        let client = self.config.client.clone()?;
        Some(wire::ClientInfo { lost_and_found: self.lost_and_found().values().cloned().collect(), ..client })
    }

    fn lost_and_found(&self) -> MutexGuard<'_, BTreeMap<InodeId, String>> {
        self.lost_and_found.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
