"""What an idle cluster costs when its four hosts grow from 24 to 384 disks."""
import os
import re
import time

from harness import run, wait_until
from hosts import start_hosts

SECONDS = 10


def connections(pid):
    """The bytes that each connection of a process has sent and received, by its two addresses."""
    lines = [line for line in run("ss", "-HOtinp", "state", "established").splitlines() if f"pid={pid}," in line]
    return {tuple(line.split()[2:4]): sum(map(int, re.findall(r"bytes_(?:sent|received):(\d+)", line))) for line in lines}


def measure(cluster, hosts):
    """Returns the most connections of a metadata server, whichever leads, and the mount's bytes per second."""
    wait_until("the groups are healthy", lambda: all(group["state"] == "healthy" for group in cluster.status_json()["groups"]))
    # The mount fetches the changed table once.
    os.statvfs(cluster.point)
    mount = cluster.mounts[cluster.point].pid
    before = connections(mount)
    time.sleep(SECONDS)
    rate = sum(count - before[ends] for ends, count in connections(mount).items() if ends in before) // SECONDS
    most = max(len(connections(host.servers["meta"].pid)) for host in hosts)
    disks = len(cluster.status_json()["chunk_servers"])
    print(f"{disks} disks: a metadata server has up to {most} connections, an idle mount {rate} bytes a second", flush=True)
    return most, rate


def idle_traffic_ignores_the_disks(cluster):
    # The empty stores would take 36 GiB.
    os.environ["MOOSENG_CHUNK_SEGMENT"] = "1MiB"
    hosts = start_hosts(cluster, count=4, disks=6)
    cluster.group_create(count=3)
    most_before, rate_before = measure(cluster, hosts)
    for host in hosts:
        host.add_disks(*(f"d{number}" for number in range(6, 96)))
        host.wait_for_disks(["alive"] * 96)
    most, rate = measure(cluster, hosts)
    # Leaders move, and the next one opens connections to each host.
    assert most <= most_before + 2 * len(hosts)
    assert 0 < rate <= 1.25 * rate_before


CASES = [idle_traffic_ignores_the_disks]
