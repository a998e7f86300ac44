"""The metalogger's state and the audit search, on a cluster of their own."""
import json
import os
import re

import pytest
from console_cluster import HOSTILE_NAMES, SECRET, Api, ConsoleCluster, running, wait_until
from playwright.sync_api import expect
from test_rights import routes
from viewer import LOOKS

FOR_AUDITORS = "login metaloggers openapi.json security/audit/search".split()
SHOWN_NAMES = [name.decode() for name in HOSTILE_NAMES if name.isascii()] + [r"line\x0abreak\xff\x5c"]


class LoggedCluster(ConsoleCluster):
    def fill(self):
        wait_until("the archive has begun", lambda: any(one["archive_start_time"] for one in self.api.get("metaloggers")["metaloggers"]))
        for name in "odd", "many":
            (self.point / name).mkdir()
        for number in range(60):
            (self.point / f"many/{number}").mkdir()
        for name in HOSTILE_NAMES:
            (self.point / "odd" / os.fsdecode(name)).write_text("text")
        (self.point / "draft").write_text("text")
        (self.point / "draft").rename(self.point / SECRET)
        (self.point / SECRET).unlink()
        wait_until("the removal is logged", lambda: self.api.get("security/audit/search", path=f"/{SECRET}", operations="remove")["items"])


@pytest.fixture(scope="module")
def cluster(pytestconfig):
    os.environ["no_proxy"] = "*"
    with LoggedCluster(pytestconfig.option.binary) as own:
        own.start(servers=1, chunks=2, metalogger=True)
        own.sign_in()
        own.fill()
        yield own


def open_search(viewer, query=""):
    """Waits for the sign-in first, which a new address would cut short."""
    viewer.open("Events")
    viewer.page.goto(f"{viewer.url}/events/audit?{query}")


def search(viewer, **fields):
    for name, value in fields.items():
        viewer.main.locator(f"[name={name}]").fill(value)
    viewer.main.get_by_role("button", name="Search").click()


def test_an_operator_finds_who_removed_a_file(operator):
    operator.open("Events")
    operator.follow("Audit log")
    operator.sees(f"/draft→/{SECRET}")
    operator.check("audit", LOOKS)
    operator.main.get_by_label("Kind").select_option("remove")
    search(operator, path=f"/{SECRET}", uid="0", since="2020-01-01T00:00")
    lines = operator.main.locator(".log tbody tr")
    expect(lines).to_have_text([re.compile(f"remove.*uid 0/{SECRET}"), re.compile("gap.*the feed begins")])
    search(operator, until="2021-01-01T00:00")
    operator.sees("No line matches")
    search(operator, path="relative")
    operator.sees("begin it with")


def test_pages_neither_skip_nor_repeat_a_line(cluster, operator):
    open_search(operator, "path=/many&operations=create")
    paths = operator.main.locator(".log .parts .name")
    # The last line is the gap with which each feed begins.
    expected = [f"/many/{number}" for number in reversed(range(60))] + ["/many", "/"]
    expect(paths).to_have_text(expected[:50])
    operator.follow("Older lines")
    expect(paths).to_have_text(expected[50:])


def test_an_auditor_sees_hostile_names_as_text_and_nothing_else(cluster, visit):
    auditor = visit(cluster.link("auditor/carl"))
    search(auditor, path="/odd")
    for name in SHOWN_NAMES:
        auditor.sees(f"/odd/{name}")
    expect(auditor.page.locator(".pages a")).to_have_count(1)
    auditor.check("auditor", LOOKS)
    auditor.follow(f"/odd/{SHOWN_NAMES[-1]}")
    expect(auditor.row("onerror")).to_have_count(0)
    auditor.sees(SHOWN_NAMES[-1])
    api = Api(cluster.link("auditor/carl"))
    for method, path in set(routes(cluster)) - {("DELETE", "login")}:
        assert api.send(method, path).status_code == (200 if method == "GET" and path in FOR_AUDITORS else 403), (method, path)
    cluster.credential_revoke("auditor/carl", yes=True)
    auditor.sees("was revoked")


def test_a_reader_sees_the_metalogger_but_no_line(cluster, visit):
    api = Api(cluster.link("reader/anna"))
    assert api.send("GET", "security/audit/search").status_code == 403
    assert SECRET not in json.dumps([api.get("status"), api.get("metaloggers")])
    reader = visit(cluster.link("reader/anna"))
    reader.open("Metadata")
    expect(reader.row("running")).to_have_count(1)
    reader.open("Events")
    expect(reader.main.get_by_role("link", name="Audit log")).to_have_count(0)
    open_search(reader)
    reader.sees("needs the sign-in of an operator or an auditor")


def test_a_named_cursor_shows_its_lag_until_it_is_forgotten(cluster, operator):
    open_search(operator, "path=/odd")
    with running(cluster.spawn(cluster.watch.line("/", name="thumbs", exec="false"))):
        operator.sees("thumbs")
        (cluster.point / "waits").mkdir()
        expect(operator.row("thumbs")).to_contain_text(re.compile(r"\d s$"))
    cluster.watch(name="thumbs", forget=True)
    expect(operator.row("thumbs")).to_have_count(0)


def test_a_dead_metalogger_is_shown_until_it_returns(cluster, operator):
    operator.open("Metadata")
    operator.sees(re.compile(r"mooseng cluster restore DIRECTORY --at 20[-\d]+T[\d:.]+Z"))
    operator.check("metaloggers", LOOKS)
    with cluster.killed("metalogger"):
        operator.sees("has been silent for")
        expect(operator.row("silent")).to_have_count(1)
        operator.check("metalogger-silent")
        assert "none runs" in cluster.api.send("GET", "security/audit/search").text
        wait_until("the leader logs it", lambda: any(one["kind"] == "metalogger_silent" for one in cluster.api.get("cluster/events")["items"]))
    expect(operator.row("running")).to_have_count(1)
