//! The processes that report, and what they have done in the last seconds. Pure.
//!
//! Reports arrive about once a second, but not in step with the console's ticks. So each tick takes one report's work
//! from a short queue, and every operation counts exactly once. An idle process reports rarely, so its use of resources
//! holds until the next report.

use crate::records::{Event, Origin, Trace, label, role_of};
use crate::usage::{Load, Usage};
use mooseng_admin::timestamp::Timestamp;
use mooseng_core::id::SLOTS;
use mooseng_core::identity::{Principal, Role};
use mooseng_net::proto::telemetry::TelemetryReport;
use serde::Serialize;
use std::collections::{BTreeMap, VecDeque};
use std::mem::take;
use utoipa::ToSchema;

/// A process is forgotten after this silence. An idle one reports every 10 s.
const SILENCE_SECONDS_MAX: f64 = 15.0;
/// The present load covers this many ticks.
const RECENT_TICKS: usize = 10;
const QUEUED_REPORTS_MAX: usize = 2;
const MOUNTS_PER_PRINCIPAL_MAX: usize = 1_024;
/// For the mounts of one principal, and for all mounts. A busy one takes about 100 KiB.
const PRINCIPAL_BYTES_MAX: usize = 64 << 20;
const MOUNTS_BYTES_MAX: usize = 256 << 20;
/// The memory for a process without its histograms.
const REPORTER_BYTES: usize = 16 << 10;
/// Only this many mounts, the busiest, have series of their own.
const MOUNT_SERIES_MAX: usize = 50;
const ROUND_TRIPS_MAX: usize = 16;
/// In one tick. Mounts have a lower limit, so they cannot displace the events of servers.
const EVENTS_MAX: usize = 4_096;
const MOUNT_EVENTS_MAX: usize = 256;
/// In one tick, for mounts and for servers.
const TRACES_MAX: usize = 40;
/// The load of a slot is averaged over about this time.
const SLOT_SECONDS: f64 = 30.0;

#[derive(Clone, Default, Debug, Serialize, ToSchema)]
pub(crate) struct Process {
    /// The name of its series, such as `chunk/104`.
    pub(crate) source: String,
    pub(crate) principal: String,
    pub(crate) host: String,
    pub(crate) pid: u32,
    pub(crate) build: String,
    pub(crate) started: Timestamp,
    pub(crate) certificate_expires: Timestamp,
    #[serde(skip)]
    pub(crate) session: u64,
    /// To each of its most distant peers and back.
    pub(crate) round_trips_seconds: BTreeMap<String, f32>,
    /// During the last 10 s.
    pub(crate) load: Load,
}

#[derive(Default)]
struct Recent(VecDeque<Usage>);

impl Recent {
    fn push(&mut self, usage: Usage) {
        self.0.truncate(RECENT_TICKS - 1);
        self.0.push_front(usage);
    }

    fn load(&self) -> Load {
        let mut sum = Usage::default();
        self.0.iter().for_each(|usage| sum.append(usage));
        sum.load()
    }
}

#[derive(Default)]
struct Reporter {
    process: Process,
    silent_seconds: f64,
    resources: Usage,
    work: VecDeque<Usage>,
    recent: Recent,
}

impl Reporter {
    fn bytes(&self) -> usize {
        REPORTER_BYTES + self.work.iter().chain(&self.recent.0).map(Usage::heap_bytes).sum::<usize>()
    }
}

/// The part of a source that stands for its principal.
fn owner_of(source: &str) -> &str {
    match source.rsplit_once('/') {
        Some((owner, _)) if role_of(source) == "mount" => owner,
        _ => source,
    }
}

/// Keeps the slowest call of each principal, then the second slowest, and so on, because durations may be invented.
fn share_fairly(traces: &mut Vec<Trace>) {
    traces.sort_by_key(|trace| std::cmp::Reverse(trace.duration_ns));
    if traces.len() <= TRACES_MAX {
        return;
    }
    let mut counts = BTreeMap::<String, usize>::new();
    let mut ranked = Vec::new();
    for trace in take(traces) {
        let count = counts.entry(owner_of(&trace.source).to_owned()).or_default();
        *count += 1;
        ranked.push((*count, trace));
    }
    ranked.sort_by_key(|(rank, _)| *rank);
    traces.extend(ranked.into_iter().take(TRACES_MAX).map(|(_, trace)| trace));
}

/// The bytes that mounts hold. Each report adds to them, and each tick counts them again.
#[derive(Default)]
struct Budget {
    by_owner: BTreeMap<String, usize>,
    total: usize,
}

