"""What the trials on several hosts share: the packages, a writer's files, and an administrator's checks."""
import contextlib
import json
import os
import random
import re
import sys
import tempfile
import time
from pathlib import Path

from harness import artifact, make_newer_build, run, wait_until
from network import Network

TOP = Path(__file__).resolve().parents[3]
RACKS = "abcabca"


def contents(number):
    rng = random.Random(number)
    return rng.randbytes(rng.choice([100, 100_000]))


def write_file(directory, number):
    with open(directory / str(number), "wb", buffering=0) as file:
        file.write(contents(number))
        os.fsync(file.fileno())


def printed_command(output):
    return re.search(r"within 24 hours: (echo .*)", output)[1]


def wait_for_status(host, word, *texts):
    def matches():
        output = " ".join(host.call("mooseng status").stdout.split())
        return output.startswith(word) and all(text in output for text in texts) and output

    try:
        print(f"{host.name}# mooseng status\n" + wait_until(f"status says {word} and {texts}", matches), flush=True)
    except AssertionError:
        print(host.call("mooseng status -v").stdout)
        raise


def newest_level(host):
    return int(host.call("mooseng --version").stdout.split()[-1])


def running_servers(host):
    """The servers that answer the leader now."""
    status = host.call("mooseng cluster upgrade show --json")
    servers = json.loads(status.stdout)["servers"] if status.returncode == 0 else []
    return [server for server in servers if server["state"] == "running"]


def upgrade(hosts, package, servers):
    """Installs the package, waits until so many servers run it, and finishes the upgrade on the first host."""
    def all_run():
        return [server["levels"]["newest"] for server in running_servers(hosts[0])] == [level] * servers

    for host in hosts:
        host.shell(f"dpkg --no-triggers --install {package} >/dev/null")
    level = newest_level(hosts[0])
    wait_until("all servers have restarted", all_run)
    hosts[0].shell("mooseng cluster upgrade finish --yes")
    assert json.loads(hosts[0].call("mooseng cluster upgrade show --json").stdout)["level"] == level


def build_package(binary, directory):
    directory.mkdir()
    return run(TOP / "daemons/package/build", binary, directory).strip()


def package_of(binary, directory):
    """The Debian package of the release in MOOSENG_ARTIFACTS, or else a new one."""
    return artifact("*.deb") or build_package(binary, Path(directory, "package"))


def isolate(usage):
    """Checks the arguments, and restarts the script in namespaces of its own. Returns the binary."""
    if len(sys.argv) != 2:
        sys.exit(usage)
    if os.environ.get("MOOSENG_ISOLATED") != "1":
        os.execvpe("unshare", ["unshare", "--net", "--mount", *sys.argv], dict(os.environ, MOOSENG_ISOLATED="1"))
    return sys.argv[1]


@contextlib.contextmanager
def site(binary):
    """Yields a network, the package of a newer build, and that of the binary. Prints the hosts' logs after a failure."""
    with tempfile.TemporaryDirectory(dir="/tmp", prefix="mooseng-") as name, Network(Path(name)) as network:
        for other in "mooseng-s3", "mooseng-csi", "mooseng-sign-in":
            Path(name, other).symlink_to(Path(binary).resolve().with_name(other))
        package = build_package(make_newer_build(Path(binary).resolve(), Path(name, "newer")), Path(name, "new"))
        try:
            yield network, package, package_of(binary, name)
        except BaseException:
            for host in network.hosts.values():
                print(f"== the end of {host.name}'s log", *host.log().splitlines()[-25:], sep="\n")
            raise


def take_steps(*steps):
    for step in steps:
        start = time.monotonic()
        step()
        print(f"== {step.__name__} took {time.monotonic() - start:.0f} s", flush=True)
