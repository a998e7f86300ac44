//! What processes have done during some time. Pure. It holds only sums and histograms, so any two can be added.
//! Rates and percentiles are computed last.

use crate::records::label;
use mooseng_core::telemetry::Histogram;
use mooseng_net::proto::telemetry::{HistogramSample, MetricSample, TelemetryReport};
use prost::Message;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use utoipa::ToSchema;

/// Further operations count as `other`.
const OPERATIONS_MAX: usize = 64;
/// The memory for the name of an operation and its place in the map.
const OPERATION_BYTES: usize = 192;
/// Keeps the sums of reported values finite.
const AMOUNT_MAX: f64 = 1e15;
/// Calls that only watch the cluster or hold it together. They would make an idle server look busy.
const MONITORING: [&str; 10] = [
    "Raft.",
    "Process.",
    "Upgrade.",
    "Groups.",
    "Metadata.KeepAlive",
    "Admin.",
    "Consoles.",
    "Hosts.",
    "Cluster.",
    "Chunk.Status",
];

/// An index into the amounts. Stored samples depend on the order.
#[derive(Clone, Copy)]
enum Amount {
    ReadBytes,
    WrittenBytes,
    CpuSeconds,
    MemoryByteSeconds,
    ReceivedBytes,
    SentBytes,
}

#[derive(Clone, Default, PartialEq, Debug)]
pub(crate) struct Usage {
    pub(crate) seconds: f64,
    amounts: [f64; 6],
    /// The system calls of a mount, or the calls that a server has served.
    pub(crate) operations: BTreeMap<String, Histogram>,
    disk: Histogram,
}

/// Rates and latencies. Mounts read and write files; servers read and write their disks.
#[derive(Clone, Copy, Default, Debug, Serialize, Deserialize, ToSchema)]
pub struct Load {
    pub operations_per_second: f32,
    pub reads_per_second: f32,
    pub writes_per_second: f32,
    pub read_bytes_per_second: f32,
    pub written_bytes_per_second: f32,
    pub p50_seconds: Option<f32>,
    pub p90_seconds: Option<f32>,
    pub p99_seconds: Option<f32>,
    pub disk_mean_seconds: Option<f32>,
    pub disk_p99_seconds: Option<f32>,
    /// The mean number of disk operations in progress.
    pub disk_busy: f32,
    pub cores: f32,
    pub memory_bytes: f32,
    pub received_bytes_per_second: f32,
    pub sent_bytes_per_second: f32,
}

#[derive(Clone, PartialEq, Message)]
struct StoredUsage {
    #[prost(double, tag = "1")]
    seconds: f64,
    #[prost(double, repeated, tag = "2")]
    amounts: Vec<f64>,
    #[prost(message, repeated, tag = "3")]
    operations: Vec<HistogramSample>,
    #[prost(message, optional, tag = "4")]
    disk: Option<HistogramSample>,
}

fn sum(samples: &[MetricSample], names: &[&str]) -> f64 {
    let named = samples.iter().filter(|sample| names.contains(&sample.name.as_str()));
    named
        .map(|sample| sample.value)
        .filter(|value| (0.0..=AMOUNT_MAX).contains(value))
        .fold(0.0, |sum, value| sum + value)
}

pub(crate) fn quantile(histogram: &Histogram, share: f64) -> Option<f32> {
    histogram.quantile(share).map(|duration| duration.as_secs_f32())
}

impl Usage {
    /// The operations of a report and their bytes. They take no time of their own.
    pub(crate) fn work_in(report: &TelemetryReport) -> Self {
        let mut usage = Self::default();
        usage.amounts[Amount::ReadBytes as usize] =
            sum(&report.counters, &["mooseng_mount_read_bytes_total", "mooseng_disk_read_bytes_total"]);
        usage.amounts[Amount::WrittenBytes as usize] =
            sum(&report.counters, &["mooseng_mount_written_bytes_total", "mooseng_disk_written_bytes_total"]);
        for sample in &report.histograms {
            let operation = sample.labels.get("operation").map_or("other", String::as_str);
            match sample.name.as_str() {
                "mooseng_disk_seconds" => usage.disk.merge(&sample.histogram()),
                _ if MONITORING.iter().any(|start| operation.starts_with(start)) => {}
                "mooseng_mount_operation_seconds" | "mooseng_rpc_server_seconds" => {
                    usage.add_operation(&label(operation), &sample.histogram());
                }
                _ => {}
            }
        }
        usage
    }

    /// The resources that a process uses in one second.
    pub(crate) fn resources_in(report: &TelemetryReport) -> Self {
        let seconds = (report.interval_ns as f64 / 1e9).max(0.1);
        let mut usage = Self { seconds: 1.0, ..Self::default() };
        usage.amounts[Amount::MemoryByteSeconds as usize] =
            sum(&report.gauges, &["process_resident_memory_bytes"]);
        for (amount, name) in [
            (Amount::CpuSeconds, "process_cpu_seconds_total"),
            (Amount::ReceivedBytes, "mooseng_network_received_bytes_total"),
            (Amount::SentBytes, "mooseng_network_sent_bytes_total"),
        ] {
            usage.amounts[amount as usize] = sum(&report.counters, &[name]) / seconds;
        }
        usage
    }

