"""All tests share one site."""
import os
from pathlib import Path

import pytest
from site_under_test import Site


def pytest_addoption(parser):
    parser.addoption("--binary")


@pytest.fixture(scope="session")
def site(pytestconfig):
    os.environ.update(no_proxy="*", MOOSENG_CLIENT_TIMEOUT="2m")
    with Site(Path(pytestconfig.option.binary)) as site:
        # The site stops before this check, and removes its directory. The open file outlasts that.
        log = open(site.root / "sign-in.log")
        yield site
    with log:
        text = log.read()
    for forbidden in "panicked", "'s password", "mooseng1.":
        assert forbidden not in text
