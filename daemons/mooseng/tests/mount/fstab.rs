//! /etc/fstab and `mount -t mooseng`, with the system's own mount, umount and findmnt.

use super::namespace::MountNamespace;
use super::{can_mount, pause, resume};
use crate::Cluster;
use crate::support::{KillOnDrop, wait_for, wait_until};
use rustix::process::{Pid, Signal, kill_process};
use std::fs;
use std::time::Duration;

/// A line for the whole file system, two for subdirectories, and one that `mount -a` skips.
const FSTAB: &str = "\
mooseng:/            /mnt/all     mooseng  defaults,_netdev,nofail,x-systemd.after=network.target  0 0
mooseng:/home/anna   /mnt/anna    mooseng  nosuid,nodev,noexec,noatime,nodiratime,soft,hard        0 0
mooseng:/home/anna   /mnt/reader  mooseng  ro,strictatime                                          0 0
mooseng:/home        /mnt/later   mooseng  noauto,log-file=/run/later.log                          0 0
";

#[test]
fn mount_and_umount_work_as_for_any_file_system() {
    if !can_mount("mount_and_umount_work_as_for_any_file_system") {
        return;
    }
    let cluster = Cluster::start();
    cluster.run_ok(&["debug", "ns", "mkdir", "-p", "/home/anna/photos"]);
    let host = MountNamespace::create();
    host.shell(&format!(
        "mkdir all anna reader later other; printf '{FSTAB}' > /etc/fstab
         printf '[mount]\nmetadata = \"{}\"\nstate = \"/run/state\"\n' > /etc/mooseng/host.toml",
        cluster.addresses()
    ));
    each_line_is_mounted_once(&host);
    a_subdirectory_is_the_root(&host);
    a_read_only_mount_changes_nothing(&host);
    remount_changes_options(&host);
    sources_and_flags_are_understood(&host, &cluster);
    failures_have_one_line_and_an_exit_code(&host, &cluster);
    sighup_reloads_settings_and_reopens_the_log(&host, &cluster);
    umount_ends_the_process_after_a_flush(&host, &cluster);
    inherited_descriptors_are_closed(&host);
    a_forced_unmount_leaves_no_dead_mount(&host);
    a_process_unmounts_only_its_own_mount(&host);
    host.shell("umount all anna reader");
    wait_until("all mount processes exit", || host.processes_with("--detached").is_empty());
    cluster.stop();
}

fn wait_for_exit(host: &MountNamespace, point: &str) {
    wait_until("the mount process exits", || host.processes_with(point).is_empty());
}

fn each_line_is_mounted_once(host: &MountNamespace) {
    let expected = "mooseng:/ /mnt/all rw,relatime\n\
                    mooseng:/home/anna /mnt/anna rw,nosuid,nodev,noexec,noatime\n\
                    mooseng:/home/anna /mnt/reader ro,relatime\n";
    for _ in 0..2 {
        assert_eq!(host.shell("mount -a; findmnt -rnt fuse.mooseng -o SOURCE,TARGET,VFS-OPTIONS"), expected);
    }
    let again = "mooseng: mount point /mnt/all: is already a MooseNG mount; umount /mnt/all\n";
    assert_eq!(host.failure("mount /mnt/all"), (Some(32), again.to_owned()));
    assert_eq!(host.processes_with("--detached").len(), 3);
    let process = host.processes_with("/mnt/reader")[0].as_raw_nonzero();
    let message = host.wait_for_syslog("mooseng:/home/anna is mounted at /mnt/reader");
    assert!(message.contains(&format!("mooseng[{process}]")), "{message}");
    assert_eq!(host.shell(&format!("readlink /proc/{process}/cwd")), "/\n");
    let (code, line) = host.failure("cp /bin/true anna/true; all/home/anna/true; anna/true");
    assert!(code == Some(126) && line.contains("anna/true: Permission denied"), "noexec: {line}");
}

