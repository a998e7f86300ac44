"""S3 with the other features: users, classes, the trash, quotas, full disks, certificates and volumes."""
import collections
import os
import struct
import tempfile
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from four_groups import age
from common import S3_BINARY, Client, is_listening
from federation import VOLUMES, Federation
from harness import run, token_in, wait_until

MIB = 1 << 20


def start_site(cluster, **options):
    """The bucket `data` belongs to user 1000. Returns its directory, and the clients of that user and of root."""
    bucket = cluster.start(**options) / "site/data"
    bucket.mkdir(parents=True)
    os.chown(bucket, 1000, 1000)
    server = cluster.serve()
    cluster.grant("user", "/site", "rw", "squash=all", "uid=1000", "gid=1000")
    cluster.grant("root", "/site", "rw", "squash=none")
    return bucket, server.client("user"), server.client("root")


def users(cluster):
    """An upload of root does not lock the bucket's owner out. The owner of a subdirectory needs no other right."""
    bucket, user, root = start_site(cluster)
    data = os.urandom(12 * MIB)
    root.upload("/data/first", [data]).expect("200")
    upload = user.start_upload("/data/second")
    source = {"x-amz-copy-source": "data/first", "x-amz-copy-source-range": f"bytes=1000-{11 * MIB - 1}"}
    etag = user.put("/data/second", query={"uploadId": upload, "partNumber": "1"}, headers=source).all("ETag")[0]
    user.complete("/data/second", upload, [(1, etag)]).expect("200")
    assert user.get("/data/second").body == data[1000:11 * MIB]

    home = bucket.with_name("homes") / "anna"
    home.mkdir(parents=True)
    os.chown(home, 1000, 1000)
    user.upload("/homes/anna/large", [b"part"]).expect("200")
    user.call("POST", "/homes/large", query={"uploads": ""}).expect("403 AccessDenied")


def classes_and_history(cluster):
    """Parts have the class of their target, and leave no data in the trash. Objects come back with their ETags."""
    bucket, user, _ = start_site(cluster)
    user.put("/data/cold/").expect("200")
    cluster.class_set("/site/data/cold", "ec=2+1")
    data = os.urandom(5 * MIB)
    upload = user.start_upload("/data/cold/new/key")
    parts = user.put_parts("/data/cold/new/key", upload, [data])
    assert "ec=2+1" in cluster.file_show(f"/site/data/cold/new/.s3-{upload}/00001")
    age(bucket)
    user.complete("/data/cold/new/key", upload, parts).expect("200")
    etag = user.call("HEAD", "/data/cold/new/key").headers["etag"]
    snapshot = cluster.snapshot("/site/data", "before")
    user.get("/data/.mooseng/snapshots/before/cold/new/key").expect("400 InvalidArgument")
    age(bucket)
    user.call("DELETE", "/data/cold/new/key").expect("204")
    assert (snapshot / "cold/new/key").read_bytes() == data
    cluster.trash_restore(bucket)
    restored = user.get("/data/cold/new/key")
    assert restored.body == data and restored.headers["etag"] == etag
    assert not any(path.stat().st_size for path in bucket.rglob(".s3-*/*"))


def quotas_and_full_disks(cluster):
    """A refused PUT keeps the old object, and leaves no file. Reads go on, and a DELETE makes space."""
    bucket, user, _ = start_site(cluster, chunk_mib=200)
    data = os.urandom(16 * MIB)
    user.put("/data/kept", b"old").expect("200")
    cluster.quota_set("/site/data", bytes="12MiB")
    wait_until("all groups know the quota", lambda: user.put("/data/probe", data).status == 403)
    user.call("DELETE", "/data/probe").expect("204")
    assert b"quota of a directory" in user.put("/data/kept", data).expect("403 QuotaExceeded").body
    cluster.quota_rm("/site/data")
    wait_until("all groups have lifted it", lambda: user.put("/data/0", data).status == 200)

    count = next(number for number in range(1, 20) if user.put(f"/data/{number}", data).status != 200)
    assert b"are full" in user.put("/data/kept", data * 3).expect("507 InsufficientStorage").body
    assert user.get("/data/kept").body == b"old"
    for number in range(count):
        user.call("DELETE", f"/data/{number}").expect("204")
    assert os.listdir(bucket) == ["kept"]
    wait_until("the space is back", lambda: user.put("/data/kept", data).status == 200)


