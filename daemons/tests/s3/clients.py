"""Unchanged clients. Each does the same on MooseNG and on MinIO, so a failure shows whose it is."""
import filecmp
import functools
import hashlib
import os
import re
import subprocess
import sys
import urllib.request
from pathlib import Path

from common import crc32, encoded
from harness import run

MIB = 1 << 20
MANUAL = Path(__file__).resolve().parents[3] / "docs/manual/s3.md"
NAMES = ["empty", "a b+c&d=é%20#?.txt", "a.txt", "a/b", "a/deep/er/c"]


def on_both(script):
    """The script gets a client for its keys, and a directory in which `tree` has some files."""

    @functools.wraps(script)
    def case(cluster):
        _, ours = cluster.start_with_bucket()
        for name, client in ("MinIO", cluster.minio()), ("MooseNG", ours):
            print(f"on {name}", file=sys.stderr, flush=True)
            home = cluster.root / f"home-{name}"
            for index, key in enumerate(NAMES):
                (home / "tree" / key).parent.mkdir(parents=True, exist_ok=True)
                (home / "tree" / key).write_bytes(os.urandom(index * 30_000))
            (home / "tree/large").write_bytes(os.urandom(21 * MIB))
            variables = client.variables() | {"HOME": str(home)}
            os.environ.clear()
            os.environ.update(variables)
            # Without it, boto3 misreads MinIO's next reply after an empty object.
            os.environ["BOTO_EXPERIMENTAL__NO_EMPTY_CONTINUE"] = str(name == "MinIO").lower()
            os.chdir(home)
            script(client)
        os.chdir("/")

    return case


def shell(script):
    return run("bash", "-euo", "pipefail", "-c", script)


@on_both
def awscli(_):
    shell("""
        aws s3 mb s3://aws
        aws s3 sync tree s3://aws/tree
        [ -z "$(aws s3 sync tree s3://aws/tree)" ]
        aws s3 mv --recursive s3://aws/tree s3://data/moved
        aws s3 sync s3://data/moved back
        diff -r tree back
        aws s3 cp - s3://aws/piped <tree/large
        aws s3 cp s3://aws/piped - | cmp - tree/large
        aws s3 rb --force s3://aws
    """)


@on_both
def rclone(client):
    os.environ |= {"RCLONE_S3_PROVIDER": "Other", "RCLONE_S3_ENV_AUTH": "true", "RCLONE_S3_ENDPOINT": client.url}
    shell("""
        rclone sync --s3-upload-cutoff 5M tree :s3:rclone/tree
        rclone check tree :s3:rclone/tree
        rm tree/a/b
        touch -d 2020-01-01 tree/a.txt
        rclone sync tree :s3:rclone/tree
        rclone move --s3-copy-cutoff 6M :s3:rclone/tree :s3:data/moved
        rclone sync :s3:data/moved back
        diff -r tree back
        [ "$(date -r back/a.txt +%F)" = 2020-01-01 ]
        rclone purge :s3:rclone
    """)
    client.get("/rclone").expect("404 NoSuchBucket")


@on_both
def restic(client):
    os.environ |= {"RESTIC_REPOSITORY": f"s3:{client.url}/restic", "RESTIC_PASSWORD": "password"}
    shell("""
        restic init
        restic backup tree
        rm tree/a.txt
        restic backup tree
        restic forget --keep-last 1 --prune --max-unused 0
        restic check --read-data
        restic restore latest --target back
        diff -r tree back/tree
    """)


@on_both
def s5cmd(client):
    os.environ["S3_ENDPOINT_URL"] = client.url
    shell("""
        mkdir tree/many
        seq 1200 | split -a 3 -l 1 - tree/many/
        s5cmd cp --part-size 5 tree/ s3://data/tree/
        [ "$(s5cmd ls 's3://data/tree/many/*' | wc -l)" = 1200 ]
        s5cmd cp s3://data/tree/large s3://data/copy
        s5cmd cat s3://data/copy | cmp - tree/large
        s5cmd sync 's3://data/tree/*' back/
        diff -r tree back
        s5cmd rm 's3://data/*'
    """)
    client.call("DELETE", "/data").expect("204")


