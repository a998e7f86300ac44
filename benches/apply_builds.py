#!/usr/bin/env python3
"""Compares two builds of the `apply` benchmark.

    benches/apply_builds.py OLD NEW [ROUNDS]     `cargo bench --bench apply --no-run` prints the path of a build

Both run at the same time on one core. So they alternate every few milliseconds, and a host whose speed drifts slows
both alike. The last benchmark is left out, because the slower build ends it alone.
"""
import collections, re, statistics, subprocess, sys, tempfile

OPTIONS = "--bench --warm-up-time 0.2 --measurement-time 3 --sample-size 10 --nresamples 1001 --noplot --discard-baseline"
SECONDS = {"µs": 1e-6, "ms": 1e-3}


def costs(output):
    times = re.findall(r"apply/(\w+)\s+time:\s+\[\S+ \S+ (\S+) (\S+)", output)[:-1]
    million = 1 / float(re.search(r"created at (\d+)", output)[1])
    return {"a million creates": million} | {name: float(value) * SECONDS[unit] for name, value, unit in times}


def main(old, new, rounds=5):
    ratios = collections.defaultdict(list)
    for _ in range(int(rounds)):
        with tempfile.TemporaryDirectory() as home:
            start = ["env", f"CRITERION_HOME={home}", "taskset", "-c", "0"]
            runs = [subprocess.Popen([*start, build, *OPTIONS.split()], stdout=subprocess.PIPE,
                                     stderr=subprocess.DEVNULL, text=True) for build in (old, new)]
            outputs = [run.communicate()[0] for run in runs]
        before, after = map(costs, outputs)
        for name in before:
            ratios[name].append(after[name] / before[name])
    for name, values in ratios.items():
        print(f"{name}: {statistics.median(values):.3f} times as long, from {min(values):.3f} to {max(values):.3f}")
    print("resident bytes per file:", " and ".join(re.search(r"(\S+) resident", output)[1] for output in outputs))


if __name__ == "__main__":
    main(*sys.argv[1:]) if 3 <= len(sys.argv) <= 4 else sys.exit(__doc__)
