//! Finds the directory of `mooseng mount --snapshot`.

use super::request::MountRequest;
use mooseng_client::SessionConfig;
use mooseng_client::mount::{FsError, Mount};
use mooseng_core::namespace::{Name, Refusal};
use mooseng_fuse::Subtree;
use mooseng_machine::RealEnv;
use mooseng_net::history::{SnapshotClient, SnapshotRoot};
use mooseng_net::hosts::LeaderRoute;
use std::sync::Arc;

/// `path` leads to the request's directory from the top of the export.
pub(super) async fn find(
    env: &RealEnv,
    request: &MountRequest,
    mount: Arc<Mount>,
    path: &[Name],
    snapshot: &str,
) -> Result<Subtree, String> {
    if !mount.has_views() {
        return Err("the export shows no snapshots; grant it with the option `history`".to_owned());
    }
    let missing = || format!("is in no snapshot `{snapshot}`; see `mooseng snapshot ls`");
    let name = Name::new(snapshot.to_owned()).map_err(|_| missing())?;
    // A snapshot outlives its root. Only the catalog has its path then, and only operators may read that.
    if mount.export().is_none() {
        let SessionConfig { servers, channel, .. } = request.config.session.clone();
        let route = LeaderRoute::new(env, servers, channel, request.timeout / 2).dividing_timeout();
        let root = SnapshotRoot::at(request.directory.to_bytes());
        if let Ok(found) = SnapshotClient::new(route).find(&root, &name).await {
            return Ok(Subtree::new(mount, found.root, Some(found.number)));
        }
    }
    match Subtree::find_in_snapshot(mount, path, &name).await {
        Err(FsError::Refused(Refusal::NotFound)) => Err(missing()),
        found => found.map_err(|error| error.to_string()),
    }
}
