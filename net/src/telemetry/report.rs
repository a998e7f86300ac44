//! Turns the totals of a recorder into reports of what has happened since the previous one.

use crate::proto::telemetry::{HistogramSample, MetricSample, SlotLoad, SlowCall, TelemetryReport};
use mooseng_core::env::Env;
use mooseng_core::telemetry::{Family, Histogram, Recorder, nanos};
use mooseng_core::time::Instant;
use std::collections::BTreeMap;

/// One reader's position. Readers do not affect each other. The first report covers the time since `new`.
pub struct ReportBuilder {
    env: Env,
    time: Instant,
    histograms: BTreeMap<(Family, &'static str), Histogram>,
    counters: BTreeMap<(String, BTreeMap<String, String>), f64>,
    slots: Vec<[u64; 2]>,
    slow_cursor: u64,
}

impl ReportBuilder {
    pub fn new(env: &Env) -> Self {
        let mut builder = Self {
            env: env.clone(),
            time: Instant::ZERO,
            histograms: BTreeMap::new(),
            counters: BTreeMap::new(),
            slots: Vec::new(),
            slow_cursor: 0,
        };
        builder.build(Vec::new());
        builder
    }

    /// `totals` are further counters, beside those of the recorder.
    pub fn build(&mut self, mut totals: Vec<MetricSample>) -> TelemetryReport {
        let env = self.env.clone();
        let Some(recorder) = env.recorder() else { return TelemetryReport::default() };
        let now = env.clock().now();
        totals.extend(recorder.counters().map(|(name, value)| MetricSample::new(name, value as f64)));
        let mut report = TelemetryReport {
            time: env.clock().wall().0,
            interval_ns: nanos(now.since(std::mem::replace(&mut self.time, now))),
            counters: totals.into_iter().filter_map(|total| self.increase(total)).collect(),
            histograms: self.new_durations(recorder),
            slots: self.new_load(recorder),
            ..TelemetryReport::default()
        };
        self.add_slow_calls(recorder, &mut report);
        report
    }

    /// `None` for the first value of a counter.
    fn increase(&mut self, total: MetricSample) -> Option<MetricSample> {
        let before = self.counters.insert((total.name.clone(), total.labels.clone()), total.value)?;
        Some(MetricSample { value: (total.value - before).max(0.0), ..total })
    }

    fn new_durations(&mut self, recorder: &Recorder) -> Vec<HistogramSample> {
        let mut before = std::mem::replace(&mut self.histograms, recorder.histograms());
        let samples = self.histograms.iter().map(|(&(family, name), total)| {
            let added = total.since(&before.remove(&(family, name)).unwrap_or_default());
            let (buckets, counts) = added.buckets().map(|(bucket, count)| (bucket as u32, count)).unzip();
            let labels = [(family.label().to_owned(), name.to_owned())].into();
            HistogramSample {
                name: family.metric().to_owned(),
                labels,
                buckets,
                counts,
                sum_ns: added.sum_ns(),
            }
        });
        samples.filter(|sample| !sample.buckets.is_empty()).collect()
    }

    fn new_load(&mut self, recorder: &Recorder) -> Vec<SlotLoad> {
        let before = std::mem::replace(&mut self.slots, recorder.slots());
        let loads = self.slots.iter().enumerate().map(|(slot, [reads, changes])| {
            let [reads_before, changes_before] = before.get(slot).copied().unwrap_or_default();
            SlotLoad { slot: slot as u32, reads: reads - reads_before, changes: changes - changes_before }
        });
        loads.filter(|load| load.reads > 0 || load.changes > 0).collect()
    }

    fn add_slow_calls(&mut self, recorder: &Recorder, report: &mut TelemetryReport) {
        let ended = recorder.slow_since(&mut self.slow_cursor);
        for family in [Family::Request, Family::Background, Family::Served] {
            let hanging = recorder.hanging(family, self.time);
            let ended = ended.iter().filter(|(other, _)| *other == family).map(|(_, slow)| (slow, false));
            for (slow, hanging) in ended.chain(hanging.iter().map(|slow| (slow, true))) {
                let start = report.time.saturating_sub_unsigned(nanos(self.time.since(slow.start)));
                let calls =
                    if family == Family::Served { &mut report.served_calls } else { &mut report.slow_calls };
                calls.push(SlowCall { start, hanging, ..slow.into() });
            }
        }
    }
}

impl MetricSample {
    /// A sample without labels.
    pub fn new(name: &str, value: f64) -> Self {
        Self { name: name.to_owned(), labels: BTreeMap::new(), value }
    }
}

impl HistogramSample {
    pub fn histogram(&self) -> Histogram {
        let buckets = self.buckets.iter().map(|bucket| *bucket as usize);
        Histogram::from_buckets(buckets.zip(self.counts.iter().copied()), self.sum_ns)
    }
}
