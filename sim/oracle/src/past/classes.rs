//! The past keeps its class: no snapshot comes to read data that were stored for a later class of its file.

use mooseng_core::history::View;
use mooseng_core::namespace::{Answer, Caller, Op, Query};
use mooseng_meta_state::command::{CommandKind, Reply};
use mooseng_meta_state::{State, views};

pub(super) fn check(kind: &CommandKind, reply: &Reply, state: &State) -> Result<(), String> {
    let (CommandKind::Mutate { op, .. }, Reply::Outcome { outcome: Ok(Answer::Attr(stored)), .. }) =
        (kind, reply)
    else {
        return Ok(());
    };
    let Op::Compact { inode, slices: new, extents, .. } = op else { return Ok(()) };
    let inode = state.undo.original_of(*inode);
    for number in state.undo.all_records().filter(|(key, ..)| key.inode == inode).map(|(key, ..)| key.until) {
        for extent in extents {
            let map = Query::Map { inode, offset: extent.offset, length: extent.length.into() };
            let Ok(Answer::Map { attr, slices, .. }) =
                views::query(state, View::Snapshot(number), &Caller::ROOT, &map)
            else {
                continue;
            };
            let mut read = slices.iter().filter(|info| new.iter().any(|new| new.slice == info.slice));
            if attr.class != stored.class
                && let Some(info) =
                    read.find(|info| !attr.class.may_share(info.format.class, info.plain_length))
            {
                return Err(format!(
                    "{inode} had the class {} at {number:?}, but reads {info:?} there",
                    attr.class
                ));
            }
        }
    }
    Ok(())
}
