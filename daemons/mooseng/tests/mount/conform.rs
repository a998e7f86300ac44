//! Checks system calls against docs/manual/posix.md on a real mount, as root and as unprivileged users. All failures
//! are reported at the end. Set `MOOSENG_CONFORM_DIRECTORY` to test another directory, such as one on a local
//! disk.

mod attributes;
mod naming;

use super::Mounted;
use super::programs::installed;
use crate::support::TempDir;
use rustix::fs::{
    Access, AtFlags, CWD, FileType, Gid, Mode, OFlags, RenameFlags, Stat, Timespec, Timestamps, UTIME_NOW,
    UTIME_OMIT, Uid, accessat, chmod, chownat, fstat, ftruncate, link, lstat, mkdir, mkfifoat, mknodat, open,
    readlink, rename, renameat_with, rmdir, stat, symlink, unlink, utimensat,
};
use rustix::io::{Errno, Result, write};
use rustix::thread::{set_thread_gid, set_thread_groups, set_thread_uid};
use std::collections::BTreeMap;
use std::fmt::{Debug, Display};
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::time::Duration;

#[test]
fn system_calls_conform_to_posix() {
    if let Some(directory) = std::env::var_os("MOOSENG_CONFORM_DIRECTORY") {
        return Suite::run(Path::new(&directory));
    }
    let Some(mounted) = Mounted::start("system_calls_conform_to_posix") else { return };
    Suite::run(mounted.point.path());
    mounted.stop();
}

/// Path length of pjdfstest's directory. Some lengths break its path length arithmetic, and socket paths must
/// be short.
const PATH_BYTES: usize = 36;

/// A new mount namespace has copies of other tests' mounts, which would keep them alive after `umount`.
const DETACH_OTHER_MOUNTS: &str = "findmnt -rno TARGET -t fuse,fuse.mooseng,fuseblk.mooseng | grep -Fxv $(pwd -P) \
    | xargs -rn1 umount -lci 2>/dev/null";

#[test]
fn the_published_posix_suite_passes() {
    run_published_suite("the_published_posix_suite_passes", &["--write-behind=on"]);
}

#[test]
fn the_published_posix_suite_passes_without_write_behind() {
    run_published_suite("the_published_posix_suite_passes_without_write_behind", &["--write-behind=off"]);
}

#[test]
fn the_published_posix_suite_passes_with_several_groups() {
    run_published_suite("the_published_posix_suite_passes_with_several_groups", &super::groups::OPTIONS);
}

/// Runs the published suite (`cargo install pjdfstest`). Cases that remount read-only run first, because
/// other cases leave files open, which prevents the remount.
fn run_published_suite(case: &str, options: &[&str]) {
    if !installed(case, &["pjdfstest"]) {
        return;
    }
    let Some(mounted) = Mounted::start_with(case, crate::CHUNKS, options) else { return };
    let name = "s".repeat(PATH_BYTES - 1 - mounted.point.path().as_os_str().len());
    let (other, programs) = (TempDir::fresh(), TempDir::fresh());
    // `mount -o remount` runs the `mooseng` that is installed.
    symlink(crate::binary::path(), programs.path().join("mooseng")).expect("a link");
    let run = |remounts: bool, which: &str| {
        let settings = format!(
            "[features]\nposix_fallocate = {{}}\nrename_ctime = {{}}\nutime_now = {{}}\nutimensat = {{}}\n\
             [settings]\nnaptime = 0.01\nallow_remount = {remounts}\n\
             [dummy_auth]\nentries = [[\"nobody\", \"nogroup\"], [\"daemon\", \"daemon\"]]\n"
        );
        let output = mounted.shell(&format!(
            "mkdir -p {name} && printf '{settings}' > settings.toml\n\
             unshare -m sh -c '{DETACH_OTHER_MOUNTS}; mount --bind {} /usr/local/sbin && \
             pjdfstest -c settings.toml -p $PWD/{name} -s {} {which} 2>&1' || true",
            programs.path().display(),
            other.path().display()
        ));
        let failed: Vec<&str> = output.lines().filter(|line| line.ends_with(" FAILED")).collect();
        let summary = output.lines().find(|line| line.starts_with("Summary: ")).unwrap_or_default();
        assert!(summary.starts_with("Summary: 0 failed, "), "{summary} {failed:#?}\n{output}");
        eprintln!("pjdfstest {which}: {summary}");
        let skipped = output.lines().filter(|line| line.ends_with(" skipped"));
        skipped.filter_map(|line| line.split_whitespace().next()).map(str::to_owned).collect::<Vec<_>>()
    };
    assert_eq!(run(true, "erofs"), [""; 0]);
    // The suite skips a link limit of 65,000 as too large to test.
    let skipped = run(false, "");
    let skipped: Vec<&String> = skipped.iter().filter(|case| !case.contains("::erofs_")).collect();
    assert_eq!(skipped, ["link::link_count_max"]);
    mounted.stop();
}

