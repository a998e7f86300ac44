//! Metadata groups: their throughput, memory and restart, the move of a slot, and the cost of idle ones.

use super::figure::number_at;
use super::large_file::MIB;
use super::load::{in_threads, time};
use super::names::entries;
use super::{Benchmark, Figure, each_round};
use crate::error::ensure;
use crate::host::usage::Usage;
use crate::targets::{Cluster, Mounted, Site};
use crate::{Result, Stop};
use serde_json::Value;
use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{Read, Seek, SeekFrom, Write};
use std::path::Path;
use std::time::{Duration, Instant};

const SERVERS: [u64; 3] = [1, 2, 3];
/// `bench fill` creates a multiple of this many files.
pub(super) const FILL_STREAMS: u64 = 100;
/// The same in all profiles, so that a single round can measure a cluster whose restart takes long.
const SIZING_FILES: u64 = 50_000;
const RECORD: [u8; 128] = [b'r'; 128];

pub(super) fn creates() -> Result<Box<dyn Benchmark>> {
    let mut round = 0;
    each_round(move |site| {
        round += 1;
        let report = site.cluster().run(&format!("bench fill round-{round} {}", 25 * site.sizes.files))?;
        Ok(Figure::higher("ops/s", number_at(&report, "/creates_per_second")?))
    })
}

struct Sizing {
    files: u64,
}

pub(super) fn sizing(site: &mut Site) -> Result<Box<dyn Benchmark>> {
    // A new leader would wait for the leases of a mount.
    site.mounted = None;
    Ok(Box::new(Sizing { files: site.cluster().build.files.into() }))
}

impl Sizing {
    /// Returns the creates per second.
    fn create(&mut self, site: &Site, files: u64) -> Result<f64> {
        let report = site.cluster().run(&format!("bench fill after-{} {files}", self.files))?;
        self.files += files;
        number_at(&report, "/creates_per_second")
    }
}

impl Benchmark for Sizing {
    fn round(&mut self, site: &mut Site) -> Result<Vec<Figure>> {
        let rate = self.create(site, SIZING_FILES)?;
        // Each of the three servers has all groups.
        let mut memory_bytes: u64 = 0;
        for server in SERVERS {
            memory_bytes = memory_bytes.max(Usage::of(&[site.cluster().process(server)?]).memory_bytes);
        }
        let bytes_per_file = memory_bytes as f64 / self.files as f64;
        let start = Instant::now();
        site.restart_cluster()?;
        site.cluster().wait_for("all groups are back with their files", "cluster group ls", |reply| {
            healthy_inodes(&reply["groups"]).filter(|inodes| *inodes > self.files)
        })?;
        self.create(site, FILL_STREAMS)?;
        Ok(vec![
            Figure::higher("ops/s", rate).named("create"),
            Figure::lower("bytes/file", bytes_per_file).named("memory"),
            Figure::latency(start.elapsed()).named("restart"),
        ])
    }
}

/// The inodes of all groups. `None` unless all are healthy.
fn healthy_inodes(groups: &Value) -> Option<u64> {
    let inodes = |group: &Value| if group["state"] == "healthy" { group["inodes"].as_u64() } else { None };
    groups.as_array()?.iter().map(inodes).sum()
}

/// Several mounts append, sync, create and remove in the directory `/busy`.
struct SlotMove {
    mounts: Vec<Mounted>,
    files: u64,
    records: u64,
}

#[derive(Default)]
struct Calls {
    records: u64,
    longest: Duration,
}

struct Moved {
    longest_call: Duration,
    report: String,
}

pub(super) fn slot_move(site: &mut Site) -> Result<Box<dyn Benchmark>> {
    site.cluster().run("cluster slot balance off")?;
    let files = u64::from(site.cluster().build.files).max(site.sizes.files).next_multiple_of(FILL_STREAMS);
    site.cluster().run(&format!("bench fill busy {files} --flat"))?;
    let mounts = (0..site.sizes.clients).map(|client| site.cluster().mount(&format!("mount-{client}")));
    Ok(Box::new(SlotMove { mounts: mounts.collect::<Result<_>>()?, files, records: 0 }))
}

impl SlotMove {
    fn move_under_load(&mut self, site: &Site, group: u64) -> Result<Moved> {
        let end = Stop::default();
        let write = |client: u64| {
            write_until(&self.mounts[client as usize].path.join(format!("busy/log-{client}")), &end)
        };
        let move_slot = || -> Result<String> {
            site.host.sleep(site.sizes.time)?;
            let report =
                site.cluster().run(&format!("cluster slot move /busy --to {group} --timeout 300s --json"))?;
            site.host.sleep(site.sizes.time)?;
            Ok(report)
        };
        let (report, calls) = std::thread::scope(|scope| {
            let writers = scope.spawn(|| in_threads(site.sizes.clients, write));
            let report = move_slot();
            end.request();
            (report, writers.join().expect("a workload does not panic"))
        });
        let calls = calls?;
        self.records += calls.iter().map(|calls| calls.records).sum::<u64>();
        Ok(Moved {
            longest_call: calls.iter().map(|calls| calls.longest).max().unwrap_or_default(),
            report: report?,
        })
    }
}

