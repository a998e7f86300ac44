"""A cluster of `mooseng up` with some files, its faults, and a client of its console's API."""
import contextlib
import os
import subprocess
import sys
from pathlib import Path

import requests

sys.path.insert(0, str(Path(__file__).parent.parent))
from cluster import Cluster
from harness import Writer, token_in, wait_until

HOSTILE_NAMES = [b"<img src=x onerror=alert(1)>", b'"><script>alert(1)<', b"a'&path=#%2f`b`", b"line\nbreak\xff\\", b"w" * 255]
# In the name of the file that the load writes to. A reader must never see it.
SECRET = "payroll"
MEBIBYTES = {"archive/2026.tar": 12, "archive/2025.tar": 6, "home/anna/a.iso": 8, "home/ben/talk.pdf": 3, "vm/web.img": 7, "db/base": 4}


class Api:
    def __init__(self, link, verify=True):
        self.url, secret = link.split("/login#")
        self.verify, self.token = verify, None
        self.token = self.ok("POST", "login", json={"token": secret})["token"]

    def send(self, method, path, **options):
        headers = {"Authorization": f"Bearer {self.token}"}
        return requests.request(method, f"{self.url}/api/v1/{path}", headers=headers, verify=self.verify, **options)

    def ok(self, method, path, **options):
        response = self.send(method, path, **options)
        assert response.ok, response.text
        return response.json()

    def get(self, route, **parameters):
        return self.ok("GET", route, params=parameters)


class ConsoleCluster(Cluster):
    """Its console is at `api`, and the mount of `up` at `point`. Several can run at once."""

    def start(self, **flags):
        """Without `port`, it takes free ports."""
        if "port" not in flags:
            self.take_ports()
            flags |= {"port": self.port, "chunk_port": self.port + 10, "gateway_port": self.port + 5 if "regions" in flags else None}
            self.variables["MOOSENG_METADATA"] = f"127.0.0.1:{self.port}"
        self.variables["MOOSENG_BENCH_DATABASE"] = self.root / "bench.sqlite"
        self.variables["MOOSENG_CLIENT_TIMEOUT"] = "2m"
        if "regions" not in flags:
            # A frozen `up` cannot name it.
            self.variables["MOOSENG_CREDENTIAL"] = self.data / "credentials/operator.pem"
        self.point = flags.get("mount", self.data / "mount")
        self.spawn_up(**flags)
        self.first_link = self.printed_by_up(r"^console: (\S+)\s")[1]

    def sign_in(self):
        """Uses up `first_link`."""
        self.api = Api(self.first_link)

    def fill(self):
        for name, storage_class in {"archive": "ec=4+2", "db": "copies=3", "odd": "copies=2"}.items():
            (self.point / name).mkdir()
            self.class_set(f"/{name}", storage_class)
        for name, mebibytes in MEBIBYTES.items():
            (self.point / name).parent.mkdir(parents=True, exist_ok=True)
            (self.point / name).write_bytes(b"x" * (mebibytes << 20))
        for name in HOSTILE_NAMES:
            (self.point / "odd" / os.fsdecode(name)).write_text("text")

    def credential(self, principal):
        path = self.root / f"{principal.replace('/', '-')}.pem"
        if not path.exists():
            command = self.api.ok("POST", "token/create", json={"principal": principal})["command"]
            self.token_redeem(token_in(command), out=path)
        return path

    def link(self, principal=None, url=None):
        credential = principal and self.credential(principal)
        links = lambda: [link for link in self.token_create_console(credential=credential).split() if link.startswith(url or self.api.url)]
        return wait_until("the console has announced itself", links)[0]

    def wait_until_healthy(self):
        wait_until("the cluster is healthy", lambda: self.api.get("status")["health"] == "HEALTHY")

    def work(self, step):
        with open(self.point / "home" / f"{SECRET}.db", "wb", buffering=0) as file:
            file.write(bytes(128 << 10))
            os.fsync(file.fileno())
        with open(self.point / "vm/web.img", "rb", buffering=0) as file:
            os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
            os.pread(file.fileno(), 256 << 10, (step % 7) << 20)
        (self.point / "home/scratch").mkdir()
        (self.point / "home/scratch").rmdir()

    @contextlib.contextmanager
    def load(self):
        writer = Writer(self.work, sleep_seconds=0.4)
        try:
            yield writer
        finally:
            writer.finish()

    @contextlib.contextmanager
    def killed(self, *names):
        """`up` restarts the processes afterwards."""
        with self.servers_down("|".join(names)):
            yield
        self.wait_until_healthy()

    @contextlib.contextmanager
    def slow_disk(self, name):
        delay = ["-e", "trace=fdatasync", "-e", "inject=fdatasync:delay_enter=800000"]
        with running(subprocess.Popen(["strace", "-f", "-qq", "-o", os.devnull, *delay, "-p", str(self.server(name))])):
            yield


@contextlib.contextmanager
def running(process):
    try:
        yield process
    finally:
        process.terminate()
        process.wait()
