"""Who may call which route, and what strange requests do. The routes come from the API's own description."""
import json
import re
import subprocess
import sys

import requests
from console_cluster import SECRET, Api, wait_until
from playwright.sync_api import expect

FOR_READERS = """class/ls cluster/capacity cluster/events cluster/group/ls cluster/session/ls cluster/top debug/trace disk/ls host/ls
    live login metaloggers openapi.json series servers slots status""".split()
# These would end the cluster that the other tests share, or wait for a region.
NOT_FUZZED = "^post_(host_rm|disk_rm|region_|volume_|security_|cluster_(group|slot|upgrade)_(create|split|rm|place|move|finish)|config_)"


def routes(cluster):
    paths = cluster.api.get("openapi.json")["paths"]
    found = {(method.upper(), re.sub(r"\{\w+\}", "101", path[len("/api/v1/"):])) for path in paths for method in paths[path]}
    assert len(found) > 40
    return sorted(found - {("POST", "login")})


def test_no_route_answers_without_a_sign_in(cluster):
    revoked, signed_out = Api(cluster.link("operator/eve")), Api(cluster.link())
    signed_out.ok("DELETE", "login")
    cluster.credential_revoke("operator/eve", yes=True)
    wait_until("the console knows of the revocation", lambda: "revoked" in revoked.send("GET", "login").text)
    unused_link = cluster.link().split("#")[1]
    for token in None, "0" * 32, unused_link, revoked.token, signed_out.token:
        for method, path in routes(cluster):
            headers = {"Authorization": f"Bearer {token}"} if token else {}
            response = requests.request(method, f"{cluster.api.url}/api/v1/{path}", headers=headers, json={})
            assert response.status_code == 401, (method, path)


def test_a_link_works_once(cluster, visit):
    viewer = visit(cluster.first_link)
    viewer.sees("The link was used")
    viewer.check("sign-in")


def test_a_reader_changes_nothing_and_sees_no_file_name(cluster):
    reader = Api(cluster.link("reader/anna"))
    with cluster.load(), cluster.slow_disk("chunk-101"):
        wait_until("a slow call names the file", lambda: SECRET in cluster.debug_trace(limit=100))
    cluster.api.ok("POST", "class/set", json={"path": f"/home/{SECRET}.db", "class": "copies=2"})
    wait_until("the action is recorded", lambda: reader.get("cluster/events", text="ran class set class=copies=2 on inode")["items"])
    for method, path in set(routes(cluster)) - {("DELETE", "login"), ("GET", "live")}:
        response = reader.send(method, path, params={"limit": 255})
        assert response.status_code == (200 if method == "GET" and path in FOR_READERS else 403), (method, path)
        assert SECRET not in response.text, path
    slow = cluster.debug_trace(limit=100, credential=cluster.credential("reader/anna"))
    assert "inode " in slow and SECRET not in slow


def test_a_reader_has_no_buttons_and_a_revocation_ends_the_live_page(cluster, visit):
    reader = visit(cluster.link("reader/ben"))
    for name in "Overview", "Data", "Metadata", "Regions", "Performance", "Clients", "Events", "Servers":
        reader.open(name)
        expect(reader.main.locator("[aria-busy], button, .notice.error")).to_have_count(0)
    # This page uses only the WebSocket.
    cluster.credential_revoke("reader/ben", yes=True)
    reader.sees("was revoked")


def test_a_change_that_cannot_be_undone_needs_yes(cluster):
    snapshot = {"path": "/vm", "name": "asked"}
    cluster.api.ok("POST", "snapshot/create", json=snapshot)
    refusal = cluster.api.send("POST", "snapshot/rm", json=snapshot)
    assert (refusal.status_code, refusal.json()["error"]["code"]) == (409, "unconfirmed")
    refusal = cluster.snapshot_rm.attempt(*snapshot.values(), json=True)
    assert (refusal.returncode, json.loads(refusal.stdout)["error"]["code"]) == (1, "unconfirmed")
    effect = cluster.api.ok("POST", "snapshot/rm", json=snapshot | {"dry_run": True, "yes": True})
    assert effect == cluster.snapshot_rm.json(*snapshot.values(), dry_run=True) and "for good" in effect["effect"]
    cluster.api.ok("POST", "snapshot/rm", json=snapshot | {"yes": True})


def test_a_parameter_reaches_nothing_on_the_consoles_computer(cluster):
    assert cluster.api.send("GET", "file/du", params={"path": cluster.point}).status_code == 404
    token = cluster.root / "token"
    token.write_text(cluster.api.ok("POST", "token/create", json={"principal": "reader/dora"})["token"])
    assert cluster.api.send("POST", "token/rm", json={"token": f"@{token}"}).status_code == 400
    cluster.token_rm(f"@{token}")


def test_schemathesis_finds_no_error(cluster, pytestconfig, tmp_path):
    (tmp_path / "openapi.json").write_text(json.dumps(cluster.api.get("openapi.json")))
    checks = "not_a_server_error,status_code_conformance,content_type_conformance,response_schema_conformance,ignored_auth"
    effort = ["--phases=examples,coverage,fuzzing", "--max-examples=100"]
    if not pytestconfig.option.long:
        effort = ["--phases=examples,fuzzing", "--max-examples=5", "--seed=1"]
    command = [f"{sys.prefix}/bin/schemathesis", "run", "openapi.json", f"--url={cluster.api.url}", f"--checks={checks}", *effort]
    command += [f"--header=Authorization: Bearer {cluster.api.token}", f"--exclude-operation-id-regex=^sign_out$|{NOT_FUZZED}"]
    subprocess.run([*command, "--request-timeout=120", "--suppress-health-check=all"], cwd=tmp_path, check=True)


def test_a_taken_name_of_a_class_needs_yes(cluster):
    for _ in range(2):
        cluster.class_create("taken", "copies=3")
    cluster.class_create.check_refused("--yes", "taken", "copies=2")
    assert "copies=3" in cluster.class_create.json("taken", "copies=2", dry_run=True)["effect"]
    assert "redefined" in cluster.class_create("taken", "copies=2", yes=True)


def test_an_error_has_the_code_of_its_cause(cluster):
    def code(*words):
        done = cluster.run_printed.attempt(*words, json=True)
        return done.returncode, json.loads(done.stdout)["error"]["code"]

    reader = f"--credential={cluster.credential('reader/carl')}"
    for line in "token ls", "file du /", "cluster confirm --yes":
        assert code(*line.split(), reader) == (1, "denied"), line
    for line in "cluster session evict 999999", "disk maintenance 999 1m", "disk rm 999 --dry-run", "cluster group rm 9":
        assert code(*line.split()) == (1, "not_found"), line
    assert code("disk", "ok-to-stop", "1") == (3, "not_found")
    assert code("snapshot", "rm") == (2, "usage")
    assert code("cluster", "confirm") == (1, "unconfirmed")
    for method, path, request in ("GET", "snapshot/rm", {}), ("POST", "snapshot/rm", {"data": "{"}), ("GET", "cluster/events?limit=x", {}):
        assert cluster.api.send(method, path, **request).json()["error"]["code"] == "usage", path