/// Environment variable with the path of a pjdfstest checkout.
const SUITE: &str = "MOOSENG_PJDFSTEST";

#[test]
#[ignore = "needs the C version of pjdfstest in MOOSENG_PJDFSTEST"]
fn the_posix_suite_passes() {
    let suite = std::env::var_os(SUITE).unwrap_or_else(|| panic!("{SUITE} names no copy of pjdfstest"));
    let tests = Path::new(&suite).join("tests");
    let tests = tests.to_str().expect("a UTF-8 path");
    let Some(mounted) = Mounted::start("the_posix_suite_passes") else { return };
    let output = mounted.shell(&format!("prove -r -j 2 '{tests}' || true"));
    let report: Vec<&str> = output.lines().filter(|line| !line.ends_with(" ok")).collect();
    assert!(report.contains(&"Result: PASS"), "{report:#?}");
    eprintln!("{}", report.join("\n"));
    mounted.stop();
}

type Family = (&'static str, fn(&mut Suite));

const FAMILIES: [Family; 13] = [
    ("paths", paths),
    ("chmod", attributes::changing_modes),
    ("chown", attributes::changing_owners),
    ("link", naming::linking),
    ("mkdir", naming::creating_directories),
    ("mknod", naming::creating_nodes),
    ("open", attributes::opening),
    ("rename", naming::renaming),
    ("rmdir", naming::removing_directories),
    ("symlink", naming::creating_symlinks),
    ("truncate", attributes::truncating),
    ("unlink", naming::unlinking),
    ("utimensat", attributes::setting_times),
];

/// Two users without privileges, each in a group of their own.
const USER: User = User { uid: 65_534, gid: 65_534, groups: &[] };
const OTHER: User = User { uid: 65_533, gid: 65_533, groups: &[] };
const MEMBER: User = User { uid: 65_534, gid: 65_534, groups: &[65_533] };

#[derive(Clone, Copy)]
struct User {
    uid: u32,
    gid: u32,
    groups: &'static [u32],
}

impl User {
    /// Runs `action` on a thread with this user's credentials.
    fn run<T: Send>(self, action: impl FnOnce() -> T + Send) -> T {
        std::thread::scope(|scope| {
            let thread = scope.spawn(|| {
                let groups: Vec<Gid> = self.groups.iter().map(|group| Gid::from_raw(*group)).collect();
                set_thread_groups(&groups).expect("allowed for root");
                set_thread_gid(Gid::from_raw(self.gid)).expect("allowed for root");
                set_thread_uid(Uid::from_raw(self.uid)).expect("allowed for root");
                action()
            });
            thread.join().expect("no panic")
        })
    }
}

struct Suite {
    base: PathBuf,
    family: &'static str,
    names: u32,
    counts: BTreeMap<&'static str, u32>,
    failed: Vec<String>,
}

impl Suite {
    fn run(point: &Path) {
        rustix::process::umask(Mode::from_raw_mode(0o022));
        let mut suite =
            Suite { base: PathBuf::new(), family: "", names: 0, counts: BTreeMap::new(), failed: Vec::new() };
        for (family, cases) in FAMILIES {
            suite.family = family;
            suite.base = point.join(format!("conform-{family}"));
            mkdir(&suite.base, bits(0o755)).expect("mkdir");
            cases(&mut suite);
            std::fs::remove_dir_all(&suite.base).expect("remove");
        }
        let count: u32 = suite.counts.values().sum();
        eprintln!("{count} cases, {} failed: {:?}", suite.failed.len(), suite.counts);
        assert!(suite.failed.is_empty(), "{:#?}", suite.failed);
    }

    #[track_caller]
    fn same<T: PartialEq + Debug>(&mut self, what: impl Display, found: T, expected: T) {
        *self.counts.entry(self.family).or_default() += 1;
        if found != expected {
            let line = std::panic::Location::caller().line();
            self.failed.push(format!("{} (line {line}): {what}: {found:?}, not {expected:?}", self.family));
        }
    }

    #[track_caller]
    fn works<T>(&mut self, what: impl Display, result: Result<T>) {
        self.same(what, result.err(), None);
    }

    #[track_caller]
    fn fails<T>(&mut self, what: impl Display, result: Result<T>, error: Errno) {
        self.same(what, result.err(), Some(error));
    }

    #[track_caller]
    fn check(&mut self, what: impl Display, condition: bool) {
        self.same(what, condition, true);
    }

    /// A path that does not exist yet.
    fn new_path(&mut self) -> PathBuf {
        self.names += 1;
        self.base.join(format!("n{}", self.names))
    }

    fn file(&mut self, mode: u32) -> PathBuf {
        let path = self.new_path();
        let created = open(&path, OFlags::CREATE | OFlags::EXCL | OFlags::WRONLY, bits(0o600));
        created.expect("create");
        chmod(&path, bits(mode)).expect("allowed for root");
        path
    }

    fn directory(&mut self, mode: u32) -> PathBuf {
        let path = self.new_path();
        mkdir(&path, bits(0o700)).expect("mkdir");
        chmod(&path, bits(mode)).expect("allowed for root");
        path
    }

    /// Creates a file owned by `user`.
    fn file_of(&mut self, user: User, mode: u32) -> PathBuf {
        let path = self.file(mode);
        set_owner_and_mode(&path, user, mode);
        path
    }

    fn directory_of(&mut self, user: User, mode: u32) -> PathBuf {
        let path = self.directory(mode);
        set_owner_and_mode(&path, user, mode);
        path
    }

    /// Creates a file, a directory, a FIFO, a socket, a device and a symlink.
    fn all_kinds(&mut self) -> Vec<(&'static str, PathBuf)> {
        let [fifo, socket, device, symbolic] = [(); 4].map(|()| self.new_path());
        mkfifoat(CWD, &fifo, bits(0o644)).expect("a fifo");
        mknodat(CWD, &socket, FileType::Socket, bits(0o644), 0).expect("a socket");
        mknodat(CWD, &device, FileType::CharacterDevice, bits(0o644), 0x103).expect("a device");
        symlink("nowhere", &symbolic).expect("a symbolic link");
        vec![
            ("a file", self.file(0o644)),
            ("a directory", self.directory(0o755)),
            ("a fifo", fifo),
            ("a socket", socket),
            ("a device", device),
            ("a symbolic link", symbolic),
        ]
    }
}

fn bits(mode: u32) -> Mode {
    Mode::from_raw_mode(mode)
}

fn set_owner_and_mode(path: &Path, user: User, mode: u32) {
    chown(path, Some(user.uid), Some(user.gid)).expect("allowed for root");
    chmod(path, bits(mode)).expect("allowed for root");
}

fn chown(path: &Path, uid: Option<u32>, gid: Option<u32>) -> Result<()> {
    chownat(CWD, path, uid.map(Uid::from_raw), gid.map(Gid::from_raw), AtFlags::empty())
}

/// The permission bits.
fn mode_of(path: &Path) -> u32 {
    lstat(path).map_or(0, |stat| stat.st_mode & 0o7_777)
}

fn links(path: &Path) -> u64 {
    lstat(path).map_or(0, |stat| stat.st_nlink)
}

fn owners(path: &Path) -> (u32, u32) {
    lstat(path).map_or((0, 0), |stat| (stat.st_uid, stat.st_gid))
}

fn kind_of(path: &Path) -> Option<FileType> {
    lstat(path).ok().map(|stat| FileType::from_raw_mode(stat.st_mode))
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Debug)]
struct Times {
    atime: (i64, u64),
    mtime: (i64, u64),
    ctime: (i64, u64),
}

