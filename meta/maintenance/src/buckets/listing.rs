//! When a leader lists a bucket, and how it reads the pages. Pure.
//!
//! A bucket has no digests, so only a listing finds late puts and missing objects. Providers charge for each page.

use crate::inventory::{InventoryPage, ListedPart};
use crate::registry::Registry;
use mooseng_core::id::{PartId, ServerId, Slot};
use mooseng_core::plant;
use mooseng_core::time::Instant;
use mooseng_meta_state::State;
use std::collections::BTreeMap;
use std::time::Duration;

/// The rest grows with the cost of a listing. So the last objects of an emptied bucket go soon.
const REST_MIN: Duration = Duration::from_secs(60);
const REST_PER_OBJECT: Duration = Duration::from_secs(60);
/// The same, if garbage was left behind, or if a missing object may be back.
const HURRIED_REST_PER_OBJECT: Duration = Duration::from_millis(100);

/// A listing continues in this slot, after this part.
pub type Position = (Slot, Option<PartId>);

#[derive(Default)]
struct Turn {
    /// `None` while the listing runs.
    ended: Option<Instant>,
    /// Identifies the slots that the group had gained when it began.
    gains: u64,
    is_hurried: bool,
}

#[derive(Default)]
pub struct ListingSchedule(BTreeMap<ServerId, Turn>);

impl ListingSchedule {
    /// The buckets to list now. Each listing must end with [`Self::finish`].
    pub fn start(
        &mut self,
        state: &State,
        registry: &Registry,
        rest_max: Duration,
        now: Instant,
    ) -> Vec<ServerId> {
        let mut due = Vec::from_iter(registry.buckets.listed(now).into_keys());
        due.retain(|bucket| {
            let Some(turn) = self.0.get(bucket) else { return true };
            let objects = u32::try_from(state.data.parts_digest(*bucket).parts).unwrap_or(u32::MAX);
            let has_rested = |each: Duration| {
                turn.ended.is_some_and(|ended| now.since(ended) >= rest_max.min(REST_MIN + each * objects))
            };
            let is_hurried = || {
                turn.is_hurried
                    || turn.gains != state.layout.slot_gains()
                    || !registry.faulty_slots(*bucket).is_empty()
            };
            has_rested(REST_PER_OBJECT) || (has_rested(HURRIED_REST_PER_OBJECT) && is_hurried())
        });
        self.0.extend(
            due.iter().map(|bucket| (*bucket, Turn { gains: state.layout.slot_gains(), ..Turn::default() })),
        );
        due
    }

    pub fn finish(&mut self, bucket: ServerId, now: Instant) {
        self.0.entry(bucket).or_default().ended = plant!("bucket-listed-only-once", Some(now), None);
    }

    /// Brings the next listing forward, because the bucket has objects of forgotten slices.
    pub fn hurry(&mut self, bucket: ServerId) {
        self.0.entry(bucket).and_modify(|turn| turn.is_hurried = true);
    }
}

/// Splits the parts that follow `from` into a page for each of the group's slots that they cover. Also returns the
/// group's next slot after those, unless the listing is `complete`.
pub fn split_listing(
    state: &State,
    bucket: ServerId,
    from: Position,
    parts: Vec<ListedPart>,
    complete: bool,
) -> (Vec<InventoryPage>, Option<Slot>) {
    let (first, after) = from;
    let unfinished = (!complete).then(|| parts.last().map_or(first, |last| last.part.slice.slot()));
    let is_covered = |slot: &Slot| first <= *slot && unfinished.is_none_or(|last| *slot <= last);
    let covered = state.data.slots_with_parts().filter(is_covered);
    let expected = covered.filter(|slot| state.data.parts_digest_in(*slot, bucket).parts > 0);
    let mut slots = BTreeMap::from_iter(expected.map(|slot| (slot, Vec::new())));
    for listed in parts {
        slots.entry(listed.part.slice.slot()).or_default().push(listed);
    }
    slots.retain(|slot, _| is_covered(slot) && state.layout.owns_slot(*slot));
    let pages = slots.into_iter().map(|(slot, parts)| InventoryPage {
        server: bucket,
        slot,
        after: if slot == first { after } else { None },
        parts,
        complete: Some(slot) != unfinished,
    });
    (pages.collect(), unfinished.and_then(|last| state.owned_slots().filter(|slot| *slot > last).min()))
}
