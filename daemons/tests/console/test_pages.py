"""What a user sees and does who knows only the console."""
import json
import re
import time
from datetime import datetime

from console_cluster import HOSTILE_NAMES, SECRET, wait_until
from playwright.sync_api import expect
from viewer import LOOKS

REPLACE_SERVERS = """async (text) => {
    const { state } = await import("/state.js");
    let { live } = state;
    Object.defineProperty(state, "live", { get: () => live, set: (next) => (live = { ...next, servers: JSON.parse(text) }) });
}"""


def test_every_page_under_load(cluster, operator):
    with cluster.load():
        operator.page.get_by_label("Time range").select_option("60")
        for name in "Data", "Files", "Clients", "Events", "Benchmarks", "Metadata", "Regions", "Performance", "Overview", "Servers":
            operator.open(name)
            operator.wait_for_charts()
            operator.check(name.lower(), LOOKS)
        operator.page.keyboard.type("/server 104\n")
        operator.sees("Round trips")
        operator.wait_for_charts()
        operator.check("server", LOOKS)


def test_charts_share_the_cursor_and_dragging_zooms(operator):
    charts = operator.page.locator("line-chart")
    charts.first.hover()
    expect(charts.last.locator(".tip")).to_be_visible()
    charts.first.drag_to(charts.first, source_position={"x": 200, "y": 50}, target_position={"x": 300, "y": 50})
    expect(operator.page.get_by_role("link", name="Back to live")).to_be_visible()
    operator.open("Performance")
    assert re.search(r"/performance\?from=\d+&to=\d+", operator.page.url)


def test_the_busiest_client_comes_first(cluster, operator):
    operator.open("Clients")
    first = operator.row("session ").first
    with cluster.load():
        expect(first).to_contain_text(str(cluster.point))
        assert str(cluster.point) in cluster.cluster_top().split("MOUNT\n")[1].splitlines()[0]
    work = lambda: (cluster.quiet_mount / "db/log").write_text("entry")
    wait_until("the other mount is the busiest", lambda: work() and str(cluster.quiet_mount) in first.inner_text())


def test_a_killed_chunk_server_is_found(cluster, visit):
    frames = []
    watch = lambda socket: socket.on("framereceived", lambda text: frames.append(json.loads(text)))
    operator = visit(cluster.link(), lambda page: page.on("websocket", watch))
    operator.sees("Busiest clients")
    with cluster.killed("chunk-103"):
        killed = time.time()
        operator.sees(re.compile("Chunk server 103 .*(does not answer|silent)"))
        print(f"shown after {time.time() - killed:.1f} s")
        # Surveys are a second apart. The one that was under way may miss it, but no other.
        later = [frame for frame in frames if frame.get("space") and datetime.fromisoformat(frame["space"]["time"]).timestamp() > killed]
        assert sum(one["server"] == 103 and one["state"] == "alive" for frame in later for one in frame["servers"]) <= 1
        operator.sees("Silent servers hold parts")
        operator.sees("counts as lost after 1 minute by default")
        operator.check("killed-overview", LOOKS)
        assert operator.act("Start maintenance") == "disk maintenance 103 30m".split()
        operator.follow("Show server")
        operator.sees("It is in maintenance")
        cluster.run_printed(*operator.act("End maintenance"))
        for name in "Servers", "Data":
            operator.open(name)
            operator.check(f"killed-{name.lower()}")
        operator.row("ec=4+2").locator("a.warning").click()
        operator.follow("/archive/2026.tar")
        operator.sees("103silent")
        operator.check("killed-file")
        operator.open("Servers")
        operator.follow("chunk/104")
        operator.sees("/chunk-104")
        operator.main.get_by_role("button", name="Drain", exact=True).click()
        expect(operator.page.get_by_role("dialog")).to_contain_text("can get stuck while")
        operator.check("killed-drain")


