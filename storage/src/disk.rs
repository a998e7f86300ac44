//! Disk operations that several formats need. Most of them treat a missing file as a normal result.

use crate::field::ancestors;
use mooseng_core::env::{Disk, DiskError, Env, OpenMode};

pub(crate) type FileOf<E> = <<E as Env>::Disk as Disk>::File;

/// Creates a directory and its parents, and makes their names durable.
pub(crate) async fn create_dir_durably<E: Env>(env: &E, directory: &str) -> Result<(), DiskError> {
    env.disk().create_dir(directory).await?;
    for ancestor in ancestors(directory) {
        env.disk().sync_dir(ancestor).await?;
    }
    Ok(())
}

pub(crate) async fn open_if_exists<E: Env>(env: &E, path: &str) -> Result<Option<FileOf<E>>, DiskError> {
    if_exists(env.disk().open(path, OpenMode::Existing).await)
}

pub(crate) async fn remove_if_exists<E: Env>(env: &E, path: &str) -> Result<(), DiskError> {
    if_exists(env.disk().remove(path).await).map(drop)
}

/// Lists a directory. A missing directory counts as empty.
pub(crate) async fn list_if_exists<E: Env>(env: &E, directory: &str) -> Result<Vec<String>, DiskError> {
    if_exists(env.disk().list(directory).await).map(Option::unwrap_or_default)
}

fn if_exists<T>(result: Result<T, DiskError>) -> Result<Option<T>, DiskError> {
    match result {
        Err(DiskError::NotFound { .. }) => Ok(None),
        result => result.map(Some),
    }
}
