#!/usr/bin/env python3
"""Compares the write speed of two mounted file systems. Needs root and PostgreSQL.

    benches/alternate.py BASELINE_DIRECTORY DIRECTORY [ROUNDS]     11 rounds by default

The two take turns every few seconds, so a host whose speed drifts slows both alike.
"""

import contextlib
import glob
import os
import random
import re
import shutil
import statistics
import subprocess
import sys
import tempfile
import time

MIB = os.urandom(1 << 20)
FILE_MIB = 256


def postgres(program, *arguments):
    command = [max(glob.glob(f"/usr/lib/postgresql/*/bin/{program}")), *arguments]
    return subprocess.run(command, user="postgres", cwd="/", check=True, capture_output=True, text=True).stdout


def start_database(directory, cleanup):
    data = f"{directory}/database"
    postgres("initdb", "-D", data)
    postgres("pg_ctl", "-D", data, "-l", f"{data}/log", "-o", f"-c listen_addresses= -k {directory}", "start")
    cleanup.callback(postgres, "pg_ctl", "-D", data, "-m", "immediate", "stop")
    postgres("pgbench", "-h", directory, "-i", "-s", "10", "postgres")


def pgbench(directory, _round):
    output = postgres("pgbench", "-h", directory, "-c", "4", "-j", "2", "-T", "5", "postgres")
    return float(re.search(r"^tps = (\S+)", output, re.MULTILINE)[1])


def writes_per_second(path, block, offsets, sync_each=False):
    file = os.open(path, os.O_WRONLY | os.O_CREAT)
    start = time.monotonic()
    for offset in offsets:
        os.pwrite(file, block, offset)
        if sync_each:
            os.fdatasync(file)
    os.fdatasync(file)
    seconds = time.monotonic() - start
    os.close(file)
    return len(offsets) / seconds


def random_pages(count):
    return random.choices(range(0, FILE_MIB << 20, 4096), k=count)


def sequential_mib(directory, round):
    return writes_per_second(f"{directory}/{round}", MIB, range(0, FILE_MIB << 20, 1 << 20))


def random_4k_fsync_each(directory, round):
    return writes_per_second(f"{directory}/{round}", MIB[:4096], random_pages(500), sync_each=True)


def random_4k_one_fsync(directory, round):
    return writes_per_second(f"{directory}/{round}", MIB[:4096], random_pages(5000))


def compare(workload, directories, rounds):
    rates = {directory: [] for directory in directories}
    for round in range(rounds):
        for directory in reversed(directories) if round % 2 else directories:
            os.sync()
            rates[directory].append(workload(directory, round))
    baseline, other = map(statistics.median, rates.values())
    columns = [f"{statistics.median(each):,.0f} ({min(each):,.0f} to {max(each):,.0f})" for each in rates.values()]
    print(workload.__name__, *columns, f"{other / baseline:.2f}", sep=" | ", flush=True)


def main():
    roots, rounds = sys.argv[1:3], " ".join(sys.argv[3:]) or "11"
    if len(roots) < 2 or not all(map(os.path.isdir, roots)) or not re.fullmatch(r"[1-9]\d*", rounds):
        sys.exit("usage: alternate.py BASELINE_DIRECTORY DIRECTORY [ROUNDS]")
    with contextlib.ExitStack() as cleanup:
        directories = [cleanup.enter_context(tempfile.TemporaryDirectory(dir=os.path.abspath(root))) for root in roots]
        print("per second", *roots, "times as fast", sep=" | ")
        # The random writes go to the files of the sequential ones.
        for workload in sequential_mib, random_4k_fsync_each, random_4k_one_fsync:
            compare(workload, directories, int(rounds))
        for directory in directories:
            shutil.chown(directory, "postgres")
            start_database(directory, cleanup)
        compare(pgbench, directories, int(rounds))


main()
