//! One pass of an import. It can be killed at any time: the record advances only when the target is complete and synced.

use super::attributes::{Attributes, mtime};
use super::classes::ClassTable;
use super::record::Record;
use super::tree::{ShortPath, Trees, find, hash, is_gone, walk};
use super::{ImportOptions, contents};
use crate::cli::failure::{CliError, Result, problem};
use indicatif::{ProgressBar, ProgressStyle};
use mooseng_core::class::FileClass;
use mooseng_core::history::VIEWS_NAME;
use mooseng_core::random::mix;
use mooseng_fuse::SystemFiles;
use mooseng_machine::stderr;
use rustix::fs::XattrFlags;
use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::fs::{self, DirBuilder, Metadata};
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed};
use std::time::{Duration, UNIX_EPOCH};

/// A list ends at either limit. Short lists keep all jobs busy.
const LIST_FILES_MAX: usize = 256;
const LIST_BYTES_MAX: u64 = 256 << 20;
/// MooseFS counts whole seconds, and caches attributes for one more.
pub(super) const CTIME_STEP: Duration = Duration::from_secs(2);
/// Stands for a directory that has files of two directories of the source.
const MIXED: u64 = 0;
/// After this many, the cause is probably the same for all further files.
const FAILURES_MAX: u64 = 100;

/// What a file needs, from the least to the most work.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Task {
    /// Copy it if its contents differ.
    Compare,
    Copy,
}

pub(super) struct Outcome {
    pub(super) copied: u64,
    pub(super) removed: u64,
}

/// The entries that a pass has had to leave out. It goes on with the others.
struct Failures<'a> {
    trees: &'a Trees,
    count: AtomicU64,
}

impl Failures<'_> {
    /// An entry that has vanished from the source is no failure.
    fn note<T>(&self, path: &Path, result: io::Result<T>) -> Result<Option<T>> {
        let has_vanished = || {
            let found =
                ShortPath::to(&self.trees.source, path).and_then(|short| fs::symlink_metadata(&*short));
            found.is_err_and(|error| is_gone(&error))
        };
        let error = match result {
            Ok(value) => return Ok(Some(value)),
            Err(error) if is_gone(&error) && has_vanished() => return Ok(None),
            Err(error) => error,
        };
        stderr::log(problem(&self.trees.source.join(path), error));
        if self.count.fetch_add(1, Relaxed) < FAILURES_MAX { Ok(None) } else { self.check().map(|()| None) }
    }

    fn check(&self) -> Result<()> {
        if self.count.load(Relaxed) == 0 {
            return Ok(());
        }
        Err(problem(&self.trees.source, "the entries above are not copied; correct that, and repeat"))
    }
}

pub(super) fn run(
    trees: &Trees,
    options: &ImportOptions,
    classes: &ClassTable,
    record: &mut Record,
) -> Result<Outcome> {
    let start = UNIX_EPOCH.elapsed().unwrap_or_default().saturating_sub(options.clock_skew);
    let start = start.saturating_sub(CTIME_STEP).as_secs().cast_signed();
    record.saved.complete_until.get_or_insert(start);
    record.saved.ended = None;
    record.save()?;
    let failures = Failures { trees, count: AtomicU64::new(0) };
    let scan = scan(trees, classes, record, &failures)?;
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
    let copied = copy(trees, &scan.lists, options.jobs, &failures)?;
    if !scan.linked.is_empty() {
        walk("entries linked", &trees.source, (), |path, source, ()| {
            failures.note(path, link(trees, path, source, &scan.linked))
        })?;
    }
    // A directory's time is final only now.
    walk("attributes set", &trees.source, (), |path, source, ()| {
        Ok(failures.note(path, copy_attributes(trees, path, source))?.flatten())
    })?;
    failures.check()?;
    trees.sync()?;
    record.saved.complete_until = Some(start);
    record.saved.directories = scan.directories;
    record.save()?;
    if options.is_final {
        finish(trees, classes, scan.digest)?;
    }
    Ok(Outcome { copied, removed: scan.removed })
}

/// A device and an inode number of the source.
type Inode = (u64, u64);

/// A name that a pass may copy.
struct Candidate {
    path: PathBuf,
    task: Option<Task>,
    bytes: u64,
}

#[derive(Default)]
struct Scan {
    lists: Lists,
    directories: BTreeMap<u64, u64>,
    /// For each inode with several names, the first one that needs the least work. The others become links.
    linked: BTreeMap<Inode, Candidate>,
    /// For each inode of the target with several names, the inode of the source that it stands for.
    originals: BTreeMap<u64, Inode>,
    removed: u64,
    /// The sum of the fingerprints of all entries.
    digest: u64,
}

