//! Three regions at a round trip of 10 ms: the cost of each mode, the traffic, and the loss of a home.

use super::load::{random_bytes, repeat, time};
use super::names::file;
use super::{Benchmark, Figure};
use crate::Result;
use crate::error::ensure;
use crate::statistics::median;
use crate::targets::{Cluster, Site};
use rustix::fs::OFlags;
use std::fs::{self, File};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;
use std::time::{Duration, Instant};

const VOLUMES: [&str; 3] = ["shared", "mirror", "strong"];
const REMOTE: &str = "remote";
const BLOCK_BYTES: usize = 4_096;
/// Each gateway reports its counters within this time.
const REPORT_MAX: Duration = Duration::from_secs(1);

struct Regions {
    rounds: u64,
}

pub(super) fn prepare(_: &mut Site) -> Result<Box<dyn Benchmark>> {
    Ok(Box::new(Regions { rounds: 0 }))
}

impl Benchmark for Regions {
    fn round(&mut self, site: &mut Site) -> Result<Vec<Figure>> {
        self.rounds += 1;
        let name = format!("round-{}", self.rounds);
        let here = |volume: &str| site.path(volume).join(&name);
        let there = |volume: &str| site.host.path(REMOTE).join(volume).join(&name);
        let _remote = site.cluster().mount_second_region(REMOTE)?;
        VOLUMES.into_iter().chain([""]).try_for_each(|volume| fs::create_dir(here(volume)))?;
        sync(site.cluster())?;
        let mut figures = vec![
            write(site, &here("shared").join("local"))?.named("local-write"),
            write(site, &there("mirror").join("remote"))?.named("forwarded-write"),
            write(site, &there("strong").join("remote"))?.named("strong-write"),
        ];
        sync(site.cluster())?;
        figures.push(read(site, &there("shared").join("local"))?.named("read"));
        let outside = creates_per_second(site, &here(""))?;
        let inside = creates_per_second(site, &here("shared"))?;
        figures.push(Figure::higher("%", 100.0 * inside / outside).named("of-local-speed"));
        figures.push(traffic(site, &here("shared").join("large"))?.named("traffic"));
        figures.push(failover(site.cluster(), &there("strong").join("after"))?.named("failover"));
        site.remount()?;
        Ok(figures)
    }

    fn verify(&mut self, site: &mut Site) -> Result<()> {
        sync(site.cluster())?;
        VOLUMES.iter().try_for_each(|volume| {
            site.cluster().run(&format!("volume verify /{volume} --contents")).map(drop)
        })
    }
}

fn sync(cluster: &Cluster) -> Result<()> {
    VOLUMES.iter().try_for_each(|volume| cluster.run(&format!("volume sync /{volume} --wait=5m")).map(drop))
}

fn median_latency(site: &Site, mut operation: impl FnMut() -> std::io::Result<()>) -> Result<Figure> {
    let start = Instant::now();
    let mut times = Vec::new();
    while times.is_empty() || start.elapsed() < site.sizes.time {
        site.host.stop.check()?;
        times.push(Figure::latency(time(|| Ok(operation()?))?).value);
    }
    Ok(Figure::lower("ms", median(&times)))
}

fn write(site: &Site, path: &Path) -> Result<Figure> {
    let file = File::create_new(path)?;
    let block = random_bytes(BLOCK_BYTES, 0);
    median_latency(site, || file.write_all_at(&block, 0).and_then(|()| file.sync_data()))
}

fn read(site: &Site, path: &Path) -> Result<Figure> {
    let file = File::options().read(true).custom_flags(OFlags::DIRECT.bits().cast_signed()).open(path)?;
    let mut block = vec![0; BLOCK_BYTES];
    let figure = median_latency(site, || file.read_exact_at(&mut block, 0))?;
    ensure(block == random_bytes(BLOCK_BYTES, 0), "another region has other bytes")?;
    Ok(figure)
}

fn creates_per_second(site: &Site, directory: &Path) -> Result<f64> {
    let create =
        |_: u64, number: u64| -> Result<()> { Ok(File::create_new(file(directory, number)).map(drop)?) };
    Ok(repeat(site, 1, u64::MAX, create)?.committed(site)?.rate().value)
}

/// The bytes that a member receives for each written one.
fn traffic(site: &Site, path: &Path) -> Result<Figure> {
    let received = || -> Result<f64> {
        sync(site.cluster())?;
        site.host.sleep(REPORT_MAX)?;
        site.cluster().wait_for("the gateways report", "region ls --region r2", |regions| {
            regions["links"]
                .as_array()?
                .iter()
                .map(|link| link["received_bytes"].as_f64())
                .sum::<Option<f64>>()
        })
    };
    let before = received()?;
    let file = File::create_new(path)?;
    for mebibyte in 0..site.sizes.large_file_mib {
        file.write_all_at(&random_bytes(1 << 20, mebibyte), mebibyte << 20)?;
    }
    file.sync_all()?;
    let ratio = (received()? - before) / (site.sizes.large_file_mib << 20) as f64;
    fs::remove_file(path)?;
    Ok(Figure::lower("B/B", ratio))
}

fn failover(cluster: &Cluster, path: &Path) -> Result<Figure> {
    let wait = time(|| {
        cluster.run("debug wan kill r1")?;
        Ok(File::create_new(path)?.sync_all()?)
    })?;
    cluster.run("debug wan start r1")?;
    let steps = ["volume sync /strong --wait=10s", "volume promote /strong --wait=10s"];
    cluster
        .host
        .wait_until("r1 is the home again", || Ok(steps.iter().all(|step| cluster.run(step).is_ok())))?;
    Ok(Figure::latency(wait))
}
