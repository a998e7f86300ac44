"""The trash and snapshots on the pages Files and Data."""
import json
import shlex
import shutil
import time

from console_cluster import SECRET, Api, wait_until
from harness import run
from playwright.sync_api import expect
from viewer import LOOKS

# A younger file skips the trash.
FILE_AGE_SECONDS = 6
# Readers get this from the WebSocket too.
LIVE_SLICES = "import('/state.js').then(({ state }) => JSON.stringify(state.live.slices))"


def card(viewer, title):
    return viewer.main.locator("section").filter(has=viewer.page.get_by_role("heading", name=title, exact=True))


def restore(cluster, viewer, row):
    """Runs the command that the row's dialog shows."""
    row.get_by_role("button", name="Restore").click()
    dialog = viewer.page.get_by_role("dialog")
    dialog.locator("[name=point]").fill(str(cluster.point))
    cluster.run_printed(*shlex.split(dialog.locator("code").inner_text())[1:])
    dialog.get_by_role("button", name="Close").click()


def test_a_removed_tree_comes_back_and_a_reader_sees_no_name(cluster, operator):
    top = cluster.point / SECRET
    (top / "2026").mkdir(parents=True)
    for name in "2026/march.csv", "notes.txt", "staff.db":
        (top / name).write_text(name)
    run("sync", cluster.point)
    operator.open("Files")
    operator.follow(SECRET)
    operator.sees("staff.db")
    trash, snapshots, changes = (card(operator, title) for title in ("Trash", "Snapshots", "Changes"))
    command = operator.act("Set retention", time="7d")
    expect(trash).to_contain_text("for 7 days")
    cluster.run_printed(*command)
    operator.act("Create snapshot", name=f"{SECRET}-run")
    time.sleep(FILE_AGE_SECONDS)
    shutil.rmtree(top / "2026")
    (top / "notes.txt").rename(top / "<img src=x>")
    (top / "staff.db").write_text("changed")
    run("sync", cluster.point)
    command = operator.act("Set schedule", keep="30d=1")
    expect(snapshots).to_contain_text("scheduled")
    cluster.run_printed(*command)
    operator.follow("Compare")
    for path, change in {"2026/march.csv": "removed", "<img src=x>": "added", "staff.db": "modified"}.items():
        expect(changes.get_by_role("row").filter(has_text=path)).to_contain_text(change)
    operator.follow("2026", trash)
    expect(trash).to_contain_text("march.csv")
    operator.check("history", [LOOKS[0], LOOKS[-1]])

    restore(cluster, operator, trash)
    assert (top / "2026/march.csv").read_text() == "2026/march.csv"
    restore(cluster, operator, operator.row(f"{SECRET}-run"))
    clone = cluster.point / f"{SECRET}-{SECRET}-run"
    assert (clone / "staff.db").read_text() == "staff.db"
    operator.follow("Trash", trash)
    command = operator.act("Purge")
    expect(trash).to_contain_text("It is empty")
    assert cluster.run_printed(*command, yes=True) == "purged 0 names\n"

    reader = Api(cluster.link("reader/anna"))
    wait_until("the actions are recorded", lambda: reader.get("cluster/events", kind="console_action", text="ran trash purge")["items"])
    wait_until("a reader sees the totals", lambda: (reader.get("cluster/capacity")["kept"] or {}).get("snapshots") == 2)
    for route, parameters in ("cluster/events", {"limit": 255}), ("cluster/events", {"kind": "console_action"}), ("status", {}):
        assert SECRET not in json.dumps(reader.get(route, **parameters)), route
    assert SECRET not in operator.page.evaluate(LIVE_SLICES)

    operator.open("Data")
    operator.sees("in 2 snapshots")
    operator.follow("All snapshots")
    operator.sees("30d=1")
    operator.check("snapshots")
    operator.act("Set schedule", keep="")
    for name in f"{SECRET}-run", "auto-":
        operator.act("Remove", operator.row(name))
    operator.sees("There is none yet")
    assert cluster.api.get("snapshot/ls") == {"snapshots": [], "schedules": []}
    for directory in top, clone:
        shutil.rmtree(directory)
    cluster.trash_purge("/", yes=True)
