//! unlink, rmdir and rename. An inode that loses its last name lasts until the kernel forgets it.
//!
//! That usually follows at once. So if the mount has a lease on the inode, it only delays the lease's return, and opens
//! the inode if no FORGET comes.

use super::adapter::{Adapter, MountRef, reply_empty};
use super::inodes::Entry;
use super::kernel::Kernel;
use super::page_drops::PendingDrop;
use super::privilege::Checked;
use super::process::Process;
use fuser::{Errno, INodeNo, ReplyEmpty, ReplyEntry, Request};
use futures::future::{join, join_all};
use mooseng_client::Hold;
use mooseng_client::mount::FsError;
use mooseng_core::history::VIEWS_NAME;
use mooseng_core::id::InodeId;
use mooseng_core::namespace::{Attr, FileKind, Op, Refusal, RenameMode};
use std::ffi::OsStr;
use std::time::{Duration, Instant};
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender};
use tokio::time::sleep;

/// The mount waits between once and twice this long for the FORGET of a removed inode.
const FORGET_WAIT: Duration = Duration::from_millis(100);

/// What keeps the leader from deleting a removed inode.
pub(super) enum Kept {
    Open(Hold),
    /// Delays the return of the lease.
    Leased {
        _delay: PendingDrop,
    },
}

impl Adapter {
    /// Fails with ESTALE if a rename may be about to take the old and the new name of a moved inode for hard links.
    pub(super) fn look_up(&self, request: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEntry) {
        if self.is_view(parent) {
            return self.look_up_in_view(request, parent, name, reply);
        }
        if name == "." || name == ".." {
            return self.lookup_dot(request, parent, name == "..", reply);
        }
        if name == VIEWS_NAME && self.mount.has_views() {
            return self.look_up_views(request, parent, reply);
        }
        let kernel = self.kernel.clone();
        let thread = Process::of(request);
        let work = move |mount: MountRef, caller, entry: Entry| {
            let kernel = kernel.clone();
            async move {
                let found = mount.lookup(&caller, entry.0, entry.1.clone()).await;
                let Ok(Attr { inode, kind, .. }) = found else {
                    kernel.renames.end(thread);
                    return found;
                };
                if kernel.renames.still_refuses(thread, &entry) {
                    return Err(Refusal::Stale.into());
                }
                let others = mount.known().other_names(inode, &entry);
                let may_be_gone =
                    |(parent, name): &Entry| mount.entry_ttl(*parent, name, Some(inode)).is_zero();
                if !others.iter().any(may_be_gone) || !thread.calls_rename().await {
                    return found;
                }
                // During a rename, the kernel cannot move a directory from its old name, and fails the lookup.
                if kind == FileKind::Directory {
                    join_all(others.into_iter().map(|other| kernel.drop_name(other))).await;
                }
                let revalidated = mount.known().resolve(&entry).map(|_| entry.clone());
                if !kernel.renames.refuse(thread, revalidated, Instant::now()) {
                    if kind == FileKind::Directory {
                        tokio::spawn(async move {
                            let point = kernel.paths.mount_point();
                            super::moves::follow_after_rename(&mount, point, &caller, inode).await;
                        });
                    }
                    return found;
                }
                mount.known().unbind(&entry);
                Err(Refusal::Stale.into())
            }
        };
        self.serve_entry(request, Checked::Read(parent), self.mount.entry_key(parent, name), work, reply);
    }

