"""Where the feed and the audit log meet hard links, gaps, floods and several users."""
import os
import time
from datetime import datetime, timezone

from audit import export, search
from four_groups import shell
from harness import run, wait_until
from hooks import watch


def now():
    return datetime.now(timezone.utc).isoformat(timespec="milliseconds").replace("+00:00", "Z")


def start(cluster, **flags):
    point = cluster.start()
    logger = cluster.metalogger(**flags)
    shell("mkdir -m 777 a b", point)
    # A file's first name is that in the directory with the lower inode number.
    low, high = sorted("ab", key=lambda name: (point / name).stat().st_ino)
    shell(f"mv {low} tmp; mv {high} in", point)
    settle(cluster, logger)
    return point, logger


def settle(cluster, logger):
    run("sync", cluster.point)
    time.sleep(1)
    logger.catch_up("events")


def as_user(uid, script, directory):
    run("bash", "-ec", script, cwd=directory, user=uid, group=uid)


def a_write_blames_no_other_user(cluster):
    point, logger = start(cluster)
    shell("echo a > in/f; chmod 666 in/f", point)
    laptop, _ = export(cluster, "laptop", "/in", "rw")
    settle(cluster, logger)
    since = now()
    as_user(1000, "echo evil >> in/f", point)
    as_user(1001, "echo evil >> f; sync .", laptop)
    settle(cluster, logger)
    lines = search(cluster, op="write", since=since)
    assert len({line["principal"] for line in lines}) == 2 and not any("uid" in line for line in lines), lines


def a_hard_link_hides_no_change(cluster):
    point, logger = start(cluster)
    shell("echo a > in/f; chmod 666 in/f", point)
    settle(cluster, logger)
    since, follower = now(), watch(cluster, "/in")
    time.sleep(1)
    as_user(1000, "ln in/f tmp/x; echo evil >> in/f; sync .; rm tmp/x", point)
    settle(cluster, logger)
    assert "evil" in (point / "in/f").read_text()
    lines = search(cluster, path="/in", since=since)
    assert lines and follower.output.read_text(), (lines, follower.output.read_text())


def quiet_loses_no_write(cluster):
    point, logger = start(cluster)
    follower = watch(cluster, "/in", on="write", quiet="4s")
    time.sleep(1)
    shell("echo a > in/plain; echo a > in/linked; echo a > in/moved; sync .; sleep 0.5; ln in/linked in/other; rm in/other;"
          "mv in/moved tmp/x; mv tmp/x tmp/y; mv tmp/y in/moved; sync .", point)
    follower.lines_until("/in/plain")
    time.sleep(5)
    paths = sorted(line.split()[-1] for line in follower.output.read_text().splitlines())
    assert paths == ["/in/linked", "/in/moved", "/in/plain"], paths


def a_period_within_a_gap_shows_it(cluster):
    point, logger = start(cluster)
    shell("echo a > in/f", point)
    settle(cluster, logger)
    logger.kill()
    since = now()
    shell("rm in/f; sync .; sleep 1", point)
    until = now()
    backup = logger.files("*.backup")[-1]
    data = backup.read_bytes()
    backup.write_bytes(data[:-9] + bytes([data[-9] ^ 1]) + data[-8:])
    logger.start()
    wait_until("there is a gap", lambda: sum(event["op"] == "gap" for event in logger.events()) == 2)
    settle(cluster, logger)
    assert search(cluster, path="/in", since=since, until=until), "neither the removal nor a gap"


def descend(top, name, depth):
    here = os.open(top, os.O_RDONLY)
    for _ in range(depth):
        os.mkdir(name, dir_fd=here)
        here, old = os.open(name, os.O_RDONLY, dir_fd=here), here
        os.close(old)
    return here


def long_paths_flush_no_audit_log(cluster):
    point, logger = start(cluster, events_size="128MiB")
    shell("echo a > in/f; sync .; rm in/f", point)
    laptop, _ = export(cluster, "laptop", "/tmp", "rw")
    deep = descend(bytes(laptop), b"\xff" + b"\x01" * 254, 126)
    os.close(os.open("0", os.O_CREAT, dir_fd=deep))
    for number in range(400):
        os.rename(str(number), str(number + 1), src_dir_fd=deep, dst_dir_fd=deep)
    run("sync", laptop)
    settle(cluster, logger)
    assert sum(path.stat().st_size for path in logger.data.glob("events/*")) < 16 << 20
    assert any(line["op"] == "remove" for line in search(cluster, path="/in"))


def a_running_hook_obeys_from_now(cluster):
    point, logger = start(cluster)
    got = cluster.root / "got"
    watch(cluster, "/in", name="h", start="now", exec=f"tee -a {got} | {{ ! grep -q poison; }}")
    time.sleep(1)
    shell("mkdir in/poison; sync .", point)
    wait_until("it has failed", got.exists)
    cluster.watch(name="h", start="now")
    shell("mkdir in/good; sync .", point)
    wait_until("the hook has gone on", lambda: "good" in got.read_text())


def verify_names_a_truncated_open_log(cluster):
    point, logger = start(cluster, backup_every="4s")
    wait_until("there are two logs", lambda: logger.files("*.log"))
    shell("mkdir in/late", point)
    settle(cluster, logger)
    logger.kill()
    open_log, = logger.files("*.open")
    data = open_log.read_bytes()
    open_log.write_bytes(data[:len(data) // 3])
    done = cluster.backup_verify.attempt(logger.data)
    assert open_log.name in done.stdout + done.stderr, done


CASES = [a_write_blames_no_other_user, a_hard_link_hides_no_change, quiet_loses_no_write, a_period_within_a_gap_shows_it,
         long_paths_flush_no_audit_log, verify_names_a_truncated_open_log, a_running_hook_obeys_from_now]
