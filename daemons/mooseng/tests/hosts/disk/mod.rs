//! A FUSE file system in memory that forgets, at a power cut, everything that was not synced.
//!
//! It promises no more than POSIX does: `fsync` of a file keeps its contents, and only `fsync` of its directory keeps
//! its name.

mod fuse;
mod inode;

use crate::mount::can_mount;
use crate::support::{TempDir, wait_until};
use fuser::{BackgroundSession, Config, Errno, INodeNo, ReplyEmpty};
use inode::{BLOCK_BYTES, DiskInode};
use mooseng_core::sync::{Mutex, MutexGuard};
use rustix::mount::{UnmountFlags, unmount};
use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

pub(super) struct ForgetfulDisk {
    shared: SharedDisk,
    point: PathBuf,
    _session: BackgroundSession,
}

/// What a power cut leaves of the blocks that a sync in progress was storing.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Interrupted {
    Lost,
    /// The first, third, fifth block and so on.
    TornKeepingFirst,
    /// The second, fourth, sixth block and so on.
    TornLosingFirst,
}

#[derive(Clone)]
struct SharedDisk(Arc<Mutex<DiskState>>);

struct DiskState {
    /// By inode number, from 1. An inode is never freed, because a power cut may bring its name back.
    inodes: Vec<DiskInode>,
    /// The power cut that is about to happen.
    planned: Option<Interrupted>,
    /// The syncs that wait for it.
    stalled: Vec<(INodeNo, ReplyEmpty)>,
    is_off: bool,
    sync_delay: Duration,
}

impl ForgetfulDisk {
    pub(super) fn mount(point: &Path) -> Self {
        let state = DiskState {
            inodes: vec![DiskInode::new(true)],
            planned: None,
            stalled: Vec::new(),
            is_off: false,
            sync_delay: Duration::ZERO,
        };
        let shared = SharedDisk(Arc::new(Mutex::new(state)));
        let session = fuser::spawn_mount(shared.clone(), point, &Config::default()).expect("mount");
        Self { shared, point: point.to_owned(), _session: session }
    }

    /// Lets no more syncs finish, so that the power cut interrupts one. To tear a sync, it waits for one with at
    /// least two changed blocks.
    pub(super) fn stall(&self, outcome: Interrupted) {
        self.shared.lock().planned = Some(outcome);
    }

    pub(super) fn delay_syncs(&self, delay: Duration) {
        self.shared.lock().sync_delay = delay;
    }

    /// Finishes the stalled syncs, and stalls no more.
    pub(super) fn resume(&self) {
        let mut disk = self.shared.lock();
        disk.planned = None;
        for (ino, reply) in std::mem::take(&mut disk.stalled) {
            disk.sync(ino, reply);
        }
    }

    pub(super) fn has_stalled_sync(&self) -> bool {
        !self.shared.lock().stalled.is_empty()
    }

    /// Fails the stalled syncs and all later ones. Kill the disk's users first, and wait for them afterwards: a
    /// process cannot die during a sync.
    pub(super) fn power_off(&self) {
        let mut disk = self.shared.lock();
        disk.is_off = true;
        let outcome = disk.planned.take();
        for (ino, reply) in std::mem::take(&mut disk.stalled) {
            match outcome {
                Some(Interrupted::TornKeepingFirst) => disk.inode(ino).sync_partly(0),
                Some(Interrupted::TornLosingFirst) => disk.inode(ino).sync_partly(1),
                Some(Interrupted::Lost) | None => {}
            }
            reply.error(Errno::EIO);
        }
    }

    /// Comes back with only the durable state. No file may be open.
    pub(super) fn power_on(&self) {
        let mut disk = self.shared.lock();
        assert!(disk.is_off, "the disk is already on");
        disk.inodes.iter_mut().for_each(DiskInode::forget);
        disk.is_off = false;
    }
}

impl Drop for ForgetfulDisk {
    /// Detaches the mount even if a child that another test is starting has inherited one of its files.
    fn drop(&mut self) {
        let _ = unmount(&self.point, UnmountFlags::DETACH);
    }
}

