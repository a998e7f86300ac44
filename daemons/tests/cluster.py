"""The cluster of every end-to-end script: its directory, ports, processes, mounts and logs, and their clean-up.

A case starts it either with `start_up`, or host by host. commands.py has its commands.
"""
import contextlib
import os
import random
import re
import signal
import socket
import subprocess
import sys
import tempfile
from pathlib import Path

from commands import BINARY, Commands
from harness import WAIT_SECONDS_MAX, frozen, require, run, token_in

# Three regions need this many.
BLOCK_PORTS = 300
# Below the ports that the kernel gives to outgoing connections.
BLOCKS = range(20_000, 32_000, BLOCK_PORTS)


class Cluster(Commands, contextlib.ExitStack):
    """Use it in a `with`. It has the default ports, which need a private network, unless it calls `take_ports`."""

    # By default, the processes write to the standard error, which `run_cases` prints after a failure.
    has_log_files = False
    start_seconds_max = WAIT_SECONDS_MAX
    mount_seconds_max = WAIT_SECONDS_MAX
    parent = os.environ.get("TMPDIR", "/var/tmp")

    def __init__(self, binary=BINARY):
        Commands.__init__(self, binary)
        contextlib.ExitStack.__init__(self)
        self.hosts = []
        # The process of each mount point.
        self.mounts = {}
        self.metadata = None

    def __enter__(self):
        with contextlib.ExitStack() as on_failure:
            on_failure.push(self)
            # Some tests need short paths.
            self.root = Path(tempfile.mkdtemp(prefix="", dir=self.parent))
            self.callback(remove_tree, self.root)
            self.root.chmod(0o755)
            self.data = self.root / "data"
            self.set_up()
            on_failure.pop_all()
        return self

    def set_up(self):
        """Runs at the start of the `with`. A failure cleans up, too."""

    def __exit__(self, *error):
        for log in sorted(self.root.glob("*.log")) if error[0] and self.has_log_files else ():
            print(f"== {log.name}: ...{log.read_text(errors='replace')[-500:]}", file=sys.stderr)
        return super().__exit__(*error)

    def take_ports(self):
        """Reserves a block of free ports. `port` is its first."""
        for first in random.sample(BLOCKS, len(BLOCKS)):
            with contextlib.suppress(OSError), contextlib.ExitStack() as reservation:
                # This name keeps other tests out of the block, also while its ports are unused.
                reservation.enter_context(socket.socket(socket.AF_UNIX)).bind(f"\0mooseng-test-ports-{first}")
                for port in range(first, first + BLOCK_PORTS):
                    with socket.socket() as probe:
                        probe.bind(("", port))
                self.push(reservation.pop_all())
                self.port = first
                return
        raise RuntimeError("no block of ports is free")

    def tmpfs(self, path, mib=None):
        """By default, it may take half of the memory."""
        path.mkdir(parents=True, exist_ok=True)
        run("mount", "-t", "tmpfs", "-o", f"mode=755,size={mib}m" if mib else "mode=755", "data", path)
        self.callback(run, "umount", "--lazy", path)

    def limit_disks(self, count, mib, region=""):
        """Gives each of the first chunk servers of `up` a small disk."""
        for server in range(101, 101 + count):
            self.tmpfs(self.data / region / f"chunk-{server}", mib)

    def log_of(self, name):
        return self.root / f"{name}.log"

    def popen(self, line, name, **options):
        """Starts a process, which the caller must end. `name` selects its log."""
        is_logged = name and self.has_log_files
        with open(self.log_of(name), "a") if is_logged else contextlib.nullcontext(sys.stderr) as log:
            return subprocess.Popen(line, **{"stdin": subprocess.DEVNULL, "stdout": log, "stderr": log} | options)

    def spawn(self, line, name=None, stop=signal.SIGTERM, **options):
        """Starts any program. At the end, the cluster sends it `stop`, and waits for it."""
        process = self.enter_context(self.popen(line, name, **options))
        self.callback(process.send_signal, stop)
        return process

    def wait_until_ready(self, process, what, condition, seconds=None):
        """Fails at once if the process ends first."""
        require(what, lambda: process.poll() is not None or condition(), seconds or self.start_seconds_max)
        if process.poll() is not None and not condition():
            raise RuntimeError(f"its process exits with {process.returncode} before {what}")

    def spawn_up(self, line=None, **flags):
        """Starts `mooseng up`, and does not wait. Its output is always in the log `up`."""
        with open(self.log_of("up"), "w") as log:
            errors = log if self.has_log_files else sys.stderr
            self.up = self.spawn(line or self.run_up.line(data=self.data, **flags), stdout=log, stderr=errors)

    def start_up(self, line=None, **flags):
        """Starts `mooseng up`, and waits until it is ready. Unless `mount` is "none", it has mounted by then."""
        self.spawn_up(line, **flags)
        self.printed_by_up(r"^ready\b")
        if flags.get("mount") != "none":
            # A single region prints this after `ready`.
            self.printed_by_up(r"^(\S+ is )?mounted at ")

    def printed_by_up(self, pattern):
        """Waits for a line of `up`, and returns the match."""
        find = lambda: re.search(pattern, self.log_of("up").read_text(), re.M)
        self.wait_until_ready(self.up, f"`up` prints {pattern}", find)
        return find()

    def wait_for_chunk_servers(self, count):
        require("all chunk servers have reported", lambda: f"{count} of {count} alive" in self.status(), self.start_seconds_max)

    def stop_up(self):
        self.up.terminate()
        self.up.wait()

    def kill_up(self, *others):
        """Kills `up`, its children and these other processes at once."""
        self.up.send_signal(signal.SIGSTOP)
        for pid in *self.children(), *(process.pid for process in others if process.poll() is None), self.up.pid:
            os.kill(pid, signal.SIGKILL)
        for process in self.up, *others:
            process.wait()

    def children(self):
        """The command line of each living child of `up`, by process ID."""
        lines = {}
        for task in Path(f"/proc/{self.up.pid}/task").iterdir():
            for pid in read_proc(task / "children").split():
                if line := read_proc(f"/proc/{pid}/cmdline"):
                    lines[int(pid)] = line.split("\0")[:-1]
        return dict(sorted(lines.items()))

    def servers(self, name):
        """The process IDs of the children of `up` that name such a path in `data`: "meta", "meta-[45]", "r2/chunk" or "console"."""
        pattern = re.compile(rf"(.*/)?{self.data.name}/({name})(-\d+)?")
        return [pid for pid, line in self.children().items() if any(map(pattern.fullmatch, line))]

    def server(self, name):
        (pid,) = self.servers(name)
        return pid

    def signal_servers(self, name, number=signal.SIGKILL):
        """`up` restarts a killed server. Fails if none matches."""
        pids = self.servers(name)
        assert pids, f"no server matches {name}"
        for pid in pids:
            os.kill(pid, number)

    @contextlib.contextmanager
    def servers_down(self, name):
        """Kills servers, and lets `up` restart them only afterwards."""
        with frozen(self.up.pid):
            self.signal_servers(name)
            yield

    def mount(self, export=None, access="rw", *, name=None, source=None, host=None, group=None, **flags):
        """Returns a new mount point. With a path in `export`, it mounts a new export, whose credential is in POINT.pem."""
        point = self.root / (name or f"mount{len(self.mounts)}")
        point.mkdir(exist_ok=True)
        defaults = {"state": self.root, "metadata": self.metadata}
        if export:
            source = token_in(self.export_create(point.name, export, *access.split()))
            defaults |= {"metadata": None, "credential": f"{point}.pem"}
        line = (host or self).run_mount.line(*filter(None, [source]), point, **defaults | flags)
        self.mounts[point] = host.spawn(line, group=group) if host else self.spawn(line, point.name, group=group)
        self.wait_until_ready(self.mounts[point], f"{point} is mounted", lambda: os.path.ismount(point), self.mount_seconds_max)
        return point

    def credential(self, principal):
        """Returns the file of a new credential."""
        path = self.root / f"{principal.replace('/', '-')}.pem"
        self.token_redeem(token_in(self.token_create(principal)), out=path)
        return path

    def run_commands_on(self, host):
        """Later commands run on this host, with its credentials."""
        self.prefix = host.prefix
        self.variables["MOOSENG_CREDENTIALS"] = host.settings


