#!/usr/bin/env python3
"""links.py BINARY [CASE...]: a full network link makes a cluster slower, but never stops it.

Each case starts its own hosts in network namespaces, at default settings and with their data on a tmpfs. It limits links
with `tc tbf`, and prints what it has measured. The exit status is the number of failures. MBIT sets the rate of a limited
link, by default 100, and TCP the congestion control. Needs root and iproute2; with MBIT=1000, also 8 GiB of memory.
"""
import filecmp
import json
import os
import re
import signal
import sys
import time
from pathlib import Path

sys.dont_write_bytecode = True
from cluster import Cluster, SwitchedHost, add_switch
from harness import run, run_cases, token_in, wait_for

MIB = 1 << 20
MBIT = int(os.environ.get("MBIT", 100))
UNLIMITED = 10_000
# Multiplies the sizes in the cases of plain readers and writers, so that each takes at least 5 s.
SCALE = max(1, MBIT // 200)
# The least share of a link's rate: for any transfer, and for plain readers and writers.
GOODPUT_MIN = 0.5
GOODPUT_PLAIN_MIN = 0.8
# Max bytes on the wire for each useful byte. Headers add 5 %.
WIRE_MAX = 1.3
# The max time that a dead host may add to a transfer. The leader reports the host as lost only after 60 s.
BYPASS_SECONDS_MAX = 5


def check(passed, seen):
    """Prints a measurement, and fails the case unless it has passed."""
    print(f"      {seen}", flush=True)
    assert passed, seen


class LinkedHost(SwitchedHost):
    """A host whose link a case can limit, measure and cut."""

    def __init__(self, cluster, name):
        super().__init__(cluster, name)
        # For each direction, the options of `tc` and the device that sends.
        self.ends = {"in": ([], name), "out": (["-n", name], "eth0")}
        run(*f"ip -n {name} route replace 10.0.0.0/24 dev eth0 congctl {os.environ.get('TCP', 'cubic')}".split())

    def launch(self, *command):
        return self.spawn([*self.prefix, *command])

    def cut(self):
        """The switch drops all packets of the host. Its peers notice only silence."""
        run("ip", "link", "set", "dev", self.name, "nomaster")

    def limit(self, mbit=MBIT, queue_ms=20):
        """Limits the host's link in both directions."""
        self.rate = mbit * 1e6 / 8
        bucket = f"tbf rate {mbit}mbit burst 128k latency {queue_ms}ms"
        for options, device in self.ends.values():
            run("tc", *options, "qdisc", "replace", "dev", device, "root", *bucket.split())

    def wire_bytes(self, direction):
        """The bytes that have crossed the link since its first limit."""
        options, device = self.ends[direction]
        return json.loads(run("tc", *options, "-s", "-j", "qdisc", "show", "dev", device))[0]["bytes"]

    def received_bytes(self):
        """The bytes that the host has received since its start."""
        return json.loads(run("ip", "-s", "-j", "link", "show", "dev", self.name))[0]["stats64"]["tx"]["bytes"]


class LinkedCluster(Cluster):
    """Hosts on one switch, with their data in memory."""

    has_log_files = True
    command_seconds_max = 120
    mount_seconds_max = 60

    def start(self, size=3, voters=1, disks=1, lost_after="60s"):
        """Each host has a chunk server. The first `voters` also have a metadata server."""
        add_switch()
        self.tmpfs(self.root, 100 << 10)
        hosts = [LinkedHost(self, f"host{number}") for number in range(1, size + 1)]
        self.run_commands_on(hosts[0])
        for number, host in enumerate(hosts):
            token = token_in(self.token_create_host(chunks_only=number >= voters)) if number else None
            host.set_up(token, yes=True, disk=[f"disk{disk}={host.root}/disk{disk}" for disk in range(disks)])
            if number < voters:
                host.start("meta", lost_after=lost_after)
            host.start("chunk")
        ready = rf"HEALTHY.* {voters} of {voters} voter.* {size * disks} of {size * disks} alive"
        assert wait_for(lambda: re.match(ready, self.status()), 90), f"no cluster: {self.status()}"

    def random_file(self, mib):
        """The source of all written files of this size."""
        path = self.root / f"random{mib}"
        if not path.exists():
            path.write_bytes(os.urandom(mib * MIB))
        return path

    def under_replicated(self):
        return int(re.search(r"(\d+) slices? under-replicated", self.status())[1])

    def sessions(self):
        return {session["session"] for session in self.session_ls.json()["sessions"]}

    def use_bucket(self, endpoint):
        """Lets all new data move to a bucket after a second."""
        secret = self.root / "secret"
        secret.write_text("aws_access_key_id = id\naws_secret_access_key = key\n")
        flags = {"secret": secret, "endpoint": endpoint, "credential": self.hosts[0].settings / "operator.pem", "yes": True}
        for host in self.hosts:
            self.bucket_add("cloud", "s3://bucket/cluster", root=host.root, **flags)
        self.class_create("cold", "copies=2", "after=1s on=cloud")
        self.class_set("/", "cold")

    def bytes_in_bucket(self):
        return sum(one["stages"][-1]["bytes"] for one in self.cluster_status.ask()["classes"])

    def mount_on(self, host, is_export=True):
        first = self.hosts[0]
        flags = {"export": "/", "access": "rw squash=none"}
        if not is_export:
            flags = {"source": f"{first.address}:/", "credential": first.settings / "operator.pem"}
        # Write-behind is the default on a host, but not in the PID namespace of a case.
        return self.mount(host=host, write_behind="on", state=self.root / f"state{len(self.mounts)}", **flags)


class Load:
    """Reads or writes files, with one `dd` for each. A write ends with an fsync."""

    def __init__(self, host, verb, paths, mib, target="/dev/null"):
        source = host.cluster.random_file(mib)
        self.verb = verb
        self.mib = mib
        self.jobs = []
        self.began = time.monotonic()
        for path in paths:
            ends = [f"if={path}", f"of={target}"] if verb == "read" else [f"if={source}", f"of={path}", "conv=fsync"]
            self.jobs.append(host.launch("dd", "bs=1M", "status=none", *ends))

    def wait(self, seconds):
        """Returns whether all jobs have succeeded in time."""
        wait_for(lambda: None not in [job.poll() for job in self.jobs], seconds, sleep_seconds=0.02)
        return self.finished() == len(self.jobs)

    def finished(self):
        return sum(job.returncode == 0 for job in self.jobs)

    def seconds_max(self, link):
        """The time that GOODPUT_MIN allows on this link."""
        return len(self.jobs) * self.mib * MIB / link.rate / GOODPUT_MIN

    def useful_bytes(self):
        """All that was read, or else the files that are synced."""
        running = [job.pid for job in self.jobs if job.returncode is None and self.verb == "read"]
        partial = sum(int(re.search(r"wchar: (\d+)", Path(f"/proc/{pid}/io").read_text())[1]) for pid in running)
        return self.finished() * self.mib * MIB + partial

    def __str__(self):
        errors = sum(bool(job.returncode) for job in self.jobs)
        seen = f"{self.verb} {self.finished()} of {len(self.jobs)} files in {time.monotonic() - self.began:.1f} s"
        return f"{seen}, {errors} errors" if errors else seen


def files_in(folder, count, prefix="file"):
    return [folder / f"{prefix}{number}" for number in range(count)]


def fill(cluster, count, mib):
    """Writes `files_in` the root while no link is limited. Returns the first host's mount."""
    point = cluster.mount_on(cluster.hosts[0])
    for path in files_in(point, count):
        assert Load(cluster.hosts[0], "write", [path], mib).wait(60), "cannot write the files"
    return point


def check_contents(cluster, paths, mib):
    for path in paths:
        assert filecmp.cmp(path, cluster.random_file(mib), shallow=False), f"{path} differs from its source"


def judge(link, direction, load, goodput_min=GOODPUT_MIN):
    """Checks that a load on a limited link gets its share of the rate, and that each byte crosses the link about once."""
    finished = load.wait(load.seconds_max(link))
    useful = load.useful_bytes()
    goodput = useful / (time.monotonic() - load.began) / link.rate
    seen = f"goodput {goodput:.0%} of {link.rate * 8 / 1e6:g} Mbit/s; {load}"
    wire = link.wire_bytes(direction)
    seen += f"; {wire / MIB:.1f} MiB on the wire for {useful / MIB:.1f} useful"
    check(finished and goodput >= goodput_min and wire <= WIRE_MAX * useful, seen)


def download_for_ever(source, host):
    """Starts a plain TCP stream to the host, and lets it fill the queue."""
    script = """import socket
connection, _ = socket.create_server(("", 9000)).accept()
while True: connection.sendall(bytes(1 << 16))"""
    source.launch(sys.executable, "-c", script)
    assert wait_for(lambda: run(*source.prefix, "ss", "-Hltn"), 20), "the source does not listen"
    host.launch("bash", "-c", f"exec cat < /dev/tcp/{source.address}/9000 > /dev/null")
    time.sleep(12)


def readers(cluster, mounts, files, mib, goodput_min):
    cluster.start()
    client = LinkedHost(cluster, "client")
    fill(cluster, files, mib)
    points = [cluster.mount_on(client) for _ in range(mounts)]
    client.limit()
    paths = [points[number % mounts] / f"file{number}" for number in range(files)]
    judge(client, "in", Load(client, "read", paths, mib), goodput_min)


def writers(cluster, files, mib, copies):
    cluster.start()
    client = LinkedHost(cluster, "client")
    cluster.class_set("/", f"copies={copies}")
    point = cluster.mount_on(client)
    client.limit()
    judge(client, "out", Load(client, "write", files_in(point, files), mib), GOODPUT_PLAIN_MIN)
    # An fsync need not wait for the third copy.
    received = lambda: sum(host.received_bytes() for host in cluster.hosts) / (files * mib * MIB)
    assert wait_for(lambda: received() >= copies, 5), f"the servers have received only {received():.2f} copies"


def one_reader(cluster):
    """One reader gets 80 % of its link's rate."""
    readers(cluster, mounts=1, files=1, mib=128 * SCALE, goodput_min=GOODPUT_PLAIN_MIN)


def parallel_readers(cluster):
    """16 readers on one mount get 80 % of its link's rate."""
    readers(cluster, mounts=1, files=16, mib=12 * SCALE, goodput_min=GOODPUT_PLAIN_MIN)


def many_mounts_read(cluster):
    """6 mounts with 8 readers each get most of the rate of the link that they share."""
    readers(cluster, mounts=6, files=48, mib=4, goodput_min=GOODPUT_MIN)


def one_writer(cluster):
    """One writer gets 80 % of its link's rate, because only one of the two copies crosses it."""
    writers(cluster, files=1, mib=128 * SCALE, copies=2)


def parallel_writers(cluster):
    """So do 8 writers on one mount."""
    writers(cluster, files=8, mib=32 * SCALE, copies=2)


def one_writer_three_copies(cluster):
    """A third copy does not cross the writer's link either."""
    writers(cluster, files=1, mib=128 * SCALE, copies=3)


def parallel_writers_three_copies(cluster):
    """The same holds for 8 writers on one mount."""
    writers(cluster, files=8, mib=32 * SCALE, copies=3)


def slow_link(cluster):
    """Readers and writers get half of 10 Mbit/s. The gate runs this case, because even a slow machine fills that link."""
    cluster.start()
    reader = LinkedHost(cluster, "reader")
    writer = LinkedHost(cluster, "writer")
    point = fill(cluster, 4, 2)
    read_paths = files_in(cluster.mount_on(reader), 4)
    written_paths = files_in(cluster.mount_on(writer), 2, "new")
    reader.limit(10)
    judge(reader, "in", Load(reader, "read", read_paths, 2))
    writer.limit(10)
    judge(writer, "out", Load(writer, "write", written_paths, 4))
    check_contents(cluster, files_in(point, 2, "new"), 4)


def very_slow_link(cluster):
    """At 2 Mbit/s, a copy of 20 MiB in each direction is correct, and the mount keeps its session."""
    cluster.start()
    client = LinkedHost(cluster, "client")
    near = fill(cluster, 1, 20)
    far = cluster.mount_on(client)
    sessions = cluster.sessions()
    assert len(sessions) >= 2, f"two mounts have the sessions {sessions}"
    client.limit(2)
    judge(client, "in", Load(client, "read", [far / "file0"], 20, target=client.root / "copy"))
    judge(client, "out", Load(client, "write", [far / "copy"], 20))
    check_contents(cluster, [client.root / "copy", near / "copy"], 20)
    assert sessions <= cluster.sessions(), "a mount has lost its session"


def dead_host(cluster):
    """Readers and writers on an idle link bypass a host that has fallen silent."""
    cluster.start()
    client = LinkedHost(cluster, "client")
    fill(cluster, 24, 4)
    # Each mount has to notice the silence by itself, on a connection that has worked.
    read_paths = files_in(cluster.mount_on(client), 24)
    written_paths = files_in(cluster.mount_on(client), 24, "new")
    assert Load(client, "read", read_paths[:12], 4).wait(60)
    assert Load(client, "write", written_paths[:12], 4).wait(60)
    cluster.hosts[2].cut()
    for verb, paths in ("read", read_paths), ("write", written_paths):
        load = Load(client, verb, paths[12:], 4)
        check(load.wait(BYPASS_SECONDS_MAX), f"without host3: {load}")
    check_contents(cluster, read_paths + files_in(read_paths[0].parent, 24, "new"), 4)


def dead_host_and_full_links(cluster):
    """Readers and writers that fill their links bypass a host that falls silent during their transfers."""
    cluster.start()
    reader = LinkedHost(cluster, "reader")
    writer = LinkedHost(cluster, "writer")
    mib = 8 * SCALE
    point = fill(cluster, 12, mib)
    read_paths = files_in(cluster.mount_on(reader), 12)
    written_paths = files_in(cluster.mount_on(writer), 12, "new")
    reader.limit()
    writer.limit()
    loads = Load(reader, "read", read_paths, mib), Load(writer, "write", written_paths, mib)
    assert wait_for(lambda: writer.wire_bytes("out") > 2 * mib * MIB, 60), "the writers send nothing"
    cluster.hosts[2].cut()
    for load in loads:
        end = load.began + load.seconds_max(reader) + BYPASS_SECONDS_MAX
        check(load.wait(end - time.monotonic()), f"host3 falls silent: {load}")
    check_contents(cluster, read_paths + files_in(point, 12, "new"), mib)


def copies_stay_apart(cluster):
    """A synced file survives the loss of one of three hosts, also if the links of the other two were busy."""
    cluster.start(disks=2)
    client = LinkedHost(cluster, "client")
    first = cluster.mount_on(client)
    second = cluster.mount_on(client)
    for host in cluster.hosts[:2]:
        host.limit()
    write = Load(client, "write", files_in(first, 4), 48)
    write.wait(20)
    for host in cluster.hosts[:2]:
        host.limit(UNLIMITED)
    assert write.wait(60), str(write)
    cluster.hosts[2].kill()
    read = Load(client, "read", files_in(second, 4), 48)
    check(read.wait(30), f"all files are synced; without host3: {read}")


def closed_files_are_visible(cluster):
    """Another mount sees the files that `cp` has closed, also if their data cross a slow link."""
    cluster.start()
    client = LinkedHost(cluster, "client")
    first = cluster.mount_on(client) / "a/b/c"
    second = cluster.mount_on(cluster.hosts[0]) / "a/b/c"
    sources = files_in(cluster.root, 30)
    for source in sources:
        source.write_bytes(os.urandom(2 * MIB))
    run("mkdir", "-p", first)
    client.limit(MBIT / 2)
    run("cp", *sources, first, timeout=120)
    sizes = run("find", second, "-type", "f", "-printf", "%s\n", timeout=120).split()
    whole = sizes.count(str(2 * MIB))
    check(whole == 30, f"`cp` has written 30 files; another mount lists {len(sizes)}, and {whole} of them are complete")


def recalls_wait_for_uploads(cluster):
    """Another mount sees closed files and returned writes, also if a link slows down and their uploads take 25 s."""
    cluster.start()
    near = cluster.mount_on(cluster.hosts[0])
    copier, writer = LinkedHost(cluster, "copier"), LinkedHost(cluster, "writer")
    copied, written = cluster.mount_on(copier), cluster.mount_on(writer)
    source = cluster.random_file(2)
    sources = files_in(cluster.root, 12)
    for path in sources:
        os.link(source, path)
    run("mkdir", copied / "warm", copied / "cold")
    with open(written / "open", "wb", buffering=0) as file:
        run("cp", *sources, copied / "warm")
        run("sync", copied)
        copier.limit(8)
        writer.limit(8)
        run("cp", *sources, copied / "cold", timeout=120)
        file.write(source.read_bytes() * 12)
        looker = cluster.hosts[0].launch("cmp", source, near / "open", "--ignore-initial=0:22M")
        sizes = run("find", near / "cold", "-type", "f", "-printf", "%s\n", timeout=120).split()
        check(sizes == [str(2 * MIB)] * 12, f"`cp` has written 12 files; another mount lists the sizes {sizes}")
        check(looker.wait(120) == 0, f"`cmp` of a file that another mount has open exits with {looker.returncode}")


def foreign_download(cluster):
    """A mount works while another program's download lengthens its round trips beyond the timeouts."""
    cluster.start()
    near = fill(cluster, 1, 1)
    client = LinkedHost(cluster, "client")
    point = cluster.mount_on(client)
    sessions = cluster.sessions()
    client.limit(5, queue_ms=700)
    download_for_ever(LinkedHost(cluster, "source"), client)
    for verb, path in ("read", point / "file0"), ("write", point / "new"):
        load = Load(client, verb, [path], 1)
        check(load.wait(120), f"beside a download: {load}")
    check_contents(cluster, [near / "new"], 1)
    assert sessions <= cluster.sessions(), "a mount has lost its session"


def writers_spare_metadata(cluster):
    """One mount that fills the servers' links does not stop the small changes of another, also behind deep queues."""
    cluster.start(voters=3)
    writer = LinkedHost(cluster, "writer")
    other = LinkedHost(cluster, "other")
    first = cluster.mount_on(writer)
    second = cluster.mount_on(other)
    for host in cluster.hosts:
        host.limit(queue_ms=300)
    load = Load(writer, "write", files_in(first, 8), 64)
    waits = []
    while time.monotonic() < load.began + 40:
        began = time.monotonic()
        job = other.launch("dd", "if=/dev/zero", f"of={second}/small{len(waits)}", "count=1", "conv=fsync")
        wait_for(lambda: job.poll() is not None, 30)
        waits.append(time.monotonic() - began if job.returncode == 0 else 30)
    elections = sum(host.log().count("became leader") for host in cluster.hosts) - 1
    seen = f"the slowest of {len(waits)} small synced files takes {max(waits):.1f} s; {elections} elections"
    check(max(waits) < 5, seen)


def coded_repair(cluster):
    """After the loss of one of 8 hosts, the others rebuild its shards at least as fast as half of one link allows."""
    cluster.start(size=8, lost_after="5s")
    *survivors, lost = cluster.hosts
    cluster.class_set("/", "ec=4+2")
    lost.limit(UNLIMITED)
    fill(cluster, 12, 48)
    needed = 4 * lost.wire_bytes("in")
    for host in survivors:
        host.limit()
    lost.kill()
    assert wait_for(cluster.under_replicated, 60), "the loss of the host is not reported"
    slices = cluster.under_replicated()
    began = time.monotonic()
    finished = wait_for(lambda: not cluster.under_replicated(), 5 + needed / survivors[0].rate / GOODPUT_MIN)
    wire = sum(host.wire_bytes("in") for host in survivors)
    seen = f"{slices - cluster.under_replicated()} of {slices} slices in {time.monotonic() - began:.0f} s"
    seen += f"; {wire / MIB:.0f} MiB on the wire, and all need {needed / MIB:.0f}"
    check(finished and wire <= WIRE_MAX * needed, seen)


def bucket_readers(cluster):
    """12 readers of data in a bucket get most of the rate of a slow link to the object store."""
    cluster.start(size=2)
    store = LinkedHost(cluster, "store")
    client = LinkedHost(cluster, "client")
    store.launch(sys.executable, Path(__file__).with_name("object_store.py"))
    assert wait_for(lambda: run(*store.prefix, "ss", "-Hltn"), 20), "the store does not listen"
    cluster.use_bucket(f"http://{store.address}:9000")
    fill(cluster, 12, 4)
    assert wait_for(lambda: cluster.bytes_in_bucket() >= 12 * 4 * MIB, 120), "the data do not move to the bucket"
    point = cluster.mount_on(client)
    store.limit(MBIT / 10)
    judge(store, "out", Load(client, "read", files_in(point, 12), 4))


def operator_sees_it(cluster):
    """`profile` names a full link. Only a write-back without progress shows in the log and in `status`."""
    cluster.start()
    client = LinkedHost(cluster, "client")
    point = cluster.mount_on(client, is_export=False)
    client.limit(10)
    load = Load(client, "write", [point / "file"], 32)
    profile = client.profile.json(point, duration="15s")
    cause = profile["slowest"][0]["causes"][0]["stage"]
    check(cause == "full link", f"the slowest operation waits for: {cause}")
    is_logged = lambda text: text in client.log()
    assert not is_logged("no progress") and cluster.status().startswith("HEALTHY"), "a full link counts as a stall"
    servers = [host.servers["chunk"] for host in cluster.hosts]
    for server in servers:
        server.send_signal(signal.SIGSTOP)
    assert wait_for(lambda: is_logged("no progress"), 20), "the mount does not log the stall"
    assert wait_for(lambda: "makes no progress" in cluster.status(), 10), cluster.status()
    client.limit(UNLIMITED)
    for server in servers:
        server.send_signal(signal.SIGCONT)
    assert load.wait(60), str(load)
    assert wait_for(lambda: cluster.status().startswith("HEALTHY"), 30), cluster.status()
    assert is_logged("stalled any more"), "the mount does not log the end of the stall"


CASES = [
    one_reader, parallel_readers, many_mounts_read, one_writer, parallel_writers, one_writer_three_copies,
    parallel_writers_three_copies, slow_link, very_slow_link, dead_host, dead_host_and_full_links, copies_stay_apart,
    closed_files_are_visible, recalls_wait_for_uploads, foreign_download, writers_spare_metadata,
    coded_repair, bucket_readers, operator_sees_it,
]

if __name__ == "__main__":
    # One at a time, because a case at 1 Gbit/s needs the processors.
    run_cases({case.__name__: case for case in CASES}, LinkedCluster, seconds_max=600, at_once=1)
