"""Mapped files whose contents another region changes."""
import errno
import mmap
import os
import shlex
import signal
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor

from federation import refusal, write
from harness import wait_until

PAGE = mmap.PAGESIZE
# Maps a file, and reads it before and after a line of input.
READER = """
import mmap, os, resource, sys
resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
view = mmap.mmap(os.open(sys.argv[1], os.O_RDWR), 0)
os.write(1, view[:1]); input(); os.write(1, view[:1])
"""


def replaced_pages(regions):
    """Old descriptors and mappings of a replaced file never show the pages of the new version."""
    regions.start()
    here, there = (regions.path(region, "shared/file") for region in ("r1", "r2"))
    write(here, bytes(PAGE))
    regions.sync("shared")
    for loser, winner in (b"a", b"b"), (b"c", b"d"):
        regions.wan_cut.json("r1")
        write(here, loser * PAGE, 0)
        write(there, winner * PAGE, 0)
        old = os.open(here, os.O_RDWR)
        reader = subprocess.Popen([sys.executable, "-c", READER, here], stdin=subprocess.PIPE, stdout=subprocess.PIPE)
        assert reader.stdout.read(1) == loser
        regions.wan_heal.json()
        regions.sync("shared")
        with open(here, "rb+") as new, mmap.mmap(new.fileno(), 0) as view:
            assert view[:] == winner * PAGE
            seen = reader.communicate(b"\n")[0], reader.returncode, refusal(os.pread, old, 1, 0)
            assert seen == (b"", -signal.SIGBUS, errno.ESTALE), seen
            assert refusal(os.pwrite, old, b"x", 0) == errno.ESTALE
            assert view[:] == winner * PAGE
            write(there, b"z", 0)
            regions.sync("shared")
            assert view[:2] == b"z" + winner, "a recall has missed the new pages"
            assert os.fstat(new.fileno()).st_ino in (entry.inode() for entry in os.scandir(here.parent))
        refusal(os.close, old)
    regions.check_equal("shared")


def forwarded_pages(regions):
    """A merge waits for the old pages of a slow mount, although that mount's write-back waits for the merge."""
    regions.start()
    write(regions.path("r1", "mirror/file"), b"a" * 2 * PAGE)
    regions.path("r1", "mirror/news").mkdir()
    regions.sync("mirror")
    credential = regions.data / "r2/credentials/operator.pem"
    mount = regions.mounts[regions.mount(name="slow", source="127.0.0.1:9521:/mirror", credential=credential)]
    # It starts early, because a later child would close the file, and so wait for the home. A lease outlasts its pause.
    script = f"read _ && kill -STOP {mount.pid} && {{ {shlex.join(regions.wan_heal.line())} >&2 & sleep 2; kill -CONT {mount.pid}; wait; }}"
    healer = regions.enter_context(subprocess.Popen(["sh", "-c", script], stdin=subprocess.PIPE, bufsize=0))
    with open("slow/file", "rb+") as file, mmap.mmap(file.fileno(), 0) as view, ThreadPoolExecutor() as pool:
        assert view[:1] == b"a"
        regions.wan_cut.json("r2")
        write(regions.path("r1", "mirror/file"), b"b", 0)
        write(regions.path("r1", "mirror/news/done"), b"")
        view[PAGE] = ord("c")
        synced = pool.submit(os.fsync, file)
        # Time for the commit to enter the outbox. If it has not, the merge waits for an ordinary recall.
        time.sleep(0.5)
        healer.stdin.write(b"\n")
        wait_until("another mount of r2 sees the later file", regions.path("r2", "mirror/news/done").exists)
        assert view[:1] == b"b", "the mapping has an old page"
        synced.result()
    regions.check_equal("mirror")
    assert regions.path("r1", "mirror/file").read_bytes()[::PAGE] == b"bc"


def outdated_pages(regions):
    """A mapped page that lacks a write of the home gets an error, and does not undo that write."""
    regions.start()
    home = regions.path("r1", "mirror/file")
    write(home, b"a" * PAGE)
    regions.sync("mirror")
    # It starts early, because a later child would close the file, and so wait for the home.
    script = f"read _ && {shlex.join(regions.wan_heal.line())} >&2"
    healer = regions.enter_context(subprocess.Popen(["sh", "-c", script], stdin=subprocess.PIPE, bufsize=0))
    file = os.open(regions.path("r2", "mirror/file"), os.O_RDWR)
    with mmap.mmap(file, 0) as view:
        regions.wan_cut.json("r2")
        write(home, b"b", 0)
        view[1] = ord("c")
        healer.stdin.write(b"\n")
        assert refusal(view.flush) == errno.EIO
        regions.sync("mirror")
        assert view[:2] == home.read_bytes()[:2] == b"ba"
    refusal(os.close, file)
    with open(regions.path("r2", "mirror/file"), "rb+") as file, mmap.mmap(file.fileno(), 0) as view:
        view[1] = ord("d")
        view.flush()
    assert home.read_bytes()[:2] == b"bd"
