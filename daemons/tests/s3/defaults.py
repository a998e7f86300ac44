"""What boto3 and browsers do at their default settings.

Needs: chromium:chromium
"""
import functools
import hashlib
import html
import http.server
import json
import os
import re
import subprocess
import threading
import urllib.parse
from concurrent.futures import ThreadPoolExecutor

from common import crc32, encoded
from harness import wait_until

MIB = 1 << 20
KEY = {"Bucket": "data", "Key": "key"}


def default_boto3(client):
    import boto3

    keys = {"aws_access_key_id": client.access_key, "aws_secret_access_key": client.secret_key}
    return boto3.client("s3", endpoint_url=client.url, region_name="us-east-1", **keys)


def start(cluster):
    _, client = cluster.start_with_bucket()
    return client, default_boto3(client)


def error_of(call, **arguments):
    from botocore.exceptions import ClientError

    try:
        call(**arguments)
    except ClientError as error:
        return error.response["Error"]["Code"]
    return None


def links_of_version_2(cluster):
    """They work, and their holder can make them do nothing else."""
    client, s3 = start(cluster)

    def link(operation, seconds=60, **arguments):
        target = s3.generate_presigned_url(operation, KEY | arguments, seconds).removeprefix(client.url)
        assert "AWSAccessKeyId=" in target
        return target

    name = "a b+c/é%20#?.txt"
    put = link("put_object", Key=name, ContentType="a/b", Metadata={"a": "b c"}, Tagging="t=1")
    client.send("PUT", put, {"content-type": "a/b"}, b"letter").expect("200")
    reply = client.send("GET", link("get_object", Key=name, ResponseContentDisposition='inline; filename="a b"')).expect("200")
    shown = [reply.headers[header] for header in ("content-type", "x-amz-meta-a", "x-amz-tagging-count", "content-disposition")]
    assert [reply.body, *shown] == [b"letter", "a/b", "b c", "1", 'inline; filename="a b"']
    upload = client.start_upload("/data/key")
    etag = client.send("PUT", link("upload_part", UploadId=upload, PartNumber=1), body=b"part").expect("200").headers["etag"]
    client.complete("/data/key", upload, [(1, etag)]).expect("200")

    plain, get = link("put_object"), link("get_object")
    for method, target, headers in [
        ("GET", link("get_object", -5), {}),
        ("DELETE", get, {}),
        ("GET", get.replace("/key", "/other"), {}),
        ("GET", f"{get}&attributes", {}),
        ("GET", f"{get}&tagging&tagging", {}),
        ("GET", f"{get}&response-content-type=text/html", {}),
        ("GET", f"{get}&uploadId={upload}&uploadId={upload}", {}),
        ("GET", s3.generate_presigned_url("list_objects", {"Bucket": "data"}).removeprefix(client.url), {}),
        ("PUT", plain, {"x-amz-copy-source": f"data/{urllib.parse.quote(name)}"}),
        ("PUT", plain, {"content-type": "text/html", "Content-Type": "text/html"}),
        ("PUT", f"{plain}&x-amz-meta-a=b", {}),
        ("PUT", f"{plain}&X-Amz-Meta-a=b", {}),
        ("PUT", f"{plain}&x-amz-meta-a=%0A", {}),
        ("PUT", put.replace("b%20c", "other"), {"x-amz-meta-a": "b c"}),
    ]:
        assert client.send(method, target, headers).status == 403, (method, target, headers)
    assert client.get("/data/key").body == b"part"


PAGE = """<body><script type="module">
const seen = [];
for (const [url, options] of REQUESTS) {
    const show = async reply => [reply.status, reply.headers.get("etag"), await reply.text()];
    seen.push(await fetch(url, options).then(show, String));
}
document.body.textContent = JSON.stringify(seen);
</script>"""


def browser(cluster):
    """A page of another origin uses links and signed headers, and reads ETags and errors."""
    client, s3 = start(cluster)
    target, signed = client.prepare("DELETE", "/data/key")
    del signed["host"]
    get = s3.generate_presigned_url("get_object", KEY)
    put = s3.generate_presigned_url("put_object", KEY | {"ContentType": "a/b"})
    requests = [
        (put, {"method": "PUT", "body": "letter", "headers": {"content-type": "a/b"}}),
        (client.url + client.link("GET", "/data/key"), {"headers": {"range": "bytes=-3"}}),
        (client.url + target, {"method": "DELETE", "headers": signed}),
        (get, {}),
        (f"{client.url}/data", {}),
    ]
    (cluster.root / "site").mkdir()
    (cluster.root / "site/index.html").write_text(PAGE.replace("REQUESTS", json.dumps(requests)))
    handler = functools.partial(http.server.SimpleHTTPRequestHandler, directory=cluster.root / "site")
    threading.Thread(target=http.server.ThreadingHTTPServer(("127.0.0.1", 8000), handler).serve_forever, daemon=True).start()
    options = "--headless", "--no-sandbox", "--no-proxy-server", f"--user-data-dir={cluster.root}/browser", "--virtual-time-budget=60000"
    page = subprocess.run(["chromium", *options, "--dump-dom", "http://localhost:8000/"], capture_output=True, text=True).stdout
    seen = json.loads(html.unescape(re.search("<body>(.*)</body>", page, re.S)[1]))
    etag = f'"{hashlib.md5(b"letter").hexdigest()}"'
    assert seen[:3] == [[200, etag, ""], [206, etag, "ter"], [204, None, ""]], seen
    assert "NoSuchKey" in seen[3][2] and "AccessDenied" in seen[4][2], seen


