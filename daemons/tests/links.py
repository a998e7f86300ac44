#!/usr/bin/env python3
"""links.py BINARY [CASE...]: a full network link makes a cluster slower, but never stops it.

Each case starts its own hosts in network namespaces, at default settings and with their data on a tmpfs. It limits links
with `tc tbf`, and prints what it has measured. The exit status is the number of failures. MBIT sets the rate of a limited
link, by default 100, and TCP the congestion control. Needs root and iproute2; with MBIT=1000, also 8 GiB of memory.
"""
import contextlib
import filecmp
import http.server
import json
import os
import re
import signal
import subprocess
import sys
import time
import urllib.parse
from pathlib import Path

sys.dont_write_bytecode = True
from harness import run, run_cases

BINARY = os.path.abspath(sys.argv[1])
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


def wait_for(condition, seconds, sleep_seconds=0.2):
    """Returns whether the condition has become true in time."""
    end = time.monotonic() + seconds
    while not condition():
        if time.monotonic() > end:
            return False
        time.sleep(sleep_seconds)
    return True


def check(passed, seen):
    """Prints a measurement, and fails the case unless it has passed."""
    print(f"      {seen}", flush=True)
    assert passed, seen


class Network(contextlib.AbstractContextManager):
    """Hosts on one switch. They end with the namespaces that `run_cases` has made for the case."""

    def __init__(self):
        # `ip netns` keeps its names in /run.
        run("mount", "-t", "tmpfs", "-o", "size=100g,mode=755", "run", "/run")
        run("ip", "link", "add", "name", "switch", "up", "type", "bridge")
        self.folder = Path("/run/links")
        self.folder.mkdir()
        self.hosts = []

    def __exit__(self, failure, *_):
        if failure:
            for log in sorted(self.folder.glob("*/log")):
                print(f"== {log.parent.name}: ...{log.read_text()[-500:]}", file=sys.stderr)

    def random_file(self, mib):
        """The source of all written files of this size."""
        path = self.folder / f"random{mib}"
        if not path.exists():
            path.write_bytes(os.urandom(mib * MIB))
        return path


class Host:
    def __init__(self, network, name):
        network.hosts.append(self)
        self.network = network
        self.name = name
        self.address = f"10.0.0.{len(network.hosts)}"
        self.root = network.folder / name
        self.enter = "nsenter", f"--net=/run/netns/{name}"
        # For each direction, the options of `tc` and the device that sends.
        self.ends = {"in": ([], name), "out": (["-n", name], "eth0")}
        self.processes = []
        self.root.mkdir()
        run("ip", "netns", "add", name)
        run(*f"ip link add name {name} up master switch type veth peer name eth0 netns {name}".split())
        route = f"route add 10.0.0.0/24 dev eth0 congctl {os.environ.get('TCP', 'cubic')}"
        lines = "link set lo up", "link set eth0 up", f"address add {self.address}/32 dev eth0", route
        run("ip", "-n", name, "-batch", "-", input="\n".join(lines))

    def start(self, *command):
        with open(self.root / "log", "a") as log:
            self.processes.append(subprocess.Popen([*self.enter, *command], stdout=log, stderr=log))
        return self.processes[-1]

    def kill(self):
        # A program ends only after its mount, so all get the signal first.
        for process in self.processes:
            process.kill()
        for process in self.processes:
            process.wait()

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