def python(script, *arguments):
    """In a new process, because libraries keep their credentials."""
    return run(sys.executable, "-c", script, *arguments)


@on_both
def pyarrow(client):
    python("""
import os, sys, pyarrow, pyarrow.dataset as dataset, pyarrow.fs
s3 = pyarrow.fs.S3FileSystem(endpoint_override=sys.argv[1])
table = pyarrow.table({"n": range(3_000), "part": [n % 3 for n in range(3_000)], "blob": [os.urandom(12_000) for _ in range(3_000)]})
for _ in range(2):
    dataset.write_dataset(table, "data/set", filesystem=s3, format="parquet", partitioning=["part"], partitioning_flavor="hive",
                          existing_data_behavior="delete_matching")
back = dataset.dataset("data/set", filesystem=s3, partitioning="hive").to_table().sort_by("n")
assert back["blob"].equals(table["blob"])
s3.create_dir("data/empty")
assert s3.get_file_info("data/empty").type == pyarrow.fs.FileType.Directory
s3.delete_dir("data/set")
assert [info.path for info in s3.get_file_info(pyarrow.fs.FileSelector("data", recursive=True))] == ["data/empty"]
""", client.url)


@on_both
def duckdb(client):
    python("""
import glob, sys, duckdb, duckdb_extension_httpfs
duckdb.load_extension(glob.glob(f"{duckdb_extension_httpfs.__path__[0]}/**/*.duckdb_extension", recursive=True)[0])
duckdb.sql("CREATE SECRET (TYPE s3, ENDPOINT '{}', KEY_ID '{}', SECRET '{}', URL_STYLE 'path', USE_SSL false)".format(*sys.argv[1:]))
duckdb.sql("COPY (SELECT range AS n, range % 4 AS part FROM range(1000000)) TO 's3://data/set' (FORMAT parquet, PARTITION_BY (part))")
rows = duckdb.sql("SELECT count(*), sum(n) FROM 's3://data/set/*/*.parquet' WHERE part = 1").fetchall()
assert rows == [(250_000, sum(range(1, 1_000_000, 4)))], rows
""", client.host, client.access_key, client.secret_key)


@on_both
def deltalake(_):
    """Concurrent appends depend on conditional writes."""
    os.environ["AWS_ALLOW_HTTP"] = "true"
    append = """
import sys, deltalake, pyarrow
for n in range(4):
    deltalake.write_deltalake("s3://data/table", pyarrow.table({"n": [int(sys.argv[1]) + n]}), mode="append")
"""
    python(append, "0")
    writers = [subprocess.Popen([sys.executable, "-c", append, first]) for first in ("4", "8", "12")]
    assert [writer.wait() for writer in writers] == [0, 0, 0]
    python("""
import deltalake, pyarrow
table = deltalake.DeltaTable("s3://data/table")
assert table.version() == 15
table.optimize.compact()
table.vacuum(retention_hours=0, enforce_retention_duration=False, dry_run=False)
rows = deltalake.QueryBuilder().register("t", table).execute("SELECT n FROM t ORDER BY n").read_all()
assert pyarrow.table(rows)["n"].to_pylist() == list(range(16))
""")


def boto3_client(client, read_timeout=60, **options):
    import boto3
    from botocore.config import Config

    keys = {"aws_access_key_id": client.access_key, "aws_secret_access_key": client.secret_key}
    config = Config(signature_version="s3v4", read_timeout=read_timeout, retries={"total_max_attempts": 1})
    return boto3.client("s3", **{"endpoint_url": client.url, "region_name": "us-east-1", "config": config} | keys | options)


