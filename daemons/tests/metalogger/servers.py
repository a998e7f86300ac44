"""The metadata servers: they keep entries for an absent metalogger, list a dead one, and limit the two roles."""
import os

from archive import check_complete, report
from harness import wait_until


def servers_keep_unfetched_entries(cluster):
    """The writes exceed the journal between two Raft snapshots, but not what a server keeps."""
    point = cluster.start()
    logger = cluster.metalogger(no_feed=True)
    logger.catch_up()
    logger.kill()
    snapshots = lambda: set(cluster.root.glob("data/meta-*/group-*/*"))
    before = snapshots()
    with (point / "log").open("wb", buffering=0) as file:
        for _ in range(3_000):
            os.pwrite(file.fileno(), os.urandom(60_000), 0)
            os.fsync(file.fileno())
    wait_until("the servers have compacted their logs", lambda: len(before - snapshots()) >= 3)
    logger.start()
    check_complete(cluster, logger)


def a_dead_metalogger_is_listed_until_it_is_revoked(cluster):
    cluster.start()
    logger = cluster.metalogger(no_feed=True)
    report(cluster)
    logger.kill()
    for server in 1, 2, 3:
        cluster.signal_servers(f"meta-{server}")
    states = lambda: [(one["name"], one["state"]) for one in cluster.status_json().get("metaloggers") or ()]
    wait_until("it is silent", lambda: states() == [("logger", "silent")])
    cluster.credential_revoke("metalogger/logger", yes=True)
    wait_until("status is quiet", cluster.cluster_status.succeeds)
    assert states() == []


def the_two_roles_can_do_nothing_else(cluster):
    cluster.start()
    auditor, logger = cluster.credential("auditor/eva"), cluster.credential("metalogger/one")
    for credential in auditor, logger:
        cluster.trash_ls.check_refused("may not", "/", credential=credential)
        cluster.session_ls.check_refused("may not", credential=credential)
        cluster.group_create.check_refused("may not", credential=credential)
        cluster.token_create.check_refused("may not", "operator/eva", credential=credential)
        cluster.snapshot_create.check_refused("may not", "/", "one", credential=credential)


CASES = [servers_keep_unfetched_entries, a_dead_metalogger_is_listed_until_it_is_revoked, the_two_roles_can_do_nothing_else]
