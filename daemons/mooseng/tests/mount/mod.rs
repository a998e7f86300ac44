//! Tests on a real mount of a real cluster. Without root or /dev/fuse, each test prints a note and passes.

mod access_times;
mod acls;
mod admin;
mod classes;
mod conform;
mod copies;
mod corners;
mod disk_cache;
mod exports;
mod flags;
mod fstab;
mod fuse_limits;
mod groups;
mod handles;
mod history;
mod history_commands;
mod holders;
mod kills;
mod leases;
mod locks;
mod namespace;
mod page_cache;
mod programs;
mod quotas;
mod report;
mod round_trips;
mod sync;
mod telemetry;
mod verify;

use crate::binary::mooseng;
use crate::support::{KillOnDrop, TempDir, wait_for, wait_until};
use crate::{CHUNKS, Cluster, free_port, process_with};
use rustix::fs::RawDir;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::fs;
use std::io::{self, Write};
use std::mem::MaybeUninit;
use std::os::fd::AsRawFd;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{FileTypeExt, MetadataExt, PermissionsExt, symlink};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant, SystemTime};

/// Prints the reason if mount tests cannot run here.
pub(crate) fn can_mount(case: &str) -> bool {
    let can_mount = rustix::process::geteuid().is_root() && Path::new("/dev/fuse").exists();
    if !can_mount {
        crate::support::leave_out(case, "needs root and /dev/fuse");
    }
    can_mount
}

/// Sends SIGSTOP and waits until every thread has stopped. On a busy machine, a process can run on briefly
/// after the signal is sent.
pub(crate) fn pause(processes: &[Pid]) {
    let is_stopped = |thread: io::Result<fs::DirEntry>| {
        let stat =
            thread.and_then(|thread| fs::read_to_string(thread.path().join("stat"))).unwrap_or_default();
        // The command name, in parentheses, may contain any character.
        stat.rsplit_once(") ").is_none_or(|(_, fields)| fields.starts_with('T'))
    };
    for process in processes {
        kill_process(*process, Signal::STOP).expect("SIGSTOP");
        let threads = format!("/proc/{}/task", process.as_raw_nonzero());
        wait_until("the process stops", || fs::read_dir(&threads).expect("readdir").all(is_stopped));
    }
}

pub(crate) fn resume(processes: &[Pid]) {
    processes.iter().for_each(|process| kill_process(*process, Signal::CONT).expect("SIGCONT"));
}

/// A mount point with a cluster mounted on it.
struct Mounted {
    point: TempDir,
    cluster: Cluster,
}

impl Mounted {
    /// Prints the reason and returns `None` if mounting is not possible.
    fn start(case: &str) -> Option<Self> {
        Self::start_with(case, CHUNKS, &[])
    }

    fn start_with(case: &str, chunks: u32, options: &[&str]) -> Option<Self> {
        can_mount(case).then(|| Self::start_in(TempDir::fresh(), free_port(), chunks, options))
    }

    fn start_in(data: TempDir, port: u32, chunks: u32, options: &[&str]) -> Self {
        let (point, chunks) = (TempDir::fresh(), chunks.to_string());
        let options = [&["--mount", point.as_str(), "--chunks", &chunks], options].concat();
        let cluster = Cluster::start_with(data, port, &options, "mounted at ");
        Self { point, cluster }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.point.path().join(name)
    }

    fn process(&self) -> Option<Pid> {
        process_with("mount", self.point.path())
    }

    /// Waits until a metadata leader is known, and returns its process.
    fn wait_for_leader(&self) -> Pid {
        let leader = || self.cluster.process(self.cluster.leader()?);
        wait_for("a leader is elected", leader, Option::is_some).expect("a leader")
    }

