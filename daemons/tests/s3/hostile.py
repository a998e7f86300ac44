"""Requests that try to leave their bucket, to exhaust the server, or to confuse its parsers."""
import contextlib
import hashlib
import os
import random
import resource
import select
import sys
import time
from concurrent.futures import ThreadPoolExecutor

from common import Reply, crc32, encoded, sha256
from harness import wait_until

MIB = 1 << 20


def chunks(*pieces, checksum):
    body = b"".join(b"%x\r\n%s\r\n" % (len(piece), piece) for piece in pieces)
    return body + (f"0\r\nx-amz-checksum-crc32:{checksum}\r\n\r\n".encode() if checksum else b"")


def check_unsigned_headers(client):
    """s3s would let an upload link copy any object."""
    client.put("/data/secret", b"secret").expect("200")
    link = client.link("PUT", "/data/inbox")
    copy = {"x-amz-copy-source": "data/secret"}
    client.send("PUT", link, copy).expect("403 AccessDenied")
    client.send("PUT", f"{link}&X-Amz-SignedHeaders=host%3Bx-amz-copy-source", copy).expect("400 InvalidRequest")
    client.send("PUT", link.replace("=host", "=host%3Bx-amz-copy-source"), copy).expect("403 SignatureDoesNotMatch")
    target, headers = client.prepare("PUT", "/data/inbox")
    client.send("PUT", target, headers | copy).expect("403 AccessDenied")
    decoy = "SignedHeaders=host;x-amz-date;x-amz-copy-source,"
    signed = headers["authorization"]
    for forged in f"{signed} {decoy}", signed.replace("AWS4-HMAC-SHA256", decoy):
        client.send("PUT", target, headers | copy | {"authorization": forged}).expect("400 InvalidRequest")
    client.send("PUT", link, copy | {"authorization": f"AWS4-HMAC-SHA256 {decoy}"}).expect("400 InvalidRequest")
    client.get("/data/inbox").expect("404 NoSuchKey")
    client.send("PUT", link, body=b"letter").expect("200")
    assert client.get("/data/inbox").body == b"letter"


def check_forms_and_version_2(client):
    form = {"content-type": "Multipart/Form-Data; boundary=x"}
    with client.begin("POST", "/data", form, 5 << 30) as connection:
        Reply.read(connection).expect("501 NotImplemented")
    link = f"/data/secret?AWSAccessKeyId={client.access_key}&Expires=9999999999&%53ignature=x"
    client.send("GET", link).expect("403 SignatureDoesNotMatch")
    assert b"s3v4" in client.send("GET", "/data", {"authorization": f"AWS {client.access_key}:x"}).expect("400 InvalidRequest").body


def check_unknown_operations(client):
    """s3s would take these for a plain PUT, DELETE or GET of the object."""
    client.put("/data/plain", b"object", query={"x-id": "PutObject"}).expect("200")
    for query in {"annotation": "", "annotationName": "a"}, {"encryption": ""}, {"x-amz-copy-source": "data/secret"}:
        for method in "PUT", "DELETE", "GET":
            # s3s knows this one, and parses its body first.
            needs_body = method == "PUT" and "encryption" in query
            client.call(method, "/data/plain", query=query).expect("400 MissingRequestBodyError" if needs_body else "501 NotImplemented")
    for query in {"uploadId": "1"}, {"partNumber": "1"}:
        client.put("/data/plain", query=query).expect("501 NotImplemented")
    deletion = b"<Delete><Object><Key><![CDATA[com]]>plain</Key></Object></Delete>"
    client.call("POST", "/data", deletion, {"delete": ""}).expect("400 MalformedXML")
    assert client.get("/data/plain").body == b"object"
    client.put("/empty").expect("200")
    client.call("DELETE", "/empty", query={"metadataConfiguration": ""}).expect("501 NotImplemented")
    client.call("DELETE", "/empty").expect("204")


