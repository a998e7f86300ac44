//! Makes the kernel adopt the size of a file that another mount has extended.
//!
//! The kernel may ignore the size in a reply (see [`super::sizes`]), and a read would then find a false end of file.
//! But it always extends a file for a byte that the mount stores in the page cache. That could replace a byte which a
//! program has just written, so the mount does it only while the file has no writer here. Otherwise it needs the slower
//! [`super::size_checks`].

use super::adapter::MountRef;
use super::kernel::Kernel;
use super::locked_pages::pages_of;
use fuser::INodeNo;
use mooseng_client::mount::{FsError, HandleId};
use std::sync::Arc;

/// Raises the kernel's size to the one that the mount knows. If the last byte is unreadable, reads report that.
pub(super) async fn raise_size(mount: &MountRef, kernel: &Arc<Kernel>, file: INodeNo, handle: HandleId) {
    if mount.known_size(handle).is_ok_and(|size| kernel.sizes.needs_store(file.0, size.bytes).is_some()) {
        // An interrupted request must not end this between the store and its check.
        let _ = tokio::spawn(store_last_byte(mount.clone(), kernel.clone(), file, handle)).await;
    }
}

async fn store_last_byte(
    mount: MountRef,
    kernel: Arc<Kernel>,
    file: INodeNo,
    handle: HandleId,
) -> Result<(), FsError> {
    let size = mount.known_size(handle)?;
    let last = size.bytes.saturating_sub(1);
    let Some(byte) = mount.byte_at(handle, last).await? else { return Ok(()) };
    // An old last page has zeros in place of the new data.
    if kernel.may_have_pages(file) && !mount.may_cache(mount.inode(file)?) {
        kernel.drop_pages(file);
    }
    kernel.drops.ended(file).await;
    let Some(lock) = kernel.sizes.needs_store(file.0, size.bytes) else { return Ok(()) };
    let _storing = lock.lock().await;
    if kernel.sizes.needs_store(file.0, size.bytes).is_none() {
        return Ok(());
    }
    kernel.store(file, last, byte).await;
    kernel.sizes.raise(file.0, size.bytes);
    let current = mount.known_size(handle).unwrap_or_default();
    kernel.sizes.offer(file.0, current.bytes);
    // The store makes its page valid if the file has no other byte there.
    let is_valid_page = pages_of(last..size.bytes).start == last;
    if current != size || (is_valid_page && !kernel.admit_pages(&mount, file, handle)) {
        kernel.drop_pages(file);
        kernel.drops.ended(file).await;
    }
    Ok(())
}
