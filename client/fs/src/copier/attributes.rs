//! Gives a copy the attributes of its source.

use super::{Attribute, Copier, Files, Found, Status, Task, unless};
use crate::mount::FsError;
use bytes::Bytes;
use mooseng_core::namespace::{AclKind, FileKind, InodeFlags, Refusal, SET_GID, SET_UID, XattrName};
use std::collections::BTreeMap;

impl<F: Files> Copier<'_, F> {
    /// Copies all but the class and the flags. The inner error is of an extended attribute that the copy can do without.
    ///
    /// The owner comes first, because its change clears capabilities and set-id bits.
    pub(super) async fn copy_attributes(
        &self,
        source: &Found<F::Node>,
        target: &F::Node,
        current: &Status,
    ) -> Result<Result<(), FsError>, FsError> {
        let wanted = &source.status;
        let mode = self.copy_owner(wanted, target, current).await?;
        let mut present = self.xattrs(target, current).await?;
        let mut changes = Vec::new();
        for (name, value) in self.xattrs(&source.node, wanted).await? {
            if present.remove(&name).as_ref() != Some(&value) {
                changes.push((name, Some(value)));
            }
        }
        // A new inode has inherited ACLs, and may have got a security label.
        present.retain(|name, _| self.task == Task::Rollback || name.acl_kind().is_some());
        changes.extend(present.into_keys().map(|name| (name, None)));
        // An ACL may take the permission to set the others.
        changes.sort_by_key(|(name, _)| name.acl_kind().is_some());
        let keeps_mode = changes.is_empty() && mode == current.mode;
        let mut refused = Ok(());
        for (name, value) in changes {
            let is_acl = name.acl_kind().is_some();
            match self.files.set(target, Attribute::Xattr(name, value)).await {
                Err(error) if is_acl || self.task.is_ended_by(&error) => return Err(error),
                result => refused = refused.and(result),
            }
        }
        if !keeps_mode && wanted.kind != FileKind::Symlink {
            self.files.set(target, Attribute::Mode(mode)).await?;
        }
        self.files.set(target, Attribute::Times { atime: wanted.atime, mtime: wanted.mtime }).await?;
        Ok(refused)
    }

    /// Returns the mode for the copy. A program must not run as another user or group than its source.
    async fn copy_owner(&self, wanted: &Status, target: &F::Node, current: &Status) -> Result<u16, FsError> {
        if (wanted.uid, wanted.gid) == (current.uid, current.gid) {
            return Ok(wanted.mode);
        }
        for uid in [Some(wanted.uid), None] {
            let owner = Attribute::Owner { uid, gid: Some(wanted.gid) };
            if unless(Refusal::NotPermitted, self.files.set(target, owner).await)?.is_some() {
                break;
            }
        }
        // An export may have squashed the new owner.
        let now = self.files.status(target).await?;
        if (wanted.uid, wanted.gid) == (now.uid, now.gid) {
            return Ok(wanted.mode);
        }
        self.report().other_owners += 1;
        Ok(if wanted.is_directory() { wanted.mode } else { wanted.mode & !(SET_UID | SET_GID) })
    }

    pub(super) async fn copy_class(
        &self,
        wanted: &Status,
        target: &F::Node,
        current: &Status,
    ) -> Result<(), FsError> {
        if let Some((wanted, current)) = wanted.class.zip(current.class)
            && wanted != current
            && unless(Refusal::NotPermitted, self.files.set(target, Attribute::Class(wanted)).await)?
                .is_none()
        {
            self.report().other_classes += 1;
        }
        Ok(())
    }

    pub(super) async fn copy_flags(&self, wanted: &Status, target: &F::Node) -> Result<(), FsError> {
        if wanted.flags == InodeFlags::NONE {
            return Ok(());
        }
        self.files.set(target, Attribute::Flags(wanted.flags)).await
    }

    pub(super) async fn have_same_permissions(
        &self,
        one: &Found<F::Node>,
        other: &Found<F::Node>,
    ) -> Result<bool, FsError> {
        let [first, second] = [one.status, other.status].map(|status| (status.uid, status.gid, status.mode));
        Ok(first == second && self.access_acl(one).await? == self.access_acl(other).await?)
    }

    /// May further users than its owner list or search `new`, who could not do so in `old`?
    pub(super) async fn admits_more(
        &self,
        new: &Found<F::Node>,
        old: &Found<F::Node>,
    ) -> Result<bool, FsError> {
        const LIST_AND_SEARCH: u16 = 0o055;
        let [new_bits, old_bits] = [new, old].map(|found| found.status.mode & LIST_AND_SEARCH);
        if new_bits == 0 || old_bits == LIST_AND_SEARCH {
            return Ok(false);
        }
        Ok(new_bits & !old_bits != 0
            || new.status.gid != old.status.gid
            || self.access_acl(new).await? != self.access_acl(old).await?)
    }

    pub(super) async fn access_acl(&self, found: &Found<F::Node>) -> Result<Option<Bytes>, FsError> {
        Ok(self.xattrs(&found.node, &found.status).await?.remove(&XattrName::from(AclKind::Access)))
    }

    pub(super) async fn xattrs(
        &self,
        node: &F::Node,
        status: &Status,
    ) -> Result<BTreeMap<XattrName, Bytes>, FsError> {
        if !status.may_have_xattrs {
            return Ok(BTreeMap::new());
        }
        Ok(BTreeMap::from_iter(self.files.xattrs(node).await?))
    }
}
