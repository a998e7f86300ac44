//! Serves ACLs to the kernel, which checks permissions with them.
//!
//! The kernel caches an ACL, or its absence, without a time limit, until it refreshes or invalidates the inode's
//! attributes. So it may keep only replies that a lease covers.

use super::adapter::{Adapter, MountRef, reply_xattr};
use super::process::Process;
use fuser::{Errno, INodeNo, ReplyXattr, Request};
use mooseng_core::namespace::AclKind;

impl Adapter {
    pub(super) fn get_acl(
        &self,
        request: &Request,
        number: INodeNo,
        kind: AclKind,
        size: u32,
        reply: ReplyXattr,
    ) {
        let (process, kernel) = (Process::of(request), self.kernel.clone());
        let was_absent = kind == AclKind::Access && kernel.was_sent_without_acl(number);
        let work = move |mount: MountRef, _| async move {
            // Without a lease, a permission check has just fetched the attributes, so it needs no second query.
            if was_absent && !process.may_read_xattr().await {
                return Ok((None, None));
            }
            let inode = mount.inode(number)?;
            let found = mount.acl(inode, kind).await.map(|(committed, value)| (Some(committed), value));
            mount.or_removed(inode, found, |_| Ok((None, None)))
        };
        let mount = self.mount.clone();
        self.serve(request, work, move |result| match result {
            Ok((committed, value)) => {
                if let (AclKind::Access, Ok(inode)) = (kind, mount.inode(number)) {
                    mount.known().sent_acl(inode, value.as_ref());
                }
                let mut guard = kernel.begin_reply();
                if !committed
                    .is_some_and(|committed| mount.is_leased(&committed) && guard.acl(committed.inode))
                {
                    // The kernel uses a reply that overlaps an invalidation once, and does not cache it.
                    kernel.drop_attributes(number);
                }
                reply_xattr(reply, size, value.ok_or(Errno::NO_XATTR));
            }
            Err(error) => reply.error(error),
        });
    }
}
