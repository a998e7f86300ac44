//! Mounts cache under leases and stay coherent with each other.

use super::{ExtraMount, Mounted, errno, pause, resume};
use crate::support::{KillOnDrop, wait_for, wait_until};
use mooseng_core::random::{self, Rng};
use rustix::fs::{Mode, OFlags};
use rustix::process::{Signal, kill_process};
use std::fs;
use std::io::{Read, Write};
use std::os::unix::fs::{FileExt, MetadataExt, PermissionsExt, symlink};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

#[test]
fn mounts_cache_and_stay_coherent() {
    let Some(mounted) = Mounted::start("mounts_cache_and_stay_coherent") else { return };
    cached_metadata_needs_no_server(&mounted);
    {
        let second = ExtraMount::start(&mounted.cluster, &[]);
        changes_are_seen_at_once(&mounted, second.point.path());
        open_sees_data_of_last_close(&mounted, second.point.path());
        open_sees_size_of_last_close(&mounted, second.point.path());
        open_files_see_remote_writes(&mounted, second.point.path());
        crossed_opens_do_not_deadlock(&mounted, second.point.path());
        two_mounts_work_in_one_directory(&mounted, second.point.path(), false);
        two_mounts_work_in_one_directory(&mounted, second.point.path(), true);
    }
    mounted.stop();
}

/// A handle that appends bypasses the page cache, so the kernel leaves the sync to the mount.
#[test]
fn a_synchronous_append_waits_for_its_commit() {
    let Some(mounted) = Mounted::start("a_synchronous_append_waits_for_its_commit") else { return };
    let flags = OFlags::CREATE | OFlags::WRONLY | OFlags::APPEND | OFlags::SYNC | OFlags::CLOEXEC;
    let mut log = fs::File::from(rustix::fs::open(mounted.path("log"), flags, Mode::RWXU).expect("open"));
    log.write_all(b"first").expect("write");
    let servers = mounted.cluster.processes();
    pause(&servers);
    // The thread returns the file, because a close would wait in any case.
    let writer = std::thread::spawn(move || log.write_all(b"second").map(|()| log));
    std::thread::sleep(Duration::from_millis(300));
    let has_returned = writer.is_finished();
    resume(&servers);
    writer.join().expect("no panic").expect("write");
    assert!(!has_returned, "the write returned while all metadata servers were stopped");
    mounted.stop();
}

/// Cached metadata must be served while all metadata servers are paused.
fn cached_metadata_needs_no_server(mounted: &Mounted) {
    mounted.shell("mkdir -p known/below && for file in 1 2 3 4 5; do echo $file > known/below/$file; done");
    symlink("below/1", mounted.path("known/link")).expect("a link");
    let check = || {
        for file in 1..=5 {
            let attr = fs::metadata(mounted.path(&format!("known/below/{file}"))).expect("cached");
            assert_eq!((attr.len(), attr.nlink()), (2, 1));
        }
        assert_eq!(errno(fs::metadata(mounted.path("known/below/none"))), Some(2), "ENOENT");
        assert_eq!(fs::read_link(mounted.path("known/link")).expect("cached"), Path::new("below/1"));
        let listed = fs::read_dir(mounted.path("known/below")).expect("cached");
        assert_eq!(listed.count(), 5);
    };
    // The leader briefly grants no leases on recently changed inodes.
    std::thread::sleep(Duration::from_millis(1_500));
    let servers = mounted.cluster.processes();
    assert_eq!(servers.len(), 3);
    // A lease may end before the check on a slow machine, so it gets several tries.
    let is_served_from_cache = || {
        check();
        pause(&servers);
        std::thread::scope(|scope| {
            let (checked, done) = std::sync::mpsc::channel();
            scope.spawn(move || {
                check();
                let _ = checked.send(());
            });
            let is_done = done.recv_timeout(Duration::from_secs(10)).is_ok();
            resume(&servers);
            is_done
        })
    };
    assert!((0..5).any(|_| is_served_from_cache()), "the mount waited for a server");
}

/// The file stays open on the first mount, where writes or reads have put its pages in the page cache.
fn open_files_see_remote_writes(mounted: &Mounted, there: &Path) {
    let open = |path: &Path| {
        let mut options = fs::OpenOptions::new();
        options.read(true).write(true).create(true).truncate(false).open(path).expect("open")
    };
    let here = open(&mounted.path("pages"));
    let mut page = [0; 4_096];
    for (round, read_first) in [(1, false), (3, true), (5, false), (7, true)] {
        here.write_all_at(&[round; 4_096], 0).expect("write");
        if read_first {
            here.read_exact_at(&mut page, 0).expect("read");
        }
        let other = open(&there.join("pages"));
        other.write_all_at(&[round + 1; 4_096], 0).expect("write");
        // Pages that are in flight to the page cache are invalidated once they arrive.
        wait_until(&format!("round {round} is visible"), || {
            here.read_exact_at(&mut page, 0).expect("read");
            page == [round + 1; 4_096]
        });
    }
    fs::remove_file(mounted.path("pages")).expect("unlink");
}