    /// Extends the resources of one second.
    pub(crate) fn lasting(&self, seconds: f64) -> Self {
        Self { seconds, amounts: self.amounts.map(|amount| amount * seconds), ..Self::default() }
    }

    fn add_operation(&mut self, name: &str, histogram: &Histogram) {
        if let Some(known) = self.operations.get_mut(name) {
            return known.merge(histogram);
        }
        let name = if self.operations.len() < OPERATIONS_MAX { name } else { "other" };
        self.operations.entry(name.to_owned()).or_default().merge(histogram);
    }

    /// Adds what happened at the same time.
    pub(crate) fn add(&mut self, other: &Self) {
        self.seconds = self.seconds.max(other.seconds);
        self.amounts.iter_mut().zip(other.amounts).for_each(|(own, other)| *own += other);
        other.operations.iter().for_each(|(name, histogram)| self.add_operation(name, histogram));
        self.disk.merge(&other.disk);
    }

    /// Adds what happened at another time.
    pub(crate) fn append(&mut self, other: &Self) {
        let seconds = self.seconds + other.seconds;
        self.add(other);
        self.seconds = seconds;
    }

    /// An estimate of the memory that the histograms take.
    pub(crate) fn heap_bytes(&self) -> usize {
        let histograms = self.operations.values().chain([&self.disk]);
        let buckets: usize = histograms.map(|histogram| histogram.buckets().count()).sum();
        self.operations.len() * OPERATION_BYTES + buckets * size_of::<(usize, u64)>()
    }

    pub(crate) fn latency(&self) -> Histogram {
        let mut all = Histogram::default();
        self.operations.values().for_each(|histogram| all.merge(histogram));
        all
    }

    pub(crate) fn rate(&self, amount: f64) -> f32 {
        if self.seconds > 0.0 { (amount / self.seconds) as f32 } else { 0.0 }
    }

    pub(crate) fn load(&self) -> Load {
        let latency = self.latency();
        let rate = |amount: Amount| self.rate(self.amounts[amount as usize]);
        let calls = |names: &[&str]| {
            let histograms = names.iter().filter_map(|name| self.operations.get(*name));
            self.rate(histograms.fold(0.0, |sum, histogram| sum + histogram.count() as f64))
        };
        let disk_mean_ns = self.disk.sum_ns().checked_div(self.disk.count());
        Load {
            operations_per_second: self.rate(latency.count() as f64),
            reads_per_second: calls(&["read", "Chunk.Read", "Chunk.ReadMany", "Metadata.Query"]),
            writes_per_second: calls(&["write", "Chunk.Put", "Metadata.Mutate"]),
            read_bytes_per_second: rate(Amount::ReadBytes),
            written_bytes_per_second: rate(Amount::WrittenBytes),
            p50_seconds: quantile(&latency, 0.5),
            p90_seconds: quantile(&latency, 0.9),
            p99_seconds: quantile(&latency, 0.99),
            disk_mean_seconds: disk_mean_ns.map(|nanos| nanos as f32 / 1e9),
            disk_p99_seconds: quantile(&self.disk, 0.99),
            disk_busy: self.rate(self.disk.sum_ns() as f64 / 1e9),
            cores: rate(Amount::CpuSeconds),
            memory_bytes: rate(Amount::MemoryByteSeconds),
            received_bytes_per_second: rate(Amount::ReceivedBytes),
            sent_bytes_per_second: rate(Amount::SentBytes),
        }
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        let sample = |name: &str, histogram: &Histogram| {
            let (buckets, counts) = histogram.buckets().map(|(bucket, count)| (bucket as u32, count)).unzip();
            HistogramSample {
                name: name.to_owned(),
                buckets,
                counts,
                sum_ns: histogram.sum_ns(),
                ..Default::default()
            }
        };
        let stored = StoredUsage {
            seconds: self.seconds,
            amounts: self.amounts.to_vec(),
            operations: self.operations.iter().map(|(name, histogram)| sample(name, histogram)).collect(),
            disk: Some(sample("", &self.disk)),
        };
        stored.encode_to_vec()
    }

    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        let stored = StoredUsage::decode(bytes).ok()?;
        Some(Self {
            seconds: stored.seconds,
            amounts: stored.amounts.try_into().ok()?,
            operations: stored.operations.iter().map(|one| (one.name.clone(), one.histogram())).collect(),
            disk: stored.disk?.histogram(),
        })
    }
}

impl Load {
    /// Ranks processes. 64 KiB weigh as much as one operation.
    pub(crate) fn weight(&self) -> f32 {
        self.operations_per_second + (self.read_bytes_per_second + self.written_bytes_per_second) / 65_536.0
    }
}
