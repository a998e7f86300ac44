"""Hosts with several disks in one chunk server: a disk that hangs, and a restart with a permit."""
import contextlib
import os
import signal
import subprocess
import time

from cluster import Host
from four_groups import MIB, write
from harness import Writer, run, token_in, wait_until

# A process that waits for a frozen disk cannot be killed, so the disk must thaw before any other time limit ends.
FROZEN_SECONDS_MAX = 60


class HostWithDisks(Host):
    def add_disks(self, *names):
        self.cluster.disk_add(*(self.root / name for name in names), root=self.root, yes=True)
        if "chunk" not in self.servers:
            self.start("chunk")

    def disk_states(self):
        disks = (self.cluster.disk_ls.ask() or {}).get("disks", [])
        return [disk["state"] for disk in disks if disk["host"] == self.name]

    def wait_for_disks(self, states):
        wait_until(f"the disks of {self.name} are {states}", lambda: self.disk_states() == states)


def start_hosts(cluster, count, disks):
    """Builds a cluster as the manual does, with this many disks on each host. Sets `cluster.point`."""
    hosts = [HostWithDisks(cluster, f"node{number}", f"127.0.0.{10 + number}") for number in range(1, count + 1)]
    token = token_in(hosts[0].set_up(no_disk=True, uses=count))
    hosts[0].start("meta")
    for host in hosts[1:]:
        host.set_up(token, no_disk=True)
        host.start("meta")
    cluster.run_commands_on(hosts[0])
    for host in hosts:
        host.add_disks(*(f"d{number}" for number in range(disks)))
    for host in hosts:
        host.wait_for_disks(["alive"] * disks)
    cluster.point = cluster.mount(name="m")
    return hosts


def mount_ext4(cluster, point):
    image = point.with_suffix(".image")
    point.mkdir()
    run("mkfs.ext4", "-q", image, "16G")
    run("mount", "-o", "loop", image, point)
    cluster.callback(run, "umount", "--lazy", point)


@contextlib.contextmanager
def frozen(point):
    def give_up(*_):
        raise TimeoutError(f"{point} is frozen for too long")

    signal.signal(signal.SIGALRM, give_up)
    signal.alarm(FROZEN_SECONDS_MAX)
    try:
        run("fsfreeze", "--freeze", point)
        yield
    finally:
        signal.alarm(0)
        run("fsfreeze", "--unfreeze", point)


def verifying_writer(point):
    options = "--name=fio --rw=randwrite --bs=512k --size=4m --fsync=2 --verify=crc32c --verify_state_save=0".split()
    return Writer(lambda step: run("fio", *options, f"--randseed={step}", f"--directory={point}"), sleep_seconds=0.5)


def a_frozen_disk_stops_no_other(cluster):
    host = start_hosts(cluster, count=3, disks=3)[1]
    mount_ext4(cluster, host.root / "ext4")
    host.add_disks("ext4")
    host.wait_for_disks(["alive"] * 4)
    cluster.group_create(count=3)
    for group in 2, 3, 4:
        cluster.slot_move(f"{(group - 1) * 1_024}-{group * 1_024 - 1}", to=group)
    data = os.urandom(16 * MIB)
    write(cluster.point / "before", data)
    writer = verifying_writer(cluster.point)
    writer.wait_for_progress(1)
    with frozen(host.root / "ext4"):
        host.wait_for_disks(["alive"] * 3 + ["hung"])
        assert f"hangs in {host.root}/ext4" in cluster.status()
        old = host.servers["chunk"]
        old.send_signal(signal.SIGUSR2)
        wait_until("the permit is refused", lambda: "hangs" in cluster.upgrade_show.attempt().stdout)
        writer.wait_for_progress(1)

        began = time.monotonic()
        old.terminate()
        wait_until("the port is free", lambda: not run("ss", "-Hlt", f"src {host.address}:9431"))
        host.start("chunk")
        wait_until("the new process serves three disks", lambda: answering_disks(cluster, host) == 3)
        seconds = time.monotonic() - began
        print(f"a new process serves three disks {seconds:.1f} s after SIGTERM", flush=True)
        assert seconds < 10
        host.wait_for_disks(["alive"] * 3 + ["failed"])
        assert old.poll() is None, "no thread of the old process hangs"
        writer.wait_for_progress(1)
    assert old.wait() == 0
    host.wait_for_disks(["alive"] * 4)
    writer.finish(1)
    assert (cluster.mount(name="fresh") / "before").read_bytes() == data
    wait_until("fsck finds nothing", cluster.fsck.succeeds)


def answering_disks(cluster, host):
    own = [disk for disk in cluster.status_json()["chunk_servers"] if disk["address"].startswith(f"{host.address}:")]
    return sum(disk["parts"] is not None for disk in own)


def a_host_outlives_its_first_disk(cluster):
    host = start_hosts(cluster, count=3, disks=3)[1]
    data = os.urandom(32 * MIB)
    write(cluster.point / "before", data)
    writer = verifying_writer(cluster.point)
    cluster.disk_drain(102, wait=True)
    assert "disks/d0.toml" in cluster.disk_rm(102, yes=True)
    (host.settings / "disks/d0.toml").unlink()
    wait_until("the disk is closed", lambda: subprocess.run(["flock", "-n", host.root / "d0", "true"]).returncode == 0)
    cluster.disk_add.check_refused("in a MooseNG mount", cluster.point / "disk", yes=True, root=host.root)
    identity = host.root / "d1/identity"
    own = identity.read_bytes()
    identity.write_bytes((host.root / "d2/identity").read_bytes())
    cluster.disk_add.check_refused("mount the disk of server", host.root / "d1", yes=True, root=host.root)
    identity.write_bytes(own)
    host.add_disks("new")
    host.wait_for_disks(["alive"] * 3)

    def listener():
        return [word for word in run("ss", "-Hlte", f"src {host.address}:9431").split() if word.startswith("ino:")]

    before = listener()
    host.servers["chunk"].send_signal(signal.SIGUSR2)
    wait_until("the server has restarted", lambda: listener() not in ([], before))
    wait_until("all its disks answer", lambda: answering_disks(cluster, host) == 3)
    writer.finish(2)
    assert (cluster.mount(name="fresh") / "before").read_bytes() == data
    wait_until("the cluster is healthy", cluster.cluster_status.succeeds)


CASES = [a_frozen_disk_stops_no_other, a_host_outlives_its_first_disk]
