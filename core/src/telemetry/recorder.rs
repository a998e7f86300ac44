//! The measurements of one process, in bounded memory. An operation that never waits takes no lock here.

use super::trace::TraceRecord;
use super::{Histogram, SlowOperation, TraceId, nanos};
use crate::id::{SLOTS, Slot};
use crate::identity::Principal;
use crate::sync::Mutex;
use crate::time::Instant;
use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

/// Far more than the operations and methods that exist.
const SERIES_MAX: usize = 1_021;
const SLOW_MIN: Duration = Duration::from_millis(10);
const HANGING_MIN: Duration = Duration::from_secs(1);
/// Max slow operations of one family that are kept for each second, and max hanging ones that are listed.
const SLOWEST_MAX: usize = 10;
const SLOW_HISTORY_MAX: usize = 128;
/// How many background operations stay available after their end, to explain the requests that waited for them.
const BACKGROUND_MAX: usize = 128;
const PEERS_MAX: usize = 1_024;

/// A kind of measured durations. It has one histogram for each name.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Family {
    /// A program's request to a mount.
    Request,
    /// A mount's work on a file, for which requests may wait.
    Background,
    Served,
    /// The stages of served calls.
    Stage,
    Called,
    Disk,
}

impl Family {
    pub fn metric(self) -> &'static str {
        match self {
            Family::Request => "mooseng_mount_operation_seconds",
            Family::Background => "mooseng_mount_background_seconds",
            Family::Served => "mooseng_rpc_server_seconds",
            Family::Stage => "mooseng_rpc_stage_seconds",
            Family::Called => "mooseng_rpc_client_seconds",
            Family::Disk => "mooseng_disk_seconds",
        }
    }

    pub fn label(self) -> &'static str {
        if self == Family::Stage { "stage" } else { "operation" }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Counter {
    MountRead,
    MountWritten,
    DiskRead,
    DiskWritten,
    NetworkReceived,
    NetworkSent,
    /// Body bytes that have arrived and reached their call, and those whose call had ended.
    TransferUseful,
    TransferDiscarded,
    /// The time in which bodies have waited for the window of a connection.
    WindowWaitMicros,
    DroppedReports,
    DroppedEvents,
}

const COUNTERS: [(Counter, &str); 11] = [
    (Counter::MountRead, "mooseng_mount_read_bytes_total"),
    (Counter::MountWritten, "mooseng_mount_written_bytes_total"),
    (Counter::DiskRead, "mooseng_disk_read_bytes_total"),
    (Counter::DiskWritten, "mooseng_disk_written_bytes_total"),
    (Counter::NetworkReceived, "mooseng_network_received_bytes_total"),
    (Counter::NetworkSent, "mooseng_network_sent_bytes_total"),
    (Counter::TransferUseful, "mooseng_transfer_useful_bytes_total"),
    (Counter::TransferDiscarded, "mooseng_transfer_discarded_bytes_total"),
    (Counter::WindowWaitMicros, "mooseng_transfer_window_wait_seconds_total"),
    (Counter::DroppedReports, "mooseng_telemetry_dropped_reports_total"),
    (Counter::DroppedEvents, "mooseng_telemetry_dropped_events_total"),
];

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SlotUse {
    Read,
    Change,
}

/// Changes whenever the process works. Heartbeats and monitoring do not count.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Activity {
    pub waiting: usize,
    operations: u64,
    disk_bytes: [u64; 2],
}

pub struct Recorder {
    process: u64,
    number_last: AtomicU64,
    /// A hash table with linear probing, which only grows.
    series: Box<[OnceLock<Box<Series>>]>,
    counters: [AtomicU64; COUNTERS.len()],
    slots: OnceLock<Box<[[AtomicU64; 2]]>>,
    round_trips: Mutex<BTreeMap<Principal, Duration>>,
    traces: Mutex<Traces>,
    slow: Mutex<SlowHistory>,
}

struct Series {
    family: Family,
    name: &'static str,
    counts: [AtomicU64; Histogram::BUCKETS],
    sum_ns: AtomicU64,
}

#[derive(Default)]
struct Traces {
    key_last: u64,
    /// Oldest first.
    waiting: BTreeMap<u64, Arc<TraceRecord>>,
    ended_background: VecDeque<Arc<TraceRecord>>,
}

#[derive(Default)]
struct SlowHistory {
    added: u64,
    entries: VecDeque<SlowEntry>,
}

struct SlowEntry {
    number: u64,
    family: Family,
    /// That of its end.
    second: u64,
    operation: SlowOperation,
}

