"""A cluster of four groups with a mount, its faults, PostgreSQL on it, and MooseFS beside it."""
import contextlib
import math
import os
import random
import shutil
import signal
import subprocess
import time
from pathlib import Path

from cluster import Cluster
from harness import Writer, run, wait_until

MIB = 1 << 20
LARGE_MIB = int(os.environ.get("MOOSENG_MIB", 256))


def shell(script, directory):
    return run("bash", "-ec", script, cwd=directory)


def write(path, data):
    with open(path, "wb") as file:
        file.write(data)
        file.flush()
        os.fsync(file.fileno())


def age(path):
    """Waits until the files of a mount are old enough for the trash."""
    run("sync", "-f", path)
    time.sleep(6)


def check_equal(source, target):
    differences = run("rsync", "-naHAXOci", "--delete", f"{source}/", f"{target}/")
    assert not differences, differences[:2_000]


class FourGroups(Cluster):
    """Four groups with their data in memory, a mount at `point`, and faults."""

    def set_up(self):
        # The trash gives way on a full disk, and that of the computer may be full.
        self.tmpfs(self.root, 16_000)

    def start(self, chunks=3, chunk_mib=None, shared_mib=None, **flags):
        """Returns the mount point."""
        if shared_mib:
            self.tmpfs(self.data, shared_mib)
        if chunk_mib:
            self.limit_disks(chunks, chunk_mib)
        self.start_servers(chunks, groups=4, **flags)
        # In a PID namespace, this is not the default, as it is on a host.
        os.environ["MOOSENG_MOUNT_SYNCFS"] = "true"
        self.point = self.mount(name="m")
        return self.point

    def start_servers(self, chunks=3, **flags):
        self.spawn_up(chunks=chunks, mount="none", **flags)
        self.wait_for_chunk_servers(chunks)

    def restore_flags(self):
        """Where a restore puts the first metadata server of `up`."""
        return {"data": self.data / "meta-1", "server": 1, "listen": "127.0.0.1:9421", "journal_segment": "16MiB"}

    def snapshot(self, path, name):
        run("sync", self.point)
        self.snapshot_create(path, name)
        return self.point / path[1:] / ".mooseng/snapshots" / name

    def stored_bytes(self):
        return sum(math.inf if server["bytes"] is None else server["bytes"] for server in self.status_json()["chunk_servers"])

    def has_on_disk(self, text):
        return subprocess.run(["grep", "-rqsF", text, *self.root.glob("data/chunk-10?")]).returncode == 0

    def memory_bytes(self):
        return sum(group["memory_bytes"] for group in self.status_json()["groups"])

    def check_all_returns(self):
        """Removes all files and purges them. No snapshot may be left."""
        shell("rm -rf ./*; sync .", self.point)
        self.trash_purge("/", yes=True)
        wait_until("all parts are deleted", lambda: self.stored_bytes() == 0)
        wait_until("only the root is left", lambda: sum(group["inodes"] for group in self.status_json()["groups"]) == 1)
        self.fsck()

    def kill_leader(self):
        """Kills the leader of the first group, which `up` restarts."""
        self.signal_servers(f"meta-{self.status_json()['groups'][0]['leader']}")

    @contextlib.contextmanager
    def faults(self):
        """Kills leaders, which `up` restarts, and moves slots."""

        def fault(step):
            groups = wait_until("the groups are healthy", healthy_groups)
            first = random.randrange(3_072)
            self.slot_move(f"{first}-{first + 1_023}", to=random.choice(groups)['group'])
            self.signal_servers(f"meta-{groups[step % len(groups)]['leader']}")

        def healthy_groups():
            groups = self.status_json()["groups"]
            return all(group["state"] == "healthy" for group in groups) and groups

        faults = Writer(fault, sleep_seconds=8)
        yield
        faults.finish()
        wait_until("the groups are healthy", healthy_groups)


def mount_moosefs(cluster):
    """Starts MooseFS beside a cluster, as `benches/suite/src/targets/moosefs.rs` does. Returns the mount point."""
    top, master = cluster.root / "moosefs", "10.99.7.1"

    def spawn(*command):
        cluster.spawn(command, stop=signal.SIGKILL)

    def start_server(program, address, **settings):
        run("ip", "address", "add", f"{address}/32", "dev", "lo")
        settings |= {"WORKING_USER": "root", "WORKING_GROUP": "root", "NICE_LEVEL": 0, "DATA_PATH": top / address}
        (top / address / "settings").write_text("".join(f"{key} = {value}\n" for key, value in settings.items()))
        spawn(program, "-f", "-c", top / address / "settings", "start")

    (top / master).mkdir(parents=True)
    (top / master / "metadata.mfs").write_text("MFSM NEW")
    (top / "exports").write_text("* / rw,alldirs,admin,maproot=0:0\n")
    # The cluster has the default ports.
    start_server("mfsmaster", master, MATOCL_LISTEN_PORT=9521, EXPORTS_FILENAME=top / "exports", TOPOLOGY_FILENAME="/dev/null")
    wait_until("the master listens", lambda: run("ss", "-Hlt", "sport = :9521"))
    for address in "10.99.7.2", "10.99.7.3", "10.99.7.4":
        disk, disks = top / address / "disk", top / address / "disks"
        disk.mkdir(parents=True)
        disks.write_text(f"{disk}\n")
        hosts = {"MASTER_HOST": master, "BIND_HOST": address, "CSSERV_LISTEN_HOST": address}
        start_server("mfschunkserver", address, HDD_CONF_FILENAME=disks, **hosts)
    point = top / "mount"
    point.mkdir()
    spawn("mfsmount", "-f", "-H", master, "-P", "9521", "-o", "mfsnice=0", point)
    wait_until("all chunk servers have registered", lambda: shutil.disk_usage(point).total > 2 * shutil.disk_usage(top).total)
    cluster.callback(run, "umount", "--lazy", point)
    return point


class Postgres:
    PROGRAMS = max(Path("/usr/lib/postgresql").glob("*/bin"))

    def __init__(self, data, port):
        self.data, self.port = data, str(port)

    def run(self, program, *arguments):
        variables = os.environ | {"PGDATA": str(self.data), "PGPORT": self.port, "PGHOST": "127.0.0.1", "PGUSER": "postgres"}
        return run(self.PROGRAMS / program, *arguments, user="postgres", group="postgres", env=variables, cwd="/")

    def create(self):
        self.data.mkdir()
        shutil.chown(self.data, "postgres", "postgres")
        self.run("initdb", "-k", "-A", "trust")
        return self

    def __enter__(self):
        # In a clone, it names the process of the original.
        (self.data / "postmaster.pid").unlink(missing_ok=True)
        self.run("pg_ctl", "-o", "-k ''", "-l", "/dev/null", "-t", "300", "start")
        return self

    def __exit__(self, *_):
        self.run("pg_ctl", "-m", "immediate", "stop")
