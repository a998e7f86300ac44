#!/usr/bin/env python3
"""Compares builds of mooseng on the benchmarks of mount.sh. Needs root and /dev/fuse.

    benches/builds.py target/release/measure OLD NEW

Each round starts a new cluster of every build, and the clusters take turns at each workload. So the two runs of a
workload are about a second apart, and a host whose speed drifts slows both alike. The table has the geometric means of
the ratios to the first build. The error is the standard error over the rounds.
"""

import argparse
import contextlib
import math
import os
import statistics
import subprocess
import tempfile
import time
from subprocess import DEVNULL, PIPE


@contextlib.contextmanager
def mounted(binary, port):
    with tempfile.TemporaryDirectory() as data:
        command = [binary, "up", "--port", str(port), "--chunk-port", str(port + 10), "--data", data]
        with subprocess.Popen(command, stdout=DEVNULL, stderr=DEVNULL) as up:
            try:
                while not os.path.ismount(f"{data}/mount"):
                    if up.poll() is not None:
                        raise SystemExit(f"builds.py: `{' '.join(command)}` has failed")
                    time.sleep(0.1)
                yield f"{data}/mount"
            finally:
                up.terminate()


def read_turn(measure, speeds):
    """Records the figures until `measure` waits for its next turn. Returns False if it has ended."""
    for line in measure.stdout:
        if line == "waiting\n":
            return True
        name, value, unit = line.split()
        speeds[name] = 1 / float(value) if unit in ("s", "us") else float(value)
    if measure.wait() != 0:
        raise SystemExit("builds.py: measure has failed")
    return False


def run_round(arguments, number):
    """The speeds of each build, by workload."""
    order = list(range(len(arguments.builds)))[:: -1 if number % 2 else 1]
    speeds, measures = [{} for _ in order], {}
    with contextlib.ExitStack() as stack:
        for build in order:
            mount = stack.enter_context(mounted(arguments.builds[build], 9741 + 20 * build))
            command = [arguments.measure, mount, *(["--quick"] if arguments.quick else [])]
            environment = os.environ | {"MEASURE_IN_TURNS": "1"}
            measure = subprocess.Popen(command, stdin=PIPE, stdout=PIPE, text=True, bufsize=1, env=environment)
            measures[build] = stack.enter_context(measure)
            read_turn(measure, speeds[build])
        while measures:
            for build, measure in list(measures.items()):
                measure.stdin.write("\n")
                if not read_turn(measure, speeds[build]):
                    del measures[build]
    return speeds


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rounds", type=int, default=6, help="an even number, because the order alternates")
    parser.add_argument("--quick", action="store_true", help="use small workloads")
    parser.add_argument("measure")
    parser.add_argument("builds", nargs="+")
    arguments = parser.parse_args()
    if len(arguments.builds) < 2 or arguments.rounds < 2:
        parser.error("specify at least two builds and two rounds")
    rounds = [run_round(arguments, number) for number in range(arguments.rounds)]
    others, names = range(1, len(arguments.builds)), list(rounds[0][0])

    def logarithms(build, names):
        return [statistics.mean(math.log(speeds[build][name] / speeds[0][name]) for name in names) for speeds in rounds]

    print("| times as fast |", " | ".join(arguments.builds[1:]), "|")
    print("|---" * len(arguments.builds) + "|")
    for title, included in [(name, [name]) for name in names] + [("geometric mean", names)]:
        cells = []
        for values in (logarithms(build, included) for build in others):
            error = statistics.stdev(values) / math.sqrt(len(values))
            cells.append(f"{math.exp(statistics.mean(values)):.3f} ± {error:.3f}")
        print(f"| {title} |", " | ".join(cells), "|")


main()
