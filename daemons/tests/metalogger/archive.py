"""The archive: it misses nothing or shows a gap, and no change waits for it."""
import hashlib
import os
import random
import signal
import time

from four_groups import shell, write
from common import FILES
from harness import Stopwatch, Writer, run, wait_until


def report(cluster, name="logger"):
    """What `status` says of a metalogger."""
    listed = lambda: [one for one in cluster.status_json()["metaloggers"] or () if one["name"] == name and one.get("gaps") is not None]
    return wait_until(f"{name} has announced itself", listed)[0]


def load(point, stopwatch=None):
    """Makes directories, which spread over the groups, each with a synced file."""

    def step(number):
        (point / f"d{number:06}").mkdir()
        write(point / f"d{number:06}/f", b"data")

    return Writer(lambda number: (stopwatch or Stopwatch()).time(step, number), sleep_seconds=0.02)


def seconds_until_archived(cluster, logger, path=None):
    path = (path or cluster.point) / f"probe-{random.getrandbits(64):x}"
    write(path, b"")
    began = time.monotonic()
    while not logger.has(path.name):
        assert time.monotonic() < began + 60, "the archive does not go on"
        time.sleep(0.02)
    return time.monotonic() - began


def check_complete(cluster, logger, gaps=0):
    logger.catch_up()
    wait_until("the lag is small", lambda: report(cluster, logger.name)["lag_ms"] < 1_000)
    cluster.backup_verify(logger.data)
    assert report(cluster, logger.name)["gaps"] == gaps, report(cluster, logger.name)


def demo(cluster):
    point = cluster.start(metalogger=True)
    data = cluster.root / "data/metalogger"
    wait_until("the archive has a backup", lambda: list(data.glob("archive/*.backup")))
    write(point / "hello", b"world")
    wait_until("the event is there", lambda: any(b'"/hello"' in path.read_bytes() for path in data.glob("events/*.jsonl")))
    assert "backup" in cluster.backup_show(data)
    cluster.backup_verify(data)
    assert report(cluster, "up")["gaps"] == 0
    assert {path.stat().st_mode & 0o777 for path in [data, *data.rglob("*")]} == {0o600, 0o700}
    credential = cluster.root / "data/credentials/metalogger.pem"
    cluster.run_metalogger.check_refused("another process", credential=credential, data=data)
    cluster.run_metalogger.check_refused("belongs to a server", credential=credential, data=data.with_name("meta-1"))
    operator = credential.with_name("operator.pem")
    cluster.run_metalogger.check_refused("is not a metalogger's", credential=operator, data=cluster.root / "other")


def archive_through_kills(cluster):
    """Backups come every few seconds, and the oldest go."""
    point = cluster.start()
    logger = cluster.metalogger(no_feed=True, backup_every="3s", keep_archive="10s")
    writer, closed = load(point), {}
    with cluster.faults():
        for _ in range(12):
            time.sleep(random.uniform(0.5, 4))
            logger.kill()
            for path in logger.files("*.log") + logger.files("*.backup"):
                digest = hashlib.sha256(path.read_bytes()).digest()
                assert closed.setdefault(path, digest) == digest, path
            for path in logger.files("*.open"):
                with path.open("ab") as torn:
                    torn.write(os.urandom(random.randrange(5_000)))
            logger.start()
    writer.finish()
    wait_until("the first backup is pruned", lambda: not logger.files("0000000001.*"))
    logger.flags = {"no_feed": True}
    seconds = seconds_until_archived(cluster, logger.restart())
    print(f"{len(closed)} closed files; {seconds:.2f} s from a start until a change is archived")
    check_complete(cluster, logger)
    run("rsync", "-a", f"{logger.data}/", cluster.root / "copy")
    cluster.backup_verify(cluster.root / "copy")


