//! One pass of an import. It can be killed at any time: the record advances only when the target is complete and synced.

use super::classes::ClassTable;
use super::record::Record;
use super::rsync::{self, Outcome, Task};
use super::tree::{Trees, hash, unless_gone, walk};
use super::{ImportOptions, counter, problem};
use crate::cli::failure::CliError;
use indicatif::{ProgressBar, ProgressStyle};
use mooseng_core::class::FileClass;
use mooseng_core::history::VIEWS_NAME;
use mooseng_core::random::mix;
use mooseng_fuse::SystemFiles;
use rustix::fs::XattrFlags;
use std::collections::BTreeMap;
use std::fs::{self, DirBuilder, Metadata};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::{Duration, UNIX_EPOCH};

/// A list ends at either limit. Short lists keep all jobs busy.
const LIST_FILES_MAX: usize = 256;
const LIST_BYTES_MAX: u64 = 256 << 20;
/// MooseFS counts whole seconds, and caches attributes for one more.
pub(super) const CTIME_STEP: Duration = Duration::from_secs(2);
/// Stands for a directory that has files of two directories of the source.
const MIXED: u64 = 0;

pub(super) fn run(
    trees: &Trees,
    options: &ImportOptions,
    classes: &ClassTable,
    record: &mut Record,
) -> Result<Outcome, CliError> {
    let start = UNIX_EPOCH.elapsed().unwrap_or_default().saturating_sub(options.clock_skew);
    let start = start.saturating_sub(CTIME_STEP).as_secs().cast_signed();
    record.saved.complete_until.get_or_insert(start);
    record.saved.ended = None;
    record.save()?;
    let scan = scan(trees, classes, record)?;
    for (path, inode) in &scan.directories {
        let known = record.saved.directories.entry(*path).or_insert(*inode);
        if known != inode {
            *known = MIXED;
        }
    }
    record.save()?;
    if options.is_final {
        // From now on, each change gives a file another ctime than the scan has seen.
        std::thread::sleep(CTIME_STEP);
    }
    let (mut outcome, has_copied_all) = copy(trees, &scan.lists, options.jobs)?;
    let progress = counter("links, attributes and removals");
    if !rsync::mirror(trees, || progress.inc(1), &mut outcome)? || !has_copied_all {
        return Err(problem(&trees.source, "rsync has skipped the files above; correct that, and repeat"));
    }
    drop(progress);
    trees.sync()?;
    record.saved.complete_until = Some(start);
    record.saved.directories = scan.directories;
    record.save()?;
    if options.is_final {
        finish(trees, classes, scan.digest)?;
    }
    Ok(outcome)
}

struct Scan {
    lists: Lists,
    directories: BTreeMap<u64, u64>,
    /// The sum of the fingerprints of all entries.
    digest: u64,
}

/// Creates the directories, and lists the files that need work.
fn scan(trees: &Trees, classes: &ClassTable, record: &Record) -> Result<Scan, CliError> {
    let lists = Lists { directory: record.new_lists()?, ..Lists::default() };
    let mut scan = Scan { lists, directories: BTreeMap::new(), digest: 0 };
    // For each inode of the target with several names, the inode of the source that it stands for.
    let mut originals = BTreeMap::new();
    walk("entries scanned", &trees.source, false, |path, source, is_in_replaced| {
        if path.ends_with(VIEWS_NAME) {
            return Err(problem(&trees.source.join(path), "MooseNG reserves this name; rename it"));
        }
        scan.digest = scan.digest.wrapping_add(fingerprint(path, source));
        let target = trees.target.join(path);
        let mut found = unless_gone(&target, fs::symlink_metadata(&target))?;
        if source.is_dir() {
            make_directory(&target, found.as_ref()).map_err(|error| problem(&target, error))?;
            set_class(&target, classes.class_of(path))?;
            scan.directories.insert(hash(path), source.ino());
            // A rename of a directory changes the ctime of no file in it.
            let known = record.saved.directories.get(&hash(path));
            return Ok(Some(known != Some(&source.ino())));
        }
        let original = (source.dev(), source.ino());
        if let Some(linked) = found.as_ref().filter(|found| !found.is_dir() && found.nlink() > 1)
            && *originals.entry(linked.ino()).or_insert(original) != original
        {
            // rsync never separates names that are linked in the target.
            fs::remove_file(&target).map_err(|error| problem(&target, error))?;
            found = None;
        }
        let may_have_changed = *is_in_replaced || Some(source.ctime()) >= record.saved.complete_until;
        if let Some(task) = task_for(source, found.as_ref(), may_have_changed) {
            scan.lists.add(task, path, source.len())?;
        }
        Ok(None)
    })?;
    scan.lists.close(Task::Copy)?;
    scan.lists.close(Task::Compare)?;
    Ok(scan)
}

/// `None` if the entry is up to date, or the last rsync sees what it lacks.
fn task_for(source: &Metadata, target: Option<&Metadata>, may_have_changed: bool) -> Option<Task> {
    let version = |file: &Metadata| (file.is_file(), file.len(), file.mtime(), file.mtime_nsec());
    match target {
        _ if !source.is_file() => None,
        Some(target) if target.is_dir() => None,
        // Its other name may lie outside the target.
        Some(target) if target.nlink() > 1 && source.nlink() == 1 => Some(Task::Copy),
        Some(target) if version(target) == version(source) => may_have_changed.then_some(Task::Compare),
        // rsync's own comparison of times ignores parts of a second.
        Some(target) if target.mtime() == source.mtime() => Some(Task::Copy),
        _ => (source.nlink() == 1).then_some(Task::Copy),
    }
}

