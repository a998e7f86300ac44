"""Pools: where parts go while a pool has space, while it is full, and after a change of labels."""
import errno
import os
import re

from four_groups import MIB, write
from harness import run, wait_until

FILES = "loose/first", "loose/second", "exact/first"


def holders(cluster):
    return {disk["server"] for disk in cluster.status_json()["chunk_servers"] if disk["parts"] != 0}


def assigned(cluster):
    """The disks that the metadata name. Those that a part has left keep it until a leader has lasted a minute."""
    shown = "".join(cluster.file_show(f"/{path}") for path in FILES)
    return {int(number) for number in re.findall(r"(?m)^(\d+) +127\.", shown)}


def parts_follow_their_pool(cluster):
    point = cluster.start(chunks=4, chunk_mib=512)
    for disk in 101, 102:
        cluster.disk_label(disk, "fast")
    for name, redundancy in ("loose", "copies=2"), ("exact", "copies=2,strict"):
        cluster.class_create(name, f"{redundancy} on=fast")
        (point / name).mkdir()
        cluster.class_set(f"/{name}", name)
    cluster.disk_label.check_refused("needs 2 disks", 102, "fast", remove=True)
    data = os.urandom(16 * MIB)
    write(point / "loose/first", data)
    write(point / "exact/first", data)
    assert holders(cluster) == {101, 102}

    filler = cluster.root / "data/chunk-102/filler"
    space = os.statvfs(filler.parent)
    run("fallocate", "-l", str(space.f_bavail * space.f_frsize - MIB), filler)
    wait_until("status names the full pool", lambda: "fast" in cluster.status())
    write(point / "loose/second", data)
    assert holders(cluster) - {101, 102}
    try:
        write(point / "exact/second", data)
        raise AssertionError("a strict class has left its pool")
    except OSError as error:
        assert error.errno == errno.ENOSPC, error
    (point / "exact/second").unlink()

    with cluster.faults():
        filler.unlink()
        wait_until("the misplaced parts have returned", lambda: assigned(cluster) == {101, 102})
        cluster.disk_label(103, "fast")
        cluster.disk_label(102, "fast", remove=True)
        wait_until("the parts have followed the label", lambda: assigned(cluster) == {101, 103})
    wait_until("the other disks are empty", lambda: holders(cluster) == {101, 103})
    fresh = cluster.mount(name="fresh")
    assert all((fresh / path).read_bytes() == data for path in FILES)
    cluster.fsck()


CASES = [parts_follow_their_pool]
