//! Decides with which credentials a request runs.
//!
//! FUSE sends neither supplementary groups nor capabilities, and /proc does not show those that overlayfs or the NFS
//! server assume for one call. But the kernel has checked the request with them. So if the leader refuses what the
//! kernel has permitted, the caller has a privilege, and the request runs again as root.
//!
//! That holds only if both have judged the same attributes. The kernel refreshes them before it checks a mode or an
//! ACL (EACCES), but not before it compares the owner (EPERM). It also ignores a refresh that overlaps an
//! invalidation. So after another mount's change, an open or a change needs a capability that /proc shows.

use super::adapter::MountRef;
use super::process::{Capability, Process};
use mooseng_client::mount::FsError;
use mooseng_core::export::Squash;
use mooseng_core::id::InodeId;
use mooseng_core::namespace::{Caller, Op, Refusal};

/// The inodes whose owners the kernel has compared with the caller.
pub(super) enum Owners {
    /// It has checked only modes and ACLs.
    None,
    Of(InodeId),
    /// Those behind the names that this operation removes, and their directories, which may be sticky.
    OfNames(Box<Op>),
}

pub(super) struct Credentials {
    pub(super) caller: Caller,
    pub(super) process: Process,
    pub(super) owners: Owners,
}

impl Credentials {
    /// Runs `work` as the plain user. If that is refused, runs it with the user's groups, and then as root.
    pub(super) async fn run<T, F>(
        self,
        mount: MountRef,
        work: impl Fn(MountRef, Caller) -> F,
    ) -> Result<T, FsError>
    where
        F: Future<Output = Result<T, FsError>>,
    {
        let mut caller = self.caller.clone();
        loop {
            match work(mount.clone(), caller.clone()).await {
                Err(FsError::Refused(refusal)) if !caller.is_root() && self.depends_on_caller(refusal) => {
                    if caller.groups.is_empty() {
                        caller = self.process.add_groups(caller);
                    } else if Box::pin(self.is_privileged(&mount, refusal)).await? {
                        caller.uid = Caller::ROOT.uid;
                    } else {
                        return Err(refusal.into());
                    }
                }
                result => return result,
            }
        }
    }

    fn depends_on_caller(&self, refusal: Refusal) -> bool {
        refusal == Refusal::AccessDenied
            || refusal == Refusal::NotPermitted && !matches!(self.owners, Owners::None)
    }

    async fn is_privileged(&self, mount: &MountRef, refusal: Refusal) -> Result<bool, FsError> {
        if mount.export().is_some_and(|export| export.rule.squash != Squash::None) {
            return Ok(false);
        }
        match &self.owners {
            Owners::None => Ok(true),
            Owners::Of(inode) => self.has_passed_owner(mount, *inode).await,
            Owners::OfNames(op) => {
                // Another mount may put its file at a free name before the next attempt, in a sticky directory.
                let removes = matches!(**op, Op::Unlink { .. } | Op::Rmdir { .. } | Op::Rename { .. });
                let needs_all_names = removes
                    && refusal == Refusal::NotPermitted
                    && !self.process.has_over(Capability::Fowner, Caller::ROOT.uid);
                for entry in op.names() {
                    let Some((parent, name)) = entry else { continue };
                    let child = match mount.lookup(&Caller::ROOT, parent, name.clone()).await {
                        Err(FsError::Refused(Refusal::NotFound)) if needs_all_names => return Ok(false),
                        Err(FsError::Refused(Refusal::NotFound)) => continue,
                        found => found?.inode,
                    };
                    let is_same = mount.known().resolve(&(parent, name.clone())) == Some(child);
                    if !(is_same
                        && self.has_passed_owner(mount, parent).await?
                        && self.has_passed_owner(mount, child).await?)
                    {
                        return Ok(false);
                    }
                }
                Ok(true)
            }
        }
    }

    /// Does the kernel's check hold for the current owner?
    async fn has_passed_owner(&self, mount: &MountRef, inode: InodeId) -> Result<bool, FsError> {
        let current = mount.getattr(&Caller::ROOT, inode).await?;
        let is_known = mount.known().knows_permissions(&current);
        let overrides = |capability| self.process.has_over(capability, current.uid);
        Ok(is_known
            || [Capability::Chown, Capability::DacOverride, Capability::DacReadSearch, Capability::Fowner]
                .into_iter()
                .any(overrides))
    }
}
