"""Quotas of users and groups."""
import os
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor

from four_groups import MIB, shell
from harness import run, wait_until

ANNA, STAFF = 4_711, 4_712
# After this time, all groups know a limit and its use.
DELAY_SECONDS = 2


def as_anna(script, directory):
    """Returns whether the script fits the quotas. No other error may end it."""
    done = subprocess.run(["bash", "-ec", script], cwd=directory, user=ANNA, group=STAFF, extra_groups=[],
                          env=os.environ | {"LC_ALL": "C"}, capture_output=True, text=True)
    assert done.returncode == 0 or "quota exceeded" in done.stderr, done
    return done.returncode == 0


def reported(cluster, **owner):
    report = cluster.quota_show.json(**owner or {"user": ANNA})
    return report["bytes"]["used"], report["inodes"]["used"]


def found(point):
    inodes = [line.split() for line in set(run("find", point, "-user", str(ANNA), "-printf", "%i %y %s\\n").splitlines())]
    return sum(int(size) for _, kind, size in inodes if kind != "d"), len(inodes)


def limit(cluster, **flags):
    cluster.quota_set(**flags)
    time.sleep(DELAY_SECONDS)


def homes(point):
    """Returns a directory in each of the four groups."""
    by_group = {}
    for number in range(200):
        path = point / f"home-{number}"
        path.mkdir()
        path.chmod(0o777)
        by_group[os.getxattr(path, "system.mooseng.inode")[-8:]] = path
        if len(by_group) == 4:
            return list(by_group.values())
    raise AssertionError(by_group)


def user_quota(cluster):
    """A user unpacks archives in all groups until EDQUOT. The limit is far enough for write-behind at first."""
    point = cluster.start()
    shell("""mkdir tree; for n in $(seq 60); do head -c $((n * n * 30)) /dev/urandom > tree/$n; done
             ln tree/9 tree/hard; ln -s 9 tree/soft; tar cf tree.tar tree; chmod 644 tree.tar""", cluster.root)
    places = homes(point)
    limit(cluster, user=ANNA, bytes="80MiB")
    unpack = f"for n in $(seq 100); do mkdir $n; tar xf {cluster.root}/tree.tar -C $n; done"
    with cluster.faults(), ThreadPoolExecutor(4) as pool:
        assert not any(list(pool.map(lambda place: as_anna(unpack, place), places)))
    shell("sync . || sync .", point)
    wait_until("find sums to the reported use", lambda: reported(cluster) == found(point))
    used, _ = reported(cluster)
    print(f"{used / MIB:.1f} MiB with a limit of 80 MiB")
    assert used > 79 * MIB and reported(cluster, group=STAFF) == reported(cluster)
    time.sleep(DELAY_SECONDS)
    for place in places:
        assert not as_anna("truncate -s 2M more", place)
        shell(f"head -c 2M /dev/zero > of-root; ! chown {ANNA} of-root", place)
    assert as_anna("rm -rf home-*/[0-9]* home-*/more", point)
    wait_until("the trash does not count", lambda: reported(cluster) == (0, 0))
    assert cluster.status_json()["trash"]["files"] > 0
    assert all(as_anna("truncate -s 10M more", place) for place in places)
    cluster.fsck()


def group_quota(cluster):
    point = cluster.start()
    first, second, *_ = homes(point)
    cluster.quota_set.check_refused("above its hard limit", group=STAFF, inodes=1, soft_inodes=2)
    cluster.quota_set.check_refused("does not know that name", group="no-such-group", inodes=1)
    limit(cluster, group=STAFF, bytes="8MiB")
    # A removal makes space at once, even in another group.
    assert as_anna(f"head -c 6M /dev/zero > old; sleep 2; rm old; dd if=/dev/zero of={second}/new bs=6M count=1 conv=fsync", first)
    assert not as_anna("exec 3< new; rm new; truncate -s 6M sparse", second)
    assert as_anna("dd if=/dev/zero of=sparse bs=1M count=1 conv=fsync; truncate -s 2M sparse", second)
    limit(cluster, group=STAFF, bytes="1MiB")
    assert [as_anna(f"dd if=/dev/zero of=sparse bs=1M count=1 seek={at} conv=notrunc,fsync", second) for at in (0, 1)] == [True, False]
    limit(cluster, group=STAFF, bytes="none", soft_inodes=1, grace="1h")
    assert as_anna("touch a b", first)
    wait_until("status counts the group", lambda: cluster.status_json()["owners_over_limit"] == 1)
    limit(cluster, group=STAFF, grace="1s")
    assert not any(as_anna("mkdir c", place) for place in (first, second))
    assert [row["group"] for row in cluster.quota_ls.json(groups=True)["quotas"]] == ["root", str(STAFF)]
    cluster.quota_rm(group=STAFF)
    wait_until("the quota has ended", lambda: as_anna("mkdir c", second))


CASES = [user_quota, group_quota]
