"""sync.py SERVERS CHUNKS [CASE...]: `sync`, `syncfs` and `umount` store buffered data, and leave nothing behind.

CHUNKS are the processes of all chunk servers, with commas. Needs the private namespace of namespace.rs.
"""
import contextlib
import errno
import glob
import itertools
import os
import re
import select
import signal
import subprocess
import sys
import time
from pathlib import Path

SERVERS, CHUNKS = sys.argv[1], [int(process) for process in sys.argv[2].split(",")]
DATA = os.urandom(200_000)
WAIT_SECONDS_MAX = 120
HAS_SYNCFS = [int(part) for part in re.findall(r"\d+", os.uname().release)] >= [6, 18]
LOG = Path("/run/mount.log")
# Holds a file open until it is killed. Each close would store the data, also that by a child process.
WRITER = "import os, sys; file = os.open(sys.argv[1], os.O_CREAT | os.O_WRONLY); print(flush=True)\n" \
    f"os.write(file, sys.stdin.buffer.read({len(DATA)})); os.close(1); sys.stdin.read(); os.close(file)"


def shell(script):
    return subprocess.run(["sh", "-ec", script], check=True, stdout=subprocess.PIPE, text=True).stdout.strip()


def wait_until(what, condition):
    deadline = time.monotonic() + WAIT_SECONDS_MAX
    while not condition():
        assert time.monotonic() < deadline, f"timed out waiting until {what}"
        time.sleep(0.05)


def mount(syncfs, *prefix):
    LOG.write_text("")
    command = [*prefix, "mooseng", "mount", f"{SERVERS}:/", "/mnt/here", "--log-file", LOG]
    process = subprocess.Popen(command, stdout=subprocess.PIPE, env={**os.environ, "MOOSENG_MOUNT_SYNCFS": syncfs})
    assert process.stdout.readline().startswith(b"mounted")
    return process


def signal_chunk_servers(number):
    for process in CHUNKS:
        os.kill(process, number)


def buffer_data(name):
    """Stops the chunk servers, and returns a program whose data are only in the mount's buffer."""
    for _ in range(20):
        command = [sys.executable, "-Ic", WRITER, f"/mnt/here/{name}"]
        writer = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE)
        writer.stdout.readline()
        signal_chunk_servers(signal.SIGSTOP)
        writer.stdin.write(DATA)
        writer.stdin.flush()
        if select.select([writer.stdout], [], [], 5)[0]:
            return writer
        # A new or busy mount may lack the delegation.
        signal_chunk_servers(signal.SIGCONT)
        writer.kill()
        writer.wait()
        os.unlink(f"/mnt/here/{name}")
    raise AssertionError("the mount buffers nothing")


def stores_data(command, syncfs):
    """The command waits for the chunk servers, and the data survive a kill right after it."""
    # A killed mount keeps its leases for a while, so each case has a directory of its own.
    name = f"{case.__name__}/file"
    process = mount(syncfs)
    writer = buffer_data(name)
    if command.startswith("umount"):
        writer.stdin.close()
        wait_until("the writer waits in close", lambda: not os.path.lexists(f"/proc/{writer.pid}/fd/3"))
        writer.kill()
        writer.wait()
    call = subprocess.Popen(command.split())
    time.sleep(0.5)
    assert call.poll() is None, f"{command} does not wait"
    signal_chunk_servers(signal.SIGCONT)
    assert call.wait(WAIT_SECONDS_MAX) == 0
    for each in (process, writer):
        each.kill()
        each.wait()
    assert ("use `sync /mnt/here`" in LOG.read_text()) == (syncfs == "false"), LOG.read_text()
    shell("umount -cilq /mnt/here || true")
    stored.append(name)


def sync_of_the_root():
    stores_data("sync /mnt/here", "false")


def umount_by_statfs():
    stores_data("umount /mnt/here", "false")


def umount_with_the_helper():
    stores_data("umount -c /mnt/here", "false")


def syncfs():
    stores_data("sync -f /mnt/here", "true")


def sync():
    stores_data("sync", "true")


def umount_without_the_helper():
    stores_data("umount -ci /mnt/here", "true")


@contextlib.contextmanager
def data_over_quota():
    """Buffers a write that a quota will refuse. Its file must report that, whichever call has done so before."""
    shell(f"mooseng quota set /{case.__name__} --bytes 1K --metadata {SERVERS} --timeout 5m")
    file = os.open(f"/mnt/here/{case.__name__}/file", os.O_CREAT | os.O_WRONLY)
    # Without a delegation, the write itself fails.
    wait_until("the mount buffers a write", lambda: not exceeds_quota(os.pwrite, file, b"far", 1 << 20))
    yield
    assert exceeds_quota(os.fsync, file)
    os.close(file)


def exceeds_quota(call, *arguments):
    try:
        call(*arguments)
    except OSError as error:
        assert error.errno == errno.EDQUOT, error
        return True
    return False


