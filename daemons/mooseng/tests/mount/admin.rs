//! Administration of a mount: `df`, the HTTP endpoint, fstab and unmounting.

use super::{ExtraMount, Mounted, pause, resume};
use crate::binary::{failure, run};
use crate::support::{TempDir, address, get, wait_for, wait_until};
use rustix::fs::statvfs;
use std::collections::BTreeSet;
use std::fs;
use std::io::ErrorKind;
use std::os::unix::fs::{DirEntryExt, MetadataExt};
use std::path::Path;
use std::process::Command;
use std::time::Duration;

/// `df` reports usable bytes, so the capacity depends on the directory's storage class.
pub(super) fn statfs_reports_capacity(mounted: &Mounted) {
    mounted.shell("mkdir once");
    mounted.cluster.run_ok(&["class", "set", "/once", "copies=1"]);
    let statfs = |name: &str| statvfs(mounted.path(name)).expect("statvfs");
    wait_until("chunk servers report their free space", || statfs("once").f_bfree > 0);
    let (all, once) = (statfs("."), statfs("once"));
    // Other processes write to the same disk, so compare only the total capacity.
    assert_eq!(once.f_blocks / 2, all.f_blocks, "the default class has two copies");
    // All chunk servers share one disk, which must be counted once.
    let disk = statvfs(mounted.cluster.directory()).expect("statvfs");
    assert_eq!(once.f_blocks, disk.f_blocks * disk.f_frsize / once.f_frsize, "a shared disk counts once");
    assert_eq!((all.f_namemax, all.f_frsize), (255, 4_096));
    // `df -i` reports used and free inodes. Files that earlier checks removed may still await deletion.
    mounted.shell("touch once/a once/b && mkdir once/c && df . && df -i .");
    let counts = || {
        let mut used = BTreeSet::new();
        inodes(mounted.point.path(), &mut used);
        let stats = statfs(".");
        (stats.f_files, stats.f_ffree, used.len() as u64)
    };
    let (_, free, used) =
        wait_for("statfs counts the inodes", counts, |(all, free, used)| all - free == *used);
    assert!(used >= 5 && free > 0, "{used} inodes used; expected 5 or more, and some free");
    mounted.shell("rm -r once");
}

/// Collects the distinct inode numbers of a directory tree.
fn inodes(directory: &Path, found: &mut BTreeSet<u64>) {
    found.insert(fs::metadata(directory).expect("stat").ino());
    for entry in fs::read_dir(directory).expect("readdir") {
        let entry = entry.expect("readdir");
        match entry.file_type() {
            Ok(kind) if kind.is_dir() => inodes(&entry.path(), found),
            _ => _ = found.insert(entry.ino()),
        }
    }
}

pub(super) fn http_reports_health(mounted: &Mounted) {
    let endpoint = address().to_string();
    let second = ExtraMount::start(&mounted.cluster, &["--http", &endpoint]);
    assert_eq!(get(&endpoint, "/health"), ("200".to_owned(), "ok\n".to_owned()));
    wait_until_ready(&endpoint);
    let file = fs::File::create(second.point.path().join("open")).expect("create");
    let (_, text) = get(&endpoint, "/metrics");
    assert!(text.contains("mooseng_mount_open_files 1\n"), "{text}");
    drop(file);
    let servers = mounted.cluster.processes();
    pause(&servers);
    let while_paused = get(&endpoint, "/ready");
    resume(&servers);
    assert_eq!(while_paused, ("503".to_owned(), "the metadata service is not responding\n".to_owned()));
    wait_until_ready(&endpoint);
    fs::remove_file(mounted.path("open")).expect("unlink");
}

/// Polls `/ready`, whose call to the metadata service can time out on a busy machine.
fn wait_until_ready(endpoint: &str) {
    wait_for(
        "the mount is ready",
        || get(endpoint, "/ready"),
        |(code, text)| code == "200" && text == "ready\n",
    );
}

/// Calls the binary as mount.fuse3(8) does for an /etc/fstab entry: it detaches, and handles options and `remount`.
pub(super) fn mount_by_fstab(mounted: &Mounted) {
    let point = TempDir::fresh();
    let servers = mounted.cluster.addresses();
    let mount = |options: &str| failure(run(&[&servers, point.as_str(), "-o", options]));
    let absent =
        format!("mooseng: mount point {}: is not a MooseNG mount; mount it first\n", point.path().display());
    assert_eq!(mount("remount,ro"), (Some(32), absent));
    let unknown = "mooseng: option fast: unknown; remove it, or see mount.mooseng(8)\n";
    assert_eq!(mount("rw,fast"), (Some(1), unknown.to_owned()));
    assert_eq!(mount("rw,_netdev,nosuid,nodev,noexec,timeo=120s"), (Some(0), String::new()));
    let mounts = fs::read_to_string("/proc/mounts").expect("read").replace("fuseblk", "fuse");
    let line = format!("{servers} {} fuse.mooseng rw,nosuid,nodev,noexec,", point.path().display());
    assert!(mounts.lines().any(|mount| mount.starts_with(&line)), "{line} is not in\n{mounts}");
    let write = || fs::write(point.path().join("by-fstab"), "text").map_err(|error| error.kind());
    assert_eq!(write(), Ok(()));
    assert_eq!(mount("remount,ro"), (Some(0), String::new()));
    assert_eq!(write(), Err(ErrorKind::ReadOnlyFilesystem));
    let status = Command::new("umount").arg(point.path()).status().expect("run umount");
    assert!(status.success(), "{status}");
    fs::remove_file(mounted.path("by-fstab")).expect("unlink");
}

/// `mooseng up` restarts a mount that crashes, but not one that was unmounted.
pub(super) fn unmount_is_not_undone(mounted: &Mounted) {
    let status = Command::new("umount").arg(mounted.point.path()).status().expect("run umount");
    assert!(status.success(), "{status}");
    wait_until("the mount process exits", || mounted.process().is_none());
    // A restart would happen after half a second.
    std::thread::sleep(Duration::from_millis(1_500));
    assert_eq!(mounted.process(), None, "the mount was restarted");
}

/// The mount is configured with one server, which is gone at its second start.
pub(super) fn a_mount_finds_the_servers_that_it_has_saved(mounted: &Mounted) {
    let (state, first) = (TempDir::fresh(), mounted.cluster.servers()[0].to_string());
    let start = || ExtraMount::start_at(&first, &["--state", state.as_str()]);
    let mount = start();
    let is_saved = |entry: fs::DirEntry| entry.path().extension().is_none();
    wait_until("the mount saves addresses", || {
        fs::read_dir(state.path()).expect("readdir").flatten().any(is_saved)
    });
    drop(mount);
    let server = [mounted.cluster.process(1).expect("a live process")];
    pause(&server);
    fs::metadata(start().point.path()).expect("stat");
    resume(&server);
}
