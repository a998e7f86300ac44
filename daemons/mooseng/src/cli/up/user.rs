//! `mooseng up` for a user other than root.

use mooseng_client::Session;
use mooseng_client::mount::FsError;
use mooseng_core::id::InodeId;
use mooseng_core::namespace::{Answer, Attr, AttrChange, Op, Query};
use rustix::process::{getegid, geteuid};
use std::process::Command;

pub(super) fn may_mount() -> bool {
    geteuid().is_root() || Command::new("fusermount3").arg("--version").output().is_ok()
}

/// Gives this user the root directory, unless it has ever changed. Otherwise they could not write to their own mount.
pub(super) async fn take_new_root(session: &Session) -> Result<(), FsError> {
    let inode = InodeId::ROOT;
    if !geteuid().is_root()
        && let Answer::Attr(Attr { version: 1, .. }) =
            session.query(&Query::GetAttr { inode }).await?.outcome?
    {
        session.mutate(&take(inode)).await?.outcome?;
    }
    Ok(())
}

/// Makes this user the owner.
pub(super) fn take(inode: InodeId) -> Op {
    let uid = Some(geteuid().as_raw());
    let gid = Some(getegid().as_raw());
    Op::SetAttr { inode, change: AttrChange { uid, gid, ..AttrChange::default() } }
}
