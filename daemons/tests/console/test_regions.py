"""The page of regions, on a federation of its own."""
import os
import subprocess

import pytest
from cluster import run, running
from viewer import LOOKS


def test_a_cut_is_shown_and_its_conflict_resolved(visit, pytestconfig, tmp_path):
    if not pytestconfig.option.long:
        pytest.skip("starts three more clusters")
    binary = pytestconfig.option.binary
    variables = {"PATH": os.environ["PATH"], "MOOSENG_CLIENT_METADATA": "127.0.0.1:7421", "MOOSENG_CLIENT_TIMEOUT": "2m"}
    command = lambda line: run(binary, *line.split(), env=variables)
    flags = "--regions 3 --servers 1 --chunks 2 --port 7421 --chunk-port 7431 --gateway-port 7426".split()
    up = subprocess.Popen([binary, "up", "--data", tmp_path, *flags], stdout=subprocess.PIPE, text=True, env=variables)
    with running(up):
        operator = visit(next(line for line in up.stdout if line.startswith("console: ")).split()[1])
        operator.open("Regions")
        operator.sees("There is no conflict")
        command("wan cut r3")
        for region in "r1", "r3":
            (tmp_path / region / "mount/shared/report").write_text(region)
        operator.sees("r3 has been silent")
        operator.check("regions-cut", LOOKS)
        command("wan heal")
        operator.sees("/shared/report.conflict-r1-")
        operator.check("regions-conflict", LOOKS)
        assert operator.act("Resolve")[-2:] == ["--keep", "both"]
        operator.sees("There is no conflict")
        command("volume sync /shared")
        assert sorted(path.read_text() for path in (tmp_path / "r2/mount/shared").iterdir()) == ["r1", "r3"]