    /// Runs a shell script in the mount point and returns its stdout.
    /// `sh -e` ignores a failure left of `&&`, except in the script's last command list.
    fn shell(&self, script: &str) -> String {
        let mut command = Command::new("sh");
        command.args(["-euc", script]).current_dir(self.point.path());
        let output = command.output().expect("a shell");
        let problem = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success(), "{script}\n{}: {problem}", output.status);
        String::from_utf8(output.stdout).expect("UTF-8")
    }

    fn stop(self) {
        let Self { point, cluster } = self;
        cluster.stop();
        assert!(fs::read_dir(point.path()).expect("readdir").next().is_none(), "still mounted");
    }
}

/// An additional mount of the same cluster.
pub(crate) struct ExtraMount {
    pub(crate) point: TempDir,
    process: Child,
}

impl ExtraMount {
    fn start(cluster: &Cluster, options: &[&str]) -> Self {
        Self::start_at(&cluster.addresses(), options)
    }

    /// A mount that does not hold up sync(2) on this machine while it is stopped.
    fn start_stoppable(cluster: &Cluster, options: &[&str]) -> Self {
        Self::start(cluster, &[&["--syncfs=false"], options].concat())
    }

    pub(crate) fn start_at(servers: &str, options: &[&str]) -> Self {
        Self::start_with(&[&["--metadata", servers], options].concat())
    }

    fn start_with(arguments: &[&str]) -> Self {
        let point = TempDir::fresh();
        let mut process = mooseng(&["mount"])
            .args(arguments)
            .arg(point.path())
            .stdout(Stdio::piped())
            .spawn()
            .expect("the binary starts");
        let mut line = String::new();
        let mut stdout = io::BufReader::new(process.stdout.take().expect("piped"));
        io::BufRead::read_line(&mut stdout, &mut line).expect("a line");
        assert!(line.starts_with("mounted at "), "{line:?}");
        Self { point, process }
    }
}

impl Drop for ExtraMount {
    fn drop(&mut self) {
        let _ = kill_process(Pid::from_child(&self.process), Signal::TERM);
        let _ = self.process.wait();
    }
}

#[test]
fn basic_file_system_operations_work() {
    let Some(mounted) = Mounted::start("basic_file_system_operations_work") else { return };
    names_and_attributes(&mounted);
    explicit_times_survive_write_back(&mounted);
    access_times::reads_change_access_times(&mounted);
    errors_have_the_right_errno(&mounted);
    large_directories_are_listed_completely(&mounted);
    two_mounts_agree(&mounted);
    contents_read_back(&mounted);
    holes_are_punched_and_found(&mounted);
    open_files_survive_unlink(&mounted);
    xattrs_work(&mounted);
    handles::parents_are_listed(&mounted);
    admin::a_mount_finds_the_servers_that_it_has_saved(&mounted);
    handles::handles_survive_inode_eviction(&mounted);
    admin::statfs_reports_capacity(&mounted);
    quotas::totals_match_du_and_find(&mounted);
    quotas::quotas_are_enforced(&mounted);
    quotas::a_moved_directory_counts_with_its_buffered_data(&mounted);
    quotas::a_removed_file_counts_while_it_is_open(&mounted);
    quotas::a_program_recovers_from_dropped_data(&mounted);
    admin::http_reports_health(&mounted);
    admin::mount_by_fstab(&mounted);
    admin::unmount_is_not_undone(&mounted);
    mounted.stop();
}

fn names_and_attributes(mounted: &Mounted) {
    mounted.shell("mkdir -p d/e/f && touch d/file && ln d/file d/other && mv d/other d/e/moved");
    assert_eq!(fs::metadata(mounted.path("d/file")).expect("stat").nlink(), 2);
    symlink("../file", mounted.path("d/e/link")).expect("a link");
    assert_eq!(fs::read_link(mounted.path("d/e/link")).expect("a link"), Path::new("../file"));
    assert!(fs::metadata(mounted.path("d/e/link")).expect("stat").is_file());
    mounted.shell("mkfifo d/pipe && chmod 640 d/file && chown 7:8 d/file && touch -d @1000000000.5 d/file");
    assert!(fs::metadata(mounted.path("d/pipe")).expect("stat").file_type().is_fifo());
    let attr = fs::metadata(mounted.path("d/file")).expect("stat");
    assert_eq!((attr.permissions().mode() & 0o7_777, attr.uid(), attr.gid()), (0o640, 7, 8));
    assert_eq!((attr.mtime(), attr.mtime_nsec()), (1_000_000_000, 500_000_000));
    mounted.shell("cp -a d copy && diff -r --no-dereference d/e copy/e && rm -r d copy");
    assert_eq!(mounted.shell("ls -A"), "");
}