def test_a_slowed_disk_is_found_and_drained(cluster, operator):
    with cluster.load(), cluster.slow_disk("chunk-104"):
        line = rf"fsync .*/home/{SECRET}.db +chunk server 104: disk \d"
        wait_until("`debug trace` names the disk", lambda: re.search(line, cluster.debug_trace(since="20s")))
        operator.open("Performance")
        operator.page.get_by_label("Time range").select_option("60")
        operator.page.get_by_label("Operation", exact=True).select_option("fsync")
        operator.main.locator("summary", has_text="chunk server 104: disk").first.click()
        operator.check("slow-performance")
        operator.open("Overview")
        notice = operator.main.locator(".notice", has_text="Chunk server 104 has a slow disk")
        expect(notice).to_be_visible()
        operator.check("slow-overview")
        assert operator.act("Drain", notice) == "disk drain 104".split()
        operator.open("Servers")
        expect(operator.row("chunk/104")).to_contain_text(re.compile("drain(ing|ed)"))
    operator.follow("chunk/104")
    cluster.run_printed(*operator.act("Stop drain"))
    wait_until("the action is recorded", lambda: "ran disk drain disk=104" in cluster.cluster_events("disk drain"))


def test_a_lost_quorum_is_explained(cluster, operator):
    operator.sees("Busiest clients")
    with cluster.killed("meta-1", "meta-2"):
        operator.sees("No quorum")
        operator.check("quorum-overview", LOOKS[2:])
        for name, text in ("Metadata", "1 of 3"), ("Data", "No metadata leader answers"), ("Events", "no quorum"):
            operator.open(name)
            operator.sees(text)
            operator.check(f"quorum-{name.lower()}")
        assert cluster.cluster_top().startswith("ERROR: no quorum")


def test_hostile_names_stay_text(operator):
    operator.open("Files")
    for name in HOSTILE_NAMES:
        text = re.sub(rb"[\n\xff\\]", lambda byte: b"\\x%02x" % byte[0][0], name).decode()
        operator.follow("odd")
        operator.follow(text)
        operator.sees("Slices")
        expect(operator.main.locator(".title")).to_have_text(f"Root / odd / {text}")
        expect(operator.main.locator("img, script")).to_have_count(0)
    operator.follow("odd")
    operator.check("hostile", LOOKS[1:3])


def test_classes_and_owners(cluster, operator):
    operator.open("Data")
    command = operator.act("Define a class", name="media", stage0="copies=3", stage1="after=2d ec=4+2 zstd")
    operator.sees("after=2d ec=4+2 zstd")
    assert "has this definition already" in cluster.run_printed(*command)
    cluster.api.ok("POST", "quota/set", json={"user": 4711, "inodes": 0, "grace": "0s"})
    operator.open("Files")
    operator.follow("Users and groups")
    expect(operator.row("user 4711")).to_contain_text("full")
    operator.check("owners", LOOKS[1:2])
    cluster.quota_rm(user=4711)
    wait_until("all groups have dropped the limit", lambda: all(one["id"] != 4711 for one in cluster.api.get("quota/ls", users="true")["quotas"]))


def test_actions_on_files_and_clients(cluster, operator):
    operator.open("Files")
    operator.follow("vm")
    operator.sees("web.img")
    commands = [operator.act("Set class", **{"class": "copies=3"}), operator.act("Set quota", bytes="1GiB")]
    assert cluster.class_show("/vm") == "copies=3\n" and "1.0 GiB" in cluster.quota_show("/vm")
    for command in commands:
        cluster.run_printed(*command)
    assert operator.act("Grant access", name="laptop")[2].startswith("mooseng1.")
    assert re.search("laptop .* /vm", cluster.export_ls())
    operator.open("Clients")
    fetch = operator.act("Add a user", name="carl")
    operator.row("reader/carl").get_by_role("button").click()
    operator.check("dialog", LOOKS)
    operator.page.keyboard.press("Escape")
    operator.act("Revoke", operator.row("reader/carl"))
    assert cluster.run_printed.attempt(*fetch, out=cluster.root / "carl.pem").returncode == 1
    operator.act("Revoke", operator.row("/vm"))
    assert "laptop" not in cluster.export_ls()
    session = operator.act("Evict", operator.row(str(cluster.quiet_mount)))[-1]
    assert session not in [one["session"] for one in cluster.session_ls.json()["sessions"]]


