//! Chooses the slots with which a group carries out the balancer's order.

use super::Measure;
use mooseng_core::id::Slot;
use mooseng_net::proto::groups::{GiveSlots, GroupWeight};

/// `owned` has all slots of the group, in order. A repeated order finds nothing left to give.
pub fn choose_slots(mut owned: Vec<(Slot, GroupWeight)>, order: &GiveSlots) -> Vec<Slot> {
    let first = owned.partition_point(|(slot, _)| u32::from(slot.get()) < order.first_slot);
    owned.rotate_left(first);
    if order.kept == 0 {
        return owned.into_iter().map(|(slot, _)| slot).collect();
    }
    let measure = Measure::of_order(order);
    let wanted = owned.iter().map(|(_, weight)| measure.of(*weight)).sum::<u64>().saturating_sub(order.kept);
    let mut chosen: Vec<Slot> = Vec::new();
    let mut sum = GroupWeight::default();
    for (slot, weight) in owned.iter().filter(|(_, weight)| measure.of(*weight) > 0) {
        let next = GroupWeight { memory: sum.memory + weight.memory, load: sum.load + weight.load };
        let fits = order.limit.is_none_or(|limit| next.memory <= limit.memory && next.load <= limit.load);
        let completes_range = chosen.last().is_some_and(|last| last.range() == slot.range());
        if fits && (measure.of(sum) < wanted || completes_range) {
            chosen.push(*slot);
            sum = next;
        }
    }
    // The excess is in slots that are too heavy for the target. Moving the small rest would only cost locality.
    if measure.of(sum) <= wanted / 10 {
        return Vec::new();
    }
    let empty = owned.iter().filter(|(_, weight)| *weight == GroupWeight::default());
    let count = (order.slots_min as usize).saturating_sub(chosen.len());
    chosen.extend(empty.take(count).map(|(slot, _)| *slot));
    chosen
}
