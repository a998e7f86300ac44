//! Shares a mount's handles among the users and claims that work through it. A handle's locks count for its tenant, too.

use super::{FsError, HandleId, Mount};
use mooseng_core::namespace::OPENS_MAX;
use mooseng_core::share::Tenant;

impl Mount {
    /// Are the subdirectories of its root claims, whose users must not harm each other?
    pub fn has_claims(&self) -> bool {
        self.sessions.export.as_ref().is_some_and(|export| export.rule.quotas)
    }

    /// Runs `open` unless the tenant has its share of the open files, and charges the handle to it.
    pub async fn open_for<T>(
        &self,
        tenant: Tenant,
        open: impl Future<Output = Result<T, FsError>>,
        handle_of: impl FnOnce(&T) -> HandleId,
    ) -> Result<T, FsError> {
        self.files.admit(tenant, OPENS_MAX)?;
        let opened = open.await?;
        let handle = handle_of(&opened);
        self.files.charge(handle, tenant, self.files.get(handle)?.open.inode());
        Ok(opened)
    }

    /// Like [`Self::open_for`], for a directory.
    pub async fn opendir_for(
        &self,
        tenant: Tenant,
        open: impl Future<Output = Result<HandleId, FsError>>,
    ) -> Result<HandleId, FsError> {
        self.directories.admit(tenant, usize::MAX)?;
        open.await.inspect(|handle| self.directories.charge(*handle, tenant, self.root()))
    }
}