/// Each mount has dirty data that the other's open must wait for. A deadlock would end with the leases, and
/// the opens would miss these data.
fn crossed_opens_do_not_deadlock(mounted: &Mounted, there: &Path) {
    let paths = [mounted.path(""), there.to_owned()];
    for round in 0..5 {
        let files: Vec<fs::File> = (0..2)
            .map(|mount| {
                let file = fs::File::create(paths[mount].join(format!("crossed-{mount}"))).expect("create");
                file.write_all_at(&vec![round; 16 << 20], 0).expect("write");
                fs::metadata(paths[1 - mount].join(format!("crossed-{mount}"))).expect("stat");
                file
            })
            .collect();
        std::thread::scope(|scope| {
            for mount in 0..2 {
                let path = paths[1 - mount].join(format!("crossed-{mount}"));
                scope.spawn(move || {
                    let bytes = fs::read(path).expect("open");
                    assert!(bytes.len() == 16 << 20 && bytes.iter().all(|byte| *byte == round));
                });
            }
        });
        drop(files);
    }
    mounted.shell("rm crossed-0 crossed-1");
}

fn changes_are_seen_at_once(mounted: &Mounted, there: &Path) {
    let here = mounted.path("agreed");
    let there = there.join("agreed");
    fs::create_dir(&here).expect("create");
    for round in 0..30 {
        let name = format!("file-{round}");
        assert_eq!(errno(fs::metadata(there.join(&name))), Some(2), "round {round}: ENOENT");
        fs::write(here.join(&name), "x").expect("write");
        assert_eq!(fs::metadata(there.join(&name)).expect("stat").len(), 1, "round {round}");
        fs::set_permissions(there.join(&name), fs::Permissions::from_mode(0o600)).expect("setattr");
        assert_eq!(fs::metadata(here.join(&name)).expect("stat").mode() & 0o777, 0o600);
        let moved = format!("moved-{round}");
        fs::rename(here.join(&name), here.join(&moved)).expect("rename");
        assert_eq!(errno(fs::metadata(there.join(&name))), Some(2), "round {round}: ENOENT");
        assert_eq!(fs::read_dir(&there).expect("readdir").count(), round + 1);
        assert_eq!(fs::metadata(there.join(&moved)).expect("stat").nlink(), 1);
        // Occasionally stay idle until leases are granted again.
        if round % 10 == 9 {
            std::thread::sleep(Duration::from_millis(1_200));
            fs::metadata(there.join(&moved)).expect("stat");
            fs::metadata(here.join(&moved)).expect("stat");
        }
    }
}

fn open_sees_data_of_last_close(mounted: &Mounted, there: &Path) {
    let (here, there) = (mounted.path("bytes"), there.join("bytes"));
    let mut open_here = None;
    for round in 0..40_u8 {
        let bytes = vec![round; 10_000];
        let (writer, reader) = if round % 2 == 0 { (&here, &there) } else { (&there, &here) };
        fs::write(writer, &bytes).expect("write");
        for path in [reader, writer, reader] {
            assert!(fs::read(path).expect("read") == bytes, "round {round}");
        }
        // A long-lived reader must not cause a later open to see stale data.
        if round % 4 == 3 {
            open_here = Some(fs::File::open(&here).expect("open"));
        }
        if let Some(open) = &mut open_here {
            let mut some = [0; 100];
            let _ = open.read(&mut some).expect("read");
        }
    }
}

/// The mounts alternate too fast for leases to be granted, and do not stat before they read or append.
fn open_sees_size_of_last_close(mounted: &Mounted, there: &Path) {
    let paths = [mounted.path("lengths"), there.join("lengths")];
    fs::write(&paths[0], "").expect("create");
    let mut rng = random::stream(1, "lengths", 0, 0);
    let mut length = 0;
    for round in 0..400 {
        let path = rng.pick(&paths);
        if rng.chance(500_000) {
            let mut open = fs::OpenOptions::new().append(true).open(path).expect("open");
            open.write_all(&[b'x'; 100]).expect("write");
            length += 100;
        } else {
            let mut found = String::new();
            fs::File::open(path).expect("open").read_to_string(&mut found).expect("read");
            assert_eq!((found.len(), found.find('\0')), (length, None), "round {round}");
        }
        if rng.chance(200_000) {
            assert_eq!(fs::metadata(rng.pick(&paths)).expect("stat").len(), length as u64);
        }
    }
}