fn a_subdirectory_is_the_root(host: &MountNamespace) {
    assert_eq!(host.shell("ls anna"), "photos\ntrue\n");
    assert_eq!(host.shell("ls anna/photos/../.."), host.shell("ls /mnt"), "`..` does not lead to /home");
    // The kernel caches the mounted directory as inode 1, and must still get its invalidations.
    host.shell(
        "for round in 1 2 3 4 5; do
             test ! -e anna/new; echo $round > all/home/anna/new; test $(cat anna/new) = $round
             chmod 75$round all/home/anna; test $(stat -c %a anna) = 75$round
             mv anna/new anna/photos; test -e all/home/anna/photos/new
         done
         mv all/home/anna all/moved; touch anna/after; rm all/moved/after; mv all/moved all/home/anna",
    );
    host.shell("mkdir all/gone; mount -t mooseng mooseng:/gone other; rmdir all/gone");
    let is_stale = |(_, line): &(_, String)| line.contains("Stale file handle");
    wait_for("the removed directory is stale", || host.failure("touch other/file"), is_stale);
    assert!(host.failure("mount -t mooseng mooseng:/ other").1.contains("; umount /mnt/other"));
    host.shell("umount other");
    wait_for_exit(host, "/mnt/other");
}

/// Creates a file, a directory and a link whose access times any read would change.
fn create_unread(host: &MountNamespace, directory: &str) {
    host.shell(&format!(
        "mkdir {directory}; cd {directory}; echo text > file; ln -s file link; touch -had @1000 file link ."
    ));
}

fn a_read_only_mount_changes_nothing(host: &MountNamespace) {
    create_unread(host, "anna/kept");
    for change in [
        "touch new",
        "touch file",
        "echo more >> file",
        "truncate -s 0 file",
        "chmod 600 file",
        "chown 7 file",
        "chattr +i file",
        "mkdir new",
        "mkfifo new",
        "ln file new",
        "ln -s file new",
        "mv file new",
        "rm file",
        "rmdir ../kept",
    ] {
        let (_, line) = host.failure(&format!("cd reader/kept; {change}"));
        assert!(line.contains("Read-only file system"), "{change}: {line}");
    }
    assert_eq!(host.shell("cat reader/kept/link; ls reader/kept"), "text\nfile\nlink\n");
    // A mount shows its own new access times at once.
    assert_eq!(host.shell("cd reader/kept; stat -c %X . file link"), "1000\n1000\n1000\n");
}

fn remount_changes_options(host: &MountNamespace) {
    create_unread(host, "anna/remounted");
    let options = || host.shell("findmnt -no VFS-OPTIONS /mnt/other");
    let atimes = || host.shell("cd other; cat link > /dev/null; ls > /dev/null; stat -c %X . file link");
    host.shell("mount -t mooseng -o nosuid mooseng:/home/anna/remounted other; mount -f -o remount,ro other");
    assert_eq!(options(), "rw,nosuid,relatime\n");
    assert!(host.failure("exec 3>> other/file; mount -o remount,ro other").1.contains("open for writing"));
    host.shell("mount -o remount,ro other");
    assert_eq!(options(), "ro,nosuid,relatime\n");
    assert!(host.failure("touch other/new").1.contains("Read-only file system"));
    host.wait_for_syslog("remounted: reads no longer change access times");
    assert_eq!(atimes(), "1000\n1000\n1000\n");
    host.shell("umount other");
    // This line of /etc/fstab has `ro`.
    host.shell("mount -o remount,rw reader; touch reader/new; rm reader/new");
    host.wait_for_syslog("remounted: reads now change access times");
    assert_ne!(host.shell("cd reader/remounted; cat file > /dev/null; stat -c %X file"), "1000\n");
    host.shell("mount -o remount,noatime reader");
    host.wait_for_syslog("remounted: reads no longer change access times");
    wait_for_exit(host, "/mnt/other");
}

