//! The in-flight table of one server connection: tracks each call's deadline and its use of the capacity. Does
//! no I/O; the caller supplies the time.

use super::config::Capacity;
use super::header::CALL_NUMBER_END;
use futures::future::AbortHandle;
use mooseng_core::time::Instant;
use mooseng_core::{plant, probe};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

/// Max high-priority calls in flight per connection. A server may lead 1,024 groups. A client then needs a poll and its
/// replacement for each, and keep-alives. The groups limit how many of these calls wait.
const CONNECTION_HIGH_PRIORITY_MAX: usize = 2 * 1_024 + 4;

/// Which limits a call counts against.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum CallClass {
    Ordinary,
    /// An ordinary call beyond the shared capacity. Each connection may have one.
    Reserved,
    OneWay,
    /// Counts only against a per-connection limit.
    HighPriority,
}

/// In-flight totals shared by all connections of one kind of caller. One-way calls are counted separately: an
/// ordinary call may take long, and may itself wait for a one-way message.
#[derive(Debug)]
pub(super) struct Limits {
    capacity: Capacity,
    calls: AtomicUsize,
    one_way: AtomicUsize,
    bytes: AtomicUsize,
}

impl Limits {
    pub(super) fn new(capacity: Capacity) -> Arc<Self> {
        let zero = || AtomicUsize::new(0);
        Arc::new(Self { capacity, calls: zero(), one_way: zero(), bytes: zero() })
    }

    pub(super) fn calls(&self) -> usize {
        self.calls.load(Ordering::Relaxed)
    }

    /// The number of ordinary and one-way calls, and their bytes.
    pub(super) fn in_flight(&self) -> (usize, usize) {
        (self.calls() + self.one_way.load(Ordering::Relaxed), self.bytes.load(Ordering::Relaxed))
    }

    /// The shared counter and limit of a class; `None` if it is limited only per connection.
    fn count(&self, class: CallClass) -> Option<(&AtomicUsize, usize)> {
        match class {
            CallClass::Ordinary => Some((&self.calls, self.capacity.calls_max)),
            CallClass::OneWay => Some((&self.one_way, self.capacity.one_way_max)),
            CallClass::Reserved | CallClass::HighPriority => None,
        }
    }

    fn admit(self: &Arc<Self>, class: CallClass, bytes: usize) -> Option<Permit> {
        let mut permit = Permit { limits: self.clone(), class, bytes };
        // Increment first, then check: two racing connections may both be refused, but are never both
        // admitted beyond the limit. Dropping the permit undoes the increment.
        let Some((count, count_max)) = self.count(class) else { return Some(permit) };
        let before = count.fetch_add(1, Ordering::Relaxed);
        let bytes_after = self.bytes.fetch_add(bytes, Ordering::Relaxed).saturating_add(bytes);
        // Always admit the first call; otherwise a body as large as the limit would never fit.
        let fits = before < count_max && (before == 0 || bytes_after <= self.capacity.bytes_max);
        permit.bytes = plant!("refused-call-keeps-its-bytes", bytes, if fits { bytes } else { 0 });
        fits.then_some(permit)
    }
}

#[derive(Debug)]
struct Permit {
    limits: Arc<Limits>,
    class: CallClass,
    bytes: usize,
}

impl Drop for Permit {
    fn drop(&mut self) {
        if let Some((count, _)) = self.limits.count(self.class) {
            count.fetch_sub(1, Ordering::Relaxed);
            self.limits.bytes.fetch_sub(self.bytes, Ordering::Relaxed);
        }
    }
}

pub(super) struct InFlightTable {
    limits: Arc<Limits>,
    calls: BTreeMap<u64, InFlightCall>,
    /// Numbers of one-way, of high-priority and of reserved entries in `calls`.
    one_way: usize,
    high_priority: usize,
    beyond_capacity: usize,
    /// The call that runs beyond the shared capacity.
    reserved: Option<u64>,
    deadlines: BTreeSet<(Instant, u64)>,
}

struct InFlightCall {
    deadline: Instant,
    /// The time from its arrival to its first deadline.
    time_max: Duration,
    /// Aborts the call's handler.
    abort: AbortHandle,
    permit: Permit,
}