impl SharedDisk {
    fn lock(&self) -> MutexGuard<'_, DiskState> {
        self.0.lock()
    }
}

impl DiskState {
    fn inode(&mut self, ino: INodeNo) -> &mut DiskInode {
        &mut self.inodes[ino.0 as usize - 1]
    }

    fn sync(&mut self, ino: INodeNo, reply: ReplyEmpty) {
        let stalls = self.planned.is_some_and(|outcome| {
            outcome == Interrupted::Lost
                || !self.stalled.is_empty()
                || self.inode(ino).changed_blocks().len() >= 2
        });
        if self.is_off {
            reply.error(Errno::EIO);
        } else if stalls {
            self.stalled.push((ino, reply));
        } else {
            std::thread::sleep(self.sync_delay);
            self.inode(ino).sync();
            reply.ok();
        }
    }
}

#[test]
fn a_power_cut_forgets_all_that_was_not_synced() {
    if !can_mount("a_power_cut_forgets_all_that_was_not_synced") {
        return;
    }
    let point = TempDir::fresh();
    let disk = ForgetfulDisk::mount(point.path());
    let path = |name: &str| point.path().join(name);
    let sync = |name: &str| File::open(path(name)).and_then(|file| file.sync_all()).expect("fsync");
    let write = |name: &str, text: &str| fs::write(path(name), text).expect("write");
    for name in ["overwritten", "regrown", "removed", "renamed", "truncated"] {
        write(name, "old");
        sync(name);
    }
    write("unsynced", "new");
    sync("");
    write("overwritten", "new and longer");
    write("truncated", "");
    File::create(path("regrown")).and_then(|file| file.set_len(2)).expect("truncate");
    sync("regrown");
    fs::remove_file(path("removed")).expect("unlink");
    fs::rename(path("renamed"), path("target")).expect("rename");
    fs::create_dir(path("directory")).expect("mkdir");
    write("unnamed", "new");
    ["directory", "unnamed"].into_iter().for_each(sync);
    assert_eq!(fs::read(path("overwritten")).expect("read"), b"new and longer");

    disk.power_off();
    disk.power_on();
    let describe = |entry: fs::DirEntry| {
        format!("{}={}", entry.file_name().display(), fs::read_to_string(entry.path()).expect("read"))
    };
    let found: Vec<_> = fs::read_dir(point.path()).expect("readdir").flatten().map(describe).collect();
    let expected = "overwritten=old regrown=\0\0 removed=old renamed=old truncated=old unsynced=";
    assert_eq!(found.join(" "), expected);
    assert!(!path("unnamed").exists() && !path("target").exists(), "the kernel remembers names");
}

#[test]
fn a_power_cut_loses_or_tears_a_sync_in_progress() {
    if !can_mount("a_power_cut_loses_or_tears_a_sync_in_progress") {
        return;
    }
    let point = TempDir::fresh();
    let (disk, path) = (ForgetfulDisk::mount(point.path()), point.path().join("file"));
    fs::write(&path, [1; 3 * BLOCK_BYTES]).expect("write");
    for synced in [&path, point.path()] {
        File::open(synced).and_then(|file| file.sync_all()).expect("fsync");
    }
    for (outcome, byte, expected) in [
        (Interrupted::Lost, 2, [1, 1, 1]),
        (Interrupted::TornKeepingFirst, 3, [3, 1, 3]),
        (Interrupted::TornLosingFirst, 4, [3, 4, 3]),
    ] {
        let file = File::options().write(true).open(&path).expect("open");
        file.write_all_at(&[byte; 3 * BLOCK_BYTES], 0).expect("write");
        disk.stall(outcome);
        let sync = std::thread::spawn(move || file.sync_data());
        wait_until("the sync stalls", || disk.has_stalled_sync());
        disk.power_off();
        assert!(sync.join().expect("no panic").is_err());
        disk.power_on();
        assert_eq!(fs::read(&path).expect("read"), expected.map(|byte| [byte; BLOCK_BYTES]).concat());
    }
}