impl Budget {
    fn has_space(&self, source: &str, bytes: usize) -> bool {
        let held = self.by_owner.get(owner_of(source)).copied().unwrap_or(0);
        held + bytes <= PRINCIPAL_BYTES_MAX && self.total + bytes <= MOUNTS_BYTES_MAX
    }

    fn charge(&mut self, source: &str, bytes: usize) {
        *self.by_owner.entry(owner_of(source).to_owned()).or_default() += bytes;
        self.total += bytes;
    }
}

/// What one tick gives to the store.
#[derive(Default)]
pub(crate) struct Batch {
    /// Seconds since 1970.
    pub(crate) time: i64,
    pub(crate) samples: Vec<(String, Usage)>,
    pub(crate) events: Vec<Event>,
    pub(crate) traces: Vec<Trace>,
}

#[derive(Default)]
pub(crate) struct Processes {
    reporters: BTreeMap<String, Reporter>,
    budget: Budget,
    all_mounts: Recent,
    /// Requests per second.
    slots: BTreeMap<u32, f64>,
    events: Vec<Event>,
    mount_traces: Vec<Trace>,
    server_traces: Vec<Trace>,
}

impl Processes {
    /// The certificate decides the name, so a mount cannot pose as a server or as another principal.
    fn source_of(&self, principal: &Principal, process: u64) -> Option<String> {
        if principal.server().is_some() {
            return Some(principal.to_string());
        }
        let prefix =
            format!("mount/{}/", principal.to_string().trim_start_matches("mount/").replace('/', ":"));
        let source = format!("{prefix}{:08x}", process as u32);
        let siblings =
            self.reporters.range(prefix.clone()..).take_while(|(name, _)| name.starts_with(&prefix));
        (self.reporters.contains_key(&source) || siblings.count() < MOUNTS_PER_PRINCIPAL_MAX)
            .then_some(source)
    }

    pub(crate) fn receive(&mut self, principal: &Principal, report: &TelemetryReport, now_ms: i64) {
        let Some(sender) = &report.process else { return };
        let Some(source) = self.source_of(principal, sender.id) else { return };
        let work = Usage::work_in(report);
        if role_of(&source) == "mount" {
            let bytes =
                work.heap_bytes() + if self.reporters.contains_key(&source) { 0 } else { REPORTER_BYTES };
            if !self.budget.has_space(&source, bytes) {
                return;
            }
            self.budget.charge(&source, bytes);
        }
        let host = label(&sender.host);
        self.keep_records(
            &Origin { source: &source, host: &host, sent_ns: report.time, received_ms: now_ms },
            report,
        );
        if principal.role() == Role::Meta {
            for load in report.slots.iter().filter(|load| load.slot < u32::from(SLOTS)) {
                *self.slots.entry(load.slot).or_default() +=
                    (load.reads as f64 + load.changes as f64) / SLOT_SECONDS;
            }
        }
        let reporter = self.reporters.entry(source.clone()).or_default();
        let mut known = take(&mut reporter.process.round_trips_seconds);
        known.extend(report.round_trips.iter().map(|trip| (label(&trip.peer), trip.time_ns as f32 / 1e9)));
        let mut round_trips = Vec::from_iter(known);
        round_trips.sort_by(|one, other| other.1.total_cmp(&one.1));
        reporter.process = Process {
            source,
            principal: principal.to_string(),
            host,
            pid: sender.pid,
            build: label(&sender.build),
            started: Timestamp::from_nanos(sender.started),
            certificate_expires: Timestamp::from_nanos(sender.certificate_end),
            session: sender.session,
            round_trips_seconds: round_trips.into_iter().take(ROUND_TRIPS_MAX).collect(),
            load: Load::default(),
        };
        reporter.silent_seconds = 0.0;
        reporter.resources = Usage::resources_in(report);
        match reporter.work.get_mut(QUEUED_REPORTS_MAX - 1) {
            Some(last) => last.add(&work),
            None => reporter.work.push_back(work),
        }
    }

    fn keep_records(&mut self, origin: &Origin<'_>, report: &TelemetryReport) {
        let (traces, events_max) = match role_of(origin.source) {
            "mount" => (&mut self.mount_traces, MOUNT_EVENTS_MAX),
            _ => (&mut self.server_traces, EVENTS_MAX),
        };
        let events = report.events.iter().take(events_max.saturating_sub(self.events.len()));
        self.events.extend(events.map(|event| origin.event(event)));
        for (calls, served) in [(&report.slow_calls, false), (&report.served_calls, true)] {
            let calls = calls.iter().take(TRACES_MAX).filter_map(|call| origin.trace(call));
            traces.extend(calls.map(|trace| Trace { served, ..trace }));
        }
        share_fairly(traces);
    }

    /// Adds an event of the console itself.
    pub(crate) fn note(&mut self, event: Event) {
        self.events.push(event);
    }

