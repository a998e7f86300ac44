//! Requests for extended attributes. The kernel checks the capabilities for `trusted.` and `security.`, except in a
//! listing.

use super::adapter::{Adapter, MountRef, reply_empty, reply_xattr};
use super::cache_control::CACHE_XATTR_PREFIX;
use super::convert::xattr_mode;
use super::details::{self, DETAILS_XATTR, PURGE_XATTR, SPACE_XATTR};
use super::privilege::Checked;
use super::process::{Capability, Process};
use super::sync::SYNC_XATTR;
use bytes::Bytes;
use fuser::{INodeNo, ReplyEmpty, ReplyXattr, Request, XattrFlags};
use mooseng_client::mount::FsError;
use mooseng_client::write_behind::WriteBehind;
use mooseng_core::history::View;
use mooseng_core::id::InodeId;
use mooseng_core::namespace::{AclKind, Caller, Op, Refusal, XattrName, XattrNamespace};
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;

/// Shows the mode of the mount, which `mooseng bench` names.
const WRITE_BEHIND_XATTR: &str = "system.mooseng.write-behind";

pub(super) fn xattr_name(name: &OsStr) -> Result<XattrName, FsError> {
    Ok(XattrName::new(Bytes::copy_from_slice(name.as_bytes()))?)
}

/// Decodes setxattr(2).
pub(super) fn xattr_change(
    inode: InodeId,
    name: &OsStr,
    value: &[u8],
    flags: XattrFlags,
) -> Result<Op, FsError> {
    let mode = xattr_mode(flags).ok_or(Refusal::Invalid)?;
    Ok(Op::SetXattr { inode, name: xattr_name(name)?, value: Bytes::copy_from_slice(value), mode })
}

impl Adapter {
    pub(super) fn get_xattr(
        &self,
        request: &Request,
        number: INodeNo,
        name: &OsStr,
        size: u32,
        reply: ReplyXattr,
    ) {
        if name == SYNC_XATTR {
            return self
                .sync_all(request, move |result| reply_xattr(reply, size, result.map(|()| Bytes::new())));
        }
        if name == WRITE_BEHIND_XATTR {
            let mode = if self.mount.write_behind() == WriteBehind::Off { "off" } else { "on" };
            return reply_xattr(reply, size, Ok(Bytes::from(mode)));
        }
        if self.is_view(number) {
            return self.get_view_xattr(request, number, name, size, reply);
        }
        if name == PURGE_XATTR && self.mount.has_views() {
            let work = |mount: MountRef, _| async move {
                Ok(Bytes::from_iter(
                    mount.last_early_purge().await?.iter().flat_map(|time| time.0.to_le_bytes()),
                ))
            };
            return self.serve(request, work, move |result| reply_xattr(reply, size, result));
        }
        if name == SPACE_XATTR {
            let work = move |mount: MountRef, _| async move {
                let space = mount.restore_space(mount.inode(number)?).await?;
                let words = [space.shares_data.into(), space.bytes_max];
                Ok(Bytes::copy_from_slice(words.map(u64::to_le_bytes).as_flattened()))
            };
            return self.serve(request, work, move |result| reply_xattr(reply, size, result));
        }
        if name == DETAILS_XATTR {
            let work = move |mount: MountRef, caller| async move {
                let attr = mount.getattr(&caller, mount.inode(number)?).await?;
                Ok(details::encode(View::Live, &attr, mount.group_of(attr.inode)))
            };
            return self.serve(request, work, move |result| reply_xattr(reply, size, result));
        }
        if let Some(command) = name.to_str().and_then(|name| name.strip_prefix(CACHE_XATTR_PREFIX)) {
            return self.control_cache(request, number, command, size, reply);
        }
        let name = xattr_name(name);
        if let Some(kind) = name.as_ref().ok().and_then(XattrName::acl_kind) {
            return self.get_acl(request, number, kind, size, reply);
        }
        let work = move |mount: MountRef, caller, name: XattrName| async move {
            let inode = mount.inode(number)?;
            let caller =
                if name.space() == XattrNamespace::Trusted { mount.on_behalf_of(&caller) } else { caller };
            let value = mount.getxattr(&caller, inode, name).await;
            mount.or_removed(inode, value, |_| Err(Refusal::NoAttribute.into()))
        };
        self.serve_checked(request, Checked::Read(number), name, work, move |result| {
            reply_xattr(reply, size, result)
        });
    }

    pub(super) fn list_xattrs(&self, request: &Request, number: INodeNo, size: u32, reply: ReplyXattr) {
        if self.is_view(number) {
            return self.list_view_xattrs(request, number, size, reply);
        }
        let process = Process::of(request);
        let work = move |mount: MountRef, caller: Caller| async move {
            let inode = mount.inode(number)?;
            let all = mount.listxattr(&mount.on_behalf_of(&caller), inode).await;
            let all = mount.or_removed(inode, all, |_| Ok(Bytes::new()))?;
            let has_trusted = all.split(|byte| *byte == 0).any(|name| name.starts_with(b"trusted."));
            if !has_trusted || process.has(Capability::SysAdmin) {
                return Ok(all);
            }
            mount.listxattr(&caller, inode).await
        };
        self.serve(request, work, move |result| reply_xattr(reply, size, result));
    }

    /// The value is a redundancy, the name of a class, or its number.
    pub(super) fn set_class(&self, request: &Request, number: INodeNo, value: &[u8], reply: ReplyEmpty) {
        let process = Process::of(request);
        let work = move |mount: MountRef, caller: Caller, text: String| async move {
            let inode = mount.inode(number)?;
            let class = match text.parse() {
                Ok(class) => class,
                Err(_) => mount.classes().await?.parse(&text).map_err(|_| Refusal::Invalid)?,
            };
            // The root of a container is a tenant.
            if caller.is_root() && !process.has(Capability::SysAdmin) {
                return Err(Refusal::NotPermitted.into());
            }
            mount.check_keeps_key(inode, class).await?;
            mount.change(&caller, &Op::SetClass { inode, class }).await.map(drop)
        };
        // The kernel checks no permission for `system.` attributes, so a refusal proves no privilege.
        let text = String::from_utf8_lossy(value).into_owned();
        self.serve_with(request, Ok(text), work, |result| reply_empty(reply, result));
    }

    pub(super) fn change_xattr(&self, request: &Request, op: Result<Op, FsError>, reply: ReplyEmpty) {
        let process = Process::of(request);
        let work = move |mount: MountRef, caller, op: Op| async move {
            if matches!(&op, Op::RemoveXattr { name, .. } if *name == XattrName::file_capabilities()) {
                // The kernel also asks for this before a write, which goes on only after EOPNOTSUPP. Its commit then
                // removes them.
                return match mount.change(&mount.on_behalf_of(&caller), &op).await {
                    Err(FsError::Refused(Refusal::NotPermitted)) => Err(FsError::Unsupported),
                    result => result.map(drop),
                };
            }
            // As with chmod, the caller's groups decide whether an access ACL clears the set-gid bit.
            let caller =
                if op.acl_kind() == Some(AclKind::Access) { process.add_groups(caller) } else { caller };
            mount.change(&caller, &op).await.map(drop)
        };
        self.serve_change(request, op, work, |result| reply_empty(reply, result));
    }
}