def archive_lag(cluster):
    """Also while a server hangs. Each directory is in another group, or likely so."""
    point = cluster.start(remote_directories=100)
    logger = cluster.metalogger(no_feed=True)
    shell("mkdir d{1..12}", point)
    for server in None, 1, 2:
        if server:
            os.kill(cluster.server(f"meta-{server}"), signal.SIGSTOP)
        seconds = sorted(seconds_until_archived(cluster, logger, path) for path in point.glob("d*"))
        print(f"hung server {server}: a change is archived after {seconds[6]:.2f} s, at most {seconds[-1]:.2f} s")
        assert seconds[6] < 1, seconds
        if server:
            os.kill(cluster.server(f"meta-{server}"), signal.SIGCONT)
            time.sleep(3)
    check_complete(cluster, logger)


def no_change_waits(cluster):
    point = cluster.start()
    logger = cluster.metalogger(mib=32)
    stopwatch = Stopwatch()
    writer = load(point, stopwatch)
    filler = logger.data / "filler"

    def fill():
        shell(f"cat /dev/zero > {filler} 2> /dev/null || true", "/")
        wait_until("status warns", lambda: "metalogger_disk_full" in cluster.cluster_status.attempt(json=True).stdout)
        logger.restart()

    for what, begin, end in ("hung", logger.hang, logger.resume), ("dead", logger.kill, logger.start), ("full", fill, filler.unlink):
        begin()
        stopwatch.reset()
        writer.wait_for_progress(FILES // 5)
        print(f"{what}: the slowest change took {stopwatch.reset():.2f} s")
        assert what != "full" or logger.process.poll() is None
        end()
        logger.catch_up("events")
    writer.finish()
    check_complete(cluster, logger)


def archive_follows_groups(cluster):
    point = cluster.start(remote_directories=100)
    logger = cluster.metalogger()
    writer = load(point)
    cluster.group_create()
    cluster.slot_move("0-2047", to=5)
    writer.wait_for_progress(20)
    logger.kill()
    cluster.group_rm(2)
    logger.start()
    cluster.group_rm(5)
    count = writer.finish(20)
    time.sleep(8)
    check_complete(cluster, logger)
    logger.catch_up("events")
    created = lambda: {event["path"] for event in logger.events() if event["op"] == "create"}
    wait_until("each file has its event", lambda: created() >= {f"/d{number:06}/f" for number in range(count)})


def a_loss_is_a_gap(cluster):
    """The entries of 8,000 small synced writes exceed what a server keeps."""
    point = cluster.start()
    logger = cluster.metalogger()
    logger.catch_up("events")
    logger.kill()
    with (point / "log").open("wb", buffering=0) as file:
        for _ in range(8_000):
            os.pwrite(file.fileno(), os.urandom(60_000), 0)
            os.fsync(file.fileno())
    logger.start()
    wait_until("status shows the gap", lambda: report(cluster)["gaps"] == 1)
    logger.catch_up("events")
    assert any("no server has the entries" in event.get("detail", "") for event in logger.events() if event["op"] == "gap")
    assert "gap" in cluster.backup_show(logger.data)


def archive_is_of_one_cluster(cluster):
    cluster.start()
    logger = cluster.metalogger()
    logger.kill()
    other = cluster.root / "other"
    cluster.spawn(cluster.run_up.line(data=other, port=7421, servers=1, chunks=0, mount="none", console="none", metalogger=True))
    wait_until("the other cluster runs", lambda: list(other.glob("metalogger/archive/*.backup")))
    before = [path.read_bytes() for path in logger.files()]
    done = cluster.run_metalogger.attempt(metadata="127.0.0.1:7421", credential=other / "credentials/metalogger.pem", data=logger.data)
    assert done.returncode == 1 and "name another directory" in done.stderr, done
    assert before == [path.read_bytes() for path in logger.files()]


def archive_has_no_clear_secret(cluster):
    point = cluster.start()
    logger = cluster.metalogger(no_feed=True)
    write(point / "plain", b"public words " * 20)
    wait_until("the plain file is archived", lambda: logger.has("public words"))
    cluster.key_create("default")
    time.sleep(3)
    write(point / "secret", b"confidential words " * 20)
    logger.catch_up()
    time.sleep(2)
    assert not logger.has("confidential words")


CASES = [
    demo, archive_through_kills, archive_lag, no_change_waits, archive_follows_groups, a_loss_is_a_gap, archive_is_of_one_cluster,
    archive_has_no_clear_secret,
]