/// Sets times while writes are uncommitted, as archivers and copy tools do.
fn explicit_times_survive_write_back(mounted: &Mounted) {
    let path = mounted.path("timed");
    let mut file = fs::File::create(&path).expect("create");
    file.write_all(b"old").expect("write");
    let old = SystemTime::UNIX_EPOCH + Duration::from_secs(1_000_000_000);
    file.set_modified(old).expect("setattr");
    drop(file);
    let modified = || fs::metadata(&path).and_then(|attr| attr.modified()).expect("stat");
    assert_eq!(modified(), old, "mtime set by descriptor");
    let mut file = fs::OpenOptions::new().append(true).open(&path).expect("open");
    file.write_all(b"new").expect("write");
    let written = modified();
    assert!(written > old, "an uncommitted write advances mtime");
    drop(file);
    assert_eq!(modified(), written, "close leaves mtime unchanged");
    let mut file = fs::OpenOptions::new().append(true).open(&path).expect("open");
    file.write_all(b"more").expect("write");
    mounted.shell("touch -d @1000000000 timed");
    drop(file);
    assert_eq!(modified(), old, "mtime set by path");
    fs::remove_file(&path).expect("unlink");
}

/// The errno of a failed call, or `None` on success.
fn errno<T>(result: io::Result<T>) -> Option<i32> {
    result.err()?.raw_os_error()
}

fn errors_have_the_right_errno(mounted: &Mounted) {
    fs::create_dir_all(mounted.path("full/sub")).expect("create");
    assert_eq!(errno(fs::remove_dir(mounted.path("full"))), Some(39), "ENOTEMPTY");
    assert_eq!(errno(fs::create_dir(mounted.path("full"))), Some(17), "EEXIST");
    assert_eq!(errno(fs::metadata(mounted.path("none"))), Some(2), "ENOENT");
    let into_itself = fs::rename(mounted.path("full"), mounted.path("full/sub/full"));
    assert_eq!(errno(into_itself), Some(22), "EINVAL");
    let long = mounted.path(&"x".repeat(256));
    assert_eq!(errno(fs::create_dir(long)), Some(36), "ENAMETOOLONG");
    let denied = mounted.shell(
        "chmod 700 full; if setpriv --reuid=65534 --regid=65534 --clear-groups ls full 2>&1; then echo seen; fi",
    );
    assert!(denied.contains("Permission denied"), "{denied}");
    mounted.shell(
        "chgrp 77 full && chmod 750 full && setpriv --reuid=65534 --regid=65534 --groups=12,77 ls full",
    );
    mounted.shell("rm -r full");
}

fn large_directories_are_listed_completely(mounted: &Mounted) {
    const FILES: usize = 2_500;
    fs::create_dir(mounted.path("large")).expect("create");
    let name = |file: usize| format!("file-{file:05}");
    for file in 0..FILES {
        fs::File::create_new(mounted.path("large").join(name(file))).expect("create");
    }
    let entries = fs::read_dir(mounted.path("large")).expect("readdir");
    let listed: Vec<String> =
        entries.map(|entry| entry.expect("an entry").file_name().into_string().expect("UTF-8")).collect();
    assert_eq!(listed.len(), FILES, "each entry is listed once");
    assert_eq!(listed.into_iter().collect::<BTreeSet<_>>(), (0..FILES).map(name).collect());
    mounted.shell("rm -r large");
}