class Cluster:
    """Hosts with a chunk server each. The first `voters` also have a metadata server."""

    def __init__(self, network, size=3, voters=1, disks=1, lost_after="60s"):
        self.network = network
        self.hosts = [Host(network, f"host{number}") for number in range(1, size + 1)]
        for number, host in enumerate(self.hosts):
            options = f"--root {host.root} --name {host.name} --address {host.address} --yes"
            options += "".join(f" --disk disk{disk}={host.root}/disk{disk}" for disk in range(disks))
            verb = ["cluster", "init"]
            if number:
                verb = ["node", "join", self.token("node token" if number < voters else "node token --chunks-only")]
            run(*host.enter, BINARY, *verb, *options.split())
            if number < voters:
                host.start(BINARY, "meta", "--config", host.root / "etc/mooseng/node.toml", "--lost-after", lost_after)
            host.start(BINARY, "chunk", "--config", host.root / "etc/mooseng/chunk.toml")
        ready = rf"(?s)HEALTHY.* {voters} of {voters} voter.* {size * disks} of {size * disks} alive"
        assert wait_for(lambda: re.match(ready, self.status()), 90), f"no cluster: {self.status()}"

    def run(self, line, *more, check=True):
        environment = os.environ | {"MOOSENG_CREDENTIALS": str(self.hosts[0].root / "etc/mooseng")}
        command = [*self.hosts[0].enter, BINARY, *line.split(), *more]
        done = subprocess.run(command, capture_output=True, text=True, timeout=120, env=environment)
        assert done.returncode == 0 or not check, f"{line}: {done.stderr}"
        return done.stdout

    def status(self, *options):
        return self.run("status", *options, check=False)

    def token(self, line):
        return re.search(r"mooseng1\.\S+", self.run(line))[0]

    def under_replicated(self):
        return int(re.search(r"(\d+) slices? under-replicated", self.status())[1])

    def sessions(self):
        return {session["session"] for session in json.loads(self.run("session ls --json"))}

    def set_class(self, name):
        self.run(f"class set / {name}")

    def use_bucket(self, endpoint):
        """Lets all new data move to a bucket after a second."""
        secret = self.network.folder / "secret"
        secret.write_text("aws_access_key_id = id\naws_secret_access_key = key\n")
        credential = self.hosts[0].root / "etc/mooseng/operator.pem"
        options = f"--secret {secret} --endpoint {endpoint} --credential {credential} --yes"
        for host in self.hosts:
            self.run(f"node add-bucket cloud s3://bucket/cluster --root {host.root} {options}")
        self.run("class define cold copies=2", "after=1s on=cloud")
        self.set_class("cold")

    def bytes_in_bucket(self):
        return sum(one["stages"][-1]["bytes"] for one in json.loads(self.status("--json"))["classes"])

    def mount(self, host, is_export=True):
        point = host.root / f"mount{len(host.processes)}"
        point.mkdir()
        token = self.token(f"access grant {host.name}-{point.name} / rw squash=none")
        files = "--credential", f"{point}.pem", "--state", f"{point}.state"
        if not is_export:
            token = f"{self.hosts[0].address}:/"
            files = "--credential", self.hosts[0].root / "etc/mooseng/operator.pem"
        # Write-behind is the default on a host, but not in the PID namespace of a case.
        host.start(BINARY, "mount", "--write-behind=on", token, point, *files)
        assert wait_for(point.is_mount, 60), "no mount"
        return point


class Load:
    """Reads or writes files, with one `dd` for each. A write ends with an fsync."""

    def __init__(self, host, verb, paths, mib, target="/dev/null"):
        source = host.network.random_file(mib)
        self.verb = verb
        self.mib = mib
        self.jobs = []
        self.began = time.monotonic()
        for path in paths:
            ends = [f"if={path}", f"of={target}"] if verb == "read" else [f"if={source}", f"of={path}", "conv=fsync"]
            self.jobs.append(host.start("dd", "bs=1M", "status=none", *ends))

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
    point = cluster.mount(cluster.hosts[0])
    for path in files_in(point, count):
        assert Load(cluster.hosts[0], "write", [path], mib).wait(60), "cannot write the files"
    return point


def check_contents(network, paths, mib):
    for path in paths:
        assert filecmp.cmp(path, network.random_file(mib), shallow=False), f"{path} differs from its source"


def judge(link, direction, load, goodput_min=GOODPUT_MIN):
    """Checks that a load on a limited link gets its share of the rate, and that each byte crosses the link about once."""
    finished = load.wait(load.seconds_max(link))
    useful = load.useful_bytes()
    goodput = useful / (time.monotonic() - load.began) / link.rate
    seen = f"goodput {goodput:.0%} of {link.rate * 8 / 1e6:g} Mbit/s; {load}"
    wire = link.wire_bytes(direction)
    seen += f"; {wire / MIB:.1f} MiB on the wire for {useful / MIB:.1f} useful"
    check(finished and goodput >= goodput_min and wire <= WIRE_MAX * useful, seen)