@on_both
def boto3(client):
    s3 = boto3_client(client)
    large = Path("tree/large").read_bytes()
    s3.upload_file("tree/large", "data", "large", {"ContentType": "video/mp4", "Metadata": {"a": "b"}, "Tagging": "t=1"})
    s3.copy({"Bucket": "data", "Key": "large"}, "data", "copy")
    s3.download_file("data", "copy", "back")
    assert filecmp.cmp("tree/large", "back", shallow=False)
    head = s3.head_object(Bucket="data", Key="large")
    digests = b"".join(hashlib.md5(large[start:start + 8 * MIB]).digest() for start in range(0, len(large), 8 * MIB))
    assert [head["ETag"], head["ContentType"], head["Metadata"]] == [f'"{hashlib.md5(digests).hexdigest()}-3"', "video/mp4", {"a": "b"}]
    assert s3.get_object(Bucket="data", Key="large", Range="bytes=5-9")["Body"].read() == large[5:10]
    assert s3.get_object_tagging(Bucket="data", Key="large")["TagSet"] == [{"Key": "t", "Value": "1"}]
    s3.delete_object_tagging(Bucket="data", Key="large")
    assert s3.get_object_tagging(Bucket="data", Key="large")["TagSet"] == []

    for name in NAMES:
        link = s3.generate_presigned_url("put_object", {"Bucket": "data", "Key": f"tree/{name}"})
        urllib.request.urlopen(urllib.request.Request(link, name.encode(), method="PUT"))
        link = s3.generate_presigned_url("get_object", {"Bucket": "data", "Key": f"tree/{name}", "ResponseContentType": "a/b"})
        reply = urllib.request.urlopen(link)
        assert reply.read() == name.encode() and reply.headers["content-type"] == "a/b"
    for operation in "list_objects", "list_objects_v2":
        pages = s3.get_paginator(operation).paginate(Bucket="data", Prefix="tree/", PaginationConfig={"PageSize": 2})
        assert [key.removeprefix("tree/") for key in pages.search("Contents[].Key")] == sorted(NAMES)

    upload = {"Bucket": "data", "Key": "unfinished"}
    upload["UploadId"] = s3.create_multipart_upload(**upload)["UploadId"]
    for number in 3, 1:
        s3.upload_part(**upload, PartNumber=number, Body=b"part")
    assert list(s3.get_paginator("list_parts").paginate(**upload, PaginationConfig={"PageSize": 1}).search("Parts[].PartNumber")) == [1, 3]
    assert [one["UploadId"] for one in s3.list_multipart_uploads(Bucket="data", Prefix="unfinished")["Uploads"]] == [upload["UploadId"]]
    s3.abort_multipart_upload(**upload)
    assert "Uploads" not in s3.list_multipart_uploads(Bucket="data", Prefix="unfinished")


