"""The page of regions, on a federation of its own."""

import pytest
from console_cluster import ConsoleCluster
from viewer import LOOKS


def test_a_cut_is_shown_and_its_conflict_resolved(visit, pytestconfig):
    if not pytestconfig.option.long:
        pytest.skip("starts three more clusters")
    with ConsoleCluster(pytestconfig.option.binary) as cluster:
        cluster.start(regions=3, servers=1, chunks=2)
        operator = visit(cluster.first_link)
        operator.open("Regions")
        operator.sees("There is no conflict")
        cluster.wan_cut("r3")
        for region in "r1", "r3":
            (cluster.data / region / "mount/shared/report").write_text(region)
        operator.sees("r3 has been silent")
        operator.check("regions-cut", LOOKS)
        cluster.wan_heal()
        operator.sees("/shared/report.conflict-r1-")
        operator.check("regions-conflict", LOOKS)
        assert operator.act("Resolve")[-2:] == ["--keep", "both"]
        operator.sees("There is no conflict")
        cluster.volume_sync("/shared")
        assert sorted(path.read_text() for path in (cluster.data / "r2/mount/shared").iterdir()) == ["r1", "r3"]
