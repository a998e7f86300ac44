//! `--cache-dir`: opens the disk cache of a mount. If that fails, the mount works without one.

use super::request::MountRequest;
use mooseng_client::disk_cache::DiskCache;
use mooseng_core::env::Env;
use mooseng_core::id::ClusterId;
use mooseng_machine::{LogLevel, RealEnv};
use std::io;
use std::path::Path;
use std::time::Duration;
use tokio::task::spawn_blocking;
use tokio::time::timeout;

/// Includes the wait for the lock of an earlier mount.
const OPEN_MAX: Duration = Duration::from_secs(10);

pub(super) async fn open(env: &RealEnv, request: &MountRequest, cluster: ClusterId) -> Option<DiskCache> {
    // Every cluster uses the same slice IDs.
    let path = request.cache_directory.as_ref()?.join(format!("cluster-{}", cluster.0));
    let shown = path.display().to_string();
    let parent = env.clone();
    let why = match timeout(OPEN_MAX, spawn_blocking(move || open_directory(&parent, &path))).await {
        Ok(Ok(Ok(io))) => return Some(DiskCache::open(env, io, cluster, request.cache_bytes_max).await),
        Ok(Ok(Err(error))) => error.to_string(),
        _ => "the disk does not respond".to_owned(),
    };
    env.log(
        LogLevel::Warning,
        format_args!("cache-dir: {shown}: {why}; this mount has no disk cache, so specify another directory"),
    );
    None
}

fn open_directory(env: &RealEnv, path: &Path) -> io::Result<Env> {
    if path.ancestors().find(|above| above.exists()).is_some_and(mooseng_fuse::is_in_mount) {
        return Err(io::Error::other("is in a MooseNG mount"));
    }
    env.for_cache(path)
}
