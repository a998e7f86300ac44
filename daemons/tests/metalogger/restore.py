"""Restore points, `backup show | verify`, and restores from the archive after all metadata disks are lost."""
import contextlib
import errno
import os
import shutil
import sqlite3
import time
from datetime import datetime

from four_groups import MIB, age, shell, write
from harness import Writer, run, wait_until

# The cluster deletes the parts of a slice ten seconds after its last extent.
GARBAGE_SECONDS = 13


def listing(cluster, directory):
    return cluster.backup_show.json(directory)


def seconds(point):
    return datetime.fromisoformat(point["time"].replace("Z", "+00:00")).timestamp()


def next_point(cluster, logger):
    """Waits for a point that has all changes so far."""
    run("sync", cluster.point)
    now = time.time()

    def later():
        write(cluster.point / "tick", str(time.time()).encode())
        time.sleep(0.5)
        return [point for point in listing(cluster, logger.data)["points"] if seconds(point) > now]

    return wait_until("there is a new point", later)[0]


def destroy_metadata(cluster):
    """Kills all servers and mounts at once, and deletes the metadata."""
    cluster.kill_up(*cluster.mounts.values())
    wait_until("the ports are free", lambda: not run("ss", "-Hlt", "sport >= :9421 and sport <= :9423"))
    run("umount", "--lazy", cluster.point)
    for directory in cluster.root.glob("data/meta-?"):
        shutil.rmtree(directory)


def attempt_restore(cluster, archive, **flags):
    commands = cluster.using(MOOSENG_CREDENTIALS=cluster.data / "credentials")
    return commands.cluster_restore.attempt(archive, **flags, **cluster.restore_flags())


def restore(cluster, archive, **flags):
    """Restores, starts and mounts the cluster. Returns what the command has printed."""
    done = attempt_restore(cluster, archive, **flags)
    assert done.returncode == 0, done
    cluster.start_servers()
    cluster.point = cluster.mount()
    return done.stdout


def points_restore_a_database(cluster):
    """SQLite commits numbered rows while leaders die, slots move, and an operator takes backups."""
    point = cluster.start()
    cluster.config_set("points.keep", "5s=60", yes=True)
    logger = cluster.metalogger()
    database = sqlite3.connect(point / "rows.db", isolation_level=None, check_same_thread=False)
    database.execute("create table rows (number integer primary key, filler blob)")
    committed = []

    def commit(number):
        # Too large for an inline slice, and the second row overwrites pages.
        database.execute("replace into rows values (?, randomblob(90000)), (-1, randomblob(90000))", (number,))
        committed.append(time.time())

    def rows():
        with contextlib.closing(sqlite3.connect(cluster.point / "rows.db")) as restored:
            assert restored.execute("pragma integrity_check").fetchall() == [("ok",)]
            numbers = [number for number, in restored.execute("select number from rows where number >= 0")]
        assert numbers == list(range(len(numbers))), numbers
        return len(numbers)

    writer = Writer(commit, sleep_seconds=0.2)
    with cluster.faults():
        writer.wait_for_progress(3)
        # The rows within a second of a point may be on either side of it.
        time.sleep(1)
        first = next_point(cluster, logger)
        wait_until("a backup succeeds", lambda: cluster.backup_create.succeeds(cluster.root / "a.backup"))
        writer.wait_for_progress(3)
        second = next_point(cluster, logger)
    cluster.backup_release(yes=True)
    time.sleep(GARBAGE_SECONDS)
    writer.finish(1)
    database.close()
    time.sleep(1)
    destroy_metadata(cluster)
    verdict = cluster.backup_verify.json(logger.data)
    assert verdict["points"] == len(listing(cluster, logger.data)["points"]) >= 3, verdict
    for chosen in second, first:
        assert f"restore point {chosen['number']} " in restore(cluster, logger.data, at=chosen["time"])
        # The groups pause within a second of each other.
        least, most = (sum(when < seconds(chosen) + margin for when in committed) for margin in (-1, 1))
        assert 3 <= least <= rows() <= most + 1, (least, most)
        wait_until("the metalogger follows", lambda: listing(cluster, logger.data)["backups"][-1]["generation"])
        destroy_metadata(cluster)
    restore(cluster, logger.data, latest=True, generation="0")
    assert rows() == len(committed)
    wait_until("all files are readable", lambda: cluster.cluster_confirm.succeeds(yes=True))
    generations = lambda: {point["generation"] for point in listing(cluster, logger.data)["points"]}
    wait_until("only new points are listed", lambda: len(generations()) == 1 and 0 not in generations())


