//! Refuses the rmdir of a directory with entries by queries alone. As a change, it would end all leases on the directory.
//!
//! The kernel finds the other common refusals itself, from the names and permissions that it has looked up.

use super::{FsError, Mount};
use mooseng_core::id::{IdKind, InodeId};
use mooseng_core::namespace::rules::permission::{self, WithAcl};
use mooseng_core::namespace::{Acl, AclKind, Answer, Attr, Caller, Name, Op, Query, Refusal};
use mooseng_core::probe;

impl Mount {
    /// Fails if the leader would refuse the rmdir with [`Refusal::NotEmpty`]. Any other outcome is left to the change.
    pub(super) async fn check_rmdir(&self, caller: &Caller, op: &Op) -> Result<(), FsError> {
        let (Op::Rmdir { parent, name }, Some(cache)) = (op, self.cache()) else { return Ok(()) };
        let mut caller = caller.clone();
        if cache.resolve(*parent, name).is_some_and(|directory| cache.is_known_empty(directory))
            || self.export().is_some_and(|export| export.rule.admit(&mut caller, op).is_err())
        {
            return Ok(());
        }
        match self.has_only_entries_against(&caller, *parent, name).await {
            Ok(true) => {
                probe!("a rmdir fails without a change");
                Err(Refusal::NotEmpty.into())
            }
            Ok(false) | Err(FsError::Refused(_)) => Ok(()),
            Err(error) => Err(error),
        }
    }

    async fn has_only_entries_against(
        &self,
        caller: &Caller,
        parent: InodeId,
        name: &Name,
    ) -> Result<bool, FsError> {
        let before = self.lookup(caller, parent, name.clone()).await?;
        let directory = before.inode;
        if directory.kind() != IdKind::Directory || directory.volume() != parent.volume() {
            return Ok(false);
        }
        let first = Query::ReadDir { directory, cookie: 0, limit: 1 };
        let listed = self.sessions.query(&self.on_behalf_of(caller), &first).await?;
        let has_entry = matches!(listed, Answer::Entries { entries, .. } if !entries.is_empty());
        if !has_entry || !self.may_remove(caller, parent, &before).await? {
            return Ok(false);
        }
        // At one version, the directory has had this name and these entries throughout.
        let after = self.lookup(caller, parent, name.clone()).await?;
        Ok(after.inode == directory && after.version == before.version)
    }

    async fn may_remove(&self, caller: &Caller, parent: InodeId, child: &Attr) -> Result<bool, FsError> {
        let (attr, acl) = self.acl(parent, AclKind::Access).await?;
        let acl = acl.and_then(|value| Acl::decode(&value).ok()?);
        let directory = WithAcl { permissions: (&attr).into(), acl: acl.as_ref() };
        Ok(permission::may_remove(caller, directory, child).is_ok())
    }
}
