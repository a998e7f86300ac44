//! unlink, rmdir and rename. An inode that loses its last name lasts until the kernel forgets it.

use super::adapter::{Adapter, MountRef, reply_empty};
use super::inodes::Entry;
use fuser::{INodeNo, ReplyEmpty, Request};
use futures::future::join;
use mooseng_client::mount::FsError;
use mooseng_core::namespace::{Op, RenameMode};

impl Adapter {
    pub(super) fn serve_removal(&self, request: &Request, op: Result<Op, FsError>, reply: ReplyEmpty) {
        if let Ok(op) = &op
            && let [Some(source), Some(target)] = entries(op)
        {
            self.kernel.before_rename(&source, &target, exchanges(op));
        }
        let paths = self.paths.clone();
        let work = move |mount: MountRef, caller, op: Op| {
            let paths = paths.clone();
            async move {
                let [source, target] = entries(&op);
                let removed = if exchanges(&op) { None } else { target.as_ref().or(source.as_ref()) };
                let inode = removed.and_then(|entry| mount.known().last_named_by(entry));
                // The hold needs no log entry, so it costs no time beside the change.
                let hold = async { mount.hold_inode(inode?).await.ok() };
                let (hold, changed) = join(hold, mount.change(&caller, &op)).await;
                match (&changed, source, target) {
                    (Ok(_), Some(source), Some(target)) => {
                        mount.known().rename(&source, &target, exchanges(&op));
                        paths.rename(source, target, exchanges(&op));
                    }
                    (Ok(_), Some(source), None) => mount.known().unlink(&source),
                    _ => {}
                }
                if let Some(unused) = hold.and_then(|hold| mount.known().keep(hold.inode(), hold)) {
                    mount.release_inode(unused).await;
                }
                changed.map(drop)
            }
        };
        self.serve_change(request, op, work, |result| reply_empty(reply, result));
    }

    pub(super) fn forget_inode(&self, number: INodeNo, lookups: u64) {
        let Ok(inode) = self.mount.inode(number) else { return };
        let Some(hold) = self.mount.known().forget(inode, lookups) else { return };
        let mount = self.mount.clone();
        self.runtime.spawn(async move { mount.release_inode(hold).await });
    }
}

fn entries(op: &Op) -> [Option<Entry>; 2] {
    op.names().map(|entry| entry.map(|(parent, name)| (parent, name.clone())))
}

fn exchanges(op: &Op) -> bool {
    matches!(op, Op::Rename { mode: RenameMode::Exchange, .. })
}
