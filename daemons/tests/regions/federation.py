"""The three regions of `mooseng up`, as the cases use them."""
import os
import re
import sys

from cluster import Cluster
from harness import run, wait_until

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


class Federation(Cluster):
    """Commands go to r1, unless they name another region. The working directory is `root`."""

    # The paths of pjdfstest must be short.
    parent = "/tmp"

    def set_up(self):
        self.data = self.root / "t"
        self.flags["region"] = "r1"
        (self.root / "mooseng").symlink_to(self.binary)
        os.environ["PATH"] = f"{self.root}:{os.environ['PATH']}"
        os.environ["MOOSENG_METADATA"] = "127.0.0.1:9421,127.0.0.1:9422,127.0.0.1:9423"
        os.environ["MOOSENG_CLIENT_TIMEOUT"] = "60s"
        os.chdir(self.root)

    def start(self, groups=4, **variables):
        self.start_up(self.using(**variables).run_up.line(data="t", regions=3, groups=groups, chunks=3, console="none"))

    def keep_home(self):
        """On a busy machine, /strong would change its home, which ends the locks of the old one."""
        self.volume_set.json("/strong", failover_after="20s")
        self.volume_promote.json("/strong", wait="5m")
        self.sync("strong")

    def __exit__(self, *error):
        for log in self.data.glob("r?/gateway-*.log") if error[0] else []:
            print(log, *log.read_text().splitlines()[-3:], sep="\n", file=sys.stderr)
        panicked = {lines for log in self.data.glob("r?/*.log") for lines in re.findall(r"panicked.*\n.*", log.read_text())}
        super().__exit__(*error)
        assert not panicked, panicked

    def path(self, region, name):
        return self.data / region / "mount" / name

    def volume(self, region, name):
        return next((one for one in (self.volume_ls.ask(region=region) or {}).get("volumes", []) if one["name"] == f"/{name}"), {})

    def wait_for_reason(self, region, text):
        def find():
            reasons = (self.cluster_status.ask(region=region) or {}).get("reasons", [])
            return next((reason["text"] for reason in reasons if text in reason["text"]), None)

        return wait_until(f"the status of {region} says {text!r}", find)

    def revive(self, region):
        self.wan_start.json(region)
        wait_until(f"{region} is mounted", lambda: os.path.isdir(self.path(region, "shared")))

    def sync(self, volume):
        wait_until(f"/{volume} is synced", lambda: self.volume_sync.ask(f"/{volume}", wait="1m"))

    def check_equal(self, volume):
        self.sync(volume)
        first, *others = (f"{self.path(region, volume)}/" for region in REGIONS)
        for other in others:
            differences = run("rsync", "-naHAXci", "--delete", first, other)
            assert not differences, f"{other} differs:\n{differences}"
        self.volume_verify.json(f"/{volume}", data=True)
