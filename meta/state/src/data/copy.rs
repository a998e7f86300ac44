//! Copy by reference, between files or within one. No data moves: both ranges refer to the same slices. The target's
//! slot [borrows](super::loans) those of other slots.

use super::source_range::SourceRange;
use super::{check_file, clear, mark_written};
use crate::apply::{ApplyContext, DataMode, check_target, update};
use crate::data::loans::LoanSerial;
use crate::exports::reach::may_use;
use crate::{Aspect, CommitRecord, Edit, Fact, IntentId, Item, Result, State, TransactionId};
use mooseng_core::class::SLICE_BYTES_MAX;
use mooseng_core::extent::{COMMIT_EXTENTS_MAX, SIZE_MAX, total_length};
use mooseng_core::history::View;
use mooseng_core::id::{InodeId, SliceId};
use mooseng_core::namespace::rules::permission::{self, WithAcl};
use mooseng_core::namespace::{Access, Attr, FileExtent, FileKind, Op, Outcome, Refusal};
use mooseng_core::{plant, probe};
use std::collections::{BTreeMap, BTreeSet};

/// An inline slice with this many extents is not copied by reference.
const INLINE_EXTENTS_MAX: u32 = 128;

/// The arguments of an [`Op::CopyRange`].
#[derive(Clone, Copy)]
struct Ranges {
    source: InodeId,
    view: View,
    source_offset: u64,
    inode: InodeId,
    offset: u64,
    length: u64,
}

/// Executes a copy whose source or lenders are in other groups, and writes the commit records for those lenders.
pub(crate) fn copy_across_groups(
    state: &mut State,
    ctx: &ApplyContext<'_>,
    op: &Op,
    held: &[(IntentId, &Fact)],
    transaction: TransactionId,
) -> Outcome {
    check_target(state, op)?;
    let source =
        held.iter().map(|(_, fact)| *fact).find(|fact| matches!(fact.item.aspect, Aspect::Range { .. }));
    let answer = copy_range(state, ctx, op, source)?;
    probe!("a range is copied across groups");
    let mut edits: BTreeMap<IntentId, Vec<Edit>> = BTreeMap::new();
    for (intent, Fact { item, .. }) in held {
        if let Aspect::Loans { borrower, .. } = item.aspect {
            let serial = LoanSerial::now(&state.layout, &state.scalars, borrower);
            edits.entry(*intent).or_default().push(Edit::GrantLoans { item: item.clone(), serial });
        }
    }
    for (intent, edits) in edits {
        let record = CommitRecord { transaction, time: ctx.time, edits };
        plant!("lender-misses-the-commit", state.transactions.commit(intent, record), ());
    }
    Ok(answer)
}

/// Copies a range. `remote` describes a source in another group. Other groups must have reserved their loans.
pub(crate) fn copy_range(
    state: &mut State,
    ctx: &ApplyContext<'_>,
    op: &Op,
    remote: Option<&Fact>,
) -> Outcome {
    let Op::CopyRange { source, source_view: view, source_offset, inode, offset, length } = *op else {
        return Err(Refusal::Invalid);
    };
    let ranges = Ranges { source, view, source_offset, inode, offset, length };
    let target = check_file(state, inode)?;
    let range = match view {
        View::Live => read_source(state, ctx, ranges, remote)?,
        _ => crate::volumes::border_refusal(op).map_or_else(|| read_past(state, ctx, ranges, remote), Err)?,
    };
    let extents = target_extents(&range, ranges)?;
    let slices: BTreeSet<SliceId> = extents.iter().map(|extent| extent.slice).collect();
    if !slices.iter().all(|slice| can_share(state, &range, *slice, &target)) {
        return Err(Refusal::Unsupported);
    }
    let end = offset + length;
    state.check_owners_of_write(inode, &extents, end, ctx.time)?;
    state.check_size(inode, end, ctx.time)?;
    probe!("a range is copied by reference");
    range.loans(source, inode.slot()).iter().for_each(|item| borrow(state, &range, item, ranges));
    // The target range may have the slot's last extent of a copied slice.
    slices.iter().for_each(|slice| state.data.count_extent(inode, *slice));
    if source != inode {
        state.data.mark_copied(source, inode, &extents);
    }
    let (cleared, extents) = if ctx.data == DataMode::Direct {
        (clear(state, inode, offset, end), extents)
    } else {
        (0, Vec::new())
    };
    for extent in &extents {
        state.insert_extent(inode, extent);
        plant!(
            "copied-slice-not-counted",
            (),
            state.data.uncount_extent(&state.backups, inode, extent.slice)
        );
    }
    slices.iter().for_each(|slice| state.data.uncount_extent(&state.backups, inode, *slice));
    let added = total_length(&extents);
    if added < length {
        probe!("a hole is copied");
    }
    state.namespace.remove_file_capabilities(inode);
    update(state, inode, |record| {
        record.set_covered((record.covered() + added).saturating_sub(cleared));
        record.set_size(record.size().max(end));
        mark_written(record, ctx);
    })
}

