"""A bucket of MinIO as the last stage."""
import errno
import os
import re
import signal
import subprocess
import sys
import tempfile
from pathlib import Path

from four_groups import LARGE_MIB, MIB, shell, write
from harness import run, wait_until
from stages import make_directory, summary

ENDPOINT = "https://127.0.0.1:9000"
USER = "mooseng"
URL = "s3://cold/one/two"
MARKER = b"a text that must not reach the bucket\n"


class Store:
    """MinIO with a private certificate and one bucket, and a cluster with a key."""

    def __init__(self, cluster):
        self.cluster = cluster
        self.top = Path(cluster.enter_context(tempfile.TemporaryDirectory(dir="/var/tmp")))
        cluster.tmpfs(self.top, 16_000)
        shell(
            "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout private.key -out public.crt "
            "-subj /CN=minio -addext subjectAltName=IP:127.0.0.1 -addext basicConstraints=critical,CA:FALSE",
            self.top,
        )
        os.environ["SSL_CERT_FILE"] = str(self.top / "public.crt")
        os.environ["MOOSENG_CHUNK_BUCKETS"] = str(self.top / "buckets")
        self.flags = {"directory": self.top / "buckets", "secret": self.top / "secret", "endpoint": ENDPOINT}
        self.start("first-password")
        self.request("", "-X", "PUT", "-d", "")
        cluster.start(chunks=4)
        cluster.key_create("default")

    def start(self, password):
        self.password = password
        self.write_secret(password)
        variables = os.environ | {"MINIO_ROOT_USER": USER, "MINIO_ROOT_PASSWORD": password, "MINIO_BROWSER": "off"}
        command = "minio", "server", "--quiet", "--address=127.0.0.1:9000", f"--certs-dir={self.top}", self.top / "data"
        self.process = self.cluster.spawn(command, stop=signal.SIGKILL, env=variables)
        ready = "curl", "-ksf", "--noproxy", "*", f"{ENDPOINT}/minio/health/cluster"
        wait_until("MinIO serves", lambda: subprocess.run(ready).returncode == 0)

    def kill(self):
        self.process.kill()
        self.process.wait()

    def write_secret(self, password):
        (self.top / "secret").write_text(f"aws_access_key_id = {USER}\naws_secret_access_key = {password}\n")

    def request(self, path, *options):
        signed = "--aws-sigv4", "aws:amz:us-east-1:s3", "-u", f"{USER}:{self.password}"
        unhashed = "-H", "x-amz-content-sha256: UNSIGNED-PAYLOAD"
        return run("curl", "-ksSf", "--noproxy", "*", *signed, *unhashed, *options, f"{ENDPOINT}/cold{path}")

    def objects(self):
        return [f"/{key}" for key in re.findall("<Key>(.*?)</Key>", self.request("")) if "/parts/" in key]

    def add(self):
        self.cluster.bucket_add("cloud", URL, **self.flags)

    def reasons(self):
        return "\n".join(reason["text"] for reason in self.cluster.status_json()["reasons"] if reason["topic"] == "buckets")

    def wait_for_reason(self, words):
        wait_until(f"`status` says `{words}`", lambda: words in self.reasons())

    def wait_for_bytes(self, least):
        def has_moved():
            return self.cluster.status_json()["classes"] and summary(self.cluster, "cold")["stages"][1]["bytes"] >= least

        wait_until("the data are in the bucket", has_moved)


def restic(repository, *arguments):
    """Starts it."""
    command = "restic", "--no-cache", "-r", repository, *arguments
    return subprocess.Popen(command, env=os.environ | {"RESTIC_PASSWORD": "restic"}, stdout=sys.stderr)


