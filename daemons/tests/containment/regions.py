#!/usr/bin/env python3
"""regions.py MOOSENG [CASE...]: regions keep their promises when a resource runs out, or two features meet. Run as root.

Each case starts its own three regions with `mooseng up`, on a tmpfs, and prints `ok` or `FAIL` with what it saw.
The exit status is the number of failures. MOOSENG_SNAPSHOTS=1 takes snapshots every 10 s.
"""
import errno
import fcntl
import os
import re
import subprocess
import sys
import tempfile
import time
from pathlib import Path

sys.dont_write_bytecode = True
sys.path.append(str(Path(__file__).resolve().parents[1]))
from cluster import RunningCluster
from harness import error_of, report_cases, wait_for

REGIONS = "r1", "r2", "r3"
MIB = 1 << 20


def write(path, data, flags=os.O_TRUNC):
    with open(os.open(path, os.O_WRONLY | os.O_CREAT | flags, 0o644), "wb") as file:
        file.write(data)
        file.flush()
        os.fsync(file)


def fill(directory):
    """Fills the disks, and lets the gateways learn of it."""
    for number in range(100):
        if error_of(write, directory / f"fill{number}", os.urandom(8 * MIB)):
            break
        time.sleep(0.3)
    time.sleep(5)


def ends(seconds, *command):
    """Whether a program succeeds in time."""
    return subprocess.run(["timeout", "-s", "KILL", str(seconds), *command], capture_output=True).returncode == 0


class Regions(RunningCluster):
    """Three small regions. Commands go to r1, unless they name another."""

    def __init__(self, small_disks=None, shared_disk=None, disk_mib=200, **flags):
        """`small_disks` names a region whose chunk servers have `disk_mib` each, and `shared_disk` one that has it in all."""
        super().__init__(regions=3, servers=1, chunks=2, groups=1, mount=None, **flags)
        self.small_disks = small_disks
        self.shared_disk = shared_disk
        self.disk_mib = disk_mib

    def set_up(self):
        self.tmpfs(self.data, 4_096)
        if self.shared_disk:
            self.tmpfs(self.data / self.shared_disk, self.disk_mib)
        if self.small_disks:
            self.limit_disks(2, self.disk_mib, self.small_disks)
        super().set_up()
        self.flags["region"] = "r1"
        self.variables["MOOSENG_CLIENT_TIMEOUT"] = "60s"
        for region in REGIONS if os.environ.get("MOOSENG_SNAPSHOTS") else ():
            for path in "/", "/shared":
                self.snapshot_schedule(path, keep="10s=3", region=region)

    def port_flags(self):
        return super().port_flags() | {"gateway_port": self.port + 5}

    def path(self, region, name=""):
        return self.data / region / "mount" / name

    def volume(self, name, region="r1"):
        return next(one for one in self.volume_ls.json(region=region)["volumes"] if one["name"] == name)

    def sync(self, name, seconds=120):
        return self.volume_sync.succeeds(name, wait=f"{seconds}s")

    def health(self, region):
        return self.cluster_status.attempt(region=region).stdout.split()[0]

    def stored_mib(self, region):
        output = subprocess.run(["du", "-sm", self.data / region / "chunk-101"], capture_output=True).stdout
        return int(output.split()[0])

    def start_mirror_resync(self):
        """r1 overruns the backlog of /mirror in a cut. Afterwards r2 and r3 resync, over slow links."""
        self.volume_set("/mirror", held="8MiB")
        write(self.path("r1", "mirror/precious"), b"in all regions")
        write(self.path("r1", "mirror/large"), os.urandom(10 * MIB))
        self.sync("/mirror")
        self.wan_cut("r1")
        time.sleep(3)
        os.unlink(self.path("r1", "mirror/large"))
        write(self.path("r1", "mirror/new"), os.urandom(30 * MIB))
        time.sleep(4)
        self.wan_set(rate="512KiB")
        self.wan_heal()
        if not wait_for(lambda: all(self.volume("/mirror", region)["state"] == "resyncing" for region in REGIONS[1:]), 30):
            raise RuntimeError("r2 and r3 do not resync")
        time.sleep(5)


