"""A cluster of four groups with a mount, and metaloggers that a case starts, stops and kills."""
import json
import os
import signal
import subprocess
import uuid

from four_groups import FourGroups
from harness import run, wait_until

FILES = int(os.environ.get("MOOSENG_FILES", 1_000))


class Metalogger:
    def __init__(self, cluster, name, flags):
        self.cluster, self.name, self.flags = cluster, name, flags
        self.data = cluster.root / name
        self.credential = cluster.credential(f"metalogger/{name}")

    def start(self):
        line = self.cluster.run_metalogger.line(data=self.data, credential=self.credential, **self.flags)
        self.process = self.cluster.spawn(line, stop=signal.SIGKILL)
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


class LoggedCluster(FourGroups):
    def metalogger(self, name="logger", mib=None, **flags):
        """Starts one in `root/NAME`, which is a disk of `mib` if that is given. Waits until it has its first backup."""
        if mib:
            self.tmpfs(self.root / name, mib)
        logger = Metalogger(self, name, flags).start()
        wait_until(f"{name} has a backup", lambda: logger.has("the archive begins"))
        return logger
