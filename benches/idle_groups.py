#!/usr/bin/env python3
"""Measures what idle groups cost three metadata servers, and how soon all have a leader after one stops.

    benches/idle_groups.py BINARY [GROUPS [ROUNDS]]     1,000 groups and 3 stops by default; needs root

The same servers are first measured with two groups. All run in a network namespace, whose packets are counted.
"""
import datetime, json, os, pathlib, re, signal, subprocess, sys, tempfile, time

SECONDS = 40


def servers(up):
    """The process ID of each metadata server, by its number."""
    found = subprocess.check_output(["pgrep", "-a", "-P", str(up.pid)], text=True)
    return {int(number): int(pid) for pid, number in re.findall(r"(?m)^(\d+) .*/meta-(\d)", found)}


def sample(pids):
    stats = [pathlib.Path(f"/proc/{pid}/stat").read_text().split() for pid in pids]
    packets = int(re.search(r"lo:\s*\d+\s+(\d+)", pathlib.Path("/proc/net/dev").read_text())[1])
    seconds = sum(int(stat[13]) + int(stat[14]) for stat in stats) / os.sysconf("SC_CLK_TCK")
    return seconds / len(stats), packets, sum(int(stat[23]) for stat in stats) * os.sysconf("SC_PAGESIZE") / len(stats)


def measure(binary, up, data, count, rounds):
    def idle_groups():
        """Waits until all groups are quiescent and their leaders are spread."""
        for _ in range(100):
            time.sleep(3)
            groups = json.loads(subprocess.run([binary, "group", "ls", "--json"], capture_output=True).stdout or "[]")
            led = [sum(group["leader"] == server for group in groups) for server in (1, 2, 3)]
            is_idle = groups and all(group["quiescent"] and group["state"] == "healthy" for group in groups[1:])
            if is_idle and max(led) - min(led) <= 1:
                return groups
        sys.exit("the groups do not become idle")

    def report():
        groups, before = idle_groups(), sample(servers(up).values())
        time.sleep(SECONDS)
        seconds, packets, memory = sample(servers(up).values())
        print(f"{len(groups)} groups: {100 * (seconds - before[0]) / SECONDS:.1f} % of a core and {memory / 2**20:.0f} "
              f"MiB per server; {(packets - before[1]) / SECONDS:.0f} packets a second in all", flush=True)

    report()
    subprocess.run([binary, "group", "add", "--count", str(count - 2)], check=True)
    report()
    for server in ([1, 2, 3] * rounds)[:rounds]:
        led, pid = {group["group"] for group in idle_groups() if group["leader"] == server}, servers(up)[server]
        # `up` would start a killed server again at once.
        os.kill(pid, signal.SIGSTOP)
        stopped = time.time()
        time.sleep(4)
        os.kill(pid, signal.SIGKILL)
        elected, logs = {}, "".join(path.read_text() for path in data.glob("meta-*.log"))
        for stamp, group in re.findall(r"(\d{4}-\S+Z).* g(\d+)\b.* became leader", logs):
            if (delay := datetime.datetime.fromisoformat(stamp).timestamp() - stopped) > 0:
                elected[int(group)] = min(delay, elected.get(int(group), delay))
        print(f"server {server} led {len(led)} groups; the last had a new leader after "
              f"{1000 * max(elected[group] for group in led):.0f} ms", flush=True)


def main(binary, groups=1000, rounds=3):
    if not os.environ.get("IN_NAMESPACE"):
        os.execvpe("unshare", ["unshare", "--net", *sys.argv], {**os.environ, "IN_NAMESPACE": "1"})
    subprocess.run("ip link set lo up".split(), check=True)
    with tempfile.TemporaryDirectory() as work, open(f"{work}/log", "w") as log:
        words = [binary, *"up --groups 2 --chunks 3 --mount none --data".split(), f"{work}/data"]
        with subprocess.Popen(words, stdout=log, stderr=log) as up:
            try:
                measure(binary, up, pathlib.Path(work, "data"), int(groups), int(rounds))
            finally:
                up.terminate()


if __name__ == "__main__":
    main(*sys.argv[1:]) if 2 <= len(sys.argv) <= 4 else sys.exit(__doc__)