def checksums_over_https(cluster):
    """With HTTPS, boto3 sends its checksums as trailers of `aws-chunked` bodies."""
    _, client = cluster.start_with_bucket()
    pem = str(cluster.root / "own.pem")
    subject = "-subj", "/CN=s3", "-addext", "subjectAltName=IP:127.0.0.1"
    run("openssl", "req", "-x509", "-newkey", "rsa:2048", "-nodes", "-keyout", pem, "-out", pem, *subject)
    cluster.serve("--certificate", pem, port=9001)
    s3 = boto3_client(client, endpoint_url="https://127.0.0.1:9001", verify=pem)
    parts = [os.urandom(5 * MIB), os.urandom(1_000)]
    whole = b"".join(parts)
    of_parts = encoded(hashlib.sha256(b"".join(hashlib.sha256(part).digest() for part in parts)).digest())

    def stored(algorithm):
        reply = s3.get_object(Bucket="data", Key="key", ChecksumMode="ENABLED")
        assert reply["Body"].read() == whole
        return reply[f"Checksum{algorithm}"]

    for algorithm, checksum in ("CRC32", crc32(whole)), ("SHA1", encoded(hashlib.sha1(whole).digest())):
        s3.put_object(Bucket="data", Key="key", Body=whole, ChecksumAlgorithm=algorithm)
        assert stored(algorithm) == checksum
    for algorithm, kind, checksum in ("CRC32", "FULL_OBJECT", crc32(whole)), ("SHA256", "COMPOSITE", f"{of_parts}-2"):
        upload = {"Bucket": "data", "Key": "key"}
        upload["UploadId"] = s3.create_multipart_upload(**upload, ChecksumAlgorithm=algorithm, ChecksumType=kind)["UploadId"]
        named = []
        for number, part in enumerate(parts, 1):
            reply = s3.upload_part(**upload, PartNumber=number, Body=part, ChecksumAlgorithm=algorithm)
            named.append({"PartNumber": number} | {name: reply[name] for name in ("ETag", f"Checksum{algorithm}")})
        etags = [(part["PartNumber"], part["ETag"]) for part in named]
        wrong = {f"x-amz-checksum-{algorithm.lower()}": crc32(b"other")}
        client.complete("/data/key", upload["UploadId"], etags, wrong).expect("400 BadDigest")
        s3.complete_multipart_upload(**upload, MultipartUpload={"Parts": named})
        assert stored(algorithm) == checksum
    # The published check values.
    for name, value in ("x-amz-checksum-crc32c", "e3069283"), ("x-amz-checksum-crc64nvme", "ae8b14860a799888"):
        checksum = {name: encoded(bytes.fromhex(value))}
        client.put("/data/key", b"123456789", headers=checksum).expect("200")
        client.put("/data/key", b"123456780", headers=checksum).expect("400 BadDigest")


def long_requests(cluster):
    """A completion and a copy outlast the client's timeout, and report a late error."""
    from botocore.exceptions import ClientError

    _, client = cluster.start_with_bucket("--timeout-seconds", "3")
    s3 = boto3_client(client, read_timeout=3)

    def delayed(call, **arguments):
        try:
            with cluster.frozen_mount():
                return call(Bucket="data", **arguments)
        except ClientError as error:
            return error.response

    upload = client.start_upload("/data/key")
    parts = [{"PartNumber": number, "ETag": etag} for number, etag in client.put_parts("/data/key", upload, [b"part"])]
    reply = delayed(s3.complete_multipart_upload, Key="key", UploadId=upload, MultipartUpload={"Parts": parts})
    assert reply["ResponseMetadata"]["HTTPHeaders"]["transfer-encoding"] == "chunked", reply
    assert reply["ETag"] == client.get("/data/key").headers["etag"]
    assert delayed(s3.copy_object, Key="copy", CopySource="data/key")["CopyObjectResult"]["ETag"] == reply["ETag"]
    assert delayed(s3.copy_object, Key="copy", CopySource="data/key", IfNoneMatch="*")["Error"]["Code"] == "PreconditionFailed"


