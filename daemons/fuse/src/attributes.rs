//! Requests that read or set the attributes of an inode.

use super::adapter::{Adapter, MountRef};
use super::process::Process;
use super::size_checks::SizeCheck;
use crate::{growth, moves};
use fuser::{FileHandle, INodeNo, ReplyAttr, Request};
use mooseng_client::mount::HandleId;
use mooseng_core::id::InodeId;
use mooseng_core::namespace::{
    Access, Attr, AttrChange, Caller, FileKind, NewTime, Op, Refusal, SET_GID, without_set_id,
};
use mooseng_core::time::WallTime;

impl Adapter {
    /// The kernel names a handle if it needs the size for a read or a seek.
    pub(super) fn get_attributes(
        &self,
        request: &Request,
        number: INodeNo,
        handle: Option<FileHandle>,
        reply: ReplyAttr,
    ) {
        if self.is_view(number) {
            return self.get_view_attributes(request, number, reply);
        }
        let kernel = self.kernel.clone();
        let process = Process::of(request);
        let work = move |mount: MountRef, caller| {
            let kernel = kernel.clone();
            async move {
                let inode = mount.inode(number)?;
                let found = mount.getattr(&caller, inode).await;
                let Ok(current) = found else { return mount.or_removed(inode, found, Ok) };
                if mount.known().may_have_moved(&current) {
                    let caller = mount.on_behalf_of(&caller);
                    Box::pin(moves::follow(&mount, kernel.paths.mount_point(), &caller, &current)).await?;
                }
                let Some(FileHandle(handle)) = handle else { return Ok(current) };
                growth::raise_size(&mount, &kernel, number, HandleId(handle)).await;
                Box::pin(SizeCheck::new(&kernel, process, number).adopt(&mount, current)).await
            }
        };
        let replier = self.replier();
        self.serve(request, work, move |result| replier.attribute(reply, result));
    }

    pub(super) fn set_attributes(
        &self,
        request: &Request,
        number: INodeNo,
        handle: Option<FileHandle>,
        change: AttrChange,
        clears_set_id: bool,
        reply: ReplyAttr,
    ) {
        let handle = handle.map(|FileHandle(handle)| HandleId(handle));
        let process = Process::of(request);
        // The caller's groups decide whether the set-gid bit stays, and no refusal would trigger their lookup.
        let needs_groups = change.size.is_some() || change.mode.is_some_and(|mode| mode & SET_GID != 0);
        let now = self.env.clock().wall();
        let may_roll_back = change.size.is_some()
            && handle.is_some_and(|handle| self.kernel.sizes.take_stale_rollback(number.0, handle.0));
        let user = request.uid().unwrap_or_default();
        let work = move |mount: MountRef, caller: Caller, _| async move {
            let inode = mount.inode(number)?;
            if may_roll_back && !process.calls_ftruncate().await {
                // The kernel would cut off what other mounts have written.
                let current = mount.getattr(&caller, inode).await?;
                return if change.size == Some(current.size) {
                    Ok(current)
                } else {
                    Err(Refusal::Stale.into())
                };
            }
            let caller = if needs_groups { process.add_groups(caller) } else { caller };
            if clears_set_id && change.size.is_some() && caller.uid != user {
                // The user's capability makes this a truncation by root, which would keep the set-id bits.
                mount
                    .change(&Caller { uid: user, ..caller.clone() }, &Op::Lengthen { inode, size: 0 })
                    .await?;
            }
            if change == AttrChange::default() && !caller.is_root() {
                clear_foreign_set_gid(&mount, &process.add_groups(caller.clone()), inode).await;
            }
            let changed = mount.setattr(&caller, inode, handle, change).await;
            let changed = mount.or_removed(inode, changed, |last| Ok(with_change(last, change, now)));
            if let Ok(attr) = &changed
                && (change.mode.is_some() || change.uid.or(change.gid).is_some())
            {
                mount.known().changed(attr);
            }
            changed
        };
        let op = self.mount.inode(number).map(|inode| Op::SetAttr { inode, change });
        let replier = self.replier();
        self.serve_change(request, op, work, move |result| replier.attribute(reply, result));
    }
}

/// Before a write that must clear a set-id bit, the kernel sends an empty change. A commit does not know the writer's
/// groups, so it keeps a set-gid bit without group execute.
async fn clear_foreign_set_gid(mount: &MountRef, caller: &Caller, inode: InodeId) {
    let Ok(Attr { kind: FileKind::Regular, mode, gid, .. }) = mount.getattr(caller, inode).await else {
        return;
    };
    let stays = without_set_id(mode) & SET_GID != 0;
    if stays && !caller.in_group(gid) && mount.access(caller, inode, Access::WRITE).await.is_ok() {
        let _ = mount.change(caller, &Op::Lengthen { inode, size: 0 }).await;
    }
}

/// Changes a removed inode, which only this kernel still has.
fn with_change(last: Attr, change: AttrChange, now: WallTime) -> Attr {
    let time = |new| if let NewTime::At(time) = new { time } else { now };
    Attr {
        mode: change.mode.unwrap_or(last.mode),
        uid: change.uid.unwrap_or(last.uid),
        gid: change.gid.unwrap_or(last.gid),
        atime: change.atime.map_or(last.atime, time),
        mtime: change.mtime.map_or(last.mtime, time),
        ctime: now,
        ..last
    }
}
