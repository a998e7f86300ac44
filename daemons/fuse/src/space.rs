//! Answers statfs(2).

use super::adapter::{Adapter, MountRef};
use super::process::Process;
use fuser::{INodeNo, ReplyStatfs, Request};
use mooseng_client::mount::{FsError, FsSpace};
use mooseng_core::namespace::{NAME_BYTES_MAX, Refusal};

const SPACE_BLOCK_BYTES: u32 = 4_096;

impl Adapter {
    pub(super) fn get_space(&self, request: &Request, ino: INodeNo, reply: ReplyStatfs) {
        // If umount(8) asks for the type in this way, it learns only `fuse`, and misses its helper. It never does so for
        // a lazy or forced unmount.
        let precedes_unmount = ino == INodeNo::ROOT && Process::of(request).is_umount();
        let work = move |mount: MountRef, _| async move {
            if precedes_unmount {
                mount.sync().await?;
            }
            if mount.numbers().is_view(ino) {
                return mount.space(mount.root()).await;
            }
            match mount.space(mount.inode(ino)?).await {
                Err(FsError::Refused(Refusal::Stale)) => mount.space(mount.directory()).await,
                space => space,
            }
        };
        self.serve(request, work, |result| match result {
            Ok((FsSpace { total, free }, inodes)) => {
                let blocks = |bytes: u64| bytes / u64::from(SPACE_BLOCK_BYTES);
                let (block, name) = (SPACE_BLOCK_BYTES, NAME_BYTES_MAX as u32);
                let (total, free) = (blocks(total), blocks(free));
                let files = inodes.used.saturating_add(inodes.free);
                reply.statfs(total, free, free, files, inodes.free, block, name, block);
            }
            Err(error) => reply.error(error),
        });
    }
}
