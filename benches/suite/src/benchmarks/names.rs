//! Operations on names and small files. Each thread has a directory of its own.

use super::large_file::{MIB, PAGE};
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

const REWRITTEN_BYTES: usize = 2_000;

pub(super) fn create(threads: u64, bytes: usize) -> Result<Box<dyn Benchmark>> {
    let contents = random_bytes(bytes, 1);
    each_round(move |site| {
        let directories = (0..threads).map(|_| site.new_directory()).collect::<Result<Vec<_>>>()?;
        let count_max =
            (10 * site.sizes.files).min(site.sizes.large_file_mib * MIB as u64 / bytes.max(1) as u64);
        let created = repeat(site, threads, count_max, |thread, number| {
            Ok(File::create_new(file(&directories[thread as usize], number))?.write_all(&contents)?)
        })?
        .committed(site)?;
        let listed = directories.iter().map(|directory| entries(directory)).sum::<Result<u64>>()?;
        ensure(listed == created.count, format_args!("{listed} of {} files are listed", created.count))?;
        ensure(fs::read(file(&directories[0], 0))? == contents, "a file has wrong contents")?;
        Ok(created.rate())
    })
}

pub(super) fn mkdir() -> Result<Box<dyn Benchmark>> {
    each_round(|site| {
        let parent = site.new_directory()?;
        let mkdir = |_, number| Ok(fs::create_dir(file(&parent, number))?);
        let made = repeat(site, 1, 10 * site.sizes.files, mkdir)?.committed(site)?;
        ensure(entries(&parent)? == made.count, "the listing is incomplete")?;
        Ok(made.rate())
    })
}

pub(super) fn rewrite() -> Result<Box<dyn Benchmark>> {
    let versions = [1, 2].map(|seed| random_bytes(REWRITTEN_BYTES, seed));
    each_round(move |site| {
        let path = file(&site.new_directory()?, 0);
        let version = |number: u64| &versions[number as usize % 2];
        let written =
            repeat(site, 1, u64::MAX, |_, number| Ok(fs::write(&path, version(number))?))?.committed(site)?;
        ensure(fs::read(&path)? == *version(written.count - 1), "the file has wrong contents")?;
        Ok(written.rate())
    })
}

/// As a mail server delivers a message.
pub(super) fn sync_and_rename() -> Result<Box<dyn Benchmark>> {
    let contents = random_bytes(PAGE, 1);
    each_round(move |site| {
        let directory = site.new_directory()?;
        let delivered = repeat(site, 1, 10 * site.sizes.files, |_, number| {
            let target = file(&directory, number);
            let source = target.with_extension("new");
            let mut open = File::create_new(&source)?;
            open.write_all(&contents)?;
            open.sync_all()?;
            drop(open);
            Ok(fs::rename(source, target)?)
        })?
        .committed(site)?;
        ensure(entries(&directory)? == delivered.count, "the listing is wrong")?;
        ensure(fs::read(file(&directory, 0))? == contents, "a file has wrong contents")?;
        Ok(delivered.rate())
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

/// Unlike `ls -l`, this asks for no extended attributes.
struct ColdListing {
    directory: PathBuf,
    files: u64,
}

pub(super) fn list_cold(site: &mut Site) -> Result<Box<dyn Benchmark>> {
    let files = 5 * site.sizes.files;
    Ok(Box::new(ColdListing { directory: filled_directory(site, files)?, files }))
}

impl Benchmark for ColdListing {
    fn round(&mut self, site: &mut Site) -> Result<Vec<Figure>> {
        let mut measure = |count: fn(&Path) -> Result<u64>| -> Result<Figure> {
            site.make_cold()?;
            let time = time(|| ensure(count(&self.directory)? == self.files, "the listing is incomplete"))?;
            Ok(Figure::rate("files/s", self.files, time))
        };
        Ok(vec![measure(entries)?.named("names"), measure(regular_files)?.named("stat")])
    }
}

fn regular_files(directory: &Path) -> Result<u64> {
    fs::read_dir(directory)?.map(|entry| Ok(u64::from(entry?.metadata()?.is_file()))).sum()
}

/// The program knows the names, and lists nothing.
pub(super) fn read_cold(site: &mut Site) -> Result<Box<dyn Benchmark>> {
    let directory = site.new_directory()?;
    let files = site.sizes.files;
    let contents = random_bytes(PAGE, 1);
    for number in 0..files {
        site.host.stop.check()?;
        fs::write(file(&directory, number), &contents)?;
    }
    site.commit()?;
    each_round(move |site| {
        site.make_cold()?;
        let read =
            |number| ensure(fs::read(file(&directory, number))? == contents, "a file has wrong contents");
        Ok(Figure::rate("ops/s", files, time(|| (0..files).try_for_each(read))?))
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
