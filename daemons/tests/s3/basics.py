"""The commands of the manual, and what a server offers beside objects."""
import hashlib
import os
import signal
import subprocess
import time

from common import S3_BINARY, Client, Reply
from harness import run, wait_until
from hostile import check_cut_bodies, check_forms_and_version_2, check_unknown_operations, check_unsigned_headers


def start_beside_up(cluster):
    process = cluster.launch(S3_BINARY, "up", stdout=subprocess.PIPE, text=True)
    variables = dict(process.stdout.readline().split()[1].split("=") for _ in range(4))
    client = Client(9000, variables["AWS_ACCESS_KEY_ID"], variables["AWS_SECRET_ACCESS_KEY"])
    assert variables["AWS_ENDPOINT_URL"] == client.url
    return process, client


def demo(cluster):
    """`mooseng-s3 up` serves s3cmd, and a mount has the same files."""
    point = cluster.start()
    process, client = start_beside_up(cluster)
    keys = f"--access_key={client.access_key}", f"--secret_key={client.secret_key}"
    options = *keys, f"--host={client.host}", f"--host-bucket={client.host}", "--no-ssl", "--region=us-east-1"

    def s3cmd(*words):
        return run("s3cmd", "--config=/dev/null", *options, *words, cwd=cluster.root)

    film = os.urandom(11 << 20)
    (cluster.root / "film").write_bytes(film)
    s3cmd("mb", "s3://data")
    s3cmd("put", "--multipart-chunk-size-mb=5", "film", "s3://data/2026/a film")
    assert (point / "data/2026/a film").read_bytes() == film
    (point / "data/note").write_text("from a mount")
    assert s3cmd("get", "--no-progress", "s3://data/note", "-") == "from a mount"
    assert [line.split("s3://")[1] for line in s3cmd("ls", "s3://data").splitlines()] == ["data/2026/", "data/note"]
    for check in check_unsigned_headers, check_forms_and_version_2, check_unknown_operations, check_cut_bodies:
        check(client)

    process.send_signal(signal.SIGTERM)
    assert process.wait() == 0
    assert "mooseng-s3" not in cluster.session_ls(json=True)
    start_beside_up(cluster)
    assert client.get("/data/2026/a film", headers={"range": "bytes=-9"}).expect("206").body == film[-9:]
    s3cmd("rb", "--recursive", "--force", "s3://data")
    assert os.listdir(point) == []


def mounts_share_objects(cluster):
    """Each side sees the other's writes at once, and a write through a mount changes the ETag."""
    _, client = cluster.start_with_bucket()
    path = cluster.point / "data/a/b"
    for size in 0, 1, 70_000, 9 << 20:
        data = os.urandom(size)
        etag = client.put("/data/a/b", data, headers={"x-amz-meta-size": str(size)}).expect("200").headers["etag"]
        assert etag == f'"{hashlib.md5(data).hexdigest()}"' and path.read_bytes() == data
        path.chmod(0o600)
        assert client.get("/data/a/b").headers["x-amz-meta-size"] == str(size)
        with path.open("ab") as file:
            file.write(b"more")
            file.flush()
            reply = client.get("/data/a/b")
        assert reply.body == data + b"more" and reply.headers["etag"].endswith('-1"')
        client.put("/data/a/b", headers={"if-match": etag}).expect("412 PreconditionFailed")

    path.write_bytes(bytes(64 << 20))
    with client.begin("GET", *client.prepare("GET", "/data/a/b")) as connection, path.open("r+b") as file:
        received = len(connection.recv(1_000))
        file.write(b"changed")
        file.close()
        while piece := connection.recv(1 << 20):
            received += len(piece)
    assert received < 64 << 20, "a reply that mixes two versions must be aborted"
    client.call("DELETE", "/data/a/b").expect("204")
    assert os.listdir(path.parent.parent) == []


def keys_and_metrics(cluster):
    """A key works from its grant until its revocation. A server that cannot list the keys says so."""
    server, client = cluster.start_with_bucket()
    client.put("/data/a", b"12345").expect("200")
    cluster.grant("viewer", "/", "ro")
    viewer = server.client("viewer")
    assert viewer.get("/data/a").body == b"12345"
    viewer.put("/data/b").expect("403 AccessDenied")
    viewer.call("DELETE", "/data/a").expect("403 AccessDenied")
    Client(server.port, viewer.access_key, client.secret_key).get("/").expect("403 SignatureDoesNotMatch")
    client.send("GET", "/data/a").expect("403 AccessDenied")
    assert server.metric('requests_total{operation="PutObject",status="403"}') == 1
    assert server.metric('request_seconds_count{operation="PutObject"}') == 2
    assert [server.metric(name) for name in ("received_bytes_total", "served_bytes_total", "keys", "mounts")] == [5, 5, 2, 2]
    assert server.page("/ready") == "ready\n"

    cluster.export_rm("viewer", yes=True)
    assert viewer.get("/data/a").status == 403
    wait_until("the key is unknown", lambda: viewer.get("/").outcome() == "403 InvalidAccessKeyId")
    client.get("/data/a").expect("200")
    cluster.credential_revoke("broker/s3", yes=True)
    monitor = Client(server.port + 100, "", "")
    wait_until("the server is not ready", lambda: monitor.send("GET", "/ready").status == 503)
    viewer.get("/").expect("503 ServiceUnavailable")


def options(cluster):
    """A bucket can be a part of the host name. The server takes no credential but a broker's."""
    _, client = cluster.start_with_bucket("--domain", "s3.test:9000")
    client.put("/key", b"by name", headers={"host": "data.s3.test:9000"}).expect("200")
    assert client.get("/data/key").body == b"by name"
    operator = f"--credential={cluster.root}/data/credentials/operator.pem"
    done = subprocess.run([S3_BINARY, "--listen=127.0.0.1:9001", operator], capture_output=True, text=True, timeout=60)
    assert done.returncode == 1 and "broker/NAME" in done.stderr, done


def links(cluster):
    """A link can have metadata in its query. A download that resumes does not mix two objects."""
    _, client = cluster.start_with_bucket()
    old = client.put("/data/key", b"old one", query={"x-amz-meta-a": "b c", "x-amz-tagging": "t=1"}).headers["etag"]
    resume = client.link("GET", "/data/key"), {"range": "bytes=4-", "if-range": old}
    reply = client.send("GET", *resume).expect("206")
    assert [reply.body, reply.headers["x-amz-meta-a"], reply.headers["x-amz-tagging-count"]] == [b"one", "b c", "1"]
    client.put("/data/key", b"new two").expect("200")
    assert client.send("GET", *resume).expect("200").body == b"new two"


def stop_finishes_requests(cluster):
    server, client = cluster.start_with_bucket()
    with client.begin("PUT", *client.prepare("PUT", "/data/late"), 4) as connection:
        wait_until("the request has begun", lambda: server.metric("memory_bytes"))
        server.process.send_signal(signal.SIGTERM)
        time.sleep(1)
        connection.sendall(b"late")
        Reply.read(connection).expect("200")
    assert server.process.wait() == 0
    assert (cluster.point / "data/late").read_bytes() == b"late"


CASES = [demo, mounts_share_objects, keys_and_metrics, options, links, stop_finishes_requests]