def upload_parts(s3, parts, **options):
    """Returns the arguments of the completion."""
    upload = KEY | {"UploadId": s3.create_multipart_upload(**KEY, ChecksumAlgorithm="CRC32", **options)["UploadId"]}
    named = []
    for number, part in enumerate(parts, 1):
        reply = s3.upload_part(**upload, PartNumber=number, Body=part)
        named.append({"PartNumber": number} | {name: reply[name] for name in ("ETag", "ChecksumCRC32")})
    return upload | {"MultipartUpload": {"Parts": named}}


def repeated_completion(cluster):
    """Each repetition gets the same reply, on any server and also at the same time, until the key has another object."""
    client, s3 = start(cluster)
    servers = s3, default_boto3(cluster.serve(port=9001).client())
    parts = [os.urandom(5 * MIB), b"end"]
    completion = upload_parts(s3, parts, ChecksumType="FULL_OBJECT")

    def complete(number):
        reply = servers[number % 2].complete_multipart_upload(**completion, IfNoneMatch="*")
        return reply["ETag"], reply["ChecksumCRC32"], reply["ChecksumType"]

    replies = {*ThreadPoolExecutor(4).map(complete, range(4)), complete(0), complete(1)}
    reply = client.get("/data/key")
    assert replies == {(reply.headers["etag"], crc32(b"".join(parts)), "FULL_OBJECT")} and reply.body == b"".join(parts)
    assert os.listdir(cluster.point / "data") == ["key"]
    client.put("/data/key", b"newer").expect("200")
    assert error_of(s3.complete_multipart_upload, **completion) == "NoSuchUpload"


def parts_and_attributes(cluster):
    _, s3 = start(cluster)
    parts = [os.urandom(5 * MIB), os.urandom(6 * MIB), b"end"]
    completion = upload_parts(s3, parts)
    assert s3.list_parts(**KEY, UploadId=completion["UploadId"])["ChecksumType"] == "COMPOSITE"
    assert error_of(s3.complete_multipart_upload, **completion, ChecksumType="FULL_OBJECT") == "BadDigest"
    done = s3.complete_multipart_upload(**completion)
    for number, part in enumerate(parts, 1):
        reply = s3.get_object(**KEY, PartNumber=number)
        assert [reply["Body"].read(), reply["PartsCount"]] == [part, 3]
    assert s3.head_object(**KEY, PartNumber=2)["ContentLength"] == 6 * MIB
    assert [error_of(s3.get_object, **KEY, PartNumber=number) for number in (0, 4)] == ["InvalidPartNumber"] * 2

    assert s3.copy_object(Bucket="data", Key="copy", CopySource=KEY)["CopyObjectResult"]["ChecksumType"] == "COMPOSITE"
    names = ["ETag", "Checksum", "ObjectParts", "StorageClass", "ObjectSize"]
    found = s3.get_object_attributes(Bucket="data", Key="copy", ObjectAttributes=names, PartNumberMarker=1, MaxParts=1)
    assert [found["ETag"].strip('"'), found["ObjectSize"]] == [done["ETag"].strip('"'), 11 * MIB + 3]
    assert found["Checksum"] == {"ChecksumCRC32": done["ChecksumCRC32"], "ChecksumType": "COMPOSITE"}
    page = [found["ObjectParts"][name] for name in ("TotalPartsCount", "IsTruncated", "Parts")]
    assert page == [3, True, [{"PartNumber": 2, "Size": 6 * MIB}]]

    etag = s3.put_object(**KEY, Body=b"plain")["ETag"]
    found = s3.get_object_attributes(**KEY, ObjectAttributes=["Checksum", "ObjectParts"])
    assert found["Checksum"] == {"ChecksumCRC32": crc32(b"plain"), "ChecksumType": "FULL_OBJECT"}
    assert "ObjectParts" not in found and "ETag" not in found
    assert s3.get_object(**KEY, PartNumber=1)["Body"].read() == b"plain"
    assert error_of(s3.get_object, **KEY, IfNoneMatch=etag) == "304"