def home_lost_in_resync():
    """In mode `home`, a lost home takes only what it had not sent."""
    with Regions() as regions:
        regions.start_mirror_resync()
        regions.wan_kill("r1")
        regions.wan_set(rate="none")
        time.sleep(3)
        for region in REGIONS[1:]:
            done = regions.volume_promote.attempt("/mirror", force=True, wait="20s", region=region)
            if done.returncode == 0 and ends(10, "grep", "regions", regions.path(region, "mirror/precious")):
                return True, f"{region} has taken over, with the old file"
        return False, f"neither r2 nor r3 can take over or read a file that both had: {done.stderr.strip()}"


def full_region_frees_space(prepare=lambda regions: None):
    """A region whose disks are full gets space back when it deletes files of a volume."""
    with Regions(small_disks="r1") as regions:
        shared = regions.path("r1", "shared")
        count = 0
        while count < 100 and not error_of(write, shared / f"fill{count}", os.urandom(8 * MIB)):
            count += 1
            time.sleep(0.3)
        regions.sync("/shared")
        time.sleep(5)
        write(regions.path("r2", "shared/from-r2"), os.urandom(MIB))
        prepare(regions)
        time.sleep(3)
        before = regions.stored_mib("r1")
        for path in shared.glob("fill*"):
            path.unlink()
        writes = wait_for(lambda: not error_of(write, regions.path("r1", "local"), os.urandom(MIB)), 70)
        merges = regions.sync("/shared", 10)
        # The trash gives way only as far as it must.
        regions.trash_purge("/shared", yes=True)
        is_freed = wait_for(lambda: regions.stored_mib("r1") < before / 2, 60)
        seen = f"{before} MiB before `rm`, {regions.stored_mib('r1')} after; r1 merges: {merges}; it writes again: {writes}"
        return is_freed and merges and writes, seen


def holes_and_links_block_no_freeing():
    """Neither of them needs space."""
    def prepare(regions):
        ends(10, "truncate", "-s", "1G", regions.path("r2", "shared/sparse"))
        for number in range(100):
            os.link(regions.path("r2", "shared/from-r2"), regions.path("r2", f"shared/link{number}"))

    return full_region_frees_space(prepare)


def sparse_removal_keeps_copy():
    """A full follower keeps its whole old copy if a removal frees nothing."""
    with Regions(small_disks="r2") as regions:
        mirror = regions.path("r1", "mirror")
        write(mirror / "db", os.urandom(2 * MIB))
        ends(10, "truncate", "-s", "1G", mirror / "sparse")
        regions.sync("/mirror")
        fill(regions.path("r2"))
        write(mirror / "new", os.urandom(60 * MIB))
        write(mirror / "db", os.urandom(2 * MIB), 0)
        time.sleep(8)
        os.unlink(mirror / "sparse")
        time.sleep(15)
        error = error_of(regions.path("r2", "mirror/db").read_bytes)
        return not error, f"a read of the old copy gives {error or 'no error'}"


def full_voter_blocks_no_removal():
    """A strong volume refuses what its majority cannot store, and removals then make it writable again."""
    with Regions(small_disks="r2", disk_mib=240) as regions:
        regions.volume_create("/pair", mode="strong", regions="r1,r2")
        wait_for(lambda: regions.volume_join.succeeds("/pair", region="r2"), 30)
        regions.sync("/pair")
        pair = regions.path("r1", "pair")
        time.sleep(5)

        def add(name):
            return ends(30, "dd", "if=/dev/urandom", f"of={pair / name}", "bs=1M", "count=8", "conv=fsync")

        count = 0
        while count < 40 and add(f"fill{count}"):
            count += 1
        removes = ends(30, "find", pair, "-type", "f", "-delete")
        writes = removes and wait_for(lambda: add("again"), 60)
        return 0 < count < 40 and writes, f"{count} files fit; `rm` ends: {removes}; writes resume: {writes}"


