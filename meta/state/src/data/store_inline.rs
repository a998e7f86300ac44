//! Removes inline slices from the state once their bytes are stored on chunk servers.

use super::rules;
use crate::apply::ApplyContext;
use crate::{SliceState, State};
use mooseng_core::extent::COMMIT_EXTENTS_MAX;
use mooseng_core::namespace::{Answer, InlinePlace, NewSlice, Outcome, Refusal};
use mooseng_core::probe;

/// Points the extents of inline slices at `slice`. Skips inline slices that were overwritten meanwhile or do
/// not fit at their offset. If `slice` ends up unused, it becomes garbage.
pub(crate) fn store_inline(
    state: &mut State,
    ctx: &ApplyContext<'_>,
    slice: &NewSlice,
    places: &[InlinePlace],
) -> Outcome {
    let slot = slice.slice.slot();
    let one_slot = places.iter().all(|place| place.inline.slot() == slot);
    if !(1..=COMMIT_EXTENTS_MAX).contains(&places.len()) || !one_slot || slice.format.in_bucket {
        return Err(Refusal::Invalid);
    }
    rules::check_replacement(state, ctx.session, slice)?;
    state.make_live(slice);
    state.mark_stored(slice.slice, places);
    for InlinePlace { inline, offset } in places {
        let length = state.data.live.get(inline).map_or(0, |live| u64::from(live.length));
        let fits = u64::from(*offset) + length <= u64::from(slice.plain_length);
        if fits && state.slice_state(*inline) == SliceState::Inline {
            state.data.store_inline(&state.backups, *inline, slice.slice, *offset);
        } else {
            probe!("an inline slice is gone before it is stored");
        }
    }
    state.data.release(&state.backups, slice.slice);
    Ok(Answer::Done)
}