def send_signed_chunks(client, path, length, pieces, damage=b""):
    headers = {"content-encoding": "aws-chunked", "x-amz-decoded-content-length": str(length)}
    target, headers = client.prepare("PUT", path, None, headers, "STREAMING-AWS4-HMAC-SHA256-PAYLOAD")
    signature = headers["authorization"][-64:]
    body = b""
    for piece in pieces:
        signature = client.signature(headers["x-amz-date"], "-PAYLOAD", signature, sha256(b""), sha256(piece + damage))
        body += b"%x;chunk-signature=%s\r\n%s\r\n" % (len(piece), signature.encode(), piece)
    return client.send("PUT", target, headers, body)


def check_cut_bodies(client):
    """s3s would take a body that ends between two chunks for complete."""
    path = "/data/cut"
    client.send("PUT", *client.prepare_chunked(path, 6), chunks(b"old", b"one", checksum=crc32(b"oldone"))).expect("200")
    for outcome, body in [
        ("400 IncompleteBody", chunks(b"new", checksum=None)),
        ("400 IncompleteBody", chunks(b"new", checksum=crc32(b"new"))),
        ("400 IncompleteBody", chunks(b"new", b"one", checksum=None)),
        ("400 IncompleteBody", chunks(b"new", b"one", b"!", checksum=crc32(b"newone!"))),
        ("400 BadDigest", chunks(b"new", b"one", checksum=crc32(b"other"))),
    ]:
        client.send("PUT", *client.prepare_chunked(path, 6), body).expect(outcome)
    send_signed_chunks(client, path, 6, [b"new"]).expect("400 IncompleteBody")
    send_signed_chunks(client, path, 3, [b"new", b""], damage=b"!").expect("403 SignatureDoesNotMatch")
    client.put(path, b"new", headers={"content-md5": encoded(hashlib.md5().digest())}).expect("400 BadDigest")
    client.put(path, b"new", headers={"x-amz-content-sha256": sha256(b"other")}).expect("400 XAmzContentSHA256Mismatch")
    with client.begin("PUT", *client.prepare("PUT", path), 6) as connection:
        connection.sendall(b"new")
    assert client.get(path).body == b"oldone"
    send_signed_chunks(client, path, 6, [b"new", b"one", b""]).expect("200")
    reply = client.get(path)
    assert reply.body == b"newone" and "content-encoding" not in reply.headers


def confinement(cluster):
    """No key leaves its bucket or its export."""
    point = cluster.start()
    for directory in "site/data", "site/other", "outside":
        (point / directory).mkdir(parents=True)
    secrets = [point / "outside/secret", point / "site/other/secret"]
    for secret in secrets:
        secret.write_text("hidden")
    links = {"data/file": "../other/secret", "data/directory": "../other", "data/root": "/outside", "linked": "../outside"}
    for name, target in links.items():
        (point / "site" / name).symlink_to(target)
    os.mkfifo(point / "site/data/fifo")
    server = cluster.serve()
    cluster.grant("site", "/site", "rw", "squash=none")
    client = server.client("site")
    assert client.get("/").all("Name") == ["data", "other"]
    assert client.get("/other/secret").body == b"hidden"

    keys = "../other/secret", "../../outside/secret", "./../other/secret", "/outside/secret", "a/../../other/secret"
    keys += "directory/secret", "root/secret", "file\0", ".s3-a/x", ".s3-object", "fifo/x"
    paths = [f"/data/{key}" for key in keys] + ["/linked/secret", "/../outside/secret", "/outside/secret"]
    upload = client.start_upload("/data/copy")
    for path in *paths, "/data/file", "/data/fifo":
        source = {"x-amz-copy-source": path.replace("\0", "%00").replace("..", "%2e%2e")}
        for reply in [
            client.get(path),
            client.put("/data/copy", headers=source),
            client.put("/data/copy", query={"uploadId": upload, "partNumber": "1"}, headers=source),
        ]:
            assert 400 <= reply.status < 500, (path, reply)
    for path in paths:
        assert 400 <= client.put(path, b"overwritten").status < 500, path
        client.call("DELETE", path)
    client.put("/data/file", b"overwritten")
    deletions = "".join(f"<Object><Key>{key}</Key></Object>" for key in keys if "\0" not in key)
    client.call("POST", "/data", f"<Delete>{deletions}</Delete>".encode(), {"delete": ""}).expect("200 InvalidArgument")
    for escape in "../../other", "..", f"/../../data/.s3-{upload}":
        client.call("DELETE", "/other/secret", query={"uploadId": escape}).expect("404 NoSuchUpload")
    for prefix in "", "../", "../other/", "directory/", "root/", f".s3-{upload}/", "/":
        assert b"secret" not in client.get("/data", query={"list-type": "2", "prefix": prefix}).body, prefix
    assert all(secret.read_text() == "hidden" for secret in secrets)


