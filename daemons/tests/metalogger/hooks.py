"""`mooseng file watch`: cursors, hooks, the manual's examples, and the same events by gRPC."""
import hashlib
import http.server
import json
import os
import re
import subprocess
import sys
import threading
import time
from pathlib import Path

from four_groups import write
from common import FILES
from harness import run, wait_until

MANUAL = Path(__file__).resolve().parents[3] / "docs/manual"
ODD_NAMES = [b'a\n{"op":"remove","path":"x"}', b'quote"\\', b"\xff\xfe", b"$(touch x) -> \x1b[2J", "\u2028\u0085".encode()]
SUM_HOOK = """
import hashlib, json, os, random, sys, time
mount, log = sys.argv[1:]
if random.random() < 0.1:
    sys.exit(1) if random.random() < 0.7 else time.sleep(600)
for event in map(json.loads, sys.stdin.buffer):
    name = event["path"].encode().decode("unicode_escape").encode("latin-1")
    if event["op"] != "gap" and os.path.isfile(path := mount.encode() + name):
        with open(log, "a") as file:
            print(name.hex(), hashlib.sha256(open(path, "rb").read()).hexdigest(), file=file)
"""


class Follower:
    """A process whose output goes to a file."""

    def __init__(self, cluster, *command):
        self.output = cluster.root / f"output-{time.monotonic_ns()}"
        self.process = subprocess.Popen(command, stdout=self.output.open("wb"))
        cluster.callback(self.kill)

    def kill(self):
        self.process.kill()
        self.process.wait()

    def lines_until(self, text):
        def has_text():
            assert self.process.poll() is None, "it has exited"
            output = self.output.read_text()
            return text in output and output.endswith("\n") and output.splitlines()

        return wait_until(f"{text} is printed", has_text)

    def events_until(self, text):
        return [json.loads(line) for line in self.lines_until(text)]


def watch(cluster, *arguments, **flags):
    return Follower(cluster, *cluster.watch.line(*arguments, **flags))


def start(cluster, **flags):
    point = cluster.start(**flags)
    logger = cluster.metalogger()
    (point / "in").mkdir()
    logger.catch_up("events")
    return point / "in", logger


def path_of(event):
    return event["path"].encode().decode("unicode_escape").encode("latin-1")


