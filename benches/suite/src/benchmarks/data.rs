//! Sequential and random I/O on a large file.

use super::large_file::{LargeFile, MIB, PAGE};
use super::load::{log_lines, random_bytes, repeat, time};
use super::{Benchmark, Figure, each_round};
use crate::Result;
use crate::error::ensure;
use crate::targets::Site;
use std::fs::File;
use std::io::Write;

/// A benchmark whose file a new client reads back in the end.
pub(super) fn on_large_file(
    site: &mut Site,
    round: impl FnMut(&mut Site, &LargeFile) -> Result<Vec<Figure>> + 'static,
) -> Result<Box<dyn Benchmark>> {
    Ok(Box::new(OnLargeFile { file: LargeFile::create(site, site.sizes.large_file_mib)?, round }))
}

struct OnLargeFile<F> {
    file: LargeFile,
    round: F,
}

impl<F: FnMut(&mut Site, &LargeFile) -> Result<Vec<Figure>>> Benchmark for OnLargeFile<F> {
    fn round(&mut self, site: &mut Site) -> Result<Vec<Figure>> {
        (self.round)(site, &self.file)
    }

    fn verify(&mut self, site: &mut Site) -> Result<()> {
        site.remount()?;
        self.file.verify()
    }
}

pub(super) fn write(site: &mut Site) -> Result<Box<dyn Benchmark>> {
    on_large_file(site, |site, file| Ok(vec![file.write_all(site)?]))
}

pub(super) fn write_text(site: &mut Site) -> Result<Box<dyn Benchmark>> {
    let file = LargeFile::with_pattern(site, site.sizes.large_file_mib, log_lines(MIB))?;
    let round = |site: &mut Site, file: &LargeFile| file.write_all(site).map(|figure| vec![figure]);
    Ok(Box::new(OnLargeFile { file, round }))
}

pub(super) fn read(site: &mut Site) -> Result<Box<dyn Benchmark>> {
    on_large_file(site, |site, file| {
        site.make_cold()?;
        Ok(vec![file.read_all()?.named("cold"), file.read_all()?.named("cached")])
    })
}

pub(super) fn random_read(site: &mut Site, threads: u64) -> Result<Box<dyn Benchmark>> {
    on_large_file(site, move |site, file| {
        site.make_cold()?;
        let open = File::open(&file.path)?;
        // At most a sixteenth of the pages, so that few reads hit the cache.
        Ok(vec![repeat(site, threads, 16 * file.mib, |_, _| file.read_random(&open))?.rate()])
    })
}

pub(super) fn random_write(site: &mut Site) -> Result<Box<dyn Benchmark>> {
    on_large_file(site, |site, file| {
        let open = file.open()?;
        // The count is fixed, because the time of the fsync is not known in advance.
        let count = 16 * file.mib;
        let time = time(|| {
            for _ in 0..count {
                site.host.stop.check()?;
                file.write_random(&open, 0, 1)?;
            }
            open.sync_data()?;
            site.commit()
        })?;
        Ok(vec![Figure::rate("ops/s", count, time)])
    })
}

pub(super) fn sync_write(site: &mut Site, threads: u64) -> Result<Box<dyn Benchmark>> {
    on_large_file(site, move |site, file| {
        let open = file.open()?;
        let written = repeat(site, threads, u64::MAX, |thread, _| {
            file.write_random(&open, thread, threads)?;
            Ok(open.sync_data()?)
        })?;
        Ok(vec![written.committed(site)?.rate()])
    })
}

pub(super) fn append() -> Result<Box<dyn Benchmark>> {
    let record = random_bytes(PAGE, 3);
    each_round(move |site| {
        let log = File::create_new(site.new_directory()?.join("log"))?;
        let appended = repeat(site, 1, 10 * site.sizes.files, |_, _| {
            (&log).write_all(&record)?;
            Ok(log.sync_data()?)
        })?
        .committed(site)?;
        ensure(log.metadata()?.len() == appended.count * PAGE as u64, "the log has a wrong length")?;
        Ok(appended.rate())
    })
}
