"""What the end-to-end scripts share: they run commands, wait for conditions, and write in the background."""
import contextlib
import errno
import fcntl
import itertools
import os
import re
import signal
import subprocess
import sys
import tempfile
import threading
import time
import traceback
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from commands import Commands

WAIT_SECONDS_MAX = 300
POSIX_SETTINGS = """
features = { posix_fallocate = {}, rename_ctime = {}, utime_now = {}, utimensat = {} }
settings = { naptime = 0.01, allow_remount = false }
dummy_auth = { entries = [["nobody", "nogroup"], ["daemon", "daemon"]] }
"""


def run(*command, **options):
    """Returns the standard output of a command that must succeed."""
    return subprocess.run(command, check=True, stdout=subprocess.PIPE, text=True, **options).stdout


def token_in(printed):
    """The token of any kind in a printed command."""
    return re.search(r"mooseng(-region)?1\.\S+", printed)[0]


def artifact(pattern):
    """That file of the release in the directory MOOSENG_ARTIFACTS. None without a release."""
    if not (directory := os.environ.get("MOOSENG_ARTIFACTS")):
        return None
    (path,) = Path(directory).glob(pattern)
    return path


def make_newer_build(binary, copy):
    """Writes a copy of the binary with the next version, and the format level for tests: see `own_levels` in its source."""
    data, mark = binary.read_bytes(), b"mooseng test level: "
    major, minor, _ = map(int, (version := Commands(binary).version().split()[1]).split("."))
    data = data.replace(f"{version} (commit".encode(), f"{major}.{(minor + 1) % 10}.0 (commit".encode())
    copy.write_bytes(data.replace(mark + b"0", mark + b"1"))
    copy.chmod(0o755)
    assert Commands(copy).version().split()[-1] != Commands(binary).version().split()[-1], "the copy has no further level"
    return copy


def check_posix(prefix, local):
    """Runs pjdfstest in a new directory. `local` is a directory of another file system."""
    (local / "settings.toml").write_text(POSIX_SETTINGS)
    # Some other lengths break the suite's arithmetic of paths.
    directory = str(prefix).ljust(36, "s")
    os.mkdir(directory)
    command = ["pjdfstest", "-c", local / "settings.toml", "-p", directory, "-s", local]
    output = subprocess.run(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True).stdout
    assert "Summary: 0 failed, " in output, (directory, re.findall(r".* FAILED\n.*", output) or output)


def check_lock_handovers(tops, settle=lambda: None):
    """Two mounts of one directory take turns. Each reads what the other has written under its exclusive lock."""
    for name in "data", "lock":
        (tops[0] / name).write_bytes(bytes(8))
    settle()
    files, lock_files = ([os.open(top / name, os.O_RDWR) for top in tops] for name in ("data", "lock"))
    ways = itertools.product([fcntl.flock, fcntl.lockf], [files, lock_files], [fcntl.LOCK_UN, fcntl.LOCK_SH], [0, 0, 1, 1])
    for number, (lock, locked, release, writer) in enumerate(ways):
        reader, record = 1 - writer, b"%08d" % number
        lock(locked[writer], fcntl.LOCK_EX)
        os.pwrite(files[writer], record, 0)
        lock(locked[writer], release)
        lock(locked[reader], fcntl.LOCK_SH)
        assert os.pread(files[reader], 8, 0) == record, (tops, lock, locked is files, release)
        for file in locked:
            lock(file, fcntl.LOCK_UN)
    for file in files + lock_files:
        os.close(file)


def error_of(call, *arguments, **options):
    """The name of the errno, or None."""
    try:
        call(*arguments, **options)
    except OSError as error:
        return errno.errorcode[error.errno]
    return None


@contextlib.contextmanager
def user(uid):
    """Acts as that user, without capabilities."""
    os.setegid(uid)
    os.seteuid(uid)
    try:
        yield
    finally:
        os.seteuid(0)
        os.setegid(0)


@contextlib.contextmanager
def frozen(*pids):
    with contextlib.ExitStack() as stopped:
        for pid in pids:
            os.kill(pid, signal.SIGSTOP)
            stopped.callback(os.kill, pid, signal.SIGCONT)
        yield


