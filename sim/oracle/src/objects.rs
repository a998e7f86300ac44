//! The oracle `objects`: each key of a bucket behaves like one register, for all S3 servers and mounts.
//!
//! So an acknowledged write is never lost, of the writers with one condition at most one wins, and a listing shows each
//! key as it was at some instant of the listing. The search follows the replies in time, and keeps all orders of the
//! calls that are still possible.

use crate::Promise;
use crate::queues::{Judged, Property};
use mooseng_core::time::Instant;
use mooseng_sim_plan::NodeName;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

pub const OBJECTS: Property = Property("objects", Promise(1));

/// The size of an object, which identifies its contents. `None` if the key has no object.
pub type Value = Option<u64>;

/// What a call does to a key, or claims of it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Access {
    Read(Value),
    Write {
        value: Value,
        only_if: Option<Value>,
    },
    /// A write has not found the value that it required.
    Mismatch(Value),
}

impl Access {
    /// The value afterwards, if the access is possible.
    fn applied_to(self, current: Value) -> Option<Value> {
        match self {
            Self::Read(value) => (value == current).then_some(current),
            Self::Write { value, only_if } => only_if.is_none_or(|old| old == current).then_some(value),
            Self::Mismatch(required) => (required != current).then_some(current),
        }
    }
}

#[derive(Clone, Copy, Debug)]
pub struct Call {
    pub client: NodeName,
    pub access: Access,
    pub began: Instant,
    /// `None` for a write with an unknown outcome. It may take effect at any later time, or never.
    pub ended: Option<Instant>,
}

/// The calls on all keys.
#[derive(Default)]
pub struct ObjectHistory {
    calls: BTreeMap<u64, (&'static str, Call)>,
    count: u64,
}

impl ObjectHistory {
    /// Returns the number of the call.
    pub fn add(&mut self, key: &'static str, call: Call) -> u64 {
        self.count += 1;
        self.calls.insert(self.count, (key, call));
        self.count
    }

    pub fn remove(&mut self, number: u64) {
        self.calls.remove(&number);
    }

    /// Checks each key. None has an object at first.
    pub fn check(&self) -> Judged {
        let mut by_key = BTreeMap::<&str, Vec<Call>>::new();
        for (key, call) in self.calls.values() {
            by_key.entry(key).or_default().push(*call);
        }
        by_key.iter().try_for_each(|(key, calls)| {
            check_key(calls).map_err(|what| (OBJECTS, format!("key `{key}`: {what}")))
        })
    }
}

/// The result of one order of the calls so far. The sets have the open calls that have taken effect.
#[derive(Clone, Default)]
struct Order {
    value: Value,
    certain: BTreeSet<usize>,
    uncertain: BTreeSet<usize>,
}

/// Distinct orders. A new one is needless if an earlier one is equal, but has spent fewer uncertain writes.
#[derive(Default)]
struct Orders(BTreeMap<(Value, BTreeSet<usize>), Vec<BTreeSet<usize>>>);

impl Orders {
    fn insert(&mut self, order: &Order) -> bool {
        let spent = self.0.entry((order.value, order.certain.clone())).or_default();
        let is_new = !spent.iter().any(|other| other.is_subset(&order.uncertain));
        if is_new {
            spent.push(order.uncertain.clone());
        }
        is_new
    }
}

fn check_key(calls: &[Call]) -> Result<(), String> {
    let mut replies: Vec<(Instant, usize)> =
        calls.iter().enumerate().filter_map(|(number, call)| Some((call.ended?, number))).collect();
    replies.sort_unstable();
    let mut unanswered = BTreeSet::from_iter(0..calls.len());
    let mut orders = vec![Order::default()];
    for (now, answered) in replies {
        let open = Vec::from_iter(unanswered.iter().copied().filter(|number| calls[*number].began <= now));
        let values = BTreeSet::from_iter(orders.iter().map(|order| order.value));
        orders = extend(orders, calls, &open, answered);
        unanswered.remove(&answered);
        if orders.is_empty() {
            let others = open.iter().filter(|number| **number != answered).map(|number| calls[*number]);
            return Err(format!(
                "no order explains {:?}. The value was one of {values:?}, and these calls were open: {:?}",
                calls[answered],
                Vec::from_iter(others),
            ));
        }
    }
    Ok(())
}

/// Appends open calls to each order in all possible ways, up to the call that is `answered` now.
fn extend(mut orders: Vec<Order>, calls: &[Call], open: &[usize], answered: usize) -> Vec<Order> {
    orders.sort_by_key(|order| order.uncertain.len());
    let mut left = VecDeque::from(orders);
    let mut seen = Orders::default();
    let mut complete = Vec::new();
    while let Some(mut order) = left.pop_front() {
        if !seen.insert(&order) {
            continue;
        }
        if order.certain.remove(&answered) {
            complete.push(order);
            continue;
        }
        for &number in open {
            let call = calls[number];
            let Some(value) = call.access.applied_to(order.value) else { continue };
            let mut longer = Order { value, ..order.clone() };
            let taken = if call.ended.is_some() { &mut longer.certain } else { &mut longer.uncertain };
            if taken.insert(number) {
                left.push_back(longer);
            }
        }
    }
    complete
}

#[cfg(test)]
mod tests {
    use super::Access::{Mismatch, Read};
    use super::*;
    use std::time::Duration;

    const UNKNOWN: u64 = u64::MAX;
    const DELETE: Access = Access::Write { value: None, only_if: None };

    fn put(size: u64) -> Access {
        Access::Write { value: Some(size), only_if: None }
    }

    fn put_if_absent(size: u64) -> Access {
        Access::Write { value: Some(size), only_if: Some(None) }
    }

    /// Each call has the seconds at which it begins and ends.
    fn passes(calls: &[(u64, u64, Access)]) -> bool {
        let at = |seconds| Instant::ZERO + Duration::from_secs(seconds);
        let mut history = ObjectHistory::default();
        for &(began, ended, access) in calls {
            let ended = (ended != UNKNOWN).then(|| at(ended));
            history.add("key", Call { client: NodeName::Client(1), access, began: at(began), ended });
        }
        history.check().is_ok()
    }

    #[test]
    fn a_read_sees_each_acknowledged_write_and_never_goes_back() {
        assert!(passes(&[(0, 9, put(1)), (1, 2, Read(None)), (3, 4, Read(Some(1)))]));
        assert!(!passes(&[(0, 9, put(1)), (1, 2, Read(Some(1))), (3, 4, Read(None))]));
        assert!(!passes(&[(0, 1, put(1)), (2, 3, Read(None))]));
        assert!(!passes(&[(0, 1, Read(Some(1))), (2, 3, put(1))]));
    }

    #[test]
    fn one_conditional_writer_wins() {
        assert!(passes(&[(0, 5, put_if_absent(1)), (0, 4, Mismatch(None))]));
        assert!(!passes(&[(0, 5, put_if_absent(1)), (0, 4, put_if_absent(2))]));
        assert!(!passes(&[(0, 5, Mismatch(None)), (0, 4, Mismatch(None))]));
    }

    #[test]
    fn an_uncertain_write_takes_effect_at_most_once() {
        let once = [(0, UNKNOWN, DELETE), (1, 2, put(1)), (3, 4, Read(Some(1))), (5, 6, Read(None))];
        assert!(passes(&once[..3]) && passes(&once));
        assert!(!passes(&[&once[..], &[(7, 8, put(2)), (9, 10, Read(None))]].concat()));
    }
}
