"""Each reading action gives the same JSON as a command and as a route."""
import json

from console_cluster import wait_until

FILE = {"path": "/parity/file"}
DIRECTORY = {"path": "/parity"}
# By route. The other actions need no argument.
ARGUMENTS = {
    "class/show": FILE, "disk/label": {"disk": 101}, "disk/ok-to-stop": {"disks": 101}, "export/keys": {"name": "missing"},
    "file/du": DIRECTORY, "file/holders": FILE, "file/show": FILE, "host/label": {"host": 1}, "host/ok-to-stop": {"hosts": 101},
    "quota/show": DIRECTORY, "snapshot/diff": DIRECTORY | {"old": "one", "new": "two"}, "trash/ls": DIRECTORY, "trash/show": DIRECTORY,
    "volume/set": {"volume": 1}, "volume/verify": {"volume": 1},
}
# This cluster has no federation and no broker, so both ways must give the same error.
REFUSED = "export/keys region/ls volume/conflict/ls volume/ls volume/set volume/verify".split()
# They change between two calls.
FIGURES = ("_ms", "free_bytes", "used_bytes", "memory_bytes", "load", "applied", "commit", "last_index", "state_hash")


def steady(value):
    if isinstance(value, dict):
        return {key: None if key.endswith(FIGURES) else steady(one) for key, one in value.items()}
    return [steady(one) for one in value] if isinstance(value, list) else value


def check_numbers(value):
    """JavaScript rounds larger ones."""
    assert not isinstance(value, int) or value < 2**53, value
    for one in value.values() if isinstance(value, dict) else value if isinstance(value, list) else ():
        check_numbers(one)


def test_each_reading_action_is_the_same_both_ways(cluster):
    top = cluster.point / "parity"
    top.mkdir()
    cluster.snapshot_create("/parity", "one")
    (top / "file").write_bytes(bytes(200_000))
    (top / "removed").write_text("x")
    cluster.execute(["sync", top / "file", top / "removed", cluster.point])
    (top / "removed").unlink()
    cluster.execute(["sync", cluster.point])
    cluster.snapshot_create("/parity", "two")
    cluster.quota_set("/parity", inodes=10)
    own = lambda: [one["session"] for one in cluster.session_ls.json()["sessions"] if one["mount_point"] == str(cluster.point)]
    session = wait_until("the mount is listed", own)[0]
    arguments = ARGUMENTS | {"cluster/session/show": {"session": session}, "file/find": {"id": (top / "file").stat().st_ino}}
    paths = cluster.api.get("openapi.json")["paths"]
    routes = [path.removeprefix("/api/v1/") for path, methods in paths.items() if methods.get("get", {}).get("operationId", "").startswith("get_")]
    assert len(routes) > 30
    for route in routes:
        given = arguments.get(route, {})
        response = cluster.api.send("GET", route, params=given)
        assert response.ok == (route not in REFUSED), (route, response.text)
        check_numbers(response.json())

        def is_same():
            body = cluster.api.send("GET", route, params=given).json()
            printed = cluster.run_printed.attempt(*route.split("/"), *given.values(), json=True).stdout
            if "items" in body:
                return body["items"] and body["items"] == [json.loads(line) for line in printed.splitlines()]
            return steady(body) == steady(json.loads(printed))

        wait_until(f"{route} is the same both ways", is_same)
    assert cluster.api.get("cluster/capacity").keys() == cluster.cluster_capacity.json().keys()
    assert cluster.api.get("cluster/top").keys() == cluster.cluster_top.json().keys()
    cluster.quota_rm("/parity")
    for name in "one", "two":
        cluster.snapshot_rm("/parity", name, yes=True)