def latest_keeps_history_classes_and_keys(cluster):
    """All of it is newer than the archive's backup, as are one added and one removed group."""
    point, data = cluster.start(), os.urandom(MIB)
    logger = cluster.metalogger()
    cluster.key_create("acme")
    cluster.class_create("acme", "copies=2", key="acme")
    shell("mkdir acme; for n in $(seq 20); do mkdir d$n; echo $n > d$n/file; done", point)
    cluster.class_set("/acme", "acme")
    for name in "kept", "removed", "overwritten":
        write(point / "acme" / name, data)
    cluster.group_split(2)
    cluster.group_rm(3)
    cluster.snapshot("/acme", "before")
    age(point)
    write(point / "acme/overwritten", b"new")
    (point / "acme/removed").unlink()
    run("sync", point)
    time.sleep(1)
    destroy_metadata(cluster)
    assert "dropped" not in restore(cluster, logger.data, latest=True)
    acme = cluster.point / "acme"
    assert all((cluster.point / f"d{number}/file").read_text() == f"{number}\n" for number in range(1, 21))
    cluster.trash_restore(acme / "removed")
    assert all((acme / name).read_bytes() == data for name in ("kept", "removed", ".mooseng/snapshots/before/overwritten"))
    assert (acme / "overwritten").read_bytes() == b"new"
    write(acme / "new", b"a secret line\n" * 50_000)
    write(cluster.point / "plain", b"a public line\n" * 50_000)
    assert cluster.has_on_disk("a public line") and not cluster.has_on_disk("a secret line")
    cluster.snapshot("/acme", "after")
    wait_until("all files are readable", lambda: cluster.cluster_confirm.succeeds(yes=True))


