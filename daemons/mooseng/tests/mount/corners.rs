//! What containers, daemons and users other than root expect of a mount.

use super::namespace::MountNamespace;
use super::page_cache::run_script;
use super::programs::installed;
use super::{ExtraMount, Mounted, can_mount, groups, pause, resume};
use crate::support::KillOnDrop;
use crate::{CHUNKS, chunk_port, free_port};
use rustix::process::{Pid, Signal, kill_process};
use std::io::{BufRead, BufReader, Write};
use std::process::{Command, Stdio};
use std::time::Duration;

fn run_corners(case: &str, options: &[&str]) {
    if !installed(case, &["python3", "setcap"]) {
        return;
    }
    let Some(mounted) = Mounted::start_with(case, CHUNKS, options) else { return };
    let second = ExtraMount::start(&mounted.cluster, &[]);
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/../tests/programs/corners.sh");
    let detach = "findmnt -rno TARGET -t fuse,fuse.mooseng,fuseblk.mooseng | grep -Fxv -e $(pwd -P) -e $1 \
        | xargs -rn1 umount -lci";
    // The script's mount namespaces would keep the mounts of other tests alive.
    mounted
        .shell(&format!("unshare -m sh -c '{detach}; \"$0\" . $1' '{script}' {} >&2", second.point.as_str()));
    drop(second);
    mounted.stop();
}

#[test]
fn corner_cases_pass() {
    run_corners("corner_cases_pass", &[]);
}

#[test]
fn corner_cases_pass_with_several_groups() {
    run_corners("corner_cases_pass_with_several_groups", &groups::OPTIONS);
}

#[test]
fn a_revoked_permission_is_not_taken_for_a_capability() {
    let case = "a_revoked_permission_is_not_taken_for_a_capability";
    if !installed(case, &["python3", "setfacl"]) {
        return;
    }
    let Some(mounted) = Mounted::start(case) else { return };
    let here = ExtraMount::start_stoppable(&mounted.cluster, &[]);
    run_script(
        "revoked_access.py",
        &[here.point.as_str(), mounted.point.as_str(), &here.process.id().to_string()],
    );
    drop(here);
    mounted.stop();
}

/// Calls the C library directly, because Python would hide EINTR.
const DAEMON: &str = "
import ctypes, os, signal, sys
signal.signal(signal.SIGHUP, lambda *_: None)
file = os.open(sys.argv[1], os.O_WRONLY | os.O_CREAT)
libc = ctypes.CDLL(None)
input('open\\n')
print(libc.write(file, b'data', 4), getattr(libc, sys.argv[1])(file))";

#[test]
fn a_handled_signal_fails_no_call() {
    let Some(mounted) = Mounted::start("a_handled_signal_fails_no_call") else { return };
    let servers = mounted.cluster.processes();
    for call in ["fsync", "close"] {
        let mut command = Command::new("python3");
        command.args(["-Ic", DAEMON, call]).current_dir(mounted.point.path());
        let mut daemon =
            KillOnDrop(command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().expect("python3"));
        let mut lines = BufReader::new(daemon.0.stdout.take().expect("piped")).lines().map_while(Result::ok);
        assert_eq!(lines.next().as_deref(), Some("open"));
        pause(&servers);
        writeln!(daemon.0.stdin.take().expect("piped")).expect("write");
        for _ in 0..10 {
            kill_process(Pid::from_child(&daemon.0), Signal::HUP).expect("SIGHUP");
            std::thread::sleep(Duration::from_millis(100));
        }
        resume(&servers);
        assert_eq!(lines.next().as_deref(), Some("4 0"), "write and {call}");
    }
    mounted.stop();
}

const LOCKER: &str = r#"
import fcntl, signal, sys
first, second = open("file", "w"), open("file", "w")
fcntl.flock(first, fcntl.LOCK_EX)
fcntl.lockf(second, fcntl.LOCK_EX | fcntl.LOCK_NB)
signal.signal(signal.SIGALRM, lambda *_: sys.exit(0))
signal.alarm(1)
fcntl.flock(second, fcntl.LOCK_EX)
sys.exit(1)"#;

