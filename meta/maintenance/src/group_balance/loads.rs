//! Measures the lasting load of each slot on one server.
//!
//! A slot's load is the lower of its rates in the last two periods. So a program that walks through a tree, and never
//! returns to a directory, moves no slot.

use mooseng_core::id::Slot;
use mooseng_core::telemetry::SlotUse;
use std::collections::BTreeMap;
use std::time::Duration;

/// A change costs the group's thread about as much time as this many reads.
const READS_PER_CHANGE: u64 = 4;

#[derive(Default)]
pub struct SlotLoads {
    /// The cost of the requests in the current period and in the last one, in reads.
    current: BTreeMap<Slot, u64>,
    previous: BTreeMap<Slot, u64>,
    /// In changes per second.
    rates: BTreeMap<Slot, u64>,
}

impl SlotLoads {
    pub fn count(&mut self, slot: Slot, kind: SlotUse) {
        *self.current.entry(slot).or_default() += match kind {
            SlotUse::Read => 1,
            SlotUse::Change => READS_PER_CHANGE,
        };
    }

    pub fn end_period(&mut self, length: Duration) {
        let millis = (length.as_millis() as u64).max(1);
        let rate = |(slot, cost): (&Slot, &u64)| {
            Some((*slot, cost.min(self.previous.get(slot)?) * 1_000 / READS_PER_CHANGE / millis))
        };
        self.rates = self.current.iter().filter_map(rate).collect();
        self.previous = std::mem::take(&mut self.current);
    }

    pub fn of(&self, slot: Slot) -> u64 {
        self.rates.get(&slot).copied().unwrap_or(0)
    }

    pub fn sum(&self, is_counted: impl Fn(Slot) -> bool) -> u64 {
        self.rates.iter().filter(|(slot, _)| is_counted(**slot)).map(|(_, rate)| rate).sum()
    }
}
