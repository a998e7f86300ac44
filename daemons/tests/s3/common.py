"""A cluster with S3 servers, MinIO beside it, and a client that can send any request."""
import base64
import collections
import contextlib
import hashlib
import hmac
import http.client
import os
import re
import signal
import socket
import time
import urllib.parse
import urllib.request
import zlib
from pathlib import Path

from commands import BINARY
from four_groups import FourGroups
from harness import frozen, wait_until

S3_BINARY = BINARY.with_name("mooseng-s3")
UNSIGNED = "UNSIGNED-PAYLOAD"
STREAMING = "STREAMING-UNSIGNED-PAYLOAD-TRAILER"


def encoded(data):
    return base64.b64encode(data).decode()


def crc32(data):
    return encoded(zlib.crc32(data).to_bytes(4, "big"))


def sha256(data):
    return hashlib.sha256(data).hexdigest()


def is_listening(port):
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


class Reply(collections.namedtuple("Reply", "status headers body")):
    @classmethod
    def read(cls, connection, method="PUT"):
        reply = http.client.HTTPResponse(connection, method=method)
        reply.begin()
        return cls(reply.status, reply.headers, reply.read())

    def all(self, element):
        return re.findall(f"<{element}>(.*?)</{element}>", self.body.decode(errors="replace"))

    def outcome(self):
        """Such as "200" or "404 NoSuchKey"."""
        return " ".join([str(self.status), *self.all("Code")[:1]])

    def expect(self, outcome):
        assert self.outcome() == outcome, (outcome, self.status, self.body[:500])
        return self


class Client:
    """Signs with version 4, and sends paths as they are."""

    def __init__(self, port, access_key, secret_key):
        self.port = port
        self.access_key = access_key
        self.secret_key = secret_key
        self.host = f"127.0.0.1:{port}"
        self.url = f"http://{self.host}"
        self.seconds_ahead = 0

    def date(self):
        return time.strftime("%Y%m%dT%H%M%SZ", time.gmtime(time.time() + self.seconds_ahead))

    def signature(self, date, kind, *lines):
        key = f"AWS4{self.secret_key}".encode()
        for text in *self.scope(date).split("/"), "\n".join([f"AWS4-HMAC-SHA256{kind}", date, self.scope(date), *lines]):
            key = hmac.digest(key, text.encode(), "sha256")
        return key.hex()

    def scope(self, date):
        return f"{date[:8]}/us-east-1/s3/aws4_request"

    def sign(self, method, path, query, headers, date, payload):
        """Returns the target and its signature."""
        pairs = sorted((urllib.parse.quote(name, safe=""), urllib.parse.quote(value, safe="")) for name, value in query.items())
        query = "&".join(map("=".join, pairs))
        path = urllib.parse.quote(path)
        lines = "".join(f"{name}:{' '.join(filter(None, headers[name].split(' ')))}\n" for name in sorted(headers))
        request = "\n".join([method, path, query, lines, ";".join(sorted(headers)), payload])
        return f"{path}?{query}".rstrip("?"), self.signature(date, "", sha256(request.encode()))

    def prepare(self, method, path, query=None, headers=None, payload=UNSIGNED):
        """Returns the target and the headers."""
        date = self.date()
        headers = {"host": self.host, "x-amz-date": date, "x-amz-content-sha256": payload} | (headers or {})
        target, signature = self.sign(method, path, query or {}, headers, date, headers["x-amz-content-sha256"])
        fields = f"Credential={self.access_key}/{self.scope(date)}, SignedHeaders={';'.join(sorted(headers))}"
        return target, headers | {"authorization": f"AWS4-HMAC-SHA256 {fields}, Signature={signature}"}

    def link(self, method, path, seconds=60):
        date = self.date()
        query = {"X-Amz-Algorithm": "AWS4-HMAC-SHA256", "X-Amz-Credential": f"{self.access_key}/{self.scope(date)}"}
        query |= {"X-Amz-Date": date, "X-Amz-Expires": str(seconds), "X-Amz-SignedHeaders": "host"}
        target, signature = self.sign(method, path, query, {"host": self.host}, date, UNSIGNED)
        return f"{target}&X-Amz-Signature={signature}"

    def connect(self):
        return socket.create_connection(("127.0.0.1", self.port), timeout=90)

    def begin(self, method, target, headers, length=0):
        """Sends a head, and returns the socket."""
        headers = {"host": self.host, "content-length": length} | headers
        lines = "".join(f"{name}: {value}\r\n" for name, value in headers.items())
        connection = self.connect()
        connection.sendall(f"{method} {target} HTTP/1.1\r\n{lines}\r\n".encode(errors="surrogateescape"))
        return connection

    def send(self, method, target, headers=None, body=b""):
        with self.begin(method, target, headers or {}, len(body)) as connection:
            connection.sendall(body)
            return Reply.read(connection, method)

    def call(self, method, path, body=b"", query=None, headers=None):
        return self.send(method, *self.prepare(method, path, query, headers, sha256(body)), body)

    def put(self, path, body=b"", **options):
        return self.call("PUT", path, body, **options)

    def get(self, path, **options):
        return self.call("GET", path, **options)

    def prepare_chunked(self, path, length):
        headers = {"content-encoding": "aws-chunked", "x-amz-trailer": "x-amz-checksum-crc32"}
        return self.prepare("PUT", path, None, headers | {"x-amz-decoded-content-length": str(length)}, STREAMING)

    def start_upload(self, path, headers=None):
        return self.call("POST", path, query={"uploads": ""}, headers=headers).expect("200").all("UploadId")[0]

    def complete(self, path, upload, etags, headers=None):
        parts = "".join(f"<Part><PartNumber>{number}</PartNumber><ETag>{etag}</ETag></Part>" for number, etag in etags)
        body = f"<CompleteMultipartUpload>{parts}</CompleteMultipartUpload>".encode()
        return self.call("POST", path, body, {"uploadId": upload}, headers)

    def put_parts(self, path, upload, parts):
        """Returns their numbers and ETags."""
        replies = (self.put(path, part, query={"uploadId": upload, "partNumber": str(number)}) for number, part in enumerate(parts, 1))
        return list(enumerate((reply.expect("200").headers["etag"] for reply in replies), 1))

    def upload(self, path, parts):
        upload = self.start_upload(path)
        return self.complete(path, upload, self.put_parts(path, upload, parts))

    def variables(self):
        """The environment of a real client."""
        keys = {"AWS_ACCESS_KEY_ID": self.access_key, "AWS_SECRET_ACCESS_KEY": self.secret_key}
        own = {name: value for name, value in os.environ.items() if not name.startswith("AWS_")}
        return own | keys | {"AWS_ENDPOINT_URL": self.url, "AWS_DEFAULT_REGION": "us-east-1", "AWS_REGION": "us-east-1"}


