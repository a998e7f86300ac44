"""What one access key can do to another, to a user, or to the operator's settings."""
import collections
import contextlib
import errno
import hashlib
import os
import resource
import threading
import time
from concurrent.futures import ThreadPoolExecutor

from common import Reply
from harness import run, token_in, wait_until

MIB = 1 << 20
ANNA = "rw", "squash=all", "uid=1000", "gid=1000"
SCANNER = "deny=read:readdir:rename:move:truncate:unlink:rmdir"


def start_inbox(cluster, *denied):
    """Returns the directory of the bucket `data`, a client that may do everything, and one for each `deny=`."""
    bucket = cluster.start() / "inbox/data"
    bucket.mkdir(parents=True)
    os.chown(bucket, 1000, 1000)
    server = cluster.serve()
    for number, options in enumerate([(), *zip(denied)]):
        cluster.grant(f"key{number}", "/inbox", *ANNA, *options)
    return bucket, *(server.client(f"key{number}") for number in range(1 + len(denied)))


def scanner(cluster):
    """The scanner of the manual adds objects. It replaces none, leaves nothing hidden, and learns nothing about them."""
    bucket, owner, client = start_inbox(cluster, SCANNER)
    for size in 0, 5, 3 * MIB:
        data = os.urandom(size)
        etag = client.put(f"/data/new/{size}", data, headers={"x-amz-meta-a": "b"}).expect("200").headers["etag"]
        client.put(f"/data/new/{size}", os.urandom(MIB)).expect("403 AccessDenied")
        reply = owner.get(f"/data/new/{size}")
        assert [reply.body, reply.headers["etag"], reply.headers["x-amz-meta-a"]] == [data, etag, "b"]
    client.call("POST", "/data/new/large", query={"uploads": ""}).expect("403 AccessDenied")
    barrier = threading.Barrier(8)

    def create(number):
        barrier.wait()
        return [client, owner][number % 2].put("/data/new/race", headers={"if-none-match": "*"}).status

    assert collections.Counter(ThreadPoolExecutor(8).map(create, range(8))) == {200: 1, 412: 7}
    assert sorted(os.listdir(bucket / "new")) == ["0", str(3 * MIB), "5", "race"]

    owner.put("/data/pin", b"4711", headers={"x-amz-tagging": "a=b"}).expect("200")
    md5 = hashlib.md5(b"4711").hexdigest()
    assert md5 not in str(client.call("HEAD", "/data/pin").expect("200").headers)
    client.call("HEAD", "/data/pin", headers={"if-match": md5}).expect("412")
    for method in "GET", "DELETE":
        client.call(method, "/data/pin", query={"tagging": ""}).expect("403 AccessDenied")
    token = token_in(cluster.export_create("mounted", "/inbox", *ANNA, SCANNER))
    point = cluster.mount(source=token, credential=cluster.root / "scanner.pem")
    (point / "data/written").write_text("by a mount")
    try:
        raise AssertionError(os.getxattr(point / "data/pin", "user.s3"))
    except OSError as error:
        assert error.errno == errno.EPERM


def write_once_upload(cluster):
    """A key that may not remove its parts empties them. One that may do neither gets no upload."""
    bucket, _, once, strict = start_inbox(cluster, "deny=unlink:rmdir", "deny=unlink:rmdir:truncate")
    parts = [os.urandom(5 * MIB), b"end"]
    once.upload("/data/key", parts).expect("200")
    strict.call("POST", "/data/other", query={"uploads": ""}).expect("403 AccessDenied")
    assert strict.get("/data/key").body == b"".join(parts) and strict.get("/data", query={"uploads": ""}).all("Key") == []
    assert sum(path.stat().st_size for path in bucket.rglob("*") if path.is_file()) == 5 * MIB + 3


def settings_stay(cluster):
    """No request removes a directory that has an export, snapshots, a quota, a class or an ACL of its own."""
    _, client = cluster.start_with_bucket()
    settings = {
        "export": lambda path: cluster.export_create(f"unused{len(path)}", path),
        "snapshot": lambda path: cluster.snapshot_create(path, "first"),
        "quota": lambda path: cluster.quota_set(path, inodes=9),
        "class": lambda path: cluster.class_set(path, "copies=3"),
    }
    for name, setting in settings.items():
        client.put(f"/{name}").expect("200")
        setting(f"/{name}")
        client.call("DELETE", f"/{name}").expect("403 AccessDenied")
    settings["acl"] = lambda path: run("setfacl", "-d", "-m", "u:7:r", f"{cluster.point}{path}")
    for name, setting in settings.items():
        client.put(f"/data/{name}/key").expect("200")
        setting(f"/data/{name}")
        for key in f"{name}/key", f"{name}/":
            client.call("DELETE", f"/data/{key}").expect("204")
        client.put(f"/data/{name}").expect("409 PathConflict")
    client.call("DELETE", "/data").expect("409 BucketNotEmpty")
    assert sorted(os.listdir(cluster.point / "data")) == sorted(settings)
    client.put("/data/acl/inherited/key").expect("200")
    client.call("DELETE", "/data/acl/inherited/key").expect("204")
    assert os.listdir(cluster.point / "data/acl") == []


def false_upload(cluster):
    """A user names a directory of root like an upload. A key that acts as root leaves its files alone."""
    bucket, _ = start_inbox(cluster)
    cluster.grant("root", "/inbox", "rw", "squash=none")
    root = cluster.serve(port=9001).client("root")
    private = bucket / f".s3-{time.time_ns():016x}{0:016x}"
    private.mkdir(0o700)
    (private / "00001").write_text("secret")
    root.call("DELETE", "/data").expect("409 BucketNotEmpty")
    assert (private / "00001").read_text() == "secret"


def greedy_keys(cluster):
    """Any number of keys that take all the memory and all the connections that they get leave some for a modest one."""
    cluster.start()
    for name in "modest", *(f"greedy{number}" for number in range(6)):
        cluster.grant(name, "/", "rw", "squash=none")
    resource.setrlimit(resource.RLIMIT_NOFILE, (1_024, 1_024))
    server = cluster.serve("--memory-mib", "16")
    modest = server.client("modest")
    modest.put("/data").expect("200")
    with contextlib.ExitStack() as stack:
        for number in range(6):
            greedy = server.client(f"greedy{number}")
            for _ in range(8):
                stack.enter_context(greedy.begin("PUT", *greedy.prepare("PUT", "/data/slow"), MIB))
            wait_until("the key has its mount", lambda: number > 1 or server.metric("mounts") == number + 2)
        wait_until("the memory is used up", lambda: server.metric("memory_bytes") >= 16 * MIB)
        began = time.monotonic()
        modest.put("/data/small", b"x").expect("200")
        assert time.monotonic() - began < 20, "the modest key had to wait for a timeout"
    wait_until("all connections have ended", lambda: server.metric("connections") == 0)
    with contextlib.ExitStack() as stack:
        counts = []
        for number in range(6):
            greedy = server.client(f"greedy{number}")
            request = greedy.prepare("GET", "/data/small")
            counts.append(0)
            while (reply := Reply.read(stack.enter_context(greedy.begin("GET", *request)))).status == 200:
                counts[-1] += 1
            reply.expect("503 SlowDown")
        assert counts == [256, 128, 64, 32, 16, 8], counts
        modest.get("/data/small").expect("200")


CASES = [scanner, write_once_upload, settings_stay, false_upload, greedy_keys]
