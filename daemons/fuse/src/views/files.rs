//! Opens and reads the files of views.

use super::nodes::{Known, Role};
use crate::adapter::{Adapter, MountRef, reply_read};
use fuser::{Errno, FileHandle, FopenFlags, INodeNo, ReplyData, ReplyEmpty, ReplyOpen, Request};
use mooseng_client::mount::{AccessMode, FsError, ViewFile};
use mooseng_core::history::View;
use mooseng_core::namespace::{Access, Attr, Caller, Query, Refusal, SET_GID, SET_UID, XattrName};
use std::sync::Arc;

/// Root may have removed such a program because of a flaw, and cannot change it in a view.
async fn gives_privileges(
    mount: &MountRef,
    caller: &Caller,
    view: View,
    attr: Attr,
) -> Result<bool, FsError> {
    let is_set_id = attr.mode & (SET_UID | SET_GID) != 0;
    if is_set_id || !attr.may_have_xattrs {
        return Ok(is_set_id);
    }
    let query = Query::GetXattr { inode: attr.inode, name: XattrName::file_capabilities() };
    match Box::pin(mount.query_view(caller, view, &query)).await {
        Err(FsError::Refused(Refusal::NoAttribute)) => Ok(false),
        found => found.map(|_| true),
    }
}

impl Adapter {
    pub(crate) fn open_view_file(
        &self,
        request: &Request,
        number: INodeNo,
        mode: AccessMode,
        reply: ReplyOpen,
    ) {
        if mode.write {
            return reply.error(Errno::EROFS);
        }
        let is_root = request.uid() == Some(Caller::ROOT.uid);
        let access = if mode.execute { Access::EXECUTE } else { Access::READ };
        let work = move |mount: MountRef, caller, known: Known| async move {
            let Role::Inode(view) = known.node.role else { return Err(Refusal::IsDirectory.into()) };
            let file = mount.open_view(&caller, view, known.node.inode, access).await?;
            if mode.execute && !is_root && gives_privileges(&mount, &caller, view, file.attr()).await? {
                return Err(Refusal::AccessDenied.into());
            }
            Ok((view, file))
        };
        let kernel = self.kernel.clone();
        self.serve_view(request, number, work, move |result| {
            let (view, file) = match result {
                Ok(opened) => opened,
                Err(error) => return reply.error(error),
            };
            let mut tables = kernel.views.lock();
            tables.last_handle += 1;
            let handle = tables.last_handle;
            tables.files.insert(handle, Arc::new(file));
            drop(tables);
            let mut flags = FopenFlags::FOPEN_NOFLUSH;
            // A removed file may still change, through another name or an open handle.
            flags.set(FopenFlags::FOPEN_KEEP_CACHE, view != View::Trash);
            reply.opened(FileHandle(handle), flags);
        });
    }

    /// `None` for a live file.
    pub(crate) fn view_file(
        &self,
        number: INodeNo,
        handle: FileHandle,
    ) -> Result<Option<Arc<ViewFile>>, FsError> {
        if !self.is_view(number) {
            return Ok(None);
        }
        self.view_node(number)?;
        self.kernel.views.lock().files.get(&handle.0).cloned().map(Some).ok_or(FsError::BadHandle)
    }

    pub(crate) fn read_view_file(
        &self,
        request: &Request,
        number: INodeNo,
        handle: FileHandle,
        offset: u64,
        size: u32,
        reply: ReplyData,
    ) {
        let work = move |_, _, file: Option<Arc<ViewFile>>| async move {
            file.ok_or(FsError::BadHandle)?.read(offset, size as usize).await
        };
        self.serve_with(request, self.view_file(number, handle), work, |result| reply_read(reply, result));
    }

    pub(crate) fn release_view_file(&self, handle: FileHandle, reply: ReplyEmpty) {
        let _runtime = self.runtime.enter();
        self.kernel.views.lock().files.remove(&handle.0);
        reply.ok();
    }
}
