//! Creates the directories that several formats need.

use crate::field::ancestors;
use mooseng_core::env::{DiskError, Env};

/// Creates a directory and its parents, and makes their names durable.
pub(crate) async fn create_dir_durably(env: &Env, directory: &str) -> Result<(), DiskError> {
    env.disk().create_dir(directory).await?;
    for ancestor in ancestors(directory) {
        env.disk().sync_dir(ancestor).await?;
    }
    Ok(())
}