def certificates(cluster):
    """A key outlasts the 8 hours of its mount's certificate, and a pause that is longer than those."""
    directory = Path(cluster.enter_context(tempfile.TemporaryDirectory(dir="/var/tmp")))
    library, clock = directory / "clock.so", directory / "clock"
    run("cc", "-shared", "-fPIC", "-o", library, Path(__file__).resolve().parents[1] / "regions/wrong_clock.c")
    clock.write_bytes(bytes(8))
    os.environ |= {"LD_PRELOAD": str(library), "MOOSENG_CLOCK_FILE": str(clock)}
    _, client = cluster.start_with_bucket()
    for hours in 3, 6, 9, 12, 21:
        client.seconds_ahead = hours * 3_600
        with clock.open("r+b") as file:
            file.write(struct.pack("q", client.seconds_ahead))
        time.sleep(4)
        data = os.urandom(200_000)
        client.put("/data/key", data).expect("200")
        assert client.get("/data/key").body == data


def serve_region(cluster, regions, region, port):
    token = token_in(regions.token_create("broker/s3", region=region))
    regions.token_redeem(token, out=region, region=None)
    regions.export_create("all", "/", "rw", "squash=none", broker="s3", region=region)
    cluster.launch(S3_BINARY, "--listen", f"127.0.0.1:{port}", "--credential", region)
    wait_until("the S3 server listens", lambda: is_listening(port))
    return Client(port, *(line.split("=")[1] for line in regions.export_keys("all", region=region).splitlines()))


def volumes(cluster):
    """Objects keep their ETags in all regions. A home decides conditions, and a cut leaves both versions."""
    regions = cluster.enter_context(Federation())
    regions.start(groups=1)
    regions.keep_home()
    home, other = clients = serve_region(cluster, regions, "r1", 9000), serve_region(cluster, regions, "r2", 9001)
    for volume in VOLUMES:
        assert home.get(f"/{volume}").expect("200").all("Key") == []
        parts = [os.urandom(5 * MIB), b"end"]
        other.upload(f"/{volume}/large", parts).expect("200")
        etag = other.put(f"/{volume}/small", b"small").headers["etag"]
        regions.sync(volume)
        assert home.get(f"/{volume}").all("Key") == ["large", "small"]
        assert home.get(f"/{volume}/large").body == b"".join(parts)
        assert home.get(f"/{volume}/small").headers["etag"] == etag

    barrier = threading.Barrier(8)
    for volume in "mirror", "strong":
        condition = {"if-none-match": "*"}
        for version in range(2):

            def write(writer):
                barrier.wait()
                return clients[writer % 2].put(f"/{volume}/race", f"{version} {writer}".encode(), headers=condition)

            replies = list(ThreadPoolExecutor(8).map(write, range(8)))
            assert collections.Counter(reply.status for reply in replies) == {200: 1, 412: 7}, replies
            condition = {"if-match": next(reply.headers["etag"] for reply in replies if reply.status == 200)}

    home.put("/shared/new", headers={"if-none-match": "*"}).expect("501 NotImplemented")
    regions.wan_cut.json("r1")
    home.put("/shared/both/key", b"one").expect("200")
    other.put("/shared/both/key", b"two").expect("200")
    regions.wan_heal.json()
    regions.sync("shared")
    keys = other.get("/shared", query={"prefix": "both/"}).all("Key")
    assert sorted(other.get(f"/shared/{key}").body for key in keys) == [b"one", b"two"]


CASES = [users, classes_and_history, quotas_and_full_disks, certificates, volumes]