/// Each mount sees the other's changes at once.
fn two_mounts_agree(mounted: &Mounted) {
    let second = ExtraMount::start(&mounted.cluster, &[]);
    let there = |name: &str| second.point.path().join(name);
    for round in 0..50 {
        let name = format!("round-{round}");
        fs::create_dir(mounted.path(&name)).expect("create");
        assert!(there(&name).is_dir(), "round {round}");
        let moved = format!("moved-{round}");
        fs::rename(there(&name), there(&moved)).expect("rename");
        assert!(!mounted.path(&name).exists() && mounted.path(&moved).is_dir(), "round {round}");
        fs::set_permissions(mounted.path(&moved), fs::Permissions::from_mode(0o700)).expect("setattr");
        assert_eq!(fs::metadata(there(&moved)).expect("stat").mode() & 0o777, 0o700);
        fs::remove_dir(mounted.path(&moved)).expect("rmdir");
        assert!(!there(&moved).exists(), "round {round}");
    }
    renamed_entries_are_revalidated(mounted, second.point.path());
    listing_survives_concurrent_removals(mounted, second.point.path());
}

/// The kernel keeps a renamed dentry cached, but another mount may bind that name to a different file.
fn renamed_entries_are_revalidated(mounted: &Mounted, there: &Path) {
    let (first, second) = (mounted.path("taken"), there.join("taken"));
    for round in 0..20 {
        let (writer, reader) = if round % 2 == 0 { (&first, &second) } else { (&second, &first) };
        let new = writer.with_extension("new");
        fs::write(&new, format!("round {round}")).expect("write");
        fs::rename(&new, writer).expect("rename");
        assert_eq!(fs::read_to_string(reader).expect("read"), format!("round {round}"));
    }
}

/// Removing many entries during a listing must not end the listing early.
fn listing_survives_concurrent_removals(mounted: &Mounted, there: &Path) {
    const FILES: usize = 300;
    const LAST: usize = FILES - 10;
    fs::create_dir(there.join("going")).expect("create");
    for file in 0..FILES {
        fs::File::create_new(there.join(format!("going/file-{file:05}"))).expect("create");
    }
    let here = mounted.path("going");
    let entries = fs::read_dir(&here).expect("readdir");
    let order: Vec<_> = entries.map(|entry| entry.expect("an entry").file_name()).collect();
    let open = fs::File::open(&here).expect("open");
    // A small buffer, so that each call returns few entries.
    let mut buffer = [MaybeUninit::uninit(); 256];
    let mut listing = RawDir::new(&open, &mut buffer);
    let (mut seen, mut stay) = (Vec::new(), FILES);
    while let Some(entry) = listing.next() {
        seen.push(OsStr::from_bytes(entry.expect("an entry").file_name().to_bytes()).to_owned());
        if stay == FILES && seen.len() > 10 && listing.is_buffer_empty() {
            // Without `.` and `..`.
            stay = seen.len() - 2;
            order[stay..LAST].iter().for_each(|name| fs::remove_file(here.join(name)).expect("unlink"));
            // Wait until the inodes are deleted. The stat then makes the kernel use READDIRPLUS.
            std::thread::sleep(Duration::from_secs(3));
            fs::metadata(here.join(&order[LAST])).expect("stat");
        }
    }
    seen.retain(|name| !order[stay..LAST].contains(name));
    assert!(seen[2..].iter().eq(order[..stay].iter().chain(&order[LAST..])), "{} of {stay}", seen.len());
    mounted.shell("rm -r going");
}

