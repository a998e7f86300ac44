//! Inline slices leave the state: their bytes are in a slice on chunk servers now.

use super::super::Moment;
use super::rules;
use crate::state::{SliceState, State};
use mooseng_core::extent::COMMIT_EXTENTS_MAX;
use mooseng_core::namespace::{Answer, InlinePlace, NewSlice, Outcome, Refusal};
use mooseng_core::probe;

/// A slice that was overwritten meanwhile is skipped, as is one that does not fit its place. If nothing refers to the
/// new slice, it is condemned.
pub(in super::super) fn store_inline(
    state: &mut State,
    moment: &Moment<'_>,
    slice: &NewSlice,
    places: &[InlinePlace],
) -> Outcome {
    let slot = slice.slice.slot();
    let one_slot = places.iter().all(|place| place.inline.slot() == slot);
    if !(1..=COMMIT_EXTENTS_MAX).contains(&places.len()) || !one_slot {
        return Err(Refusal::Invalid);
    }
    rules::check_stored(state, moment.session, slice)?;
    state.enliven(slice);
    for InlinePlace { inline, offset } in places {
        let length = state.live.get(inline).map_or(0, |live| u64::from(live.length));
        let fits = u64::from(*offset) + length <= u64::from(slice.length);
        if fits && state.slice_state(*inline) == SliceState::Inline {
            state.store_inline(*inline, slice.slice, *offset);
        } else {
            probe!("an inline slice is gone before it is stored");
        }
    }
    state.release(slice.slice);
    Ok(Answer::Done)
}