def points_outlive_rewrites_and_revocations(cluster):
    """After the point, its data get another key and are compacted, a group is added, and credentials are revoked."""
    point, data = cluster.start(), os.urandom(4 * MIB)
    cluster.config_set("points.keep", "3s=60", yes=True)
    logger = cluster.metalogger()
    cluster.key_create("default")
    anna = cluster.credential("operator/anna")
    cluster.group_split(2)
    cluster.group_rm(3)
    write(point / "file", data)
    chosen = next_point(cluster, logger)
    cluster.group_split(4)
    cluster.credential_revoke("operator/anna", yes=True)
    with open(point / "file", "r+b") as file:
        file.write(bytes(3 * MIB + MIB // 2))
    run("sync", point)
    cluster.key_rotate("default", rewrite=True)
    wait_until("only points need the key", lambda: "restore points" in cluster.key_destroy.attempt("default", 1, yes=True).stderr)
    time.sleep(GARBAGE_SECONDS)
    destroy_metadata(cluster)
    assert "operator/anna" not in restore(cluster, logger.data, at=chosen["time"])
    assert (cluster.point / "file").read_bytes() == data
    assert cluster.config_ls.attempt(credential=anna).returncode != 0
    cluster.fsck()


def verify_names_damaged_files(cluster):
    point = cluster.start()
    cluster.config_set("points.keep", "2s=60", yes=True)
    logger = cluster.metalogger()
    write(point / "early", b"early" * 100_000)
    chosen = next_point(cluster, logger)
    cluster.config_set("points.keep", "1d=1", yes=True)
    while not logger.files("*.log"):
        os.setxattr(point / "tick", "user.filler", os.urandom(60_000))
    cluster.config_set("points.keep", "2s=60", yes=True)
    next_point(cluster, logger)
    logger.kill()
    destroy_metadata(cluster)
    assert cluster.backup_verify(logger.data).startswith("INTACT")
    (backup,), (log,), copy = logger.files("*.backup"), logger.files("*.log"), cluster.root / "copy"

    def flip(path):
        contents = bytearray(path.read_bytes())
        contents[len(contents) * 9 // 10] ^= 1
        path.write_bytes(contents)

    def truncate(path):
        os.truncate(path, path.stat().st_size * 9 // 10)

    for original, damage in (backup, flip), (backup, truncate), (log, os.unlink), (log, truncate), (log, flip):
        shutil.copytree(logger.data, copy, dirs_exist_ok=True)
        damage(copy / "archive" / original.name)
        for code, done in (2, cluster.backup_verify.attempt(copy)), (1, attempt_restore(cluster, copy, latest=True)):
            assert done.returncode == code and original.name in done.stdout + done.stderr, (damage, done)
    assert attempt_restore(cluster, copy, latest=True, allow_damage=True, dry_run=True).returncode == 0
    assert "no restore point" in attempt_restore(cluster, copy, at="2020-01-01T00:00").stderr
    assert "--latest" in attempt_restore(cluster, copy).stderr
    restore(cluster, copy, at=chosen["time"])
    assert (cluster.point / "early").read_bytes() == b"early" * 100_000


def points_disturb_nothing(cluster):
    """Two metaloggers take one point per second beside snapshots and backups. Then the cluster is idle."""
    point = cluster.start()
    cluster.config_set("points.keep", "1s=30", yes=True)
    loggers = [cluster.metalogger(name=name) for name in ("one", "two")]
    writer = Writer(lambda step: write(point / "file", os.urandom(100_000)))
    for number in range(4):
        cluster.backup_create(cluster.root / f"{number}.backup")
        cluster.snapshot("/", f"s{number}")
    writer.finish()
    assert len(cluster.backup_ls.json()["backups"]) == 3
    time.sleep(GARBAGE_SECONDS)
    before = listing(cluster, loggers[0].data)["points"]
    assert len({int(seconds(point)) for point in before}) == len(before) >= 4, before
    time.sleep(5)
    assert all(listing(cluster, logger.data)["points"][-3:] == before[-3:] for logger in loggers)
    cluster.backup_verify(loggers[1].data)


def points_give_way_on_full_disks(cluster):
    """The last point is replaced although none is due. Without a metalogger, the operator releases the last one."""
    point, data = cluster.start(chunks=2, chunk_mib=700), os.urandom(16 * MIB)
    cluster.config_set("points.keep", "2s=4", yes=True)
    logger = cluster.metalogger()

    def fits(name):
        try:
            write(point / name, data)
        except OSError as error:
            assert error.errno == errno.ENOSPC, error
            return False
        return True

    def fill_and_remove(between):
        # A mount refuses writes for a few seconds after space has returned.
        wait_until("a file fits", lambda: fits("file-0"))
        count = next(number for number in range(1, 100) if not fits(f"file-{number}"))
        # A disk is full below 128 MiB free, and the store's own files take less than one of these. A fast writer gets more.
        assert count >= (700 - 128) // 16 - 1, count
        between()
        # The sync commits the removals, and reports the write that has failed.
        shell("rm file-*; sync . || true", point)
        cluster.trash_purge("/", yes=True)

    def replace_soon():
        now = time.time()
        (point / "tick").touch()
        is_last = lambda points: len(points) == 1 and seconds(points[0]) > now
        wait_until("only a new point is left", lambda: is_last(listing(cluster, logger.data)["points"]))

    for _ in range(3):
        next_point(cluster, logger)
    fill_and_remove(lambda: (replace_soon(), cluster.config_set("points.keep", "1d=2", yes=True)))
    wait_until("the space has returned", lambda: cluster.stored_bytes() < 2 * 16 * MIB)
    cluster.config_set("points.keep", "2s=4", yes=True)
    fill_and_remove(lambda: (replace_soon(), logger.kill()))
    time.sleep(GARBAGE_SECONDS)
    assert not fits("late") and "points.keep off" in cluster.status()
    cluster.config_set.check_refused("--yes", "points.keep", "off")
    cluster.config_set("points.keep", "off", yes=True)
    wait_until("writes succeed again", lambda: fits("late"))


CASES = [points_restore_a_database, latest_keeps_history_classes_and_keys, points_outlive_rewrites_and_revocations]
CASES += [verify_names_damaged_files, points_disturb_nothing, points_give_way_on_full_disks]