impl Recorder {
    /// `process` must differ between all processes of a cluster.
    pub fn new(process: u64) -> Self {
        Self {
            process,
            number_last: AtomicU64::new(0),
            series: (0..SERIES_MAX).map(|_| OnceLock::new()).collect(),
            counters: Default::default(),
            slots: OnceLock::new(),
            round_trips: Mutex::default(),
            traces: Mutex::default(),
            slow: Mutex::default(),
        }
    }

    pub fn process(&self) -> u64 {
        self.process
    }

    pub fn record(&self, family: Family, name: &'static str, duration: Duration) {
        let hash = name.bytes().fold(family as usize, |hash, byte| hash.rotate_left(5) ^ usize::from(byte));
        let (before, after) = self.series.split_at(hash % SERIES_MAX);
        let new = || {
            let counts = std::array::from_fn(|_| AtomicU64::new(0));
            Box::new(Series { family, name, counts, sum_ns: AtomicU64::new(0) })
        };
        let mut probed = after.iter().chain(before).map(|place| place.get_or_init(new));
        if let Some(series) = probed.find(|series| series.family == family && series.name == name) {
            series.counts[Histogram::bucket_of(duration)].fetch_add(1, Relaxed);
            series.sum_ns.fetch_add(nanos(duration), Relaxed);
        }
    }

    pub fn count(&self, counter: Counter, amount: u64) {
        self.counters[counter as usize].fetch_add(amount, Relaxed);
    }

    pub fn count_slot(&self, slot: Slot, kind: SlotUse) {
        let slots = self.slots.get_or_init(|| (0..SLOTS).map(|_| Default::default()).collect());
        // Volumes have no counter here.
        if let Some(counts) = slots.get(usize::from(slot.get())) {
            counts[kind as usize].fetch_add(1, Relaxed);
        }
    }

    pub fn record_round_trip(&self, peer: &Principal, time: Duration) {
        let mut round_trips = self.round_trips.lock();
        if let Some(shortest) = round_trips.get_mut(peer) {
            *shortest = time.min(*shortest);
        } else if round_trips.len() < PEERS_MAX {
            round_trips.insert(peer.clone(), time);
        }
    }

    pub(super) fn next_id(&self) -> TraceId {
        TraceId { process: self.process, number: self.number_last.fetch_add(1, Relaxed) + 1 }
    }

    /// Returns the key for [`Self::end`]; `None` for a call outside any operation.
    pub(super) fn add_waiting(&self, record: &Arc<TraceRecord>) -> Option<u64> {
        if record.operation.id.number == 0 {
            return None;
        }
        let Traces { key_last, waiting, .. } = &mut *self.traces.lock();
        *key_last += 1;
        waiting.insert(*key_last, record.clone());
        Some(*key_last)
    }

    pub(super) fn end(&self, record: &Arc<TraceRecord>, waiting: Option<u64>, now: Instant) {
        let operation = record.operation;
        self.record(operation.family, operation.name, now.since(operation.start));
        if operation.id.number == 0 {
            return;
        }
        if operation.family == Family::Served {
            for (stage, time) in record.times(now).stages().filter(|(_, time)| !time.is_zero()) {
                self.record(Family::Stage, stage.as_str(), time);
            }
        }
        if let Some(key) = waiting {
            let mut traces = self.traces.lock();
            traces.waiting.remove(&key);
            if operation.family == Family::Background {
                traces.ended_background.push_front(record.clone());
                traces.ended_background.truncate(BACKGROUND_MAX);
            }
        }
        if now.since(operation.start) >= SLOW_MIN {
            self.keep_if_slowest(record, now);
        }
    }

    fn keep_if_slowest(&self, record: &TraceRecord, now: Instant) {
        let family = record.operation.family;
        let second = now.since(Instant::ZERO).as_secs();
        let SlowHistory { added, entries } = &mut *self.slow.lock();
        let rivals =
            entries.iter().enumerate().filter(|(_, entry)| entry.family == family && entry.second == second);
        if rivals.clone().count() >= SLOWEST_MAX
            && let Some((fastest, at)) = rivals.map(|(at, entry)| (entry.operation.duration, at)).min()
        {
            if fastest >= now.since(record.operation.start) {
                return;
            }
            entries.remove(at);
        }
        *added += 1;
        entries.push_front(SlowEntry {
            number: *added,
            family,
            second,
            operation: self.explain(record, now, false),
        });
        entries.truncate(SLOW_HISTORY_MAX);
    }

