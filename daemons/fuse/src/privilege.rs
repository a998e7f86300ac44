//! Decides with which credentials a request runs.
//!
//! FUSE sends neither supplementary groups nor capabilities, and /proc does not show those that overlayfs or the NFS
//! server assume for one call. But the kernel has checked the request with them. So if the leader refuses what the
//! kernel has permitted, the caller has a privilege, and the request runs again as root.
//!
//! That holds only if both have judged the same permissions. Another mount may change them after the kernel's check,
//! and the kernel may go on with outdated ones. So a request runs as root only if, for each inode that decides it,
//!
//! - /proc shows the capability that overrides the refusal, or
//! - the kernel has seen no other owner, mode and ACL, and the leader has refused the caller at that very version.

use super::adapter::MountRef;
use super::process::{Capability, Process};
use fuser::INodeNo;
use mooseng_client::mount::FsError;
use mooseng_core::export::Squash;
use mooseng_core::id::InodeId;
use mooseng_core::namespace::{AclKind, Caller, Op, Refusal, XattrNamespace};

/// Max attempts of a request whose inodes keep changing.
const ATTEMPTS_MAX: u32 = 16;

/// What the kernel has checked before it sent a request.
pub(super) enum Checked {
    Nothing,
    /// The permission to read or search this inode.
    Read(INodeNo),
    /// The permission to write or execute it.
    Use(INodeNo),
    /// The permissions and owners of all inodes of this change.
    Change(Box<Op>),
    /// The permission to read an inode of a snapshot. Only a capability that /proc shows counts.
    Past {
        owner: u32,
    },
}

/// The versions at which the leader must refuse the caller to prove a privilege.
type Versions = Vec<(InodeId, u64)>;

pub(super) struct Credentials {
    pub(super) caller: Caller,
    pub(super) process: Process,
    pub(super) checked: Checked,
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
        let mut before = Versions::new();
        let mut attempts = 0;
        loop {
            let result = work(mount.clone(), caller.clone()).await;
            let Err(FsError::Refused(refusal)) = result else { return result };
            attempts += 1;
            if caller.is_root() || !self.depends_on_caller(refusal) || attempts == ATTEMPTS_MAX {
                return result;
            }
            if caller.groups.is_empty() {
                caller = self.process.add_groups(caller);
                continue;
            }
            match Box::pin(self.versions_to_refuse(&mount, refusal)).await? {
                None => return result,
                Some(versions) if versions == before => caller.uid = Caller::ROOT.uid,
                Some(versions) => before = versions,
            }
        }
    }

    fn depends_on_caller(&self, refusal: Refusal) -> bool {
        refusal == Refusal::AccessDenied
            || refusal == Refusal::NotPermitted && matches!(self.checked, Checked::Change(_))
    }

    /// `None` if the kernel's check proves nothing. Omits the inodes over which the caller shows the capability.
    async fn versions_to_refuse(
        &self,
        mount: &MountRef,
        refusal: Refusal,
    ) -> Result<Option<Versions>, FsError> {
        if mount.export().is_some_and(|export| export.rule.squash != Squash::None) {
            return Ok(None);
        }
        let Some(inodes) = self.checked_inodes(mount, refusal).await? else { return Ok(None) };
        let mut versions = Versions::new();
        for inode in inodes {
            let (current, acl) = mount.acl(inode, AclKind::Access).await?;
            if self.shows_capability(refusal, current.uid) {
                continue;
            }
            if !mount.known().knows_permissions(&current, acl.as_ref()) {
                return Ok(None);
            }
            versions.push((inode, current.version));
        }
        Ok(Some(versions))
    }

    /// `None` if the request may affect an inode that the kernel has not checked.
    async fn checked_inodes(
        &self,
        mount: &MountRef,
        refusal: Refusal,
    ) -> Result<Option<Vec<InodeId>>, FsError> {
        let op = match &self.checked {
            Checked::Nothing => return Ok(None),
            Checked::Past { owner } => return Ok(self.shows_capability(refusal, *owner).then(Vec::new)),
            Checked::Read(number) | Checked::Use(number) => return Ok(Some(vec![mount.inode(*number)?])),
            Checked::Change(op) => op,
        };
        let mut inodes = Vec::from_iter(op.inodes().into_iter().flatten());
        for entry in op.names() {
            let Some((parent, name)) = entry else { continue };
            let child = match mount.lookup(&Caller::ROOT, parent, name.clone()).await {
                Err(FsError::Refused(Refusal::NotFound)) => None,
                found => Some(found?.inode),
            };
            let is_checked = match child {
                Some(_) => mount.known().resolve(&(parent, name.clone())) == child,
                // Another mount may put its file at a free name before the next attempt, in a sticky directory.
                None => refusal == Refusal::AccessDenied || self.shows_capability(refusal, Caller::ROOT.uid),
            };
            if !is_checked {
                return Ok(None);
            }
            inodes.extend(child);
        }
        Ok(Some(inodes))
    }

    fn shows_capability(&self, refusal: Refusal, owner: u32) -> bool {
        let has = |capability| self.process.has_over(capability, owner);
        match &self.checked {
            Checked::Change(op) if refusal == Refusal::NotPermitted => has(match &**op {
                Op::SetAttr { change, .. } if change.uid.or(change.gid).is_some() => Capability::Chown,
                Op::SetXattr { name, .. } | Op::RemoveXattr { name, .. }
                    if matches!(name.space(), XattrNamespace::Trusted | XattrNamespace::Security) =>
                {
                    Capability::SysAdmin
                }
                _ => Capability::Fowner,
            }),
            Checked::Read(_) | Checked::Past { .. } => {
                has(Capability::DacReadSearch) || has(Capability::DacOverride)
            }
            _ => has(Capability::DacOverride),
        }
    }
}