class Store(http.server.BaseHTTPRequestHandler):
    """As much of S3 as a bucket needs. It checks no signature."""

    protocol_version, objects = "HTTP/1.1", {}

    def answer(self):
        url, body = urllib.parse.urlparse(self.path), self.rfile.read(int(self.headers.get("Content-Length", 0)))
        key, query = url.path.removeprefix("/bucket/"), dict(urllib.parse.parse_qsl(url.query))
        status, reply, headers = 200, b"", {"ETag": '"1"', "Last-Modified": self.date_time_string()}
        if "list-type" in query:
            after = query.get("start-after", "")
            keys = sorted(key for key in list(self.objects) if key.startswith(query["prefix"]) and key > after)
            row = "<Contents><Key>{}</Key><Size>{}</Size><LastModified>2025-01-01T00:00:00Z</LastModified></Contents>"
            rows = "".join(row.format(key, len(self.objects[key][0])) for key in keys)
            reply = f"<ListBucketResult>{rows}</ListBucketResult>".encode()
        elif self.command == "POST":
            keys = re.findall("<Key>(.*?)</Key>", body.decode())
            for key in keys:
                self.objects.pop(key, None)
            rows = "".join(f"<Deleted><Key>{key}</Key></Deleted>" for key in keys)
            reply = f"<DeleteResult>{rows}</DeleteResult>".encode()
        elif self.command == "PUT":
            status = 412 if key in self.objects and "If-None-Match" in self.headers else 200
            self.objects.setdefault(key, (body, self.headers.get("x-amz-meta-mooseng", "")))
        elif key not in self.objects:
            status = 404
        else:
            reply, headers["x-amz-meta-mooseng"] = self.objects[key]
            if found := re.match(r"bytes=(\d+)-(\d+)", self.headers.get("Range", "")):
                first, last = int(found[1]), min(int(found[2]), len(reply) - 1)
                status, headers["Content-Range"], reply = 206, f"bytes {first}-{last}/{len(reply)}", reply[first : last + 1]
        self.send_response(status)
        for name, value in (headers | {"Content-Length": len(reply)}).items():
            self.send_header(name, value)
        self.end_headers()
        self.wfile.write(reply * (self.command != "HEAD"))

    do_GET = do_HEAD = do_PUT = do_POST = answer


def download_for_ever(source, host):
    """Starts a plain TCP stream to the host, and lets it fill the queue."""
    script = """import socket
connection, _ = socket.create_server(("", 9000)).accept()
while True: connection.sendall(bytes(1 << 16))"""
    source.start(sys.executable, "-c", script)
    assert wait_for(lambda: run(*source.enter, "ss", "-Hltn"), 20), "the source does not listen"
    host.start("bash", "-c", f"exec cat < /dev/tcp/{source.address}/9000 > /dev/null")
    time.sleep(12)


def readers(network, mounts, files, mib, goodput_min):
    cluster = Cluster(network)
    client = Host(network, "client")
    fill(cluster, files, mib)
    points = [cluster.mount(client) for _ in range(mounts)]
    client.limit()
    paths = [points[number % mounts] / f"file{number}" for number in range(files)]
    judge(client, "in", Load(client, "read", paths, mib), goodput_min)


def writers(network, files, mib, copies):
    cluster = Cluster(network)
    client = Host(network, "client")
    cluster.set_class(f"copies={copies}")
    point = cluster.mount(client)
    client.limit()
    judge(client, "out", Load(client, "write", files_in(point, files), mib), GOODPUT_PLAIN_MIN)
    # An fsync need not wait for the third copy.
    received = lambda: sum(host.received_bytes() for host in cluster.hosts) / (files * mib * MIB)
    assert wait_for(lambda: received() >= copies, 5), f"the servers have received only {received():.2f} copies"


def one_reader(network):
    """One reader gets 80 % of its link's rate."""
    readers(network, mounts=1, files=1, mib=128 * SCALE, goodput_min=GOODPUT_PLAIN_MIN)


def parallel_readers(network):
    """16 readers on one mount get 80 % of its link's rate."""
    readers(network, mounts=1, files=16, mib=12 * SCALE, goodput_min=GOODPUT_PLAIN_MIN)


def many_mounts_read(network):
    """6 mounts with 8 readers each get most of the rate of the link that they share."""
    readers(network, mounts=6, files=48, mib=4, goodput_min=GOODPUT_MIN)


def one_writer(network):
    """One writer gets 80 % of its link's rate, because only one of the two copies crosses it."""
    writers(network, files=1, mib=128 * SCALE, copies=2)


def parallel_writers(network):
    """So do 8 writers on one mount."""
    writers(network, files=8, mib=32 * SCALE, copies=2)


def one_writer_three_copies(network):
    """A third copy does not cross the writer's link either."""
    writers(network, files=1, mib=128 * SCALE, copies=3)


def parallel_writers_three_copies(network):
    """The same holds for 8 writers on one mount."""
    writers(network, files=8, mib=32 * SCALE, copies=3)