def test_actions_on_servers_and_groups(cluster, operator):
    operator.open("Servers")
    assert operator.act("Add a host")[:2] == ["host", "join"]
    operator.act("Rebalance", percent="77")
    assert cluster.rebalance_show.json()["rebalance"]["threshold_percent"] == 77
    cluster.api.ok("POST", "disk/rebalance/stop", json={})
    operator.open("Metadata")
    leader = operator.act("Move leader")[-1]
    expect(operator.row("healthy").first).to_contain_text(f"Server {leader}")


def test_benchmarks_start_import_and_export_as_on_the_command_line(cluster, operator):
    page, names = operator.page, sorted(cluster.point.iterdir())
    operator.open("Benchmarks")
    page.get_by_role("button", name="Start a benchmark").click()
    for box in page.get_by_role("checkbox").all():
        box.set_checked(box.get_attribute("name") == "create")
    page.get_by_label("Profile").select_option("smoke")
    command = page.locator("dialog code").inner_text()
    page.get_by_role("button", name="Start", exact=True).click()
    expect(operator.row("Run 1")).to_contain_text("complete")
    assert sorted(cluster.point.iterdir()) == names
    for name in "HTML", "CSV", "Markdown", "JSON":
        with page.expect_download() as download:
            page.get_by_role("button", name=name).click()
        exported = download.value.path().read_text()
        assert exported == cluster.bench_export(1, format=name.lower())
    cluster.run_printed(*command.split()[1:])
    refusal = cluster.api.send("POST", "bench/import", data=exported[:-9])
    assert (refusal.status_code, refusal.text.count("\n"), len(cluster.api.get("bench/runs")["runs"])) == (400, 0, 2)
    for number in range(1, 7):
        with page.expect_file_chooser() as chooser:
            page.get_by_role("button", name="Import").click()
        run = json.dumps(invented_run(json.loads(exported), number)).encode()
        chooser.value.set_files({"name": "run.json", "mimeType": "application/json", "buffer": run})
        operator.sees(f"Run {number + 2}")
    for text in "1.50", "no clear difference", "worse since 44444444":
        operator.sees(text)
    operator.check("benchmark-runs", LOOKS)


def invented_run(run, number):
    """From the fourth run on, the second target differs from the first."""
    run["info"].update(started_ms=run["info"]["started_ms"] + number * 3_600_000, commit=str(number) * 40, targets=["old", "<b>new"])
    model, run["measurements"] = run["measurements"][0], []
    for name, factor in {"create": 1.5, "rename": 1, "stat": 0.7}.items():
        for target, scale in enumerate([1, factor if number >= 4 else 1]):
            rounds = [{**model["rounds"][0], "value": scale * (4000 + 20 * (index * (target + 3) % 10))} for index in range(10)]
            run["measurements"].append({**model, "name": name, "target": target, "stable": True, "rounds": rounds})
    return run


def test_one_of_a_thousand_servers_is_found(cluster, operator):
    """The store's own tests feed it the reports of 1,000 servers. Here the page gets as many."""
    model = next(server for server in cluster.api.get("servers")["servers"] if server["server"] == 101)
    places = [{"server": id, "source": f"chunk/{id}", "host": f"n{id // 10}", "rack": f"r{id // 100}"} for id in range(1000, 2000)]
    servers = [{**model, **place, "state": "alive", "in_trouble": False} for place in places]
    servers[977].update(state="silent", in_trouble=True, drain="is draining")

    operator.sees("Busiest clients")
    operator.page.evaluate(REPLACE_SERVERS, json.dumps(servers))
    for name in "Overview", "Servers":
        operator.open(name)
        operator.sees(re.compile("1977silent(, )?draining"))
        assert operator.page.locator("*").count() < 3000
        redraw = "() => { const start = performance.now(); dispatchEvent(new Event('redraw')); return performance.now() - start }"
        print(f"{name}: drawn in {operator.page.evaluate(redraw):.0f} ms")
        operator.check(f"thousand-{name.lower()}")
