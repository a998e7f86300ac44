//! Reads the attributes of an inode in a view.

use super::nodes::{Known, Role};
use super::{TTL, shown, unexpected_answer};
use crate::adapter::{Adapter, MountRef, reply_empty, reply_xattr};
use crate::convert::FlagsArgument;
use crate::details::{self, DETAILS_XATTR};
use crate::xattrs::xattr_name;
use bytes::Bytes;
use fuser::{AccessFlags, INodeNo, ReplyAttr, ReplyData, ReplyEmpty, ReplyIoctl, ReplyXattr, Request};
use mooseng_client::mount::FsError;
use mooseng_core::history::{REMOVED_XATTR_PREFIX, TRASH_GAPS_XATTR, View};
use mooseng_core::namespace::{Access, AclSummary, Answer, Attr, Caller, Query, Refusal};
use std::ffi::OsStr;

async fn query(mount: &MountRef, caller: &Caller, known: Known, query: Query) -> Result<Answer, FsError> {
    let Role::Inode(view) = known.node.role else { return Err(Refusal::Invalid.into()) };
    mount.query_view(caller, view, &query).await
}

async fn current(mount: &MountRef, caller: &Caller, known: Known) -> Result<Attr, FsError> {
    let Role::Inode(view) = known.node.role else { return Ok(known.attr.ok_or(Refusal::Stale)?) };
    mount.view_attr(caller, view, &Query::GetAttr { inode: known.node.inode }).await
}

async fn last_sent(mount: &MountRef, caller: &Caller, known: Known) -> Result<Attr, FsError> {
    match known.attr {
        Some(attr) => Ok(attr),
        None => current(mount, caller, known).await,
    }
}

pub(super) async fn check(
    mount: MountRef,
    caller: Caller,
    known: Known,
    access: Access,
) -> Result<(), FsError> {
    if access.contains(Access::WRITE) {
        return Err(Refusal::ReadOnly.into());
    }
    if let Role::Inode(_) = known.node.role {
        query(&mount, &caller, known, Query::Access { inode: known.node.inode, access }).await?;
    }
    Ok(())
}

impl Adapter {
    pub(crate) fn get_view_attributes(&self, request: &Request, number: INodeNo, reply: ReplyAttr) {
        let work = |mount, caller, known: Known| async move {
            Ok((known.node, current(&mount, &caller, known).await?))
        };
        let kernel = self.kernel.clone();
        self.serve_view(request, number, work, move |result| match result {
            Ok((node, attr)) => {
                kernel.views.lock().nodes.update(number, attr);
                reply.attr(&TTL, &shown(number, node, &attr));
            }
            Err(error) => reply.error(error),
        });
    }

    pub(crate) fn check_view_access(
        &self,
        request: &Request,
        number: INodeNo,
        mask: AccessFlags,
        reply: ReplyEmpty,
    ) {
        let access = Access::new((mask.bits() & 7) as u8).unwrap_or_default();
        let work = move |mount, caller, known| check(mount, caller, known, access);
        self.serve_view(request, number, work, |result| reply_empty(reply, result));
    }

    pub(crate) fn read_view_link(&self, request: &Request, number: INodeNo, reply: ReplyData) {
        let work = |mount, caller, known: Known| async move {
            match query(&mount, &caller, known, Query::ReadLink { inode: known.node.inode }).await? {
                Answer::Target(target) => Ok(target),
                _ => Err(unexpected_answer()),
            }
        };
        self.serve_view(request, number, work, |result| match result {
            Ok(target) => reply.data(target.as_bytes()),
            Err(error) => reply.error(error),
        });
    }

    pub(crate) fn get_view_flags(
        &self,
        request: &Request,
        number: INodeNo,
        argument: &'static FlagsArgument,
        reply: ReplyIoctl,
    ) {
        let work = |mount, caller, known| async move { last_sent(&mount, &caller, known).await };
        self.serve_view(request, number, work, move |result| match result {
            Ok(attr) => reply.ioctl(0, &argument.encode(attr.flags)),
            Err(error) => reply.error(error),
        });
    }

    pub(crate) fn get_view_xattr(
        &self,
        request: &Request,
        number: INodeNo,
        name: &OsStr,
        size: u32,
        reply: ReplyXattr,
    ) {
        let name = (name != DETAILS_XATTR).then(|| xattr_name(name));
        let work = move |mount: MountRef, caller, known: Known| {
            let name = name.clone();
            async move {
                let attr = last_sent(&mount, &caller, known).await?;
                let Some(name) = name.transpose()? else {
                    let view = if let Role::Inode(view) = known.node.role { view } else { View::Trash };
                    return Ok(details::encode(view, &attr, mount.group_of(attr.inode)));
                };
                let may_exist = attr.may_have_xattrs
                    || [TRASH_GAPS_XATTR, REMOVED_XATTR_PREFIX]
                        .iter()
                        .any(|own| name.as_bytes().starts_with(own.as_bytes()));
                if !name.acl_kind().map_or(may_exist, |kind| attr.acls.has(kind)) {
                    return Err(Refusal::NoAttribute.into());
                }
                match query(&mount, &caller, known, Query::GetXattr { inode: attr.inode, name }).await? {
                    Answer::Value(value) => Ok(value),
                    _ => Err(unexpected_answer()),
                }
            }
        };
        self.serve_view(request, number, work, move |result| reply_xattr(reply, size, result));
    }

    pub(crate) fn list_view_xattrs(&self, request: &Request, number: INodeNo, size: u32, reply: ReplyXattr) {
        let work = |mount, caller, known| async move {
            let attr = last_sent(&mount, &caller, known).await?;
            if !attr.may_have_xattrs && attr.acls == AclSummary::NONE {
                return Ok(Bytes::new());
            }
            match query(&mount, &caller, known, Query::ListXattr { inode: attr.inode }).await? {
                Answer::XattrNames(names) => {
                    Ok(names.iter().flat_map(|name| [name.as_bytes(), b"\0"].concat()).collect())
                }
                _ => Err(unexpected_answer()),
            }
        };
        self.serve_view(request, number, work, move |result| reply_xattr(reply, size, result));
    }
}
