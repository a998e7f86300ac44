//! Disk operations that several formats need. Most of them treat a missing file as a normal result.

use crate::field::ancestors;
use mooseng_core::env::{DiskError, Env, File, OpenMode};
use std::sync::Arc;

/// Creates a directory and its parents, and makes their names durable.
pub(crate) async fn create_dir_durably(env: &Env, directory: &str) -> Result<(), DiskError> {
    env.disk().create_dir(directory).await?;
    for ancestor in ancestors(directory) {
        env.disk().sync_dir(ancestor).await?;
    }
    Ok(())
}

pub(crate) async fn open_if_exists(env: &Env, path: &str) -> Result<Option<Arc<dyn File>>, DiskError> {
    if_exists(env.disk().open(path, OpenMode::Existing).await)
}

pub(crate) async fn remove_if_exists(env: &Env, path: &str) -> Result<(), DiskError> {
    if_exists(env.disk().remove(path).await).map(drop)
}

/// Lists a directory. A missing directory counts as empty.
pub(crate) async fn list_if_exists(env: &Env, directory: &str) -> Result<Vec<String>, DiskError> {
    if_exists(env.disk().list(directory).await).map(Option::unwrap_or_default)
}

fn if_exists<T>(result: Result<T, DiskError>) -> Result<Option<T>, DiskError> {
    match result {
        Err(DiskError::NotFound { .. }) => Ok(None),
        result => result.map(Some),
    }
}
