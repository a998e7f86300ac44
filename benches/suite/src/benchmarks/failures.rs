//! A cluster whose servers fall silent: failover, repair, and reads that must decode.

use super::data::on_large_file;
use super::large_file::LargeFile;
use super::load::time;
use super::names::file;
use super::{Benchmark, Figure};
use crate::Result;
use crate::error::ensure;
use crate::host::{Paused, WAIT_MAX};
use crate::statistics::median;
use crate::targets::{Cluster, Site};
use rustix::fs::OFlags;
use serde_json::Value;
use std::fs::File;
use std::os::unix::fs::OpenOptionsExt;
use std::time::{Duration, Instant};

/// Lets the previous leader catch up, and the mount connect to it again.
const RECOVERY: Duration = Duration::from_secs(2);
const SILENT_AFTER: Duration = Duration::from_millis(3_500);
const PROBE_PAUSE: Duration = Duration::from_millis(30);
const PROBES_BEFORE: usize = 9;

struct Failover {
    created: u64,
}

pub(super) fn failover(_: &mut Site) -> Result<Box<dyn Benchmark>> {
    Ok(Box::new(Failover { created: 0 }))
}

impl Failover {
    fn create(&mut self, site: &Site) -> Result<()> {
        self.created += 1;
        File::create_new(file(&site.path(""), self.created))?;
        site.commit()
    }
}

impl Benchmark for Failover {
    fn round(&mut self, site: &mut Site) -> Result<Vec<Figure>> {
        site.host.sleep(RECOVERY)?;
        self.create(site)?;
        let leader = site.cluster().wait_for("the group is healthy", "cluster group ls", |reply| {
            let root = &reply["groups"][0];
            if root["state"] == "healthy" { root["leader"].as_u64() } else { None }
        })?;
        let _paused = site.cluster().pause(leader)?;
        Ok(vec![Figure::latency(time(|| self.create(site))?)])
    }

    fn verify(&mut self, site: &mut Site) -> Result<()> {
        site.remount()?;
        (1..=self.created)
            .try_for_each(|number| ensure(file(&site.path(""), number).exists(), "a created file is missing"))
    }
}

struct Repair {
    /// Each is one slice, so that the parts spread over all servers.
    files: Vec<LargeFile>,
    probe: LargeFile,
}

/// Milliseconds of direct reads of 4 KiB, and of synced writes of 1 MiB.
#[derive(Default)]
struct Latencies {
    reads: Vec<f64>,
    writes: Vec<f64>,
}

pub(super) fn repair(site: &mut Site) -> Result<Box<dyn Benchmark>> {
    let files =
        (0..2 * site.sizes.large_file_mib).map(|_| LargeFile::create(site, 1)).collect::<Result<_>>()?;
    Ok(Box::new(Repair { files, probe: LargeFile::create(site, 1)? }))
}

impl Repair {
    fn probe(&self, site: &Site, latencies: &mut Latencies) -> Result<()> {
        site.host.sleep(PROBE_PAUSE)?;
        let file = &self.files[latencies.reads.len() % self.files.len()];
        let direct =
            File::options().read(true).custom_flags(OFlags::DIRECT.bits().cast_signed()).open(&file.path)?;
        latencies.reads.push(Figure::latency(time(|| file.read_random(&direct))?).value);
        latencies.writes.push(Figure::latency(time(|| self.probe.write_all(site))?).value);
        Ok(())
    }
}

impl Benchmark for Repair {
    fn round(&mut self, site: &mut Site) -> Result<Vec<Figure>> {
        let cluster = site.cluster();
        let mut status = wait_until_whole(cluster)?;
        let mut before = Latencies::default();
        (0..PROBES_BEFORE).try_for_each(|_| self.probe(site, &mut before))?;
        let repaired = |status: &Value| status["slices"]["repaired"].as_u64().unwrap_or(0);
        let earlier = repaired(&status);
        let fullest = cluster
            .chunk_servers()
            .max_by_key(|server| chunk_server(&status, *server)["parts_expected"].as_u64());
        let _paused = pause_until(cluster, fullest.as_slice(), "lost")?;
        let start = Instant::now();
        let mut during = Latencies::default();
        while repaired(&status) <= earlier || !is_replicated(&status) {
            ensure(start.elapsed() < WAIT_MAX, "timed out waiting for the repair")?;
            (0..3).try_for_each(|_| self.probe(site, &mut during))?;
            status = cluster.query("status")?;
        }
        Ok(vec![
            Figure::rate("parts/s", repaired(&status) - earlier, start.elapsed()),
            Figure::lower("ms", median(&before.reads)).named("read-before"),
            Figure::lower("ms", median(&during.reads)).named("read-during"),
            Figure::lower("ms", median(&before.writes)).named("write-before"),
            Figure::lower("ms", median(&during.writes)).named("write-during"),
        ])
    }

    fn verify(&mut self, site: &mut Site) -> Result<()> {
        site.remount()?;
        self.files.iter().chain([&self.probe]).try_for_each(LargeFile::verify)
    }
}

pub(super) fn erasure(site: &mut Site) -> Result<Box<dyn Benchmark>> {
    on_large_file(site, |site, file| {
        wait_until_whole(site.cluster())?;
        // A new mount knows that the servers are back.
        site.remount()?;
        let write = file.write_all(site)?.named("write");
        site.make_cold()?;
        let read = file.read_all()?.named("read");
        let servers: Vec<u64> = site.cluster().chunk_servers().take(2).collect();
        let _paused = pause_until(site.cluster(), &servers, "silent")?;
        site.make_cold()?;
        Ok(vec![write, read, file.read_all()?.named("degraded-read")])
    })
}

fn pause_until(cluster: &Cluster, servers: &[u64], liveness: &str) -> Result<Vec<Paused>> {
    let paused = servers.iter().map(|server| cluster.pause(*server)).collect::<Result<_>>()?;
    // Until a server counts as silent, `status` waits for its reply.
    cluster.host.sleep(SILENT_AFTER)?;
    cluster.wait_for("the leader misses the chunk servers", "status", |status| {
        servers.iter().all(|server| chunk_server(status, *server)["liveness"] == liveness).then_some(())
    })?;
    Ok(paused)
}

fn wait_until_whole(cluster: &Cluster) -> Result<Value> {
    cluster.wait_for("all chunk servers and parts are there", "status", |status| {
        let are_alive =
            cluster.chunk_servers().all(|server| chunk_server(status, server)["liveness"] == "alive");
        (are_alive && is_replicated(status)).then(|| status.clone())
    })
}

fn is_replicated(status: &Value) -> bool {
    status["slices"]["under_replicated"] == 0 && status["slices"]["repairing"] == 0
}

fn chunk_server(status: &Value, server: u64) -> &Value {
    let mut servers = status["chunk_servers"].as_array().into_iter().flatten();
    servers.find(|entry| entry["server"] == server).unwrap_or(&Value::Null)
}