/// Creates files on one mount and checks them on the other.
fn work(own: &Path, other: &Path, prefix: &str, rounds: usize) {
    for round in 0..rounds {
        let name = format!("{prefix}-{round}");
        fs::write(own.join(&name), &name).expect("create");
        assert!(fs::metadata(other.join(&name)).is_ok(), "{name} is seen at once");
        assert_eq!(fs::read_to_string(other.join(&name)).expect("read"), name);
        if round % 3 == 0 {
            fs::remove_file(other.join(&name)).expect("unlink");
            // The kernel may keep the name while the other thread works in the directory (docs/manual/posix.md),
            // but never the attributes.
            let links = fs::metadata(own.join(&name)).map_or(0, |attr| attr.nlink());
            assert_eq!(links, 0, "{name} has lost its only name");
            wait_until(&format!("{name} is gone"), || errno(fs::metadata(own.join(&name))) == Some(2));
        }
    }
}

fn two_mounts_work_in_one_directory(mounted: &Mounted, there: &Path, kill_the_leader: bool) {
    const ROUNDS: usize = 60;
    let name = format!("shared-{kill_the_leader}");
    let (here, there) = (mounted.path(&name), there.join(&name));
    fs::create_dir(&here).expect("create");
    std::thread::scope(|scope| {
        scope.spawn(|| work(&here, &there, "one", ROUNDS));
        scope.spawn(|| work(&there, &here, "two", ROUNDS));
        if kill_the_leader {
            std::thread::sleep(Duration::from_millis(300));
            kill_process(mounted.wait_for_leader(), Signal::KILL).expect("kill");
        }
    });
    let left = ROUNDS - ROUNDS.div_ceil(3);
    assert_eq!(fs::read_dir(&here).expect("readdir").count(), 2 * left);
    assert_eq!(fs::read_dir(&there).expect("readdir").count(), 2 * left);
}

/// The notification for a recall waits for a page whose read waits for the chunk servers.
#[test]
fn a_mount_that_is_killed_during_a_recall_frees_its_readers() {
    let Some(mounted) =
        Mounted::start_with("a_mount_that_is_killed_during_a_recall_frees_its_readers", 2, &[])
    else {
        return;
    };
    let mut second = ExtraMount::start(&mounted.cluster, &[]);
    // The first watchdog is killed, so its replacement must do the work.
    let watchdog = format!("pgrep -x -P {} sh || true", second.process.id());
    let other_than = |old: &str| {
        wait_for("a watchdog runs", || mounted.shell(&watchdog), |new| !new.is_empty() && new != old)
    };
    let first = other_than("");
    mounted.shell(&format!("kill -9 {first}"));
    other_than(&first);
    // A handle would bypass the page cache if another mount had just written the file.
    mounted.shell(&format!(
        "cd {}; for n in $(seq 0 31); do head -c 128K /dev/urandom > $n; dd if=$n iflag=nocache count=0; done",
        second.point.as_str()
    ));
    let chunk_servers = [101, 102].map(|server| mounted.cluster.chunk_process(server).expect("it runs"));
    pause(&chunk_servers);
    // How many threads of a process sleep uninterruptibly.
    let blocked = |process: &Child| {
        let threads = fs::read_dir(format!("/proc/{}/task", process.id())).expect("readdir").flatten();
        let states = threads.flat_map(|thread| fs::read_to_string(thread.path().join("stat")));
        states.filter(|stat| stat.contains(") D ")).count()
    };
    // A recall waits only for a read that has just begun, so this may take several files.
    let mut readers = Vec::new();
    wait_until("a notification waits for a page", || {
        let name = (readers.len() % 32).to_string();
        let reader = Command::new("cat").arg(second.point.path().join(&name)).stderr(Stdio::null()).spawn();
        let mut reader = reader.expect("cat");
        while blocked(&reader) == 0 {
            assert_eq!(reader.try_wait().expect("wait"), None, "the reader waits for a page");
            std::thread::yield_now();
        }
        readers.push(reader);
        let file = fs::OpenOptions::new().write(true).open(mounted.path(&name)).expect("open");
        file.set_len(1 << 20).expect("truncate");
        blocked(&second.process) > 0
    });
    second.process.kill().expect("kill");
    for reader in readers {
        KillOnDrop(reader).wait_for_exit();
    }
    rustix::mount::unmount(second.point.path(), rustix::mount::UnmountFlags::DETACH).expect("unmount");
    resume(&chunk_servers);
    mounted.stop();
}
