#!/usr/bin/env python3
"""mounts.py MOOSENG [CASE...]: what write-behind and the caches do to mounts that share a cluster. Run as root.

Each case starts its own cluster with `mooseng up`, and prints `ok` or `FAIL` with what it saw.
The exit status is the number of failures. In the environment, WRITE_BEHIND=off runs the cases without write-behind.
MOOSENG_SNAPSHOTS=1 takes a snapshot every 10 s.
"""
import concurrent.futures
import contextlib
import ctypes
import errno
import multiprocessing
import os
import random
import signal
import subprocess
import sys
import threading
import time
from pathlib import Path

sys.dont_write_bytecode = True
sys.path.append(str(Path(__file__).resolve().parents[1]))
from cluster import RunningCluster
from harness import error_of, frozen, report_cases

WRITE_BEHIND = os.environ.get("WRITE_BEHIND", "on")
LIBC = ctypes.CDLL(None, use_errno=True)


class PausableCluster(RunningCluster):
    """Four groups. A case can pause the metadata servers or a mount."""

    def set_up(self):
        self.up_flags["groups"] = 4
        super().set_up()
        if os.environ.get("MOOSENG_SNAPSHOTS"):
            self.snapshot_schedule("/", keep="10s=3")

    def mount(self, export=None):
        return super().mount(export, write_behind=WRITE_BEHIND)

    def frozen(self, point):
        return frozen(self.mounts[point].pid)

    @contextlib.contextmanager
    def metadata_paused(self, seconds):
        """Stops the metadata servers, and lets them go on in the background after that time."""
        self.signal_servers("meta", signal.SIGSTOP)
        timer = threading.Timer(seconds, self.signal_servers, ["meta", signal.SIGCONT])
        timer.start()
        try:
            yield
        finally:
            timer.join()


def sync(point):
    return subprocess.run(["sync", point], capture_output=True).returncode == 0


def obtain(*directories):
    """Changes directories often enough for their delegations."""
    for _ in range(8):
        for directory in directories:
            os.makedirs(directory, exist_ok=True)
            os.mknod(directory / "warm")
            os.unlink(directory / "warm")
        time.sleep(0.1)


def write_files(directory, count):
    """The names of the files whose `close` has succeeded."""
    names = [f"file{number}" for number in range(count)]
    return {name for name in names if not error_of((directory / name).write_bytes, b"contents")}


def link_threads(top, threads):
    """Threads that link fresh files into other directories, as a package manager does from its cache."""
    for number in range(800):
        os.makedirs(top / f"target/{number}")
    for number in range(800):
        os.makedirs(top / f"source/{number}")
        os.mknod(top / f"source/{number}/file")
    # On a slow machine, the first directories are idle by now.
    with concurrent.futures.ThreadPoolExecutor(8) as pool:
        for name in "second", "third":
            list(pool.map(os.mknod, [top / f"source/{number}/{name}" for number in range(800)]))
    start = threading.Event()

    def work(first):
        start.wait()
        for number in range(first, 800, threads):
            os.link(top / f"source/{number}/file", top / f"target/{number}/file")

    workers = [threading.Thread(target=work, args=[first]) for first in range(threads)]
    for worker in workers:
        worker.start()
    return start, workers


def parallel_links_stall():
    """200 threads make 800 hard links between directories in a few seconds, also if the servers pause for 0.2 s."""
    with PausableCluster() as cluster:
        start, workers = link_threads(cluster.mount() / "a/b/c", 200)
        began = time.monotonic()
        with cluster.metadata_paused(0.2):
            start.set()
        for worker in workers:
            worker.join()
        seconds = time.monotonic() - began
        return seconds < 5, f"the links take {seconds:.1f} s"


def parallel_links_lose_files():
    """A mount that is busy with hard links does not lose the closed files of another program."""
    with PausableCluster() as cluster:
        first, second = cluster.mount(), cluster.mount()
        for attempt in range(3):
            top = f"{attempt}/b/c"
            start, workers = link_threads(first / top, 800)
            obtain(first / top / "log")
            sync(first)
            with cluster.metadata_paused(0.2):
                start.set()
            time.sleep(0.5)
            written = write_files(first / top / "log", 10)
            began = time.monotonic()
            lost = written - set(os.listdir(second / top / "log"))
            seconds = time.monotonic() - began
            for worker in workers:
                worker.join()
            if lost:
                break
        return not lost, f"{len(lost)} of {len(written)} closed files are lost; `ls` on another mount waits {seconds:.1f} s"