fn write_until(path: &Path, end: &Stop) -> Result<Calls> {
    let mut log = File::options().create(true).append(true).open(path)?;
    let other = path.with_extension("new");
    let mut calls = Calls::default();
    while end.check().is_ok() {
        let times = [
            time(|| Ok(log.write_all(&RECORD)?))?,
            time(|| Ok(log.sync_all()?))?,
            time(|| Ok(File::create_new(&other)?))?,
            time(|| Ok(fs::remove_file(&other)?))?,
        ];
        calls.longest = times.into_iter().fold(calls.longest, Duration::max);
        calls.records += 1;
    }
    Ok(calls)
}

impl Benchmark for SlotMove {
    fn round(&mut self, site: &mut Site) -> Result<Vec<Figure>> {
        let owner = number_at(&site.cluster().run("cluster slot ls /busy --json")?, "/slots/0/group")? as u64;
        let unmoved = self.move_under_load(site, owner)?;
        let moved = self.move_under_load(site, if owner == 1 { 2 } else { 1 })?;
        Ok(vec![
            Figure::latency(moved.longest_call),
            Figure::latency(unmoved.longest_call).named("without-move"),
            Figure::lower("ms", number_at(&moved.report, "/pause_us_max")? / 1e3).named("leader-pause"),
        ])
    }

    fn verify(&mut self, site: &mut Site) -> Result<()> {
        let mut logs = Vec::new();
        for client in 0..site.sizes.clients {
            logs.extend(fs::read(site.path(format!("busy/log-{client}")))?);
        }
        ensure(logs == RECORD.repeat(self.records as usize), "the logs have wrong contents")?;
        ensure(
            entries(&site.path("busy"))? == self.files + site.sizes.clients,
            "the directory has wrong entries",
        )
    }

    fn processes(&self) -> Vec<i32> {
        self.mounts.iter().map(|mounted| mounted.process.id()).collect()
    }
}

struct IdleGroups;

pub(super) fn idle(site: &mut Site) -> Result<Box<dyn Benchmark>> {
    // A session would keep groups awake.
    site.mounted = None;
    site.cluster().run(&format!("cluster group create --count {}", site.sizes.idle_groups - 2))?;
    Ok(Box::new(IdleGroups))
}

impl Benchmark for IdleGroups {
    fn round(&mut self, site: &mut Site) -> Result<Vec<Figure>> {
        let cluster = site.cluster();
        let [led, ..] =
            cluster.wait_for("the groups are idle and spread", "cluster group ls", idle_groups_by_leader)?;
        let processes = SERVERS.iter().map(|server| cluster.process(*server)).collect::<Result<Vec<_>>>()?;
        let before = Usage::of(&processes);
        let packets_before = cluster.namespace.packets()?;
        let seconds = time(|| site.host.sleep(10 * site.sizes.time))?.as_secs_f64();
        let after = Usage::of(&processes);
        let servers = SERVERS.len() as f64;
        Ok(vec![
            Figure::lower(
                "% of a core",
                100.0 * (after.cpu_seconds - before.cpu_seconds) / seconds / servers,
            )
            .named("cpu"),
            Figure::lower("MiB", after.memory_bytes as f64 / MIB as f64 / servers).named("memory"),
            Figure::lower("packets/s", (cluster.namespace.packets()? - packets_before) as f64 / seconds)
                .named("network"),
            Figure::latency(time_elections(cluster, led)?).named("failover"),
        ])
    }
}

/// `None` until all groups but the first are quiescent, and their leaders are spread evenly.
fn idle_groups_by_leader(reply: &Value) -> Option<[BTreeSet<u64>; 3]> {
    let groups = reply["groups"].as_array()?;
    let are_idle =
        groups.get(1..)?.iter().all(|group| group["quiescent"] == true && group["state"] == "healthy");
    let led = SERVERS.map(|server| {
        let own = groups.iter().filter(|group| group["leader"] == server);
        own.filter_map(|group| group["group"].as_u64()).collect::<BTreeSet<u64>>()
    });
    (are_idle && led.iter().all(|own| own.len() >= groups.len() / SERVERS.len())).then_some(led)
}

/// Pauses the first server, and follows the logs of the others. A query would wait for the paused one.
fn time_elections(cluster: &Cluster, mut groups: BTreeSet<u64>) -> Result<Duration> {
    let mut logs = Vec::new();
    for server in &SERVERS[1..] {
        let mut log = File::open(cluster.path(&format!("meta-{server}.log")))?;
        log.seek(SeekFrom::End(0))?;
        logs.push((log, String::new()));
    }
    let _paused = cluster.pause(SERVERS[0])?;
    let start = Instant::now();
    cluster.host.wait_until("all groups have a new leader", || {
        for (log, text) in &mut logs {
            log.read_to_string(text)?;
            for group in text.lines().filter_map(elected_group) {
                groups.remove(&group);
            }
        }
        Ok(groups.is_empty())
    })?;
    Ok(start.elapsed())
}

/// Parses `… group 7: replica 3 became leader in term 2`.
fn elected_group(line: &str) -> Option<u64> {
    let (before, _) = line.split_once(" became leader")?;
    before.rsplit_once(" group ")?.1.split_once(':')?.0.parse().ok()
}
