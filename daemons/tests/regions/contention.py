"""Random operations on a few names in all regions, through cuts and with a wrong clock.

Each write adds a unique line. A region destroys lines only while it is cut off from all others: no merge can then come
between its reading and its removal, so the test knows exactly which lines it knew.
"""
import ctypes
import errno
import os
import random
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from federation import REGIONS, write
from harness import run

DIRECTORIES = "a", "b", "a/b", "b/a"
RACES = errno.ENOENT, errno.EEXIST, errno.ENOTEMPTY, errno.ESTALE
AT_FDCWD, RENAME_NOREPLACE = -100, 1
LIBC = ctypes.CDLL(None, use_errno=True)
# The cuts of a round, and the regions that they isolate.
ROUNDS = [
    ([], []), (["r1"], ["r1"]), (["r3"], ["r3"]), (["r1", "r2"], REGIONS), (["r1 r2"], []),
    (["r2 r3 --one-way"], []), (["r3 --one-way"], []),
]


def move(source, target):
    failed = LIBC.renameat2(AT_FDCWD, bytes(source), AT_FDCWD, bytes(target), RENAME_NOREPLACE)
    # EINVAL: the target is inside the source.
    assert not failed or ctypes.get_errno() in (*RACES, errno.EINVAL), os.strerror(ctypes.get_errno())


class Program:
    def __init__(self, root, seed):
        self.root, self.rng, self.synced, self.destroyed = root, random.Random(seed), set(), set()

    def directory(self):
        return self.root / self.rng.choice(DIRECTORIES)

    def file(self):
        return self.rng.choice([self.root, self.directory()]) / self.rng.choice("fgh")

    def write(self, path, flags):
        line = self.rng.randbytes(12).hex().encode()
        write(path, (line + b"\n") * self.rng.choice([1, 1, 4_000]), flags)
        self.synced.add(line)

    def save(self, path):
        self.write(path.with_name("new"), os.O_EXCL)
        path.with_name("new").rename(path)

    def destroy(self):
        path = self.file()
        known = path.read_bytes().split()
        self.rng.choice([Path.unlink, self.save, lambda path: self.write(path, os.O_TRUNC)])(path)
        self.destroyed.update(known)

    def work(self, is_isolated):
        steps = [
            lambda: self.directory().mkdir(), lambda: self.directory().rmdir(),
            lambda: move(self.directory(), self.directory()), lambda: move(self.file(), self.file()),
            lambda: os.link(self.file(), self.file()), lambda: self.file().chmod(self.rng.choice([0o600, 0o644])),
            *[lambda: self.write(self.file(), os.O_APPEND)] * 4, *[self.destroy] * 3 * is_isolated,
        ]
        for _ in range(60):
            try:
                self.rng.choice(steps)()
            except OSError as error:
                if error.errno not in RACES:
                    raise


def contention(regions):
    seed = os.environ.get("MOOSENG_FIRST_SEED", "1")
    print(f"MOOSENG_FIRST_SEED={seed}", file=sys.stderr)
    run("cc", "-shared", "-fPIC", "-o", "clock.so", Path(__file__).with_name("wrong_clock.c"))
    regions.start(LD_PRELOAD=str(regions.root / "clock.so"))
    regions.wait_for_reason("r1", "the clock of r3 differs")
    programs = {region: Program(regions.path(region, "shared"), seed + region) for region in REGIONS}
    for cuts, isolated in ROUNDS * 3:
        for cut in cuts:
            regions.wan_cut.json(*cut.split())
        with ThreadPoolExecutor() as pool:
            list(pool.map(lambda region: programs[region].work(region in isolated), REGIONS))
        regions.wan_heal.json()
        regions.check_equal("shared")
        paths = list(regions.path("r1", "shared").rglob("*"))
        found = {line for path in paths if path.is_file() for line in path.read_bytes().split()}
        explained = found.union(*(program.destroyed for program in programs.values()))
        copies = {str(path.stat().st_ino) for path in paths if ".conflict-" in path.name}
        for region, program in programs.items():
            assert program.synced <= explained, f"after {cuts}, {region} has lost {program.synced - explained}"
            listed = {conflict["inode"] for conflict in regions.conflict_ls.json(region=region)["conflicts"]}
            assert copies <= listed, f"after {cuts}, {region} does not list {copies - listed}"
    assert copies, "no operations have conflicted"
