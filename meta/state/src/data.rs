//! Operations on file data: grant, abandon and commit slices, copy by reference, truncate, and punch holes.

mod commit;
mod copy;
pub(crate) mod cut;
pub(crate) mod extent;
pub(crate) mod extent_table;
pub(crate) mod formats;
pub(crate) mod held;
pub(crate) mod inline;
pub mod inline_budget;
pub(crate) mod loans;
pub(crate) mod lookup;
pub mod map_memory;
pub(crate) mod mixed;
pub(crate) mod part_index;
pub(crate) mod recent;
pub(crate) mod rewrite;
pub(crate) mod rules;
pub(crate) mod slice;
pub(crate) mod source_range;
mod store_inline;

pub(super) use commit::{commit, compact};
pub(super) use copy::{copy_across_groups, copy_range};
pub(super) use store_inline::store_inline;

use crate::apply::{ApplyContext, DataMode, update};
use crate::data::extent_table::ExtentTable;
use crate::data::held::Held;
use crate::data::loans::{Borrowed, Loan, LoanSerial};
use crate::data::part_index::PartTotal;
use crate::data::recent::Recent;
use crate::data::rewrite::Alias;
use crate::subject::subject;
use crate::undo::is_undo_file;
use crate::{
    BySlot, ClassTotal, Cut, ExtentKey, FileChange, FormatTotal, Garbage, Inline, Inode, Live, Pending,
    Result, SliceChange, SliceCounter, SliceMark, SliceSets, SliceState, State, StateTable, Usage,
};
use mooseng_core::class::FileClass;
use mooseng_core::extent::{GRANT_MAX, SIZE_MAX};
use mooseng_core::id::{InodeId, ServerId, SessionId, SliceId};
use mooseng_core::key::WrappedKey;
use mooseng_core::namespace::rules::{effects, permission};
use mooseng_core::namespace::{Answer, Attr, ContentChange, FileKind, Op, Outcome, Refusal, Shape, Subject};
use mooseng_core::{plant, probe};
use mooseng_meta_store::by_slot::SlotSums;
use mooseng_meta_store::tree::Tree;

subject! {
    /// Which bytes each file has, and where they are.
    pub struct Data {
        slot_tables {
            extents: ExtentTable => pub(crate) extents,
            /// Ranges of files whose extents are hidden and still to be deleted.
            cuts: BySlot<StateTable<Cut>> => pub(crate) cuts,
            live: BySlot<StateTable<Live>> => pub live,
            /// The stored IDs of rewritten slices, and the keys of encrypted ones.
            aliases: BySlot<StateTable<Alias>> => pub(crate) aliases,
            /// A table of their own, so that slices without a key take no memory for it.
            slice_keys: BySlot<StateTable<WrappedKey>>,
            pending: BySlot<StateTable<Pending>> => pub(crate) pending_table,
            garbage: BySlot<StateTable<Garbage>> => pub garbage_table,
            /// The next counter of every slot that has granted slices.
            slice_counters: BySlot<StateTable<SliceCounter>> => pub(crate) slice_counters,
            /// The bytes of live slices that are not on chunk servers yet.
            inline: BySlot<StateTable<Inline>> => pub(crate) inline,
            /// The live slices that only a backup refers to.
            held: BySlot<StateTable<Held>> => pub(crate) held,
            slice_marks: BySlot<StateTable<SliceMark>> => pub slice_marks,
            /// The loans of a slot's slices, the slices that it has borrowed, and those that it returns.
            loans: BySlot<StateTable<Loan>>,
            borrowed: BySlot<StateTable<Borrowed>>,
            returns: BySlot<StateTable<LoanSerial>>,
        }
        slot_indexes {
            /// The extents that refer to inline slices.
            242 => inline_extents: BySlot<Tree<(SliceId, ExtentKey), ()>> => pub(crate) inline_extents,
            /// The live slices with a part on each chunk server, and the totals of those parts.
            243 => server_slices: BySlot<SliceSets<ServerId>>,
            244 => part_totals: SlotSums<ServerId, PartTotal> => pub(crate) part_totals,
            /// The stored slices of files, by their raw storage class.
            245 => class_totals: SlotSums<u32, ClassTotal>,
            /// The live slices by their raw format. The sets have those that a rewrite can replace.
            246 => format_totals: SlotSums<u64, FormatTotal>,
            247 => format_slices: BySlot<SliceSets<u64>>,
            /// The reverse of the aliases.
            248 => first_ids: BySlot<Tree<SliceId, SliceId>>,
            /// Space used by live slices.
            249 => usage: SlotSums<(), Usage> => pub(crate) usage_table,
        }
        indexes {
            /// Pending slices by session.
            pending_of: Tree<(SessionId, SliceId), ()> => pub(crate) pending_of,
            recent_files: Recent<FileChange> => pub recent_files,
            recent_slices: Recent<SliceChange> => pub recent_slices,
        }
        values {
            /// How many extents the command that is being applied may still delete.
            pub(crate) deletable: u32 = u32::MAX,
        }
    }
}

