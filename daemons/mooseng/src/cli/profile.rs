//! `mooseng debug profile`: what a mount on this computer does, and why it is slow. It needs no console and no server.

pub(super) mod socket;

use super::actions::json_flag;
use super::failure::{CliError, Result};
use super::output::{escaped, human_size, print_line, table};
use super::process::{run_main, stop_signal};
use crate::settings::FromText;
use clap::{Arg, ArgMatches, Command, value_parser};
use mooseng_core::telemetry::{Family, Histogram, nanos};
use mooseng_net::hosts::to_hex;
use mooseng_net::proto::telemetry::{SlowCall, TelemetryReport};
use mooseng_net::telemetry::human_latency;
use serde_json::{Value, json};
use socket::ProfileClient;
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::pin::pin;
use std::time::Duration;
use tokio::time::timeout;

const SLOW_CALLS_MAX: usize = 10;
const INTERVAL: Duration = Duration::from_secs(1);
/// The title of each table, and its key in JSON.
const TABLES: [(Family, &str, &str); 3] = [
    (Family::Request, "OPERATION", "operations"),
    (Family::Background, "BACKGROUND", "background"),
    (Family::Called, "CALL TO A SERVER", "calls"),
];

pub(super) fn command() -> Command {
    let point =
        Arg::new("point").value_name("MOUNTPOINT").required(true).value_parser(value_parser!(PathBuf));
    let time = Arg::new("for").long("duration").value_name("TIME").default_value("10s");
    Command::new("profile")
        .about("Measure the operations of a local mount, and explain the slowest")
        .after_help("Requests that the kernel answers from its caches never reach the mount.")
        .arg(point.help("Where the file system is mounted"))
        .arg(time.value_parser(Duration::from_text).help("How long to measure; Ctrl-C ends earlier"))
        .arg(json_flag())
}

pub(super) fn run(matches: &ArgMatches) -> Result<()> {
    let point: &PathBuf = matches.get_one("point").expect("a required argument");
    let length: Duration = *matches.get_one("for").expect("it has a default");
    let failed = |why: String| CliError::Other(escaped(&format!("{}: {why}", point.display())));
    run_main(async {
        let mut mount = ProfileClient::connect(point).await.map_err(failed)?;
        let mut stop = pin!(stop_signal()?);
        let mut profile = Profile::default();
        loop {
            let is_stopped = timeout(INTERVAL.min(length - profile.length), stop.as_mut()).await.is_ok();
            profile.add(mount.next_report().await.map_err(failed)?);
            if is_stopped || profile.length >= length {
                break;
            }
        }
        if matches.get_flag("json") {
            return print_line(profile.json());
        }
        profile.lines().iter().try_for_each(|line| print_line(escaped(line)))
    })
}

/// The sum of a mount's reports.
#[derive(Default)]
struct Profile {
    length: Duration,
    /// By metric, then by operation.
    histograms: BTreeMap<String, BTreeMap<String, Histogram>>,
    counters: BTreeMap<String, f64>,
    slowest: Vec<SlowCall>,
}

impl Profile {
    fn add(&mut self, report: TelemetryReport) {
        self.length = self.length.saturating_add(Duration::from_nanos(report.interval_ns));
        for sample in report.histograms {
            let operation = sample.labels.values().next().cloned().unwrap_or_default();
            let added = sample.histogram();
            self.histograms.entry(sample.name).or_default().entry(operation).or_default().merge(&added);
        }
        for sample in report.counters {
            *self.counters.entry(sample.name).or_default() += sample.value;
        }
        // A call that still hangs is in the new report, too.
        self.slowest.retain(|call| !call.hanging);
        self.slowest.extend(report.slow_calls);
        self.slowest.sort_by_key(|call| Reverse((call.hanging, call.duration_ns)));
        self.slowest.truncate(SLOW_CALLS_MAX);
    }

    fn bytes(&self, direction: &str) -> u64 {
        self.counters.get(&format!("mooseng_mount_{direction}_bytes_total")).map_or(0, |bytes| *bytes as u64)
    }

    /// The operation with the most time comes first.
    fn rows(&self, family: Family) -> Vec<(&String, &Histogram)> {
        let mut rows: Vec<_> = self.histograms.get(family.metric()).into_iter().flatten().collect();
        rows.sort_by_key(|(_, times)| Reverse(times.sum_ns()));
        rows
    }

    fn lines(&self) -> Vec<String> {
        let [read, written] = ["read", "written"].map(|direction| human_size(self.bytes(direction)));
        let mut lines =
            vec![format!("{read} read and {written} written in {}", human_latency(nanos(self.length)))];
        for (family, title, _) in TABLES {
            let rows = self.rows(family).into_iter().map(|(name, times)| {
                let [median, high] = quantiles_ns(times).map(human_latency);
                [name.clone(), times.count().to_string(), human_latency(times.sum_ns()), median, high]
            });
            if rows.len() > 0 {
                lines.push(String::new());
                lines.extend(table([title, "COUNT", "TOTAL", "MEDIAN", "P99"], rows));
            }
        }
        let rows = self.slowest.iter().map(|call| {
            let time = human_latency(call.duration_ns) + if call.hanging { ", hangs" } else { "" };
            [time, call.operation.clone(), call.inode.to_string(), call.explanation()]
        });
        if rows.len() > 0 {
            lines.push(String::new());
            lines.extend(table(["SLOWEST", "OPERATION", "INODE", "CAUSE"], rows));
        }
        lines
    }

    fn json(&self) -> Value {
        let slowest = self.slowest.iter().map(|call| {
            let causes = call.causes().into_iter();
            let causes = causes
                .map(|one| json!({ "peer": one.peer, "stage": one.stage, "duration_ns": one.duration_ns }));
            json!({
                "trace": to_hex(&call.trace),
                "operation": call.operation,
                "inode": call.inode.to_string(),
                "duration_ns": call.duration_ns,
                "hanging": call.hanging,
                "causes": Value::from_iter(causes),
            })
        });
        let mut all = json!({
            "duration_ns": nanos(self.length),
            "read_bytes": self.bytes("read"),
            "written_bytes": self.bytes("written"),
            "slowest": Value::from_iter(slowest),
        });
        for (family, _, key) in TABLES {
            let rows = self.rows(family).into_iter().map(|(name, times)| {
                let [median, high] = quantiles_ns(times);
                (name, json!({ "count": times.count(), "total_ns": times.sum_ns(), "median_ns": median, "p99_ns": high }))
            });
            all[key] = rows.collect();
        }
        all
    }
}

fn quantiles_ns(times: &Histogram) -> [u64; 2] {
    [0.5, 0.99].map(|share| times.quantile(share).map_or(0, nanos))
}