def slow_link(network):
    """Readers and writers get half of 10 Mbit/s. The gate runs this case, because even a slow machine fills that link."""
    cluster = Cluster(network)
    reader = Host(network, "reader")
    writer = Host(network, "writer")
    point = fill(cluster, 4, 2)
    read_paths = files_in(cluster.mount(reader), 4)
    written_paths = files_in(cluster.mount(writer), 2, "new")
    reader.limit(10)
    judge(reader, "in", Load(reader, "read", read_paths, 2))
    writer.limit(10)
    judge(writer, "out", Load(writer, "write", written_paths, 4))
    check_contents(network, files_in(point, 2, "new"), 4)


def very_slow_link(network):
    """At 2 Mbit/s, a copy of 20 MiB in each direction is correct, and the mount keeps its session."""
    cluster = Cluster(network)
    client = Host(network, "client")
    near = fill(cluster, 1, 20)
    far = cluster.mount(client)
    sessions = cluster.sessions()
    assert len(sessions) >= 2, f"two mounts have the sessions {sessions}"
    client.limit(2)
    judge(client, "in", Load(client, "read", [far / "file0"], 20, target=client.root / "copy"))
    judge(client, "out", Load(client, "write", [far / "copy"], 20))
    check_contents(network, [client.root / "copy", near / "copy"], 20)
    assert sessions <= cluster.sessions(), "a mount has lost its session"


def dead_host(network):
    """Readers and writers on an idle link bypass a host that has fallen silent."""
    cluster = Cluster(network)
    client = Host(network, "client")
    fill(cluster, 24, 4)
    # Each mount has to notice the silence by itself, on a connection that has worked.
    read_paths = files_in(cluster.mount(client), 24)
    written_paths = files_in(cluster.mount(client), 24, "new")
    assert Load(client, "read", read_paths[:12], 4).wait(60)
    assert Load(client, "write", written_paths[:12], 4).wait(60)
    cluster.hosts[2].cut()
    for verb, paths in ("read", read_paths), ("write", written_paths):
        load = Load(client, verb, paths[12:], 4)
        check(load.wait(BYPASS_SECONDS_MAX), f"without host3: {load}")
    check_contents(network, read_paths + files_in(read_paths[0].parent, 24, "new"), 4)


def dead_host_and_full_links(network):
    """Readers and writers that fill their links bypass a host that falls silent during their transfers."""
    cluster = Cluster(network)
    reader = Host(network, "reader")
    writer = Host(network, "writer")
    mib = 8 * SCALE
    point = fill(cluster, 12, mib)
    read_paths = files_in(cluster.mount(reader), 12)
    written_paths = files_in(cluster.mount(writer), 12, "new")
    reader.limit()
    writer.limit()
    loads = Load(reader, "read", read_paths, mib), Load(writer, "write", written_paths, mib)
    assert wait_for(lambda: writer.wire_bytes("out") > 2 * mib * MIB, 60), "the writers send nothing"
    cluster.hosts[2].cut()
    for load in loads:
        end = load.began + load.seconds_max(reader) + BYPASS_SECONDS_MAX
        check(load.wait(end - time.monotonic()), f"host3 falls silent: {load}")
    check_contents(network, read_paths + files_in(point, 12, "new"), mib)


def copies_stay_apart(network):
    """A synced file survives the loss of one of three hosts, also if the links of the other two were busy."""
    cluster = Cluster(network, disks=2)
    client = Host(network, "client")
    first = cluster.mount(client)
    second = cluster.mount(client)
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


def closed_files_are_visible(network):
    """Another mount sees the files that `cp` has closed, also if their data cross a slow link."""
    cluster = Cluster(network)
    client = Host(network, "client")
    first = cluster.mount(client) / "a/b/c"
    second = cluster.mount(cluster.hosts[0]) / "a/b/c"
    sources = files_in(network.folder, 30)
    for source in sources:
        source.write_bytes(os.urandom(2 * MIB))
    run("mkdir", "-p", first)
    client.limit(MBIT / 2)
    run("cp", *sources, first, timeout=120)
    sizes = run("find", second, "-type", "f", "-printf", "%s\n", timeout=120).split()
    whole = sizes.count(str(2 * MIB))
    check(whole == 30, f"`cp` has written 30 files; another mount lists {len(sizes)}, and {whole} of them are complete")