class Server:
    def __init__(self, cluster, port, options):
        self.cluster = cluster
        self.port = port
        self.options = options

    def start(self):
        addresses = "--listen", f"127.0.0.1:{self.port}", "--http", f"127.0.0.1:{self.port + 100}"
        self.process = self.cluster.launch(S3_BINARY, *addresses, "--credential", self.cluster.broker(), *self.options)
        wait_until("the S3 server listens", lambda: self.process.poll() is not None or is_listening(self.port + 100))
        assert self.process.poll() is None
        return self

    def client(self, export="all"):
        return Client(self.port, **self.cluster.export_keys.json(export))

    def page(self, path):
        return urllib.request.urlopen(f"http://127.0.0.1:{self.port + 100}{path}").read().decode()

    def metric(self, name):
        return float(re.search(f"^mooseng_s3_{re.escape(name)} (.*)", self.page("/metrics"), re.M)[1])

    def peak_mib(self):
        return int(re.search(r"VmHWM:\s*(\d+)", Path(f"/proc/{self.process.pid}/status").read_text())[1]) >> 10


class S3Cluster(FourGroups):
    def launch(self, *command, **options):
        return self.spawn(command, stop=signal.SIGKILL, **options)

    def broker(self):
        """Returns the file of its credential."""
        path = self.root / "broker-s3.pem"
        return path if path.exists() else self.credential("broker/s3")

    def grant(self, name, path, *options):
        self.broker()
        self.export_create(name, path, *options, broker="s3")

    def serve(self, *options, port=9000):
        """Starts an S3 server. The export `all` is the whole tree."""
        self.grant("all", "/", "rw", "squash=none")
        return Server(self, port, options).start()

    def start_with_bucket(self, *options):
        """Returns a server and its client. The bucket is `data`."""
        self.start()
        server = self.serve(*options)
        client = server.client()
        client.put("/data").expect("200")
        return server, client

    @contextlib.contextmanager
    def frozen_mount(self):
        """The first change in the bucket `data` waits for 5 s, until the mount's lease has expired."""
        # A reader gets no lease while the S3 server holds the directory, nor for a second after its recall.
        os.utime(self.point / "data")
        time.sleep(1.5)
        os.listdir(self.point / "data")
        with frozen(self.mounts[self.point].pid):
            yield

    def minio(self):
        client = Client(9500, "minio-user", "minio-secret")
        variables = {"MINIO_ROOT_USER": client.access_key, "MINIO_ROOT_PASSWORD": client.secret_key, "MINIO_BROWSER": "off"}
        command = "minio", "server", "--quiet", "--address", client.host, self.root / "minio"
        self.launch(*command, env=os.environ | variables | {"HOME": str(self.root)})
        wait_until("MinIO has a bucket", lambda: is_listening(client.port) and client.put("/data").status == 200)
        return client