    pub(super) fn serve_removal(&self, request: &Request, op: Result<Op, FsError>, reply: ReplyEmpty) {
        if let Ok(op) = &op
            && let [Some(source), Some(target)] = entries(op)
        {
            self.kernel.renames.end(Process::of(request));
            if target.1.as_bytes() == VIEWS_NAME.as_bytes() && self.mount.has_views() {
                return reply.error(Errno::EROFS);
            }
            self.kernel.before_rename(&source, &target, exchanges(op));
        }
        let kernel = self.kernel.clone();
        let removed_inodes = self.removed_inodes.clone();
        let work = move |mount: MountRef, caller, op: Op| {
            let kernel = kernel.clone();
            let removed_inodes = removed_inodes.clone();
            async move {
                let [source, target] = entries(&op);
                let removed = if exchanges(&op) { None } else { target.as_ref().or(source.as_ref()) };
                let named = removed.and_then(|entry| mount.known().resolve(entry));
                named.inspect(|inode| kernel.before_removal(*inode));
                let inode = removed.and_then(|entry| mount.known().last_named_by(entry));
                let leased = inode.filter(|inode| {
                    let keeps_lease = |(parent, _): &Entry| mount.keeps_lease(*parent, *inode);
                    // The delay would also keep the pages of an open file out.
                    source.iter().chain(&target).all(keeps_lease)
                        && !kernel.sizes.is_open(mount.numbers().number(*inode).0)
                });
                let hold =
                    async { if leased.is_some() { None } else { mount.hold_inode(inode?).await.ok() } };
                let (hold, changed) = join(hold, mount.change(&caller, &op)).await;
                if let (Ok(_), Some((parent, name))) = (&changed, &source)
                    && !exchanges(&op)
                {
                    kernel.after_removal(*parent, name);
                }
                match (&changed, source, target) {
                    (Ok(_), Some(source), Some(target)) => {
                        mount.known().rename(&source, &target, exchanges(&op));
                        kernel.paths.rename(source, target, exchanges(&op));
                    }
                    (Ok(_), Some(source), None) => mount.known().unlink(&source),
                    _ => {}
                }
                match leased {
                    Some(inode) => keep_by_lease(&mount, &kernel, &removed_inodes, inode),
                    None => keep_open(&mount, hold).await,
                }
                match changed {
                    // The kernel has found the name, so it is the way to the views.
                    Err(FsError::Refused(Refusal::NotFound)) if names_views(&op) => {
                        Err(Refusal::ReadOnly.into())
                    }
                    changed => changed.map(drop),
                }
            }
        };
        self.serve_change(request, op, work, |result| reply_empty(reply, result));
    }

    pub(super) fn forget_inode(&self, number: INodeNo, lookups: u64) {
        if self.is_view(number) {
            return self.kernel.views.forget(number, lookups);
        }
        let Some(inode) = self.mount.numbers().owner(number) else { return };
        // No reply can give the inode to the kernel again meanwhile.
        let mut guard = self.kernel.begin_reply();
        let kept = self.mount.known().forget(inode, lookups);
        if !self.mount.known().contains(inode) {
            guard.forget(inode);
            self.mount.numbers().forget(inode);
        }
        drop(guard);
        let Some(Kept::Open(hold)) = kept else { return };
        let mount = self.mount.clone();
        self.runtime.spawn(async move { mount.release_inode(hold).await });
    }
}

async fn keep_open(mount: &MountRef, hold: Option<Hold>) {
    if let Some(Kept::Open(unused)) = hold.and_then(|hold| mount.known().keep(hold.inode(), Kept::Open(hold)))
    {
        mount.release_inode(unused).await;
    }
}

fn keep_by_lease(mount: &MountRef, kernel: &Kernel, removed: &UnboundedSender<InodeId>, inode: InodeId) {
    let kept = Kept::Leased { _delay: kernel.drops.begin(mount.numbers().number(inode)) };
    drop(mount.known().keep(inode, kept));
    if !mount.keeps_lease(inode, inode) || removed.send(inode).is_err() {
        open_if_leased(mount, inode);
    }
}

/// Opens the removed inodes for which no FORGET comes. A task for each would cost every unlink two wake-ups.
pub(super) async fn open_unforgotten(mount: MountRef, mut removed: UnboundedReceiver<InodeId>) {
    let mut inodes = Vec::new();
    while removed.recv_many(&mut inodes, usize::MAX).await > 0 {
        sleep(FORGET_WAIT).await;
        inodes.drain(..).for_each(|inode| open_if_leased(&mount, inode));
    }
}

fn open_if_leased(mount: &MountRef, inode: InodeId) {
    let Some(leased) = mount.known().take_hold_if(inode, |kept| matches!(kept, Kept::Leased { .. })) else {
        return;
    };
    let mount = mount.clone();
    tokio::spawn(async move {
        keep_open(&mount, mount.hold_inode(inode).await.ok()).await;
        drop(leased);
    });
}

fn entries(op: &Op) -> [Option<Entry>; 2] {
    op.names().map(|entry| entry.map(|(parent, name)| (parent, name.clone())))
}

fn names_views(op: &Op) -> bool {
    op.names().into_iter().flatten().any(|(_, name)| name.as_bytes() == VIEWS_NAME.as_bytes())
}

fn exchanges(op: &Op) -> bool {
    matches!(op, Op::Rename { mode: RenameMode::Exchange, .. })
}
