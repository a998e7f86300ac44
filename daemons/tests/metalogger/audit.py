"""The audit log: its lines, its losses, the reports, `security audit verify`, and other programs that read it."""
import csv
import io
import json
import os
import re
import subprocess
import time
from pathlib import Path

from four_groups import write
from harness import run, token_in, wait_until

MANUAL = Path(__file__).resolve().parents[3] / "docs/manual/audit.md"
ODD_NAMES = [b'a\n{"op":"remove","path":"x"}', b'quote",\\', b"\xff\xfe", b"x;=1+1"]


def export(cluster, name, path, *options):
    """Returns the mount point of a new export, and its token."""
    token = token_in(cluster.export_create(name, path, *options))
    return cluster.mount(name=name, source=token, credential=cluster.root / f"{name}.pem"), token


def search(cluster, **flags):
    return cluster.audit_search.json_lines(**flags)


def found(cluster, **flags):
    return wait_until(f"a line for {flags}", lambda: [line for line in search(cluster, **flags) if line["op"] not in ("gap", "lost")])


def fails(change, *arguments):
    try:
        change(*arguments)
    except OSError:
        return True


def audit_shows_who_did_it(cluster):
    point = cluster.start()
    logger = cluster.metalogger()
    run("bash", "-ec", "mkdir -p in/kept in/sub; echo x | tee in/mine in/secret in/kept/theirs; chmod 777 in; sync .", cwd=point)
    laptop, token = export(cluster, "laptop", "/in", "rw,squash=all,uid=7,gid=7,audit,deny=rmdir")
    (laptop / "secret").read_text()
    (laptop / "mine").unlink()
    assert fails(os.unlink, laptop / "kept/theirs") and fails(os.rmdir, laptop / "sub")
    for name in ODD_NAMES:
        write(bytes(laptop) + b"/" + name, b"x")
    run("sync", laptop)
    access = {row["principal"].split(".")[0]: row for row in map(json.loads, cluster.audit_access(json=True).splitlines())}
    assert (access["mount/laptop"]["path"], access["mount/laptop"]["sessions"]) == ("/in", 1), access
    assert "audit" in access["mount/laptop"]["access"] and access["metalogger/logger"]["access"] == "all metadata", access
    anna, eva, reader = map(cluster.credential, ["operator/anna", "auditor/eva", "reader/grafana"])
    cluster.export_rm.check_refused("may not", "laptop", yes=True, credential=eva)
    cluster.audit_search.check_refused("may not", credential=reader)
    cluster.export_rm("laptop", yes=True, credential=anna)
    assert "mount/laptop" not in cluster.audit_access()
    found(cluster, principal="operator/anna", op="call", credential=eva)
    logger.catch_up("events")

    query = '[.op, (.principal // "" | split(".")[0]), .uid, .path, .action]'
    rows = [json.loads(row) for row in run("jq", "-c", query, *logger.data.glob("events/*.jsonl")).splitlines()]
    for row in [
        ["remove", "mount/laptop", 7, "/in/mine", None],
        ["refused", "mount/laptop", 7, "/in/kept/theirs", "unlink"],
        ["refused", "mount/laptop", 7, "/in/sub", "rmdir"],
        ["open", "mount/laptop", 7, "/in/secret", "open"],
        ["refused", "auditor/eva", None, None, "Exports.ListExports"],
    ]:
        assert rows.count(row) == 1, (row, rows)
    assert ["call", "operator/anna", None, None, "Exports.RevokeExport"] in rows
    assert not any(row[0] == "open" and row[1] != "mount/laptop" or row[3] == "x" for row in rows), rows
    assert not logger.has(token[-20:], "events")

    table = list(csv.DictReader(io.StringIO(cluster.audit_search(csv=True, uid=7, op="create", path="/in"))))
    paths = [row["path"] for row in table if row["op"] == "create"]
    assert paths == [r'/in/a\n{"op":"remove","path":"x"}', r'/in/quote",\\', r"/in/\xff\xfe", "/in/x;'=1+1"], paths
    assert len(cluster.audit_search(uid=7).splitlines()) == len(search(cluster, uid="7"))
    report = {row["principal"].split(".")[0]: row for row in map(json.loads, cluster.audit_report("/in", since="1h", json=True).splitlines())}
    assert (report["mount/laptop"]["removals"], report["mount/laptop"]["refusals"]) == (1, 2), report
    assert report["operator/admin"]["changes"] >= 6, report
    assert not search(cluster, until="1h")
    check_shipper(cluster, logger)


