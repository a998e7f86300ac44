//! `--cache-dir`: opens the disk cache of a mount. While its directory is unusable, every read is a miss.

use super::request::MountRequest;
use crate::cli::failure::{CliError, Result};
use mooseng_client::disk_cache::DiskCache;
use mooseng_core::id::ClusterId;
use mooseng_machine::{CacheLocation, RealEnv};
use std::io;
use std::path::Path;

/// The mount would hide such a directory.
pub(super) fn check_outside(request: &MountRequest, point: &Path) -> Result<()> {
    if request.cache_directory.as_ref().is_some_and(|path| path.starts_with(point)) {
        let error = request.settings.invalid("cache-dir", "is in the mount point", "a local directory");
        return Err(error.into());
    }
    Ok(())
}

pub(super) async fn open(
    env: &RealEnv,
    request: &MountRequest,
    cluster: ClusterId,
) -> Result<Option<DiskCache>> {
    let Some(directory) = &request.cache_directory else { return Ok(None) };
    // Every cluster uses the same slice IDs.
    let path = directory.join(format!("cluster-{}", cluster.0));
    let io = env
        .for_cache(CacheLocation { path, check: check_local })
        .map_err(|error| CliError::Other(format!("cannot start the threads of the disk cache: {error}")))?;
    Ok(Some(DiskCache::open(env, io, cluster, request.cache_bytes_max).await))
}

fn check_local(path: &Path) -> io::Result<()> {
    if path.ancestors().find(|above| above.exists()).is_some_and(mooseng_fuse::is_in_mount) {
        return Err(io::Error::other("is in a MooseNG mount"));
    }
    Ok(())
}