def trash_of_full_voter_gives_way():
    """A strong volume waits while its other voter purges the trash that fills its metadata disk."""
    with Regions(shared_disk="r2", disk_mib=1_000) as regions:
        regions.volume_create("/pair", mode="strong", regions="r1,r2")
        wait_for(lambda: regions.volume_join.succeeds("/pair", region="r2"), 30)
        regions.sync("/pair")
        if os.environ.get("MOOSENG_SNAPSHOTS"):
            # Only the trash may hold the file: a snapshot does not give way.
            regions.snapshot_schedule("/", off=True, yes=True, region="r2")
        write(regions.path("r2", "old"), os.urandom(100 * MIB))
        time.sleep(6)
        regions.path("r2", "old").unlink()
        space = os.statvfs(regions.data / "r2")
        ends(30, "fallocate", "-l", str(space.f_bavail * space.f_frsize - 8 * MIB), regions.data / "r2/other")
        is_full = wait_for(lambda: "growth refused" in regions.cluster_status.attempt(region="r2").stdout, 60)
        # Until the home has heard of it, a change waits anyway.
        time.sleep(3)
        error = error_of(os.mkdir, regions.path("r1", "pair/new"))
        return is_full and not error, f"r2 was full: {is_full}; `mkdir` gave {error}"


def full_home_refuses():
    """Another region gets ENOSPC from a home without disk space or memory, and can remove files."""
    def failure_of(*command):
        # A call that hangs would keep a pipe open.
        with tempfile.TemporaryFile("w+") as errors:
            program = subprocess.Popen(command, stderr=errors)
            if not wait_for(lambda: program.poll() is not None, 30):
                return "a hang"
            errors.seek(0)
            return errors.read().strip().split(": ")[-1]

    with Regions(metadata_budget="16MiB", small_disks="r1") as regions:
        mirror = regions.path("r2", "mirror")
        fill(regions.path("r1"))
        disks = failure_of("dd", "if=/dev/urandom", f"of={mirror}/data", "bs=1M", "count=8", "conv=fsync", "status=none")
        loop = "for n in range({1}): os.mknod(p := '{0}/x%d' % n); os.setxattr(p, 'user.a', bytes(60000)); time.sleep(0.03)"
        script = "import os, time\ntry:\n " + loop + "\nexcept OSError as error: exit(error.strerror)"
        failure_of("python3", "-c", script.format(regions.path("r1"), 200))
        memory = failure_of("python3", "-c", script.format(mirror, 150))
        removal = failure_of("find", mirror, "-type", "f", "-delete")
        passed = disks == memory == os.strerror(errno.ENOSPC) and not removal
        return passed, f"full disks: {disks}; full memory: {memory}; `rm`: {removal or 'works'}"


def full_resync_frees_space():
    """A resync that does not fit ends once files are removed in the home."""
    with Regions(small_disks="r2") as regions:
        mirror = regions.path("r1", "mirror")
        # Otherwise r3 may pass on the changes that r1 has dropped.
        for region in "r1", "r3":
            regions.volume_set("/mirror", held="8MiB", region=region)
        for name, size in ("old", 50), ("overwritten", 10):
            write(mirror / name, os.urandom(size * MIB))
        regions.sync("/mirror")
        regions.wan_cut("r2")
        time.sleep(5)
        data = os.urandom(40 * MIB)
        write(mirror / "overwritten", data)
        write(mirror / "surplus", data * 2)
        time.sleep(4)
        regions.wan_heal()
        if not wait_for(lambda: regions.volume("/mirror", "r2")["state"] == "resyncing", 60):
            raise RuntimeError("r2 does not resync")
        time.sleep(15)
        for name in "old", "surplus":
            (mirror / name).unlink()
        has_ended = wait_for(lambda: regions.sync("/mirror", 5), 120)
        is_whole = has_ended and regions.path("r2", "mirror/overwritten").read_bytes() == data
        return is_whole, f"the resync ends: {has_ended}; r2 stores {regions.stored_mib('r2')} MiB"


