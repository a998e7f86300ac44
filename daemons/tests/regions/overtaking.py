"""Small writes that overtake the data of large files, and the changes that must not."""
import os
import random
import time
from concurrent.futures import ThreadPoolExecutor

from disasters import kill
from federation import write
from harness import run, wait_until

MIB = 1 << 20


def start_slow(regions, files, rate="64KiB"):
    """All regions get these files. Then the links slow down. Returns the volume in r1 and in r2.

    At the default rate, 40 MB take longer than `wait_until` waits. So only what overtakes them arrives in time.
    """
    # Nothing overtakes without write-behind, and `auto` means off on some kernels.
    regions.start(MOOSENG_UP_WRITE_BEHIND="on")
    first, second = (regions.path(region, "shared") for region in ("r1", "r2"))
    for name, data in files.items():
        write(first / name, data)
    regions.sync("shared")
    regions.run(f"wan set --rtt 20ms --rate {rate}")
    return first, second


def archived_originals(regions):
    """A region is lost before its archive has left it. The others keep the originals."""
    photos = {f"photo{number}": random.randbytes(500_000) for number in range(80)}
    first, second = start_slow(regions, photos)
    # Records of 8 MiB keep the commits large, however slowly `tar` reads.
    script = "tar -b 16384 -cf all.tar photo*; sync all.tar; echo >packed; sync packed; rm photo*; echo >done; sync done"
    run("sh", "-ec", script, cwd=first)
    wait_until("r2 shows the archive", (second / "packed").exists)
    time.sleep(3)
    kill(regions, "r1")
    assert {path.name: path.read_bytes() for path in second.glob("photo*")} == photos


def edits_behind_file(regions):
    """Edits in place and by a rename overtake a large file. A rename over a large file does not."""
    data = random.randbytes(2 * MIB)
    # After a restart, no gateway remembers the sizes of the old files.
    start_slow(regions, {"cut": b"old", "replaced": b"old", "kept": data})
    regions.stop()
    first, second = start_slow(regions, {})
    write(first / "large", random.randbytes(40 * MIB))
    write(first / "cut", b"new")
    for name in "replaced", "kept":
        write(first / "temporary", b"new")
        os.rename(first / "temporary", first / name)
    write(first / "done", b"x")
    for name in "cut", "replaced":
        wait_until(f"r2 has the edit of {name}", lambda: (second / name).read_bytes() == b"new")
    time.sleep(3)
    assert (second / "kept").read_bytes() == data


def removed_while_deferred(regions):
    """A program reads a file that it has removed. The data take more than 10 s, because other reads come first."""
    first, second = start_slow(regions, {}, "1MiB")
    files = {f"large{number}": random.randbytes(4 * MIB) for number in range(10)}
    for name, data in files.items():
        write(first / name, data)
    write(first / "small", b"x")
    wait_until("r2 shows the files", (second / "small").exists)

    def consume(name):
        with open(second / name, "rb") as file:
            os.unlink(second / name)
            return file.read() == files[name]

    with ThreadPoolExecutor(len(files)) as pool:
        assert all(pool.map(consume, files))
    regions.check_equal("shared")
