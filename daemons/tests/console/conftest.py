"""All tests share one cluster and one browser. Each leaves the cluster healthy."""
import os
from pathlib import Path

import pytest
from console_cluster import ConsoleCluster
from harness import run
from playwright.sync_api import sync_playwright
from viewer import Viewer


def pytest_addoption(parser):
    parser.addoption("--binary")
    parser.addoption("--screenshots")
    parser.addoption("--from-disk", action="store_true")
    parser.addoption("--long", action="store_true")


@pytest.fixture(scope="session")
def cluster(pytestconfig):
    os.environ["no_proxy"] = "*"
    # The mount namespace is private.
    run("mount", "-t", "tmpfs", "none", "/mnt")
    os.mkdir("/mnt/work")
    with ConsoleCluster(pytestconfig.option.binary) as cluster:
        cluster.start(port=9421, mount=Path("/mnt/work"), lost_after="1h")
        cluster.sign_in()
        cluster.quiet_mount = cluster.mount(name="/mnt/backup")
        cluster.fill()
        yield cluster
        cluster.mounts[cluster.quiet_mount].terminate()
        cluster.mounts[cluster.quiet_mount].wait()
        cluster.stop_up()
        assert "panicked" not in (cluster.data / "console.log").read_text()


@pytest.fixture(scope="session")
def browser():
    with sync_playwright() as playwright:
        yield playwright.chromium.launch(executable_path="/usr/bin/chromium", args=["--disable-gpu", "--no-proxy-server"])


@pytest.fixture
def visit(browser, pytestconfig):
    """Opens links. The test fails on script errors, foreign requests and findings of axe-core."""
    viewers = []

    def open_link(link, prepare=None):
        viewers.append(Viewer(browser, link, pytestconfig.option, prepare))
        return viewers[-1]

    yield open_link
    for viewer in viewers:
        viewer.page.close()
    problems = sorted({problem for viewer in viewers for problem in viewer.problems})
    assert not problems, "\n".join(problems)


@pytest.fixture
def operator(cluster, visit):
    return visit(cluster.link())
