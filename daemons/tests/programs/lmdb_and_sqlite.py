#!/usr/bin/python3
"""lmdb_and_sqlite.py DIRECTORY: databases that read through mappings, with several writers, some of them killed.

Needs: /usr/lib/python3/dist-packages/lmdb:python3-lmdb
"""
import os
import shutil
import signal
import sqlite3
import subprocess
import sys
import time

import lmdb

DIRECTORY = os.path.join(sys.argv[1], f"mapped-{os.getpid()}")
WRITERS = 3


def write_lmdb(path, writer, writemap):
    """Increments a counter once per transaction; every value is derived from its key."""
    with lmdb.open(path, map_size=1 << 28, writemap=writemap) as base:
        number = int(base.begin().get(b"count-%d" % writer, b"0"))
        while True:
            number += 1
            with base.begin(write=True) as change:
                change.put(b"%d-%d" % (writer, number), b"%d" % number * 300)
                change.delete(b"%d-%d" % (writer, number - 200))
                change.put(b"count-%d" % writer, b"%d" % number)
            print(number, flush=True)


def check_lmdb(path):
    with lmdb.open(path, map_size=1 << 28, readonly=True) as base, base.begin() as view:
        counts = [int(view.get(b"count-%d" % writer, b"0")) for writer in range(WRITERS)]
        for key, value in view.cursor():
            if not key.startswith(b"count"):
                number = key.split(b"-")[1]
                assert value == number * 300, f"{key} has a wrong value"
        for writer, count in enumerate(counts):
            for number in range(max(1, count - 199), count + 1):
                assert view.get(b"%d-%d" % (writer, number)), f"{writer}-{number} is missing"
    return counts


def write_sqlite(path, writer, _):
    base = sqlite3.connect(path, timeout=60)
    base.execute("pragma mmap_size=268435456")
    base.execute("pragma synchronous=full")
    (number,) = base.execute("select count(*) from t where writer=?", (writer,)).fetchone()
    while True:
        number += 1
        with base:
            base.execute("insert into t values (?, ?, randomblob(2000))", (writer, number))
        print(number, flush=True)


def check_sqlite(path):
    base = sqlite3.connect(path, timeout=60)
    base.execute("pragma mmap_size=268435456")
    (check,) = base.execute("pragma integrity_check").fetchone()
    assert check == "ok", check
    return [base.execute("select count(*) from t where writer=?", (w,)).fetchone()[0] for w in range(WRITERS)]


def killed_writers(write, check, path, *options):
    """Kills all writers at once, twice. Every acknowledged transaction must survive."""
    for _ in range(2):
        arguments = [sys.executable, __file__, DIRECTORY, write, path, *options]
        writers = [
            subprocess.Popen([*arguments, str(number)], stdout=subprocess.PIPE, text=True) for number in range(WRITERS)
        ]
        time.sleep(4)
        for writer in writers:
            writer.send_signal(signal.SIGKILL)
        acknowledged = [int((writer.communicate()[0].split("\n")[:-1] or ["0"])[-1]) for writer in writers]
        assert max(acknowledged) > 0, "nothing was written"
        counts = check(path)
        assert all(a <= c for a, c in zip(acknowledged, counts)), f"{acknowledged} acknowledged, {counts} found"


def lmdb_written_to():
    killed_writers("write_lmdb", check_lmdb, f"{DIRECTORY}/lmdb", "")


def lmdb_written_through_mapping():
    killed_writers("write_lmdb", check_lmdb, f"{DIRECTORY}/lmdb-mapped", "yes")


def sqlite_with_log():
    path = f"{DIRECTORY}/base.sqlite"
    with sqlite3.connect(path) as base:
        base.execute("pragma journal_mode=wal")
        base.execute("create table t(writer int, number int, noise blob)")
    killed_writers("write_sqlite", check_sqlite, path, "")


if len(sys.argv) > 3:
    globals()[sys.argv[2]](sys.argv[3], int(sys.argv[5]), bool(sys.argv[4]))
os.mkdir(DIRECTORY)
failures = 0
for case in [lmdb_written_to, lmdb_written_through_mapping, sqlite_with_log]:
    try:
        case()
        print(f"ok    {case.__name__}")
    except Exception as error:
        failures += 1
        print(f"FAIL  {case.__name__}: {error!r}")
shutil.rmtree(DIRECTORY)
sys.exit(failures)