impl Times {
    /// Have both mtime and ctime advanced?
    fn modified_since(self, before: Self) -> bool {
        self.mtime > before.mtime && self.ctime > before.ctime
    }
}

fn times(path: &Path) -> Times {
    let stat: Stat = lstat(path).expect("lstat");
    Times {
        atime: (stat.st_atime, stat.st_atime_nsec),
        mtime: (stat.st_mtime, stat.st_mtime_nsec),
        ctime: (stat.st_ctime, stat.st_ctime_nsec),
    }
}

/// Sleeps long enough for a coarse clock to advance.
fn wait_for_tick() {
    std::thread::sleep(Duration::from_millis(12));
}

fn create(path: &Path) -> Result<OwnedFd> {
    open(path, OFlags::CREATE | OFlags::WRONLY, bits(0o644))
}

fn truncate(path: &Path, size: u64) -> Result<()> {
    // Like truncate(2), this requires write permission on the path.
    open(path, OFlags::WRONLY, Mode::empty()).and_then(|file| ftruncate(file, size))
}

fn now() -> Timestamps {
    let now = Timespec { tv_sec: 0, tv_nsec: UTIME_NOW };
    Timestamps { last_access: now, last_modification: now }
}

fn at(seconds: i64, nanos: i64) -> Timespec {
    Timespec { tv_sec: seconds, tv_nsec: nanos as _ }
}

