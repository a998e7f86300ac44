//! The metrics of a process at one time, for `/metrics` and for its reports.

use mooseng_core::telemetry::{Histogram, Recorder};
use mooseng_net::proto::telemetry::MetricSample;
use procfs::process::Process;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, MetricEncoder, NoLabelSet, prometheus_text};
use prometheus_client::metrics::MetricType;
use prometheus_client::registry::Registry;
use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

/// Never a path or a user.
pub type Labels = Vec<(&'static str, String)>;

#[derive(Debug, Default)]
pub struct Metrics {
    families: BTreeMap<String, Vec<(Labels, Value)>>,
}

#[derive(Debug)]
enum Value {
    Gauge(u64),
    /// A gauge, too.
    Fraction(f64),
    Counter(u64),
    /// A counter, too.
    Seconds(f64),
    Histogram(Histogram),
}

impl Metrics {
    /// Adds a gauge without labels. `value` is empty if it is currently unknown.
    pub fn gauge(&mut self, name: &str, value: impl IntoIterator<Item = u64>) {
        self.add(name, "gauge", value.into_iter().map(|value| (Labels::new(), value)));
    }

    /// Adds a gauge with one label, and a sample for each value of that.
    pub fn gauge_by<K: ToString>(
        &mut self,
        name: &str,
        label: &'static str,
        values: impl Iterator<Item = (K, u64)>,
    ) {
        self.add(name, "gauge", values.map(|(key, value)| (vec![(label, key.to_string())], value)));
    }

    /// Adds a `gauge` or a `counter`, with one sample per (labels, value) pair.
    pub fn add(&mut self, name: &str, kind: &str, values: impl IntoIterator<Item = (Labels, u64)>) {
        assert_eq!(kind == "counter", name.ends_with("_total"), "{name}: only a counter ends in _total");
        for (labels, value) in values {
            let value = if kind == "counter" { Value::Counter(value) } else { Value::Gauge(value) };
            self.push(name, labels, value);
        }
    }

    /// Adds a sample of a gauge that is no whole number.
    pub fn fraction(&mut self, name: &str, labels: Labels, value: f64) {
        self.push(name, labels, Value::Fraction(value));
    }

    /// Adds a histogram of durations, in seconds.
    pub fn histogram(&mut self, name: &str, labels: Labels, times: Histogram) {
        self.push(name, labels, Value::Histogram(times));
    }

    fn push(&mut self, name: &str, labels: Labels, value: Value) {
        self.families.entry(name.to_owned()).or_default().push((labels, value));
    }

    pub fn and(mut self, mut other: Self) -> Self {
        self.families.append(&mut other.families);
        self
    }

    /// The resources that this process uses. Empty without /proc.
    pub(crate) fn of_process() -> Self {
        let mut metrics = Self::default();
        let Ok(process) = Process::myself() else { return metrics };
        if let Ok(stat) = process.stat() {
            let seconds = (stat.utime + stat.stime) as f64 / procfs::ticks_per_second() as f64;
            metrics.push("process_cpu_seconds_total", Labels::new(), Value::Seconds(seconds));
            metrics.gauge("process_resident_memory_bytes", [stat.rss * procfs::page_size()]);
            metrics.gauge("process_threads", u64::try_from(stat.num_threads));
        }
        metrics.gauge("process_open_fds", process.fd_count().map(|count| count as u64));
        metrics
    }

    pub(super) fn of_recorder(recorder: &Recorder) -> Self {
        let mut metrics = Self::default();
        for (name, value) in recorder.counters() {
            metrics.push(name, Labels::new(), Value::Counter(value));
        }
        for ((family, name), histogram) in recorder.histograms() {
            metrics.histogram(family.metric(), vec![(family.label(), name.to_owned())], histogram);
        }
        metrics
    }

    /// Returns the counters and the gauges.
    pub(crate) fn into_samples(self) -> (Vec<MetricSample>, Vec<MetricSample>) {
        let mut counters = Vec::new();
        let mut gauges = Vec::new();
        for (name, samples) in self.families {
            for (labels, value) in samples {
                let labels = labels.into_iter().map(|(key, value)| (key.to_owned(), value)).collect();
                let sample = |value| MetricSample { name: name.clone(), labels, value };
                match value {
                    Value::Gauge(value) => gauges.push(sample(value as f64)),
                    Value::Fraction(value) => gauges.push(sample(value)),
                    Value::Counter(value) => counters.push(sample(value as f64)),
                    Value::Seconds(value) => counters.push(sample(value)),
                    Value::Histogram(_) => {}
                }
            }
        }
        (counters, gauges)
    }

    /// The Prometheus text format.
    pub fn into_text(self) -> String {
        let mut registry = Registry::default();
        registry.register_collector(Box::new(self));
        let mut text = String::new();
        prometheus_text::encode(&mut text, &registry).expect("a string takes any text");
        text
    }
}

impl Collector for Metrics {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        for (name, samples) in &self.families {
            let kind = match samples.first() {
                Some((_, Value::Counter(_) | Value::Seconds(_))) => MetricType::Counter,
                Some((_, Value::Histogram(_))) => MetricType::Histogram,
                _ => MetricType::Gauge,
            };
            let mut declarations = include_str!("metrics.txt").lines();
            let declared = declarations.find_map(|line| line.strip_prefix(name)?.strip_prefix(" | "));
            let help = declared.and_then(|rest| rest.rsplit(" | ").next()).unwrap_or(name);
            // The encoder appends the suffix to each counter.
            let mut family = encoder.encode_descriptor(name.trim_end_matches("_total"), help, None, kind)?;
            for (labels, value) in samples {
                if labels.is_empty() {
                    value.encode(&mut family)?;
                } else {
                    value.encode(&mut family.encode_family(labels)?)?;
                }
            }
        }
        Ok(())
    }
}