fn sources_and_flags_are_understood(host: &MountNamespace, cluster: &Cluster) {
    let servers = cluster.addresses();
    // Nothing below may depend on the default file.
    host.shell("mv /etc/mooseng/host.toml /etc/mooseng/moved.toml");
    for command in [
        format!("mount -t mooseng {servers}:/home other"),
        format!("mount -n -t mooseng -o metadata={servers},soft,timeo=2m mooseng:/home other"),
        "mount -s -t fuse.mooseng -o config=/etc/mooseng/moved.toml,fast mooseng:/home other".to_owned(),
        format!("mooseng mount {servers}:/home other -o ro --background"),
    ] {
        assert_eq!(host.shell(&format!("{command}; ls other; umount other")), "anna\n");
    }
    host.shell("mv /etc/mooseng/moved.toml /etc/mooseng/host.toml");
    assert_eq!(host.shell("mount -fv later; ls later"), "mooseng:/home would be mounted at /mnt/later\n");
    assert_eq!(host.shell("mount -v later; ls later"), "mooseng:/home is mounted at /mnt/later\nanna\n");
    kill_process(host.processes_with("/mnt/later")[0], Signal::KILL).expect("kill");
    let is_dead = |(_, line): &(_, String)| line.contains("Transport endpoint is not connected");
    wait_for("the mount is dead", || host.failure("ls later"), is_dead);
    let replaced = "mooseng: /mnt/later: removed a stale mount\n";
    assert_eq!(host.failure("mount /mnt/later"), (Some(0), replaced.to_owned()));
    assert_eq!(host.shell("ls later; umount later; ls later"), "anna\n");
    wait_for_exit(host, "/mnt/later");
    assert_eq!(host.shell("tail -n 1 /run/later.log"), "mooseng: /mnt/later is unmounted\n");
}

fn failures_have_one_line_and_an_exit_code(host: &MountNamespace, cluster: &Cluster) {
    for (arguments, code, expected) in [
        ("-o fast=1 mooseng:/ other", 1, "option fast=1: unknown; remove it, or see mount.mooseng(8)"),
        ("-f -o timeo=600 mooseng:/ other", 1, "timeo: \"600\" (command line) has no unit; use "),
        ("-o config=/none mooseng:/ other", 1, "/none: No such file or directory"),
        ("-o metadata=a:1 b:/ other", 1, "metadata: the source names the metadata servers, too"),
        ("-N $$ mooseng:/ other", 1, "-N: not supported"),
        ("node1 other", 1, "source: `node1` has no `:/`; use mooseng:/PATH or HOST[:PORT],…:/PATH"),
        ("mooseng:/ /mnt/none", 32, "mount point /mnt/none: does not exist"),
        ("mooseng:/none other", 32, "/none: no such entry; specify a directory of the cluster"),
        ("mooseng:/home/anna/true other", 32, "/home/anna/true: not a directory; specify "),
        ("-o log-file=other/log mooseng:/ other", 32, "log-file: /mnt/other/log: is below the mount point"),
        ("-o log-file=/none/log mooseng:/ other", 32, "log-file: /none/log: No such file or directory"),
    ] {
        let (found, text) = host.failure(&format!("mount -t mooseng {arguments}"));
        assert_eq!((found, text.lines().count()), (Some(code), 1), "{arguments}: {text}");
        assert!(text.starts_with(&format!("mooseng: {expected}")), "{arguments}: {text}");
    }
    let (code, text) = host.failure("mount -t mooseng 127.0.0.1:9:/ other");
    assert!(
        code == Some(32) && text.contains("credential: /etc/mooseng/mount.pem: does not exist"),
        "{text}"
    );
    host.shell(&format!("cp {}/credentials/operator.pem /etc/mooseng", cluster.directory().display()));
    let (code, text) = host.failure("mount -t mooseng -o timeo=1s 127.0.0.1:9:/ other");
    assert!(code == Some(32) && text.contains("could not be reached in time"), "{code:?}: {text}");
    // One server still replies, but there is no quorum.
    let paused = &cluster.processes()[1..];
    pause(paused);
    let (code, text) = host.failure("mount -t mooseng -o hard,timeo=1s mooseng:/ other");
    resume(paused);
    assert_eq!(code, Some(32), "{text}");
    assert_eq!(host.shell("findmnt -rnt fuse.mooseng -o TARGET"), "/mnt/all\n/mnt/anna\n/mnt/reader\n");
    wait_for_exit(host, "/mnt/other");
}