/// Creates the directories, removes what the source lacks, and lists the other entries that need work.
fn scan(trees: &Trees, classes: &ClassTable, record: &Record, failures: &Failures<'_>) -> Result<Scan> {
    let lists = Lists { directory: record.new_lists()?, ..Lists::default() };
    let mut scan = Scan { lists, ..Scan::default() };
    walk("entries scanned", &trees.source, false, |path, source, is_in_replaced| {
        if path.ends_with(VIEWS_NAME) {
            return Err(problem(&trees.source.join(path), "MooseNG reserves this name; rename it"));
        }
        scan.digest = scan.digest.wrapping_add(fingerprint(path, source));
        let failed = |error| problem(&trees.target.join(path), error);
        let target = ShortPath::to(&trees.target, path).map_err(failed)?;
        let found = scan.keep_if_usable(&target, source).map_err(failed)?;
        if source.is_dir() {
            if found.is_none() {
                // Only root can enter it until it gets its mode.
                DirBuilder::new().mode(0o700).create(&*target).map_err(failed)?;
            }
            for name in failures.note(path, trees.surplus(path))?.unwrap_or_default() {
                trees.check_mounted()?;
                scan.remove(&target.join(name)).map_err(failed)?;
            }
            set_class(trees, path, classes.class_of(path))?;
            scan.directories.insert(hash(path), source.ino());
            // A rename of a directory changes the ctime of no file in it.
            let known = record.saved.directories.get(&hash(path));
            return Ok(Some(known != Some(&source.ino())));
        }
        let may_have_changed = *is_in_replaced || Some(source.ctime()) >= record.saved.complete_until;
        let name = Candidate {
            path: path.to_owned(),
            task: task_for(source, found.as_ref(), may_have_changed),
            bytes: source.len(),
        };
        let inode = (source.dev(), source.ino());
        if source.nlink() == 1 {
            scan.lists.add(&name)?;
        } else if scan.linked.get(&inode).is_none_or(|first| name.task < first.task) {
            scan.linked.insert(inode, name);
        }
        Ok(None)
    })?;
    scan.linked.values().try_for_each(|name| scan.lists.add(name))?;
    scan.lists.close(Task::Copy)?;
    scan.lists.close(Task::Compare)?;
    Ok(scan)
}

impl Scan {
    /// Removes an entry of the target that is of another kind than its source, or shares an inode with another file.
    fn keep_if_usable(&mut self, target: &Path, source: &Metadata) -> io::Result<Option<Metadata>> {
        let Some(found) = find(target)? else { return Ok(None) };
        let original = (source.dev(), source.ino());
        let is_shared = !found.is_dir()
            && found.nlink() > 1
            && *self.originals.entry(found.ino()).or_insert(original) != original;
        if found.file_type() == source.file_type() && !is_shared {
            return Ok(Some(found));
        }
        self.remove(target).map(|()| None)
    }

    fn remove(&mut self, target: &Path) -> io::Result<()> {
        self.removed += 1;
        let is_directory = fs::symlink_metadata(target)?.is_dir();
        if is_directory { fs::remove_dir_all(target) } else { fs::remove_file(target) }
    }
}

fn is_same_version(source: &Metadata, target: &Metadata) -> bool {
    let version = |file: &Metadata| (file.file_type(), file.is_file().then_some(file.len()), mtime(file));
    version(source) == version(target)
}

/// `None` if the contents are up to date.
fn task_for(source: &Metadata, target: Option<&Metadata>, may_have_changed: bool) -> Option<Task> {
    match target {
        // Its other name may lie outside the target.
        Some(target) if target.nlink() > 1 && source.nlink() == 1 => Some(Task::Copy),
        Some(target) if is_same_version(source, target) => may_have_changed.then_some(Task::Compare),
        _ => Some(Task::Copy),
    }
}

/// Makes a further name of an inode a link to the copy of its first name.
fn link(
    trees: &Trees,
    path: &Path,
    source: &Metadata,
    linked: &BTreeMap<Inode, Candidate>,
) -> io::Result<()> {
    let inode = (source.dev(), source.ino());
    let Some(first) = linked.get(&inode).filter(|first| first.path != path) else { return Ok(()) };
    // The next pass sees a name that has changed since the scan.
    let found = ShortPath::to(&trees.source, &first.path).and_then(|short| fs::symlink_metadata(&*short));
    let target = ShortPath::to(&trees.target, path);
    let (original, target) = match found.and_then(|found| Ok((found, target?))) {
        Err(error) if is_gone(&error) => return Ok(()),
        both => both?,
    };
    let copy = ShortPath::to(&trees.target, &first.path)?;
    let Some(copied) = find(&copy)?.filter(|_| (original.dev(), original.ino()) == inode) else {
        return Ok(());
    };
    if find(&target)?.is_some_and(|found| found.ino() == copied.ino()) {
        return Ok(());
    }
    contents::replace(&target, |new| fs::hard_link(&*copy, new))
}