def versions_and_owners(cluster):
    """Each object has one version, one owner, and the ACL `private`."""
    client, s3 = start(cluster)
    keys = ["a b", "d/e", "key"]
    for key in keys:
        s3.put_object(Bucket="data", Key=key, ACL="private")
    owner = {"ID": "all", "DisplayName": "all"}
    pages = s3.get_paginator("list_object_versions").paginate(Bucket="data", PaginationConfig={"PageSize": 2})
    assert list(pages.search("Versions[].[Key, VersionId, IsLatest, Owner]")) == [[key, "null", True, owner] for key in keys]
    assert s3.list_object_versions(Bucket="data", Delimiter="/")["CommonPrefixes"] == [{"Prefix": "d/"}]

    upload = client.start_upload("/data/key")
    owned = [s3.list_buckets(), s3.list_parts(**KEY, UploadId=upload), s3.list_multipart_uploads(Bucket="data")["Uploads"][0]]
    owned += [s3.list_objects(Bucket="data")["Contents"][0], s3.list_objects_v2(Bucket="data", FetchOwner=True)["Contents"][0]]
    assert all(one["Owner"] == owner for one in owned), owned
    private = {"Owner": owner, "Grants": [{"Grantee": owner | {"Type": "CanonicalUser"}, "Permission": "FULL_CONTROL"}]}
    everybody = {"Grantee": {"Type": "Group", "URI": "http://acs.amazonaws.com/groups/global/AllUsers"}, "Permission": "READ"}
    for get, put, name in (s3.get_object_acl, s3.put_object_acl, KEY), (s3.get_bucket_acl, s3.put_bucket_acl, {"Bucket": "data"}):
        assert get(**name).items() >= private.items()
        put(**name, ACL="private")
        put(**name, AccessControlPolicy=private)
        for wider in {"ACL": "public-read"}, {"AccessControlPolicy": private | {"Grants": [everybody]}}, {"GrantRead": "id=a"}:
            assert error_of(put, **name, **wider) == "NotImplemented"
    assert error_of(s3.get_object_acl, Bucket="data", Key="missing") == "NoSuchKey"
    for query in "policy", "object-lock":
        client.get("/data", query={query: ""}).expect("501 NotImplemented")
    assert error_of(s3.put_bucket_versioning, Bucket="data", VersioningConfiguration={"Status": "Enabled"}) == "NotImplemented"

    s3.delete_objects(Bucket="data", Delete={"Objects": [{"Key": key, "VersionId": "null"} for key in keys]})
    s3.delete_bucket(Bucket="data")


def request_ids_and_content_types(cluster):
    client, _ = start(cluster)
    expected = {"page.html": "text/html", "a.b.JPG": "image/jpeg", "html": "application/octet-stream"}
    for name, content_type in expected.items():
        (cluster.point / "data" / name).write_text("contents")
        assert client.get(f"/data/{name}").headers["content-type"] == content_type
    client.put("/data/page.html").expect("200")
    replies = [client.get("/data/page.html"), client.get("/data/missing"), client.send("GET", "/data")]
    assert replies[0].headers["content-type"] == "application/octet-stream"
    ids = [reply.headers["x-amz-request-id"] for reply in replies]
    assert len(set(ids)) == 3 and [reply.all("RequestId") for reply in replies] == [[], ids[1:2], ids[2:]]


def encryption_header(cluster):
    """`AES256` is accepted and shown exactly where a key applies."""
    client, s3 = start(cluster)
    client.put("/data/secret/").expect("200")
    cluster.key_create("acme")
    cluster.class_create("acme", "copies=2", key="acme")
    cluster.class_set("/data/secret", "acme")
    asked, text = {"ServerSideEncryption": "AES256"}, encoded(os.urandom(30))
    secret, body = {"Bucket": "data", "Key": "secret/new/key"}, text.encode() * 50_000
    replies = [s3.put_object(**secret, Body=body, **asked), s3.copy_object(**secret, CopySource=secret, **asked)]
    replies += [s3.head_object(**secret), s3.get_object(**secret), upload := s3.create_multipart_upload(**secret, **asked)]
    replies += [part := s3.upload_part(**secret, UploadId=upload["UploadId"], PartNumber=1, Body=body)]
    named = {"Parts": [{"PartNumber": 1, "ETag": part["ETag"]}]}
    replies += [s3.complete_multipart_upload(**secret, UploadId=upload["UploadId"], MultipartUpload=named)]
    assert all(reply["ServerSideEncryption"] == "AES256" for reply in replies) and not cluster.has_on_disk(text)

    for call in s3.put_object, s3.create_multipart_upload, functools.partial(s3.copy_object, CopySource=secret):
        assert error_of(call, **KEY, **asked) == "NotImplemented"
    assert error_of(s3.put_object, **secret, ServerSideEncryption="aws:kms") == "NotImplemented"
    assert all("ServerSideEncryption" not in reply for reply in (s3.copy_object(**KEY, CopySource=secret), s3.head_object(**KEY)))
    assert "acme" not in cluster.class_show("/data/key")
    cluster.key_create("default")
    wait_until("the default key applies", lambda: not error_of(s3.put_object, **KEY, **asked))


CASES = [links_of_version_2, browser, repeated_completion, parts_and_attributes, versions_and_owners]
CASES += [request_ids_and_content_types, encryption_header]
