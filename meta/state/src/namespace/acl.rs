//! ACLs: one record for each. An inode without any has no record, and is never looked up here.

use crate::{Inode, Namespace, Result};
use mooseng_core::id::InodeId;
use mooseng_core::namespace::rules::permission::WithAcl;
use mooseng_core::namespace::{Acl, AclKind, AclSummary, FileKind, Refusal};
use std::ops::Deref;

/// An inode with its access ACL, which is all that a permission check needs.
#[derive(Clone, Copy)]
pub(crate) struct InodeWithAcl<'a> {
    inode: &'a Inode,
    pub(crate) acl: Option<&'a Acl>,
}

impl Deref for InodeWithAcl<'_> {
    type Target = Inode;

    fn deref(&self) -> &Inode {
        self.inode
    }
}

impl<'a> From<InodeWithAcl<'a>> for WithAcl<'a> {
    fn from(inode: InodeWithAcl<'a>) -> Self {
        Self { permissions: inode.rights(), acl: inode.acl }
    }
}

impl Namespace {
    pub(crate) fn inode_with_acl(&self, id: InodeId) -> Result<InodeWithAcl<'_>> {
        let inode = self.inodes.get(&id).ok_or(Refusal::Stale)?;
        Ok(InodeWithAcl { inode, acl: self.stored_acl(id, inode, AclKind::Access) })
    }

    fn stored_acl(&self, id: InodeId, inode: &Inode, kind: AclKind) -> Option<&Acl> {
        inode.acls.has(kind).then(|| self.acls.get(&(id, kind))).flatten()
    }

    /// An inode's ACL, as programs see it.
    pub(crate) fn acl(&self, id: InodeId, inode: &Inode, kind: AclKind) -> Option<Acl> {
        let acl = self.stored_acl(id, inode, kind)?;
        Some(if kind == AclKind::Access { acl.with_mode(inode.mode) } else { acl.clone() })
    }

    /// Stores or removes an ACL. Returns the summary that the caller must store in the inode.
    #[must_use]
    pub(crate) fn store_acl(&mut self, id: InodeId, kind: AclKind, acl: Option<Acl>) -> AclSummary {
        match acl {
            Some(acl) if kind == AclKind::Access => self.acls.insert((id, kind), acl.with_mode(0)),
            Some(acl) => self.acls.insert((id, kind), acl),
            None => self.acls.remove(&(id, kind)),
        };
        self.acl_summary(id)
    }

    /// What an inode's ACL of this kind counts in quotas.
    pub(crate) fn acl_kib(&self, id: InodeId, kind: AclKind) -> u8 {
        self.acls.get(&(id, kind)).map_or(0, Acl::charged_kib)
    }

    pub(crate) fn acls_kib(&self, id: InodeId) -> u8 {
        AclKind::ALL.into_iter().map(|kind| self.acl_kib(id, kind)).sum()
    }

    fn acl_summary(&self, id: InodeId) -> AclSummary {
        AclSummary::of(
            self.acls.get(&(id, AclKind::Access)),
            self.acls.get(&(id, AclKind::Default)).is_some(),
        )
    }

    /// Checks that each ACL belongs to an inode that may have it, and that each inode's summary is correct.
    pub(crate) fn check_acls(&self) -> Result<(), String> {
        for ((id, kind), acl) in self.acls.iter() {
            let fits = self.inodes.get(id).is_some_and(|inode| match kind {
                AclKind::Access => inode.kind != FileKind::Symlink && acl.is_extended() && acl.mode() == 0,
                AclKind::Default => inode.is_directory(),
            });
            if !fits {
                return Err(format!("{id} does not exist, or cannot have this ACL: {kind:?}, {acl:?}"));
            }
        }
        match self.inodes.iter().find(|(id, inode)| inode.acls != self.acl_summary(**id)) {
            Some((id, _)) => Err(format!("{id}: the summary of its ACLs is wrong")),
            None => Ok(()),
        }
    }
}