def full_memory_heals():
    """Two backlogs that each fit the metadata budget go away after the cut, although their sum does not fit."""
    with Regions(metadata_budget="16MiB") as regions:
        def used_mib(region):
            found = re.search(r"([\d.]+) MiB of 16", regions.cluster_status.attempt(region=region).stdout)
            return float(found[1]) if found else 0

        if (limit := regions.volume("/shared")["backlog_bytes_max"]) > 2 * MIB:
            return False, f"the default backlog of {limit} bytes does not follow the budget"
        regions.volume_set("/shared", backlog="1GiB")
        regions.sync("/shared")
        regions.wan_cut("r2")
        for region in "r1", "r2":
            while used_mib(region) < 11:
                for number in range(250):
                    os.mknod(regions.path(region, f"shared/{region}-{number}"))
                    os.unlink(regions.path(region, f"shared/{region}-{number}"))
        percent = regions.volume("/shared", "r2")["backlog_percent"]
        regions.wan_heal()
        merges = regions.sync("/shared", 60)
        # The history goes once all regions have acknowledged it.
        is_freed = wait_for(lambda: max(map(used_mib, REGIONS)) < 8, 60)
        local = error_of(os.mknod, regions.path("r1", "local"))
        used = [used_mib(region) for region in REGIONS]
        return merges and is_freed and not local, f"backlog {percent} %; merges: {merges}; the empty volume uses {used} of 16 MiB; a local create: {local or 'ok'}"


def blip_spares_local_files():
    """A short cut of a strong volume's home does not break open files outside the volume."""
    with Regions() as regions:
        home = regions.volume("/strong")["home"]
        with open(regions.path(home, "strong/lock"), "w") as lock, open(regions.path(home, "local.log"), "wb", 0) as log:
            fcntl.flock(lock, fcntl.LOCK_EX)
            regions.wan_cut(home)
            time.sleep(1.5)
            regions.wan_heal()
            time.sleep(15)
            error = error_of(log.write, b"x") or error_of(os.fsync, log)
            error_of(log.close)
            error_of(lock.close)
        new_home = regions.volume("/strong")["home"]
        return not error, f"the home went from {home} to {new_home}; a write to the local file: {error or 'ok'}"


def parent_of_waiting_volume():
    """Calls outside a volume go on while it resyncs."""
    with Regions() as regions:
        regions.start_mirror_resync()
        root = regions.path("r2")
        lister = subprocess.Popen(["timeout", "-s", "KILL", "12", "ls", root], stdout=subprocess.DEVNULL)
        time.sleep(1)
        creates = ends(8, "touch", root / "local")
        lists = lister.wait() == 0
        return lists and creates, f"in the mount's root, `ls` ends: {lists}; `touch local` beside it ends: {creates}"


def private_conflict_copy():
    """Bytes that were written with mode 0600, or in a private directory, stay private whichever version wins."""
    with Regions() as regions:
        orders = {"early": ("r2", "r1"), "late": ("r1", "r2")}
        files = [(f"shared/{way}-{when}", order) for way in ("chmod", "move") for when, order in orders.items()]
        os.mkdir(regions.path("r1", "shared/private"), 0o700)
        for name, _ in files:
            write(regions.path("r1", name), b"public\n")
        regions.sync("/shared")
        regions.wan_cut("r1")
        for name, order in files:
            for region in order:
                write(regions.path(region, name), region.encode(), os.O_APPEND)
                time.sleep(0.05)
            path = regions.path("r2", name)
            if "chmod" in name:
                path.chmod(0o600)
            else:
                path = path.rename(path.parent / "private" / path.name)
            write(path, b"SECRET\n", os.O_APPEND)
        regions.wan_heal()
        regions.sync("/shared")
        nobody = {"user": 65534, "group": 65534, "extra_groups": []}
        found = subprocess.run(["grep", "-rls", "SECRET", "."], cwd=regions.path("r3", "shared"), capture_output=True, **nobody)
        return not found.stdout, f"`nobody` reads the secret in: {found.stdout.decode().strip() or 'no file'}"


