//! Lets a user warm, count or drop a file in the disk cache.

use super::{FsError, Mount};
use crate::file::{CacheAction, CacheStep};
use mooseng_core::id::InodeId;
use mooseng_core::namespace::{Access, Caller};

impl Mount {
    /// Acts on the committed bytes of a range that begins at `offset`. Like posix_fadvise(2), it needs read permission.
    pub async fn cache_step(
        &self,
        caller: &Caller,
        inode: InodeId,
        action: CacheAction,
        offset: u64,
    ) -> Result<CacheStep, FsError> {
        self.access(caller, inode, Access::READ).await?;
        Ok(self.open_files.cache_step(inode, action, offset).await?)
    }
}
