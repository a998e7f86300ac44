"""Test hosts: namespaces on one bridge, each with its own disk and a real systemd."""
import contextlib
import os
import signal
import subprocess
import sys
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[1]))
from harness import WAIT_SECONDS_MAX, run, wait_until

BOOT = Path(__file__).resolve().parent / "boot"


class Network(contextlib.ExitStack):
    """Must be made in a network and a mount namespace of the test's own."""

    def __init__(self, directory):
        super().__init__()
        self.directory, self.hosts = directory, {}
        run("ip", "link", "add", "switch", "up", "type", "bridge")
        # `ip netns` keeps its names in /run.
        run("mount", "-t", "tmpfs", "run", "/run")
        cgroups = self.mount("cgroup2", "cgroup")
        own = next(line[4:] for line in Path("/proc/self/cgroup").read_text().splitlines() if line.startswith("0::"))
        self.cgroup = cgroups / own / directory.name
        self.cgroup.mkdir()
        self.callback(remove_cgroup, self.cgroup)

    def mount(self, kind, name):
        point = self.directory / name
        point.mkdir()
        run("mount", "-t", kind, name, point)
        self.callback(run, "umount", "--lazy", point)
        return point

    def add_host(self, name, address):
        run("ip", "netns", "add", name)
        run("ip", "link", "add", name, "up", "master", "switch", "type", "veth", "peer", "name", "eth0", "netns", name)
        run("ip", "-n", name, "address", "add", f"{address}/24", "dev", "eth0")
        run("ip", "-n", name, "link", "set", "lo", "up")
        host = self.hosts[name] = Host(name, self.mount("tmpfs", name), self.cgroup / name)
        self.callback(host.kill)
        host.boot()
        return host


def remove_cgroup(cgroup):
    for directory, _, _ in os.walk(cgroup, topdown=False):
        os.rmdir(directory)


class Host:
    def __init__(self, name, disk, cgroup):
        self.name, self.disk, self.cgroup, self.process, self.init = name, disk, cgroup, None, None
        # Before systemd runs, a command would change the computer's own /etc and /usr.
        self.has_own_files = False

    def boot(self):
        run("ip", "-n", self.name, "link", "set", "eth0", "up")
        self.cgroup.mkdir()
        # Only the init process enters the host's cgroup, because systemd expects to be alone there.
        enter = f'echo 0 > {self.cgroup}/cgroup.procs && exec unshare --cgroup "$@"'
        namespaces = ["--mount-proc", "--uts", "--ipc", "--pid", "--kill-child"]
        command = ["nsenter", f"--net=/run/netns/{self.name}", "unshare", *namespaces, "sh", "-c", enter, "sh"]
        with open(self.disk / "log", "a") as log:
            self.process = subprocess.Popen([*command, BOOT, self.disk], stdin=subprocess.DEVNULL, stderr=log)
        children = Path(f"/proc/{self.process.pid}/task/{self.process.pid}/children")
        self.init = int(wait_until(f"{self.name} has an init process", children.read_text))
        wait_until(f"systemd runs on {self.name}", self.is_running)

    def is_running(self):
        assert self.process.poll() is None, f"{self.name} did not boot"
        self.has_own_files = Path(f"/proc/{self.init}/comm").read_text() == "systemd\n"
        return self.call("systemctl is-system-running").stdout.strip() in ("running", "degraded")

    def kill(self):
        """The host falls silent, and all its processes die."""
        if not self.process:
            return
        self.has_own_files = False
        run("ip", "-n", self.name, "link", "set", "eth0", "down")
        if self.process.poll() is None:
            os.kill(self.init, signal.SIGKILL)
        self.process.wait()
        self.process = None
        remove_cgroup(self.cgroup)

    def start(self, command, **options):
        # `--all` may skip the namespaces of a host that is dying.
        namespaces = ["--mount", "--uts", "--ipc", "--net", "--pid", "--cgroup"]
        enter = ["nsenter", *namespaces, "--target", str(self.init), "sh", "-c", command]
        if not self.has_own_files:
            enter = ["sh", "-c", f"echo {self.name} is down; exit 255"]
        return subprocess.Popen(enter, stdin=subprocess.DEVNULL, text=True, **options)

    def call(self, command):
        process = self.start(command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT)
        output, _ = process.communicate(timeout=WAIT_SECONDS_MAX)
        return subprocess.CompletedProcess(command, process.returncode, output)

    def show(self, command):
        """Runs a command as an administrator would, and prints it with its output."""
        print(f"{self.name}# {command}\n", end="", flush=True)
        result = self.call(command)
        print(result.stdout, end="", flush=True)
        return result

    def shell(self, command, code=0):
        """Like `show`, but checks the exit code, and returns the output."""
        result = self.show(command)
        assert result.returncode == code, f"exit code {result.returncode}, expected {code}"
        return result.stdout

    def path(self, path):
        """One of the host's files, as the test reaches it."""
        return Path(f"/proc/{self.init}/root{path}")

    def log(self):
        log = self.disk / "log"
        return log.read_text() if log.exists() else ""