fn contents_read_back(mounted: &Mounted) {
    let source = Path::new(env!("CARGO_MANIFEST_DIR")).join("src");
    mounted.shell(&format!(
        "cp -a {source} copy; diff -r {source} copy; mkdir other; tar cf - copy | tar xf - -C other
         diff -r copy other/copy
         git init -q copy; cd copy; git add .; git -c user.name=a -c user.email=a@b commit -q -m all
         git fsck --full; changes=$(git status --porcelain); test -z \"$changes\"
         cd ..; git clone -q copy clone; diff -r {source} clone -x .git; rm -rf copy other clone",
        source = source.display()
    ));
    let bytes: Vec<u8> =
        (0..9_000_000_u32).flat_map(|word| word.wrapping_mul(2_654_435_761).to_le_bytes()).collect();
    fs::write(mounted.path("long"), &bytes).expect("write");
    let second = ExtraMount::start(&mounted.cluster, &[]);
    assert!(
        fs::read(second.point.path().join("long")).expect("read") == bytes,
        "a closed file is visible on another mount"
    );
    mounted.shell(
        "printf one > short && printf two >> short && truncate -s 5 short && test \"$(cat short)\" = onetw",
    );
    mounted.shell("rm long short");
}

fn xattrs_work(mounted: &Mounted) {
    use rustix::fs::{XattrFlags, getxattr, listxattr, removexattr, setxattr};
    let path = mounted.path("attributes");
    fs::write(&path, "x").expect("write");
    let (none, large) = (XattrFlags::empty(), [7; 65_536]);
    let set = |name: &str, value: &[u8], flags| {
        setxattr(&path, name, value, flags).map_err(|error| error.raw_os_error())
    };
    assert_eq!(set("user.a", b"one", XattrFlags::REPLACE), Err(61), "ENODATA");
    assert_eq!(set("user.a", b"one", none), Ok(()));
    assert_eq!(set("user.a", b"two", XattrFlags::CREATE), Err(17), "EEXIST");
    assert_eq!(set("user.large", &large, none), Ok(()));
    assert_eq!(set("trusted.b", b"", none), Ok(()));
    assert_eq!(set("user.more", &large, none), Err(28), "ENOSPC");
    assert_eq!(set("system.nfs4_acl", b"", none), Err(95), "EOPNOTSUPP");
    let get = |path: &Path, name: &str| {
        let mut value = vec![0; 65_536];
        let length = getxattr(path, name, &mut value[..]).map_err(|error| error.raw_os_error())?;
        value.truncate(length);
        Ok(value)
    };
    let second = ExtraMount::start(&mounted.cluster, &[]);
    let there = second.point.path().join("attributes");
    assert_eq!(get(&there, "user.a"), Ok(b"one".to_vec()));
    assert!(get(&there, "user.large") == Ok(large.to_vec()), "the large value is intact");
    assert_eq!(get(&there, "security.capability"), Err(61), "ENODATA");
    let mut short = [0_u8; 2];
    assert_eq!(
        getxattr(&there, "user.a", &mut short).map_err(|error| error.raw_os_error()),
        Err(34),
        "ERANGE"
    );
    let mut names = [0; 100];
    let length = listxattr(&there, &mut names[..]).expect("names");
    assert_eq!(&names[..length], b"trusted.b\0user.a\0user.large\0");
    removexattr(&there, "user.a").expect("removexattr");
    assert_eq!(get(&path, "user.a"), Err(61), "ENODATA");
    mounted.shell("rm attributes");
}

fn open_files_survive_unlink(mounted: &Mounted) {
    let mut options = fs::OpenOptions::new();
    options.read(true).write(true).create(true);
    let mut here = options.open(mounted.path("open")).expect("create");
    here.write_all(b"kept").expect("write");
    here.sync_all().expect("fsync");
    let second = ExtraMount::start(&mounted.cluster, &[]);
    let mut there = fs::File::open(second.point.path().join("open")).expect("open");
    fs::remove_file(mounted.path("open")).expect("unlink");
    assert_eq!(errno(fs::metadata(mounted.path("open"))), Some(2), "ENOENT");
    // The leader scans for unused orphans many times during this sleep.
    std::thread::sleep(Duration::from_secs(2));
    here.write_all(b" for both").expect("write");
    here.sync_all().expect("fsync");
    assert_eq!(here.metadata().expect("stat").nlink(), 0);
    drop(here);
    std::thread::sleep(Duration::from_secs(2));
    // A new open sees the data of the last close.
    let again = format!("/proc/self/fd/{}", there.as_raw_fd());
    assert_eq!(fs::read_to_string(again).expect("read"), "kept for both");
    let mut bytes = String::new();
    io::Read::read_to_string(&mut there, &mut bytes).expect("read");
    assert_eq!(&bytes[..4], "kept");
    // The usual temporary file pattern: create, unlink, then use.
    mounted.shell(
        "exec 3<>temporary && rm temporary && printf words >&3 && test \"$(cat /dev/fd/3)\" = words && ls",
    );
}