def restic_in_a_bucket(cluster):
    """A repository moves there through an outage, and is read through another one and the loss of a chunk server."""
    store = Store(cluster)
    store.add()
    top = make_directory(cluster, "cold", "copies=2", "after=2s on=cloud")
    write(cluster.root / "source", os.urandom(LARGE_MIB * MIB))
    write(top / "marked", MARKER * 30_000)
    assert restic(top / "repository", "init").wait() == 0
    with cluster.faults():
        backup = restic(top / "repository", "backup", cluster.root / "source")
        wait_until("the first object has arrived", store.objects)
        store.kill()
        assert backup.wait() == 0
        store.wait_for_reason("it is unreachable")
        store.start(store.password)
        store.wait_for_bytes(0.95 * LARGE_MIB * MIB)
    wait_until("the marked file is there", lambda: "bucket cloud" in cluster.file_show("/cold/marked", verbose=True))
    assert subprocess.run(["grep", "-rqsF", MARKER.strip(), store.top / "data"]).returncode == 1
    cluster.fsck(verify=True)

    second = cluster.mount(name="second")
    server = cluster.server("chunk-101")
    os.kill(server, signal.SIGSTOP)
    store.process.send_signal(signal.SIGSTOP)
    check = restic(second / "cold/repository", "check", "--read-data")
    store.wait_for_reason("in the bucket cloud wait")
    write(cluster.point / "other", MARKER * 30_000)
    assert (second / "other").read_bytes() == MARKER * 30_000 and check.poll() is None
    store.process.send_signal(signal.SIGCONT)
    assert check.wait() == 0
    os.kill(server, signal.SIGCONT)

    cluster.check_all_returns()
    wait_until("the bucket is empty", lambda: not store.objects())


def bucket_mistakes(cluster):
    """Wrong commands, a secret that expires, and the way back to the disks."""
    store = Store(cluster)
    cluster.class_create.check_refused("bucket add", "cold", "copies=2", "after=1s on=cloud")
    cluster.bucket_add.check_refused("create the bucket", "cloud", "s3://absent/one", **store.flags)
    cluster.bucket_add.check_refused("label of disks", "hdd", URL, **store.flags)
    store.write_secret("wrong")
    cluster.bucket_add.check_refused("check the secret", "cloud", URL, **store.flags)
    store.write_secret(store.password)
    store.add()
    cluster.disk_label.check_refused("label of a bucket", 101, "cloud")
    cluster.bucket_add.check_refused("another bucket", "cloud", f"{URL}o", **store.flags)
    cluster.bucket_add.check_refused("has the label cloud", "sky", URL, **store.flags)
    data = os.urandom(6 * MIB)
    write(make_directory(cluster, "cold", "copies=2", "after=1s on=cloud zstd") / "file", data)
    store.wait_for_bytes(len(data))

    store.kill()
    store.start("second-password")
    store.wait_for_reason("refuses the secret")
    store.add()
    wait_until("the new secret works", lambda: not store.reasons())
    cluster.bucket_rm("cloud", yes=True, directory=store.flags["directory"])
    store.wait_for_reason("start a chunk server that has its secret")
    assert "NOT that bucket" in cluster.bucket_add.attempt("cloud", f"{URL}o", **store.flags).stdout
    store.add()

    cluster.class_create("cold", "copies=2", yes=True)
    wait_until("the bucket is empty", lambda: not store.objects())
    cluster.bucket_rm("cloud", directory=store.flags["directory"])
    wait_until("`status` has no bucket", lambda: cluster.status_json()["buckets"] == [])
    assert (cluster.mount(name="second") / "cold/file").read_bytes() == data


def damaged_objects(cluster):
    """One object is deleted, one altered and one cut short. Reads fail and are reported until the objects are back."""
    store = Store(cluster)
    store.add()
    top = make_directory(cluster, "cold", "copies=2", "after=1s on=cloud")
    data = os.urandom(MIB)
    for name in "abc":
        write(top / name, data)
    store.wait_for_bytes(3 * MIB)
    copy = store.top / "copy"

    def get(key):
        return key, re.search("(?i)x-amz-meta-mooseng: \\w+", store.request(key, "-D-", "-o", copy))[0], copy.read_bytes()

    def put(key, tag, stored):
        copy.write_bytes(stored)
        store.request(key, "-H", tag, "-T", copy)

    deleted, altered, cut = saved = [get(key) for key in store.objects()]
    store.request(deleted[0], "-X", "DELETE")
    put(*altered[:2], bytes(16) + altered[2][16:])
    put(*cut[:2], cut[2][:5_000])
    second = cluster.mount(name="second")
    for name in "abc":
        done = subprocess.run(["cat", second / "cold" / name], capture_output=True)
        assert os.strerror(errno.EIO).encode() in done.stderr and data.startswith(done.stdout), done.stderr
    store.wait_for_reason("lost or damaged 3 objects")
    assert cluster.file_find.attempt(unreadable=True).stdout.count("/cold/") == 3
    assert cluster.fsck.attempt().returncode != 0
    for one in saved:
        put(*one)
    assert all((second / "cold" / name).read_bytes() == data for name in "abc")
    wait_until("`status` has no complaint", lambda: not store.reasons())


CASES = [restic_in_a_bucket, bucket_mistakes, damaged_objects]
