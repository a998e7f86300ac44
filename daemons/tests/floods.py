#!/usr/bin/env python3
"""floods.py BINARY: prints the p99 of one export's `stat` and small synced write, while another floods the cluster.

Each flood has 64 processes on the other export's mount. They are niced, as if they ran on another computer. Needs root.
"""
import itertools
import multiprocessing
import os
import sys
import time

sys.dont_write_bytecode = True
from cluster import RunningCluster
from harness import run

PROCESSES = 64
SECONDS = 8


def creates(top, worker, number):
    (top / f"{worker}/{number}").touch()


def listings(top, _worker, _number):
    os.listdir(top / "listed")


def writes(top, worker, _number):
    with open(top / f"{worker}/large", "wb") as file:
        file.write(bytes(1 << 20))
        os.fsync(file.fileno())


def repeat(step, top, worker):
    os.nice(19)
    (top / str(worker)).mkdir(exist_ok=True)
    for number in itertools.count():
        step(top, worker, number)


def p99_ms(path):
    """Of `stat`, and of a synced write."""
    times = [], []
    with open(path, "wb", buffering=0) as file:
        calls = path.stat, lambda: (os.pwrite(file.fileno(), bytes(4_096), 0), os.fsync(file.fileno()))
        end = time.monotonic() + SECONDS
        while time.monotonic() < end:
            for call, own in zip(calls, times):
                start = time.monotonic()
                call()
                own.append(time.monotonic() - start)
            time.sleep(0.002)
    return [1_000 * sorted(own)[len(own) * 99 // 100] for own in times]


with RunningCluster() as cluster:
    for name in "/greedy", "/greedy/listed", "/modest":
        cluster.ns_mkdir(name)
    greedy, modest = (cluster.mount(name, "rw squash=none") for name in ("/greedy", "/modest"))
    for number in range(2_000):
        (greedy / f"listed/{number}").touch()
    run("sync", greedy)
    idle = p99_ms(modest / "file")
    print(f"idle: stat {idle[0]:.2f} ms, synced write {idle[1]:.2f} ms")
    for flood in listings, creates, writes:
        workers = [multiprocessing.Process(target=repeat, args=(flood, greedy, n), daemon=True) for n in range(PROCESSES)]
        for worker in workers:
            worker.start()
        stat, write = p99_ms(modest / "file")
        for worker in workers:
            assert worker.is_alive(), "a flood has failed"
            worker.kill()
        for worker in workers:
            worker.join()
        print(f"{flood.__name__}: stat {stat:.2f} ms ({stat / idle[0]:.1f} times), synced write {write:.2f} ms ({write / idle[1]:.1f} times)")