fn holes_are_punched_and_found(mounted: &Mounted) {
    use rustix::fs::{FallocateFlags, SeekFrom, fallocate, seek};
    let path = mounted.path("holes");
    fs::write(&path, vec![7; 300_000]).expect("write");
    let file = fs::OpenOptions::new().read(true).write(true).open(&path).expect("open");
    fallocate(&file, FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE, 100_000, 50_000)
        .expect("a hole");
    let mut expected = vec![7; 300_000];
    expected[100_000..150_000].fill(0);
    assert!(fs::read(&path).expect("read") == expected);
    assert_eq!(seek(&file, SeekFrom::Hole(0)), Ok(100_000));
    assert_eq!(seek(&file, SeekFrom::Data(100_000)), Ok(150_000));
    fallocate(&file, FallocateFlags::empty(), 0, 1_000_000).expect("extend");
    assert_eq!(fs::metadata(&path).expect("stat").len(), 1_000_000);
    fs::remove_file(&path).expect("unlink");
}

/// Applications see no error and lose nothing while leaders are killed under them, and a killed mount
/// is replaced.
#[test]
fn a_mount_survives_failover_and_restarts_after_a_crash() {
    let Some(mounted) = Mounted::start("a_mount_survives_failover_and_restarts_after_a_crash") else {
        return;
    };
    let stop = AtomicBool::new(false);
    let counts = std::thread::scope(|scope| {
        let (mounted, stop) = (&mounted, &stop);
        let workers = [0, 1, 2].map(|worker| scope.spawn(move || work(mounted, worker, stop)));
        for _ in 0..4 {
            std::thread::sleep(Duration::from_millis(800));
            kill_process(mounted.wait_for_leader(), Signal::KILL).expect("kill");
        }
        std::thread::sleep(Duration::from_millis(1_500));
        stop.store(true, Ordering::Relaxed);
        workers.map(|worker| worker.join().expect("no operation fails"))
    });
    eprintln!("{counts:?} rounds while four leaders died");
    for (worker, rounds) in counts.iter().enumerate() {
        let left = fs::read_dir(mounted.path(&format!("worker-{worker}"))).expect("readdir").count();
        assert_eq!(left as u64, *rounds, "one directory for each round");
    }
    kill_process(mounted.process().expect("a live process"), Signal::KILL).expect("kill");
    wait_until("the mount is restarted", || mounted.path("worker-0").is_dir());
    mounted.stop();
}

/// Leaves one directory per round. Every operation must succeed and take effect exactly once.
fn work(mounted: &Mounted, worker: usize, stop: &AtomicBool) -> u64 {
    let base = mounted.path(&format!("worker-{worker}"));
    fs::create_dir(&base).expect("mkdir");
    let mut round = 0;
    // A slow machine continues after the last kill until it has completed enough rounds.
    while round <= 10 || !stop.load(Ordering::Relaxed) {
        let (created, renamed) = (base.join("made"), base.join(format!("kept-{round}")));
        fs::create_dir(&created).expect("created once");
        fs::rename(&created, &renamed).expect("moved once");
        let file = base.join("file");
        let bytes = vec![round as u8; 10_000];
        fs::File::create_new(&file).expect("created once").write_all(&bytes).expect("written");
        assert!(fs::read(&file).expect("read") == bytes, "round {round}");
        fs::remove_file(&file).expect("removed once");
        round += 1;
    }
    round
}