    /// Ends a sample that has lasted `seconds`. Each role has a series with the sum of its processes.
    pub(crate) fn tick(&mut self, time: i64, seconds: f64) -> Batch {
        self.reporters.retain(|_, reporter| reporter.silent_seconds < SILENCE_SECONDS_MAX);
        let mut samples = BTreeMap::<String, Usage>::new();
        let mut mounts = Vec::new();
        self.budget = Budget::default();
        for (source, reporter) in &mut self.reporters {
            let mut usage = reporter.resources.lasting(seconds);
            let due = (seconds.round() as usize).max(1).min(reporter.work.len());
            reporter.work.drain(..due).for_each(|work| usage.add(&work));
            reporter.silent_seconds += seconds;
            reporter.recent.push(usage.clone());
            samples.entry(role_of(source).to_owned()).or_default().add(&usage);
            if role_of(source) == "mount" {
                self.budget.charge(source, reporter.bytes());
                mounts.push((usage.load().weight(), source.clone(), usage));
            } else {
                samples.insert(source.clone(), usage);
            }
        }
        mounts.sort_by(|one, other| other.0.total_cmp(&one.0));
        samples.extend(mounts.into_iter().take(MOUNT_SERIES_MAX).map(|(_, source, usage)| (source, usage)));
        self.all_mounts.push(samples.get("mount").cloned().unwrap_or_default());
        self.slots.values_mut().for_each(|rate| *rate *= (-seconds / SLOT_SECONDS).exp());
        self.slots.retain(|_, rate| *rate > 0.005);
        let traces = self.mount_traces.drain(..).chain(self.server_traces.drain(..)).collect();
        Batch { time, samples: Vec::from_iter(samples), events: take(&mut self.events), traces }
    }

    /// By source.
    pub(crate) fn list(&self) -> BTreeMap<String, Process> {
        let describe =
            |reporter: &Reporter| Process { load: reporter.recent.load(), ..reporter.process.clone() };
        self.reporters.iter().map(|(source, reporter)| (source.clone(), describe(reporter))).collect()
    }

    pub(crate) fn load_of_mounts(&self) -> Load {
        self.all_mounts.load()
    }

