//! Objects and listings, by `s5cmd`.

use super::large_file::{LargeFile, MIB, PAGE};
use super::load::random_bytes;
use super::{Benchmark, Figure};
use crate::Result;
use crate::error::ensure;
use crate::host::{Process, command};
use crate::targets::{S3Server, Site};
use std::fs::{self, File};
use std::io::Write;
use std::time::{Duration, Instant};

/// For each file of the profile's source tree.
const SMALL_OBJECTS: u64 = 4;
const LISTED_KEYS: u64 = 20;
const PAGE_KEYS: u64 = 1_000;

struct Objects<F> {
    server: S3Server,
    /// Gets the number of the round.
    round: F,
    rounds: u64,
}

impl<F: FnMut(&mut Site, &S3Server, u64) -> Result<Vec<Figure>>> Benchmark for Objects<F> {
    fn round(&mut self, site: &mut Site) -> Result<Vec<Figure>> {
        self.rounds += 1;
        (self.round)(site, &self.server, self.rounds)
    }

    fn processes(&self) -> Vec<i32> {
        self.server.processes.iter().map(Process::id).collect()
    }
}

fn each_round(
    server: S3Server,
    round: impl FnMut(&mut Site, &S3Server, u64) -> Result<Vec<Figure>> + 'static,
) -> Result<Box<dyn Benchmark>> {
    Ok(Box::new(Objects { server, round, rounds: 0 }))
}

fn timed(server: &S3Server, arguments: &str) -> Result<(Duration, String)> {
    let start = Instant::now();
    let output = server.s5cmd(arguments)?;
    Ok((start.elapsed(), output))
}

/// Uploads the host's directory `sent`, and downloads it again. Returns both times.
fn put_and_get(site: &Site, server: &S3Server, prefix: u64) -> Result<[Duration; 2]> {
    let (put, _) = timed(server, &format!("cp sent/ s3://bench/{prefix}/"))?;
    let (get, _) = timed(server, &format!("cp 's3://bench/{prefix}/*' received/"))?;
    site.host.run(command("diff").args(["-rq", "sent", "received"]).current_dir(site.host.path("")))?;
    fs::remove_dir_all(site.host.path("received"))?;
    Ok([put, get])
}

pub(super) fn small(site: &mut Site) -> Result<Box<dyn Benchmark>> {
    let count = SMALL_OBJECTS * site.sizes.files;
    fs::create_dir(site.host.path("sent"))?;
    for number in 0..count {
        fs::write(site.host.path(format!("sent/{number}")), random_bytes(PAGE, number))?;
    }
    each_round(site.start_s3()?, move |site, server, round| {
        let [put, get] = put_and_get(site, server, round)?.map(|time| Figure::rate("ops/s", count, time));
        Ok(vec![put.named("put"), get.named("get")])
    })
}

pub(super) fn large(site: &mut Site) -> Result<Box<dyn Benchmark>> {
    let mib = site.sizes.large_file_mib;
    fs::create_dir(site.host.path("sent"))?;
    let mut sent = File::create(site.host.path("sent/large"))?;
    (0..mib).try_for_each(|number| sent.write_all(&random_bytes(MIB, number)))?;
    let file = if site.mounted.is_some() { Some(LargeFile::create(site, mib)?) } else { None };
    each_round(site.start_s3()?, move |site, server, _| {
        let [put, get] = put_and_get(site, server, 0)?.map(|time| Figure::rate("MiB/s", mib, time));
        let mut figures = vec![put.named("put"), get.named("get")];
        if let Some(file) = &file {
            figures.push(file.write_all(site)?.named("mount write"));
            site.remount()?;
            figures.push(file.read_all()?.named("mount read"));
        }
        Ok(figures)
    })
}

pub(super) fn list(site: &mut Site) -> Result<Box<dyn Benchmark>> {
    let count = LISTED_KEYS * site.sizes.files;
    let server = site.start_s3()?;
    fs::write(site.host.path("empty"), "")?;
    let commands = String::from_iter((0..count).map(|key| format!("cp empty s3://bench/keys/{key}\n")));
    fs::write(site.host.path("commands"), commands)?;
    server.s5cmd("run commands")?;
    each_round(server, move |_, server, round| {
        // No server can answer from the listing of the last round.
        server.s5cmd(&format!("cp empty s3://bench/keys/round-{round}"))?;
        let (first, line) = timed(server, "ls s3://bench/keys/ | head -n 1")?;
        let (all, lines) = timed(server, "ls s3://bench/keys/")?;
        let keys = count + round;
        ensure(line.ends_with(" 0\n") && lines.lines().count() as u64 == keys, "a listing is wrong")?;
        let page = all.div_f64(keys.div_ceil(PAGE_KEYS) as f64);
        Ok(vec![Figure::latency(first).named("first page"), Figure::latency(page).named("each page")])
    })
}