fn sighup_reloads_settings_and_reopens_the_log(host: &MountNamespace, cluster: &Cluster) {
    let servers = cluster.addresses();
    // The paths are relative to a directory that the process leaves.
    host.shell(&format!(
        "echo [mount] > own.toml; mount -t mooseng -o config=own.toml,log-file=log {servers}:/ other"
    ));
    let process = host.processes_with("/mnt/other")[0];
    let wait_for_line =
        |text: &str| wait_for(text, || host.failure("cat log >&2").1, |log| log.contains(text));
    let reload = |script: &str, expected: &str| {
        host.shell(script);
        [Signal::USR1, Signal::HUP]
            .into_iter()
            .for_each(|signal| kill_process(process, signal).expect("kill"));
        wait_for_line(expected)
    };
    host.shell("test ! -e other/first");
    let log =
        reload("echo \"log-level = 'debug'\" >> own.toml", "reloaded /mnt/own.toml: log-level is debug\n");
    assert!(!log.contains("no such entry"), "{log}");
    let log =
        reload("mv log log.old; printf '[mount]\ntimeo = 5' > own.toml", "settings are unchanged: timeo: ");
    assert_eq!(log.lines().count(), 1, "{log}");
    host.shell("test ! -e other/second");
    wait_for_line("failed: no such entry");
    host.shell("umount other");
    wait_for_exit(host, "/mnt/other");
}

/// A program is killed in `close`, while no chunk server replies. Its data exist only in the mount's buffer.
fn umount_ends_the_process_after_a_flush(host: &MountNamespace, cluster: &Cluster) {
    host.shell("head -c 1000000 /dev/urandom > data; mount -t mooseng mooseng:/home other");
    let chunk_servers = [101, 102].map(|server| cluster.chunk_process(server).expect("a live process"));
    buffer_and_pause(host, &chunk_servers, &["other/flushed"]);
    host.shell("umount -l other");
    let remaining = host.processes_with("/mnt/other");
    resume(&chunk_servers);
    assert_eq!(remaining.len(), 1, "the process stays until its data are stored");
    host.wait_for_syslog(&format!("[{}]: mooseng: /mnt/other is unmounted", remaining[0].as_raw_nonzero()));
    wait_for_exit(host, "/mnt/other");
    host.shell("cmp data all/home/flushed");
}

/// Pauses the chunk servers, and leaves a copy of the file `data` at each path, only in the mount's buffer.
///
/// A mount buffers only under a delegation, which it may lack or lose on a busy machine. Its writes then wait for the
/// chunk servers, and this starts again.
fn buffer_and_pause(host: &MountNamespace, chunk_servers: &[Pid], paths: &[&str]) {
    wait_until("the mount buffers all writes", || {
        pause(chunk_servers);
        let is_buffered = paths.iter().all(|path| kill_in_close(host, path));
        if !is_buffered {
            resume(chunk_servers);
            host.shell(&format!("rm -f {}", paths.join(" ")));
        }
        is_buffered
    });
}

/// Copies the file `data`, and kills the program when it waits in `close`. Returns false if it does not get that far.
fn kill_in_close(host: &MountNamespace, path: &str) -> bool {
    let writer = KillOnDrop(host.command(&format!("exec cp data {path}")).spawn().expect("nsenter"));
    let descriptors = format!("/proc/{}/fd", writer.0.id());
    let is_open = || {
        let mut targets =
            fs::read_dir(&descriptors).expect("readdir").flatten().flat_map(|fd| fs::read_link(fd.path()));
        targets.any(|target| target.ends_with(path))
    };
    let is_written = || host.failure(&format!("test $(stat -c %s {path}) = 1000000")).0 == Some(0);
    for _ in 0..100 {
        if is_written() && !is_open() {
            return true;
        }
        std::thread::sleep(Duration::from_millis(50));
    }
    let call = fs::read_to_string(format!("/proc/{}/syscall", writer.0.id()));
    eprintln!(
        "{path}: the writer is in the system call {call:?}; {:?}",
        host.failure(&format!("ls -l {path} >&2"))
    );
    false
}

