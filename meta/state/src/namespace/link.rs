//! Hard links.

use super::plan::{EntryChange, Planned, check_class};
use crate::apply::ApplyContext;
use crate::{EntryLookup, State};
use mooseng_core::id::InodeId;
use mooseng_core::namespace::rules::permission;
use mooseng_core::namespace::{Answer, Name, Refusal};
use mooseng_core::probe;

/// Adds a hard link.
///
/// Refusals, in order: inode missing, parent missing, parent not a directory, no search permission, name
/// exists, no write permission, inode has flags, inode is a directory, inode was removed, link limit reached,
/// another class, no free entry key, quota exceeded.
pub(crate) fn link<'a>(
    state: &State,
    ctx: &ApplyContext<'_>,
    inode: InodeId,
    parent: InodeId,
    name: &'a Name,
) -> Planned<'a> {
    let record =
        state.namespace.inodes.get(&inode).filter(|record| !record.is_hidden()).ok_or(Refusal::Stale)?;
    let (kind, links, is_directory) = (record.kind, record.links, record.is_directory());
    let directory = state.namespace.directory(parent)?;
    permission::may_search(ctx.caller, directory)?;
    let key = match state.lookup_entry(parent, name) {
        EntryLookup::Taken(..) => return Err(Refusal::Exists),
        EntryLookup::Free(key) => Some(key),
        EntryLookup::Full => None,
    };
    permission::may_add(ctx.caller, directory)?;
    record.flags().refuse_if_any()?;
    if is_directory {
        return Err(Refusal::NotPermitted);
    }
    if links == 0 && !record.is_unnamed() {
        probe!("link to an orphan");
        return Err(Refusal::NotFound);
    }
    if u32::from(links) >= state.config.links_max {
        probe!("link limit of a file");
        return Err(Refusal::TooManyLinks);
    }
    check_class(state, ctx, record, &directory)?;
    let key = key.ok_or(Refusal::NoSpace)?;
    let mut linked = record.clone();
    linked.relink(1, ctx.time);
    let answer = Answer::Attr(state.with_replacements(linked.attr(inode)));
    Ok((answer, EntryChange { key, name, old: None, new: Some((inode, kind)) }.into()))
}