def equal_files():
    """Two new files with equal contents and permissions become one, once they are closed."""
    with Regions() as regions:
        def conflicts():
            return sorted(re.sub(r"-\d+", "", path.name) for path in regions.path("r3", "shared").glob("*.conflict-*"))

        data = os.urandom(MIB + 1)
        regions.wan_cut("r1")
        for region in "r1", "r2":
            for name, contents in ("same.txt", data), ("bytes.txt", data + region.encode()), ("mode", b"x"), ("open", b"x"):
                write(regions.path(region, f"shared/{name}"), contents)
        regions.path("r1", "shared/mode").chmod(0o600)
        different = ["bytes.conflict-r1.txt", "mode.conflict-r1"]
        with open(regions.path("r1", "shared/open"), "ab"):
            regions.wan_heal()
            regions.sync("/shared")
            wait_for(lambda: "same.conflict-r1.txt" not in conflicts(), 30)
            time.sleep(3)
            before = conflicts()
        passed = wait_for(lambda: conflicts() == different, 30) and before == [*different, "open.conflict-r1"]
        is_kept = regions.path("r3", "shared/same.txt").read_bytes() == data
        return passed and is_kept, f"conflicts: {before}; after the close: {conflicts()}"


def removed_files_count_as_held():
    """`--held` bounds the data that a convergent volume keeps for an absent region."""
    with Regions() as regions:
        regions.volume_set("/shared", held="16MiB")
        regions.wan_cut("r3")
        before, path = regions.stored_mib("r1"), regions.path("r1", "shared/temporary")
        for _ in range(10):
            if error_of(write, path, os.urandom(8 * MIB)) or error_of(os.unlink, path):
                break
        time.sleep(20)
        kept, volume = regions.stored_mib("r1") - before, regions.volume("/shared")
        seen = f"the limit is 16 MiB; an empty volume keeps {kept} MiB, and reports {volume['held_bytes']} bytes and {volume['backlog_percent']} %"
        return kept < 48, seen


def huge_change():
    """No `rmdir` stops the merges of a volume."""
    with Regions() as regions:
        def set_xattrs(region, prefix):
            for number in range(2):
                os.setxattr(regions.path(region, "shared/d"), f"user.{prefix}{region}{number}", os.urandom(64000))

        def cut_all():
            regions.wan_cut("r1")
            regions.wan_cut("r2")

        def heal():
            regions.wan_heal()
            regions.sync("/shared")

        cut_all()
        for region in REGIONS:
            os.mkdir(regions.path(region, "shared/d"))
            time.sleep(0.05)
        for region in REGIONS[1:]:
            set_xattrs(region, "a")
        heal()
        cut_all()
        for region in REGIONS:
            set_xattrs(region, "b")
        heal()
        os.rmdir(regions.path("r1", "shared/d"))
        write(regions.path("r1", "shared/later"), b"x")
        merges = regions.sync("/shared", 20)
        return merges, f"r2 has {os.listdir(regions.path('r2', 'shared'))}, and its status is {regions.health('r2')}"


def equal_sparse_files():
    """The comparison skips holes, but not the byte between two of them."""
    with Regions() as regions:
        regions.wan_cut("r1")
        for region, written in ("r1", "first"), ("r2", "second"):
            for name in "first", "second", "same":
                with regions.path(region, f"shared/{name}").open("wb") as file:
                    file.truncate(10 << 40)
                    if name == written:
                        os.pwrite(file.fileno(), b"x", 5 << 40)
                    os.fsync(file)
        regions.wan_heal()
        regions.sync("/shared")
        shared = regions.path("r3", "shared")
        wait_for(lambda: not list(shared.glob("same.*")), 30)
        copies = sorted(path.stem for path in shared.glob("*.conflict-*"))
        return copies == ["first", "second"], f"these have conflict copies: {copies}"


def removal_by_a_stranger():
    """`region rm` ends memberships only in the volumes of the region that runs it."""
    with Regions() as regions:
        def peers(name):
            return [lag["region"] for lag in regions.volume(name)["lags"]]

        regions.volume_create("/private", regions="r1,r2")
        regions.volume_join("/private", region="r2")
        regions.region_rm("r2", yes=True, region="r3")
        is_removed = wait_for(lambda: peers("/shared") == peers("/mirror") == ["r3"], 30)
        write(regions.path("r1", "private/file"), b"x")
        arrives = wait_for(regions.path("r2", "private/file").exists, 20)
        return is_removed and arrives, f"r2 has left the volumes of r3: {is_removed}; it still gets /private: {arrives}"