    pub(crate) fn slot_loads(&self) -> Vec<f32> {
        (0..u32::from(SLOTS)).map(|slot| self.slots.get(&slot).map_or(0.0, |rate| *rate as f32)).collect()
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use crate::records::ACTION;
    use mooseng_core::telemetry::Histogram;
    use mooseng_net::proto::telemetry::{
        HistogramSample, MetricSample, ProcessRole, ReportedEvent, ReportingProcess,
    };
    use std::time::Duration;

    /// One second with half a core, and `count` reads that take `millis` each, all of it on the disk.
    pub(crate) fn report(id: u64, count: u64, millis: u64) -> TelemetryReport {
        let histogram = |name: &str| HistogramSample {
            name: name.to_owned(),
            labels: [("operation".to_owned(), "read".to_owned())].into(),
            buckets: vec![Histogram::bucket_of(Duration::from_millis(millis)) as u32],
            counts: vec![count],
            sum_ns: count.saturating_mul(millis * 1_000_000),
        };
        TelemetryReport {
            process: Some(ReportingProcess { id, ..Default::default() }),
            interval_ns: 1_000_000_000,
            counters: vec![MetricSample {
                name: "process_cpu_seconds_total".into(),
                value: 0.5,
                ..Default::default()
            }],
            histograms: ["mooseng_mount_operation_seconds", "mooseng_disk_seconds"].map(histogram).into(),
            ..Default::default()
        }
    }

    fn load_in(batch: &Batch, source: &str) -> Option<Load> {
        batch.samples.iter().find(|(name, _)| name == source).map(|(_, usage)| usage.load())
    }

    #[test]
    fn work_counts_once_and_resources_hold_until_the_process_is_gone() {
        let mut processes = Processes::default();
        (0..3).for_each(|_| processes.receive(&"chunk/7".parse().unwrap(), &report(1, 10, 1), 0));
        let loads: Vec<_> = (0..20).filter_map(|time| load_in(&processes.tick(time, 1.0), "chunk")).collect();
        assert_eq!(loads.iter().map(|load| load.reads_per_second).sum::<f32>(), 30.0);
        assert_eq!(Vec::from_iter(loads.iter().map(|load| load.cores)), [0.5; 15]);
    }

    #[test]
    fn only_the_busiest_mounts_have_series_but_all_count() {
        let mut processes = Processes::default();
        (1..=100).for_each(|id| processes.receive(&"mount/a".parse().unwrap(), &report(id, id, 1), 0));
        let batch = processes.tick(0, 1.0);
        assert_eq!(load_in(&batch, "mount").unwrap().operations_per_second, 5_050.0);
        assert!(
            load_in(&batch, "mount/a/00000033").is_some() && load_in(&batch, "mount/a/00000032").is_none()
        );
    }

    #[test]
    fn a_hostile_mount_poses_as_nothing_else_and_displaces_no_server() {
        let mut processes = Processes::default();
        let event = ReportedEvent {
            time: i64::MIN,
            kind: ACTION.into(),
            message: "€".repeat(400),
            ..Default::default()
        };
        for id in 0..1_100 {
            let mut report = TelemetryReport { time: i64::MAX, interval_ns: 0, ..report(id, u64::MAX, 1) };
            report.process.as_mut().unwrap().set_role(ProcessRole::Chunk);
            report.counters[0].value = [f64::NAN, f64::INFINITY, -1.0][id as usize % 3];
            report.histograms[0].labels.insert("operation".into(), id.to_string());
            report.events = vec![event.clone(); 4];
            processes.receive(&"mount/104".parse().unwrap(), &report, 0);
        }
        processes.receive(
            &"meta/1".parse().unwrap(),
            &TelemetryReport { events: vec![event], ..report(1, 1, 1) },
            0,
        );
        let batch = processes.tick(0, 1.0);
        assert_eq!(processes.list().len(), MOUNTS_PER_PRINCIPAL_MAX + 1);
        assert_eq!(load_in(&batch, "mount").unwrap().cores, 0.0);
        assert!(
            batch
                .samples
                .iter()
                .all(|(name, usage)| role_of(name) != "chunk" && usage.operations.len() <= 65)
        );
        assert!(batch.events.iter().all(|event| event.kind != ACTION && event.message.len() <= 1_000));
        assert_eq!(batch.events.last().unwrap().source, "meta/1");
    }

    fn wide_report(id: u64, operations: usize, buckets: usize) -> TelemetryReport {
        let histograms = (0..operations).map(|operation| HistogramSample {
            name: "mooseng_mount_operation_seconds".to_owned(),
            labels: [("operation".to_owned(), operation.to_string())].into(),
            buckets: (0..buckets as u32).collect(),
            counts: vec![1; buckets],
            sum_ns: 1,
        });
        TelemetryReport { histograms: histograms.collect(), ..report(id, 1, 1) }
    }

    #[test]
    fn a_principal_beyond_its_budget_loses_only_its_own_reports() {
        let mut processes = Processes::default();
        processes.budget.charge("mount/a/0", PRINCIPAL_BYTES_MAX - (1 << 20));
        for id in 0..10 {
            processes.receive(&"mount/a".parse().unwrap(), &wide_report(id, 64, Histogram::BUCKETS), 0);
        }
        assert_eq!(processes.reporters.len(), 5);
        processes.receive(&"mount/b".parse().unwrap(), &wide_report(0, 64, Histogram::BUCKETS), 0);
        assert_eq!(processes.reporters.len(), 6);
    }

    #[test]
    fn the_budget_of_all_mounts_does_not_limit_servers() {
        let mut processes = Processes::default();
        processes.budget.charge("mount/a/0", MOUNTS_BYTES_MAX);
        for principal in ["mount/b", "chunk/7"] {
            processes.receive(&principal.parse().unwrap(), &report(1, 1, 1), 0);
        }
        assert_eq!(Vec::from_iter(processes.list().into_keys()), ["chunk/7"]);
    }

    #[test]
    fn hundreds_of_busy_mounts_fit_one_budget_and_return_it() {
        let mut processes = Processes::default();
        for time in 0..30 {
            processes.tick(time, 1.0);
            processes.receive(&"mount/a".parse().unwrap(), &wide_report(1, 12, 30), 0);
        }
        assert!((500..1_000).contains(&(PRINCIPAL_BYTES_MAX / processes.budget.total)));
        for time in 30..50 {
            processes.tick(time, 1.0);
        }
        assert_eq!(processes.budget.total, 0);
    }

    #[test]
    fn invented_durations_take_only_the_share_of_their_principal() {
        let trace = |source: String, duration_ns: u64| Trace { source, duration_ns, ..Trace::default() };
        let mut traces = Vec::from_iter((0..30).map(|nanos| trace("mount/a/1".to_owned(), nanos)));
        for id in 0..100 {
            traces.push(trace(format!("mount/b/{id}"), u64::MAX));
            share_fairly(&mut traces);
        }
        assert_eq!(traces.len(), TRACES_MAX);
        traces.retain(|trace| trace.source == "mount/a/1");
        assert!(traces.iter().map(|trace| trace.duration_ns).eq((10..30_u64).rev()));
    }
}