/// A lost chunk server's parts are rebuilt elsewhere without data loss. When the server returns, its stale
/// parts are deleted.
#[test]
fn parts_of_a_lost_chunk_server_are_repaired() {
    let case = "parts_of_a_lost_chunk_server_are_repaired";
    let Some(mounted) = Mounted::start_with(case, 6, &["--lost-after", LOST_AFTER]) else { return };
    chunk_servers_are_lost_and_come_back(&mounted);
    mounted.stop();
}

/// A chunk server counts as lost after this long. Repair follows soon after.
const LOST_AFTER: &str = "3s";

/// A new leader knows no slices until it has scanned them.
fn status_with_slices(cluster: &Cluster) -> Value {
    wait_for("all leaders report", || cluster.status(), |status| status["slices"].is_object())
}

fn chunk_status(status: &Value, server: u64) -> &Value {
    let servers = status["chunk_servers"].as_array().expect("a list");
    servers.iter().find(|chunk| chunk["server"] == server).expect("registered")
}

/// Each group with the terms that its replicas report.
fn group_terms(status: &Value) -> BTreeSet<[Option<u64>; 2]> {
    let servers = status["servers"].as_array().expect("a list");
    let replicas = servers.iter().filter_map(|server| server["groups"].as_array()).flatten();
    replicas.map(|replica| [replica["group"].as_u64(), replica["term"].as_u64()]).collect()
}

/// Waits until the parts that `server` has lost since the status `before` are rebuilt.
///
/// The balancer may move a leader meanwhile, and a new one counts its repairs from 0. Then the server must lack no part
/// that the leaders still expect there.
fn wait_for_repair(cluster: &Cluster, before: &Value, server: u64, parts_min: u64) {
    let number = |value: &Value| value.as_u64().unwrap_or(0);
    let is_repaired = |status: &Value| {
        let slices = &status["slices"];
        let chunk = chunk_status(status, server);
        let is_counted = number(&slices["repaired"]) >= number(&before["slices"]["repaired"]) + parts_min;
        let has_new_leader = group_terms(status) != group_terms(before);
        let lacks_nothing = number(&chunk["parts"]) >= number(&chunk["parts_expected"]);
        slices["under_replicated"] == 0
            && slices["lost"] == 0
            && (is_counted || (has_new_leader && lacks_nothing))
    };
    wait_for(
        &format!("the parts of server {server} are repaired"),
        || status_with_slices(cluster),
        is_repaired,
    );
}

/// Writes a file in an erasure-coded directory.
fn write_coded(mounted: &Mounted, bytes: &[u8]) {
    wait_until("six chunk servers register", || mounted.cluster.status()["chunk_servers"][5].is_object());
    mounted.shell("mkdir coded");
    assert_eq!(mounted.cluster.run_ok(&["class", "set", "/coded", "ec=3+2"]), "ec=3+2\n");
    let wide = mounted.cluster.run(&["class", "set", "/coded", "ec=8+3"]);
    let line = String::from_utf8_lossy(&wide.stderr).into_owned();
    assert!(line.starts_with("mooseng: class: ec=8+3 has 11 parts"), "{line}");
    fs::write(mounted.path("coded/file"), bytes).expect("write");
    let slice = || mounted.cluster.json(&["file", "show", "/coded/file"])["slices"][0].take();
    assert_eq!(slice()["class"], "ec=3+2");
    // If a server was too slow to store its part, wait for the repair.
    wait_for("all parts are alive", slice, |slice| slice["parts_alive"] == 5);
    let text = || mounted.cluster.run_ok(&["file", "show", "-v", "/coded/file"]);
    wait_for("`file show` shows them", text, |text| text.contains("ec=3+2; 5 parts alive, 3 needed"));
}

