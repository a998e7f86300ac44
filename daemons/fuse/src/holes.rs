//! `SEEK_DATA` and `SEEK_HOLE`. Programs skip a hole without reading it, so none may hide a dirty mapped page.
//!
//! The kernel does not write such pages back before it asks, but it does before it drops them. Only the pages of a
//! hole are dropped, so the file's data stay cached.

use crate::kernel::Kernel;
use fuser::INodeNo;
use futures::channel::oneshot;
use mooseng_client::mount::{FsError, HandleId, Mount, Seek};

pub(crate) async fn find(
    mount: &Mount,
    kernel: &Kernel,
    inode: INodeNo,
    handle: HandleId,
    mut from: u64,
    target: Seek,
) -> Result<Option<u64>, FsError> {
    if !kernel.reloads.has_writer(inode.0) {
        return mount.seek(handle, from, target).await;
    }
    if target == Seek::Data {
        return next_data(mount, kernel, inode, handle, from).await;
    }
    while let Some(hole) = mount.seek(handle, from, Seek::Hole).await? {
        if next_data(mount, kernel, inode, handle, hole).await? != Some(hole) {
            return Ok(Some(hole));
        }
        from = hole;
    }
    Ok(None)
}

async fn next_data(
    mount: &Mount,
    kernel: &Kernel,
    inode: INodeNo,
    handle: HandleId,
    from: u64,
) -> Result<Option<u64>, FsError> {
    let stored = mount.seek(handle, from, Seek::Data).await?;
    if stored == Some(from) {
        return Ok(stored);
    }
    let (sender, dropped) = oneshot::channel();
    kernel.drop_range(inode, from, stored.map_or(0, |end| end - from), || _ = sender.send(()));
    let _ = dropped.await;
    mount.seek(handle, from, Seek::Data).await
}
