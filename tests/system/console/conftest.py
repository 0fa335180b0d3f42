"""Three nodes and a browser for each file, and a fresh profile for each test."""

import contextlib
import os
import shutil
import subprocess
from pathlib import Path

import pytest

from lab.browser import COMMANDS, Profile, launcher
from lab.cluster import need
from lab.site import open_site


@pytest.fixture(scope="session")
def node_modules(tmp_path_factory):
    folder = tmp_path_factory.mktemp("npm")
    shutil.copy(Path(__file__).with_name("package.json"), folder)
    quiet = ["--ignore-scripts", "--no-audit", "--no-fund", "--no-update-notifier"]
    argv = [need("npm"), "install", "--prefer-offline", "--fetch-retries=5", *quiet]
    subprocess.run(argv, cwd=folder, check=True, timeout=280)
    return folder / "node_modules"


@pytest.fixture(scope="module")
def sources():
    """With this variable, a change of the console is tested without a build."""
    return {key: value for key, value in os.environ.items() if key == "TIEBEAM_CONSOLE_DIR"}


@pytest.fixture(scope="module")
def site(tmp_path_factory, sources):
    settings = COMMANDS | {"exec.output_bytes_max": 64 << 20}
    with open_site(tmp_path_factory.mktemp("s"), 3, 0.5, settings, sources) as site:
        yield site


@pytest.fixture(scope="module")
def cluster(site):
    return site.cluster


@pytest.fixture
def follower(cluster):
    master = cluster.master()
    return next(node for node in cluster.nodes if node is not master and node.running)


@pytest.fixture(scope="module")
def launch():
    with launcher() as launch:
        yield launch


@pytest.fixture(scope="module")
def browser(launch):
    with contextlib.closing(launch()) as browser:
        yield browser


@pytest.fixture
def profile(browser):
    with contextlib.closing(Profile(browser)) as profile:
        yield profile