def chmod_loses_other_files():
    """A directory that an operator closes to an export costs no files in other directories."""
    with PausableCluster() as cluster:
        operator = cluster.mount() / "export"
        for directory in "", "home", "home/anna":
            os.mkdir(operator / directory)
            os.chmod(operator / directory, 0o777)
        client = cluster.mount("/export")
        obtain(client / "home/anna/work", client / "home/bob")
        work = os.open(client / "home/anna/work", os.O_RDONLY)
        sync(client)
        os.chmod(operator / "home/anna", 0o700)
        time.sleep(2)
        os.mknod(client / "home/bob/before")
        sync(client)
        refusal = error_of(os.mknod, "late", dir_fd=work)
        written = write_files(client / "home/bob", 10)
        lost = written - set(os.listdir(operator / "home/bob"))
        os.close(work)
        seen = f"a create below the closed directory gives {refusal or 'no error'}"
        return refusal and not lost, f"{seen}; {len(lost)} of {len(written)} closed files in another directory are lost"


def rename_succeeds_twice():
    """If two mounts rename a file to the same new name, as two workers of a queue do, only one succeeds."""

    def claim(top, barrier, wins):
        for number in range(len(wins)):
            barrier.wait()
            time.sleep(random.random() * random.choice([0.002, 0.01]))
            wins[number] = not error_of(os.rename, top / f"new/{number}", top / f"taken/{number}")

    with PausableCluster() as cluster:
        tops = [cluster.mount() / "a/queue" for _ in range(2)]
        for name in "new", "taken":
            os.makedirs(tops[0] / name)
        wins = [multiprocessing.Array("b", 1500) for _ in tops]
        for number in range(1500):
            os.mknod(tops[0] / f"new/{number}")
        barrier = multiprocessing.Barrier(2)
        workers = [multiprocessing.Process(target=claim, args=[top, barrier, own]) for top, own in zip(tops, wins)]
        for worker in workers:
            worker.start()
        for worker in workers:
            worker.join()
        twice = sum(one and other for one, other in zip(*wins))
        return not twice, f"both renames succeed for {twice} of 1,500 files"


def frozen_mount_loses_files():
    """A mount that freezes while another lists its directory commits its files when it goes on."""
    with PausableCluster() as cluster:
        first, second = cluster.mount(), cluster.mount()
        for attempt in range(6):
            job = f"{attempt}/b/c/job"
            obtain(first / job)
            descriptor = os.open(first / job, os.O_RDONLY)
            sync(first)
            # The first batch waits at the servers, and the others in the mount.
            with cluster.metadata_paused(0.9):
                for name in "first", "second":
                    os.mknod(name, dir_fd=descriptor)
                    time.sleep(0.05)
                with cluster.frozen(first):
                    os.listdir(second / job)
            time.sleep(2)
            results = [sync(first), sync(first)]
            os.close(descriptor)
            if lost := {"first", "second"} - set(os.listdir(second / job)):
                break
        other, own = ("succeeds" if result else "fails" for result in results)
        return not lost, f"a job loses {len(lost)} of 2 files; another job's sync {other}, and then its own {own}"


def handle_of_new_file():
    """The handle of a new file opens on another mount."""
    with PausableCluster() as cluster:
        first, second = cluster.mount(), os.open(cluster.mount(), os.O_RDONLY)
        errors = []
        for number in range(50):
            path = first / f"a/b/{number}/file"
            os.makedirs(path.parent)
            path.write_bytes(b"contents")
            handle = ctypes.create_string_buffer((128).to_bytes(4, sys.byteorder), 136)
            if LIBC.name_to_handle_at(-100, bytes(path), handle, ctypes.byref(ctypes.c_int()), 0):
                raise OSError(ctypes.get_errno(), "name_to_handle_at")
            if (descriptor := LIBC.open_by_handle_at(second, handle, os.O_RDONLY)) < 0:
                errors.append(errno.errorcode[ctypes.get_errno()])
            else:
                os.close(descriptor)
        os.close(second)
        return not errors, f"{len(errors)} of 50 handles fail {' '.join(set(errors))}".strip()


