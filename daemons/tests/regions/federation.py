"""The three regions of `mooseng up`, as the cases use them."""
import contextlib
import json
import os
import re
import subprocess
import sys
import tempfile
from pathlib import Path

from harness import run, wait_until

BINARY = Path(sys.argv[1]).resolve()
REGIONS = "r1", "r2", "r3"
VOLUMES = "shared", "mirror", "strong"


def write(path, data, flags=os.O_TRUNC):
    with open(os.open(path, os.O_WRONLY | os.O_CREAT | flags, 0o644), "wb") as file:
        file.write(data)
        file.flush()
        os.fsync(file.fileno())


def refusal(call, *arguments):
    """The errno of a call, or None."""
    try:
        call(*arguments)
    except OSError as error:
        return error.errno


class Federation(contextlib.ExitStack):
    def __init__(self):
        super().__init__()
        self.top = Path(tempfile.mkdtemp(dir="/tmp", prefix=""))
        self.top.chmod(0o755)
        self.callback(subprocess.run, ["rm", "-rf", "--one-file-system", self.top])
        self.data, self.up = self.top / "t", None
        (self.top / "mooseng").symlink_to(BINARY)
        os.environ["PATH"] = f"{self.top}:{os.environ['PATH']}"
        os.environ["MOOSENG_CLIENT_METADATA"] = "127.0.0.1:9421,127.0.0.1:9422,127.0.0.1:9423"
        os.environ["MOOSENG_CLIENT_TIMEOUT"] = "60s"
        os.chdir(self.top)

    def start(self, command="mooseng up --regions 3 --groups 4 --chunks 3 --console none --data t", **variables):
        log = self.top / "up.log"
        self.up = subprocess.Popen(command.split(), stdout=log.open("w"), env=os.environ | variables)
        self.callback(self.stop)
        wait_until("the regions are ready", lambda: self.up.poll() is not None or "\nready" in log.read_text())
        assert self.up.poll() is None, "`up` has ended"

    def keep_home(self):
        """On a busy machine, /strong would change its home, which ends the locks of the old one."""
        self.run("volume set /strong --failover-after 20s")
        self.run("volume promote /strong --wait 5m")
        self.sync("strong")

    def mount(self, source, directory, *options, **variables):
        """Starts one more mount, and returns its process."""
        os.mkdir(directory)
        command = ["mooseng", "mount", source, directory, "--state", "state", *options]
        mount = self.enter_context(subprocess.Popen(command, stdout=sys.stderr, env=os.environ | variables))
        self.callback(mount.terminate)
        wait_until("it is mounted", Path(directory).is_mount)
        return mount

    def stop(self):
        self.up.terminate()
        self.up.wait()

    def __exit__(self, *error):
        for log in self.data.glob("r?/gateway-*.log") if error[0] else []:
            print(log, *log.read_text().splitlines()[-3:], sep="\n", file=sys.stderr)
        panicked = {lines for log in self.data.glob("r?/*.log") for lines in re.findall(r"panicked.*\n.*", log.read_text())}
        super().__exit__(*error)
        assert not panicked, panicked

    def path(self, region, name):
        return self.data / region / "mount" / name

    def run(self, line, region="r1"):
        return json.loads(run("mooseng", *line.split(), "--json", "--region", region))

    def ask(self, line, region):
        """The JSON of a command, whatever its exit code. None if it printed nothing."""
        output = subprocess.run(["mooseng", *line.split(), "--json", "--region", region], capture_output=True).stdout
        return json.loads(output or "null")

    def volume(self, region, name):
        return next((one for one in self.ask("volume ls", region) or [] if one["name"] == f"/{name}"), {})

    def wait_for_reason(self, region, text):
        def find():
            reasons = (self.ask("status", region) or {}).get("reasons", [])
            return next((reason["text"] for reason in reasons if text in reason["text"]), None)

        return wait_until(f"the status of {region} says {text!r}", find)

    def revive(self, region):
        self.run(f"wan start {region}")
        wait_until(f"{region} is mounted", lambda: os.path.isdir(self.path(region, "shared")))

    def sync(self, volume):
        wait_until(f"/{volume} is synced", lambda: self.ask(f"volume sync /{volume} --wait 1m", "r1"))

    def check_equal(self, volume):
        self.sync(volume)
        first, *others = (f"{self.path(region, volume)}/" for region in REGIONS)
        for other in others:
            differences = run("rsync", "-naHAXci", "--delete", first, other)
            assert not differences, f"{other} differs:\n{differences}"
        self.run(f"volume verify /{volume} --data")

    def children(self, pattern):
        found = subprocess.run(["pgrep", "-P", str(self.up.pid), "-f", pattern], capture_output=True)
        return [int(process) for process in found.stdout.split()]
