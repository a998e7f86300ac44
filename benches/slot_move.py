#!/usr/bin/env python3
"""Measures the pause that programs see when a slot moves while eight mounts write into it.

    benches/slot_move.py BINARY [FILES [ROUNDS]]     1,000 files and 10 rounds by default; needs root and /dev/fuse

The slot has one directory with FILES empty files. Each mount appends to its own file there, with fsync, and creates and
removes another. Seconds with a move alternate with seconds without one. In the end, another mount reads each file.
"""
import concurrent.futures, json, multiprocessing, os, pathlib, statistics, subprocess, sys, tempfile, time

CLIENTS, SERVERS = 8, ["--servers", "127.0.0.1:9791"]


def record(number):
    return f"{number:127}\n".encode()


def write(path, stop, results):
    """Reports the number of records, and the start and end of each call."""
    log, other, calls, count = os.open(path, os.O_WRONLY | os.O_CREAT), f"{path}.new", [], 0
    steps = [lambda: os.write(log, record(count)), lambda: os.fsync(log), lambda: os.mknod(other),
             lambda: os.unlink(other)]
    while not stop.is_set():
        for step in steps:
            start = time.monotonic()
            step()
            calls.append((start, time.monotonic()))
        count += 1
    results.put((path.name, count, calls))


def measure(binary, points, files, rounds):
    def command(*words):
        return json.loads(subprocess.check_output([binary, *words, "--json", *SERVERS]))

    command("slot", "balance", "off")
    (points[0] / "busy").mkdir()
    with concurrent.futures.ThreadPoolExecutor(CLIENTS) as pool:
        list(pool.map(lambda number: os.mknod(points[number % CLIENTS] / f"busy/{number}"), range(files)))
    stop, results = multiprocessing.Event(), multiprocessing.Queue()
    for number, point in enumerate(points[1:]):
        multiprocessing.Process(target=write, args=(point / f"busy/log-{number}", stop, results), daemon=True).start()
    time.sleep(2)
    group, spans, moves = command("slot", "ls", "/busy")[0]["group"], ([], []), []
    for turn in range(2 * rounds):
        start = time.monotonic()
        # Every second time, the command finds the slot in place.
        group = 3 - group if turn % 2 else group
        moves.append(command("slot", "move", "/busy", "--to", str(group)))
        time.sleep(1)
        spans[turn % 2].append((start, time.monotonic()))
    stop.set()
    calls = []
    for name, count, own in (results.get(timeout=30) for _ in range(CLIENTS)):
        assert (points[0] / "busy" / name).read_bytes() == b"".join(map(record, range(count))), f"{name} is wrong"
        calls += own
    assert len(os.listdir(points[0] / "busy")) == files + CLIENTS
    print(f"{len(calls)} calls without an error; up to {max(move['records'] for move in moves)} records per move")
    rows = [[1000 * max(end - start for start, end in calls if first <= start < last) for first, last in own]
            for own in spans] + [[move["pause_us_max"] / 1000 for move in moves[1::2]]]
    for name, row in zip(["longest call without a move", "longest call with a move", "pause at the leader"], rows):
        print(f"{name}: median {statistics.median(row):.0f} ms, max {max(row):.0f} ms")


def main(binary, files=1000, rounds=10):
    with tempfile.TemporaryDirectory() as work, open(f"{work}/log", "w") as log:
        points, processes = [pathlib.Path(work, str(number)) for number in range(CLIENTS + 1)], []
        up = [*"up --groups 2 --port 9791 --chunk-port 9801 --chunks 3".split(), "--data", f"{work}/data"]
        try:
            for point in points:
                point.mkdir()
                words = ["mount", "--meta", SERVERS[1]] if processes else [*up, "--mount"]
                processes.append(subprocess.Popen([binary, *words, point], stdout=log, stderr=log))
                while not point.is_mount():
                    assert processes[-1].poll() is None, open(log.name).read()
                    time.sleep(0.1)
            measure(binary, points, int(files), int(rounds))
        finally:
            for process in multiprocessing.active_children():
                process.kill()
            for process in reversed(processes):
                process.terminate()
                process.wait()


if __name__ == "__main__":
    main(*sys.argv[1:]) if 2 <= len(sys.argv) <= 4 else sys.exit(__doc__)
