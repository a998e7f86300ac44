//! What no FUSE server can do, shown with a minimal one. docs/manual/posix.md lists these limits. If a test here
//! fails, the kernel has lifted one.

use super::can_mount;
use crate::support::{TempDir, wait_until};
use fuser::{
    BackgroundSession, Config, FileAttr, FileHandle, FileType, Filesystem, FopenFlags, Generation, INodeNo,
    LockOwner, OpenFlags, ReplyAttr, ReplyEmpty, ReplyEntry, ReplyOpen, ReplyStatx, Request, StatxAttr,
    StatxAttributes, StatxMask,
};
use mooseng_core::sync::Mutex;
use rustix::fs::{AtFlags, CWD, Mode, OFlags, StatxFlags, inotify, open, statx, syncfs};
use std::ffi::OsStr;
use std::fs::{self, File};
use std::os::fd::AsRawFd;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

const TTL: Duration = Duration::from_secs(3_600);
const FILE: INodeNo = INodeNo(2);
const DIRECTORY: INodeNo = INodeNo(3);

/// Has `file`, and one directory under any other name.
#[derive(Clone, Default)]
struct MinimalServer(Arc<Mutex<Received>>);

#[derive(Default)]
struct Received {
    requests: Vec<&'static str>,
    unanswered_releases: Vec<ReplyEmpty>,
}

impl MinimalServer {
    fn requests_during<T>(&self, calls: impl FnOnce() -> T) -> Vec<&'static str> {
        self.0.lock().requests.clear();
        calls();
        self.0.lock().requests.clone()
    }
}

fn minimal_attr(ino: INodeNo) -> FileAttr {
    let kind = if ino == FILE { FileType::RegularFile } else { FileType::Directory };
    FileAttr {
        ino,
        size: 0,
        blocks: 0,
        atime: UNIX_EPOCH,
        mtime: UNIX_EPOCH,
        ctime: UNIX_EPOCH,
        crtime: UNIX_EPOCH,
        kind,
        perm: 0o755,
        nlink: 1,
        uid: 0,
        gid: 0,
        rdev: 0,
        blksize: 4_096,
        flags: 0,
    }
}

impl Filesystem for MinimalServer {
    fn lookup(&self, _: &Request, _: INodeNo, name: &OsStr, reply: ReplyEntry) {
        self.0.lock().requests.push("lookup");
        reply.entry(&TTL, &minimal_attr(if name == "file" { FILE } else { DIRECTORY }), Generation(0));
    }

    fn getattr(&self, _: &Request, ino: INodeNo, _: Option<FileHandle>, reply: ReplyAttr) {
        self.0.lock().requests.push("getattr");
        reply.attr(&TTL, &minimal_attr(ino));
    }

    fn statx(&self, _: &Request, ino: INodeNo, _: Option<FileHandle>, _: StatxMask, reply: ReplyStatx) {
        self.0.lock().requests.push("statx");
        let attributes = StatxAttributes::IMMUTABLE;
        reply.statx(&TTL, &StatxAttr { attributes, attributes_mask: attributes, ..minimal_attr(ino).into() });
    }

    fn open(&self, _: &Request, _: INodeNo, _: OpenFlags, _: bool, reply: ReplyOpen) {
        self.0.lock().requests.push("open");
        reply.opened(FileHandle(0), FopenFlags::empty());
    }

    fn release(
        &self,
        _: &Request,
        _: INodeNo,
        _: FileHandle,
        _: OpenFlags,
        _: Option<LockOwner>,
        _: bool,
        reply: ReplyEmpty,
    ) {
        self.0.lock().unanswered_releases.push(reply);
    }

    fn syncfs(&self, _: &Request, _: INodeNo, reply: ReplyEmpty) {
        self.0.lock().requests.push("syncfs");
        reply.ok();
    }
}

#[test]
fn the_kernel_has_the_limits_that_the_manual_lists() {
    if !can_mount("the_kernel_has_the_limits_that_the_manual_lists") {
        return;
    }
    let server = MinimalServer::default();
    let point = TempDir::fresh();
    let session = fuser::spawn_mount(server.clone(), point.path(), &Config::default()).expect("mount");
    let path = point.path().join("file");

    let requests =
        server.requests_during(|| open(&path, OFlags::PATH | OFlags::CLOEXEC, Mode::empty()).expect("open"));
    assert_eq!(requests, ["lookup"], "O_PATH looks like any other lookup");

    let requests = server.requests_during(|| {
        let shown = statx(CWD, &path, AtFlags::empty(), StatxFlags::BTIME).expect("statx");
        assert!(shown.stx_attributes.is_empty(), "the kernel discards the flags");
    });
    assert!(requests.contains(&"statx"));

    let requests = server.requests_during(|| syncfs(File::open(&path).expect("open")).expect("syncfs"));
    assert!(requests.contains(&"open") && !requests.contains(&"syncfs"));

    // That file's close has returned without a reply to its RELEASE.
    wait_until("the release arrives", || !server.0.lock().unanswered_releases.is_empty());
    server.0.lock().unanswered_releases.drain(..).for_each(ReplyEmpty::ok);

    only_a_lookup_moves_a_directory(&server, &session, point.path());
    notifications_do_not_reach_inotify(&session, point.path());
}

/// The links in /proc come from the same tree of names as getcwd(2).
fn only_a_lookup_moves_a_directory(server: &MinimalServer, session: &BackgroundSession, point: &Path) {
    let directory = File::open(point.join("old")).expect("open");
    let path = || fs::read_link(format!("/proc/self/fd/{}", directory.as_raw_fd())).expect("readlink");
    session.notifier().inval_inode(DIRECTORY, 0, 0).expect("notify");
    session.notifier().inval_entry(INodeNo::ROOT, OsStr::new("old")).expect("notify");
    assert_eq!(server.requests_during(|| assert!(path().ends_with("old (deleted)"))), [""; 0]);
    assert!(point.join("new").exists() && path().ends_with("new"));
}

fn notifications_do_not_reach_inotify(session: &BackgroundSession, point: &Path) {
    let watcher =
        inotify::init(inotify::CreateFlags::NONBLOCK | inotify::CreateFlags::CLOEXEC).expect("inotify");
    let _cached = open(point.join("file"), OFlags::PATH | OFlags::CLOEXEC, Mode::empty()).expect("open");
    let changes = inotify::WatchFlags::ALL_EVENTS - inotify::WatchFlags::CLOSE_NOWRITE;
    inotify::add_watch(&watcher, point, changes).expect("watch");
    session.notifier().inval_inode(FILE, 0, 0).expect("notify");
    session.notifier().delete(INodeNo::ROOT, FILE, OsStr::new("file")).expect("notify");
    assert_eq!(rustix::io::read(&watcher, &mut [0_u8; 1_024]), Err(rustix::io::Errno::AGAIN));
}
