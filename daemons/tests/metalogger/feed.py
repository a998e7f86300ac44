"""The change feed: a copy that follows it equals the tree, each kind of change has its events, and they come soon."""
import ctypes
import json
import os
import shutil
import subprocess
import time

from four_groups import shell, write
from common import FILES
from harness import run

AT_FDCWD, RENAME_EXCHANGE = -100, 2
GIT = "git -c user.name=a -c user.email=a@b -c gc.auto=0"


def exchange(one, other):
    assert ctypes.CDLL(None).renameat2(AT_FDCWD, bytes(one), AT_FDCWD, bytes(other), RENAME_EXCHANGE) == 0


class Watch:
    def __init__(self, cluster):
        self.cluster, self.marks = cluster, 0
        self.process = subprocess.Popen(cluster.watch.line("/", json=True, start="oldest"), stdout=subprocess.PIPE)
        cluster.callback(self.process.kill)

    def events_until(self, op, path):
        events = []
        for event in map(json.loads, self.process.stdout):
            if (event["op"], event.get("path")) == (op, path):
                return events
            events.append(event)
        raise AssertionError("`watch` has ended")

    def catch_up(self):
        """The events so far. A mark follows the changes of one group only, so the others get two seconds."""
        run("sync", self.cluster.point)
        time.sleep(2)
        self.marks += 1
        mark = self.cluster.point / f"mark-{self.marks}"
        mark.mkdir()
        mark.rmdir()
        return [event for event in self.events_until("remove", f"/{mark.name}") if "/mark-" not in event["path"]]


class Copy:
    """Takes each event literally. It reads from the mount only the files that an event has named."""

    def __init__(self, root):
        self.top, self.inodes = root / "copy", root / "inodes"
        self.top.mkdir()
        self.inodes.mkdir()

    def follow(self, events, source):
        changed = set()
        for event in events:
            op, path, inode = event["op"], self.top / event["path"][1:], self.inodes / event.get("inode", "")
            assert op != "gap", event
            if op in ("create", "link") and event["kind"] == "directory":
                path.mkdir()
            elif op in ("create", "link"):
                inode.touch()
                os.link(inode, path)
            elif op == "remove":
                path.rmdir() if event["kind"] == "directory" else path.unlink()
            elif op == "rename":
                assert not path.exists(), event
                (self.top / event["from"][1:]).rename(path)
            elif op == "write":
                assert path.samefile(inode), event
                changed.add(inode.stat().st_ino)
        for path in self.top.rglob("*"):
            if path.stat().st_ino in changed:
                shutil.copyfile(source / path.relative_to(self.top), path)


def a_copy_follows_the_feed(cluster):
    """Two mounts work, while leaders die, slots move, and the metalogger is killed."""
    points = cluster.start(), cluster.mount(name="second")
    logger, source = cluster.metalogger(), cluster.root / "source"
    for number in range(FILES):
        path = source / f"{number % 7}/{number % 31}/f{number}"
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(os.urandom(number * 37 % 20_000))
    shell("ln 1/1/f1 hard; tar cf ../source.tar .", source)
    logger.catch_up("events")
    watch, copy = Watch(cluster), Copy(cluster.root)
    first, *events = watch.catch_up()
    assert first["op"] == "gap" and not events, (first, events)
    ids = []
    for script in (
        f"mkdir $T; cd $T; tar xf {cluster.root}/source.tar; git init -qb old; git add .; {GIT} commit -qm old",
        f"cd $T; git checkout -qb new; mv 0 1/moved; rm -rf 2; for f in 3/*/*; do echo new >> $f; done; "
        f"git add -A; {GIT} commit -qm new",
        "cd $T; git checkout -q old; for f in 4/*/*; do mv $f 5/; done",
        "cd $T; rm -rf .git 3 5",
    ):
        with cluster.faults():
            work = [
                subprocess.Popen(["bash", "-ec", f"T=tree-{number}; {script}; sync {point}"], cwd=point)
                for number, point in enumerate(points)
            ]
            while True:
                time.sleep(0.5)
                logger.restart()
                if all(process.poll() is not None for process in work):
                    break
                time.sleep(4)
            assert [process.returncode for process in work] == [0, 0]
        logger.catch_up("events")
        events = watch.catch_up()
        ids += [event["id"] for event in events]
        copy.follow(events, points[0])
        run("diff", "-r", points[0], copy.top)
    assert len(ids) == len(set(ids))


def each_change_has_its_events(cluster):
    point = cluster.start()
    cluster.metalogger().catch_up("events")
    watch = Watch(cluster)
    watch.catch_up()

    def check(expected):
        events = watch.catch_up()
        assert all(event.get("uid", 0) == 0 and event["principal"].startswith("operator/") for event in events), events
        fields = "op", "from", "path", "links", "exchange"
        found = [" ".join(str(event[field]) for field in fields if field in event) for event in events]
        assert found == expected, found

    shell("mkdir d; echo a > a", point)
    check(["create /d", "create /a", "write /a"])
    shell("ln a d/b; ! mkdir d; ! rmdir d; flock a cat a", point)
    check(["link /d/b 2"])
    shell("ln -s a s; mv s d/b", point)
    check(["create /s", "remove /d/b 1", "rename /s /d/b"])
    exchange(point / "a", point / "d")
    (point / "d").chmod(0o600)
    check(["rename /a /d True", "attributes /d"])
    unnamed = os.open(point, os.O_TMPFILE | os.O_WRONLY)
    os.write(unnamed, b"data")
    os.fsync(unnamed)
    os.link(f"/proc/self/fd/{unnamed}", "t", dst_dir_fd=os.open(point, os.O_RDONLY))
    check(["create /t", "write /t"])
    (point / "t").unlink()
    os.write(unnamed, b"more")
    os.close(unnamed)
    check(["remove /t 0"])


def an_event_arrives_within_a_second(cluster):
    point = cluster.start()
    cluster.metalogger().catch_up("events")
    watch, delays = Watch(cluster), []
    watch.catch_up()
    for number in range(21):
        time.sleep(number % 5 * 0.07)
        write(point / str(number), b"data")
        began = time.monotonic()
        watch.events_until("write", f"/{number}")
        delays.append(time.monotonic() - began)
    print(f"from fsync to `watch`: {sorted(delays)[10]:.3f} s in the median, {max(delays):.3f} s at most")
    assert sorted(delays)[10] < 1, delays


def events_go_on_after_a_gap(cluster):
    """The events lose their place in the archive. Later ones have the right paths again."""
    point = cluster.start()
    logger = cluster.metalogger()
    logger.catch_up("events")
    watch = Watch(cluster)
    watch.catch_up()
    logger.kill()
    shell("mkdir unseen; sync .", point)
    backup = logger.files("*.backup")[-1]
    data = backup.read_bytes()
    backup.write_bytes(data[:-9] + bytes([data[-9] ^ 1]) + data[-8:])
    logger.start()
    assert not watch.events_until("gap", "/")
    (point / "unseen/seen").mkdir()
    assert [event["path"] for event in watch.catch_up()] == ["/unseen/seen"]


CASES = [a_copy_follows_the_feed, each_change_has_its_events, an_event_arrives_within_a_second, events_go_on_after_a_gap]
