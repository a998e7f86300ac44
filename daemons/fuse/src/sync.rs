//! Stores all buffered data of the mount, for sync(2), syncfs(2) and umount(8).

use super::adapter::{Adapter, MountRef, reply_empty};
use super::process::Process;
use fuser::{Errno, INodeNo, ReplyEmpty, Request};
use std::io;
use std::path::Path;
use std::sync::mpsc;
use std::time::Duration;

/// Reading this extended attribute syncs the mount. Unlike an open, that needs no permission, and so no server.
pub(super) const SYNC_XATTR: &str = "system.mooseng.sync";
/// Max wait in the last unmount. No signal ends it, and each sync(2) of the machine waits with it.
const DESTROY_MAX: Duration = Duration::from_secs(10);

/// Waits until the mount at `point` has stored its buffered data. The mount's own process must not call this.
pub fn sync_mount(point: &Path) -> io::Result<()> {
    rustix::fs::getxattr(point, SYNC_XATTR, &mut [0_u8; 1])?;
    Ok(())
}

impl Adapter {
    pub(super) fn sync_all(
        &self,
        request: &Request,
        respond: impl FnOnce(Result<(), Errno>) + Send + 'static,
    ) {
        let reports_earlier_loss = Process::of(request).may_be_sync_command();
        let work = move |mount: MountRef, _| async move {
            let synced = mount.sync().await;
            let synced = mount.report_inode_loss(mount.directory()).and(synced);
            if reports_earlier_loss { mount.report_loss().and(synced) } else { synced }
        };
        self.serve(request, work, respond);
    }

    pub(super) fn sync_directory(&self, request: &Request, number: INodeNo, reply: ReplyEmpty) {
        if self.is_view(number) {
            return reply.ok();
        }
        let work = move |mount: MountRef, _| async move { mount.sync_directory(mount.inode(number)?).await };
        self.serve(request, work, |result| reply_empty(reply, result));
    }

    /// A database stops if the fsync of its directory fails, so the quota of another file must not cause that. The
    /// file itself and the next sync(1) still report the loss.
    pub(super) fn sync_root(&self, request: &Request, reply: ReplyEmpty) {
        let process = Process::of(request);
        self.sync_all(request, move |result| {
            if result == Err(Errno::EDQUOT) && !process.may_be_sync_command() {
                return reply.ok();
            }
            reply_empty(reply, result);
        });
    }

    /// Also reports an earlier loss, but not to sync(2), which would discard the error.
    pub(super) fn sync_file_system(&self, request: &Request, reply: ReplyEmpty) {
        let process = Process::of(request);
        let work = move |mount: MountRef, _| async move {
            let synced = mount.sync().await;
            if process.may_call_syncfs().await { mount.report_loss().and(synced) } else { synced }
        };
        self.serve(request, work, |result| reply_empty(reply, result));
    }

    /// If the time does not suffice, the process stores the rest after the unmount.
    pub(super) fn sync_before_unmount(&self) {
        let (sender, synced) = mpsc::channel();
        let mount = self.mount.clone();
        self.runtime.spawn(async move { _ = sender.send(mount.sync().await) });
        let _ = synced.recv_timeout(DESTROY_MAX);
    }
}