def a_hook_sums_each_upload(cluster):
    """Meanwhile the hook fails and hangs, leaders die, slots move, and `watch` and the metalogger are killed."""
    top, logger = start(cluster)
    log, program = cluster.root / "sums", cluster.root / "sum.py"
    log.touch()
    program.write_text(SUM_HOOK)
    cluster.watch(name="sums", start="now")
    command = f"{sys.executable} {program} {cluster.mount()} {log}"
    flags = {"name": "sums", "on": "write,rename", "quiet": "1s", "timeout": "5s", "exec": command}
    follower, expected = watch(cluster, "/in", **flags), {}
    with cluster.faults():
        for number, name in enumerate(ODD_NAMES + [b"%d" % number for number in range(FILES)]):
            path, data = top / os.fsdecode(name), os.urandom(8_192)
            with open(top / "part" if number % 2 else path, "wb", buffering=0) as file:
                for piece in data[:4_096], data[4_096:]:
                    file.write(piece)
                    os.fsync(file.fileno())
                    time.sleep(0.01)
            if number % 2:
                (top / "part").rename(path)
            expected[(b"/in/" + name).hex()] = hashlib.sha256(data).hexdigest()
            if number % (FILES // 5) == 0:
                follower.kill()
                follower = watch(cluster, "/in", **flags)
            if number == FILES // 2:
                logger.restart()
    sums = lambda: dict(line.partition(" ")[::2] for line in log.read_text().splitlines())
    wait_until("all sums match", lambda: expected.items() <= sums().items())


def names_forge_no_line(cluster):
    top, _ = start(cluster)
    followers = [watch(cluster, "/in", start="oldest", on="create", json=is_json) for is_json in (True, False)]
    for name in [*ODD_NAMES, b"last"]:
        (top / os.fsdecode(name)).touch()
    events = followers[0].events_until("/in/last")
    created = [path_of(event) for event in events if event["op"] == "create"]
    assert created == [b"/in"] + [b"/in/" + name for name in [*ODD_NAMES, b"last"]], created
    lines = followers[1].lines_until("/in/last")
    assert len(lines) == len(events) and all(line.isprintable() for line in lines), lines
    assert len(run("jq", "-c", ".", followers[0].output).split("\n")) == len(events) + 1


def cursors_continue_or_yield_a_gap(cluster):
    top, first = start(cluster)
    second = cluster.metalogger(name="other")
    second.catch_up("events")
    creations = lambda **flags: watch(cluster, "/in", json=True, on="create", **flags)
    seen = lambda events: [event["path"] if event["op"] == "create" else event["op"] for event in events]
    named = creations(name="n")
    named.events_until("gap")
    (top / "a").touch()
    events = named.events_until("/in/a")
    assert seen(events) == ["gap", "/in/a"], events
    wait_until("the name has advanced", lambda: (first.data / "cursors").read_text().split()[1] >= events[1]["cursor"])
    named.kill()
    (top / "b").touch()
    first.restart()
    named = creations(name="n")
    assert seen(named.events_until("/in/b")) == ["/in/b"]
    # Each cursor leads to its own metalogger.
    second.catch_up("events")
    of_second = next(event["cursor"] for event in second.events() if event.get("path") == "/in/a")
    for cursor in events[1]["cursor"], of_second:
        assert seen(creations(start=cursor).events_until("/in/b")) == ["/in/b"]
    assert seen(creations(start="00000001.000000000001").events_until("gap")) == ["gap"]
    first.kill()
    named.events_until("gap")
    (top / "c").touch()
    assert seen(named.events_until("/in/c")) == ["/in/b", "gap", "/in/c"]
    named.kill()
    first.start()
    wait_until("the name is forgotten", lambda: cluster.watch.succeeds(name="n", forget=True))
    cluster.watch.check_refused("no metalogger has", name="n", forget=True)


def watch_refuses_with_one_line(cluster):
    cluster.start()
    cluster.watch.check_refused("start `mooseng server metalogger`", "/")
    cluster.metalogger().catch_up("events")
    cluster.watch.check_refused("path: ")
    cluster.watch.check_refused("from: ", "/", start="x")
    cluster.watch.check_refused("on: ", "/", on="open")
    cluster.watch.check_refused("name: ", "/", name="a/b")
    cluster.watch.check_refused("name: ", forget=True)
    cluster.watch.check_refused("quiet: ", "/", quiet="1h")
    for principal in "reader/r", "metalogger/m":
        cluster.watch.check_refused("may not", "/", credential=cluster.credential(principal))
    follower = watch(cluster, "/", start="oldest", credential=cluster.credential("auditor/a"))
    follower.lines_until("mark-")


def a_hung_hook_harms_no_other(cluster):
    top, logger = start(cluster)
    runs = cluster.root / "runs"
    runs.touch()
    hung = watch(cluster, "/in", name="hung", timeout="1s", exec=f"sleep 1234 & cat >> {runs}; wait")
    sleepers = lambda: subprocess.run(["pgrep", "-xf", "sleep 1234"], capture_output=True).stdout.split()
    wait_until("the hook is repeated", lambda: len(runs.read_text().splitlines()) >= 2)
    assert len(set(runs.read_text().splitlines())) == 1 and len(sleepers()) <= 1
    follower, delays = watch(cluster, "/in", start="oldest"), []
    for number in range(10):
        began = time.monotonic()
        write(top / f"file-{number}", b"x")
        follower.lines_until(f"file-{number}")
        delays.append(time.monotonic() - began)
    print(f"an event arrives within {max(delays):.1f} s")
    wait_until("the hook runs", sleepers)
    hung.process.terminate()
    assert hung.process.wait() == 0
    wait_until("the hook is killed", lambda: not sleepers())


def the_hooks_of_the_manual_work(cluster):
    top, _ = start(cluster)
    blocks = lambda language: re.findall(rf"(?ms)^```{language}\n(.*?)^```", (MANUAL / "watch.md").read_text())
    posted = []

    class Receiver(http.server.BaseHTTPRequestHandler):
        def do_POST(self):
            posted.append(self.rfile.read(int(self.headers["Content-Length"])))
            self.send_response(503 if len(posted) == 1 else 204)
            self.end_headers()

    threading.Thread(target=http.server.HTTPServer(("127.0.0.1", 8099), Receiver).serve_forever, daemon=True).start()
    program = cluster.root / "thumbs"
    program.write_text(blocks("python")[0])
    program.chmod(0o755)
    draw = "import sys; from PIL import Image; Image.new('RGB', (999, 999)).save(sys.argv[1], 'jpeg')"
    run("/usr/bin/python3", "-c", draw, top / "old.jpg")
    for name, text in zip(("web", "thumbs"), blocks("toml")):
        text = text.replace("https://example.org", "--noproxy '*' http://127.0.0.1:8099")
        (cluster.root / f"{name}.toml").write_text(text.replace("/usr/local/bin/thumbs /mnt/data", f"{program} {cluster.point}"))
        watch(cluster, name=name, config=cluster.root / f"{name}.toml")
    wait_until("the first gap is handled", lambda: len(posted) > 1 and (cluster.point / "thumbs/old.jpg").exists())
    assert posted[0] == posted[1], posted
    (top / "bad.jpg").write_text("no picture")
    names = [os.fsdecode(name + b".jpg") for name in ODD_NAMES]
    for name in names:
        run("/usr/bin/python3", "-c", draw, top / name)
    wait_until("all have thumbnails", lambda: set(os.listdir(cluster.point / "thumbs")) == {"old.jpg", *names})
    received = lambda: {path_of(json.loads(line)) for body in list(posted) for line in body.splitlines()}
    wait_until("the webhook has all", lambda: {b"/in/" + os.fsencode(name) for name in names} <= received())


def python_follows_by_grpc(cluster):
    """MOOSENG_PYTHON names an interpreter with grpcio and grpcio-reflection."""
    python = os.environ.get("MOOSENG_PYTHON", sys.executable)
    run(python, "-c", "import grpc_reflection")
    top, logger = start(cluster, grpc_port="9521")
    example = python, MANUAL / "watch.py", "127.0.0.1:9522"
    follower = Follower(cluster, *example, cluster.credential("auditor/a"), "/in", "oldest")
    for name in ODD_NAMES:
        (top / os.fsdecode(name)).touch()
    logger.restart()
    (top / "last").mkdir()
    events = watch(cluster, "/in", json=True, start="oldest").events_until("/in/last")
    expected = [f"{event['cursor']} {event['op']} {path_of(event)}" for event in events]
    assert follower.lines_until("/in/last")[:len(expected)] == expected
    refused = subprocess.run([*example, cluster.credential("reader/r"), "/in"], capture_output=True, text=True, timeout=60)
    assert refused.returncode == 1 and not refused.stdout and "may not" in refused.stderr, refused


CASES = [a_hook_sums_each_upload, names_forge_no_line, cursors_continue_or_yield_a_gap, watch_refuses_with_one_line,
         a_hung_hook_harms_no_other, the_hooks_of_the_manual_work, python_follows_by_grpc]