def send_until_answered(connection, piece, count):
    for _ in range(count):
        if select.select([connection], [], [], 0)[0]:
            break
        connection.sendall(piece)
    return Reply.read(connection)


def huge_requests(cluster):
    """s3s buffers a signed chunk of up to 256 MiB. Eight of them cost no more than the budget."""
    server, client = cluster.start_with_bucket("--memory-mib", "64")
    large = os.urandom(12 * MIB)
    client.send("PUT", *client.prepare_chunked("/data/large", len(large)), chunks(large, checksum=crc32(large))).expect("200")
    before = server.peak_mib()

    def send_chunk(_):
        headers = {"content-encoding": "aws-chunked", "x-amz-decoded-content-length": str(256 * MIB)}
        signed = client.prepare("PUT", "/data/huge", None, headers, "STREAMING-AWS4-HMAC-SHA256-PAYLOAD")
        with client.begin("PUT", *signed, 257 * MIB) as connection:
            connection.sendall(b"%x;chunk-signature=%s\r\n" % (256 * MIB, b"0" * 64))
            send_until_answered(connection, bytes(MIB), 256).expect("503 SlowDown")

    list(ThreadPoolExecutor(8).map(send_chunk, range(8)))
    # An unsigned chunk is streamed, so it may exceed the budget.
    unsigned = bytes(192 * MIB)
    client.send("PUT", *client.prepare_chunked("/data/huge", len(unsigned)), chunks(unsigned, checksum=crc32(unsigned))).expect("200")
    with client.begin("POST", *client.prepare("POST", "/data", {"delete": ""}), 1 << 30) as connection:
        send_until_answered(connection, b"<Delete>" * (MIB // 8), 512).expect("400 InvalidRequest")
    assert client.send("GET", "/", {"long": "x" * 100_000}).status == 431
    assert server.peak_mib() < before + 96, (before, server.peak_mib())
    wait_until("all memory is free", lambda: server.metric("memory_bytes") == 0)
    assert client.get("/data/large").body == large
    # Many chunks in a row need no more than one.
    many = [bytes(MIB)] * 48
    client.send("PUT", *client.prepare_chunked("/data/many", 48 * MIB), chunks(*many, checksum=crc32(bytes(48 * MIB)))).expect("200")


def slow_clients(cluster):
    """Stalled clients hold at most half of the memory, for a limited time, and other keys go on."""
    resource.setrlimit(resource.RLIMIT_NOFILE, (4_096, 4_096))
    server, client = cluster.start_with_bucket("--memory-mib", "32", "--timeout-seconds", "8")
    cluster.grant("other", "/", "rw", "squash=none")
    other = server.client("other")
    other.put("/data/large", bytes(64 * MIB)).expect("200")
    with contextlib.ExitStack() as stack:
        under_way = stack.enter_context(other.begin("PUT", *other.prepare("PUT", "/data/under-way"), 2))
        wait_until("that request has begun", lambda: server.metric("memory_bytes"))
        strangers = [stack.enter_context(client.connect()) for _ in range(700)]
        under_way.sendall(b"ok")
        Reply.read(under_way).expect("200")
        for _ in range(4):
            stack.enter_context(client.begin("GET", *client.prepare("GET", "/data/large")))
        writers = [stack.enter_context(client.begin("PUT", *client.prepare("PUT", "/data/slow"), MIB)) for _ in range(12)]
        wait_until("the key has used its share", lambda: server.metric("memory_bytes") == 16 * MIB)
        other.put("/data/small", b"x").expect("200")
        assert not select.select(writers, [], [], 0)[0], "the other key had to wait for a timeout"

        outcomes = set()
        while writers:
            for writer in select.select(writers, [], [], 0.5)[0]:
                outcomes.add(Reply.read(writer).outcome())
                writers.remove(writer)
            for writer in writers:
                writer.sendall(b"x")
        assert "400 RequestTimeout" in outcomes and outcomes <= {"400 RequestTimeout", "503 SlowDown"}, outcomes
        wait_until("those that do not read are cut off", lambda: server.metric("memory_bytes") == 0)
        for stranger in strangers:
            assert stranger.recv(1) == b""
    wait_until("no temporary file is left", lambda: sorted(os.listdir(cluster.point / "data")) == ["large", "small", "under-way"])


def impatient_clients(cluster):
    """A client that leaves before its reply leaves no empty directory, and its PUT does not take effect much later."""
    server, client = cluster.start_with_bucket()

    def leave(path, length, seconds):
        with cluster.frozen_mount():
            with client.begin("PUT", *client.prepare("PUT", path), length) as connection:
                connection.sendall(b"x")
                time.sleep(0.3)
            time.sleep(seconds)
        wait_until("the request has ended", lambda: server.metric("memory_bytes") == 0)

    leave("/data/whole/key", 1, 0.1)
    leave("/data/cut/key", 2, 0.1)
    assert os.listdir(cluster.point / "data") == ["whole"] and os.listdir(cluster.point / "data/whole") == ["key"]
    leave("/data/late", 1, 3)
    client.get("/data/late").expect("404 NoSuchKey")


FRAGMENTS = ["", "0", "1", "-1", "9" * 19, "9" * 30, "/", "//", "..", ".s3", "%", "%00", "%ff", "*", '"', ",", ";", "=", "&",
             "-", "é", "<", "a" * 300, "crc32", "SHA256", "COMPOSITE", "FULL_OBJECT", "AAAA", "SignedHeaders=", "null"]


def fuzz(cluster):
    """Damages valid requests before or after they are signed. Each gets a reply, and none is an internal error."""
    server, client = cluster.start_with_bucket()
    seed = int(os.environ.get("MOOSENG_SEED", time.time()))
    print(f"MOOSENG_SEED={seed}", file=sys.stderr)
    draw = random.Random(seed)
    client.put("/data/a/b", b"0123456789").expect("200")
    client.put("/data/z").expect("200")
    token = client.get("/data", query={"list-type": "2", "max-keys": "1"}).all("NextContinuationToken")[0]
    date = "Sun, 06 Nov 2094 08:49:37 GMT"

    def damage(text):
        start = draw.randint(0, len(text))
        kept = draw.choice([("", ""), (text[:start], text[start + draw.randint(0, 3):])])
        return draw.choice(FRAGMENTS).join(kept).strip()

    def examples(upload):
        etag = hashlib.md5(b"part").hexdigest()
        part = f"<Part><PartNumber>1</PartNumber><ETag>{etag}</ETag><ChecksumCRC32>{crc32(b'part')}</ChecksumCRC32></Part>"
        stored = {"x-amz-tagging": "a=b&c=d", "x-amz-meta-a": "b", "content-encoding": "aws-chunked,gzip", "content-type": "a/b"}
        source = {"x-amz-copy-source": "data/a/b", "x-amz-copy-source-if-unmodified-since": date}
        listing = {"prefix": "a/", "delimiter": "/", "encoding-type": "url", "max-keys": "5"}
        checksum = {"x-amz-checksum-crc32": crc32(b"part")}
        return [
            ("GET", "/data/a/b", {"response-content-type": "a/b"}, {"range": "bytes=2-5", "if-unmodified-since": date}, ""),
            ("HEAD", "/data/a/b", {}, {"range": "bytes=-5", "if-none-match": '"a", "b"'}, ""),
            ("HEAD", "/data/a/b", {"partNumber": "2"}, {"x-amz-checksum-mode": "ENABLED"}, ""),
            ("GET", "/data/u", {"partNumber": "1"}, {"if-none-match": etag}, ""),
            ("GET", "/data/u", {"attributes": ""}, {"x-amz-object-attributes": "ObjectParts,Checksum", "x-amz-max-parts": "1"}, ""),
            ("GET", "/data", listing | {"versions": "", "key-marker": "a", "version-id-marker": "null"}, {}, ""),
            ("PUT", "/data/a/b", {"acl": ""}, {"x-amz-acl": "private"}, ""),
            ("PUT", "/data/c/d", {}, stored | checksum | {"x-amz-sdk-checksum-algorithm": "CRC32"}, "part"),
            ("PUT", "/data/c/d", {}, source | stored | {"x-amz-metadata-directive": "REPLACE", "if-match": "*"}, ""),
            ("PUT", "/data/c/d", {"tagging": ""}, {}, "<Tagging><TagSet><Tag><Key>a</Key><Value>b</Value></Tag></TagSet></Tagging>"),
            ("GET", "/data", listing | {"list-type": "2", "continuation-token": token, "start-after": "a"}, {}, ""),
            ("GET", "/data", listing | {"marker": "a/a"}, {}, ""),
            ("GET", "/data", {"uploads": "", "prefix": "", "key-marker": "u", "upload-id-marker": upload, "max-uploads": "2"}, {}, ""),
            ("POST", "/data", {"delete": ""}, {}, "<Delete><Object><Key>c/e</Key><ETag>a</ETag></Object></Delete>"),
            ("POST", "/data/v", {"uploads": ""}, {"x-amz-checksum-algorithm": "CRC32", "x-amz-checksum-type": "COMPOSITE"}, ""),
            ("PUT", "/data/u", {"uploadId": upload, "partNumber": "1"}, checksum, "part"),
            ("PUT", "/data/u", {"uploadId": upload, "partNumber": "2"}, source | {"x-amz-copy-source-range": "bytes=1-3"}, ""),
            ("GET", "/data/u", {"uploadId": upload, "part-number-marker": "0", "max-parts": "1"}, {}, ""),
            ("POST", "/data/u", {"uploadId": upload}, checksum, f"<CompleteMultipartUpload>{part}</CompleteMultipartUpload>"),
        ]

    statuses = set()
    failures = []
    for index in range(int(os.environ.get("MOOSENG_REQUESTS", 20_000))):
        if index % 100 == 0:
            upload = client.start_upload("/data/u", {"x-amz-checksum-algorithm": "CRC32", "x-amz-checksum-type": "FULL_OBJECT"})
        method, path, query, headers, body = draw.choice(examples(upload))
        rest = {"path": path[1:], "body": body}
        for _ in range(draw.randint(1, 2)):
            fields = draw.choice([fields for fields in (query, headers, rest) if fields])
            name = draw.choice(sorted(fields))
            fields[name] = damage(fields[name])
        target, headers = client.prepare(method, f"/{rest['path']}", query, headers)
        if index % 10 == 0:
            name = draw.choice(["authorization", "x-amz-date", "x-amz-content-sha256"])
            headers[name] = damage(headers[name]) + draw.choice(["", "\udcff"])
        elif index % 10 == 1:
            del headers["authorization"]
            link, signed = client.link(method, path).split("?")
            target = f"{link}?{damage(signed).replace('é', '').replace('<', '')}"
        try:
            status = client.send(method, target, headers, rest["body"].encode()).status
        except ConnectionError:
            status = None
        if status is None or status >= 500 and status != 501:
            failures.append(f"{status}: {method} {target} {headers} {rest}")
        statuses.add(status)
    assert not failures, "\n".join(failures[:10])
    assert statuses >= {200, 206, 400, 403, 404, 412, 416, 501}, statuses
    assert server.process.poll() is None and client.get("/data/a/b").body == b"0123456789"


CASES = [confinement, huge_requests, slow_clients, impatient_clients, fuzz]
