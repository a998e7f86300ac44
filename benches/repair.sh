#!/usr/bin/env bash
# Measures how fast a cluster rebuilds the parts of a dead chunk server, and what that costs a program.
#
#     benches/repair.sh BINARY [FILES [KIB [MIB_PER_SECOND [SHARE_PERCENT]]]]     needs root and /dev/fuse
#
# By default, 720 files of 1,024 KiB and a rate of 8 MiB/s give about 15 s of repair. Before and during it, the program
# reads 4 KiB at random with O_DIRECT, and writes 1 MiB with fsync. The achieved rate assumes one slice per file.
# The default share is 25 %; with 100, only the rate limits repair.
set -euo pipefail
[ -x "${1:-}" ] || { echo 'usage: repair.sh BINARY [FILES [KIB [MIB_PER_SECOND [SHARE_PERCENT]]]]' >&2; exit 2; }
work=$(mktemp -d)
mkdir "$work/mount"
"$1" up --port 9741 --chunk-port 9751 --chunks 4 --lost-after 5s --data "$work/data" --mount "$work/mount" \
    >"$work/log" 2>&1 &
cluster=$!
trap 'kill $cluster; wait $cluster || true; rm -rf "$work"' EXIT
timeout 60 bash -c "until mountpoint --quiet '$work/mount'; do sleep 0.1; done" || { cat "$work/log" >&2; exit 1; }

python3 - "$1" "$work/mount" $cluster "${2:-720}" "${3:-1024}" "${4:-8}" "${5:-25}" <<'PYTHON'
import concurrent.futures, json, mmap, os, pathlib, random, signal, statistics, subprocess, sys, time

binary, mount, cluster = sys.argv[1], pathlib.Path(sys.argv[2]), sys.argv[3]
files, kib, rate, share = map(int, sys.argv[4:])
contents, block, page = os.urandom(kib << 10), os.urandom(1 << 20), mmap.mmap(-1, 4096)
metadata = ["--metadata", "127.0.0.1:9741"]
subprocess.run([binary, "set", "repair.rate", f"{rate}MiB/s", *metadata], check=True)
subprocess.run([binary, "set", "repair.share", str(share), *metadata], check=True)


def write(name, data):
    """Returns the latency of a synced write in ms."""
    with open(mount / str(name), "wb", buffering=0) as file:
        start = time.monotonic()
        file.write(data)
        os.fsync(file)
        return (time.monotonic() - start) * 1000


def read():
    """Returns the latency of a direct read in ms."""
    file = os.open(mount / str(random.randrange(files)), os.O_RDONLY | os.O_DIRECT)
    start = time.monotonic()
    os.preadv(file, [page], random.randrange(max(kib // 4, 1)) * 4096)
    latency = (time.monotonic() - start) * 1000
    os.close(file)
    return latency


def sample():
    time.sleep(0.03)
    return read(), write("probe", block)


def slices():
    time.sleep(0.05)
    status = subprocess.run([binary, "status", "--json", *metadata], capture_output=True)
    return json.loads(status.stdout)["slices"] or slices()


with concurrent.futures.ThreadPoolExecutor(8) as pool:
    list(pool.map(lambda number: write(number, contents), range(files)))
before = [sample() for _ in range(500)]
victim = int(subprocess.check_output(["pgrep", "-P", cluster, "-f", " chunk --"]).split()[0])
os.kill(victim, signal.SIGSTOP)
try:
    while not (first := slices())["repaired"]:
        pass
    start, during = time.monotonic(), []
    while not during or (last := slices())["repairing"]:
        during += [sample() for _ in range(5)]
    seconds, parts = time.monotonic() - start, last["repaired"] - first["repaired"]
finally:
    os.kill(victim, signal.SIGCONT)
# Three targets remain. Each counts 16 KiB extra per part.
achieved = parts * (kib + 16) / 1024 / seconds / 3
print(f"{parts} parts in {seconds:.1f} s: {parts / seconds:.0f} a second")
print(f"rate per target: {achieved:.1f} of {rate} MiB/s, ratio {achieved / rate:.2f}")
for column, probe in enumerate(["read", "write"]):
    for name, samples in ("before", before), ("during", during):
        latencies = [row[column] for row in samples]
        percentiles = statistics.quantiles(latencies, n=100, method="inclusive")
        median, p90, p99 = percentiles[49], percentiles[89], percentiles[98]
        print(f"{probe} {name}: median {median:.2f} ms, p90 {p90:.2f} ms, p99 {p99:.2f} ms, {len(latencies)} samples")
PYTHON