/// Returns `None` for an entry that has changed since the scan. Its copy must not get the new time.
fn copy_attributes(trees: &Trees, path: &Path, source: &Metadata) -> io::Result<Option<()>> {
    let (from, to) = trees.both(path)?;
    let is_current = |found: Metadata| found.is_dir() && source.is_dir() || is_same_version(source, &found);
    if !find(&to)?.is_some_and(is_current) {
        return Ok(None);
    }
    Attributes::read(&from, source)?.give_to(&to).map(Some)
}

fn set_class(trees: &Trees, path: &Path, class: Option<FileClass>) -> Result<()> {
    let Some(class) = class else { return Ok(()) };
    let full = trees.target.join(path);
    if SystemFiles::at(&full).map_err(|error| problem(&full, error))?.status.class == Some(class) {
        return Ok(());
    }
    let set = ShortPath::to(&trees.target, path).and_then(|short| {
        let text = class.to_string();
        Ok(rustix::fs::lsetxattr(&*short, "system.mooseng.class", text.as_bytes(), XattrFlags::empty())?)
    });
    set.map_err(|error| problem(&full, format!("cannot get the class {class}: {error}")))
}

fn fingerprint(path: &Path, found: &Metadata) -> u64 {
    let times = [found.mtime(), found.ctime(), found.ctime_nsec()].map(i64::cast_unsigned);
    [found.ino(), found.len()].iter().chain(&times).fold(hash(path), |sum, word| mix(sum ^ word))
}

/// Checks that the source is as the scan has seen it, and gives each file its own class.
fn finish(trees: &Trees, classes: &ClassTable, digest: u64) -> Result<()> {
    let mut rest = digest;
    let mut classes_set = Ok(());
    walk("entries checked", &trees.source, (), |path, source, ()| {
        rest = rest.wrapping_sub(fingerprint(path, source));
        if source.is_file() && classes_set.is_ok() {
            classes_set = set_class(trees, path, classes.class_of(path));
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
    fn add(&mut self, name: &Candidate) -> Result<()> {
        let Some(task) = name.task else { return Ok(()) };
        let list = &mut self.open[task as usize];
        list.paths.extend([name.path.as_os_str().as_bytes(), b"\0"].concat());
        list.files += 1;
        list.bytes = list.bytes.saturating_add(name.bytes);
        if list.files < LIST_FILES_MAX && list.bytes < LIST_BYTES_MAX { Ok(()) } else { self.close(task) }
    }

    fn close(&mut self, task: Task) -> Result<()> {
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

/// Returns the number of regular files that it has copied.
fn copy(trees: &Trees, lists: &Lists, jobs: u16, failures: &Failures<'_>) -> Result<u64> {
    let style =
        ProgressStyle::with_template("{bar:30} {bytes} of {total_bytes}, {bytes_per_sec}, {eta} left");
    let bytes = lists.closed.iter().fold(0, |sum: u64, (_, bytes)| sum.saturating_add(*bytes));
    let bar = ProgressBar::new(bytes).with_style(style.expect("a valid template"));
    bar.enable_steady_tick(Duration::from_secs(1));
    let next = AtomicUsize::new(0);
    let copy_list = |number: usize, task: Task| {
        trees.check_mounted()?;
        let paths = fs::read(lists.file(number)).map_err(|error| problem(&lists.file(number), error))?;
        let mut copied = 0;
        for path in paths.split(|byte| *byte == 0).filter(|path| !path.is_empty()) {
            let path = Path::new(OsStr::from_bytes(path));
            copied += u64::from(failures.note(path, update(trees, path, task))? == Some(true));
        }
        Ok::<_, CliError>(copied)
    };
    let work = || -> Result<u64> {
        let mut copied = 0;
        loop {
            let number = next.fetch_add(1, Relaxed);
            let Some(&(task, bytes)) = lists.closed.get(number) else { return Ok(copied) };
            copied += copy_list(number, task).inspect_err(|_| next.store(lists.closed.len(), Relaxed))?;
            bar.inc(bytes);
        }
    };
    std::thread::scope(|scope| {
        let jobs = Vec::from_iter((0..jobs).map(|_| scope.spawn(work)));
        jobs.into_iter().map(|job| job.join().expect("a job does not panic")).sum()
    })
}

/// Returns whether it has copied a regular file.
fn update(trees: &Trees, path: &Path, task: Task) -> io::Result<bool> {
    let (from, to) = trees.both(path)?;
    let source = fs::symlink_metadata(&*from)?;
    let is_equal = |target: Metadata| contents::are_equal([&from, &to], [&source, &target]);
    if source.is_dir() || task == Task::Compare && find(&to)?.map_or(Ok(false), is_equal)? {
        return Ok(false);
    }
    contents::copy(&from, &to).map(|()| source.is_file())
}