fn touch(path: &Path, times: &Timestamps) -> Result<()> {
    utimensat(CWD, path, times, AtFlags::empty())
}

/// A system call that takes a path. Calls with two paths also use the second argument, an existing file.
type Call = (&'static str, fn(&Path, &Path) -> Result<()>);

/// Calls that need an existing path. Those in `CREATE_CALLS` create a new name.
const LOOKUP_CALLS: [Call; 12] = [
    ("stat", |path, _| stat(path).map(drop)),
    ("lstat", |path, _| lstat(path).map(drop)),
    ("chmod", |path, _| chmod(path, bits(0o644))),
    ("chown", |path, _| chown(path, Some(0), Some(0))),
    ("open", |path, _| open(path, OFlags::RDONLY, Mode::empty()).map(drop)),
    ("truncate", |path, _| truncate(path, 0)),
    ("utimensat", |path, _| touch(path, &now())),
    ("access", |path, _| accessat(CWD, path, Access::EXISTS, AtFlags::empty())),
    ("readlink", |path, _| readlink(path, Vec::new()).map(drop)),
    ("unlink", |path, _| unlink(path)),
    ("rmdir", |path, _| rmdir(path)),
    ("rename from", |path, existing| rename(path, existing.with_extension("moved"))),
];

const CREATE_CALLS: [Call; 8] = [
    ("create", |path, _| create(path).map(drop)),
    ("mkdir", |path, _| mkdir(path, bits(0o755))),
    ("mkfifo", |path, _| mkfifoat(CWD, path, bits(0o644))),
    ("mknod", |path, _| mknodat(CWD, path, FileType::RegularFile, bits(0o644), 0)),
    ("symlink", |path, _| symlink("target", path)),
    ("link to", |path, existing| link(existing, path)),
    ("link from", |path, existing| link(path, existing.with_extension("linked"))),
    ("rename to", |path, existing| rename(existing, path)),
];

/// Checks path resolution errors for every call.
fn paths(suite: &mut Suite) {
    let existing = suite.file(0o644);
    let closed = suite.directory(0o755);
    let inside = closed.join("inside");
    create(&inside).expect("a file");
    chmod(&closed, bits(0o600)).expect("allowed for root");
    let (one, two) = (suite.new_path(), suite.new_path());
    symlink(&two, &one).expect("a link");
    symlink(&one, &two).expect("a link");
    let long = suite.base.join("x".repeat(256));
    let deep = suite.base.join(vec!["x".repeat(255); 17].join("/"));
    for (name, call) in LOOKUP_CALLS.iter().chain(&CREATE_CALLS) {
        let gone = suite.base.join("none/name");
        suite.fails(format!("{name}: a component is missing"), call(&gone, &existing), Errno::NOENT);
        let in_file = existing.join("name");
        suite.fails(format!("{name}: a component is a file"), call(&in_file, &existing), Errno::NOTDIR);
        suite.fails(format!("{name}: a name of 256 bytes"), call(&long, &existing), Errno::NAMETOOLONG);
        suite.fails(format!("{name}: a path of 4 KiB"), call(&deep, &existing), Errno::NAMETOOLONG);
        suite.fails(format!("{name}: symlink loop"), call(&one.join("name"), &existing), Errno::LOOP);
        let denied = USER.run(|| call(&inside, &existing));
        suite.fails(format!("{name}: no search permission"), denied, Errno::ACCESS);
    }
    for (name, call) in LOOKUP_CALLS {
        let missing = suite.new_path();
        suite.fails(format!("{name}: missing path"), call(&missing, &existing), Errno::NOENT);
    }
    let read_only = suite.directory(0o755);
    for (name, call) in &CREATE_CALLS[..5] {
        let denied = USER.run(|| call(&read_only.join("new"), &existing));
        suite.fails(format!("{name}: no write permission"), denied, Errno::ACCESS);
    }
    for (name, call) in &CREATE_CALLS[1..6] {
        for (kind, path) in suite.all_kinds() {
            suite.fails(format!("{name}: {kind} exists"), call(&path, &existing), Errno::EXIST);
        }
    }
    let longest = suite.base.join("y".repeat(255));
    suite.works("a name of 255 bytes", create(&longest));
    suite.works("stat of that name", stat(&longest));
}