impl Value {
    fn encode(&self, encoder: &mut MetricEncoder<'_>) -> fmt::Result {
        match self {
            Value::Gauge(value) => encoder.encode_gauge(&i64::try_from(*value).unwrap_or(i64::MAX)),
            Value::Fraction(value) => encoder.encode_gauge(value),
            Value::Counter(value) => encoder.encode_counter::<NoLabelSet, _, u64>(value, None),
            Value::Seconds(value) => encoder.encode_counter::<NoLabelSet, _, u64>(value, None),
            Value::Histogram(all) => {
                let seconds = all.sum_ns() as f64 / 1e9;
                encoder.encode_histogram::<NoLabelSet>(seconds, all.count(), &coarse_buckets(all), None)
            }
        }
    }
}

/// Each bucket is a series in Prometheus, so it gets three for each power of ten, from 10 µs to 50 s. Their bounds are
/// also bounds of the histogram, so the counts are exact.
fn coarse_buckets(histogram: &Histogram) -> Vec<(f64, u64)> {
    let micros = (0..7).flat_map(|power| [10, 25, 50].map(|step| step * 10_u64.pow(power)));
    let bounds = micros.map(|micros| Duration::from_micros(micros).as_secs_f64());
    let mut coarse: Vec<_> = bounds.chain([f64::INFINITY]).map(|bound| (bound, 0)).collect();
    for (bucket, count) in histogram.buckets() {
        let at = coarse.partition_point(|(bound, _)| *bound < Histogram::upper_bound(bucket).as_secs_f64());
        coarse[at].1 += count;
    }
    coarse
}

#[cfg(test)]
mod tests {
    use super::*;
    use mooseng_core::telemetry::{Counter, Family};

    #[test]
    fn a_bucket_counts_the_durations_up_to_its_bound() {
        let recorder = Recorder::new(1);
        recorder.count(Counter::DiskRead, 7);
        for micros in [2_500, 2_501, 99_000_000] {
            recorder.record(Family::Disk, "sync", Duration::from_micros(micros));
        }
        let text = Metrics::of_recorder(&recorder).into_text();
        assert!(text.contains("\nmooseng_disk_read_bytes_total 7\n"), "{text}");
        assert!(text.contains("# HELP mooseng_disk_read_bytes_total The bytes that a server"), "{text}");
        for (bound, count) in [("0.001", 0), ("0.0025", 1), ("0.005", 2), ("+Inf", 3)] {
            let line = text.lines().find(|line| line.contains(&format!("le=\"{bound}\"")));
            assert!(line.is_some_and(|line| line.ends_with(&format!("}} {count}"))), "{bound} in {text}");
        }
    }
}
