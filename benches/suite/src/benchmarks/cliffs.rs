//! Everyday calls beside a disturbance that should not slow them. Each round also measures them without it.

use super::figure::number_at;
use super::groups::FILL_STREAMS;
use super::large_file::MIB;
use super::load::{random_bytes, repeat, time};
use super::names::{file, filled_directory};
use super::{Benchmark, Figure};
use crate::Result;
use crate::error::ensure;
use crate::targets::{Mounted, Site};
use std::fs::{self, File};
use std::io::{ErrorKind, Write};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Instant;

const RMDIR_INTERVAL_MS: u64 = 100;
/// Too many for a delegation, so each removal waits for its commit.
const LARGE_DIRECTORY_FILES: u64 = 16_400;
const REMOVALS_MAX: u64 = 2_000;
const SLOW_LINK: &str = "debug wan set --rtt 80ms --rate 20MiB";
const BACKLOG_MIB_MAX: u64 = 200;

/// The second directory is the disturbed one.
struct FailingRmdir([PathBuf; 2]);

pub(super) fn failing_rmdir(site: &mut Site) -> Result<Box<dyn Benchmark>> {
    let files = site.sizes.files;
    Ok(Box::new(FailingRmdir([filled_directory(site, files)?, filled_directory(site, files)?])))
}

impl Benchmark for FailingRmdir {
    fn round(&mut self, site: &mut Site) -> Result<Vec<Figure>> {
        let [calm, disturbed] = &self.0;
        let stat = |directory: &Path, number: u64| -> Result<()> {
            Ok(fs::metadata(file(directory, number % site.sizes.files)).map(drop)?)
        };
        let alone = repeat(site, 1, u64::MAX, |_, number| stat(calm, number))?;
        let start = Instant::now();
        let due_ms = AtomicU64::new(0);
        let beside = repeat(site, 1, u64::MAX, |_, number| {
            let now_ms = start.elapsed().as_millis() as u64;
            if now_ms >= due_ms.load(Relaxed) {
                due_ms.store(now_ms + RMDIR_INTERVAL_MS, Relaxed);
                for _ in 0..2 {
                    ensure(fs::remove_dir(disturbed).is_err(), "rmdir has removed a directory with files")?;
                }
            }
            stat(disturbed, number)
        })?;
        Ok(vec![beside.rate(), alone.rate().named("without")])
    }
}

struct UnlinkAfterMove {
    rounds: u64,
}

pub(super) fn unlink_after_move(site: &mut Site) -> Result<Box<dyn Benchmark>> {
    site.cluster().run("cluster slot balance off")?;
    Ok(Box::new(UnlinkAfterMove { rounds: 0 }))
}

impl Benchmark for UnlinkAfterMove {
    fn round(&mut self, site: &mut Site) -> Result<Vec<Figure>> {
        self.rounds += 1;
        let large = format!("large-{}", self.rounds);
        let upload = format!("upload-{}", self.rounds);
        let count = site.sizes.files.min(REMOVALS_MAX);
        site.cluster().run(&format!("bench fill {large} {LARGE_DIRECTORY_FILES} --flat"))?;
        site.cluster().run(&format!("bench fill {upload} {} --flat", 2 * count))?;
        if locate(site, &large, "slot")? == locate(site, &upload, "slot")? {
            return self.round(site);
        }
        let group = locate(site, &upload, "group")?;
        site.cluster().run(&format!("cluster slot move /{large} --to {group} --timeout 300s"))?;
        // These files keep their slot. A directory's own files would take another one only after 2^20 changes.
        for number in 0..2 * count {
            fs::rename(file(&site.path(&upload), number), site.path(uploaded(&large, number)))?;
        }
        site.commit()?;
        ensure(!is_parted(site, &large, 0)?, "the files are in another group before the move")?;
        let uploads = |numbers: Range<u64>| numbers.map(|number| uploaded(&large, number).into()).collect();
        let before = unlink_all(site, uploads(0..count))?;
        let other = if group == 1 { 2 } else { 1 };
        site.cluster().run(&format!("cluster slot move /{large} --to {other} --timeout 300s"))?;
        ensure(is_parted(site, &large, count)?, "the move has not parted the files from their names")?;
        // `bench fill` gives each of its streams a range of numbers. These files are the last of each.
        let stream_files = LARGE_DIRECTORY_FILES / FILL_STREAMS;
        let late =
            (0..count).map(|index| (index % FILL_STREAMS + 1) * stream_files - 1 - index / FILL_STREAMS);
        let own = unlink_all(site, late.map(|number| file(Path::new(&large), number)).collect())?;
        let parted = unlink_all(site, uploads(count..2 * count))?;
        Ok(vec![parted, own.named("own files"), before.named("without")])
    }
}

fn uploaded(directory: &str, number: u64) -> String {
    format!("{directory}/uploaded-{number}")
}

/// The `slot` or the `group` of a path.
fn locate(site: &Site, path: &str, field: &str) -> Result<u64> {
    let report = site.cluster().run(&format!("cluster slot ls /{path} --json"))?;
    Ok(number_at(&report, &format!("/slots/0/{field}"))? as u64)
}

fn is_parted(site: &Site, directory: &str, number: u64) -> Result<bool> {
    Ok(locate(site, directory, "group")? != locate(site, &uploaded(directory, number), "group")?)
}

/// Removes files on a new mount.
fn unlink_all(site: &mut Site, paths: Vec<PathBuf>) -> Result<Figure> {
    site.remount()?;
    let time = time(|| {
        paths.iter().try_for_each(|path| fs::remove_file(site.path(path)))?;
        site.commit()
    })?;
    Ok(Figure::rate("ops/s", paths.len() as u64, time))
}

/// An edit in the home of a volume, which a mount of another region waits for.
struct EditBehindFile {
    remote: Mounted,
    edits: u64,
}

pub(super) fn edit_behind_file(site: &mut Site) -> Result<Box<dyn Benchmark>> {
    let remote = site.cluster().mount_second_region("remote")?;
    site.cluster().run(SLOW_LINK)?;
    Ok(Box::new(EditBehindFile { remote, edits: 0 }))
}

impl EditBehindFile {
    fn edit(&mut self, site: &Site) -> Result<Figure> {
        self.edits += 1;
        let text = format!("edit {}\n", self.edits);
        let mut note = File::create(site.path("shared/note"))?;
        note.write_all(text.as_bytes())?;
        note.sync_all()?;
        drop(note);
        let has_arrived = || match fs::read(self.remote.path.join("shared/note")) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(false),
            contents => Ok(contents? == text.as_bytes()),
        };
        Ok(Figure::latency(time(|| site.host.wait_until("the edit has arrived", has_arrived))?))
    }
}

impl Benchmark for EditBehindFile {
    fn round(&mut self, site: &mut Site) -> Result<Vec<Figure>> {
        let alone = self.edit(site)?;
        let path = site.path("shared/large");
        let mut large = File::create_new(&path)?;
        let piece = random_bytes(MIB, self.edits);
        (0..site.sizes.large_file_mib.min(BACKLOG_MIB_MAX)).try_for_each(|_| large.write_all(&piece))?;
        large.sync_all()?;
        drop(large);
        let behind = self.edit(site)?;
        fs::remove_file(path)?;
        site.commit()?;
        site.cluster().run("volume sync /shared --wait=5m")?;
        Ok(vec![behind, alone.named("without")])
    }

    fn processes(&self) -> Vec<i32> {
        vec![self.remote.process.id()]
    }
}