def an_earlier_loss_is_reported_once():
    process = mount(str(HAS_SYNCFS).lower())
    for command in ["sync", *["sync -f"] * HAS_SYNCFS, "umount -c"]:
        with data_over_quota():
            # A program that syncs its directory neither gets the error nor hides it.
            root = os.open("/mnt/here", os.O_RDONLY)
            os.fsync(root)
            os.close(root)
        call = subprocess.run([*command.split(), "/mnt/here"], stderr=subprocess.PIPE, text=True)
        assert call.returncode != 0 and "quota exceeded" in call.stderr, call
        shell("sync /mnt/here")
    process.wait(WAIT_SECONDS_MAX)


def loop_devices(process):
    """The mount names the backing file after its process."""
    found = []
    for path in glob.glob("/sys/block/loop*/loop/backing_file"):
        with contextlib.suppress(OSError):
            found += re.findall(rf"memfd:mooseng-{process}\b", Path(path).read_text())
    return found


def fstab_lines_are_mounted_once():
    for source in ("mooseng:/", f"mooseng:/{case.__name__}"):
        Path("/etc/fstab").write_text(f"{source} /mnt/here mooseng metadata={SERVERS},syncfs,nodev,log-file={LOG} 0 0\n")
        shell("mount -a; mount -a; : >/etc/fstab; mount -o remount,ro here")
        shown = shell("findmnt -rno SOURCE,FSTYPE,VFS-OPTIONS here")
        assert shown == f"{source.rstrip('/')} fuseblk.mooseng ro,nodev,relatime", shown
        shell("umount here")


def each_end_frees_the_loop_device():
    for number in (signal.SIGTERM, signal.SIGKILL):
        process = mount("true")
        assert loop_devices(process.pid)
        process.send_signal(number)
        process.wait(WAIT_SECONDS_MAX)
        if number == signal.SIGKILL:
            shell("sync; umount here")
        wait_until("the device is detached", lambda: not loop_devices(process.pid))


def the_last_process_of_a_namespace_can_die():
    """Its exit unmounts, and must not wait for its own reply."""
    process = mount("true", "unshare", "--mount")
    watchdog = int(shell(f"pgrep -P {process.pid}"))
    with open(f"/proc/{watchdog}/fd/1", "w") as abort:
        # That ends the watchdog without a successor.
        os.kill(watchdog, signal.SIGUSR1)
        wait_until("the watchdog has ended", lambda: "no watchdog" in LOG.read_text())
        process.kill()
        try:
            process.wait(WAIT_SECONDS_MAX)
        finally:
            abort.write("1")
    wait_until("the device is detached", lambda: not loop_devices(process.pid))


def waits_for_a_page(process):
    for path in glob.glob(f"/proc/{process.pid}/task/*/wchan"):
        with contextlib.suppress(OSError):
            if re.search("folio|page", Path(path).read_text()):
                return True
    return False


def a_kill_during_a_recall_needs_no_watchdog():
    """As when a container is killed. The notification waits for a page whose read waits for the chunk servers."""
    process = mount("false")
    # The watchdog starts as setpriv, and may become a shell only after the mount is ready.
    search = f"pgrep -x -P {process.pid} sh"
    wait_until("the watchdog runs", lambda: shell(f"{search} || true"))
    watchdog = int(shell(search))
    try:
        # A recall waits only for a read that has just begun, so this may take several files.
        for number in itertools.count():
            assert number < 200, "no notification waits for a page"
            name = f"{case.__name__}/{number}"
            signal_chunk_servers(signal.SIGCONT)
            Path("/mnt/here", name).write_bytes(DATA)
            with open(f"/mnt/here/{name}", "rb") as file:
                os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
                signal_chunk_servers(signal.SIGSTOP)
                os.posix_fadvise(file.fileno(), 0, 4096, os.POSIX_FADV_WILLNEED)
                os.truncate(f"/mnt/there/{name}", 1 << 20)
            if waits_for_a_page(process):
                break
        os.kill(watchdog, signal.SIGSTOP)
        wait_until("the watchdog has stopped", lambda: ") T " in Path(f"/proc/{watchdog}/stat").read_text())
        process.kill()
        process.wait(WAIT_SECONDS_MAX)
    finally:
        with contextlib.suppress(ProcessLookupError):
            os.kill(watchdog, signal.SIGCONT)
    signal_chunk_servers(signal.SIGCONT)
    shell("umount -cil /mnt/here")


CASES = [
    an_earlier_loss_is_reported_once, sync_of_the_root, umount_by_statfs, umount_with_the_helper,
    a_kill_during_a_recall_needs_no_watchdog,
]
if HAS_SYNCFS:
    CASES += [
        syncfs, sync, umount_without_the_helper, fstab_lines_are_mounted_once, each_end_frees_the_loop_device,
        the_last_process_of_a_namespace_can_die,
    ]
else:
    print("LEFT OUT: the cases with syncfs need Linux 6.18")

shell(f"""mkdir here there; mount -t mooseng {SERVERS}:/ there; umount -l /dev
    for helper in mount.fuseblk umount.fuse umount.fuseblk; do ln -sf mooseng /sbin/$helper.mooseng; done""")
stored = []
for case in CASES:
    os.mkdir(f"/mnt/there/{case.__name__}")
try:
    for case in [globals()[case] for case in sys.argv[3:]] or CASES:
        case()
finally:
    signal_chunk_servers(signal.SIGCONT)
for name in stored:
    assert Path("/mnt/there", name).read_bytes() == DATA
