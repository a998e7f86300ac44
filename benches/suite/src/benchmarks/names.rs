//! Operations on names and small files. Each thread has a directory of its own.

use super::load::{random_bytes, repeat, time};
use super::{Benchmark, Figure, each_round};
use crate::Result;
use crate::error::ensure;
use crate::host::command;
use crate::targets::Site;
use std::fs::{self, File};
use std::io::Write;
use std::path::{Path, PathBuf};
use std::time::Instant;

pub(super) fn create(threads: u64, bytes: usize) -> Result<Box<dyn Benchmark>> {
    let contents = random_bytes(bytes, 1);
    each_round(move |site| {
        let directories = (0..threads).map(|_| site.new_directory()).collect::<Result<Vec<_>>>()?;
        let created = repeat(site, threads, 10 * site.sizes.files, |thread, number| {
            Ok(File::create_new(file(&directories[thread as usize], number))?.write_all(&contents)?)
        })?
        .committed(site)?;
        let listed = directories.iter().map(|directory| entries(directory)).sum::<Result<u64>>()?;
        ensure(listed == created.count, format_args!("{listed} of {} files are listed", created.count))?;
        ensure(fs::read(file(&directories[0], 0))? == contents, "a file has wrong contents")?;
        Ok(created.rate())
    })
}

pub(super) fn stat(site: &mut Site) -> Result<Box<dyn Benchmark>> {
    let files = site.sizes.files;
    let directory = filled_directory(site, files)?;
    each_round(move |site| {
        let stat = |_, number| {
            ensure(fs::metadata(file(&directory, number % files))?.is_file(), "a file has a wrong type")
        };
        Ok(repeat(site, 1, u64::MAX, stat)?.rate())
    })
}

pub(super) fn rename(site: &mut Site) -> Result<Box<dyn Benchmark>> {
    let directories = [filled_directory(site, 1)?, site.new_directory()?];
    let mut done = 0;
    each_round(move |site| {
        let path = |number: u64| file(&directories[number as usize % 2], number);
        let renamed = repeat(site, 1, u64::MAX, |_, number| {
            Ok(fs::rename(path(done + number), path(done + number + 1))?)
        })?
        .committed(site)?;
        done += renamed.count;
        Ok(renamed.rate())
    })
}

pub(super) fn unlink() -> Result<Box<dyn Benchmark>> {
    each_round(|site| {
        let files = site.sizes.files;
        let directory = filled_directory(site, files)?;
        let time = time(|| {
            (0..files).try_for_each(|number| fs::remove_file(file(&directory, number)))?;
            site.commit()
        })?;
        fs::remove_dir(directory)?;
        Ok(Figure::rate("ops/s", files, time))
    })
}

pub(super) fn list(site: &mut Site) -> Result<Box<dyn Benchmark>> {
    let files = 5 * site.sizes.files;
    let directory = filled_directory(site, files)?;
    each_round(move |site| {
        site.make_cold()?;
        // This loads the program and the names of users again.
        site.host.run(command("ls").args(["-ld", "/"]))?;
        let start = Instant::now();
        let listing = site.host.run(command("ls").arg("-l").arg(&directory))?;
        let figure = Figure::rate("files/s", files, start.elapsed());
        ensure(listing.lines().count() as u64 == files + 1, "the listing is incomplete")?;
        Ok(figure)
    })
}

pub(super) fn filled_directory(site: &mut Site, files: u64) -> Result<PathBuf> {
    let directory = site.new_directory()?;
    for number in 0..files {
        site.host.stop.check()?;
        File::create_new(file(&directory, number))?;
    }
    site.commit()?;
    Ok(directory)
}

pub(super) fn entries(directory: &Path) -> Result<u64> {
    fs::read_dir(directory)?.map(|entry| Ok(entry.map(|_| 1)?)).sum()
}

pub(super) fn file(directory: &Path, number: u64) -> PathBuf {
    directory.join(format!("file-{number:06}"))
}
