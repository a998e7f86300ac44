"""The console as a process: HTTPS, its databases, OTLP, and the commands that ask it."""
import fcntl
import json
import os
import pty
import re
import sqlite3
import struct
import subprocess
import termios
import threading
import time
from datetime import datetime, timedelta
from http.server import BaseHTTPRequestHandler, HTTPServer

import requests
from console_cluster import Api, running, wait_until
from harness import frozen, run
from opentelemetry.proto.collector.trace.v1.trace_service_pb2 import ExportTraceServiceRequest
from viewer import LOOKS

# On the loopback interface of the tests' network namespace, but no loopback address.
REMOTE = "192.0.2.1"


def second_console(cluster, data, stderr=None, **flags):
    credential = cluster.credential("operator/second")
    line = cluster.run_console.line(data=data, credential=credential, address=REMOTE, **flags)
    return running(cluster.spawn(line, stderr=stderr, text=True))


def test_beyond_loopback_only_https_is_served(cluster, visit, tmp_path):
    url, authority = f"https://{REMOTE}:9430", cluster.data / "credentials/ca.pem"
    with second_console(cluster, tmp_path, bench_database="postgres://anna:hidden@127.0.0.1:1/bench"):
        api = Api(cluster.link(url=url), verify=str(authority))
        wait_until("all servers report to this console too", lambda: all(one["process"] for one in api.get("servers")["servers"]))
        visit(cluster.link(url=url)).sees("Busiest clients")
        refusal = api.send("GET", "bench/runs")
        assert refusal.status_code == 503 and re.fullmatch("database: .*", refusal.json()["error"]["message"]) and "hidden" not in refusal.text
        api.url = url.replace("https", "http")
        assert [api.send("GET", "status").status_code, api.send("POST", "login").status_code] == [403, 403]
        assert requests.get(api.url, allow_redirects=False).headers["Location"] == url


def test_an_own_certificate_is_served_and_a_collector_decodes_the_traces(cluster, tmp_path):
    traces = []

    class Collector(BaseHTTPRequestHandler):
        def do_POST(self):
            assert (self.path, self.headers["Content-Type"]) == ("/v1/traces", "application/x-protobuf")
            request = ExportTraceServiceRequest.FromString(self.rfile.read(int(self.headers["Content-Length"])))
            traces.extend(resource.scope_spans[0].spans for resource in request.resource_spans)
            self.send_response_only(200)
            self.end_headers()

    threading.Thread(target=HTTPServer(("127.0.0.1", 4318), Collector).serve_forever, daemon=True).start()
    pem = tmp_path / "own.pem"
    pem.write_text(run("openssl", "req", "-x509", "-nodes", "-keyout", "-", "-subj", "/CN=own", "-addext", f"subjectAltName=IP:{REMOTE}"))
    with second_console(cluster, tmp_path, port=8443, certificate=pem, otlp="http://127.0.0.1:4318"):
        Api(cluster.link(url=f"https://{REMOTE}:8443"), verify=str(pem))
        is_slow_disk = lambda span: span.name == "disk" and "chunk/102" in str(span.attributes)
        with cluster.load(), cluster.slow_disk("chunk-102"):
            found = wait_until("a slow fsync arrives", lambda: [one for one in traces if one[0].name == "fsync" and any(map(is_slow_disk, one))])
    call, *stages = found[0]
    assert len(call.trace_id) == 16 and abs(call.start_time_unix_nano / 1e9 - time.time()) < 3600
    for stage in stages:
        assert (stage.trace_id, stage.parent_span_id) == (call.trace_id, call.span_id)
        assert call.start_time_unix_nano <= stage.start_time_unix_nano <= stage.end_time_unix_nano <= call.end_time_unix_nano


def test_a_damaged_history_gives_one_line_and_stays(cluster, tmp_path):
    (tmp_path / "history.sqlite").write_text("damaged" * 1000)
    with second_console(cluster, tmp_path, stderr=subprocess.PIPE) as console:
        assert re.fullmatch(r"mooseng: .*history.sqlite: .*not a database; .*move the file away.*\n", console.stderr.read())
        assert console.wait() == 1
    assert (tmp_path / "history.sqlite").read_text() == "damaged" * 1000


def test_a_locked_history_is_shown_and_catches_up(cluster, operator):
    with sqlite3.connect(cluster.data / "console/history.sqlite", timeout=300) as database:
        database.execute("BEGIN IMMEDIATE")
        cluster.credential("reader/meanwhile")
        operator.sees("database is locked")
    with running(cluster.spawn(cluster.cluster_events.line("reader/meanwhile", follow=True, json=True), stdout=subprocess.PIPE, text=True)) as follower:
        assert json.loads(follower.stdout.readline())["source"] == "operator/admin"
        cluster.credential("reader/meanwhile2")
        assert "meanwhile2" in follower.stdout.readline()


def test_a_frozen_console_delays_no_call_and_its_page_turns_grey(cluster, operator):
    operator.sees("Busiest clients")
    with frozen(cluster.server("console")), cluster.load() as writer:
        operator.sees("The console does not answer")
        writer.wait_for_progress(5)
    cluster.wait_until_healthy()


def test_a_week_of_history_gives_a_forecast(cluster, operator):
    assert "a forecast needs a week of history" in cluster.cluster_capacity()
    now = cluster.api.get("cluster/capacity")["history"][-1]
    hourly = now["used_bytes"] // 2000
    with sqlite3.connect(cluster.data / "console/history.sqlite", timeout=300) as database:
        for age in range(1, 500):
            then = datetime.fromisoformat(now["time"]) - timedelta(hours=age)
            space = {**now, "time": then.strftime("%Y-%m-%dT%H:%M:%S") + now["time"][-5:], "used_bytes": now["used_bytes"] - age * hourly}
            database.execute("REPLACE INTO space VALUES (?, ?)", (int(then.timestamp()) // 3600, json.dumps(space)))
    assert cluster.cluster_capacity.json()["growth_bytes_per_day"] == 24 * hourly
    assert "; with 32.0 PiB more: not full within ten years" in cluster.cluster_capacity(add="2x16PiB")
    operator.open("Data")
    operator.page.get_by_label("Add disks").fill("2x16PiB")
    operator.sees("With your plan: not full within ten years")
    operator.wait_for_charts()
    operator.check("forecast", LOOKS[1:3])


def test_top_draws_on_a_terminal_and_restores_it(cluster):
    screen, terminal = pty.openpty()
    fcntl.ioctl(terminal, termios.TIOCSWINSZ, struct.pack("4H", 30, 100, 0, 0))
    modes, shown = termios.tcgetattr(terminal), b""
    with running(cluster.spawn(cluster.cluster_top.line(), stdin=terminal, stdout=terminal, start_new_session=True)) as top:
        os.close(terminal)
        while b"chunk/106" not in shown:
            shown += os.read(screen, 65536)
        os.write(screen, b"q")
        assert top.wait() == 0 and termios.tcgetattr(screen) == modes