    fn explain(&self, record: &TraceRecord, now: Instant, is_hanging: bool) -> SlowOperation {
        let operation = record.operation;
        if operation.family == Family::Served {
            return SlowOperation::served(operation, record.times(now));
        }
        let mut calls = record.calls();
        // A write-back also waits for the earlier ones of its file.
        let may_wait_for = |other: &&Arc<TraceRecord>| {
            other.operation.family == Family::Background
                && other.operation.inode == operation.inode
                && (operation.family == Family::Request || other.operation.id < operation.id)
        };
        let traces = self.traces.lock();
        let others: Vec<_> =
            traces.waiting.values().chain(&traces.ended_background).filter(may_wait_for).cloned().collect();
        drop(traces);
        calls.extend(others.iter().flat_map(|other| other.calls()));
        SlowOperation::explain(operation, &calls, now, is_hanging)
    }

    /// All values since the start of the process.
    pub fn histograms(&self) -> BTreeMap<(Family, &'static str), Histogram> {
        let all = self.series.iter().filter_map(OnceLock::get).map(|series| {
            let counts = series.counts.iter().map(|count| count.load(Relaxed)).enumerate();
            ((series.family, series.name), Histogram::from_buckets(counts, series.sum_ns.load(Relaxed)))
        });
        all.collect()
    }

    /// The name of each counter's metric, and its value.
    pub fn counters(&self) -> impl Iterator<Item = (&'static str, u64)> + '_ {
        COUNTERS.into_iter().map(|(counter, name)| {
            let per_unit = if matches!(counter, Counter::WindowWaitMicros) { 1_000_000 } else { 1 };
            (name, self.counters[counter as usize].load(Relaxed) / per_unit)
        })
    }

    /// The reads and the changes of each slot. Empty if there were none.
    pub fn slots(&self) -> Vec<[u64; 2]> {
        let slots = self.slots.get().into_iter().flatten();
        slots.map(|counts| counts.each_ref().map(|count| count.load(Relaxed))).collect()
    }

    /// The shortest round trip to each peer since the last call.
    pub fn take_round_trips(&self) -> BTreeMap<Principal, Duration> {
        std::mem::take(&mut self.round_trips.lock())
    }

    /// The slow operations that have ended since `cursor`, which this advances. Each reader has its own.
    pub fn slow_since(&self, cursor: &mut u64) -> Vec<(Family, SlowOperation)> {
        let history = self.slow.lock();
        let read = std::mem::replace(cursor, history.added);
        let new = history.entries.iter().take_while(|entry| entry.number > read);
        new.map(|entry| (entry.family, entry.operation.clone())).collect()
    }

    /// The oldest operations of a family that have waited for over a second.
    pub fn hanging(&self, family: Family, now: Instant) -> Vec<SlowOperation> {
        let traces = self.traces.lock();
        let old =
            traces.waiting.values().take_while(|record| now.since(record.operation.start) >= HANGING_MIN);
        let oldest: Vec<_> =
            old.filter(|record| record.operation.family == family).take(SLOWEST_MAX).cloned().collect();
        drop(traces);
        oldest.iter().map(|record| self.explain(record, now, true)).collect()
    }

    pub fn activity(&self) -> Activity {
        let traces = self.traces.lock();
        Activity {
            waiting: traces.waiting.len(),
            operations: self.number_last.load(Relaxed) + traces.key_last,
            disk_bytes: [Counter::DiskRead, Counter::DiskWritten]
                .map(|one| self.counters[one as usize].load(Relaxed)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::telemetry::trace::Operation;

    #[test]
    fn all_operations_are_counted_and_the_ten_slowest_of_a_second_are_kept() {
        let recorder = Recorder::new(1);
        let now = Instant::ZERO + Duration::from_secs(5);
        for millis in (0..100).map(|step| step * 37 % 100) {
            let start = now - Duration::from_millis(millis);
            let operation = Operation {
                id: recorder.next_id(),
                family: Family::Request,
                name: "read",
                inode: None,
                start,
            };
            recorder.end(&Arc::new(TraceRecord::new(operation)), None, now);
        }
        assert_eq!(recorder.histograms()[&(Family::Request, "read")].count(), 100);
        let mut cursor = 0;
        let mut kept: Vec<_> =
            recorder.slow_since(&mut cursor).iter().map(|(_, slow)| slow.duration.as_millis()).collect();
        kept.sort_unstable();
        assert_eq!(kept, Vec::from_iter(90..100));
        assert_eq!(recorder.slow_since(&mut cursor), []);
    }
}