pub(super) fn grant(state: &mut State, ctx: &ApplyContext<'_>, inode: InodeId, count: u32) -> Outcome {
    if inode != InodeId::for_rewrites(inode.slot()) || state.data.live.partition(inode.slot()).is_none() {
        check_stored_file(state, inode)?;
    }
    if !(1..=GRANT_MAX).contains(&count) {
        return Err(Refusal::Invalid);
    }
    let pending = state.data.pending_count(ctx.session) as u64 + u64::from(count);
    if pending > u64::from(state.config.pending_max) {
        probe!("a session has too many pending slices");
        return Err(Refusal::TooManyPending);
    }
    let next = state.data.next_slices(&state.backups, &state.layout, ctx.region, inode.slot(), count);
    let first = next.ok_or(Refusal::NoSpace)?;
    state.data.grant(ctx.session, first, count);
    Ok(Answer::Slices { first, count })
}

/// Releases pending slices, all or none.
pub(super) fn abandon(state: &mut State, ctx: &ApplyContext<'_>, slices: &[SliceId]) -> Outcome {
    let slot = slices.first().ok_or(Refusal::Invalid)?.slot();
    if slices.len() > GRANT_MAX as usize || slices.iter().any(|slice| slice.slot() != slot) {
        return Err(Refusal::Invalid);
    }
    if slices.iter().any(|slice| state.slice_state(*slice) != SliceState::Pending(ctx.session)) {
        return Err(Refusal::NotPending);
    }
    slices.iter().for_each(|slice| state.data.take_pending(*slice));
    Ok(Answer::Done)
}

pub(super) fn punch(
    state: &mut State,
    ctx: &ApplyContext<'_>,
    inode: InodeId,
    offset: u64,
    length: u64,
) -> Outcome {
    check_file(state, inode)?;
    let to = offset.saturating_add(length);
    if length == 0 || to > SIZE_MAX {
        return Err(Refusal::Invalid);
    }
    let cleared = if ctx.data == DataMode::Direct { clear(state, inode, offset, to) } else { 0 };
    state.namespace.remove_file_capabilities(inode);
    update(state, inode, |record| {
        record.set_covered(record.covered().saturating_sub(cleared));
        mark_written(record, ctx);
    })
}

/// Extends a file to `size`. Unlike setattr it never truncates: another client may have written past `size`.
pub(super) fn lengthen(state: &mut State, ctx: &ApplyContext<'_>, inode: InodeId, size: u64) -> Outcome {
    let attr = check_file(state, inode)?;
    if size > SIZE_MAX {
        return Err(Refusal::Invalid);
    }
    if attr.size >= size {
        let mode = effects::written_mode(ctx.caller, attr.mode, attr.gid);
        if mode == attr.mode {
            return Ok(Answer::Attr(attr));
        }
        return update(state, inode, |record| {
            record.mode = mode;
            record.changed(ctx.time);
        });
    }
    state.check_owners_of_write(inode, &[], size, ctx.time)?;
    state.check_size(inode, size, ctx.time)?;
    state.namespace.remove_file_capabilities(inode);

    update(state, inode, |record| {
        record.set_size(size);
        mark_written(record, ctx);
    })
}

/// Must `op` wait until some of its file's cuts are deleted? Cuts per file are limited because an operation
/// also spends time on each of them. It also waits while it would have too much to save for snapshots.
pub(super) fn has_to_wait(state: &State, op: &Op, cuts_max: u32) -> bool {
    let Some(inode) = file_to_cut(op) else { return false };
    let cuts = || state.data.cuts_in(inode, 0, u64::MAX).take(cuts_max as usize).count();
    (state.has_cuts() && cuts() == cuts_max as usize) || state.waits_to_save(op, cuts_max)
}

