"""A cluster of four groups with a mount, and metaloggers that a case starts, stops and kills."""
import json
import os
import signal
import subprocess
import sys
import uuid

from cluster import BINARY, Cluster
from harness import run, token_in, wait_until

FILES = int(os.environ.get("MOOSENG_FILES", 1_000))


class Metalogger:
    def __init__(self, cluster, name, options):
        self.cluster, self.name, self.options = cluster, name, options
        self.data = cluster.root / name
        self.credential = cluster.credential(f"metalogger/{name}")
        self.arguments = ["--data", self.data, "--credential", self.credential]

    def start(self):
        self.process = subprocess.Popen([BINARY, "metalogger", *self.arguments, *self.options], stdout=sys.stderr)
        self.cluster.callback(self.process.wait)
        self.cluster.callback(self.process.kill)
        return self

    def kill(self):
        self.process.kill()
        self.process.wait()

    def restart(self):
        self.kill()
        return self.start()

    def hang(self):
        self.process.send_signal(signal.SIGSTOP)

    def resume(self):
        self.process.send_signal(signal.SIGCONT)

    def files(self, pattern="*"):
        """Files of the archive, the oldest first."""
        return sorted(self.data.glob(f"archive/{pattern}"))

    def has(self, text, directory="archive"):
        return subprocess.run(["grep", "-rqsF", "--exclude=*.new", text, self.data / directory]).returncode == 0

    def catch_up(self, directory="archive"):
        """Waits until the archive, or with "events" the feed, has a change that is made now. It is in one group, so
        another may be a moment behind."""
        name = f"mark-{uuid.uuid4().hex}"
        (self.cluster.point / name).touch()
        (self.cluster.point / name).unlink()
        run("sync", self.cluster.point)
        wait_until(f"{self.name} has caught up", lambda: self.has(name, directory))

    def events(self):
        """All complete lines of the event files."""
        lines = b"".join(path.read_bytes() for path in sorted(self.data.glob("events/*.jsonl"))).split(b"\n")[:-1]
        return [json.loads(line) for line in lines]


class LoggedCluster(Cluster):
    def credential(self, principal):
        """Returns the file of a new credential."""
        path = self.root / f"{principal.replace('/', '-')}.pem"
        token = token_in(self.run("credential token", principal))
        self.run("credential fetch", token, "--out", path)
        return path

    def metalogger(self, *options, name="logger", mib=None):
        """Starts one in `root/NAME`, which is a disk of `mib` if that is given. Waits until it has its first backup."""
        if mib:
            self.tmpfs(self.root / name, mib)
        logger = Metalogger(self, name, options).start()
        wait_until(f"{name} has a backup", lambda: logger.has("the archive begins"))
        return logger
