//! A file that remembers what each of its pages must hold.

use super::Figure;
use super::load::random_bytes;
use crate::error::ensure;
use crate::targets::Site;
use crate::{Result, Stop};
use mooseng_core::random::mix;
use std::fs::File;
use std::io::{Read, Write};
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::{Duration, Instant};

pub(super) const MIB: usize = 1 << 20;
pub(super) const PAGE: usize = 4_096;
const PAGES_PER_MIB: usize = MIB / PAGE;
/// A page starts with its number and its version. The rest is the same in each MiB.
const HEADER: usize = 8;

pub(super) struct LargeFile {
    pub(super) path: PathBuf,
    pub(super) mib: u64,
    pattern: Vec<u8>,
    headers: Vec<AtomicU64>,
    draws: AtomicU64,
    stop: Stop,
}

impl LargeFile {
    pub(super) fn create(site: &mut Site, mib: u64) -> Result<Self> {
        Self::with_pattern(site, mib, random_bytes(MIB, 2))
    }

    pub(super) fn with_pattern(site: &mut Site, mib: u64, pattern: Vec<u8>) -> Result<Self> {
        assert_eq!(pattern.len(), MIB, "the pattern repeats in each MiB");
        let file = Self {
            path: site.new_directory()?.join("large"),
            mib,
            pattern,
            headers: (0..mib * PAGES_PER_MIB as u64).map(|page| AtomicU64::new(page << 32)).collect(),
            draws: AtomicU64::new(0),
            stop: site.host.stop.clone(),
        };
        file.write_all(site)?;
        Ok(file)
    }

    pub(super) fn open(&self) -> Result<File> {
        Ok(File::options().read(true).write(true).open(&self.path)?)
    }

    /// Empties the file, and times how it is written and synced.
    pub(super) fn write_all(&self, site: &Site) -> Result<Figure> {
        let mut file = File::create(&self.path)?;
        let mut piece = self.pattern.clone();
        let start = Instant::now();
        for headers in self.headers.chunks(PAGES_PER_MIB) {
            self.stop.check()?;
            for (page, header) in piece.chunks_mut(PAGE).zip(headers) {
                page[..HEADER].copy_from_slice(&next_version(header));
            }
            file.write_all(&piece)?;
        }
        file.sync_all()?;
        site.commit()?;
        Ok(Figure::rate("MiB/s", self.mib, start.elapsed()))
    }

    /// Times a read that checks only the headers, because comparing all bytes takes as long as a cached read.
    pub(super) fn read_all(&self) -> Result<Figure> {
        Ok(Figure::rate("MiB/s", self.mib, self.scan(HEADER)?))
    }

    pub(super) fn verify(&self) -> Result<()> {
        self.scan(PAGE).map(drop)
    }

    fn scan(&self, checked_bytes: usize) -> Result<Duration> {
        let mut piece = vec![0; MIB];
        let start = Instant::now();
        let mut file = File::open(&self.path)?;
        for first in (0..self.headers.len()).step_by(PAGES_PER_MIB) {
            self.stop.check()?;
            file.read_exact(&mut piece)?;
            (first..)
                .zip(piece.chunks(PAGE))
                .try_for_each(|(page, bytes)| self.check(page, &bytes[..checked_bytes]))?;
        }
        Ok(start.elapsed())
    }

    pub(super) fn read_random(&self, file: &File) -> Result<()> {
        /// O_DIRECT needs the alignment.
        #[repr(align(4096))]
        struct Aligned([u8; PAGE]);
        let page = self.draw();
        let mut buffer = Aligned([0; PAGE]);
        file.read_exact_at(&mut buffer.0, (page * PAGE) as u64)?;
        self.check(page, &buffer.0)
    }

    /// No two threads write the same page.
    pub(super) fn write_random(&self, file: &File, thread: u64, threads: u64) -> Result<()> {
        assert!(PAGES_PER_MIB.is_multiple_of(threads as usize), "the threads share the pages evenly");
        let page = self.draw() / threads as usize * threads as usize + thread as usize;
        let bytes = [&next_version(&self.headers[page]), self.body(page)].concat();
        Ok(file.write_all_at(&bytes, (page * PAGE) as u64)?)
    }

    fn draw(&self) -> usize {
        mix(self.draws.fetch_add(1, Relaxed)) as usize % self.headers.len()
    }

    fn body(&self, page: usize) -> &[u8] {
        &self.pattern[page % PAGES_PER_MIB * PAGE..][HEADER..PAGE]
    }

    fn check(&self, page: usize, bytes: &[u8]) -> Result<()> {
        let (header, body) = bytes.split_at(HEADER);
        let is_right =
            header == self.headers[page].load(Relaxed).to_le_bytes() && self.body(page).starts_with(body);
        ensure(is_right, format_args!("a read has returned wrong data at offset {}", page * PAGE))
    }
}

fn next_version(header: &AtomicU64) -> [u8; HEADER] {
    (header.fetch_add(1, Relaxed) + 1).to_le_bytes()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Profile;
    use crate::host::Host;
    use crate::targets::System;

    #[test]
    fn a_lost_write_and_a_damaged_page_are_found() {
        let host = Host::new(&std::env::temp_dir(), Stop::default()).unwrap();
        let system = System::Directory(host.path(""));
        let mut site = Site::start(host.clone(), system, Profile::Smoke, Default::default()).unwrap();
        let file = LargeFile::create(&mut site, 1).unwrap();
        file.write_random(&file.open().unwrap(), 3, 16).unwrap();
        file.verify().unwrap();
        file.write_random(&File::create("/dev/null").unwrap(), 0, 1).unwrap();
        assert!(file.read_all().is_err());
        file.write_all(&site).unwrap();
        file.open().unwrap().write_all_at(b"damage", 9_000).unwrap();
        assert_eq!(file.verify().unwrap_err().to_string(), "a read has returned wrong data at offset 8192");
    }
}
