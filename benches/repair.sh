#!/usr/bin/env bash
# Measures how fast a cluster rebuilds the parts of a dead chunk server, and what that costs a program.
#
#     benches/repair.sh BINARY [FILES [KIB]]     6,000 files of 100 KiB by default; needs root and /dev/fuse
#
# The program appends 4 KiB with fsync, ten times a second, before and during the repair.
set -euo pipefail
[ -x "${1:-}" ] || { echo 'usage: repair.sh BINARY [FILES [KIB]]' >&2; exit 2; }
work=$(mktemp -d)
mkdir "$work/mount"
"$1" up --port 9741 --chunk-port 9751 --chunks 4 --lost-after 5s --data "$work/data" --mount "$work/mount" \
    >"$work/log" 2>&1 &
cluster=$!
trap 'kill $cluster; wait $cluster || true; rm -rf "$work"' EXIT
timeout 60 bash -c "until mountpoint --quiet '$work/mount'; do sleep 0.1; done" || { cat "$work/log" >&2; exit 1; }

python3 - "$1" "$work/mount" $cluster "${2:-6000}" "${3:-100}" <<'PYTHON'
import concurrent.futures, json, os, pathlib, signal, statistics, subprocess, sys, time

binary, mount, cluster, files, kib = sys.argv[1], pathlib.Path(sys.argv[2]), sys.argv[3], *map(int, sys.argv[4:])
contents = os.urandom(kib << 10)
with concurrent.futures.ThreadPoolExecutor(8) as pool:
    list(pool.map(lambda number: (mount / str(number)).write_bytes(contents), range(files)))
log = os.open(mount / "log", os.O_WRONLY | os.O_CREAT | os.O_APPEND)


def sample():
    """Returns the latency of one append in ms, and the slice counts."""
    time.sleep(0.1)
    start = time.monotonic()
    os.write(log, contents[:4096])
    os.fsync(log)
    latency = (time.monotonic() - start) * 1000
    status = subprocess.run([binary, "status", "--json", "--metadata", "127.0.0.1:9741"], capture_output=True)
    return latency, json.loads(status.stdout)["slices"] or sample()[1]


before = [sample()[0] for _ in range(30)]
victim = int(subprocess.check_output(["pgrep", "-P", cluster, "-f", " chunk --"]).split()[0])
os.kill(victim, signal.SIGSTOP)
while not (last := sample())[1]["repairing"]:
    pass
start, during = time.monotonic(), []
while (last := sample())[1]["repairing"]:
    during.append(last[0])
seconds, parts = time.monotonic() - start, last[1]["repaired"]
os.kill(victim, signal.SIGCONT)
print(f"{parts} parts in {seconds:.1f} s: {parts / seconds:.0f} a second")
for name, latencies in ("before", before), ("during", during + [last[0]]):
    print(f"append {name}: median {statistics.median(latencies):.1f} ms, max {max(latencies):.1f} ms")
PYTHON
