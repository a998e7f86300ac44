"""All tests share one site."""
import os
import tempfile
from pathlib import Path

import pytest
from site_under_test import Site


def pytest_addoption(parser):
    parser.addoption("--binary")


@pytest.fixture(scope="session")
def site(pytestconfig):
    os.environ.update(no_proxy="*", MOOSENG_CLIENT_TIMEOUT="2m")
    with tempfile.TemporaryDirectory() as directory:
        site = Site(Path(pytestconfig.option.binary), Path(directory))
        yield site
        site.stop()
        for forbidden in "panicked", "'s password", "mooseng1.":
            assert forbidden not in site.log()