/// The mount of a container's storage driver cannot see its callers in /proc.
#[test]
fn locks_work_outside_the_pid_namespace_of_the_mount() {
    let Some(mounted) = Mounted::start("locks_work_outside_the_pid_namespace_of_the_mount") else { return };
    MountNamespace::create().shell(&format!(
        "mkdir m; mkfifo ready
         unshare -pf mooseng mount --metadata {} --credential {}/credentials/operator*.pem m >ready 2>log &
         read line <ready; cd m; python3 -c '{LOCKER}'",
        mounted.cluster.addresses(),
        mounted.cluster.directory().display()
    ));
    mounted.stop();
}

/// Waits in `old` until 2 s pass without a listing of /proc. Then the mount at `argv[1]` moves that directory.
const IDLER: &str = r#"
import ctypes, os, select, sys, time
libc, IN_OPEN, deadline = ctypes.CDLL(None), 0x20, time.monotonic() + 60
events = libc.inotify_init()
assert libc.inotify_add_watch(events, b"/proc", IN_OPEN) > 0
os.listdir("/proc")
assert os.read(events, 4096)
while select.select([events], [], [], 2)[0]:
    assert os.read(events, 4096) and time.monotonic() < deadline, "the scans go on"
os.rename(f"{sys.argv[1]}/old", f"{sys.argv[1]}/new")
while not os.getcwd().endswith("new"):
    assert time.monotonic() < deadline, "no scan follows the move"
    time.sleep(0.1)"#;

#[test]
fn an_idle_mount_scans_no_processes() {
    let Some(mounted) = Mounted::start("an_idle_mount_scans_no_processes") else { return };
    MountNamespace::create().shell(&format!(
        "mount -t proc proc /proc; mkdir here there
         for point in here there; do mount -t mooseng {}:/ $point; done
         mkdir here/old; cd here/old; python3 -Ic '{IDLER}' /mnt/there",
        mounted.cluster.addresses()
    ));
    mounted.stop();
}

/// `$1` and `$2` are the first ports of the metadata servers and the chunk servers.
const ORDINARY_USER: &str = r#"
    cd; mkfifo ready
    mooseng up --servers 1 --chunks 2 --port $1 --chunk-port $2 >ready 2>log &
    exec 3<ready
    grep -m1 mounted <&3 | grep -q "^mounted at" || { echo "up has not mounted" >&2; exit 1; }
    (cd mooseng-data/mount; git init -q; echo hello >file; git add file; git -c user.name=a -c user.email=a@b commit -qm a)
    token=$(mooseng export create own / rw --metadata 127.0.0.1:$1 | grep -o "mooseng1[.][^ ]*")
    mkdir second; mooseng mount $token second --background --log-file second.log >/dev/null
    git -C second show HEAD:file
    ls .config/mooseng/mount.pem
    fusermount3 -u second
    kill $!; wait
    ls -A mooseng-data/mount"#;

#[test]
fn an_ordinary_user_starts_and_mounts_a_cluster() {
    let case = "an_ordinary_user_starts_and_mounts_a_cluster";
    if !can_mount(case) || !installed(case, &["fusermount3", "git"]) {
        return;
    }
    let port = free_port();
    // The namespace has a device node of its own.
    let printed = MountNamespace::create().shell(&format!(
        "chmod 666 /dev/fuse; install -d -o 65534 home
         mountpoint -q /sys/fs/fuse/connections || mount -t fusectl fusectl /sys/fs/fuse/connections
         env -i HOME=/mnt/home PATH=/sbin:/bin setpriv --reuid 65534 --regid 65534 --clear-groups \
         sh -euc '{ORDINARY_USER}' user {port} {}",
        chunk_port(port)
    ));
    assert_eq!(printed, "hello\n.config/mooseng/mount.pem\n");
}