/// The file to which `op` may add cuts.
pub fn file_to_cut(op: &Op) -> Option<InodeId> {
    let Shape { subject, inodes, .. } = op.shape();
    let may_cut = matches!(subject, Subject::Contents(_) | Subject::Slices)
        && !matches!(subject, Subject::Contents(ContentChange::Lengthen));
    if may_cut { inodes[0] } else { None }
}

/// Removes the data past `size`, so that the range reads as zeros if the file grows again.
pub(super) fn truncate(state: &mut State, inode: InodeId, size: u64) {
    let cleared = clear(state, inode, size, u64::MAX);
    if cleared > 0 {
        state
            .namespace
            .change_inode(&inode, |record| record.set_covered(record.covered().saturating_sub(cleared)));
    }
}

/// Removes all extents of a deleted file. Those over the command's deletion limit are left to later commands.
pub(super) fn drop_extents(state: &mut State, inode: InodeId) {
    state.save_range(inode, 0..u64::MAX);
    if state.extents_in(inode, 0, u64::MAX).next().is_some() {
        state.data.hide(inode, 0, u64::MAX);
    }
    state.data.delete_hidden_of(&state.backups, inode);
}

pub(super) fn set_class(
    state: &mut State,
    ctx: &ApplyContext<'_>,
    inode: InodeId,
    class: FileClass,
) -> Outcome {
    let record = state.namespace.inodes().get(&inode).ok_or(Refusal::Stale)?;
    if !matches!(record.kind, FileKind::Regular | FileKind::Directory) {
        return Err(Refusal::Invalid);
    }
    permission::must_own(ctx.caller, record)?;
    // The gate has checked the grant of an export.
    if !ctx.caller.is_root() && state.export_of(ctx.session).is_none() {
        plant!("any-user-chooses-a-class", return Err(Refusal::NotPermitted), ());
    }
    state.data.recent_files.push(recent::FileChange::Written(inode));
    update(state, inode, |record| {
        record.set_class(class);
        record.changed(ctx.time);
    })
}

/// Updates the times, version and set-id bits of a file whose data changed.
fn mark_written(record: &mut Inode, ctx: &ApplyContext<'_>) {
    record.mtime = ctx.time;
    record.mode = effects::written_mode(ctx.caller, record.mode, record.gid);
    record.contents_changed(ctx.time);
}

/// Removes the extents in a range and returns how many bytes they covered. Those over the command's deletion
/// limit are hidden and left to later commands.
pub(super) fn clear(state: &mut State, inode: InodeId, from: u64, to: u64) -> u64 {
    state.save_range(inode, from..to);
    clear_unsaved(state, inode, from, to)
}

/// Like [`clear`], for a range that gets the same bytes again. Snapshots go on reading it from the file.
pub(super) fn clear_unsaved(state: &mut State, inode: InodeId, from: u64, to: u64) -> u64 {
    let mut cleared = 0;
    let mut at = from;
    while at < to {
        let next = state.extents_in(inode, at, to).next();
        let Some(extent) = next else { break };
        if state.data.deletable == 0 && extent.offset >= from {
            if (from, to) != (0, u64::MAX) {
                return cleared + state.cut_later(inode, at, to);
            }
            // The whole file is cleared, so the inode already has the byte count.
            state.data.hide(inode, at, to);
            return state.namespace.inodes().get(&inode).map_or(0, Inode::covered);
        }
        let inside = extent.clipped(from, to).map_or(0, |inside| u64::from(inside.length));
        assert!(inside > 0, "the extent must overlap the range");
        if extent.offset < from && extent.end() > to {
            probe!("an extent is split in two");
        }
        state.cut(inode, &extent, from, to);
        state.data.deletable = state.data.deletable.saturating_sub(1);
        cleared += inside;
        at = extent.end().min(to);
    }
    cleared
}

/// Like [`check_file`], for the operations of workers. They also apply to undo files.
fn check_stored_file(state: &State, inode: InodeId) -> Result<Attr> {
    if is_undo_file(inode) {
        state.storage_attr(inode).ok_or(Refusal::Stale)
    } else {
        check_file(state, inode)
    }
}

/// Returns the inode's attributes if it is a regular file.
pub(super) fn check_file(state: &State, inode: InodeId) -> Result<Attr> {
    let record = state.namespace.inodes().get(&inode).ok_or(Refusal::Stale)?;
    match record.kind {
        FileKind::Regular => Ok(record.attr(inode)),
        FileKind::Directory => Err(Refusal::IsDirectory),
        _ => Err(Refusal::Invalid),
    }
}
