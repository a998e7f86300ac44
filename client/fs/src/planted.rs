//! The wrong code of planted bugs that need more than one line. None of it runs unless its bug is active.

#![allow(dead_code, reason = "unused in builds without planted bugs")]

use crate::file::{FileError, FileService};
use mooseng_core::id::ServerId;
use mooseng_core::namespace::{Answer, AttrChange, Caller, Op, without_set_id};

/// Lists the servers of the durable parts first, whatever their indexes.
pub(crate) fn without_gaps(mut servers: Vec<Option<ServerId>>) -> Vec<Option<ServerId>> {
    servers.sort_by_key(Option::is_none);
    servers
}

/// Changes a file's contents as root, and clears its set-id bits afterwards.
pub(crate) async fn change_then_chmod(service: &dyn FileService, op: &Op) -> Result<Answer, FileError> {
    let answer = service.change(&Caller::ROOT, op).await?;
    let Answer::Attr(attr) = answer else { return Ok(answer) };
    let change = AttrChange { mode: Some(without_set_id(attr.mode)), ..AttrChange::default() };
    service.change(&Caller::ROOT, &Op::SetAttr { inode: attr.inode, change }).await
}
