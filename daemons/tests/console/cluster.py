"""A cluster of `mooseng up` with some files, its faults, and a client of its console's API."""
import contextlib
import os
import signal
import subprocess
import sys
from pathlib import Path

import requests

sys.path.insert(0, str(Path(__file__).parent.parent))
from harness import Writer, run, token_in, wait_until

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


class Cluster:
    def __init__(self, binary, directory):
        self.binary, self.directory, self.data = binary, directory, directory / "data"
        # The mount namespace is private.
        run("mount", "-t", "tmpfs", "none", "/mnt")
        self.mount, self.quiet_mount = Path("/mnt/work"), Path("/mnt/backup")
        self.mount.mkdir()
        self.quiet_mount.mkdir()
        os.environ["MOOSENG_BENCH_DATABASE"] = str(directory / "bench.sqlite")
        # A frozen `up` cannot name it.
        os.environ["MOOSENG_CLIENT_CREDENTIAL"] = str(self.data / "credentials/operator.pem")
        self.up = self.start("up", "--data", self.data, "--mount", self.mount, "--lost-after", "1h")
        self.first_link = next(line for line in self.up.stdout if line.startswith("console: ")).split()[1]
        self.api = Api(self.first_link)
        self.quiet = self.start("mount", self.quiet_mount)
        wait_until("the second mount is ready", self.quiet_mount.is_mount)
        self.fill()

    def fill(self):
        for name, storage_class in {"archive": "ec=4+2", "db": "copies=3", "odd": "copies=2"}.items():
            (self.mount / name).mkdir()
            self.run("class", "set", f"/{name}", storage_class)
        for name, mebibytes in MEBIBYTES.items():
            (self.mount / name).parent.mkdir(parents=True, exist_ok=True)
            (self.mount / name).write_bytes(b"x" * (mebibytes << 20))
        for name in HOSTILE_NAMES:
            (self.mount / "odd" / os.fsdecode(name)).write_text("text")

    def stop(self):
        for process in self.quiet, self.up:
            process.terminate()
            process.wait()

    def start(self, *arguments, **options):
        return subprocess.Popen([self.binary, *arguments], **{"stdout": subprocess.PIPE, "text": True, **options})

    def run(self, *arguments):
        return run(self.binary, *arguments)

    def credential(self, principal):
        path = self.directory / f"{principal.replace('/', '-')}.pem"
        if not path.exists():
            command = self.api.ok("POST", "tokens", json={"admits": principal})["command"]
            self.run("credential", "fetch", token_in(command), "--out", path)
        return path

    def link(self, principal=None, url=None):
        flags = ["--credential", self.credential(principal)] if principal else []
        links = lambda: [link for link in self.run("console", "login", *flags).split() if link.startswith(url or self.api.url)]
        return wait_until("the console has announced itself", links)[0]

    def process(self, name):
        """The ID of the child of `up` whose data directory has this name."""
        children = " ".join(path.read_text() for path in Path(f"/proc/{self.up.pid}/task").glob("*/children")).split()
        return next(int(pid) for pid in children if f"{self.data / name}\0" in Path(f"/proc/{pid}/cmdline").read_text())

    def wait_until_healthy(self):
        wait_until("the cluster is healthy", lambda: self.api.get("status")["health"] == "HEALTHY")

    def work(self, step):
        with open(self.mount / "home" / f"{SECRET}.db", "wb", buffering=0) as file:
            file.write(bytes(128 << 10))
            os.fsync(file.fileno())
        with open(self.mount / "vm/web.img", "rb", buffering=0) as file:
            os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
            os.pread(file.fileno(), 256 << 10, (step % 7) << 20)
        (self.mount / "home/scratch").mkdir()
        (self.mount / "home/scratch").rmdir()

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
        with frozen(self.up.pid):
            for name in names:
                os.kill(self.process(name), signal.SIGKILL)
            yield
        self.wait_until_healthy()

    @contextlib.contextmanager
    def slow_disk(self, name):
        delay = ["-e", "trace=fdatasync", "-e", "inject=fdatasync:delay_enter=800000"]
        with running(subprocess.Popen(["strace", "-f", "-qq", "-o", os.devnull, *delay, "-p", str(self.process(name))])):
            yield


@contextlib.contextmanager
def frozen(pid):
    os.kill(pid, signal.SIGSTOP)
    try:
        yield
    finally:
        os.kill(pid, signal.SIGCONT)


@contextlib.contextmanager
def running(process):
    try:
        yield process
    finally:
        process.terminate()
        process.wait()
