//! Two clients in one directory, or in one file. A new client checks the last round.

use super::large_file::{MIB, PAGE};
use super::load::{Repeated, in_threads, random_bytes, repeat, time};
use super::names::{entries, file};
use super::{Benchmark, Figure};
use crate::error::ensure;
use crate::targets::Site;
use crate::{Result, Stop};
use std::fs::{self, File};
use std::io::Write;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

const CLIENTS: u64 = 2;
const LIST_INTERVAL: Duration = Duration::from_millis(100);
/// As in IO500's `ior-hard`. No record starts and ends at the edges of pages.
const RECORD_BYTES: usize = 47_008;

/// The roots of the two mounts.
struct Mounts {
    roots: [PathBuf; 2],
    rounds: u64,
}

impl Mounts {
    fn new(site: &mut Site) -> Result<Self> {
        Ok(Self { roots: site.mount_second()?, rounds: 0 })
    }

    /// The paths of the current round's directory or file.
    fn paths(&self) -> [PathBuf; 2] {
        self.roots.each_ref().map(|root| root.join(format!("round-{}", self.rounds)))
    }

    /// Creates it in the first mount, and waits until the second has it.
    fn begin_round(&mut self, site: &Site, create: fn(&Path) -> std::io::Result<()>) -> Result<[PathBuf; 2]> {
        self.rounds += 1;
        let paths = self.paths();
        create(&paths[0])?;
        site.commit()?;
        site.host
            .wait_until("the second mount shows what the first has made", || Ok(fs::exists(&paths[1])?))?;
        Ok(paths)
    }

    /// Adds the final sync of each client that has written.
    fn committed(&self, site: &Site, writers: u64, done: Repeated) -> Result<Repeated> {
        let commit = |client: u64| site.commit_mount(&self.roots[client as usize]);
        Ok(Repeated { time: done.time + time(|| in_threads(writers, commit))?, ..done })
    }
}

/// With one writer, the other client lists the directory.
struct Creates {
    mounts: Mounts,
    writers: u64,
    contents: Vec<u8>,
    created: u64,
}

pub(super) fn create(site: &mut Site, writers: u64) -> Result<Box<dyn Benchmark>> {
    Ok(Box::new(Creates { mounts: Mounts::new(site)?, writers, contents: random_bytes(PAGE, 1), created: 0 }))
}

impl Benchmark for Creates {
    fn round(&mut self, site: &mut Site) -> Result<Vec<Figure>> {
        let site = &*site;
        let directories = self.mounts.begin_round(site, |path| fs::create_dir(path))?;
        let create = |client: u64, number: u64| -> Result<()> {
            let path = file(&directories[client as usize], number * self.writers + client);
            Ok(File::create_new(path)?.write_all(&self.contents)?)
        };
        let end = Stop::default();
        let list = || -> Result<()> {
            while self.writers < CLIENTS && end.check().is_ok() {
                entries(&directories[1])?;
                site.host.sleep(LIST_INTERVAL)?;
            }
            Ok(())
        };
        let created = std::thread::scope(|scope| {
            let reader = scope.spawn(list);
            let created = repeat(site, self.writers, 10 * site.sizes.files, create)
                .and_then(|created| self.mounts.committed(site, self.writers, created));
            end.request();
            reader.join().expect("a workload does not panic").and(created)
        })?;
        self.created = created.count;
        Ok(vec![created.rate()])
    }

    fn verify(&mut self, site: &mut Site) -> Result<()> {
        site.remount()?;
        let [directory, _] = self.mounts.paths();
        let listed = entries(&directory)?;
        ensure(listed == self.created, format_args!("{listed} of {} files are listed", self.created))?;
        (0..self.writers).try_for_each(|client| {
            ensure(fs::read(file(&directory, client))? == self.contents, "a file has wrong contents")
        })
    }
}

/// One client writes the even records of a file, and the other the odd ones.
struct Records {
    mounts: Mounts,
    /// Of each client, like `counts`.
    records: [Vec<u8>; 2],
    counts: [AtomicU64; 2],
}

pub(super) fn records(site: &mut Site) -> Result<Box<dyn Benchmark>> {
    let records = [1, 2].map(|seed| random_bytes(RECORD_BYTES, seed));
    Ok(Box::new(Records { mounts: Mounts::new(site)?, records, counts: Default::default() }))
}

fn offset(client: u64, number: u64) -> u64 {
    (number * CLIENTS + client) * RECORD_BYTES as u64
}

impl Benchmark for Records {
    fn round(&mut self, site: &mut Site) -> Result<Vec<Figure>> {
        let paths = self.mounts.begin_round(site, |path| File::create_new(path).map(drop))?;
        let [first, second] = paths.map(|path| File::options().write(true).open(path));
        let files = [first?, second?];
        let count_max = site.sizes.large_file_mib * MIB as u64 / RECORD_BYTES as u64;
        let mut written = repeat(site, CLIENTS, count_max, |client, number| {
            let index = client as usize;
            self.counts[index].store(number + 1, Relaxed);
            Ok(files[index].write_all_at(&self.records[index], offset(client, number))?)
        })?;
        // Not every client writes its open files at a `syncfs`.
        written.time += time(|| in_threads(CLIENTS, |client| Ok(files[client as usize].sync_all()?)))?;
        Ok(vec![self.mounts.committed(site, CLIENTS, written)?.rate()])
    }

    fn verify(&mut self, site: &mut Site) -> Result<()> {
        site.remount()?;
        let [path, _] = self.mounts.paths();
        let contents = fs::read(path)?;
        for (client, (record, count)) in (0..).zip(self.records.iter().zip(&self.counts)) {
            for start in (0..count.load(Relaxed)).map(|number| offset(client, number) as usize) {
                let is_right = contents.get(start..).is_some_and(|rest| rest.starts_with(record));
                ensure(is_right, format_args!("the record at offset {start} is wrong"))?;
            }
        }
        Ok(())
    }
}
