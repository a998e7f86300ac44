//! Readers and writers that fill the limited link of a mount. Each figure is their share of its rate.

use super::large_file::{LargeFile, MIB};
use super::load::{in_threads, time};
use super::{Benchmark, Figure};
use crate::Result;
use crate::targets::Site;

/// At this rate, each figure moves the profile's large file. The size follows the rate, so the time stays the same.
const REFERENCE_MBIT: u64 = 400;
/// Max large files that a figure moves, so that a fast link does not fill the disk.
const LARGE_FILES_MAX: u64 = 4;

struct FullLink {
    mbit: u32,
    single: Vec<LargeFile>,
    read_at_once: Vec<LargeFile>,
    written_at_once: Vec<LargeFile>,
}

pub(super) fn prepare(site: &mut Site) -> Result<Box<dyn Benchmark>> {
    let mbit = site.link_mbit.expect("the benchmark needs a limited link");
    let large_mib = site.sizes.large_file_mib;
    let total_mib = (large_mib * u64::from(mbit) / REFERENCE_MBIT).min(LARGE_FILES_MAX * large_mib);
    let mut create = |count: u64| -> Result<Vec<LargeFile>> {
        (0..count).map(|_| LargeFile::create(site, (total_mib / count).max(1))).collect()
    };
    Ok(Box::new(FullLink {
        mbit,
        single: create(1)?,
        read_at_once: create(16)?,
        written_at_once: create(8)?,
    }))
}

impl Benchmark for FullLink {
    fn round(&mut self, site: &mut Site) -> Result<Vec<Figure>> {
        // A new mount has nothing cached. The servers may keep their caches.
        site.remount()?;
        let write = |file: &LargeFile| file.write_all(site);
        Ok(vec![
            self.share(&self.single, LargeFile::read_all)?.named("1 reader"),
            self.share(&self.read_at_once, LargeFile::read_all)?.named("16 readers"),
            self.share(&self.single, write)?.named("1 writer"),
            self.share(&self.written_at_once, write)?.named("8 writers"),
        ])
    }

    fn verify(&mut self, site: &mut Site) -> Result<()> {
        site.remount()?;
        self.single
            .iter()
            .chain(&self.read_at_once)
            .chain(&self.written_at_once)
            .try_for_each(LargeFile::verify)
    }
}

impl FullLink {
    /// Transfers each file in a thread of its own. Only the files' bytes count, so headers cost about 5 %.
    fn share(
        &self,
        files: &[LargeFile],
        transfer: impl Fn(&LargeFile) -> Result<Figure> + Sync,
    ) -> Result<Figure> {
        let time =
            time(|| in_threads(files.len() as u64, |thread| transfer(&files[thread as usize])).map(drop))?;
        let bytes: u64 = files.iter().map(|file| file.mib * MIB as u64).sum();
        let mbit = 8.0 * bytes as f64 / 1e6 / time.as_secs_f64();
        Ok(Figure::higher("% of link", 100.0 * mbit / f64::from(self.mbit)))
    }
}