def check_shipper(cluster, logger):
    """rsyslog, with the manual's settings, parses each line."""
    shipped, settings = cluster.root / "shipped.json", cluster.root / "rsyslog.conf"
    text = re.search(r'```text\n(module\(load="imfile".*?)```', MANUAL.read_text(), re.S)[1]
    text = re.sub(r'/var/lib/[^"]*/events', str(logger.data / "events"), text).replace("/var/log/mooseng-audit.json", str(shipped))
    settings.write_text(f'global(workDirectory="{cluster.root}")\n{text}')
    cluster.callback(cluster.enter_context(subprocess.Popen(["rsyslogd", "-n", "-f", settings, "-i", "NONE"])).kill)
    logger.catch_up("events")
    expected = [event for event in logger.events() if event["op"] != "round"]
    wait_until("rsyslog has shipped all lines", lambda: shipped.exists() and shipped.read_bytes().count(b"\n") >= len(expected))
    assert [json.loads(line) for line in shipped.read_bytes().split(b"\n")[: len(expected)]] == expected


def audit_shows_opens_under_delegation(cluster):
    point = cluster.start()
    cluster.metalogger()
    run("bash", "-ec", "mkdir -p in/a/b; echo x | tee in/a/b/{read,written}; sync .", cwd=point)
    laptop, _ = export(cluster, "laptop", "/in", "rw,squash=none,audit")
    script = "sleep 2; for _ in {1..8}; do touch new; rm new; sleep 0.1; done; cat <>read; echo y >written; sync ."
    run("bash", "-ec", script, cwd=laptop / "a/b")
    paths = {"/in/a/b/read", "/in/a/b/written"}
    wait_until("both opens have a line", lambda: paths <= {line.get("path") for line in search(cluster, op="open")})


def audit_counts_lost_notes(cluster):
    cluster.start()
    logger = cluster.metalogger()
    anna = cluster.credential("operator/anna")

    def calls(rates):
        for rate in rates:
            cluster.config_set("repair.rate", f"{rate}MiB", credential=anna)

    def noted():
        lines = [line for line in search(cluster, principal="operator/anna") if line.get("action") == "Admin.SetSetting"]
        return [int(re.search(r"Some\((\d+)", line["detail"])[1]) >> 20 for line in lines]

    for rate in range(10, 20):
        calls([rate])
        if rate % 3 == 0:
            logger.restart()
    logger.catch_up("events")
    wait_until("each call has one line", lambda: noted() == list(range(10, 20)))
    assert not any(event["op"] == "lost" for event in logger.events())

    logger.kill()
    calls(range(20, 25))
    time.sleep(0.5)
    cluster.kill_leader()
    logger.start().catch_up("events")
    lost = wait_until("the loss has a line", lambda: [event for event in logger.events() if event["op"] == "lost"])
    assert [event["count"] for event in lost] == [5] and noted() == list(range(10, 20)), lost
    assert "(missing lines)" in cluster.audit_report("/absent", since=lost[0]["time"])


def audit_verify_finds_tampering(cluster):
    point = cluster.start()
    logger = cluster.metalogger(events_size="1MiB")

    def verify():
        return cluster.audit_verify.attempt()

    def files():
        return sorted(logger.data.glob("events/*.jsonl"))

    while len(files()) < 3:
        run("bash", "-ec", "touch f{1..200}; rm f*; sync .", cwd=point)
        logger.catch_up("events")
    time.sleep(11)
    assert "the cluster confirms" in cluster.audit_verify(credential=cluster.credential("auditor/eva"))

    first = files()[0]
    original = first.read_bytes()
    first.write_bytes(original.replace(b'"uid":0', b'"uid":1', 1))
    done = verify()
    assert done.returncode == 2 and first.name in done.stdout and "were changed" in done.stdout, done
    first.write_bytes(original)
    cluster.audit_verify()

    # The metalogger derives the same events again, and reports a new hash. The root group must keep the evidence.
    time.sleep(11)
    logger.kill()
    files()[-1].unlink()
    logger.start().catch_up("events")
    for _ in range(2):
        done = wait_until("the metalogger answers", lambda: (done := verify()) and re.search("are missing|another hash", done.stdout) and done)
        assert done.returncode == 2, done
        time.sleep(11)
    cluster.audit_verify(since="15s")


CASES = [audit_shows_who_did_it, audit_shows_opens_under_delegation, audit_counts_lost_notes, audit_verify_finds_tampering]