def stale_name_in_large_directory():
    """After `ls -l` of 40,000 files, a mount still sees at once that another one creates a file there."""
    with PausableCluster() as cluster:
        first, second = cluster.mount() / "a/b/c", cluster.mount() / "a/b/c"
        os.makedirs(first)
        for number in range(40000):
            os.mknod(first / f"file{number}")
        misses, longest = 0, 0
        for name in "zz0", "zz1", "zz2":
            time.sleep(1.5)
            for entry in os.scandir(second):
                entry.stat()
            os.path.exists(second / name)
            os.mknod(first / name)
            began = time.monotonic()
            if not os.path.exists(second / name):
                while not os.path.exists(second / name):
                    time.sleep(0.002)
                misses, longest = misses + 1, max(longest, time.monotonic() - began)
        return not misses, f"{misses} of 3 new files give ENOENT on the other mount, for up to {longest:.2f} s"


def lock_file_has_two_owners():
    """If another mount takes a lock file while its owner's mount is frozen, the first owner's writes fail."""
    with PausableCluster() as cluster:
        first, second = cluster.mount(), cluster.mount()
        obtain(first / "a/b/c")
        guarded = os.open(first / "a/guarded", os.O_CREAT | os.O_WRONLY)
        sync(first)

        def lock(point):
            os.close(os.open(point / "a/b/c/lock", os.O_CREAT | os.O_EXCL))

        with cluster.metadata_paused(0.3):
            os.mknod(first / "a/b/c/other")
            time.sleep(0.05)
            lock(first)
            with cluster.frozen(first):
                refusal = error_of(lock, second)
        time.sleep(2)
        fence = error_of(os.write, guarded, b"x") or error_of(os.fsync, guarded)
        error_of(os.close, guarded)
        seen = f"the second O_EXCL gives {refusal or 'no error'}, and the first owner's write {fence or 'no error'}"
        return refusal == "EEXIST" or fence is not None, seen


def dead_mount_blocks_slot_moves():
    """A dead mount delays a slot move by 5 s, as groups.md says."""
    with PausableCluster() as cluster:
        first = cluster.mount()
        for name in "busy", "other":
            os.mkdir(first / name)
            cluster.slot_move(f"/{name}", to=2)
        obtain(first / "busy")
        sync(first)
        cluster.mounts[first].kill()
        began, failure = time.monotonic(), ""
        while time.monotonic() < began + 100:
            if not (done := cluster.slot_move.attempt("/other", to=3)).returncode:
                break
            failure = f", and fails meanwhile with `{done.stderr.split(': ')[-1].strip()}`"
        seconds = time.monotonic() - began
        return seconds < 15, f"the move of another directory's slot takes {seconds:.0f} s{failure}"


def put(path, data, flags=os.O_TRUNC):
    with open(os.open(path, os.O_WRONLY | os.O_CREAT | flags, 0o644), "wb", 0) as file:
        file.write(data)
        os.fsync(file.fileno())


def contents(top):
    return {str(path.relative_to(top)): path.read_bytes() for path in top.rglob("*") if path.is_file()}


class NoLateChange(RuntimeError):
    pass


def race(cluster, first, second, queued, meanwhile):
    """`first` queues changes in a directory with the file `f`, and freezes while `second` works there. Returns its path."""
    for attempt in range(5):
        job = f"{attempt}/b/c"
        obtain(first / job)
        (first / job / "f").write_bytes(b"old;")
        sync(first)
        obtain(first / job)
        contents(first / job)
        sync(first)
        with cluster.metadata_paused(0.7):
            os.mknod(first / job / "sent")
            time.sleep(0.05)
            os.mknod(first / job / "queued")
            queued(first / job)
            with cluster.frozen(first):
                if is_late := "queued" not in os.listdir(second / job):
                    meanwhile(second / job)
        if is_late:
            time.sleep(3)
            return job
    raise NoLateChange("no change was late")


def late_change_keeps_synced_data(queued, kept):
    with PausableCluster() as cluster:
        first, second = cluster.mount(), cluster.mount()
        race(cluster, first, second, queued, lambda job: put(job / "f", b"PRECIOUS"))
        synced, files = sync(first), contents(second)
        return not synced and kept <= set(files.values()), f"sync succeeds: {synced}; {files}"


def late_unlink():
    """A late unlink does not remove what another mount has written meanwhile."""
    return late_change_keeps_synced_data(lambda job: os.unlink(job / "f"), {b"PRECIOUS"})


def late_rename():
    """A late rename does not replace what another mount has written meanwhile."""
    def save(job):
        (job / "new").write_bytes(b"saved")
        os.rename(job / "new", job / "f")
    return late_change_keeps_synced_data(save, {b"PRECIOUS", b"saved"})