/// Borrows the slices of one lender. If that is in this group, it grants the loans in the same step.
fn borrow(state: &mut State, range: &SourceRange, item: &Item, ranges: Ranges) {
    for (slice, borrower) in item.loans() {
        state.data.borrow_slice(&state.layout, &state.scalars, borrower, slice, range.stored[&slice]);
    }
    if state.layout.owns(item.inode) {
        let serial = LoanSerial::now(&state.layout, &state.scalars, ranges.inode.slot());
        state.data.grant_loans(&state.backups, item, serial);
    } else if item.inode.slot() != ranges.source.slot() {
        probe!("a borrowed slice of another group is copied");
    }
}

/// May a new extent of this file refer to the slice? Inline slices are restricted: a worker stores one under
/// a slice id from its files' slot, and a single log entry then moves all of its extents.
fn can_share(state: &State, range: &SourceRange, slice: SliceId, target: &Attr) -> bool {
    if let Some(stored) = range.stored.get(&slice) {
        let exists = !state.layout.owns_slot(slice.slot()) || state.data.may_borrow(slice);
        return exists && target.class.may_share(stored.format.class, stored.plain_length);
    }
    // It will be stored together with others, so its own length does not matter.
    slice.slot() == target.inode.slot()
        && state.data.live.get(&slice).is_some_and(|live| {
            live.is_inline()
                && live.extents < INLINE_EXTENTS_MAX
                && target.class.may_share(live.format().class, SLICE_BYTES_MAX)
        })
}

fn read_source(
    state: &State,
    ctx: &ApplyContext<'_>,
    ranges: Ranges,
    remote: Option<&Fact>,
) -> Result<SourceRange> {
    let Some(fact) = remote else {
        check(state, ctx, ranges)?;
        return Ok(state.source_range(ranges.source, ranges.source_offset, ranges.length));
    };
    let mut scratch = state.clone();
    scratch.namespace.assume(fact);
    check(&scratch, ctx, ranges)?;
    fact.range.clone().ok_or(Refusal::Invalid)
}

/// Reads a source in the trash or in a snapshot. If it cannot be shared, a read of it shows why.
fn read_past(
    state: &State,
    ctx: &ApplyContext<'_>,
    ranges: Ranges,
    remote: Option<&Fact>,
) -> Result<SourceRange> {
    let Ranges { source, view, source_offset: offset, inode, length, .. } = ranges;
    let item = Item { inode: source, aspect: Aspect::Range { view, offset, length, borrower: inode.slot() } };
    let fact = remote.cloned().unwrap_or_else(|| state.fact(&item));
    let (Some(file), Some(range)) = (fact.inode, fact.range) else { return Err(Refusal::Unsupported) };
    // No open has checked it.
    let rights =
        WithAcl { permissions: file.record.rights(), acl: fact.access_acl.as_ref().map(|acl| &acl.record) };
    let access = plant!("copy-from-view-needs-no-permission", Access::READ, Access::default());
    permission::may(ctx.caller, rights, access)?;
    if file.record.kind != FileKind::Regular {
        return Err(Refusal::Invalid);
    }
    check_bounds(ranges, file.record.size())?;
    probe!("a range is copied from a view");
    Ok(range)
}

fn check(state: &State, ctx: &ApplyContext<'_>, ranges: Ranges) -> Result<()> {
    let source = ranges.source;
    // The gate of exports cannot see a source in another group.
    if let Some(rule) = state.session_rule(ctx.session) {
        may_use(state, &rule, source, Access::READ)?;
    }
    let attr = check_file(state, source)?;
    if state.namespace.inodes().get(&source).is_some_and(crate::Inode::is_hidden) {
        return Err(Refusal::Stale);
    }
    // An orphan is deleted on last close, so a client that loses the reply could not find out whether the
    // copy happened.
    if attr.links == 0 {
        return Err(Refusal::Unsupported);
    }
    check_bounds(ranges, attr.size)
}

fn check_bounds(ranges: Ranges, source_size: u64) -> Result<()> {
    let Ranges { source, view, source_offset, inode, offset, length } = ranges;
    let in_bounds = |from: u64| from.checked_add(length).is_some_and(|end| end <= SIZE_MAX);
    let overlap = view == View::Live && source == inode && source_offset.abs_diff(offset) < length;
    if length == 0 || overlap || !in_bounds(source_offset) || !in_bounds(offset) {
        return Err(Refusal::Invalid);
    }
    if source_offset + length > source_size { Err(Refusal::Conflict) } else { Ok(()) }
}

/// Returns the extents of the source range, shifted to the target offset.
fn target_extents(range: &SourceRange, ranges: Ranges) -> Result<Vec<FileExtent>> {
    let Ranges { source_offset, offset, length, .. } = ranges;
    if !range.is_within(source_offset, source_offset + length) {
        return Err(Refusal::Invalid);
    }
    let moved = range.extents.iter().flat_map(|extent| extent.moved(extent.offset - source_offset + offset));
    let moved = Vec::from_iter(moved);
    if moved.len() > COMMIT_EXTENTS_MAX { Err(Refusal::Conflict) } else { Ok(moved) }
}