fn chunk_servers_are_lost_and_come_back(mounted: &Mounted) {
    let bytes = |file: u64| -> Vec<u8> {
        let word = |at: u64| (at ^ file << 40).wrapping_mul(0x9e37_79b9_7f4a_7c15).to_le_bytes();
        (0..20_000 + file * 40_000).flat_map(word).collect()
    };
    write_coded(mounted, &bytes(6));
    for file in 0..6 {
        fs::write(mounted.path(&format!("file-{file}")), bytes(file)).expect("write");
    }
    let cluster = &mounted.cluster;
    let chunk = |server: u64| chunk_status(&status_with_slices(cluster), server).clone();
    let parts = |server: u64| chunk(server)["parts"].as_u64().unwrap_or(0);
    let victim = (101..107).max_by_key(|server| parts(*server)).expect("six servers");
    // Writes to a slow server may already have caused repairs.
    let before = status_with_slices(cluster);
    let stored = wait_for("the victim reports parts", || parts(victim), |stored| *stored > 0);
    // Pause instead of kill, so that the server is not restarted and later returns with all its parts.
    let process = cluster.chunk_process(victim).expect("a live process");
    pause(&[process]);
    let check = |when: &str| {
        for file in 0..6 {
            let read = fs::read(mounted.path(&format!("file-{file}"))).expect("read");
            assert!(read == bytes(file), "file-{file} {when}");
        }
        assert!(fs::read(mounted.path("coded/file")).expect("read") == bytes(6), "coded {when}");
    };
    check("while a server hangs");
    wait_for("it is lost", || chunk(victim), |shown| shown["liveness"] == "lost");
    wait_for_repair(cluster, &before, victim, stored);
    check("without that server");
    resume(&[process]);
    let is_empty = |shown: &Value| shown["liveness"] == "alive" && shown["parts"] == 0;
    wait_for("its stale parts are deleted", || chunk(victim), is_empty);
    check("after the server returned");
    // Wipe and kill a server. It restarts with an empty disk and is used again.
    let second = (101..107).max_by_key(|server| parts(*server)).expect("six servers");
    let before = status_with_slices(cluster);
    let process = cluster.chunk_process(second).expect("a live process");
    // A running server could create files during the wipe, or notice it and halt.
    pause(&[process]);
    fs::remove_dir_all(cluster.directory().join(format!("chunk-{second}/store"))).expect("wipe");
    kill_process(process, Signal::KILL).expect("kill");
    wait_for_repair(cluster, &before, second, 1);
    check("after a disk was lost");
}

/// A call that waits for unresponsive servers can be interrupted by a signal. On a soft mount it eventually
/// fails with ETIMEDOUT.
#[test]
fn a_mount_never_hangs_unkillably() {
    let Some(mounted) = Mounted::start("a_mount_never_hangs_unkillably") else { return };
    let hard = ExtraMount::start(&mounted.cluster, &[]);
    let second = ExtraMount::start(&mounted.cluster, &["--soft", "--timeo", "4s"]);
    let servers = mounted.cluster.processes();
    assert_eq!(servers.len(), 3);
    pause(&servers);
    for signal in [Signal::KILL, Signal::INT, Signal::TERM] {
        // Tests that run as a background job inherit an ignored SIGINT.
        let mut waiting = Command::new("env");
        waiting.args(["--default-signal=INT", "ls"]).arg(hard.point.path()).stderr(Stdio::null());
        let mut waiting = waiting.spawn().expect("ls");
        std::thread::sleep(Duration::from_millis(500));
        let ended = waiting.try_wait().expect("try_wait");
        assert!(ended.is_none(), "ls exited before {signal:?}: {ended:?}");
        kill_process(Pid::from_child(&waiting), signal).expect("kill");
        // On a hard mount, only the signal can end the call.
        KillOnDrop(waiting).wait_for_exit();
    }
    let started = Instant::now();
    let error = fs::metadata(second.point.path()).expect_err("the servers are paused");
    assert_eq!(error.raw_os_error(), Some(110), "ETIMEDOUT");
    // The default timeout is 60 s.
    assert!((3..60).contains(&started.elapsed().as_secs()), "it took {:?}", started.elapsed());
    resume(&servers);
    wait_until("the mount recovers", || fs::metadata(second.point.path()).is_ok());
    drop((hard, second));
    mounted.stop();
}