class RunningCluster(Cluster):
    """Starts `up` with three chunk servers and no mount, on free ports. For cases that share their network."""

    has_log_files = True
    start_seconds_max = 120
    mount_seconds_max = 60

    def __init__(self, **up_flags):
        super().__init__()
        self.up_flags = up_flags

    def set_up(self):
        self.take_ports()
        self.metadata = ",".join(f"127.0.0.1:{self.port + number}" for number in range(self.up_flags.get("servers", 3)))
        self.flags["metadata"] = self.metadata
        self.start_up(**{"mount": "none", "console": "none", "chunks": 3} | self.port_flags() | self.up_flags)

    def port_flags(self):
        return {"port": self.port, "chunk_port": self.port + 10}


class Host(Commands):
    """A host with its own directory and log. No supervisor restarts its processes, and the cluster's end kills them."""

    def __init__(self, cluster, name, address, prefix=()):
        super().__init__(cluster.binary, prefix)
        self.cluster = cluster
        self.name = name
        self.address = address
        self.root = cluster.root / name
        self.settings = self.root / "etc/mooseng"
        self.processes = []
        # The latest process of each role.
        self.servers = {}
        self.root.mkdir()
        cluster.callback(self.kill)

    def use_credentials_of(self, host):
        self.variables["MOOSENG_CREDENTIALS"] = host.settings

    def set_up_line(self, token=None, **flags):
        """The command that creates a cluster, or with a token joins one."""
        flags |= {"root": self.root, "name": self.name, "address": self.address}
        return self.host_join.line(token, **flags) if token else self.cluster_init.line(**flags)

    def set_up(self, token=None, **flags):
        """Runs that command, and returns its output."""
        self.cluster.hosts.append(self)
        return self.output_of(self.set_up_line(token, **flags))

    def start(self, *roles, **flags):
        """Starts the servers "meta" and "chunk", or the named ones."""
        for role in roles or ("meta", "chunk"):
            command, file = (self.run_meta, "host.toml") if role == "meta" else (self.run_chunk, "chunk.toml")
            self.servers[role] = self.spawn(command.line(config=self.settings / file, **flags))

    def spawn(self, line, **options):
        self.processes.append(self.cluster.popen(line, self.name, **options))
        return self.processes[-1]

    def kill(self):
        # A program ends only after its mount, so all get the signal first.
        for process in self.processes:
            process.kill()
        for process in self.processes:
            process.wait()

    def log(self):
        return "".join(path.read_text() for path in self.cluster.root.glob(f"{self.name}.log"))


