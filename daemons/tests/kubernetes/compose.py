"""Runs the hosts of `compose.yaml` in namespaces, as Docker would: with their commands, addresses and volumes."""
import json
import re
import subprocess
from pathlib import Path

from harness import run, wait_until
from kubernetes import add_network, shell, start

PACKAGE = Path(__file__).resolve().parents[2] / "package"
GATEWAY = "172.30.94.1"


class Compose:
    def __init__(self, machine):
        self.machine = machine
        self.services = json.loads(run("docker-compose", "-f", PACKAGE / "compose.yaml", "config", "--format=json"))["services"]
        shell(f"ip address add {GATEWAY}/24 dev hub")
        self.networks = {}
        self.processes = {}
        # The others must wait for the first one's token.
        for name in sorted(self.services, reverse=True):
            address = self.services[name]["networks"]["cluster"]["ipv4_address"]
            self.networks[name] = add_network(f"host-{name}", address, GATEWAY)
            self.start(name)
        self.wait_for_health()
        self.files = machine.home / "files"
        self.files.mkdir()
        start(machine.home, "mount", *self.command("mount", f"--state={machine.home}/state", "mooseng:/", self.files))
        wait_until("the operator's mount serves", self.files.is_mount)

    def start(self, name):
        home = self.machine.home
        service = self.services[name]
        root = home / f"root-{name}"
        script = f"hostname {service['hostname']}; mkdir -p {root}; mount --bind {self.machine.root} {root}\n"
        volumes = {volume["target"]: home / "volumes" / volume["source"] for volume in service["volumes"]}
        for target, source in {"/proc": "/proc", "/dev": "/dev", **volumes}.items():
            script += f"mkdir -p {source} {root}{target}; mount --rbind {source} {root}{target}\n"
        script += f'exec chroot {root} "$@"'
        unshare = ["unshare", "--uts", "--pid", "--mount-proc", "--kill-child", "sh", "-ec", script, "-"]
        self.processes[name] = start(home, f"host-{name}", *self.networks[name], *unshare, *service["command"])

    def kill(self, name):
        self.processes[name].kill()
        self.processes[name].wait()

    def command(self, *arguments):
        """Has the operator's credential of the first host."""
        servers = ",".join(f"{service['networks']['cluster']['ipv4_address']}:9421" for service in self.services.values())
        credential = self.machine.home / "volumes/settings1/operator.pem"
        return [self.machine.binary, *arguments, f"--credential={credential}", f"--metadata={servers}"]

    def mooseng(self, *arguments):
        return run(*self.command(*arguments))

    def attempt(self, *arguments):
        return subprocess.run(self.command(*arguments), capture_output=True, text=True).stdout

    def status(self):
        return self.attempt("status")

    def wait_for_health(self):
        wait_until("three hosts serve", lambda: re.search("(?s)3 of 3 voters.*3 of 3 alive", self.status()))

    def leader(self):
        return wait_until("a host leads", lambda: re.search(r"(node\d) leads", self.status()))[1]

    def grant(self, name, *options):
        """Exports a new directory. Returns the token."""
        self.mooseng("debug", "ns", "mkdir", "--mode", "700", f"/{name}")
        return re.search(r"mooseng1\.\S+", self.mooseng("export", "create", name, f"/{name}", "rw", *options))[0]