/// One-way calls have no number on the wire; the server assigns one above the callers' range.
pub(super) fn is_one_way(number: u64) -> bool {
    number >= CALL_NUMBER_END
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum AdmitError {
    Overloaded,
    /// The call number is already in flight: a protocol violation.
    NumberInUse,
}

impl InFlightTable {
    pub(super) fn new(limits: Arc<Limits>) -> Self {
        Self {
            limits,
            calls: BTreeMap::new(),
            one_way: 0,
            high_priority: 0,
            beyond_capacity: 0,
            reserved: None,
            deadlines: BTreeSet::new(),
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.calls.is_empty()
    }

    /// True if no calls other than high-priority ones are in flight.
    pub(super) fn is_idle(&self) -> bool {
        self.calls.len() == self.high_priority
    }

    pub(super) fn admit(
        &mut self,
        number: u64,
        class: CallClass,
        (now, deadline): (Instant, Instant),
        bytes: usize,
        abort: AbortHandle,
    ) -> Result<(), AdmitError> {
        if self.calls.contains_key(&number) {
            return Err(AdmitError::NumberInUse);
        }
        let calls_max = self.limits.capacity.connection_calls_max;
        let (count, count_max) = match class {
            CallClass::Ordinary | CallClass::Reserved => (
                plant!(
                    "polls-count-against-connection-limit",
                    self.calls.len() - self.one_way - self.high_priority,
                    self.calls.len() - self.one_way
                ),
                calls_max,
            ),
            CallClass::OneWay => (self.one_way, calls_max),
            CallClass::HighPriority => (self.high_priority, CONNECTION_HIGH_PRIORITY_MAX),
        };
        if count >= count_max {
            return Err(AdmitError::Overloaded);
        }
        let mut permit = self.limits.admit(class, bytes);
        // Busy callers can keep the shared capacity full for ever. They must not lock out the others.
        let has_reserve = plant!("busy-callers-starve-others", self.reserved.is_none(), false);
        if permit.is_none() && class == CallClass::Ordinary && has_reserve {
            probe!("rpc call admitted beyond the shared quota");
            (permit, self.reserved) = (self.limits.admit(CallClass::Reserved, bytes), Some(number));
        }
        let permit = permit.ok_or(AdmitError::Overloaded)?;
        self.one_way += usize::from(class == CallClass::OneWay);
        self.high_priority += usize::from(class == CallClass::HighPriority);
        self.beyond_capacity += usize::from(permit.class == CallClass::Reserved);
        assert!(self.beyond_capacity <= 1, "a connection runs at most one call beyond the shared capacity");
        self.calls.insert(number, InFlightCall { deadline, time_max: deadline.since(now), abort, permit });
        self.deadlines.insert((deadline, number));
        Ok(())
    }

    /// Lets the time of a call start anew. Returns false if it has ended.
    pub(super) fn extend(&mut self, number: u64, now: Instant) -> bool {
        let Some(call) = self.calls.get_mut(&number) else { return false };
        self.deadlines.remove(&(call.deadline, number));
        call.deadline = now + call.time_max;
        self.deadlines.insert((call.deadline, number));
        true
    }

    /// Removes a finished call. Returns false if it was already cancelled or expired.
    pub(super) fn finish(&mut self, number: u64) -> bool {
        self.remove(number).is_some()
    }

    fn remove(&mut self, number: u64) -> Option<AbortHandle> {
        let InFlightCall { deadline, abort, permit, .. } = self.calls.remove(&number)?;
        self.one_way -= usize::from(permit.class == CallClass::OneWay);
        self.high_priority -= usize::from(permit.class == CallClass::HighPriority);
        self.beyond_capacity -= usize::from(permit.class == CallClass::Reserved);
        self.reserved.take_if(|reserved| *reserved == number);
        self.deadlines.remove(&(deadline, number));
        Some(abort)
    }

    /// Aborts a call. Returns false if it has already ended, which is not an error.
    pub(super) fn cancel(&mut self, number: u64) -> bool {
        let Some(abort) = self.remove(number) else { return false };
        abort.abort();
        true
    }

    /// The earliest deadline.
    pub(super) fn due(&self) -> Option<Instant> {
        self.deadlines.first().map(|(deadline, _)| *deadline)
    }

    /// Aborts one call whose deadline has passed.
    pub(super) fn expire(&mut self, now: Instant) -> Option<u64> {
        let (deadline, number) = self.deadlines.first().copied()?;
        if deadline > now {
            return None;
        }
        let found = self.cancel(number);
        assert!(found, "a deadline belongs to a call");
        Some(number)
    }
}

#[cfg(test)]
mod tests {
    use super::CallClass::{HighPriority, OneWay, Ordinary};
    use super::*;

    fn handle() -> AbortHandle {
        AbortHandle::new_pair().0
    }

    fn at(millis: u64) -> Instant {
        Instant::from_nanos(millis * 1_000_000)
    }

    fn limits(calls_max: usize, connection_calls_max: usize) -> Arc<Limits> {
        Limits::new(Capacity {
            connections_max: 9,
            connection_calls_max,
            calls_max,
            one_way_max: calls_max,
            bytes_max: 100,
        })
    }

    fn offer(
        table: &mut InFlightTable,
        number: u64,
        class: CallClass,
        bytes: usize,
    ) -> Result<(), AdmitError> {
        table.admit(number, class, (at(0), at(9)), bytes, handle())
    }

    /// Calls that wait for one-way messages must not block those messages.
    #[test]
    fn one_way_calls_have_a_separate_limit() {
        let mut in_flight = InFlightTable::new(limits(2, 2));
        let one_way = [CALL_NUMBER_END, CALL_NUMBER_END + 1, CALL_NUMBER_END + 2];
        assert_eq!([1, 2].map(|number| offer(&mut in_flight, number, Ordinary, 1)), [Ok(()); 2]);
        assert_eq!(offer(&mut in_flight, 3, Ordinary, 1), Err(AdmitError::Overloaded));
        let admitted = one_way.map(|number| offer(&mut in_flight, number, OneWay, 1));
        assert_eq!(admitted, [Ok(()), Ok(()), Err(AdmitError::Overloaded)]);
        assert!(in_flight.finish(one_way[0]));
        assert_eq!(offer(&mut in_flight, 3, Ordinary, 1), Err(AdmitError::Overloaded));
        assert_eq!(offer(&mut in_flight, one_way[2], OneWay, 1), Ok(()));
    }

    /// A caller that has exhausted the capacity must still be able to renew its session.
    #[test]
    fn high_priority_calls_bypass_the_capacity_up_to_their_own_limit() {
        let mut in_flight = InFlightTable::new(limits(1, 1));
        let mut admit = |number, class| offer(&mut in_flight, number, class, 90);
        assert_eq!(admit(1, Ordinary), Ok(()));
        assert_eq!(admit(2, Ordinary), Err(AdmitError::Overloaded));
        let admitted = (3..9_999).filter(|number| admit(*number, HighPriority).is_ok());
        assert!(admitted.eq(3..3 + CONNECTION_HIGH_PRIORITY_MAX as u64));
        assert!(in_flight.finish(3));
        assert_eq!(offer(&mut in_flight, 9_999, HighPriority, 90), Ok(()));
        assert_eq!(offer(&mut in_flight, 2, Ordinary, 1), Err(AdmitError::Overloaded));
        assert!(in_flight.finish(1));
        assert_eq!(offer(&mut in_flight, 2, Ordinary, 1), Ok(()));
    }

    #[test]
    fn limits_hold_for_one_connection_and_for_all() {
        let limits = limits(3, 2);
        let mut first = InFlightTable::new(limits.clone());
        let mut second = InFlightTable::new(limits.clone());
        assert_eq!(offer(&mut first, 1, Ordinary, 40), Ok(()));
        assert_eq!(offer(&mut first, 2, Ordinary, 40), Ok(()));
        assert_eq!(offer(&mut first, 3, Ordinary, 1), Err(AdmitError::Overloaded));
        assert_eq!(offer(&mut second, 1, Ordinary, 21), Ok(()));
        assert_eq!(second.reserved, Some(1), "the bytes exceed the shared capacity");
        assert_eq!(offer(&mut second, 2, Ordinary, 21), Err(AdmitError::Overloaded));
        assert_eq!(offer(&mut second, 2, Ordinary, 20), Ok(()));
        assert!(limits.admit(Ordinary, 0).is_none());
        assert!(first.finish(1));
        assert!(limits.admit(Ordinary, 40).is_some());
        drop((first, second));
        assert_eq!((limits.calls.load(Ordering::Relaxed), limits.bytes.load(Ordering::Relaxed)), (0, 0));
    }

    #[test]
    fn each_connection_gets_one_call_while_others_fill_the_capacity() {
        let limits = limits(1, 9);
        let (mut busy, mut other) = (InFlightTable::new(limits.clone()), InFlightTable::new(limits.clone()));
        assert_eq!(offer(&mut busy, 1, Ordinary, 100), Ok(()));
        for number in [1, 2] {
            assert_eq!(offer(&mut other, number, Ordinary, 1), Ok(()));
            assert_eq!(offer(&mut other, 3, Ordinary, 1), Err(AdmitError::Overloaded));
            assert!(other.finish(number));
        }
        assert_eq!(limits.calls(), 1);
    }

    #[test]
    fn a_call_larger_than_the_limit_is_admitted_alone() {
        let limits = limits(9, 9);
        let large = limits.admit(Ordinary, 500).expect("nothing else is in flight");
        assert!(limits.admit(Ordinary, 1).is_none());
        drop(large);
        assert!(limits.admit(Ordinary, 1).is_some());
    }

    #[test]
    fn calls_expire_in_deadline_order_and_are_aborted() {
        let mut in_flight = InFlightTable::new(limits(9, 9));
        let late = handle();
        in_flight.admit(1, Ordinary, (at(0), at(20)), 0, late.clone()).unwrap();
        in_flight.admit(2, Ordinary, (at(0), at(10)), 0, handle()).unwrap();
        assert_eq!(in_flight.admit(2, Ordinary, (at(0), at(10)), 0, handle()), Err(AdmitError::NumberInUse));
        assert_eq!(in_flight.due(), Some(at(10)));
        assert_eq!(in_flight.expire(at(9)), None);
        assert_eq!(in_flight.expire(at(15)), Some(2));
        assert_eq!(in_flight.expire(at(15)), None);
        assert!(!late.is_aborted());
        assert_eq!(in_flight.expire(at(20)), Some(1));
        assert!(late.is_aborted() && in_flight.is_empty() && !in_flight.finish(1));
    }
}