class SwitchedHost(Host):
    """A host in a network namespace of its own, on the switch that `add_switch` has made."""

    def __init__(self, cluster, name):
        number = len(os.listdir("/run/netns")) + 1
        super().__init__(cluster, name, f"10.0.0.{number}", ("nsenter", f"--net=/run/netns/{name}"))
        run("ip", "netns", "add", name)
        run(*f"ip link add name {name} up master switch type veth peer name eth0 netns {name}".split())
        lines = "link set lo up", "link set eth0 up", f"address add {self.address}/24 dev eth0"
        run("ip", "-n", name, "-batch", "-", input="\n".join(lines))


def add_switch():
    """Needs private network and mount namespaces."""
    # `ip netns` keeps its names in /run.
    run("mount", "-t", "tmpfs", "-o", "mode=755", "run", "/run")
    os.mkdir("/run/netns")
    run("ip", "link", "add", "name", "switch", "up", "type", "bridge")


def read_proc(path):
    """Empty if the process or thread has ended."""
    with contextlib.suppress(FileNotFoundError, ProcessLookupError):
        return Path(path).read_text()
    return ""


def remove_tree(root):
    """Also detaches the mounts that killed processes have left in it."""
    points = [line.split()[1] for line in Path("/proc/self/mounts").read_text().splitlines()]
    for point in reversed(points):
        if Path(point).is_relative_to(root.resolve()):
            subprocess.run(["umount", "-cilq", point])
    subprocess.run(["rm", "-rf", "--one-file-system", root])
