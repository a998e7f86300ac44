"""What keeps an operator from mistakes. These tests remove servers, so they have a cluster of their own."""
import os
import re

import pytest
from console_cluster import ConsoleCluster, wait_until
from playwright.sync_api import expect
from viewer import LOOKS


def holders(cluster):
    return [part["server"] for part in cluster.file_show.json("/file")["slices"][0]["parts"]]


@pytest.fixture(scope="module")
def cluster(pytestconfig):
    """Five voters, so that one group can lose its quorum alone. Its only file has two copies."""
    os.environ["no_proxy"] = "*"
    with ConsoleCluster(pytestconfig.option.binary) as own:
        own.start(servers=5, groups=2, chunks=3, lost_after="1h")
        own.sign_in()
        own.wait_until_healthy()
        with open(own.point / "file", "wb", buffering=0) as file:
            file.write(bytes(1 << 20))
            os.fsync(file.fileno())
        yield own


def refused(operator, button, why):
    """Returns the dialog, which is still open."""
    operator.main.get_by_role("button", name=button, exact=True).click()
    dialog = operator.page.get_by_role("dialog")
    dialog.locator("button.primary").click()
    expect(dialog.get_by_role("alert")).to_contain_text(why)
    return dialog


def test_cold_benchmarks_come_with_a_warning(operator):
    operator.open("Benchmarks")
    operator.page.get_by_role("button", name="Start a benchmark").click()
    dialog = operator.page.get_by_role("dialog")
    dialog.locator("[name=read]").check()
    expect(dialog.locator(".notice")).to_contain_text("drop the kernel's caches")
    operator.check("cold-benchmarks")
    dialog.locator("[name=read]").uncheck()
    expect(dialog.locator(".notice")).to_have_count(0)


def test_the_tolerance_is_shown_and_an_unsafe_maintenance_needs_force(cluster, operator):
    operator.sees("All data survive the loss of any 1 chunk server, but of no disk, host or rack")
    operator.open("Data")
    expect(operator.row("All data").get_by_role("cell")).to_have_text(["All data", "1", "0", "0", "0"])
    operator.check("tolerance", LOOKS[1:3])
    first, second = holders(cluster)
    cluster.api.ok("POST", "disk/maintenance", json={"disk": first, "time": "30m"})
    operator.open("Servers")
    operator.follow(f"chunk/{second}")
    dialog = refused(operator, "Start maintenance", "data in copies=2 would become unreadable")
    dialog.get_by_role("checkbox").check()
    dialog.locator("button.primary").click()
    operator.sees("It is in maintenance")
    for server in first, second:
        cluster.api.ok("POST", "disk/maintenance", json={"disk": server, "time": "off"})


def test_a_server_is_retired_and_a_host_replaced(cluster, operator):
    server = holders(cluster)[0]
    operator.open("Servers")
    operator.follow(f"chunk/{server}")
    assert operator.act("Replace host")[:2] == ["host", "join"]
    assert f"a replacement of host {server - 100}" in [token["admits"] for token in cluster.api.get("token/ls")["tokens"]]
    refused(operator, "Retire", "still holds parts")
    operator.check("retire")
    operator.page.keyboard.press("Escape")
    operator.act("Drain")
    operator.sees("It is drained")
    operator.check("drained", LOOKS[1:3])
    assert operator.act("Retire") == ["disk", "rm", str(server)]
    expect(operator.row("chunk/")).to_have_count(2)


def test_partial_sums_are_not_shown_as_totals(cluster, operator):
    cluster.group_place(2, on="3,4,5")
    operator.open("Data")
    total = operator.main.locator(".figure").first
    expect(total).to_contain_text(re.compile("1 MiBin [1-9]"))
    with cluster.killed("meta-4", "meta-5"):
        expect(total).to_have_text("Data–not counted")
        operator.sees("No answer from group 2, so the totals are unknown")
        operator.check("partial-sums")
        wait_until("no server has a sum", lambda: all(one["part_bytes"] is None for one in cluster.api.get("servers")["servers"]))