def recalls_wait_for_uploads(network):
    """Another mount sees closed files and returned writes, also if a link slows down and their uploads take 25 s."""
    cluster = Cluster(network)
    near = cluster.mount(cluster.hosts[0])
    copier, writer = Host(network, "copier"), Host(network, "writer")
    copied, written = cluster.mount(copier), cluster.mount(writer)
    source = network.random_file(2)
    sources = files_in(network.folder, 12)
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
        looker = cluster.hosts[0].start("cmp", source, near / "open", "--ignore-initial=0:22M")
        sizes = run("find", near / "cold", "-type", "f", "-printf", "%s\n", timeout=120).split()
        check(sizes == [str(2 * MIB)] * 12, f"`cp` has written 12 files; another mount lists the sizes {sizes}")
        check(looker.wait(120) == 0, f"`cmp` of a file that another mount has open exits with {looker.returncode}")


def foreign_download(network):
    """A mount works while another program's download lengthens its round trips beyond the timeouts."""
    cluster = Cluster(network)
    near = fill(cluster, 1, 1)
    client = Host(network, "client")
    point = cluster.mount(client)
    sessions = cluster.sessions()
    client.limit(5, queue_ms=700)
    download_for_ever(Host(network, "source"), client)
    for verb, path in ("read", point / "file0"), ("write", point / "new"):
        load = Load(client, verb, [path], 1)
        check(load.wait(120), f"beside a download: {load}")
    check_contents(network, [near / "new"], 1)
    assert sessions <= cluster.sessions(), "a mount has lost its session"


def writers_spare_metadata(network):
    """One mount that fills the servers' links does not stop the small changes of another, also behind deep queues."""
    cluster = Cluster(network, voters=3)
    writer = Host(network, "writer")
    other = Host(network, "other")
    first = cluster.mount(writer)
    second = cluster.mount(other)
    for host in cluster.hosts:
        host.limit(queue_ms=300)
    load = Load(writer, "write", files_in(first, 8), 64)
    waits = []
    while time.monotonic() < load.began + 40:
        began = time.monotonic()
        job = other.start("dd", "if=/dev/zero", f"of={second}/small{len(waits)}", "count=1", "conv=fsync")
        wait_for(lambda: job.poll() is not None, 30)
        waits.append(time.monotonic() - began if job.returncode == 0 else 30)
    elections = sum((host.root / "log").read_text().count("became leader") for host in cluster.hosts) - 1
    seen = f"the slowest of {len(waits)} small synced files takes {max(waits):.1f} s; {elections} elections"
    check(max(waits) < 5, seen)


def coded_repair(network):
    """After the loss of one of 8 hosts, the others rebuild its shards at least as fast as half of one link allows."""
    cluster = Cluster(network, size=8, lost_after="5s")
    *survivors, lost = cluster.hosts
    cluster.set_class("ec=4+2")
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


def bucket_readers(network):
    """12 readers of data in a bucket get most of the rate of a slow link to the object store."""
    cluster = Cluster(network, size=2)
    store = Host(network, "store")
    client = Host(network, "client")
    store.start(sys.executable, __file__, "--store")
    assert wait_for(lambda: run(*store.enter, "ss", "-Hltn"), 20), "the store does not listen"
    cluster.use_bucket(f"http://{store.address}:9000")
    fill(cluster, 12, 4)
    assert wait_for(lambda: cluster.bytes_in_bucket() >= 12 * 4 * MIB, 120), "the data do not move to the bucket"
    point = cluster.mount(client)
    store.limit(MBIT / 10)
    judge(store, "out", Load(client, "read", files_in(point, 12), 4))


def operator_sees_it(network):
    """`profile` names a full link. Only a write-back without progress shows in the log and in `status`."""
    cluster = Cluster(network)
    client = Host(network, "client")
    point = cluster.mount(client, is_export=False)
    client.limit(10)
    load = Load(client, "write", [point / "file"], 32)
    profile = json.loads(run(*client.enter, BINARY, "profile", point, "--for", "15s", "--json"))
    cause = profile["slowest"][0]["causes"][0]["stage"]
    check(cause == "full link", f"the slowest operation waits for: {cause}")
    is_logged = lambda text: text in (client.root / "log").read_text()
    assert not is_logged("no progress") and cluster.status().startswith("HEALTHY"), "a full link counts as a stall"
    servers = [host.processes[-1] for host in cluster.hosts]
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
    if sys.argv[1] == "--store":
        http.server.ThreadingHTTPServer.request_queue_size = 1024
        http.server.ThreadingHTTPServer(("", 9000), Store).serve_forever()
    # One at a time, because a case at 1 Gbit/s needs the processors.
    run_cases({case.__name__: case for case in CASES}, Network, seconds_max=600, at_once=1)