def outcomes(client):
    """Unusual requests, by the names that the manual gives them."""
    etag = client.put("/data/file", b"0123456789").headers["etag"]
    client.put("/data/directory/file")
    upload = client.start_upload("/data/upload")
    parts = [(number, client.put("/data/upload", b"x", query={"uploadId": upload, "partNumber": str(number)}).headers["etag"]) for number in (1, 2)]
    versioning = b"<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>"
    client.put("/other")
    replies = {
        "PUT `a/b` beside the object `a`": client.put("/data/file/b"),
        "PUT `a` beside the object `a/b`": client.put("/data/directory"),
        "PUT `a//b`": client.put("/data/a//b"),
        "PUT `a/../b`": client.put("/data/a/../b"),
        "PUT with a component of 256 bytes": client.put(f"/data/{'a' * 256}"),
        "PUT `.s3-a`": client.put("/data/.s3-a"),
        "PUT `a/` with a body": client.put("/data/marker/", b"body"),
        "PUT into a missing bucket": client.put("/missing/a"),
        "PUT with a wrong SHA-256": client.put("/data/new", b"x", headers={"x-amz-content-sha256": "0" * 64}),
        "PUT with a wrong CRC": client.put("/data/new", b"x", headers={"x-amz-checksum-crc32": crc32(b"y")}),
        "PUT with a wrong MD5": client.put("/data/new", b"x", headers={"content-md5": encoded(bytes(16))}),
        "PUT with `public-read`": client.put("/data/public", headers={"x-amz-acl": "public-read"}),
        "PUT with encryption": client.put("/data/new", headers={"x-amz-server-side-encryption": "AES256"}),
        "PUT with the storage class `GLACIER`": client.put("/data/cold", headers={"x-amz-storage-class": "GLACIER"}),
        "PUT with `If-None-Match: *`": client.put("/data/file", headers={"if-none-match": "*"}),
        "PUT with `If-None-Match: ETAG`": client.put("/data/file", headers={"if-none-match": etag}),
        "PUT with `If-Match` of a missing key": client.put("/data/absent", headers={"if-match": etag}),
        "PUT with 11 tags": client.put("/data/new", headers={"x-amz-tagging": "&".join(f"{n}=a" for n in range(11))}),
        "a copy onto itself": client.put("/data/file", headers={"x-amz-copy-source": "data/file"}),
        "a copy of a missing key": client.put("/data/new", headers={"x-amz-copy-source": "data/missing"}),
        "GET beyond the end": client.get("/data/file", headers={"range": "bytes=10-"}),
        "GET with two ranges": client.get("/data/file", headers={"range": "bytes=0-1,3-4"}),
        "GET of a current copy": client.get("/data/file", headers={"if-none-match": etag}),
        "GET with a wrong `If-Match`": client.get("/data/file", headers={"if-match": '"other"'}),
        "GET of part 2": client.get("/data/file", query={"partNumber": "2"}),
        "GET of a directory": client.get("/data/directory/"),
        "HEAD with a range": client.call("HEAD", "/data/file", headers={"range": "bytes=1-2"}),
        "a link of 8 days": client.send("GET", client.link("GET", "/data/file", 8 * 86_400)),
        "a link with an unsigned `x-amz-*`": client.send("PUT", client.link("PUT", "/data/link"), {"x-amz-meta-a": "b"}),
        "a listing with the delimiter `-`": client.get("/data", query={"delimiter": "-"}),
        "a listing of versions": client.get("/data", query={"versions": ""}),
        "GET of an ACL": client.get("/data/file", query={"acl": ""}),
        "GET of a policy": client.get("/data", query={"policy": ""}),
        "enabling versioning": client.put("/other", versioning, query={"versioning": ""}),
        "a completion with a small part": client.complete("/data/upload", upload, parts),
        "a completion in the wrong order": client.complete("/data/upload", upload, parts[::-1]),
        "a completion with a wrong ETag": client.complete("/data/upload", upload, [(1, etag)]),
        "creating a bucket again": client.put("/data"),
        "deleting a bucket with objects": client.call("DELETE", "/data"),
        "DELETE of a missing key": client.call("DELETE", "/data/missing"),
        "DELETE with a wrong `If-Match`": client.call("DELETE", "/data/file", headers={"if-match": '"other"'}),
    }
    return {name: reply.outcome() for name, reply in replies.items()}


def differences(cluster):
    """The manual lists exactly the replies that differ from MinIO's."""
    ours = outcomes(cluster.start_with_bucket()[1])
    theirs = outcomes(cluster.minio())
    found = {f"| {name} | {ours[name]} | {theirs[name]} |" for name in ours if ours[name] != theirs[name]}
    listed = set(re.findall(r"^\| [^|]+ \| \d{3}[^|]*\| \d{3}[^|]*\|", MANUAL.read_text(), re.M))
    assert found == listed, "\n".join(["only found:", *sorted(found - listed), "only listed:", *sorted(listed - found)])


CASES = [boto3, awscli, rclone, restic, s5cmd, pyarrow, duckdb, deltalake, checksums_over_https, long_requests, differences]