def late_chmod():
    """A late chmod does not open a file that another mount has closed meanwhile."""
    def hide(job):
        os.chmod(job / "f", 0o600)
        put(job / "f", b"SECRET")
    with PausableCluster() as cluster:
        first, second = cluster.mount(), cluster.mount()
        file = second / race(cluster, first, second, lambda job: os.chmod(job / "f", 0o664), hide) / "f"
        synced, mode = sync(first), file.stat().st_mode & 0o777
        return mode == 0o600 and not synced, f"sync succeeds: {synced}; {file.read_bytes()} has mode {mode:o}"


def lock_taken_and_released():
    """The owner of a lock file is also fenced if the other mount has already released it again."""
    def lock(job):
        os.close(os.open(job / "lock", os.O_CREAT | os.O_EXCL))
    def update(job):
        lock(job)
        put(second / "guarded", b"B")
        os.unlink(job / "lock")
    with PausableCluster() as cluster:
        first, second = cluster.mount(), cluster.mount()
        put(first / "guarded", b"0")
        guarded = os.open(first / "guarded", os.O_WRONLY)
        job = race(cluster, first, second, lock, update)
        error = error_of(os.write, guarded, b"A") or error_of(os.fsync, guarded) or error_of(os.unlink, first / job / "lock")
        error_of(os.close, guarded)
        return error, f"the first owner gets {error}; file: {(second / 'guarded').read_bytes()}"


def lost_and_found_is_taken():
    """Another user cannot make a mount drop files by taking a name in lost+found."""
    with PausableCluster() as cluster:
        first, second = cluster.mount(), cluster.mount()
        second.chmod(0o1777)
        subprocess.run(["mkdir", "-p", "lost+found/0"], cwd=second, user=65534, check=True)
        race(cluster, first, second, lambda job: (job / "g").write_bytes(b"PRECIOUS"), lambda job: put(job / "g", b"x"))
        synced, files = sync(first), contents(second)
        return b"PRECIOUS" in files.values(), f"sync succeeds: {synced}; {files}"


def quota_of_export():
    """A queued file survives if another mount has used up the quota of its export."""
    def fill(job):
        for number in range(3000):
            if error_of(os.mknod, job / f"fill{number}"):
                break
    with PausableCluster() as cluster:
        second = cluster.mount() / "export"
        second.mkdir()
        second.chmod(0o777)
        cluster.quota_set("/export", inodes=1000)
        first = cluster.mount("/export")
        file = second / race(cluster, first, second, lambda job: (job / "g").write_bytes(b"PRECIOUS"), fill) / "g"
        synced, found = sync(first), file.exists() and file.read_bytes()
        return synced and found == b"PRECIOUS", f"sync succeeds: {synced}; the file has {found}"


def unrelated_names_are_no_conflict():
    """Late changes that build on each other all succeed, without a fence, if another mount has used only other names."""
    def save(job):
        for data in b"first", b"second":
            with open(job / "new", "xb") as file:
                file.write(data)
            os.chmod(job / "new", 0o666)
            os.rename(job / "new", job / "f")
    def visit(job):
        put(job / "other", b"B", os.O_EXCL)
        os.unlink(job / "other")
    with PausableCluster() as cluster:
        first, second = cluster.mount(), cluster.mount()
        log = os.open(first / "log", os.O_CREAT | os.O_WRONLY)
        file = second / race(cluster, first, second, save, visit) / "f"
        error = error_of(os.write, log, b"A") or error_of(os.fsync, log)
        error_of(os.close, log)
        synced, found = sync(first), file.read_bytes()
        return synced and not error and found == b"second", f"sync succeeds: {synced}; a write gets {error}; {found}"


def no_change_is_late():
    """Without write-behind, other mounts see every change of a mount that has frozen."""
    with PausableCluster() as cluster:
        try:
            job = race(cluster, cluster.mount(), cluster.mount(), lambda job: None, lambda job: None)
        except NoLateChange as error:
            return True, error
        return False, f"a change in {job} was late"


CASES = [
    parallel_links_lose_files,
    parallel_links_stall,
    chmod_loses_other_files,
    rename_succeeds_twice,
    frozen_mount_loses_files,
    handle_of_new_file,
    stale_name_in_large_directory,
    lock_file_has_two_owners,
    dead_mount_blocks_slot_moves,
]
LATE_CASES = [
    late_unlink,
    late_rename,
    late_chmod,
    lock_taken_and_released,
    lost_and_found_is_taken,
    quota_of_export,
    unrelated_names_are_no_conflict,
]
CASES += [no_change_is_late] if WRITE_BEHIND == "off" else LATE_CASES

if __name__ == "__main__":
    report_cases(CASES)