def one_link_down():
    """A region of a strong volume writes while it reaches a majority."""
    with Regions() as regions:
        home = regions.volume("/strong")["home"]
        other = next(region for region in REGIONS if region != home)
        regions.wan_cut(home, other)
        writes = ends(15, "touch", regions.path(other, "strong/file"))
        for volume in "strong", "mirror":
            target = f"of={regions.path(other, volume)}/large"
            writes = writes and ends(60, "dd", "if=/dev/urandom", target, "bs=3M", "count=1", "conv=fsync")
        time.sleep(3)  # `status` calls a link silent after this time.
        advises = "--force" in regions.cluster_status.attempt(region=other).stdout
        return writes and not advises, f"only {home}-{other} is cut; a write in {other} ends: {writes}; `status` advises `promote --force`: {advises}"


def open_file_in_cache():
    """A file that a cache has open stays readable after another region has replaced it."""
    with Regions() as regions:
        regions.volume_create("/cached")
        regions.volume_join("/cached", cache_size="100MiB", region="r3")
        write(regions.path("r1", "cached/program"), os.urandom(4 * MIB))
        regions.sync("/cached")
        with open(regions.path("r3", "cached/program"), "rb", 0) as file:
            write(regions.path("r1", "cached/new"), b"new")
            os.rename(regions.path("r1", "cached/new"), regions.path("r1", "cached/program"))
            time.sleep(10)
            error = error_of(os.pread, file.fileno(), 4096, 3 * MIB)
        return not error, f"the read: {error or 'ok'}"


def truncation_without_cut():
    """While all regions are connected, a large truncation makes no other call fail."""
    with Regions() as regions:
        regions.volume_set("/shared", held="8MiB")
        regions.wan_set(rtt="80ms")
        write(regions.path("r1", "shared/large"), os.urandom(10 * MIB))
        regions.sync("/shared")
        os.truncate(regions.path("r1", "shared/large"), 0)
        error = error_of(os.mkdir, regions.path("r1", "shared/d"))
        return not error, f"the next mkdir: {error or 'ok'}"


def union_pause():
    """Uniting a directory of 100,000 entries stops calls outside the volume for no more than about a second."""
    with Regions() as regions:
        regions.wan_cut("r2")
        os.mkdir(regions.path("r1", "shared/d"))
        os.mkdir(regions.path("r2", "shared/d"))
        for number in range(100000):
            os.mknod(regions.path("r2", f"shared/d/{number}"))
        subprocess.run(["sync", regions.path("r2")], check=True)
        server = regions.server("r2/meta")

        def cpu_seconds():
            return sum(map(int, Path(f"/proc/{server}/stat").read_text().split()[13:15])) / 100

        regions.wan_heal()
        pauses, end = [], time.monotonic() + 15
        while time.monotonic() < end:
            start, cpu = time.monotonic(), cpu_seconds()
            write(regions.path("r2", "local"), b"x")
            pauses.append((time.monotonic() - start, cpu_seconds() - cpu))
            time.sleep(0.05)
        seconds, cpu = max(pauses)
        return seconds < 2, f"a local fsync waited {seconds:.1f} s, while the server used {cpu:.1f} s of CPU; load {os.getloadavg()[0]:.0f}"


CASES = [home_lost_in_resync, full_region_frees_space, full_memory_heals, blip_spares_local_files, parent_of_waiting_volume,
         private_conflict_copy, removed_files_count_as_held, huge_change, one_link_down, open_file_in_cache,
         truncation_without_cut, union_pause, equal_files, removal_by_a_stranger, full_voter_blocks_no_removal,
         full_resync_frees_space, full_home_refuses, holes_and_links_block_no_freeing, sparse_removal_keeps_copy,
         equal_sparse_files, trash_of_full_voter_gives_way]

if __name__ == "__main__":
    report_cases(CASES)
