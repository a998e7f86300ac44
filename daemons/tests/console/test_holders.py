"""Who holds a file, and how the console spells IDs."""
import re
import subprocess

from console_cluster import running
from playwright.sync_api import expect
from viewer import LOOKS


def lock(path):
    return running(subprocess.Popen(["flock", "--no-fork", path, "sleep", "1d"]))


def test_a_lock_leads_to_its_holder_and_its_waiter(cluster, operator):
    operator.open("Files")
    operator.follow("db")
    operator.follow("base")
    holder, waiter = operator.row("holds an exclusive flock lock"), operator.row("waits for an exclusive flock lock")
    with lock(cluster.point / "db/base"):
        expect(holder).to_contain_text(str(cluster.point))
        with lock(cluster.quiet_mount / "db/base"):
            expect(waiter).to_contain_text(str(cluster.quiet_mount))
            operator.check("holders", LOOKS)
            operator.follow(re.compile("^session "), holder)
            operator.sees("Files of session")
            expect(holder).to_contain_text("/db/base")
            expect(waiter).to_contain_text(str(cluster.quiet_mount))
            operator.check("session", LOOKS)
        operator.follow("All sessions")
        expect(holder).to_have_count(0)
        operator.follow("Files", operator.row(str(cluster.point)))
        expect(holder).to_have_count(1)
    expect(holder).to_have_count(0)


def test_a_slice_is_spelled_as_on_its_disks(cluster):
    first = cluster.api.get("files", path="/db/base")["slices"][0]["slice"]
    assert list(cluster.data.glob(f"chunk-*/store/parts/{first}-*.part"))
    assert cluster.file_find(first) == "/db/base\n"
