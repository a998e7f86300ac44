//! Shares a mount's handles among the users and claims that work through it. A handle's locks count for its tenant, too.

use super::sessions::MountSessions;
use super::{FsError, HandleId, Mount};
use mooseng_core::namespace::OPENS_MAX;
use mooseng_core::share::Tenant;
use mooseng_net::proto::metadata::TenantLimit;
use std::sync::Arc;
use std::time::Duration;

const REPORT_PAUSE: Duration = Duration::from_secs(1);

impl MountSessions {
    /// Lets the leader note a refusal for `status` and the audit log. No call waits for that.
    pub(super) fn report_refusal(self: &Arc<Self>, limit: TenantLimit, uid: Option<u32>) {
        let now = self.env.clock().now();
        let mut next = self.next_report.lock();
        if now < *next {
            return;
        }
        *next = now + REPORT_PAUSE;
        let sessions = self.clone();
        self.env.spawn("report a refusal", async move {
            if let Ok(session) = sessions.current().await {
                // The tenant has its error either way.
                let _ = session.report_refusal(limit, uid).await;
            }
        });
    }
}

impl Mount {
    /// Reports that a program which serves this mount has refused a tenant for a limit.
    pub fn report_refusal(&self, limit: TenantLimit, uid: Option<u32>) {
        self.sessions.report_refusal(limit, uid);
    }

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
        self.files
            .admit(tenant, OPENS_MAX)
            .inspect_err(|_| self.report_refusal(TenantLimit::OpenFiles, Some(tenant.uid)))?;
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
        self.directories
            .admit(tenant, usize::MAX)
            .inspect_err(|_| self.report_refusal(TenantLimit::OpenFiles, Some(tenant.uid)))?;
        open.await.inspect(|handle| self.directories.charge(*handle, tenant, self.root()))
    }
}
