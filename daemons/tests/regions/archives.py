"""A large file that is the only other copy of older ones."""
import random
import time

from disasters import kill
from federation import write
from harness import run


def archived_originals(regions):
    """A region is lost before its archive has left it. The others keep the originals, and can read all that they show."""
    # `auto` means off on some kernels.
    regions.start(MOOSENG_UP_WRITE_BEHIND="on")
    first, second = (regions.path(region, "shared") for region in ("r1", "r2"))
    photos = {f"photo{number}": random.randbytes(500_000) for number in range(80)}
    for name, data in photos.items():
        write(first / name, data)
    regions.sync("shared")
    regions.wan_set.json(rtt="20ms", rate="64KiB")
    script = "tar -b 16384 -cf all.tar photo*; sync all.tar; rm photo*; echo >done; sync done"
    run("sh", "-ec", script, cwd=first)
    time.sleep(3)
    kill(regions, "r1")
    shown = {path.name: path.read_bytes() for path in second.iterdir()}
    assert {name: data for name, data in shown.items() if name != "all.tar"} == photos