def wait_for(condition, seconds, sleep_seconds=0.2):
    """Returns the first true result of `condition`, or its last one when the time is over."""
    deadline = time.monotonic() + seconds
    while not (result := condition()) and time.monotonic() < deadline:
        time.sleep(sleep_seconds)
    return result


def wait_until(what, condition):
    """Returns the first true result of `condition`."""
    result = wait_for(condition, WAIT_SECONDS_MAX)
    assert result, f"timed out waiting until {what}"
    return result


def require(what, condition, seconds):
    """As `wait_until`, for a step without which a case cannot run."""
    if not (result := wait_for(condition, seconds)):
        raise RuntimeError(f"timed out waiting until {what}")
    return result


def report_cases(cases, *other_errors):
    """The main program of a script whose cases return a verdict and what they saw. Exits with the number of failures."""
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("terminated"))
    by_name = {case.__name__: case for case in cases}
    failures = 0
    for case in [by_name[name] for name in sys.argv[2:]] or cases:
        try:
            passed, seen = case()
        except (OSError, RuntimeError, subprocess.SubprocessError, *other_errors) as error:
            passed, seen = False, f"could not run: {error}"
        failures += not passed
        print("ok  " if passed else "FAIL", f"{case.__name__}: {seen}", flush=True)
    sys.exit(failures)


def run_cases(cases, new_cluster, seconds_max, at_once):
    """The main program of a script with the arguments BINARY [CASE...]. Exits with the number of failures."""

    def isolated(name):
        """Runs a case in new namespaces, in which all of its processes end with it. True if it passes."""
        unshare = ["unshare", "--net", "--ipc", "--pid", "--mount-proc", "--kill-child"]
        # The shell stays, and reaps orphans.
        case = ["bash", "-c", '"$@"; exit', "-", sys.executable, *sys.argv[:2], "--inside", name]
        with tempfile.TemporaryFile("w+") as log:
            command = ["timeout", "-s", "KILL", str(seconds_max), *unshare, *case]
            passed = subprocess.run(command, stderr=log).returncode == 0
            log.seek(0)
            print(f"ok    {name}" if passed else f"FAIL  {name}:\n{log.read()[-8_000:]}", flush=True)
        return passed

    if sys.argv[2:3] != ["--inside"]:
        sys.exit(list(ThreadPoolExecutor(at_once).map(isolated, sys.argv[2:] or cases)).count(False))
    run("ip", "link", "set", "lo", "up")
    with new_cluster() as cluster:
        try:
            cases[sys.argv[3]](cluster)
        except Exception:
            # Before the cleanup, which may hang after a failure.
            traceback.print_exc()
            sys.exit(1)


class Writer(threading.Thread):
    """Calls `step` with 0, 1, 2 and so on, until it is stopped or a step fails."""

    def __init__(self, step, sleep_seconds=0.1):
        super().__init__(daemon=True)
        self.step, self.sleep_seconds = step, sleep_seconds
        self.done, self.error, self.stopped = 0, None, False
        self.start()

    def run(self):
        try:
            while not self.stopped:
                self.step(self.done)
                self.done += 1
                time.sleep(self.sleep_seconds)
        except Exception as error:
            self.error = error

    def wait_for_progress(self, steps):
        """Waits for this many further steps. Raises the error of a failed step."""
        goal = self.done + steps
        wait_until("a writer makes progress", lambda: self.error or self.done >= goal)
        if self.error:
            raise self.error

    def finish(self, steps=0):
        """Stops after this many further steps. Returns how many it has taken in all."""
        self.wait_for_progress(steps)
        self.stopped = True
        self.join()
        if self.error:
            raise self.error
        return self.done


class Stopwatch:
    """Remembers the longest of the calls that it has timed."""

    def __init__(self):
        self.seconds_max = 0.0

    def time(self, call, *arguments):
        began = time.monotonic()
        result = call(*arguments)
        self.seconds_max = max(self.seconds_max, time.monotonic() - began)
        return result

    def reset(self):
        """Returns the longest time since the last reset."""
        seconds, self.seconds_max = self.seconds_max, 0.0
        return seconds