/// The soft mount is unmounted last. When it gives up, the hard one has waited longer.
#[test]
fn after_umount_a_hard_mount_keeps_its_data_until_all_servers_return() {
    if !can_mount("after_umount_a_hard_mount_keeps_its_data_until_all_servers_return") {
        return;
    }
    let (cluster, host) = (Cluster::start(), MountNamespace::create());
    let mount = |options: &str, point: &str| {
        host.shell(&format!("mkdir {point}; mount -t mooseng -o {options} {}:/ {point}", cluster.addresses()))
    };
    host.shell(&format!("cp {}/credentials/operator.pem /etc/mooseng", cluster.directory().display()));
    host.shell("head -c 1000000 /dev/urandom > data");
    mount("state=/run/state", "hard");
    mount("state=/run/state,soft,timeo=30m,log-file=/run/soft.log", "soft");
    host.shell("cp data hard/first");
    let chunk_servers = [101, 102].map(|server| cluster.chunk_process(server).expect("a live process"));
    let servers = [&chunk_servers[..], &cluster.processes()].concat();
    buffer_and_pause(&host, &chunk_servers, &["hard/kept", "soft/dropped"]);
    pause(&servers);
    host.shell("umount -ci /mnt/hard; sleep 2; umount -ci /mnt/soft");
    wait_for_exit(&host, "/mnt/soft");
    let remaining = host.processes_with("/mnt/hard");
    resume(&servers);
    let log = host.shell("cat /run/soft.log");
    assert!(log.contains("/mnt/soft/dropped: buffered data could not be stored"), "{log}");
    assert!(log.contains("files with lost data: 1"), "{log}");
    assert_eq!(remaining.len(), 1, "the process stays until its data are stored");
    wait_for_exit(&host, "/mnt/hard");
    mount("state=/run/state", "again");
    host.shell("cmp data again/kept; umount again");
    wait_for_exit(&host, "/mnt/again");
    cluster.stop();
}

fn inherited_descriptors_are_closed(host: &MountNamespace) {
    host.shell("flock /run/lock mount -t mooseng mooseng:/ other; flock -n /run/lock umount other");
    wait_for_exit(host, "/mnt/other");
}

fn a_forced_unmount_leaves_no_dead_mount(host: &MountNamespace) {
    host.shell("mount -t mooseng mooseng:/ other");
    // The open directory makes it fail with EBUSY, after the kernel has aborted the connection.
    host.failure("exec 3< other; umount -f other");
    wait_for_exit(host, "/mnt/other");
    assert_eq!(host.failure("findmnt /mnt/other").0, Some(1));
}

fn a_process_unmounts_only_its_own_mount(host: &MountNamespace) {
    let types = || host.shell("findmnt -no FSTYPE /mnt/other");
    host.shell("mount -t tmpfs tmpfs other; mount -t mooseng mooseng:/ other; umount other");
    wait_for_exit(host, "/mnt/other");
    assert_eq!(types(), "tmpfs\n");
    // The old process notices its unmount only after the next mount.
    host.shell("mount -t mooseng mooseng:/ other");
    let old = host.processes_with("/mnt/other");
    pause(&old);
    host.shell("umount -ci /mnt/other; mount -t mooseng mooseng:/ other");
    resume(&old);
    wait_until("the old process exits", || !host.processes_with("/mnt/other").contains(&old[0]));
    assert_eq!(types(), "tmpfs\nfuse.mooseng\n");
    kill_process(host.processes_with("/mnt/other")[0], Signal::TERM).expect("SIGTERM");
    wait_for_exit(host, "/mnt/other");
    assert_eq!(types(), "tmpfs\n");
}