/// Replaces anything else, so that no write follows a symbolic link. Only root can enter it until rsync sets its mode.
fn make_directory(path: &Path, found: Option<&Metadata>) -> std::io::Result<()> {
    match found {
        Some(found) if found.is_dir() => return Ok(()),
        Some(_) => fs::remove_file(path)?,
        None => {}
    }
    DirBuilder::new().mode(0o700).create(path)
}

fn set_class(path: &Path, class: Option<FileClass>) -> Result<(), CliError> {
    let Some(class) = class else { return Ok(()) };
    if SystemFiles::at(path).map_err(|error| problem(path, error))?.status.class == Some(class) {
        return Ok(());
    }
    rustix::fs::lsetxattr(path, "system.mooseng.class", class.to_string().as_bytes(), XattrFlags::empty())
        .map_err(|error| problem(path, format!("cannot get the class {class}: {error}")))
}

fn fingerprint(path: &Path, found: &Metadata) -> u64 {
    let times = [found.mtime(), found.ctime(), found.ctime_nsec()].map(i64::cast_unsigned);
    [found.ino(), found.len()].iter().chain(&times).fold(hash(path), |sum, word| mix(sum ^ word))
}

/// Checks that the source is as the scan has seen it, and gives each file its own class.
fn finish(trees: &Trees, classes: &ClassTable, digest: u64) -> Result<(), CliError> {
    let mut rest = digest;
    let mut classes_set = Ok(());
    walk("entries checked", &trees.source, (), |path, source, ()| {
        rest = rest.wrapping_sub(fingerprint(path, source));
        if source.is_file() && classes_set.is_ok() {
            classes_set = set_class(&trees.target.join(path), classes.class_of(path));
        }
        Ok(Some(()))
    })?;
    if rest != 0 {
        return Err(problem(&trees.source, "has changed during the pass; stop its writers, and repeat"));
    }
    classes_set?;
    trees.sync()
}

/// The files that need work. Their paths are on disk, because a tree may have more than fit in memory.
#[derive(Default)]
struct Lists {
    directory: PathBuf,
    /// The task and the bytes of the list whose file has this number.
    closed: Vec<(Task, u64)>,
    /// One for each task.
    open: [OpenList; 2],
}

#[derive(Default)]
struct OpenList {
    paths: Vec<u8>,
    files: usize,
    bytes: u64,
}

impl Lists {
    fn add(&mut self, task: Task, path: &Path, bytes: u64) -> Result<(), CliError> {
        let list = &mut self.open[task as usize];
        // Without the prefix, rsync would take a name that begins with `#` or `;` for a comment.
        list.paths.extend([b"./", path.as_os_str().as_bytes(), b"\0"].concat());
        list.files += 1;
        list.bytes = list.bytes.saturating_add(bytes);
        if list.files < LIST_FILES_MAX && list.bytes < LIST_BYTES_MAX { Ok(()) } else { self.close(task) }
    }

    fn close(&mut self, task: Task) -> Result<(), CliError> {
        let list = std::mem::take(&mut self.open[task as usize]);
        if list.files > 0 {
            let file = self.file(self.closed.len());
            fs::write(&file, list.paths).map_err(|error| problem(&file, error))?;
            self.closed.push((task, list.bytes));
        }
        Ok(())
    }

    fn file(&self, number: usize) -> PathBuf {
        self.directory.join(number.to_string())
    }
}

/// Also returns whether rsync has skipped no file.
fn copy(trees: &Trees, lists: &Lists, jobs: u16) -> Result<(Outcome, bool), CliError> {
    let style =
        ProgressStyle::with_template("{bar:30} {bytes} of {total_bytes}, {bytes_per_sec}, {eta} left");
    let bytes = lists.closed.iter().fold(0, |sum: u64, (_, bytes)| sum.saturating_add(*bytes));
    let bar = ProgressBar::new(bytes).with_style(style.expect("a valid template"));
    bar.enable_steady_tick(Duration::from_secs(1));
    let next = AtomicUsize::new(0);
    let work = || -> Result<(Outcome, bool), CliError> {
        let mut outcome = Outcome::default();
        let mut is_complete = true;
        loop {
            let number = next.fetch_add(1, Relaxed);
            let Some(&(task, bytes)) = lists.closed.get(number) else { return Ok((outcome, is_complete)) };
            is_complete &= rsync::copy(trees, &lists.file(number), task, &mut outcome)
                .inspect_err(|_| next.store(lists.closed.len(), Relaxed))?;
            bar.inc(bytes);
        }
    };
    std::thread::scope(|scope| {
        let mut total = Outcome::default();
        let mut are_complete = true;
        for job in Vec::from_iter((0..jobs).map(|_| scope.spawn(work))) {
            let (outcome, is_complete) = job.join().expect("a job does not panic")?;
            total.copied += outcome.copied;
            are_complete &= is_complete;
        }
        Ok((total, are_complete))
    })
}
